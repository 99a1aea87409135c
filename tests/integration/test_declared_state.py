"""The setting `buckets`, and `zapfs admin apply`, `export` and `bucket create`, on a real server."""

import json
import re
import subprocess
import tomllib
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from app.cli.admin.client import AdminClient, AdminCredentials, RequestRefused
from tests.support.refusals import refusal
from tests.support.server import ROOT, Server
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

SECRET = "a-secret-from-the-environment"
TARGET = "arn:aws:sqs:us-east-1:000000000000:hook"
EVERYTHING = f"""
[[bucket]]
name = "all.settings"
object_lock = {{ mode = "governance", days = 3 }}
encryption = {{ kms_key = "alias/aws/s3", bucket_key = true }}
quota = {{ bytes = "1.5 GiB", objects = 10 }}
tags = {{ "cost center" = "Zürich" }}
ownership = "BucketOwnerPreferred"
public_access_block = {{ block_public_policy = false, restrict_public_buckets = false }}
public_prefixes = ["a/", "b c/"]
policy_file = "bucket.json"
website = {{ index_document = {{ suffix = "index.html" }} }}
logging = {{ target_bucket = "all-logs", target_prefix = "" }}
notifications = [{{ target = "{TARGET}", events = ["s3:ObjectRemoved:*"], suffix = ".jpg" }}]
cors = [{{ AllowedOrigins = ["*"], AllowedMethods = ["GET", "PUT"], MaxAgeSeconds = 60 }}]
lifecycle = [{{ filter = {{}}, expiration = {{ date = 2099-01-01T00:00:00Z }} }}]

[[bucket]]
name = "all-logs"
encryption = true

[[policy]]
name = "boundary"
description = "it's '''quoted'''"
document = {{ Version = "2012-10-17", Statement = [{{ Effect = "Allow", Action = "s3:*", Resource = "*" }}] }}

[[group]]
name = "readers"
attached = ["arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"]

[[user]]
name = "reader"
path = "/people/"
groups = ["readers"]
boundary = "boundary"
tags = {{ team = "a" }}
inline."no.deletes" = '{{"Statement": {{"Effect": "Deny", "Action": "s3:Del*", "Resource": "*"}}}}'
keys = [{{ access_key = "reader-key", secret_key_file = "secret", active = false }}]
"""

Apply = Callable[..., "subprocess.CompletedProcess[str]"]


@pytest.fixture(scope="module")
def declared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    environment = {
        "ZAPFS_BUCKETS": "first, second",
        "ZAPFS_NOTIFICATION_TARGETS": f"{TARGET} http://127.0.0.1:9/",
        "APP_SECRET": SECRET,
    }
    with Server(tmp_path_factory.mktemp("declared") / "data", workers=1, dev=True, environment=environment) as server:
        yield server


@pytest.fixture
def apply(declared: Server, tmp_path: Path) -> Apply:
    def run(text: str, *options: str) -> "subprocess.CompletedProcess[str]":
        (tmp_path / "state.toml").write_text(text)
        return declared.launch_raw(["admin", "apply", str(tmp_path / "state.toml"), "--dev", *options])

    return run


