"""Roles and replication rules in `zapfs admin apply` and `export`, on real servers."""

import json
import tomllib

import pytest

from tests.support.refusals import refusal
from tests.support.server import Server, sdk_client
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

pytestmark = pytest.mark.system  # each test starts two servers

ENABLED = {"Status": "Enabled"}


@pytest.fixture(scope="module")
def declared(tmp_path_factory):
    with Server(tmp_path_factory.mktemp("declared") / "data", workers=1, dev=True) as server:
        yield server


@pytest.fixture
def apply(declared, tmp_path):
    def run(text, *options, code=0):
        (tmp_path / "state.toml").write_text(text)
        done = declared.launch_raw(["admin", "apply", str(tmp_path / "state.toml"), "--dev", *options])
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    return run


def trusting(arn):
    statement = {"Effect": "Allow", "Principal": {"AWS": arn}, "Action": "sts:AssumeRole"}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def test_a_declared_role_can_be_assumed_until_its_trust_is_removed(declared, apply, tmp_path):
    arn = "arn:aws:iam::" + json.loads(declared.admin("account", "list", "--json"))["accounts"][0]["account_id"]
    (tmp_path / "secret").write_text("secret-of-the-job")
    (tmp_path / "trust.json").write_text(trusting(f"{arn}:user/job"))
    text = f"""
        [[role]]
        name = "chained"
        trust = '{trusting("arn:aws:iam:::role/reader")}'
        [[role]]
        name = "reader"
        trust_file = "trust.json"
        session_seconds_max = 7200
        description = "reads"
        tags = {{ team = "a" }}
        boundary = "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"
        attached = ["arn:aws:iam::aws:policy/AmazonS3FullAccess"]
        [[user]]
        name = "job"
        keys = [{{ access_key = "job-key", secret_key_file = "secret" }}]
    """
    assert "+ role reader" in apply(text)
    assert apply(text) == apply(declared.admin("export")) == "No changes.\n"
    assert arn not in declared.admin("export")

    keys = {"aws_access_key_id": "job-key", "aws_secret_access_key": "secret-of-the-job"}
    server = {"endpoint_url": declared.endpoint, "region_name": "us-east-1"}
    sts = sdk_client("sts", **server, **keys)
    request = {"RoleArn": f"{arn}:role/reader", "RoleSessionName": "test", "DurationSeconds": 7200}
    session = sts.assume_role(**request)["Credentials"]
    keys = {"aws_access_key_id": session["AccessKeyId"], "aws_secret_access_key": session["SecretAccessKey"]}
    s3 = sdk_client("s3", **server, **keys, aws_session_token=session["SessionToken"])
    assert "Buckets" in s3.list_buckets()
    assert refusal(s3.create_bucket, Bucket="beyond-the-boundary") == "AccessDenied"

    apply('[[role]]\nname = "reader"\ntrust = false')
    assert refusal(sts.assume_role, **request) == "AccessDenied"
    assert apply(declared.admin("export").replace('name = "reader"', 'name = "copy"')).count("+ role") == 1
    assert "a new role needs trust" in apply('[[role]]\nname = "other"', code=1)


def test_declared_rules_replicate_to_a_bucket_that_is_declared_later(declared, apply):
    text = """
        [[bucket]]
        name = "origin"
        versioning = true
        [[bucket.replication]]
        priority = 7
        filter = { prefix = "c/" }
        destination = { bucket = "arn:aws:s3:::replica" }
        [[bucket.replication]]
        filter = { prefix = "a/" }
        destination = { bucket = "arn:aws:s3:::replica" }
        existing_object_replication = { status = "Enabled" }
        [[bucket]]
        name = "replica"
        versioning = true
    """
    assert "must have versioning enabled" in apply(text.removesuffix("versioning = true\n    "), code=1)
    assert "+ replication" in apply(text, "--dry-run")
    assert json.loads(declared.admin("replication", "status", "--json"))["routes"] == []
    apply(text)
    assert apply(text) == apply(declared.admin("export")) == "No changes.\n"
    s3 = declared.client()
    for key in ("b/1", "a/1"):
        s3.put_object(Bucket="origin", Key=key, Body=b"x")
    assert [each["Key"] for each in wait_until(lambda: s3.list_objects_v2(Bucket="replica").get("Contents"))] == ["a/1"]
    exported = next(each for each in tomllib.loads(declared.admin("export"))["bucket"] if each["name"] == "origin")
    assert [rule["priority"] for rule in exported["replication"]] == [7, 8]
    apply('[[bucket]]\nname = "origin"\nversioning = false\nreplication = false')
    assert refusal(s3.get_bucket_replication, Bucket="origin") == "ReplicationConfigurationNotFoundError"


