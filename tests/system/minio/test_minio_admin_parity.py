"""The same `mc` and minio-py administration against a real MinIO and against ZapFS, with the same outcomes."""

import io
import json
import urllib.error
import urllib.request

import pytest
from botocore.exceptions import ClientError
from minio.error import MinioAdminException

from tests.support.console_user import Person
from tests.support.minio.minio_server import ROOT_KEYS
from tests.support.minio.parity import ALIAS, Side, running_pair
from tests.support.waiting import eventually
from tests.support.wire.signer import Credentials

POLICY = {
    "Version": "2012-10-17",
    "Statement": [{"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::shared/*"]}],
}
INIT_SCRIPT = """
set -e
mc alias set local "$0" "$1" "$2"
mc ready local
mc mb -p local/uploads
mc anonymous set download local/uploads/public
mc admin user add local app@example.com app-secret
echo '{"Version": "2012-10-17", "Statement": [
  {"Effect": "Allow", "Action": ["s3:*"], "Resource": ["arn:aws:s3:::uploads/*"]}]}' > uploads.json
mc admin policy create local uploads uploads.json
mc admin policy attach local uploads --user app@example.com
"""
TIMES = frozenset({"updatedAt", "timestamp", "CreateDate", "UpdateDate"})


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    with running_pair(tmp_path_factory.mktemp("parity")) as running:
        for side in (running.minio, running.zapfs):
            side.boto3().create_bucket(Bucket="shared")
            side.boto3().put_object(Bucket="shared", Key="file", Body=b"12345")
            side.directory.mkdir(exist_ok=True)
            (side.directory / "read.json").write_text(json.dumps(POLICY))
        yield running


def without_times(value):
    if isinstance(value, dict):
        return {name: without_times(member) for name, member in value.items() if name not in TIMES}
    return [without_times(each) for each in value] if isinstance(value, list) else value


def mc(side: Side, line: str, keys: Credentials = ROOT_KEYS):
    """What `mc --json` prints, or the code of its error. `@` stands for the alias at the start of a word."""
    done = side.run("mc", "--json", *f" {line}".replace(" @", f" {ALIAS}").split(), keys=keys)
    documents = [json.loads(each) for each in done.stdout.splitlines()]
    return documents[-1]["error"]["cause"]["error"]["Code"] if done.returncode else without_times(documents)


def access(side: Side, keys: Credentials, bucket: str = "shared") -> str:
    """ "r" if the keys can read, and "w" if they can write."""
    client, found = side.boto3(keys), ""
    for letter, request, more in (("w", client.put_object, {"Body": b"12345"}), ("r", client.get_object, {})):
        try:
            request(Bucket=bucket, Key="file", **more)
            found = letter + found
        except ClientError as error:
            assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 403  # noqa: PT017
    return found


def status(side: Side, path: str, method: str = "GET") -> int:
    try:
        with urllib.request.urlopen(
            urllib.request.Request(side.endpoint + path, method=method), timeout=30
        ) as response:
            return response.status
    except urllib.error.HTTPError as error:
        return error.code


def run_steps(pair, *steps):
    """Each step is an `mc` command, or keys with the access that they must have by then."""
    for step in steps:
        if isinstance(step, str):
            pair.same(lambda side, line=step: (line, mc(side, line)))
            continue
        for side in (pair.minio, pair.zapfs):
            assert eventually(lambda side=side, step=step: access(side, step[0]) == step[1]), (side.name, step)


def test_health_checks_pass_with_get_and_head(pair):
    for side in (pair.minio, pair.zapfs):
        for check in ("live", "ready", "cluster", "cluster/read"):
            for method in ("GET", "HEAD"):
                assert eventually(lambda s=side, c=check, m=method: status(s, f"/minio/health/{c}", m) == 200)
        assert eventually(lambda side=side: status(side, "/minio/health/cluster?maintenance=true") == 412)
        assert "status=ok" in side.mc("ping", "--count", "1", ALIAS)


def test_init_container_script_can_run_twice(pair):
    def script(side):
        runs = [
            side.run("sh", "-c", INIT_SCRIPT, side.endpoint, ROOT_KEYS.access_key, ROOT_KEYS.secret_key) for _ in "12"
        ]
        assert [run.returncode for run in runs] == [0, 0], runs
        keys = Credentials("app@example.com", "app-secret")
        for key in ("public/logo", "private"):
            side.sdk(keys).put_object("uploads", key, io.BytesIO(b"x"), 1)
        anonymous = [status(side, f"/uploads/{key}") for key in ("public/logo", "private")]
        return access(side, keys, "uploads"), access(side, keys), anonymous, [run.stdout for run in runs]

    assert pair.same(script)[:3] == ("rw", "", [200, 403])


def test_users_groups_and_policies_with_mc(pair):
    first, second = Credentials("ann", "first-secret"), Credentials("ann", "second-secret")
    run_steps(
        pair,
        "admin user add @ ann first-secret",
        "admin policy create @ read read.json",
        "admin policy info @ read",
        "admin policy attach @ read --user ann",
        (first, "r"),
        "admin user add @ ann second-secret",
        (first, ""),
        "admin group add @ team ann",
        "admin policy attach @ writeonly --group team",
        (second, "rw"),
        "admin user info @ ann",
        "admin group info @ team",
        "admin policy entities @ --user ann --group team --policy read",
        "admin group disable @ team",
        (second, ""),
        "admin group enable @ team",
        "admin user disable @ ann",
        (second, ""),
        "admin user enable @ ann",
        "admin policy rm @ read",
        "admin group rm @ team",
        "admin group add @ team nobody",
        "admin policy detach @ read --user ann",
        (second, "w"),
        "admin group rm @ team ann",
        "admin group rm @ team",
        "admin policy rm @ read",
        "admin policy info @ read",
        "admin user rm @ ann",
        "admin user info @ ann",
    )


