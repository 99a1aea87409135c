"""KMS keys that Vault or AWS KMS hold: what is cached for how long, what is refused, and what is asked of them."""

import base64
import hashlib
import hmac
import json
import os
import socket
import threading
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import gevent
import pytest

from app.adapters.cluster.state_file import StateCodec
from app.adapters.kms.aws import AwsKms
from app.adapters.kms.local import Sealer
from app.adapters.kms.service_http import ServiceHttp
from app.adapters.kms.services import ConfiguredKeyServices
from app.adapters.kms.vault import VaultTransit
from app.config.values import kms_services
from app.core import limits
from app.core.cluster import Account, apply, build_state
from app.core.errors import CommandRefused, Corrupt, S3Error, Unavailable
from app.core.key_services import held_material, parse_service_url
from app.ports.key_services import CredentialsRefused, KeyRefused
from app.services.context import ClockAndIds, CommandSubmitter, CredentialGenerator
from app.services.kms import Keyring, KmsKeys, MaterialHolder, held_materials
from roles.control.control_plane import master_key_rotation
from tests.support.identity.identities import TEAM

OLD, NEW = b"o" * 32, b"n" * 32


class Service:
    """A key service in this process. `sick`: what it raises."""

    def __init__(self):
        self.sick = None
        self.asked = 0

    def create(self, key):
        return f"{key}:{os.urandom(32).hex()}"

    def decrypt(self, key, ciphertext):
        self.asked += 1
        gevent.sleep(0)
        if self.sick is not None:
            raise self.sick
        name, _, secret = ciphertext.partition(":")
        if name != key:
            raise KeyRefused("another key's")
        return bytes.fromhex(secret)


class KeyAccount:
    """The control state of one account, with keys of its own and of the service "corp"."""

    def __init__(self):
        self.now, self.seconds, self.reports = (
            build_state(1, [Account(TEAM, "c" * 64, "root", "", 5, root=True)], (), {}),
            0,
            [],
        )
        self.service = Service()
        self.services = ConfiguredKeyServices(
            {"corp": self.service}, lambda: self.seconds, lambda *about: self.reports.append(about)
        )
        ids = iter(range(1000))
        made = CredentialGenerator(str, str, os.urandom)
        self.desk = CommandSubmitter(self, ClockAndIds(lambda: 1, lambda: next(ids).to_bytes(2, "big")), made)
        self.sealer = Sealer(OLD, os.urandom)
        self.keys = KmsKeys(self.desk, self.sealer.seal_material, "here", self.services)
        self.keys.ensure()
        self.keyring = Keyring(self.state, self.sealer.open_material, services=self.services)

    def state(self):
        return self.now

    def submit(self, command):
        self.now, outcome = apply(self.now, command)
        return outcome


@pytest.fixture
def env():
    return KeyAccount()


def test_reads_outlive_the_service_for_minutes_and_writes_do_not(env):
    env.keys.create("a", holder=MaterialHolder("corp", "k"))
    material = env.keyring.kms_key("a").material
    env.service.sick = Unavailable("sealed")
    env.seconds = limits.KEY_FRESH_SECONDS - 1
    assert env.keyring.kms_key("a").material == material
    env.seconds = limits.KEY_FRESH_SECONDS
    with pytest.raises(S3Error, match="sealed") as refused:
        env.keyring.kms_key("a")
    assert (refused.value.status, "corp" in refused.value.message) == (503, True)
    env.seconds = limits.KEY_KEPT_SECONDS - 1
    assert env.keyring.kms_key_version("a", 0) == material
    env.seconds = limits.KEY_KEPT_SECONDS
    with pytest.raises(S3Error, match="sealed"):
        env.keyring.kms_key_version("a", 0)
    env.service.sick = None
    env.seconds += limits.KEY_RETRY_SECONDS
    assert env.keyring.kms_key("a").material == material
    assert [event for event, _ in env.reports] == ["key service does not answer", "key service answers again"]


def test_key_rejected_by_service_is_evicted_immediately(env):
    env.keys.create("a", holder=MaterialHolder("corp", "k"))
    env.keyring.kms_key("a")
    env.service.sick = KeyRefused("403")
    env.seconds = limits.KEY_FRESH_SECONDS
    env.keyring.kms_key_version("a", 0)
    gevent.sleep(0.01)  # it was asked in the background
    with pytest.raises(S3Error, match="403") as refused:
        env.keyring.kms_key_version("a", 0)
    assert refused.value.code == "KMS.KMSInvalidStateException"


