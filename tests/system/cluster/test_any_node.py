"""Every manager and gateway serves every admin request and the console."""

import http.client
import json
import os
import re
from base64 import b64encode
from collections.abc import Iterator
from contextlib import redirect_stderr, redirect_stdout
from functools import cache
from hashlib import sha256
from io import StringIO
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import patch
from zlib import crc32

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from app.api.admin.routing.views import OWN_PATHS, find_view
from app.cli.admin import client as admin_client
from app.cli.admin.argument_help import CHOICES
from app.cli.admin.commands import ADMIN_COMMANDS, SINGLE_COMMANDS
from app.cli.admin.spec import AdminCommand
from app.cli.command import build_parser
from app.cli.serve.local_cluster import ClusterSize
from app.config.settings import resolve_settings
from tests.chaos.cluster.under_test import ClusterUnderTest
from tests.support.console_user import Person
from tests.support.waiting import wait_until
from tests.support.wire.connection import RawClient
from tests.support.wire.signer import Credentials, Signer

pytestmark = pytest.mark.cluster

MANAGER, GATEWAY = "manager-1", "gateway-2"  # the manager forwards to gateway-1
NODES = ["gateway-1", GATEWAY, MANAGER]
COMMANDS = {
    **{f"{subject} {verb}": command for subject, verbs in ADMIN_COMMANDS.items() for verb, command in verbs.items()},
    **SINGLE_COMMANDS,
}
POLICY = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}]}
ARGUMENTS = {
    "arn": "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess",
    "duration": "1s",
    "time": "2001-01-01T00:00:00Z",
    "version": "v1",
    "principal": "anonymous",
    "action": "s3:GetObject",
    "resource": "arn:aws:s3:::first/key",
    "redundancy": "1",
    "storage_class": "COLD",
}
"""Any other argument is a name that differs between the two nodes, so that both can create and delete it."""
OPTIONS = {"every": "1h", "keep": "1d", "reason": "test", "from": "absent", "remote": "absent", "tag": "a=b"}
EXTRA_WORDS = {
    "user rename": ["--to", "{name}"],
    "group rename": ["--to", "{name}"],
    "limit set": ["--bytes", "1GiB"],
    **{f"job {verb}": ["--all", "--detach"] for verb in ("delete", "undelete", "tag")},
    **{f"job {verb}": ["--all", "--detach", "--to-prefix", "copy/"] for verb in ("copy", "move")},
    **{f"remote {verb}": ["--access-key", "key", "--secret-key-file", "{secret}"] for verb in ("add", "set")},
    "cluster replace-devices": ["--by", "99"],
    "tier add": ["--bucket", "absent"],
    "test-sign-in": ["--ldap-user", "absent"],
}
"""For commands that the client would otherwise refuse to send."""


class Result(NamedTuple):
    code: int
    out: str
    error: str

    @property
    def json(self) -> Any:
        return json.loads(self.out)


class ClusterWithConsole(ClusterUnderTest):
    """Its links also carry the S3 requests that the console sends to the gateways' advertised addresses."""

    def _ports(self) -> dict[int, str]:
        return super()._ports() | {self.member(name).bind("s3_bind")[1]: name for name in NODES if name != MANAGER}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory) -> Iterator[ClusterUnderTest]:
    root = tmp_path_factory.mktemp("any-node") / "cluster"
    with ClusterWithConsole(root, ClusterSize(managers=1, gateways=2, hosts=1, devices=1), {}) as cluster:
        for node in NODES:
            wait_until(lambda node=node: '"gateway-1",\n  "gateway-2"' in admin(cluster, node, "work").out)
        yield cluster


def endpoint(cluster: ClusterUnderTest, node: str) -> str:
    return cluster.member(node).settings["admin_bind" if node == MANAGER else "ops_bind"]


parser = cache(build_parser)


def admin(cluster: ClusterUnderTest, node: str, *words: str, keys: Credentials | None = None, text=False) -> Result:
    """Runs in this process, because there are hundreds of commands."""
    keys = keys or cluster.credentials
    variables = {"ZAPFS_ACCESS_KEY": keys.access_key, "ZAPFS_SECRET_KEY": keys.secret_key}
    given = parser().parse_args(["admin", *words, "--endpoint", endpoint(cluster, node), *([] if text else ["--json"])])
    with patch.dict(os.environ, variables), redirect_stdout(StringIO()) as out, redirect_stderr(StringIO()) as error:
        code = admin_client.run(given, resolve_settings({"data_dir": str(cluster.root / "absent")}, {}))
    return Result(code, out.getvalue(), error.getvalue().replace(endpoint(cluster, node), "ENDPOINT"))


def create_user(cluster: ClusterUnderTest, name: str, *statements: dict) -> Credentials:
    path = cluster.root / f"{name}.json"
    path.write_text(json.dumps({"Version": "2012-10-17", "Statement": statements}))
    assert admin(cluster, GATEWAY, "user", "create", name).code == 0
    assert admin(cluster, GATEWAY, "user", "put-policy", name, "only", str(path)).code == 0
    created = admin(cluster, GATEWAY, "key", "create", name).json
    return Credentials(created["access_key"], created["secret_key"])


