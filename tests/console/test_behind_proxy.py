"""The console and the admin API behind the nginx of docs/reference/console.md see the client, not the proxy."""

import base64
import json
import re
import zlib

import pytest
import requests
from requests.adapters import HTTPAdapter

from tests.support.identity.iam_users import user_with_policy
from tests.support.proxies import PAGE, running
from tests.support.server import DEVELOPMENT, Server
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

CLIENT, OTHER = "127.0.0.7", "127.0.0.8"  # the proxy connects from 127.0.0.1


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    root = tmp_path_factory.mktemp("proxied")
    settings = {"ZAPFS_TRUSTED_PROXIES": "127.0.0.1/32", "ZAPFS_AUDIT_FILE": str(root / "audit.log")}
    with Server(root / "data", dev=True, environment=settings) as server:
        server.client().create_bucket(Bucket="proxied")
        server.client().put_object(Bucket="proxied", Key="k", Body=b"content")
        yield server


@pytest.fixture(scope="module")
def proxy(server, tmp_path_factory):
    with running("nginx", server, tmp_path_factory.mktemp("nginx"), PAGE.with_name("console.md")) as proxy:
        yield proxy


class Client(requests.Session):
    def __init__(self, proxy, address: str, base: str = "") -> None:
        super().__init__()
        self.base, self.verify, self.trust_env = base or proxy.endpoint, str(proxy.authority.path), False
        adapter = HTTPAdapter()
        adapter.init_poolmanager(1, 1, source_address=(address, 0))
        self.mount(self.base, adapter)

    def request(self, method, url, **options):
        return super().request(method, self.base + url, **options)

    def sign_in(self, keys: Credentials) -> requests.Response:
        form = {"access_key": keys.access_key, "secret_key": keys.secret_key}
        return self.post("/console/sign-in", data=form, allow_redirects=False)


def user_with(server, name: str, condition: dict) -> Credentials:
    return user_with_policy(server, name, {"Action": ["s3:*", "admin:*"], "Resource": "*", "Condition": condition})


@pytest.mark.parametrize(
    ("name", "condition", "status"),
    [
        ("proxy", {"IpAddress": {"aws:SourceIp": "127.0.0.0/30"}}, 403),
        ("client", {"IpAddress": {"aws:SourceIp": CLIENT}}, 200),
        ("secure", {"Bool": {"aws:SecureTransport": "true"}}, 200),
    ],
)
def test_policies_see_the_client(server, proxy, name, condition, status):
    client = Client(proxy, CLIENT)
    assert client.sign_in(user_with(server, name, condition)).status_code == 303
    forged = {"X-Forwarded-For": "127.0.0.2", "X-Forwarded-Proto": "http"}
    assert client.get("/console/buckets/proxied/content?key=k", headers=forged).status_code == status
    assert client.get("/console/people/users", headers=forged).status_code == status


def test_forwarding_headers_of_other_peers_are_ignored(server, proxy):
    client = Client(proxy, OTHER, server.console)
    client.headers.update({"X-Forwarded-For": CLIENT, "X-Forwarded-Proto": "https"})
    signed_in = client.sign_in(user_with(server, "direct", {"IpAddress": {"aws:SourceIp": CLIENT}}))
    assert "Secure" not in signed_in.headers["Set-Cookie"]
    assert client.get("/console/buckets/proxied/content?key=k").status_code == 403


def test_cookie_and_redirects_stay_on_https(proxy):
    client = Client(proxy, CLIENT)
    cookie = client.sign_in(DEVELOPMENT).headers["Set-Cookie"]
    assert cookie.startswith("__Host-")
    assert "; Secure" in cookie
    assert client.get("/console").url == f"{proxy.endpoint}/console/overview"


def test_wrong_secrets_of_one_client_do_not_throttle_another(server, proxy):
    keys = user_with(server, "guessed", {"Bool": {"aws:SecureTransport": "true"}})
    guesser = Client(proxy, "127.0.0.9")
    assert any(guesser.sign_in(Credentials(keys.access_key, "wrong")).status_code == 429 for _ in range(50))
    assert Client(proxy, CLIENT).sign_in(keys).status_code == 303


def test_audit_log_has_sign_ins_and_changes_with_the_address_of_the_client(server, proxy):
    client = Client(proxy, "127.0.0.10")
    client.sign_in(Credentials(DEVELOPMENT.access_key, "wrong"))
    client.sign_in(DEVELOPMENT)
    csrf = re.search(r'name="csrf" content="(\w+)"', client.get("/console/buckets?new").text)[1]
    client.post("/console/buckets", data={"csrf": csrf, "name": "audited"})
    body = bytes(2 << 20)  # above nginx's default limit
    headers = {"x-csrf": csrf, "x-crc32": base64.b64encode(zlib.crc32(body).to_bytes(4, "big"))}
    assert client.post("/console/buckets/audited/upload?key=k", data=body, headers=headers).ok
    client.get("/console/machines/step?what=disk-replace&path=/nowhere")
    assert client.get("/v1/iam/users").status_code == 403

    def actions() -> set[tuple[str, int]]:
        lines = map(json.loads, server.data_dir.with_name("audit.log").read_text().splitlines())
        return {(line["action"], line["status"] // 100) for line in lines if line["remote"] == "127.0.0.10"}

    expected = {("admin:SignIn", 4), ("admin:SignIn", 2), ("CreateBucket", 2), ("PutObject", 2), ("admin:ListUsers", 4)}
    wait_until(lambda: actions() >= expected)
    assert {action for action, _ in actions() if "ReplaceDisk" in action} == {"admin:DryRunReplaceDisk"}