def test_service_calls_are_coalesced_and_back_off_during_outage(env):
    env.keys.create("a", holder=MaterialHolder("corp", "k"))
    env.service.asked = 0
    gevent.joinall([gevent.spawn(env.keyring.kms_key, "a") for _ in range(20)], raise_error=True)
    assert env.service.asked == 1
    env.service.sick = Unavailable("away")
    env.seconds = limits.KEY_KEPT_SECONDS
    waiting = [gevent.spawn(env.keyring.kms_key, "a") for _ in range(20)]
    gevent.joinall(waiting)
    assert env.service.asked == 2
    assert all(isinstance(each.exception, S3Error) for each in waiting)


def test_every_worker_has_every_key_before_it_is_needed(env):
    env.keys.create("a", holder=MaterialHolder("corp", "k"))
    env.keys.rotate("a")
    env.keys.create("off", holder=MaterialHolder("corp", "k"))
    env.keys.set_enabled("off", False)
    assert len(list(held_materials(env.now))) == 2
    env.services.renew(held_materials(env.now))
    env.service.sick = Unavailable("away")
    env.seconds = limits.KEY_RENEWED_SECONDS
    env.services.renew(held_materials(env.now))
    assert env.keyring.kms_key_version("a", 0) != env.keyring.kms_key_version("a", 1)
    env.seconds = limits.KEY_KEPT_SECONDS + 1
    env.services.renew(held_materials(env.now))
    assert not env.services._answers


def test_the_system_s_own_key_moves_to_a_service_and_back(env):
    before = env.keyring.server_key().material
    env.keys.rotate("aws/s3", MaterialHolder("corp", "k"))
    assert env.keyring.server_key().version == 1
    env.service.sick = Unavailable("away")
    env.seconds = limits.KEY_KEPT_SECONDS
    assert env.keyring.server_key_version(0) == before
    env.keys.rotate("aws/s3", MaterialHolder())
    assert env.keyring.server_key().version == 2


def test_material_opens_only_as_the_version_of_the_key_it_was_made_for(env):
    first = env.keys.create("a", holder=MaterialHolder("corp", "k"))
    other = env.keys.create("b", holder=MaterialHolder("corp", "k"))
    state = replace(env.now, kms_keys={**env.now.kms_keys, "b": replace(other, versions=first.versions)})
    moved = Keyring(lambda: state, env.sealer.open_material, services=env.services)
    assert moved.kms_key("b").material != env.keyring.kms_key("a").material


def test_a_new_master_key_and_a_restore_leave_a_service_s_material_alone(env):
    env.keys.create("a")
    env.keys.rotate("a", MaterialHolder("corp", "k"))
    env.service.sick = Unavailable("away")
    held = env.now.kms_keys["a"].versions[1]
    sealer = Sealer(NEW, os.urandom, (OLD,))
    rotation = master_key_rotation(env.desk, sealer)
    assert sum(use.materials for use in rotation.uses()) == 3
    assert rotation.reseal()._asdict() == {"secrets": 0, "materials": 3, "left": 0}
    assert env.now.kms_keys["a"].versions[1] == held
    assert master_key_rotation(env.desk, Sealer(NEW, os.urandom)).unopenable_reason(env.now) == ""
    assert StateCodec().decode(StateCodec().encode(env.now)).kms_keys == env.now.kms_keys


def test_invalid_external_key_reference_is_rejected(env):
    for holder, code in (
        (MaterialHolder("corp", ""), "InvalidInput"),
        (MaterialHolder("", "k"), "InvalidInput"),
        (MaterialHolder("none", "k"), "KeyServiceRefused"),
    ):
        with pytest.raises(CommandRefused) as refused:
            env.keys.create("x", holder=holder)
        assert refused.value.code == code
    env.now = replace(env.now, cluster_id="c" * 32)
    with pytest.raises(CommandRefused, match="older release"):
        env.keys.create("x", holder=MaterialHolder("corp", "k"))
    with pytest.raises(Corrupt):
        held_material(b"\x03{")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("corp vault://h", "NAME URL TOKEN_FILE"),
        ("Corp vault://h /f", "NAME URL TOKEN_FILE"),
        ("corp http://h /f", "vault://HOST"),
        ("corp vault://me:secret@h /f", "vault://HOST"),
        ("corp vault+http://h /f", "TLS"),
        ("corp vault://h?region=x /f", "ca, namespace"),
        ("corp aws-kms://EU /f", "region"),
        ("corp aws-kms://eu-west-1?endpoint=http://h /f", "TLS"),
        ("corp vault://h /f,corp vault://g /f", "twice"),
    ],
)
def test_wrong_services_are_refused_in_one_line(text, reason):
    with pytest.raises(ValueError, match=reason) as refused:
        kms_services(text)
    assert "secret" not in str(refused.value)


