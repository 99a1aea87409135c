"""KMS keys held by a real Vault: sealed, unsealed, and away while ZapFS starts."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from app.adapters.kms.vault import VaultTransit
from app.core.key_services import parse_service_url
from app.ports.key_services import CredentialsRefused, KeyRefused
from tests.brokers.programs import Vault
from tests.brokers.targets import until
from tests.support.server import Server

pytestmark = pytest.mark.timeout(900)
REFUSED = "The key service corp is unavailable"


@pytest.fixture
def vault(tmp_path: Path) -> Iterator[Vault]:
    made = Vault(tmp_path / "vault")
    made.start()
    made.prepare()
    yield made
    made.kill()


def put(s3: Any, key: str) -> str:
    """Why it was refused, or nothing."""
    try:
        s3.put_object(Bucket="held", Key=key, Body=b"x" * 9, ServerSideEncryption="aws:kms", SSEKMSKeyId="own")
    except s3.exceptions.ClientError as error:
        return str(error)
    return ""


def get(s3: Any, key: str) -> bytes:
    return bytes(s3.get_object(Bucket="held", Key=key)["Body"].read())


def test_vault_outage_allows_reads_and_fails_writes(vault: Vault, tmp_path: Path) -> None:
    environment = {"ZAPFS_KMS_SERVICES": vault.setting}
    with Server(tmp_path / "data", dev=True, workers=1, environment=environment) as server:
        server.admin("kms", "create", "--key-id", "own", "--service", "corp", "--service-key", "zapfs")
        s3 = server.client()
        s3.create_bucket(Bucket="held")
        until(lambda: not put(s3, "first"), server)
        server.admin("kms", "rotate", "own")
        until(lambda: json.loads(server.admin("kms", "show", "own", "--json"))["versions"] == 2, server)
        vault.seal()
        until(lambda: REFUSED in put(s3, "second"), server)
        assert get(s3, "first") == b"x" * 9
        server.stop()
        server.start()
        s3 = server.client()
        assert REFUSED in put(s3, "second")
        vault.unseal()
        until(lambda: not put(s3, "second"), server)
        assert get(s3, "first") == get(s3, "second") == b"x" * 9
        server.stop()


def test_the_time_left_of_a_token_is_known_and_its_end_is_no_refusal_of_the_key(vault: Vault, tmp_path: Path) -> None:
    _, url, file = vault.setting.split(" ")
    service = VaultTransit(parse_service_url(url), file)

    def use_token(*options: str) -> str:
        token = vault.run("token", "create", "-policy=zapfs", "-field=token", *options)
        Path(file).write_text(token)
        return token

    use_token("-no-default-policy")
    with pytest.raises(KeyRefused, match="permission denied"):
        service.keep_access()
    for options in (("-ttl=1h", "-renewable=false"), ("-ttl=2h", "-explicit-max-ttl=1h")):
        token = use_token(*options)
        assert 3000 < (service.keep_access() or 0) <= 3600
    with Server(tmp_path / "data", dev=True, workers=1, environment={"ZAPFS_KMS_SERVICES": vault.setting}) as server:
        until(lambda: 'zapfs_key_service_token_seconds{service="corp"} 3' in server.admin_get("/metrics")[1], server)
    ciphertext = service.create("zapfs")
    vault.run("token", "revoke", token)
    with pytest.raises(CredentialsRefused):
        service.decrypt("zapfs", ciphertext)
    with Server(tmp_path / "data", dev=True, workers=1, environment={"ZAPFS_KMS_SERVICES": vault.setting}) as server:
        until(lambda: "put a new token" in server.admin("work"), server)
        assert 'zapfs_key_service_token_seconds{service="corp"} 0.0' in server.admin_get("/metrics")[1]