def allowing(*actions: str, resource: str = "*") -> dict[str, Any]:
    return {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": list(actions), "Resource": resource}]}


def put(server: Server, state: dict[str, Any], keys: Credentials | None = None, *, dry_run: bool = False) -> list[str]:
    """Applies a declaration through the API; the subject and setting of each change."""
    keys = keys or server.credentials
    client = AdminClient(server.console, AdminCredentials(keys.access_key, keys.secret_key), "us-east-1")
    response = client.request("PUT", "/v1/declared-state", {"state": state, "dry_run": dry_run})
    assert not response["failure"]
    return [f"{change['subject']} {change['setting']}".strip() for change in response["changes"]]


def new_user(server: Server, name: str, policy: dict[str, Any]) -> Credentials:
    keys = Credentials(f"{name}-key", f"{name}-secret")
    key = {"access_key": keys.access_key, "secret_key": keys.secret_key}
    put(server, {"user": [{"name": name, "inline": {"own": policy}, "keys": [key]}]})
    return keys


def bucket_names(server: Server) -> set[str]:
    return {bucket["Name"] for bucket in server.client().list_buckets()["Buckets"]}


def anonymous_status(url: str) -> int:
    try:
        with urllib.request.urlopen(url, timeout=30) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        return error.code


def test_buckets_of_the_setting_exist_when_the_server_is_ready(declared: Server) -> None:
    assert {"first", "second"} <= bucket_names(declared)
    block = declared.client().get_public_access_block(Bucket="first")["PublicAccessBlockConfiguration"]
    assert all(block.values())


def test_bucket_create_makes_a_bucket_once(declared: Server) -> None:
    assert declared.admin("bucket", "create", "created", "--object-lock") == "created bucket created\n"
    assert declared.client().get_bucket_versioning(Bucket="created")["Status"] == "Enabled"
    for name, reason in (("created", "BucketAlreadyOwnedByYou"), ("Not_Valid", "lower-case")):
        done = declared.launch_raw(["admin", "bucket", "create", name, "--dev"])
        assert (done.returncode, reason in done.stderr) == (1, True), done.stderr


def test_example_of_the_manual_works_and_is_idempotent(declared: Server, apply: Apply) -> None:
    example = re.findall(r"```toml\n(.*?)```", (ROOT / "docs/reference/declared-state.md").read_text(), re.DOTALL)[0]
    planned = apply(example, "--dry-run")
    assert "+ bucket photos\n" in planned.stdout, planned.stderr
    assert '    + quota = { bytes = "10 GiB" }\n' in planned.stdout
    assert "photos" not in bucket_names(declared)

    applied = apply(example)
    assert applied.stdout.splitlines()[:-1] == planned.stdout.splitlines()[:-1]
    assert SECRET not in applied.stdout + applied.stderr + declared.admin("export") + declared.log_path.read_text()
    app = declared.client(Credentials("photo-app", SECRET))
    wait_until(lambda: refusal(app.head_bucket, Bucket="absent") == "404")
    for key in ("public/a", "private/a"):
        app.put_object(Bucket="photos", Key=key, Body=b"x")
    assert refusal(app.list_objects_v2, Bucket="first") == "AccessDenied"
    statuses = [anonymous_status(f"{declared.endpoint}/photos/{key}") for key in ("public/a", "private/a", "")]
    assert statuses == [200, 403, 403]
    assert app.get_bucket_lifecycle_configuration(Bucket="photos")["Rules"][0]["Expiration"] == {"Days": 7}
    assert apply(example).stdout == "No changes.\n"
    wait_until(
        lambda: "arn:aws:s3:::photos" in declared.admin("audit", "search", "--action", "PutBucketCors", "--json")
    )


def test_every_setting_is_applied_exported_and_removed(declared: Server, apply: Apply, tmp_path: Path) -> None:
    account = json.loads(declared.admin("account", "list", "--json"))["accounts"][0]["account_id"]
    policy = allowing("s3:ListBucket", resource="arn:aws:s3:::all.settings")
    policy["Statement"][0]["Principal"] = {"AWS": f"arn:aws:iam::{account}:user/people/reader"}
    (tmp_path / "bucket.json").write_text(json.dumps(policy), encoding="utf-16")
    (tmp_path / "secret").write_text("secret-in-a-file\r\n")
    done = apply(EVERYTHING)
    assert done.returncode == 0, done.stderr
    assert apply(EVERYTHING).stdout == "No changes.\n"

    s3, bucket = declared.client(), {"Bucket": "all.settings"}
    lock = s3.get_object_lock_configuration(**bucket)["ObjectLockConfiguration"]
    assert lock["Rule"]["DefaultRetention"] == {"Mode": "GOVERNANCE", "Days": 3}
    assert s3.get_bucket_notification_configuration(**bucket)["QueueConfigurations"][0]["QueueArn"] == TARGET
    assert len(json.loads(s3.get_bucket_policy(**bucket)["Policy"])["Statement"]) == 2

    exported = declared.admin("export")
    assert apply(exported).stdout == "No changes.\n"
    assert f"arn:aws:iam::{account}:" not in exported
    entry = next(each for each in tomllib.loads(exported)["bucket"] if each["name"] == "all.settings")
    assert entry.keys() == {*tomllib.loads(EVERYTHING)["bucket"][0], "policy", "versioning"} - {"policy_file"}
    assert "+ bucket copy.settings" in apply(exported.replace("all.settings", "copy.settings")).stdout
    copied = declared.admin("export").replace("copy.settings", "all.settings")
    assert tomllib.loads(copied)["bucket"].count(entry) == 2

    kept = {"name", "versioning", "object_lock", "tags"}
    put(declared, {"bucket": [{**dict.fromkeys(entry.keys() - kept, False), "name": "all.settings", "tags": {}}]})
    left = next(each for each in tomllib.loads(declared.admin("export"))["bucket"] if each["name"] == "all.settings")
    assert {key for key, value in left.items() if value} == kept - {"tags"}


def test_invalid_file_reports_every_problem_and_changes_nothing(declared: Server, apply: Apply) -> None:
    done = apply("""
        buckets = []
        [[bucket]]
        name = "valid-one"
        versoning = true
        public_prefixes = ["x/"]
        quota = "1,000 MB"
        encryption = { kms_key = "alias/absent" }
        lifecycle = [{ filtre = {}, expiration = { days = 1 } }]
        notifications = [{ target = "arn:aws:sqs:us-east-1:000000000000:other", events = ["s3:ObjectCreated:*"] }]
        [[bucket]]
        name = "Invalid"
        [[policy]]
        name = "broken"
        document = '{"Statement": [{"Effect": "Permit"}]}'
        [[user]]
        name = "valid-user"
        groups = ["absent"]
        attached = ["absent"]
        keys = [{ access_key = "without-secret" }]
    """)
    assert done.returncode == 1
    for expected in (
        "did you mean bucket?",
        "did you mean versioning?",
        "add public_access_block = false",
        "bytes is ambiguous",
        "kms_key does not exist",
        "did you mean filter?",
        "000000000000:other",
        "bucket Invalid: a bucket name has",
        "policy broken: MalformedPolicyDocument",
        "there is no group 'absent'",
        "there is no policy 'absent'",
        "needs secret_key_file or secret_key_env",
    ):
        assert expected in done.stderr
    assert "valid-one" not in bucket_names(declared)
    assert "valid-user" not in declared.admin("user", "list")


@pytest.mark.parametrize(
    "source", ['secret_key = "hunter2"', 'secret_key_env = "hunter2"', 'secret_key_file = "hunter2"']
)
def test_secret_typed_into_the_file_is_refused_and_not_printed(apply: Apply, source: str) -> None:
    done = apply(f'[[user]]\nname = "typed"\nkeys = [{{ access_key = "typed", {source} }}]')
    assert (done.returncode, "hunter2" in done.stderr, "user typed" in done.stderr) == (2, False, True)


def test_empty_file_is_refused(apply: Apply) -> None:
    done = apply("\n")
    assert (done.returncode, "state.toml is empty" in done.stderr) == (2, True)


def test_lists_are_matched_and_unmentioned_keys_are_kept(declared: Server) -> None:
    old = new_user(declared, "rotated", allowing("s3:ListAllMyBuckets"))
    key = {"access_key": old.access_key, "secret_key": "the-second-secret"}
    assert put(declared, {"user": [{"name": "rotated", "keys": [key]}]}) == ["user rotated secret of rotated-key"]
    rotated = declared.client(Credentials(old.access_key, "the-second-secret"))
    wait_until(lambda: refusal(rotated.head_bucket, Bucket="absent") == "404")
    assert rotated.list_buckets()["Buckets"]
    assert refusal(declared.client(old).list_buckets) == "SignatureDoesNotMatch"
    changes = put(declared, {"user": [{"name": "rotated", "keys": [], "inline": {}}]})
    assert changes == ["user rotated inline", "user rotated keys"]


def test_policy_can_change_more_often_than_it_has_versions(declared: Server) -> None:
    for number in range(7):
        document = allowing("s3:GetObject", resource=f"arn:aws:s3:::b{number}/*")
        assert put(declared, {"policy": [{"name": "changing", "document": document}]})


def test_caller_gets_no_permission_that_it_did_not_have(declared: Server) -> None:
    reads = ("admin:Get*", "admin:List*", "s3:Get*")
    limited = new_user(declared, "limited", allowing("admin:PutDeclaredState", "s3:CreateBucket", *reads))
    administrator = ["arn:aws:iam::aws:policy/AdministratorAccess"]
    guess = {"access_key": limited.access_key, "secret_key": limited.secret_key}
    for state in (
        {"user": [{"name": "limited", "attached": administrator}]},
        {"user": [{"name": "limited", "keys": [guess]}]},
        {"user": [{"name": "another"}]},
        {"bucket": [{"name": "first", "versioning": True}]},
        {"bucket": [{"name": "first", "quota": "1 GiB"}]},
    ):
        for dry_run in (True, False):
            with pytest.raises(RequestRefused, match=r"^AccessDenied"):
                put(declared, state, limited, dry_run=dry_run)
    assert put(declared, {"bucket": [{"name": "by-limited"}]}, limited) == ["bucket by-limited"]


def test_bucket_of_another_account_is_neither_changed_nor_exported(declared: Server) -> None:
    tenant = Credentials("tenant-key", "tenant-secret")
    declared.admin("account", "create", "tenant", "--access-key", tenant.access_key, "--secret-key", tenant.secret_key)
    put(declared, {"bucket": [{"name": "of-tenant"}]}, tenant)
    with pytest.raises(RequestRefused, match="BucketAlreadyExists"):
        put(declared, {"bucket": [{"name": "of-tenant", "versioning": True}]})
    with pytest.raises(RequestRefused, match="operator's account"):
        put(declared, {"bucket": [{"name": "of-tenant", "quota": "1 PiB"}]}, tenant)
    assert "of-tenant" not in declared.admin("export")


@pytest.mark.system
def test_declaration_and_console_need_the_permissions_of_s3_control_under_abac(declared: Server) -> None:
    from tests.support.console_user import Person  # the quick suite lacks its packages

    def tags() -> dict[str, str]:
        return {tag["Key"]: tag["Value"] for tag in s3.get_bucket_tagging(Bucket="abac")["TagSet"]}

    def save(keys: Credentials, lines: str) -> None:
        person = Person(declared, keys)
        form = person.open_form("buckets/abac/settings/tags")
        assert form is not None
        person.submit(form, tags=lines)

    s3 = declared.client()
    put(declared, {"bucket": [{"name": "abac", "tags": {"env": "prod", "old": "1"}}]})
    s3.put_bucket_abac(Bucket="abac", AbacStatus={"Status": "Enabled"})
    labeler = new_user(declared, "labeler", allowing("s3:Get*", "s3:List*", "s3:PutBucketTagging", "admin:*"))
    with pytest.raises(RequestRefused, match="TagResource"):
        put(declared, {"bucket": [{"name": "abac", "tags": {"env": "dev"}}]}, labeler)
    save(labeler, "env = dev")
    assert tags() == {"env": "prod", "old": "1"}
    put(declared, {"bucket": [{"name": "abac", "tags": {"env": "test", "a b": "1"}}]})
    assert tags() == {"env": "test", "a b": "1"}
    save(declared.credentials, "env = dev")
    assert tags() == {"env": "dev"}
