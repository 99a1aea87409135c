"""Users, policies and keys of MinIO, SeaweedFS and AWS, created here."""

import io
import json
import os
import re
import zipfile

import pytest

from app.core.cluster import AccessKey, Account, PutInline, Who, build_state
from app.core.cluster.state import find_access_key_holder, principal_of_user
from app.core.errors import CommandRefused
from app.core.policy.document import PolicyRequest
from app.core.policy.evaluation import decide
from app.core.policy.minio import TRANSLATED_ACTIONS
from app.core.policy.s3_context import ResourceFacts, S3Context
from app.services.context import ClockAndIds, CommandSubmitter, CredentialGenerator
from app.services.iam.iam import DryRunCluster
from app.services.iam.identity_import import IdentityImport, Sealing
from tests.support.server import ROOT

ALLOW = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": ["*"]}]}
ADMIN = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": ["admin:*"]}]}
MINIO = {
    "policies": {
        "reports": ALLOW,
        "consoleAdmin": ADMIN,
        "readonly": ALLOW,
        "odd": {"Statement": [{"Effect": "Maybe"}]},
    },
    "users": {
        "alice": {"secretKey": "alice-secret", "status": "enabled"},
        "leaver": {"secretKey": "leaver-secret", "status": "disabled"},
        "broken": {"secretKey": "broken-secret", "status": "enabled"},
    },
    "groups": {"staff": {"version": 1, "status": "enabled", "members": ["alice"]}},
    "svcaccts": {
        "ALICEJOB": {
            "parent": "alice",
            "secretKey": "job-secret",
            "claims": {},
            "sessionPolicy": ALLOW,
            "status": "on",
        },
        "ROOTJOB": {
            "parent": "minioadmin",
            "secretKey": "root-secret",
            "claims": {},
            "sessionPolicy": None,
            "status": "on",
        },
        "LDAPJOB": {"parent": "uid=x,dc=y", "secretKey": "ldap-secret", "claims": {"ldapUser": "uid=x,dc=y"}},
    },
    "user_mappings": {"alice": {"policy": "reports,consoleAdmin"}, "broken": {"policy": "odd"}},
    "group_mappings": {"staff": {"policy": "reports"}, "cn=group,dc=y": {"policy": "reports"}},
    "stsuser_mappings": {},
}
SEAWEED = {
    "identities": [
        {
            "name": "writer",
            "credentials": [{"accessKey": "WRITER", "secretKey": "writer-secret"}],
            "actions": ["Read", "Write:photos/2026", "Fly"],
        },
        {"name": "anonymous", "actions": ["Read:public"]},
    ]
}
AWS = {
    "UserDetailList": [
        {
            "Path": "/people/",
            "UserName": "bob",
            "Arn": "arn:aws:iam::999999999999:user/people/bob",
            "GroupList": ["staff"],
            "AttachedManagedPolicies": [
                {"PolicyName": "reports", "PolicyArn": "arn:aws:iam::999999999999:policy/reports"}
            ],
            "Tags": [{"Key": "team", "Value": "storage"}],
        }
    ],
    "GroupDetailList": [{"GroupName": "staff", "Arn": "arn:aws:iam::999999999999:group/staff", "GroupPolicyList": []}],
    "RoleDetailList": [],
    "Policies": [
        {
            "PolicyName": "reports",
            "Arn": "arn:aws:iam::999999999999:policy/reports",
            "PolicyVersionList": [{"Document": ALLOW, "VersionId": "v1", "IsDefaultVersion": True}],
        }
    ],
}


def archive(files):
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w", zipfile.ZIP_DEFLATED) as written:
        for name, content in files.items():
            written.writestr(f"iam-assets/{name}.json", json.dumps(content))
    return packed.getvalue()


@pytest.fixture
def cluster():
    root = Account("1" * 12, "1" * 64, "root", "", 0, (AccessKey("ROOT", b""),), root=True)
    return DryRunCluster(build_state(0, [root], (), {}))