def call(cluster, node: str, method: str, path: str, keys: Credentials, **more: Any) -> tuple[int, Any]:
    """A signed request. `more`: the `source` address, the `body`, and further `headers`."""
    host, body = endpoint(cluster, node), more.get("body", b"")
    signed = Signer(keys, service="zapfs").sign(method, path, {"host": host}, sha256(body).hexdigest())
    connection = http.client.HTTPConnection(host, timeout=60, source_address=(more.get("source", "127.0.0.1"), 0))
    try:
        connection.request(method, path, body, {**signed, **more.get("headers", {})})
        response = connection.getresponse()
        return response.status, json.loads(response.read())
    finally:
        connection.close()


def words_of(title: str, command: AdminCommand, name: str, directory: Path) -> list[str]:
    """A command line with a value for each argument."""
    words = title.split()
    for argument in (argument.rstrip("?*") for argument in command.names):
        if argument == command.saves:
            words.append(str(directory / f"saved-{name}"))
        elif argument in ("file", "new_policy", "rules", "declaration"):
            words.append(str(directory / ("empty.toml" if argument == "declaration" else "policy.json")))
        else:
            words.append(CHOICES[argument][0] if argument in CHOICES else ARGUMENTS.get(argument, name))
    for option in (option.rstrip("*") for option in command.options):
        if option in OPTIONS and title != "check":
            words += [f"--{option}", OPTIONS[option]]
    return words + [word.format(name=name, secret=directory / "secret") for word in EXTRA_WORDS.get(title, ())]


def stage(title: str) -> int:
    """Things are created, then used, then deleted."""
    if title.endswith(" create"):
        return title.count(" ") + (title.split()[0] in ("key", "snapshot"))
    return 9 if re.fullmatch(r"\S+ (delete|remove)", title) else 5


def comparable(command: AdminCommand, result: Result, name: str) -> tuple:
    """Identities and settings must be equal. Other results have new ids or measurements, so only their fields count."""
    error = re.sub(r"[0-9A-Za-z]*[0-9][0-9A-Za-z]*", "N", result.error.replace(name, "NAME"))
    content = result.json if result.out.startswith("{") else {}
    is_stable = re.match(r"/v1/(iam/(?!access-keys)|accounts|kms|limits|remotes|tiers|openapi)", command.path)
    return result.code, error, content if command.method == "GET" and is_stable else sorted(content)


def test_policy_conditions_and_audit_log_see_the_original_caller(cluster):
    conditions = {"IpAddress": {"aws:SourceIp": "127.0.0.7/32"}}
    tls_only = {"Bool": {"aws:SecureTransport": "true"}}
    keys = create_user(
        cluster,
        "office",
        {"Effect": "Allow", "Action": ["admin:List*", "admin:CreateGroup"], "Resource": "*", "Condition": conditions},
        {"Effect": "Allow", "Action": "admin:*", "Resource": "*", "Condition": tls_only},
    )
    forged = {"x-forwarded-for": "127.0.0.7", "x-forwarded-proto": "https"}
    for node in (MANAGER, GATEWAY):
        for path in ("/v1/iam/users", "/v1/buckets", "/v1/work"):
            assert call(cluster, node, "GET", path, keys, source="127.0.0.7")[0] == 200
            assert call(cluster, node, "GET", path, keys, source="127.0.0.8", headers=forged)[0] == 403
    body = b'{"name": "office"}'
    assert call(cluster, GATEWAY, "POST", "/v1/iam/groups", keys, source="127.0.0.7", body=body)[0] == 201
    search = "audit", "search", "--action", "CreateGroup", "--caller", keys.access_key
    wait_until(lambda: admin(cluster, GATEWAY, *search).json["lines"])
    (line,) = admin(cluster, GATEWAY, *search).json["lines"]
    assert (line["node"], line["remote"], line["arn"].rpartition("/")[2]) == (MANAGER, "127.0.0.7", "office")


def test_only_declared_endpoints_exist_on_both_kinds_of_node(cluster):
    def operations(node: str) -> set[tuple[str, str]]:
        paths = call(cluster, node, "GET", "/v1/openapi.json?node=local", cluster.credentials)[1]["paths"]
        return {(method, path) for path, methods in paths.items() for method in methods}

    shared = operations(MANAGER) & operations(GATEWAY)
    assert {path for method, path in shared if method != "get" or not find_view(path)} == set(OWN_PATHS)


def test_status_check_and_config_work_with_the_settings_of_either_node(cluster):
    for node in (MANAGER, GATEWAY):
        config = next(path for path in cluster.root.rglob("*.toml") if node in str(path.relative_to(cluster.root)))
        done = cluster.zapfs("admin", "status", "--config", str(config))
        assert (done.returncode, "redundancy" in done.stdout) == (0, True), done.stderr
        assert admin(cluster, node, "check").json["state"]
        assert admin(cluster, node, "config", "--node", "gateway-1").json["settings"]["node_id"] == "gateway-1"


