"""Bucket snapshots on a real server: the admin API, reading them with boto3, and who may do either."""

import json
import os
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any
from urllib.parse import quote

import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from app.api.s3.app import SNAPSHOT_OPERATIONS
from app.cli.admin.client import AdminClient, AdminCredentials, RequestRefused
from app.core.limits import MIB
from tests.support.server import Server, sdk_client
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

ALL_S3 = {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}
READ = {"Effect": "Allow", "Action": "admin:ReadSnapshot", "Resource": "*"}


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """Its own, because a bucket with a locked snapshot cannot be cleaned up."""
    environment = {"ZAPFS_S3_DOMAIN": "s3.test", "ZAPFS_WEBSITE_DOMAIN": "web.test"}
    running = Server(tmp_path_factory.mktemp("snapshots") / "data", workers=1, dev=True, environment=environment)
    yield running.start()
    running.stop()


def admin_of(server: Server, credentials: Credentials) -> Callable[..., Any]:
    identity = AdminCredentials(credentials.access_key, credentials.secret_key)
    return AdminClient(server.console, identity, "us-east-1").request


class Site:
    """A new bucket, with the root user's clients."""

    def __init__(self, server: Server) -> None:
        self.server, self.s3, self.admin = server, server.client(), admin_of(server, server.credentials)
        self.bucket = f"a--{os.urandom(5).hex()}"
        self.path = f"/v1/buckets/{self.bucket}/snapshots"
        self.schedules = f"/v1/buckets/{self.bucket}/snapshot-schedules"
        self.s3.create_bucket(Bucket=self.bucket)

    def client(self, service: str, endpoint: str = "", **more: Any) -> Any:
        root = self.server.credentials
        keys = {"aws_access_key_id": root.access_key, "aws_secret_access_key": root.secret_key}
        return sdk_client(
            service, endpoint_url=endpoint or self.server.endpoint, region_name="us-east-1", **keys | more
        )

    def put(self, key: str, body: bytes = b"old", **more: Any) -> Any:
        return self.s3.put_object(Bucket=self.bucket, Key=key, Body=body, **more)

    def take(self, name: str = "one", **more: str) -> str:
        return self.admin("POST", self.path, {"name": name, **more})["alias"]

    def names(self) -> list[str]:
        return [each["name"] for each in self.admin("GET", self.path)["snapshots"]]

    def user(self, *statements: dict[str, Any]) -> tuple[Any, Callable[..., Any]]:
        """The S3 and admin clients of a new user."""
        name = os.urandom(8).hex()
        policy = {"Version": "2012-10-17", "Statement": statements}
        entry = {"name": name, "inline": {"own": json.dumps(policy)}}
        self.apply({"user": [entry]})
        return self.clients(self.admin("POST", f"/v1/iam/users/{name}/access-keys", {}))

    def clients(self, key: dict[str, str]) -> tuple[Any, Callable[..., Any]]:
        credentials = Credentials(key["access_key"], key["secret_key"])
        s3 = self.server.client(credentials)
        wait_until(lambda: code(s3.list_objects_v2, Bucket="absent") == "NoSuchBucket")  # the worker knows the key
        return s3, admin_of(self.server, credentials)

    def apply(self, declaration: dict[str, Any], **more: Any) -> Any:
        return self.admin("PUT", "/v1/declared-state", {"state": declaration, **more})

    def set_policy(self, *statements: dict[str, Any]) -> None:
        self.s3.delete_public_access_block(Bucket=self.bucket)
        self.s3.put_bucket_policy(Bucket=self.bucket, Policy=json.dumps({"Statement": statements}))

    def fetch(self, path: str, host: str = "") -> tuple[int, bytes]:
        request = urllib.request.Request(self.server.endpoint + path, headers={"Host": host} if host else {})
        try:
            with urllib.request.urlopen(request, timeout=60) as response:
                return response.status, response.read()
        except urllib.error.HTTPError as error:
            return error.code, error.read()


@pytest.fixture
def site(server: Server) -> Site:
    return Site(server)


def read(s3: Any, bucket: str, key: str, **more: Any) -> bytes:
    return s3.get_object(Bucket=bucket, Key=key, **more)["Body"].read()


def code(call: Callable[..., Any], *args: Any, **more: Any) -> str:
    with pytest.raises((ClientError, RequestRefused)) as raised:
        call(*args, **more)
    error = raised.value
    return error.response["Error"]["Code"] if isinstance(error, ClientError) else str(error).partition(":")[0]