@pytest.fixture
def identities(cluster):
    numbers = iter(range(1000))
    sources = ClockAndIds(lambda: 1_798_000_000_000, lambda: next(numbers).to_bytes(16, "big"))
    made = CredentialGenerator(lambda: f"MADE{next(numbers)}", lambda: "s" * 40, os.urandom)
    sealing = Sealing(lambda name, secret: secret.encode(), lambda name, sealed: sealed.decode())
    return IdentityImport(CommandSubmitter(cluster, sources, made), sources, sealing)


def test_users_of_minio_keep_keys_groups_and_policies(cluster, identities):
    report = identities.run("root", archive(MINIO), dry_run=False)
    users = cluster.state().accounts["root"].users
    assert [(key.access_key, key.sealed_secret) for key in users["alice"].keys] == [("alice", b"alice-secret")]
    assert users["alice"].groups == ("staff",)
    assert {arn.rpartition("/")[2] for arn in users["alice"].attached} == {"reports", "consoleAdmin"}
    assert users["leaver"].disabled
    assert report.source == "MinIO"


def test_imported_service_accounts_never_have_more_access_than_in_minio(cluster, identities):
    report = identities.run("root", archive(MINIO), dry_run=False, root_user="minioadmin")
    users = cluster.state().accounts["root"].users
    assert users["ALICEJOB"].service.parent == users["alice"].unique_id
    assert json.loads(users["ALICEJOB"].service.source) == MINIO["svcaccts"]["ALICEJOB"]["sessionPolicy"]
    assert "LDAPJOB" not in users
    assert any("LDAPJOB is skipped" in line for line in report.remarks)
    assert any("ROOTJOB belonged to root" in line for line in report.remarks)


def test_a_user_whose_policy_cannot_be_created_is_left_out(cluster, identities):
    """Without it the user might do more than before: it may have denied something."""
    report = identities.run("root", archive(MINIO), dry_run=False)
    assert "broken" not in cluster.state().accounts["root"].users
    assert [line.partition(":")[0] for line in report.refused] == ["odd", "broken"]


def test_unused_default_policies_of_minio_are_not_imported(cluster, identities):
    identities.run("root", archive(MINIO), dry_run=False)
    assert {"reports", "consoleAdmin"} <= cluster.state().accounts["root"].policies.keys()
    assert "readonly" not in cluster.state().accounts["root"].policies


def test_dry_run_gives_same_report_and_changes_nothing(cluster, identities):
    before = cluster.state()
    result = identities.run("root", archive(MINIO), dry_run=True)
    assert cluster.state() is before
    assert identities.run("root", archive(MINIO), dry_run=False) == result


def test_an_import_can_be_repeated(identities):
    identities.run("root", archive(MINIO), dry_run=False)
    assert identities.run("root", archive(MINIO), dry_run=False).created == []


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_actions_of_seaweedfs_become_policies(cluster, identities, encoding):
    report = identities.run("root", json.dumps(SEAWEED).encode(encoding), dry_run=False)
    writer = cluster.state().accounts["root"].users["writer"]
    resources = [each["Resource"] for each in json.loads(writer.inline["actions"])["Statement"]]
    assert resources == [["*"], ["arn:aws:s3:::photos/2026"]]
    assert [line for line in report.remarks if "Fly" in line or "anonymous" in line] == report.remarks


def test_an_export_of_aws_becomes_part_of_this_account(cluster, identities):
    identities.run("root", json.dumps(AWS).encode(), dry_run=False)
    bob = cluster.state().accounts["root"].users["bob"]
    assert (bob.path, bob.tags, bob.attached) == (
        "/people/",
        {"team": "storage"},
        (f"arn:aws:iam::{'1' * 12}:policy/reports",),
    )


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"", "neither"),
        (b"PK\x03\x04 damaged", "damaged"),
        (archive({"other": {}}), "no iam-assets/users.json"),
        (archive({"users": [1]}), "not a JSON object"),
        (archive({"users": {"alice": 5}}), "not a JSON object"),
        (b'{"users": 1}', "not in a supported format"),
        (b'{"identities": 7}', "not a list"),
    ],
)
def test_a_file_of_another_kind_is_refused_with_the_reason(identities, content, reason):
    with pytest.raises(CommandRefused, match=reason):
        identities.run("root", content, dry_run=True)


