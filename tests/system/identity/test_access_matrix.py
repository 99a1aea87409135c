"""Every path to an object allows exactly what the same caller's plain S3 requests allow, before and after a revocation.

All callers go through each step together, so that they share one backup and the waits for deferred work.
"""

import gzip
import json
from contextlib import closing
from functools import partial
from urllib.parse import unquote

import pytest

from tests.support.admin_api import ask
from tests.support.backup.backups import server_at, zapfs
from tests.support.identity.access_paths import LIST, LISTED_KEY, PATHS, READ, WRITE, Paths
from tests.support.identity.iam_users import iam_client, web_sign_in
from tests.support.identity.identities import text
from tests.support.identity.oidc_issuer import Issuer
from tests.support.remotes.replication_rules import rules
from tests.support.remotes.webhook import Hook
from tests.support.server import sdk_client
from tests.support.waiting import wait_until

TARGET = "arn:aws:sqs:us-east-1:000000000000:hook"
PHASES = ("before", "after")
ALLOW = {"Effect": "Allow", "Action": "*", "Resource": "*"}
READS, WRITES = ["s3:GetObject*"], ["s3:PutObject*", "s3:Replicate*"]


def denying(actions, **condition):
    return [ALLOW, {**ALLOW, "Effect": "Deny", "Action": actions, **({"Condition": condition} if condition else {})}]


CASES = {
    "user-grant": [{**ALLOW, "Action": "admin:*"}],
    "user-read": denying(READS, StringEquals={"s3:ExistingObjectTag/class": "secret"}),
    "user-write": denying(WRITES, StringEquals={"s3:RequestObjectTag/class": "secret"}),
    "user-delete": denying("s3:DeleteObject*"),
    "role-list": denying("s3:ListBucket*", StringNotEquals={"s3:prefix": LISTED_KEY}),
    "role-write": denying(WRITES, IpAddress={"aws:SourceIp": "127.0.0.0/8"}),
    "external-read": denying(READS, Null={"ISSUER:groups": "false"}),
    "external-key-write": denying(WRITES, Null={"ISSUER:groups": "false"}),
}
"""Kind of caller and what it loses -> its policy after the revocation."""
DEFERRED = {"replication": (READ, WRITE), "inventory": (LIST, "put_report"), "notification": ("save_notification",)}


class Case(Paths):
    """A caller with rules. Their principal is the caller, except that access logs are written by a service."""

    def prepare(self):
        for name in (self.bucket, f"{self.bucket}-copy", f"{self.bucket}-plain"):
            self.root.create_bucket(Bucket=name)
            if not name.endswith("plain"):
                self.root.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
        for phase in PHASES:
            for path in PATHS:
                self.store(key_of(phase, path))
        assert ask(self.server, "POST", f"/v1/buckets/{self.bucket}/snapshots", b'{"name": "saved"}')[0] == 201

    def save_rules(self):
        replication = rules(f"arn:aws:s3:::{self.bucket}-copy", Filter={"Prefix": "later/"})
        self.s3.put_bucket_replication(Bucket=self.bucket, ReplicationConfiguration=replication)
        self.save_notification("")
        destination = {"Bucket": f"arn:aws:s3:::{self.bucket}-plain", "Format": "CSV", "Prefix": "reports"}
        inventory = {"Id": "i", "IsEnabled": True, "IncludedObjectVersions": "Current", "Filter": {"Prefix": "later/"}}
        inventory |= {"Schedule": {"Frequency": "Daily"}, "Destination": {"S3BucketDestination": destination}}
        self.s3.put_bucket_inventory_configuration(Bucket=self.bucket, Id="i", InventoryConfiguration=inventory)

    def save_notification(self, _):
        selected = {"Key": {"FilterRules": [{"Name": "prefix", "Value": "later/"}]}}
        rule = {"QueueConfigurations": [{"QueueArn": TARGET, "Events": ["s3:ObjectCreated:*"], "Filter": selected}]}
        return self.s3.put_bucket_notification_configuration(Bucket=self.bucket, NotificationConfiguration=rule)

    def put_report(self, _):
        return self.s3.put_object(Bucket=f"{self.bucket}-plain", Key="untagged")

    def is_replicated(self, key):
        def has_ended():
            routes = ask(self.server, "GET", "/v1/replication")[1]["routes"]
            is_stopped = any(each["bucket"] == self.bucket and "stopped" in each["error"] for each in routes)
            return is_stopped or self.root.head_object(**self.at(key))["ReplicationStatus"] != "PENDING"

        wait_until(has_ended)
        return self.exists(key, f"{self.bucket}-copy")

    def is_reported(self, key, prefix, refusal):
        """Whether an inventory or an access log names the key."""
        bucket, seen = f"{self.bucket}-plain", {}

        def is_named():
            for each in self.root.list_objects_v2(Bucket=bucket, Prefix=prefix).get("Contents", ()):
                if (name := each["Key"]) not in seen:
                    data = self.root.get_object(Bucket=bucket, Key=name)["Body"].read()
                    seen[name] = unquote(gzip.decompress(data) if name.endswith(".gz") else data)
            return any(key in each for each in seen.values())

        wait_until(lambda: refusal in self.server.log_path.read_text() or is_named())
        return is_named()