def test_service_accounts_with_mc(pair):
    robot, reader = Credentials("robot", "robot-secret"), Credentials("reader", "reader-secret")
    for side in (pair.minio, pair.zapfs):
        side.admin_sdk().user_add("bob", "bob-secret")
        side.admin_sdk().policy_set("readwrite", user="bob")
    run_steps(
        pair,
        "admin user svcacct add @ bob --access-key robot --secret-key robot-secret",
        "admin user svcacct ls @ bob",
        "admin accesskey create @ bob --access-key reader --secret-key reader-secret --policy read.json --name report",
        (robot, "rw"),
        (reader, "r"),
        "admin user svcacct info @ reader",
        "admin accesskey disable @ reader",
        (reader, ""),
        "admin accesskey rm @ reader",
        "admin accesskey rm @ reader",
        "admin user disable @ bob",
        (robot, ""),
        "admin user enable @ bob",
        (robot, "rw"),
        "admin user rm @ bob",
        (robot, ""),
    )


def test_administration_with_minio_py(pair):
    def script(side):
        admin, keys = side.admin_sdk(), Credentials("carol", "carol-secret")
        admin.user_add("carol", "carol-secret")
        admin.policy_add(
            "switch", policy={**POLICY, "Statement": [{"Effect": "Allow", "Action": ["admin:EnableUser"]}]}
        )
        admin.policy_set("readonly,switch", user="carol")
        admin.group_add("staff", ["carol"])
        admin.user_add("dave", "dave-secret")
        side.admin_sdk(keys).user_disable("dave")
        with pytest.raises(MinioAdminException, match="AccessDenied"):
            side.admin_sdk(keys).user_remove("dave")
        users, policies = json.loads(admin.user_list()), json.loads(admin.policy_list())
        for statement in (each for policy in policies.values() for each in policy["Statement"]):
            statement["Action"].sort()
        built_in = [policies[name] for name in ("readonly", "readwrite", "writeonly", "diagnostics", "consoleAdmin")]
        group = json.loads(admin.group_info("staff"))
        return without_times([users["carol"], users["dave"], group, built_in, access(side, keys)])

    pair.same(script)


def test_quota_is_set_enforced_and_cleared(pair):
    pair.same(lambda side: side.mc("mb", f"{ALIAS}/small"))
    run_steps(pair, "quota set @/small --size 1KiB", "quota info @/small")
    for side in (pair.minio, pair.zapfs):
        with pytest.raises(ClientError, match="Quota"):
            side.boto3().put_object(Bucket="small", Key="large", Body=bytes(2048))
    run_steps(pair, "quota clear @/small", "quota info @/small", "quota info @/missing")


def test_info_and_stat_show_stored_usage(pair):
    side = pair.zapfs  # MinIO's figures are minutes old
    buckets = [bucket["Name"] for bucket in side.boto3().list_buckets()["Buckets"]]
    sizes = [each.size for bucket in buckets for each in side.sdk().list_objects(bucket, recursive=True)]

    def figures():
        info = side.mc_json("admin", "info", ALIAS)[0]["info"]
        return [
            info["buckets"]["count"],
            info["objects"]["count"],
            info["usage"]["size"],
            info["backend"]["onlineDisks"],
        ]

    assert eventually(lambda: figures() == [len(buckets), len(sizes), sum(sizes), 1])
    assert "Total size: 5 B" in side.mc("stat", f"{ALIAS}/shared")
    assert "drives" not in json.dumps(
        {k: v for k, v in json.loads(pair.server.admin_get("/availability")[1]).items() if v}
    )


@pytest.mark.parametrize(
    ("command", "advice"),
    [("admin config get store region", "zapfs admin config"), ("ilm tier ls store", "zapfs admin tier")],
)
def test_mc_displays_the_equivalent_of_an_unsupported_command(pair, command, advice):
    done = pair.zapfs.run("mc", *command.split())
    assert done.returncode == 1
    assert advice in done.stderr


def test_bucket_named_minio_works_except_for_reserved_keys(pair):
    client = pair.zapfs.boto3()
    client.create_bucket(Bucket="minio")
    client.put_object(Bucket="minio", Key="health/report", Body=b"")
    with pytest.raises(ClientError, match="501"):
        client.put_object(Bucket="minio", Key="health/live", Body=b"")
    assert [each["Key"] for each in client.list_objects_v2(Bucket="minio")["Contents"]] == ["health/report"]


def test_the_console_shows_a_service_account_of_root_as_an_administrator(pair):
    keys = ("--access-key", "of-root", "--secret-key", "a-secret-of-root")
    pair.zapfs.mc("admin", "user", "svcacct", "add", ALIAS, pair.server.credentials.access_key, *keys)
    person = Person(pair.server, pair.server.credentials)
    for path in ("people/users?q=of-root", "people/users/of-root"):
        assert "Administrator (service account of root)" in person.get(path).text
    assert 'value="attach"' not in person.get("people/users/of-root").text
