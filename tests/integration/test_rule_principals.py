"""Replicas and inventories are authorized for the user who saved their rule, when they are written."""

import json

import pytest
import urllib3

from tests.support.admin_api import ask
from tests.support.backup.backups import server_at, zapfs
from tests.support.identity.iam_users import iam_client, user_with_policy
from tests.support.remotes.replication_rules import rules
from tests.support.server import Server
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    root = tmp_path_factory.mktemp("principals")
    settings = {"ZAPFS_AUDIT_FILE": str(root / "audit"), "ZAPFS_AUDIT_S3": "true", "ZAPFS_LIFECYCLE_INTERVAL_S": "1"}
    with Server(root / "data", workers=1, dev=True, environment=settings) as running:
        yield running


class Rule:
    """The user NAME replicates the bucket NAME to NAME-copy, with the least permissions."""

    def __init__(self, server, name):
        self.server, self.s3, self.name, self.target = server, server.client(), name, f"{name}-copy"
        for bucket in (name, self.target):
            self.s3.create_bucket(Bucket=bucket)
            self.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        self.key = user_with_policy(
            server,
            name,
            {"Action": "s3:*", "Resource": [f"arn:aws:s3:::{name}", f"arn:aws:s3:::{name}/*"]},
            {"Action": "s3:Replicate*", "Resource": f"arn:aws:s3:::{self.target}/*"},
        )
        self.arn = iam_client(server).get_user(UserName=name)["User"]["Arn"]
        self.user = server.client(self.key)
        self.user.put_bucket_replication(Bucket=name, ReplicationConfiguration=rules(f"arn:aws:s3:::{self.target}"))

    def set_policy(self, bucket, keys="*", **changes):
        denial = {"Effect": "Deny", "Principal": {"AWS": self.arn}, "Action": "s3:*"}
        statement = {**denial, "Resource": f"arn:aws:s3:::{bucket}/{keys}", **changes}
        self.s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": [statement]}))

    def put(self, key):
        self.s3.put_object(Bucket=self.name, Key=key, Body=b"data")

    def status(self, key):
        return self.s3.head_object(Bucket=self.name, Key=key)["ReplicationStatus"]

    def copies(self):
        listed = self.s3.list_object_versions(Bucket=self.target)
        return sorted(each["Key"] for each in (*listed.get("Versions", ()), *listed.get("DeleteMarkers", ())))

    def assert_stops(self, logged):
        wait_until(lambda: self.copies() or logged in self.server.log_path.read_text())
        assert self.copies() == []


@pytest.mark.parametrize(("name", "denied"), [("reads", "reads"), ("writes", "writes-copy")])
def test_replication_waits_during_a_denial_and_then_resumes(server, name, denied):
    rule = Rule(server, name)
    rule.set_policy(denied)
    rule.put("object")
    rule.s3.delete_object(Bucket=name, Key="marker")
    rule.assert_stops(f"stopped: {rule.arn}")
    assert rule.status("object") == "PENDING"
    rule.s3.delete_bucket_policy(Bucket=denied)
    wait_until(lambda: rule.copies() == ["marker", "object"])


def test_denied_key_fails_without_delaying_others(server):
    rule = Rule(server, "partly")
    rule.set_policy(rule.name, "secret/*")
    for key in ("secret/a", "public"):
        rule.put(key)
    wait_until(lambda: "PENDING" not in (rule.status("secret/a"), rule.status("public")))
    assert (rule.status("secret/a"), rule.copies()) == ("FAILED", ["public"])


def test_multipart_replica_is_audited_under_its_principal_after_key_rotation(server):
    rule = Rule(server, "audited")
    iam_client(server).delete_access_key(UserName=rule.name, AccessKeyId=rule.key.access_key)
    upload = {"Bucket": rule.name, "Key": "parts"}
    upload["UploadId"] = rule.s3.create_multipart_upload(**upload)["UploadId"]
    etag = rule.s3.upload_part(**upload, PartNumber=1, Body=b"data")["ETag"]
    rule.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})

    def records():
        lines = (server.data_dir.parent / "audit").read_text().splitlines()
        return [line for line in lines if rule.target in line and "CompleteMultipartUpload" in line]

    wait_until(records)
    assert rule.copies() == ["parts"]
    assert all(rule.arn in line and ":root" not in line for line in records())
    assert json.loads(records()[0])["person"] == rule.name


def test_replicas_wait_for_room_in_the_quota(server):
    rule = Rule(server, "limited")
    server.admin("limit", "set", "bucket", rule.target, "--bytes", "1")
    wait_until(lambda: is_over_quota(rule))
    rule.put("object")
    rule.assert_stops("will be retried: QuotaExceeded")
    assert rule.status("object") == "PENDING"


def is_over_quota(rule):
    try:
        version = rule.s3.put_object(Bucket=rule.target, Key="probe", Body=b"data")["VersionId"]
    except rule.s3.exceptions.ClientError as error:
        return error.response["Error"]["Code"] == "QuotaExceeded"
    rule.s3.delete_object(Bucket=rule.target, Key="probe", VersionId=version)
    return False