PRINTED = """master: 127.0.0.1:9333.19333 filer: 127.0.0.1:8888
> {
  "identities":  [
    {"name": "bob", "credentials": [{"accessKey": "BOBKEY", "secretKey": "bob-secret", "status": "Active"},
      {"accessKey": "OLDKEY", "secretKey": "old-secret", "status": "Inactive"}], "actions": ["Read:b1"],
      "disabled": true, "policyNames": ["own rules"]},
    {"name": "eve", "credentials": [], "actions": [], "policyNames": ["elsewhere"]}
  ],
  "groups": [{"name": "devs", "members": ["bob"], "policyNames": ["own rules"], "disabled": false}],
  "policies": [{"name": "own rules", "content": %s}]
}
> """


def test_seaweedfs_shell_output_is_parsed_with_groups_and_policies(cluster, identities):
    report = identities.run("root", (PRINTED % json.dumps(json.dumps(ALLOW))).encode(), dry_run=False)
    account = cluster.state().accounts["root"]
    assert [line.partition(":")[0] for line in report.refused] == ["eve"]
    bob = account.users["bob"]
    assert ([key.access_key for key in bob.keys], bob.groups, bob.disabled) == (["BOBKEY"], ("devs",), True)
    assert bob.attached == account.groups["devs"].attached == (f"arn:aws:iam::{'1' * 12}:policy/own_rules",)
    assert "eve" not in account.users
    assert any("elsewhere is not in the file" in line for line in report.remarks)


def test_invalid_names_are_replaced_and_reported(cluster, identities):
    users = {"alice": {"secretKey": "alice-secret", "status": "enabled"}}
    files = {"policies": {"all of it": ALLOW}, "users": users, "user_mappings": {"alice": {"policy": "all of it"}}}
    report = identities.run("root", archive(files), dry_run=False)
    (attached,) = cluster.state().accounts["root"].users["alice"].attached
    assert attached.endswith("policy/all_of_it")
    assert "all of it is imported as all_of_it" in report.remarks


def allowing(bucket):
    return {"Statement": [{"Effect": "Allow", "Action": ["s3:*"], "Resource": [f"arn:aws:s3:::{bucket}/*"]}]}


def readable_buckets(cluster, access_key, now_ms=1_798_000_000_000):
    """Those of the buckets a to d in which the key may read an object."""
    found = find_access_key_holder(cluster.state(), access_key)
    if found is None or found[1].disabled or not all(key.active for key in found[1].keys):
        return ""
    principal = principal_of_user(*found)
    context = S3Context(None, principal, now_ms, ResourceFacts())
    requests = {
        bucket: PolicyRequest(principal, "s3:GetObject", f"arn:aws:s3:::{bucket}/k", principal.account_id, context)
        for bucket in "abcd"
    }
    return "".join(bucket for bucket, request in requests.items() if decide(request).allowed)


def team(name, member, bucket):
    """A policy and a group of one name, and its member."""
    return {
        "policies": {name: allowing(bucket)},
        "users": {member: {"secretKey": f"{member}-secret", "status": "enabled"}},
        "groups": {name: {"status": "enabled", "members": [member]}},
        "group_mappings": {name: {"policy": name}},
    }


SIMILAR_NAMES = [("人事", "财务"), ("a b", "a_b"), ("a b", "a:b"), ("Staff", "staff"), ("x" * 70 + "1", "x" * 70 + "2")]


@pytest.mark.parametrize("together", [True, False])
@pytest.mark.parametrize("names", SIMILAR_NAMES)
def test_distinct_names_stay_distinct(cluster, identities, names, together):
    first, second = team(names[0], "ann", "a"), team(names[1], "ben", "b")
    both = {file: first[file] | second[file] for file in first}
    for files in [both] if together else [first, second]:
        assert identities.run("root", archive(files), dry_run=False).refused == []
    assert (readable_buckets(cluster, "ann"), readable_buckets(cluster, "ben")) == ("a", "b")
    assert len(cluster.state().accounts["root"].groups) == 2
    again = identities.run("root", archive(both), dry_run=False)
    assert (again.created, again.refused, again.incomplete) == ([], [], [])