def key_of(phase, path):
    return f"{phase}-{path}.x"


def session_keys(response):
    return tuple(response["Credentials"][name] for name in ("AccessKeyId", "SecretAccessKey", "SessionToken"))


def set_policy(iam, name, statements):
    policy = {"PolicyName": "p", "PolicyDocument": text(*statements)}
    if name.startswith("role"):
        iam.put_role_policy(RoleName=name, **policy)
    else:
        iam.put_group_policy(GroupName=name, **policy)


def external_caller(server, iam, name, issuer):
    group = {"name": name, "external": [f"{issuer.url.partition('//')[2]}:groups={name}"]}
    assert ask(server, "POST", "/v1/iam/groups", json.dumps(group).encode())[0] == 201
    set_policy(iam, name, [ALLOW])
    keys = web_sign_in(server, issuer.token(sub=name, groups=[name]))
    if "key" not in name:
        return keys
    key = Paths(server, None, "", keys).admin("iam/own-keys", {"name": "rclone", "days": 1})
    return key["access_key"], key["secret_key"]


def new_caller(server, iam, name):
    arn = iam.create_user(UserName=name)["User"]["Arn"]
    key = iam.create_access_key(UserName=name)["AccessKey"]
    keys = {"aws_access_key_id": key["AccessKeyId"], "aws_secret_access_key": key["SecretAccessKey"]}
    if name.startswith("user"):
        iam.create_group(GroupName=name)
        iam.add_user_to_group(GroupName=name, UserName=name)
        set_policy(iam, name, [ALLOW])
        return tuple(keys.values())
    trust = text({"Effect": "Allow", "Principal": {"AWS": arn}, "Action": "sts:AssumeRole"})
    role = iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust)["Role"]["Arn"]
    set_policy(iam, name, [ALLOW])
    sts = sdk_client("sts", endpoint_url=server.endpoint, region_name="us-east-1", **keys)
    return session_keys(sts.assume_role(RoleArn=role, RoleSessionName=name))


def observe(cases, control, hook, phase):
    """Whether each path worked, by case. `control` keeps its permissions, and its event is queued last."""
    for case in (*cases, control):
        case.store(f"later/{phase}-{case.bucket}")
    more = ("put_report", "save_notification")
    found = {
        case.bucket: {path: case.attempt(path, key_of(phase, path)) for path in (*case.paths, *more)} for case in cases
    }

    def is_notified(case):
        return any(key.endswith(f"{phase}-{case.bucket}") for _, key in hook.names())

    wait_until(lambda: is_notified(control))
    for case in cases:
        key = f"later/{phase}-{case.bucket}"
        found[case.bucket] |= {
            "replication": case.is_replicated(key),
            "inventory": case.is_reported(key, f"reports/{case.bucket}/i/data/", f"inventory i of {case.bucket}:"),
            "notification": is_notified(case),
        }
    return found