@pytest.mark.parametrize("versioned", [False, True])
def test_snapshot_keeps_overwritten_and_deleted_objects(site: Site, versioned: bool) -> None:
    s3, bucket = site.s3, site.bucket
    if versioned:
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 9}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})
    large = os.urandom(100_000)
    first = site.put("a", Tagging="k=old", Metadata={"m": "1"}, ContentType="text/x")
    site.put("d/large", large, ServerSideEncryption="aws:kms")
    site.put("same")
    alias = site.take()
    second = site.put("a", b"newer")
    site.put("later")
    s3.delete_object(Bucket=bucket, Key="d/large")

    assert alias == f"{bucket}--one-s3alias"
    head = s3.head_object(Bucket=alias, Key="a")
    assert (head["ETag"], head["Metadata"], head["ContentType"]) == (first["ETag"], {"m": "1"}, "text/x")
    assert "Expiration" not in head
    assert read(s3, alias, "d/large", Range="bytes=70000-70009") == large[70000:70010]
    assert s3.get_object_tagging(Bucket=alias, Key="a")["TagSet"] == [{"Key": "k", "Value": "old"}]
    assert s3.get_object_attributes(Bucket=alias, Key="a", ObjectAttributes=["ObjectSize"])["ObjectSize"] == 3
    assert code(read, s3, alias, "later") == code(s3.get_object_tagging, Bucket=alias, Key="later") == "NoSuchKey"
    assert read(s3, alias, "a", VersionId=first.get("VersionId", "null")) == b"old"
    if versioned:
        assert code(read, s3, alias, "a", VersionId=second["VersionId"]) == "NoSuchVersion"
    for operation, field in (
        ("list_objects", "Contents"),
        ("list_objects_v2", "Contents"),
        ("list_object_versions", "Versions"),
    ):
        pages = s3.get_paginator(operation).paginate(Bucket=alias, PaginationConfig={"PageSize": 1})
        assert [each["Key"] for page in pages for each in page[field]] == ["a", "d/large", "same"]
    assert s3.list_objects_v2(Bucket=alias, Delimiter="/")["CommonPrefixes"] == [{"Prefix": "d/"}]
    s3.head_bucket(Bucket=alias)
    s3.get_bucket_location(Bucket=alias)
    assert alias not in [each["Name"] for each in s3.list_buckets()["Buckets"]]
    assert site.admin("GET", site.path)["held_bytes"] == (0 if versioned else len(large) + 3)

    site.admin("DELETE", f"{site.path}/one")
    assert code(read, s3, alias, "a") == "NoSuchBucket"
    assert read(s3, bucket, "a") == b"newer"


def test_snapshot_is_readable_by_id_presigned_url_and_host_name(site: Site) -> None:
    site.put("k")
    alias, by_id = site.take(), site.take("x" * 63)
    site.put("k", b"new")
    assert len(by_id) <= 63
    assert read(site.s3, by_id, "k") == b"old"
    assert code(read, site.s3, "0" * 32 + "-s3alias", "k") == code(read, site.s3, "no-s3alias", "k") == "NoSuchBucket"
    url = site.s3.generate_presigned_url("get_object", {"Bucket": alias, "Key": "k"})
    assert site.fetch(url.removeprefix(site.server.endpoint)) == (200, b"old")
    hosted = site.client("s3", "http://s3.test", config=Config(s3={"addressing_style": "virtual"}))
    url = hosted.generate_presigned_url("get_object", {"Bucket": alias, "Key": "k"})
    assert site.fetch(url.removeprefix(f"http://{alias}.s3.test"), f"{alias}.s3.test") == (200, b"old")


def test_objects_are_copied_out_of_a_snapshot(site: Site) -> None:
    s3, bucket = site.s3, site.bucket
    site.put("k", Tagging="k=old")
    source = {"Bucket": site.take(), "Key": "k"}
    site.put("k", b"new")
    s3.copy_object(Bucket=bucket, Key="k", CopySource=source)
    assert read(s3, bucket, "k") == b"old"
    assert s3.get_object_tagging(Bucket=bucket, Key="k")["TagSet"] == [{"Key": "k", "Value": "old"}]
    upload = {"Bucket": bucket, "Key": "p", "UploadId": s3.create_multipart_upload(Bucket=bucket, Key="p")["UploadId"]}
    part = s3.upload_part_copy(**upload, PartNumber=1, CopySource=source)["CopyPartResult"]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]})
    assert read(s3, bucket, "p") == b"old"
    writer, _ = site.user(ALL_S3)
    assert code(writer.copy_object, Bucket=bucket, Key="c", CopySource=source) == "AccessDenied"