def test_existing_local_name_grants_no_permissions(cluster, identities):
    identities.run("root", archive(team("staff", "ann", "a")), dry_run=False)
    identities.run("root", archive(team("staff", "ben", "b")), dry_run=False)
    assert (readable_buckets(cluster, "ann"), readable_buckets(cluster, "ben")) == ("a", "b")


@pytest.mark.parametrize("policy", ["staff", "arn:aws:iam::aws:policy/AdministratorAccess"])
def test_policy_missing_from_archive_is_not_replaced_by_local_one(cluster, identities, policy):
    identities.run("root", archive(team("staff", "ann", "a")), dry_run=False)
    files = {"users": {"ben": {"secretKey": "ben-secret"}}, "user_mappings": {"ben": {"policy": policy}}}
    assert identities.run("root", archive(files), dry_run=False).refused
    assert readable_buckets(cluster, "ben") == ""


def test_a_conflicting_policy_of_aws_is_refused_with_its_users(cluster, identities):
    identities.run("root", archive(team("reports", "ann", "a")), dry_run=False)
    report = identities.run("root", json.dumps(AWS).encode(), dry_run=False)
    assert [line.partition(":")[0] for line in report.refused] == ["reports", "bob"]


def test_seaweedfs_users_with_non_latin_names_keep_their_own_actions(cluster, identities):
    users = [
        {"name": name, "credentials": [{"accessKey": f"KEY{bucket}", "secretKey": "a-secret"}], "actions": [action]}
        for name, bucket, action in (("张三", "a", "Read:a"), ("李四", "b", "Read:b"), ("ann", "c", "Read:"))
    ]
    report = identities.run("root", json.dumps({"identities": users}).encode(), dry_run=False)
    assert [readable_buckets(cluster, f"KEY{bucket}") for bucket in "abc"] == ["a", "b", ""]
    assert report.incomplete == ["user ann: the action Read: has no equivalent"]


@pytest.mark.parametrize(
    ("fields", "now", "in_2030", "is_complete"),
    [
        ({"expiration": "1970-01-01T00:00:00Z"}, "a", "a", True),
        ({"expiration": "2024-05-01T00:00:00Z"}, "", "", True),
        ({"expiration": "2028-05-01T00:00:00.123456789+02:00"}, "a", "", True),
        ({"expiration": "soon"}, "", "", False),
        ({"status": "suspended"}, "", "", True),
        ({"parent": "leaver"}, "", "", False),
        ({"parent": ""}, "", "", False),
        ({"sessionPolicy": {"Version": "", "Statement": None}}, "a", "a", True),
        ({"sessionPolicy": {"Version": "2012-10-17", "Statement": []}}, "", "", True),
        ({"sessionPolicy": {"Statement": [{"Effect": "Allow", "Action": ["s3:*"]}]}}, "", "", False),
        ({"claims": {"sa-policy": "embedded-policy"}}, "", "", False),
    ],
)
def test_a_service_account_works_only_while_it_does_at_minio(cluster, identities, fields, now, in_2030, is_complete):
    files = team("staff", "ann", "a") | {"svcaccts": {"JOB": {"parent": "ann", "secretKey": "job-secret", **fields}}}
    report = identities.run("root", archive(files), dry_run=False)
    assert (readable_buckets(cluster, "JOB"), readable_buckets(cluster, "JOB", 1_900_000_000_000)) == (now, in_2030)
    assert (not report.refused and not report.incomplete) is is_complete


@pytest.mark.parametrize(
    ("change", "readable"),
    [
        ({"users": {"ann": {"secretKey": "ann-secret", "status": "disabled"}}}, ""),
        ({"users": {"ann": {"secretKey": "another-secret", "status": "enabled"}}}, ""),
        ({"policies": {"staff": allowing("b")}}, "b"),
        ({"group_mappings": {}}, ""),
        ({"policies": {"staff": {"Statement": [{"Effect": "Maybe"}]}}}, ""),
        ({"groups": {"staff": {"status": "enabled", "members": []}}}, ""),
    ],
)
def test_repeated_import_revokes_permissions_revoked_at_source(cluster, identities, change, readable):
    files = team("staff", "ann", "a")
    identities.run("root", archive(files), dry_run=False)
    assert identities.run("root", archive(files | change), dry_run=False).created
    assert readable_buckets(cluster, "ann") == readable
    assert identities.run("root", archive(files | change), dry_run=False).created == []


