"""The storage class of a bucket's STANDARD writes, set and read over HTTP only by root."""

import json
from collections.abc import Callable, Iterator
from contextlib import closing
from hashlib import sha256
from pathlib import Path

import pytest
from flask.testing import FlaskClient

from app.adapters.cluster.local import StateFileWriter
from app.api.admin import buckets
from app.api.admin.app import AdminApi, AdminAuthenticator, admin_application
from app.api.admin.probes import Probes
from app.core.cluster import AccessKey, Account, PutRoot
from app.operations.clock import CLOCK_AND_IDS
from app.services.auth.authentication import CredentialStore
from tests.support.storage.memory_cluster import placed
from tests.support.storage.profiles import COLD, Cluster
from tests.support.wire.signer import Credentials, Signer

ROOT = Credentials("AKROOTROOTROOTROOT", "a-secret-of-the-operator")
Ask = Callable[..., tuple[int, dict[str, str]]]


@pytest.fixture
def ask(tmp_path: Path) -> Iterator[Ask]:
    (tmp_path / "state").mkdir()
    writer = StateFileWriter(tmp_path / "state", create=True)
    root = Account("000000000001", "a" * 64, "root", "", 1, (AccessKey(ROOT.access_key, b"sealed"),), root=True)
    writer.submit(PutRoot("root", root))
    gate = AdminAuthenticator(writer, CredentialStore(writer, lambda key, sealed: ROOT.secret_key), CLOCK_AND_IDS)
    bugs: list[BaseException] = []
    with placed(COLD, 8) as env, closing(Cluster(tmp_path, env)) as cluster:
        profiles = cluster.bucket_profiles
        face = AdminApi(Probes(str, lambda: (b"", "text/plain")), buckets.bucket_profile_endpoints(profiles))
        client = admin_application(gate, face, bugs.append).test_client()
        yield lambda method, bucket, body=None, key=ROOT: asked(client, method, bucket, body, key)
    writer.close()
    assert not bugs


def asked(client: FlaskClient, method: str, bucket: str, body: object, key: Credentials) -> tuple[int, dict[str, str]]:
    content = b"" if body is None else json.dumps(body).encode()
    path = f"/v1/buckets/{bucket}/profile"
    head = Signer(key, service="zapfs").sign(method, path, {"Host": "localhost"}, sha256(content).hexdigest())
    response = client.open(path, method=method, data=content, headers=head)
    return response.status_code, json.loads(response.data or b"{}")


def test_bucket_storage_class_is_set_and_deleted(ask: Ask) -> None:
    assert ask("GET", "bucket") == (200, {"storage_class": ""})
    assert ask("PUT", "bucket", {"storage_class": "COLD"}) == (204, {})
    assert ask("GET", "bucket") == (200, {"storage_class": "COLD"})
    assert ask("DELETE", "bucket") == (204, {})
    assert ask("GET", "bucket") == (200, {"storage_class": ""})


def test_invalid_request_is_rejected_in_one_line(ask: Ask) -> None:
    assert ask("PUT", "bucket", {"storage_class": "WARM"})[1]["error"] == "InvalidStorageClass"
    assert ask("PUT", "bucket", {})[1]["error"] == "InvalidRequest"
    assert ask("GET", "nowhere")[1]["error"] == "NoSuchBucket"
    assert ask("GET", "bucket", key=Credentials(ROOT.access_key, "wrong"))[1]["error"] == "SignatureDoesNotMatch"