def test_parts_appended_after_a_snapshot_are_not_in_it(site: Site) -> None:
    site.put("log", b"one")
    site.put("log", b"two", WriteOffsetBytes=3)
    alias = site.take()
    site.put("log", b"x" * MIB, WriteOffsetBytes=6)
    assert read(site.s3, alias, "log") == b"onetwo"
    assert read(site.s3, alias, "log", PartNumber=2) == b"two"
    assert code(read, site.s3, alias, "log", PartNumber=3) == "InvalidPartNumber"
    parts = site.s3.get_object_attributes(Bucket=alias, Key="log", ObjectAttributes=["ObjectParts"])["ObjectParts"]
    assert [part["Size"] for part in parts["Parts"]] == [3, 3]


def test_other_operations_on_a_snapshot_are_refused_and_change_nothing(site: Site) -> None:
    s3 = site.s3
    site.put("k")
    alias = site.take()
    at = {"Bucket": alias, "Key": "k"}
    for call in (
        partial(s3.put_object, **at, Body=b"new"),
        partial(s3.delete_object, **at),
        partial(s3.delete_objects, Bucket=alias, Delete={"Objects": [{"Key": "k"}]}),
        partial(s3.copy_object, **at, CopySource=f"{site.bucket}/k"),
        partial(s3.put_object_tagging, **at, Tagging={"TagSet": []}),
        partial(s3.create_multipart_upload, **at),
        partial(s3.get_object_acl, **at),
        partial(s3.get_bucket_policy, Bucket=alias),
        partial(s3.list_multipart_uploads, Bucket=alias),
        partial(s3.delete_bucket, Bucket=alias),
    ):
        with pytest.raises(ClientError, match=r"MethodNotAllowed.*snapshot, which is read-only"):
            call()
    assert code(s3.create_bucket, Bucket=alias) == "InvalidBucketName"
    assert read(s3, alias, "k") == read(s3, site.bucket, "k") == b"old"
    writing = {name for name in SNAPSHOT_OPERATIONS if not name.startswith(("Get", "Head", "List", "Options"))}
    assert writing == {"CreateBucket", "RestoreObject"}


@pytest.mark.parametrize(
    "statement",
    [
        ALL_S3,
        {"Effect": "Allow", "Action": "*", "Resource": "arn:aws:s3:::*"},
        {"Effect": "Allow", "NotAction": "iam:*", "Resource": "*"},
    ],
)
def test_key_with_every_s3_permission_cannot_reach_snapshots(site: Site, statement: dict[str, Any]) -> None:
    site.put("k")
    alias = site.take()
    site.admin("PUT", f"{site.schedules}/1d", {"keep": "7d"})
    s3, admin = site.user(statement)
    s3.delete_public_access_block(Bucket=site.bucket)
    everything = {"Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "*"}
    s3.put_bucket_policy(Bucket=site.bucket, Policy=json.dumps({"Statement": [everything]}))
    s3.delete_object(Bucket=site.bucket, Key="k")

    assert code(read, s3, alias, "k") == code(s3.list_objects_v2, Bucket=alias) == "AccessDenied"
    assert code(read, s3, f"{site.bucket}--absent-s3alias", "k") == "AccessDenied"
    for call in (
        ("GET", site.path),
        ("POST", site.path, {"name": "mine"}),
        ("DELETE", f"{site.path}/one"),
        ("GET", f"{site.path}/one/diff"),
        ("PUT", f"{site.schedules}/1d", {"keep": "1d"}),
        ("DELETE", f"{site.schedules}/1d"),
    ):
        assert code(admin, *call) == "AccessDenied"
    assert code(s3.delete_bucket, Bucket=site.bucket) == "BucketNotEmpty"
    assert site.fetch(f"/{alias}/k")[0] == site.fetch(f"/{alias}")[0] == 403
    assert read(site.s3, alias, "k") == b"old"


def test_reading_needs_todays_permission_on_the_key_and_that_on_the_snapshot(site: Site) -> None:
    site.put("open")
    site.put("secret")
    one, two = site.take(), site.take("two")
    only_one = READ | {"Resource": f"arn:aws:zapfs:::buckets/{site.bucket}/snapshots/one"}
    reader, _ = site.user(ALL_S3, only_one)
    by_id = site.admin("GET", site.path)["snapshots"][1]["id_alias"]
    assert read(reader, one, "secret") == b"old"
    assert code(read, reader, two, "open") == code(read, reader, by_id, "open") == "AccessDenied"
    assert code(read, site.user(READ)[0], one, "open") == "AccessDenied"
    site.set_policy(
        {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{site.bucket}/secret"}
    )
    assert code(read, reader, one, "secret") == "AccessDenied"
    assert read(reader, one, "open") == b"old"


def test_old_acls_other_accounts_and_websites_get_nothing(site: Site) -> None:
    s3, bucket = site.s3, site.bucket
    s3.delete_public_access_block(Bucket=bucket)
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls={"Rules": [{"ObjectOwnership": "ObjectWriter"}]})
    s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration={"IndexDocument": {"Suffix": "index.html"}})
    site.put("k", ACL="public-read")
    alias = site.take()
    reader, _ = site.user(READ)
    other, other_admin = site.clients(site.admin("POST", "/v1/accounts", {"name": f"other-{bucket[3:]}"}))
    assert read(reader, bucket, "k") == read(other, bucket, "k") == site.fetch("/k", f"{bucket}.web.test")[1] == b"old"
    assert code(read, reader, alias, "k") == code(read, other, alias, "k") == "AccessDenied"
    assert site.fetch("/k", f"{alias}.web.test")[0] == 404
    assert code(other_admin, "DELETE", f"{site.path}/one") == "NoSuchBucket"