def save_inventory(rule, client):
    configuration = {
        "Id": "daily",
        "IsEnabled": True,
        "IncludedObjectVersions": "Current",
        "Schedule": {"Frequency": "Daily"},
        "Destination": {"S3BucketDestination": {"Bucket": f"arn:aws:s3:::{rule.target}", "Format": "CSV"}},
    }
    client.put_bucket_inventory_configuration(Bucket=rule.name, Id="daily", InventoryConfiguration=configuration)


def test_inventory_waits_while_its_service_is_denied(server):
    rule = Rule(server, "barred")
    rule.set_policy(rule.target, Principal={"Service": "s3.amazonaws.com"})
    save_inventory(rule, rule.s3)
    rule.assert_stops("inventory daily of barred")
    strangers = {"StringNotEquals": {"aws:PrincipalAccount": rule.arn.split(":")[4]}}
    rule.set_policy(rule.target, Principal="*", Condition=strangers)
    wait_until(lambda: len(rule.copies()) == 2)


def test_inventory_waits_for_a_grant_at_its_destination(server):
    rule = Rule(server, "counted")
    save_inventory(rule, rule.user)
    rule.assert_stops("inventory daily of counted")
    rule.set_policy(rule.target, Effect="Allow", Principal={"Service": "s3.amazonaws.com"})
    wait_until(lambda: len(rule.copies()) == 2)


@pytest.mark.parametrize(
    ("name", "bucket", "required"),
    [("sealed", "sealed-copy", "s3:x-amz-server-side-encryption"), ("tagged", "tagged", "s3:ExistingObjectTag/a")],
)
def test_required_attribute_fails_only_the_versions_without_it(server, name, bucket, required):
    rule = Rule(server, name)
    rule.set_policy(bucket, Condition={"Null": {required: "true"}})
    routes = ask(server, "GET", "/v1/replication")[1]["routes"]
    assert [each["error"] for each in routes if each["bucket"] == name] == [""]
    rule.put("without")
    rule.s3.put_object(Bucket=name, Key="with", ServerSideEncryption="AES256", Tagging="a=b")
    wait_until(lambda: "PENDING" not in (rule.status("without"), rule.status("with")))
    assert (rule.status("without"), rule.copies()) == ("FAILED", ["with"])


def rule_with_acls(server, name):
    rule = Rule(server, name)
    for bucket in (rule.name, rule.target):
        rule.s3.delete_public_access_block(Bucket=bucket)
        controls = {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
        rule.s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=controls)
    return rule


@pytest.mark.parametrize(("name", "is_blocked"), [("blocked", True), ("open", False)])
def test_replica_is_public_only_where_public_acls_are_allowed(server, name, is_blocked):
    rule = rule_with_acls(server, name)
    rule.s3.put_public_access_block(Bucket=rule.target, PublicAccessBlockConfiguration={"BlockPublicAcls": is_blocked})
    rule.s3.put_object(Bucket=name, Key="first", ACL="public-read")
    rule.put("later")
    wait_until(lambda: rule.status("first") == rule.status("later") == "COMPLETED")
    rule.s3.put_object_acl(Bucket=name, Key="later", ACL="public-read")
    rule.s3.put_object_tagging(Bucket=name, Key="later", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    wait_until(lambda: rule.s3.get_object_tagging(Bucket=rule.target, Key="later")["TagSet"])
    reads = [
        urllib3.request("GET", f"{server.endpoint}/{rule.target}/{key}", timeout=30, retries=False)
        for key in ("first", "later")
    ]
    assert {each.status for each in reads} == {403 if is_blocked else 200}


def test_conditions_see_the_grants_of_a_replica(server):
    rule = rule_with_acls(server, "granted")
    rule.set_policy(rule.target, Condition={"StringEquals": {"s3:x-amz-acl": "public-read"}})
    rule.s3.put_object(Bucket=rule.name, Key="public", ACL="public-read")
    wait_until(lambda: rule.status("public") != "PENDING")
    assert rule.copies() == []


def test_form_cannot_satisfy_a_policy_with_a_precondition_that_it_ignores(server):
    rule = Rule(server, "posted")
    rule.put("once")
    rule.set_policy(rule.name, Action="s3:PutObject", Condition={"Null": {"s3:if-none-match": "true"}})
    form, headers = rule.user.generate_presigned_post(rule.name, "once"), {"If-None-Match": "*"}
    response = urllib3.request(
        "POST",
        form["url"],
        fields={**form["fields"], "file": ("file", b"x")},
        headers=headers,
        timeout=30,
        retries=False,
    )
    assert response.status == 403


@pytest.mark.system
def test_rule_keeps_its_principal_in_a_restored_backup(tmp_path):
    with server_at(tmp_path, "old") as old:
        rule = Rule(old, "restored")
        zapfs(old, "backup", "create", tmp_path / "backup")
    new = server_at(tmp_path, "new")
    zapfs(new, "backup", "restore", tmp_path / "backup", "--master-key-file", old.data_dir / "secrets/master.key")
    with new:
        zapfs(new, "backup", "promote")
        rule.server, rule.s3 = new, new.client()
        rule.put("allowed")
        wait_until(rule.copies)
        iam_client(new).delete_user_policy(UserName=rule.name, PolicyName="p")
        rule.put("denied")
        wait_until(lambda: f"stopped: {rule.arn}" in new.log_path.read_text())
        assert rule.copies() == ["allowed"]