@pytest.fixture(scope="module")
def hook():
    with closing(Hook()) as hook:
        yield hook


@pytest.fixture(scope="module")
def server(tmp_path_factory, hook):
    root = tmp_path_factory.mktemp("matrix")
    environment = {
        "ZAPFS_NOTIFICATION_TARGETS": f"{TARGET} {hook.url}",
        "ZAPFS_LIFECYCLE_INTERVAL_S": "1",
        "ZAPFS_LIFECYCLE_DAY_S": "2",
        "ZAPFS_ACCESS_LOG_INTERVAL_S": "1",
        "ZAPFS_MINIO_COMPATIBILITY": "true",
    }
    with server_at(root, "data", environment=environment) as server:
        yield server


@pytest.fixture(scope="module")
def control(server):
    case = Case(server, server.client(), "control", new_caller(server, iam_client(server), "user-control"))
    case.prepare()
    case.save_notification("")
    return case


@pytest.fixture(scope="module")
def matrix(server, control, hook):
    iam = iam_client(server)
    with Issuer() as issuer:
        iam.create_open_id_connect_provider(Url=issuer.url, ClientIDList=["app"])
        provider, external = issuer.url.partition("//")[2], partial(external_caller, issuer=issuer)
        callers = {name: (external if "external" in name else new_caller)(server, iam, name) for name in CASES}
    cases = [Case(server, control.root, name, keys) for name, keys in callers.items()]
    for case in cases:
        case.prepare()
    zapfs(server, "backup", "create", control.backup)
    for case in cases:
        case.save_rules()
    before = observe(cases, control, hook, "before")
    for name, statements in CASES.items():
        set_policy(iam, name, json.loads(json.dumps(statements).replace("ISSUER", provider)))
    return before, observe(cases, control, hook, "after")


@pytest.mark.parametrize("name", CASES)
def test_every_path_agrees_with_plain_requests(matrix, name):
    before, after = (phase[name] for phase in matrix)
    assert [path for path, is_allowed in before.items() if not is_allowed] == []
    expected = {path: all(map(after.get, plain)) for path, plain in (PATHS | DEFERRED).items() if path in after}
    assert not all(expected.values())
    assert {path: after[path] for path in expected if after[path] != expected[path]} == {}


def test_running_job_deletes_nothing_after_plain_deletions_are_denied(server, control):
    iam, name, count = iam_client(server), "user-running", 60
    case = Case(server, control.root, name, new_caller(server, iam, name))
    case.root.create_bucket(Bucket=name)
    for number in range(count):
        case.store(f"old/{number}")

    def remaining():
        return case.root.list_objects_v2(Bucket=name)["KeyCount"]

    job = case.admin("jobs", {"operation": "delete", "bucket": name, "prefixes": ["old/"], "rate": 1})
    wait_until(lambda: remaining() < count)
    set_policy(iam, name, CASES["user-delete"])
    assert not case.attempt("delete", "other")
    kept = remaining()
    wait_until(lambda: case.admin(f"jobs/{job['id']}")["counts"].get("failed", 0) >= 2)
    case.admin(f"jobs/{job['id']}/cancel", {})
    assert remaining() >= kept - 1 > 0  # one deletion may have been authorized already


def test_access_log_agrees_with_a_plain_write_to_its_target(control):
    target = {"TargetBucket": "control-plain", "TargetPrefix": "logs/"}
    writes = {"Action": "s3:PutObject", "Resource": "arn:aws:s3:::control-plain/*"}
    grant = {"Effect": "Allow", "Principal": {"Service": "logging.s3.amazonaws.com"}, **writes}
    for key, denials in (("allowed", []), ("denied", [{"Effect": "Deny", "Principal": "*", **writes}])):
        control.root.put_bucket_policy(Bucket="control-plain", Policy=text(grant, *denials))
        control.s3.put_bucket_logging(Bucket="control", BucketLoggingStatus={"LoggingEnabled": target})
        control.store(key)
        is_logged = control.is_reported(key, "logs/", "does not accept the access log of control")
        assert is_logged == control.attempt("put_report", "") == (not denials)