def test_session_policy_limits_snapshots(site: Site) -> None:
    site.put("k")
    alias = site.take()
    trust = {"Statement": [{"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "sts:AssumeRole"}]}
    iam, name = site.client("iam"), site.bucket
    arn = iam.create_role(RoleName=name, AssumeRolePolicyDocument=json.dumps(trust))["Role"]["Arn"]
    iam.attach_role_policy(RoleName=name, PolicyArn="arn:aws:iam::aws:policy/AdministratorAccess")
    iam.create_user(UserName=name)
    iam.attach_user_policy(UserName=name, PolicyArn="arn:aws:iam::aws:policy/AdministratorAccess")
    key = iam.create_access_key(UserName=name)["AccessKey"]
    site.clients({"access_key": key["AccessKeyId"], "secret_key": key["SecretAccessKey"]})
    sts = site.client("sts", aws_access_key_id=key["AccessKeyId"], aws_secret_access_key=key["SecretAccessKey"])

    def session(*statements: dict[str, Any]) -> Any:
        policy = json.dumps({"Version": "2012-10-17", "Statement": statements})
        got = sts.assume_role(RoleArn=arn, RoleSessionName="s1", Policy=policy)
        keys = got["Credentials"]
        own = Credentials(keys["AccessKeyId"], keys["SecretAccessKey"])
        return site.server.client(own, aws_session_token=keys["SessionToken"])

    assert code(read, session(ALL_S3), alias, "k") == "AccessDenied"
    assert read(session(ALL_S3, READ), alias, "k") == b"old"


def test_rate_limit_of_the_bucket_applies_to_its_snapshots(site: Site) -> None:
    site.put("k", b"x" * 100_000)
    site.take()
    url = site.s3.generate_presigned_url(
        "get_object", {"Bucket": site.admin("GET", site.path)["snapshots"][0]["id_alias"], "Key": "k"}
    )
    site.admin("PUT", f"/v1/limits/bucket/{site.bucket}", {"bytes_per_s": 1})
    wait_until(lambda: site.fetch(url.removeprefix(site.server.endpoint))[0] == 503)


def test_invalid_requests_take_no_snapshot(site: Site) -> None:
    site.take()
    for name in ("", "Upper", "a--b", "-a", "a.b", "a/b", "ü", "a\n", "x" * 64, "auto-1h"):
        assert code(site.take, name) == "InvalidInput"
    for more in ({"keep": "1M"}, {"keep": ""}, {"lock": "100y"}):
        assert code(site.take, "two", **more) == "InvalidInput"
    assert code(site.take) == "EntityAlreadyExists"
    assert code(site.admin, "POST", "/v1/buckets/absent/snapshots", {"name": "a"}) == "NoSuchBucket"
    assert code(site.admin, "DELETE", f"{site.path}/absent") == "NoSuchEntity"
    assert site.names() == ["one"]


def test_lock_binds_root_and_needs_its_own_permission(site: Site) -> None:
    site.take(lock="2d")
    assert code(site.admin, "DELETE", f"{site.path}/one") == "SnapshotLocked"
    assert code(site.admin, "PUT", f"{site.path}/one/lock", {"duration": "1d"}) == "SnapshotLocked"
    before = site.admin("GET", site.path)["snapshots"][0]["locked_until"]
    assert site.admin("PUT", f"{site.path}/one/lock", {"duration": "3d"})["locked_until"] > before
    _, admin = site.user(READ | {"Action": ["admin:CreateSnapshot", "admin:PutSnapshotSchedule"]})
    assert code(admin, "POST", site.path, {"name": "two", "lock": "1d"}) == "AccessDenied"
    assert code(admin, "PUT", f"{site.schedules}/1h", {"keep": "1d", "locked": True}) == "AccessDenied"
    admin("POST", site.path, {"name": "two"})

    def audited() -> list[str]:
        lines = site.admin("GET", f"/v1/audit?resource={site.bucket}/snapshots/one")["lines"]
        return sorted(each["action"] for each in lines)

    wait_until(lambda: audited() == ["admin:CreateSnapshot", "admin:LockSnapshot"])


def test_diff_is_paged_and_hides_keys_that_the_caller_may_not_list(site: Site) -> None:
    for key in ("deleted", "modified", "rewritten", "same", "tagged", "hidden/key"):
        site.put(key)
    site.take()
    site.s3.delete_object(Bucket=site.bucket, Key="deleted")
    site.s3.put_object_tagging(Bucket=site.bucket, Key="tagged", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    for key, body in (("modified", b"new"), ("rewritten", b"old"), ("added", b""), ("hidden/key", b"new")):
        site.put(key, body)
    site.take("two")
    site.put("zlater")

    def diff(admin: Callable[..., Any], query: str) -> list[tuple[str, str]]:
        found, after = [], ""
        while True:
            page = admin("GET", f"{site.path}/one/diff?limit=1&after={quote(after)}&{query}")
            found += [(each["key"], each["change"]) for each in page["changes"]]
            if not (after := page["next"]):
                return found
            assert "hidden" not in after

    visible = [("added", "added"), ("deleted", "deleted"), ("modified", "modified"), ("tagged", "attributes")]
    assert diff(site.admin, "other=two") == sorted([*visible, ("hidden/key", "modified")])
    assert diff(site.admin, "prefix=z") == [("zlater", "added")]
    deny = ALL_S3 | {"Effect": "Deny", "Condition": {"StringLike": {"s3:prefix": "hidden/*"}}}
    may_diff = READ | {"Action": "admin:DiffSnapshots"}
    assert diff(site.user(ALL_S3, deny, may_diff)[1], "other=two") == visible
    assert diff(site.user(may_diff)[1], "") == []
    only_one = may_diff | {"Resource": "arn:aws:zapfs:::buckets/*/snapshots/one"}
    assert code(diff, site.user(ALL_S3, only_one)[1], "other=two") == "AccessDenied"
    assert code(site.admin, "GET", f"{site.path}/one/diff?after=hidden") == "InvalidInput"


def test_schedules_are_declared_run_and_exported(site: Site) -> None:
    def declare(rules: Any, **more: Any) -> Any:
        return site.apply({"bucket": [{"name": site.bucket, "snapshots": rules}]}, **more)

    def stored() -> Any:
        return site.admin("GET", site.schedules)["schedules"]

    rules = [{"every": "24 Hours", "keep": "30d", "locked": True}, {"every": "1h", "keep": "2d"}]
    declare(rules, dry_run=True)
    assert stored() == []
    declare(rules)
    assert stored() == [{"every": "1h", "keep": "2d", "locked": False}, {"every": "1d", "keep": "30d", "locked": True}]
    assert declare(rules)["changes"] == []
    exported = site.admin("GET", "/v1/declared-state")["state"]["bucket"]
    assert next(each for each in exported if each["name"] == site.bucket)["snapshots"][0] == rules[1]
    for wrong in ([{"every": "1m", "keep": "1d"}], [{"every": "1d", "keep": "1h"}], [{"every": "1h"}], rules * 2):
        assert code(declare, wrong) == "InvalidRequest"
    site.admin("PUT", f"{site.schedules}/60m", {"keep": "3d"})
    wait_until(lambda: {name[:8] for name in site.names()} == {"auto-1h-", "auto-1d-"})
    declare(False)
    assert stored() == []
    daily = next(name for name in site.names() if name.startswith("auto-1d-"))
    assert code(site.admin, "DELETE", f"{site.path}/{daily}") == "SnapshotLocked"