def test_simulation_on_a_manager_knows_the_bucket_policy(cluster):
    assert cluster.raw().call("PUT", "/guarded").status == 200
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::guarded/*"}
    assert cluster.raw().call("PUT", "/guarded?policy", body=json.dumps({"Statement": [deny]}).encode()).status < 300
    result = admin(cluster, MANAGER, "simulate", "anonymous", "s3:GetObject", "arn:aws:s3:::guarded/key")
    assert result.json["decision"] == "explicitDeny"


def test_console_of_a_gateway_streams_a_large_object(cluster):
    content = os.urandom(20 << 20)
    assert cluster.raw().call("PUT", "/streamed").status == 200
    person = Person(SimpleNamespace(console=f"http://{endpoint(cluster, GATEWAY)}"), cluster.credentials)
    checksum = b64encode(crc32(content).to_bytes(4)).decode()
    headers = {"x-csrf": person.csrf, "accept": "application/json", "x-crc32": checksum}
    assert person.post("buckets/streamed/upload?key=large", data=content, headers=headers).ok
    assert sha256(person.get("buckets/streamed/content?key=large").content).digest() == sha256(content).digest()
    for page in ("people", "machines", "live", "live/requests", "live/audit", "live/work"):
        response = person.get(page)
        assert (response.status_code, 'id="unreachable"' in response.text) == (200, False), page


def test_large_body_is_forwarded_or_refused_early(cluster):
    body = bytes(30 << 20)
    expected = call(cluster, MANAGER, "POST", "/v1/restore", cluster.credentials, body=body)
    assert call(cluster, GATEWAY, "POST", "/v1/restore", cluster.credentials, body=body) == expected
    wrong = Credentials(cluster.credentials.access_key, "wrong" * 8)
    assert call(cluster, GATEWAY, "POST", "/v1/restore", wrong, body=body[: 2 << 20])[0] == 403


@pytest.mark.parametrize("caller", ["restricted", "root"])
def test_every_command_has_the_same_result_on_a_manager_and_a_gateway(cluster, caller):
    keys = cluster.credentials
    if caller == "restricted":
        keys = create_user(cluster, caller, {"Effect": "Allow", "Action": "admin:List*", "Resource": "*"})
    (cluster.root / "policy.json").write_text(json.dumps(POLICY))
    (cluster.root / "empty.toml").write_text("[buckets]\n")
    (cluster.root / "secret").write_text("secret")
    differences, unserved, succeeded = {}, {}, 0
    for title in sorted(COMMANDS, key=stage):
        command = COMMANDS[title]
        results = []
        for node, own_name in ((MANAGER, f"{caller}-left"), (GATEWAY, f"{caller}-right")):
            name = f"{caller}-left" if command.method == "GET" else own_name
            result = admin(cluster, node, *words_of(title, command, name, cluster.root), keys=keys)
            results.append(comparable(command, result, name))
        if results[0] != results[1]:
            differences[title] = results
        if re.search(
            "invalid arguments|NoSuchPath|MethodNotAllowed|Unavailable|InternalError|OutcomeUnk", result.error
        ):
            unserved[title] = result.error
        succeeded += result.code == 0
    assert not differences, differences
    assert all(title.startswith("disk ") for title in unserved), unserved
    assert succeeded > (100 if caller == "root" else 15)


def test_views_cover_all_gateways_and_name_one_that_is_frozen(cluster):
    keys = create_user(cluster, "reader", *POLICY["Statement"])
    request_id = RawClient(*cluster.gateways()[0], keys).call("GET", "/absent/key").headers["x-amz-request-id"]
    iam = boto3.client(
        "iam",
        "us-east-1",
        endpoint_url="http://{}:{}".format(*cluster.gateways()[1]),
        aws_access_key_id=cluster.credentials.access_key,
        aws_secret_access_key=cluster.credentials.secret_key,
        config=Config(retries={"total_max_attempts": 1}),
    )
    wait_until(lambda: keys.access_key in admin(cluster, MANAGER, "key", "used").json["last_used"])
    assert "LastUsedDate" in iam.get_access_key_last_used(AccessKeyId=keys.access_key)["AccessKeyLastUsed"]
    for node in (MANAGER, GATEWAY):
        assert re.search(f"{keys.access_key} .* gateway-1", admin(cluster, node, "key", "used", text=True).out)
        assert admin(cluster, node, "request", request_id).json["node"] == "gateway-1"
        assert re.search(f"gateway-1 +{request_id}", admin(cluster, node, "requests", "list", text=True).out)
    person = Person(SimpleNamespace(console=f"http://{endpoint(cluster, MANAGER)}"), cluster.credentials)

    cluster.hold("gateway-1")
    for words in (("key", "used"), ("audit", "search"), ("history",)):
        result = admin(cluster, MANAGER, *words, text=True)
        assert (result.code, "did not respond: gateway-1 (timed out)" in result.error) == (1, True), result
    assert admin(cluster, MANAGER, "request", request_id).code == 3
    assert "did not respond: gateway-1" in person.get("live/audit").text
    assert admin(cluster, MANAGER, "gc", "pause").code == 0
    with pytest.raises(ClientError, match="did not respond: gateway-1"):
        iam.get_access_key_last_used(AccessKeyId=keys.access_key)