def test_unchanged_rules_apply_while_their_remote_is_unreachable(declared, apply, tmp_path):
    text = """
        [[bucket]]
        name = "near"
        versioning = true
        replication = [{ destination = { bucket = "arn:aws:s3:other::far" } }]
    """
    assert "There is no remote named other" in apply(text, code=1)
    with Server(tmp_path / "other", workers=1, dev=True) as other:
        other.client().create_bucket(Bucket="far")
        other.client().put_bucket_versioning(Bucket="far", VersioningConfiguration=ENABLED)
        (tmp_path / "secret").write_text(other.credentials.secret_key)
        keys = ("--access-key", other.credentials.access_key, "--secret-key-file", str(tmp_path / "secret"))
        declared.admin("remote", "add", "other", other.endpoint, *keys)
        apply(text)
    assert apply(text) == "No changes.\n"


def test_an_export_has_the_same_effect_on_a_server_with_another_account_id(tmp_path):
    def account_id(server):
        return json.loads(server.admin("account", "list", "--json"))["accounts"][0]["account_id"]

    def policies(own):
        user = f"arn:aws:iam::{own}:user/app"
        condition = {"ArnEquals": {"aws:PrincipalArn": user}, "StringEquals": {"aws:PrincipalAccount": [own]}}
        condition["StringLike"] = {"aws:PrincipalArn": [f"arn:*:iam::{own}:user/app", f"*:{own}:*"]}
        reading = {
            "Principal": "*",
            "Action": "s3:GetObject",
            "Resource": "arn:aws:s3:::kept/*",
            "Condition": condition,
        }
        statements = reading, {"Action": "iam:*", "Resource": user}
        return [json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Deny", **each}]}) for each in statements]

    def run(server, text):
        (tmp_path / "state.toml").write_text(text)
        return server.admin("apply", str(tmp_path / "state.toml"))

    def server(name):
        return Server(tmp_path / name, workers=1, credentials=Credentials(f"operator-{name}", "secret-of-the-operator"))

    with server("first") as first, server("second") as second:
        old, new = account_id(first), account_id(second)
        assert old != new
        of_bucket, of_user = policies(old)
        text = f"""
            policy = [{{ name = "denying", document = '{of_user}' }}]
            user = [{{ name = "app", inline = {{ own = '{of_user}' }} }}]
            role = [{{ name = "anyone", trust = '{trusting(old)}' }}]
            bucket = [
                {{ name = "kept", versioning = true, policy = '{of_bucket}' }},
                {{ name = "copy", versioning = true }},
            ]
        """
        run(first, text)
        rule = {"Status": "Enabled", "Destination": {"Bucket": "arn:aws:s3:::copy"}}
        configuration = {"Role": f"arn:aws:iam::{old}:role/any", "Rules": [rule]}
        first.client().put_bucket_replication(Bucket="kept", ReplicationConfiguration=configuration)
        exported = first.admin("export")
        assert old not in exported
        assert run(first, text) == run(first, exported) == "No changes.\n"
        run(second, exported)
        assert second.admin("export") == exported
        s3, (of_bucket, of_user) = second.client(), map(json.loads, policies(new))
        assert json.loads(s3.get_bucket_policy(Bucket="kept")["Policy"]) == of_bucket
        keys = {
            "aws_access_key_id": second.credentials.access_key,
            "aws_secret_access_key": second.credentials.secret_key,
        }
        iam = sdk_client("iam", endpoint_url=second.endpoint, region_name="us-east-1", **keys)
        assert iam.get_user_policy(UserName="app", PolicyName="own")["PolicyDocument"] == of_user
        version = iam.get_policy_version(PolicyArn=f"arn:aws:iam::{new}:policy/denying", VersionId="v1")
        assert version["PolicyVersion"]["Document"] == of_user
        (stored,) = s3.get_bucket_replication(Bucket="kept")["ReplicationConfiguration"]["Rules"]
        assert not {"Filter", "DeleteMarkerReplication"} & stored.keys()