def test_a_repeated_import_keeps_and_reports_local_changes(cluster, identities):
    files = archive(team("staff", "ann", "a"))
    identities.run("root", files, dry_run=False)
    cluster.submit(PutInline("local", Who("root", "user", "ann"), "more", json.dumps(allowing("b"))))
    (line,) = identities.run("root", files, dry_run=False).incomplete
    assert "ann already exists with permissions that differ" in line
    assert readable_buckets(cluster, "ann") == "ab"


def test_a_user_that_left_the_source_is_reported(identities):
    identities.run("root", archive(team("staff", "ann", "a")), dry_run=False)
    (line,) = identities.run("root", archive(team("staff", "ben", "a")), dry_run=False).incomplete
    assert "ann was imported earlier" in line


@pytest.mark.parametrize(
    "untranslatable",
    [
        {"Condition": {"StringEquals": {"aws:groups": ["staff"]}}},
        {"Condition": {"StringNotEquals": {"jwt:jti": ["x"]}}},
        {"Resource": ["arn:aws:s3:::${ldap:groups}/*"]},
    ],
)
@pytest.mark.parametrize("effect", ["Allow", "Deny"])
def test_untranslatable_permission_reduces_access(cluster, identities, effect, untranslatable):
    files = team("staff", "ann", "a")
    bucket = "b" if effect == "Allow" else "a"
    files["policies"]["staff"]["Statement"].append(
        allowing(bucket)["Statement"][0] | {"Effect": effect} | untranslatable
    )
    assert identities.run("root", archive(files), dry_run=False).incomplete
    assert readable_buckets(cluster, "ann") == ("a" if effect == "Allow" else "")


@pytest.mark.parametrize(
    ("statement", "readable"),
    [
        ({"Effect": "Allow", "NotAction": ["s3:GetObjectVersion"], "Resource": ["arn:aws:s3:::b/*"]}, "a"),
        ({"Effect": "Allow", "NotAction": ["s3:PutObject"], "Resource": ["arn:aws:s3:::b/*"]}, "ab"),
        ({"Effect": "Allow", "Action": ["s3:Get*"], "NotResource": ["arn:aws:s3:::b/*"]}, "acd"),
        ({"Effect": "Deny", "NotAction": ["s3:PutObject"], "NotResource": ["arn:aws:s3:::b/*"]}, ""),
    ],
)
def test_negated_elements_are_translated(cluster, identities, statement, readable):
    files = team("staff", "ann", "a")
    files["policies"]["staff"]["Statement"].append(statement)
    assert identities.run("root", archive(files), dry_run=False).refused == []
    assert readable_buckets(cluster, "ann") == readable


def test_a_repeated_key_in_a_file_is_refused(identities):
    with pytest.raises(CommandRefused, match="disabled"):
        identities.run("root", b'{"identities": [{"name": "a", "disabled": true, "disabled": false}]}', dry_run=True)


def test_every_action_that_is_checked_has_a_translation():
    """Otherwise the translation of a Deny would miss it. MinIO has no rename, which needs three translated actions."""
    root = ROOT / "app"
    files = [*(root / "services").rglob("*.py"), *(root / "api/s3").glob("*.py"), root / "core/s3/buckets.py"]
    named = {action for file in files for action in re.findall(r'"(s3:[A-Z]\w+)"', file.read_text())}
    assert named - TRANSLATED_ACTIONS <= {"s3:TestEvent", "s3:RenameObject"}


def test_imported_service_account_follows_its_parent_and_its_policy_at_the_source(cluster, identities):
    for own, readable in (("a", "a"), ("b", ""), ("a", "a")):
        job = {"parent": "ann", "secretKey": "job-secret", "status": "on", "sessionPolicy": allowing(own)}
        report = identities.run("root", archive(team("staff", "ann", "a") | {"svcaccts": {"JOB": job}}), dry_run=False)
        assert (report.refused, report.incomplete, readable_buckets(cluster, "JOB")) == ([], [], readable)
    identities.run("root", archive(team("staff", "ann", "b")), dry_run=False)
    assert readable_buckets(cluster, "JOB") == ""