# --- what goes over the wire


class Answering:
    """An HTTP server that responds with `answer(handler, body)` -> (status, JSON)."""

    def __init__(self, answer):
        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self):
                status, found = answer(self, self.rfile.read(int(self.headers["Content-Length"])))
                data = json.dumps(found).encode()
                self.send_response(status)
                self.send_header("Content-Length", str(len(data)))
                self.end_headers()
                self.wfile.write(data)

            def log_message(self, *_): ...

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.server.daemon_threads = True
        self.address = f"127.0.0.1:{self.server.server_port}"

    def __enter__(self):
        threading.Thread(target=self.server.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.server.shutdown()
        self.server.server_close()


def signature(handler, body, secret):
    """Of a request to AWS, computed again from what arrived."""
    scope, signed, _ = (part.partition("=")[2].strip(",") for part in handler.headers["Authorization"].split()[1:])
    names = signed.split(";")
    head = "".join(f"{name}:{' '.join(handler.headers[name].split())}\n" for name in names)
    canonical = f"POST\n/\n\n{head}\n{signed}\n{hashlib.sha256(body).hexdigest()}"
    parts = scope.split("/")[1:]
    text = "\n".join(("AWS4-HMAC-SHA256", handler.headers["X-Amz-Date"], "/".join(parts)))
    key = b"AWS4" + secret.encode()
    for part in (*parts, f"{text}\n{hashlib.sha256(canonical.encode()).hexdigest()}"):
        key = hmac.new(key, part.encode(), hashlib.sha256).digest()
    return key.hex()


def test_aws_kms_is_asked_by_its_protocol_with_a_valid_signature(tmp_path):
    def answer(handler, body):
        if not handler.headers["Authorization"].endswith(signature(handler, body, "secret/+key")):
            return 400, {"__type": "com.amazonaws.kms#InvalidSignatureException", "message": "no"}
        asked = json.loads(body)
        if "KeyId" not in asked:  # the ciphertext names the key; the alias may have been moved since
            return 200, {"Plaintext": asked["CiphertextBlob"], "KeyId": "arn"}
        if asked["KeyId"] == "busy":
            return 400, {"__type": "ThrottlingException", "message": "slowly"}
        if asked["KeyId"] != "alias/zapfs":
            return 400, {"__type": "NotFoundException", "message": "Alias is not found."}
        if handler.headers["X-Amz-Target"] == "TrentService.GenerateDataKeyWithoutPlaintext":
            return 200, {"CiphertextBlob": base64.b64encode(b"c" * asked["NumberOfBytes"]).decode(), "KeyId": "arn"}
        return 400, {"__type": "IncorrectKeyException", "message": "The alias points to another key."}

    file = tmp_path / "credentials"
    file.write_text("[default]\naws_access_key_id = AKIA\naws_secret_access_key = wrong\n")
    with Answering(answer) as aws:
        service = AwsKms(parse_service_url(f"aws-kms://eu-west-1?endpoint=http://{aws.address}"), str(file))
        with pytest.raises(CredentialsRefused, match="InvalidSignatureException"):
            service.create("alias/zapfs")
        file.write_text(file.read_text().replace("wrong", "secret/+key\naws_session_token = t"))
        assert service.decrypt("alias/zapfs", service.create("alias/zapfs")) == b"c" * 32
        with pytest.raises(KeyRefused, match="Alias is not found"):
            service.create("other")
        with pytest.raises(Unavailable, match="slowly"):
            service.create("busy")


def test_vault_request_uses_current_token(tmp_path):
    def answer(handler, body):
        if handler.headers["X-Vault-Token"] != "new":
            return 403, {"errors": ["1 error occurred:\n\t* permission denied\n\n"]}
        if handler.headers["X-Vault-Namespace"] != "team a":
            return 503, {"errors": ["Vault is sealed"]}
        if handler.path == "/v1/auth/token/renew-self":
            return 200, {"auth": {"renewable": True}}
        if handler.path == "/v1/own/transit/datakey/wrapped/a%2Fb":
            return 200, {"data": {"ciphertext": "vault:v1:x"}}
        assert (handler.path, json.loads(body)) == ("/v1/own/transit/decrypt/a%2Fb", {"ciphertext": "vault:v1:x"})
        return 200, {"data": {"plaintext": base64.b64encode(b"p" * 32).decode()}}

    token = tmp_path / "token"
    token.write_text("old\n")
    with Answering(answer) as vault:
        url = f"vault+http://{vault.address}/own/transit"
        service = VaultTransit(parse_service_url(f"{url}?namespace=team%20a"), str(token))
        with pytest.raises(KeyRefused, match=r"403 1 error occurred: \* permission denied"):
            service.create("a/b")
        token.write_text("new\n")
        assert service.decrypt("a/b", service.create("a/b")) == b"p" * 32
        service.keep_access()
        with pytest.raises(Unavailable, match="Vault is sealed"):
            VaultTransit(parse_service_url(url), str(token)).create("a/b")
    token.unlink()
    with pytest.raises(Unavailable, match="cannot be read"):
        service.create("a/b")


def test_a_request_is_repeated_when_the_service_closes_the_connection():
    requests = []

    def answer(handler, body):
        requests.append(body)
        if len(requests) == 1:
            handler.connection.shutdown(socket.SHUT_RDWR)
        return 200, {"a": "b"}

    with Answering(answer) as service:
        service.server.handle_error = lambda *_: None
        assert ServiceHttp(f"http://{service.address}", "").send("/", b"{}", {}) == (200, {"a": "b"})


def test_rejected_credentials_are_an_outage_and_keep_the_cached_key():
    env = KeyAccount()
    held = env.services.create("corp", "k")
    secret = env.services.open(held, writing=True)
    env.service.sick, env.seconds = CredentialsRefused("invalid token"), limits.KEY_FRESH_SECONDS
    with pytest.raises(Unavailable, match="invalid token"):
        env.services.open(held, writing=True)
    assert env.services.open(held, writing=False) == secret


def test_a_token_that_is_no_longer_extended_is_reported_before_it_expires():
    env = KeyAccount()
    for left in (3600, 3600, 3000):
        assert env.reports == []
        env.seconds += limits.KEY_ACCESS_SECONDS
        env.service.keep_access = lambda left=left: left
        env.services.keep_access()
    assert env.reports == [("key service token expires", "corp: in 3000 s; replace the token in its file")]
    assert env.services.token_seconds() == {"corp": 3000}
    assert env.services.token_warnings.keys() == {"corp"}
    env.service.keep_access = lambda: 30 * 86_400
    env.services.keep_access()
    assert env.services.token_warnings == {}


@pytest.mark.parametrize("error", ["permission denied", "2 errors occurred:\n\t* permission denied\n\t* invalid token"])
def test_a_rejected_token_is_an_outage_and_has_no_time_left(tmp_path, error):
    token = tmp_path / "token"
    token.write_text("token")
    responses = [(200, {"auth": {"lease_duration": 86_400}})]
    with Answering(lambda *_: responses[-1]) as vault:
        service = VaultTransit(parse_service_url(f"vault+http://{vault.address}/transit"), str(token))
        services = ConfiguredKeyServices({"corp": service}, lambda: 0, lambda *_: None)
        services.keep_access()
        assert services.token_seconds() == {"corp": 86_400}
        responses.append((403, {"errors": [error]}))
        services.keep_access()
        assert services.token_seconds() == {"corp": 0}
        with pytest.raises(CredentialsRefused):
            service.decrypt("key", "vault:v1:x")


def test_a_token_of_several_lines_is_not_quoted_in_the_error(tmp_path):
    token = tmp_path / "token"
    token.write_text("token  hidden\ntoken_duration  768h\n")
    with Answering(lambda *_: (200, {})) as vault, pytest.raises(Unavailable, match="more than one line") as raised:
        VaultTransit(parse_service_url(f"vault+http://{vault.address}/transit"), str(token)).create("key")
    assert "hidden" not in str(raised.value)
