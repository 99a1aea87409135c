"""A replication rule gives its author no access to objects that the author's policies withhold."""

import itertools

import pytest

from app.core.s3.buckets import REPLICATION_GRAMMAR
from app.core.s3.replication import rules_of
from tests.support.identity.iam_users import user_with_policy
from tests.support.refusals import refusal

_numbers = itertools.count()
EVERYTHING = {"Action": "s3:*", "Resource": "*"}
SOURCE, TARGET = "arn:aws:s3:::rule-source", "arn:aws:s3:::rule-target"
CONFIGURING = [
    {"Action": "s3:PutReplicationConfiguration", "Resource": SOURCE},
    {"Action": "s3:Replicate*", "Resource": f"{TARGET}/*"},
]


def deny(action, resource):
    return {"Effect": "Deny", "Action": action, "Resource": resource}


@pytest.fixture(scope="module", autouse=True)
def buckets(server):
    for name in ("rule-source", "rule-target"):
        server.client().create_bucket(Bucket=name)
        server.client().put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})


@pytest.mark.parametrize(
    ("statements", "prefix", "is_allowed"),
    [
        ([EVERYTHING], "", True),
        (CONFIGURING, "", False),
        ([*CONFIGURING, {"Action": "s3:GetObjectVersionForReplication", "Resource": f"{SOURCE}/*"}], "", True),
        ([*CONFIGURING, {"Action": "s3:GetObject", "Resource": f"{SOURCE}/own/*"}], "own/", True),
        ([*CONFIGURING, {"Action": "s3:GetObject", "Resource": f"{SOURCE}/own/*"}], "own", False),
        ([*CONFIGURING, {"Action": "s3:GetObject", "Resource": f"{SOURCE}/?"}], "", False),
        ([*CONFIGURING, {"Action": "s3:GetObject", "NotResource": f"{SOURCE}/secret/*"}], "", False),
        ([EVERYTHING, deny("s3:GetObject", f"{SOURCE}/*")], "a/", False),
        ([EVERYTHING, deny("s3:Get*", f"{SOURCE}/secret/*")], "", False),
        ([EVERYTHING, deny("s3:Get*", f"{SOURCE}/secret/*")], "public/", True),
        ([EVERYTHING, deny("s3:Get*", f"{SOURCE}/*.pem")], "public/", False),
        ([EVERYTHING, deny("s3:Get*", "arn:aws:s3:::*.pem")], "public/", False),
        ([EVERYTHING, deny("s3:Get*", "arn:aws:s3:::another/secret/*")], "", True),
        ([EVERYTHING, deny("s3:*", f"{TARGET}/releases/*")], "", False),
    ],
)
def test_a_rule_needs_access_to_every_key_that_it_selects(server, statements, prefix, is_allowed):
    s3 = server.client(user_with_policy(server, f"rule-author-{next(_numbers)}", *statements))
    rule = {"Status": "Enabled", "Prefix": prefix, "Destination": {"Bucket": TARGET}}
    configuration = {"Role": "arn:aws:iam::111111111111:role/any", "Rules": [rule]}
    request = {"Bucket": "rule-source", "ReplicationConfiguration": configuration}
    if is_allowed:
        s3.put_bucket_replication(**request)
        assert server.client().get_bucket_replication(Bucket="rule-source")["ReplicationConfiguration"] == configuration
    else:
        assert refusal(s3.put_bucket_replication, **request) == "AccessDenied"


@pytest.mark.parametrize(("status", "copies"), [("", True), ("Enabled", True), ("Disabled", False)])
def test_a_rule_without_a_filter_copies_delete_markers_unless_that_is_disabled(status, copies):
    markers = f"<DeleteMarkerReplication><Status>{status}</Status></DeleteMarkerReplication>" if status else ""
    document = (
        "<ReplicationConfiguration><Role>arn:aws:iam::111111111111:role/any</Role><Rule><Prefix/>"
        f"<Status>Enabled</Status><Destination><Bucket>{TARGET}</Bucket></Destination>{markers}</Rule>"
        "</ReplicationConfiguration>"
    )
    (rule,) = rules_of(REPLICATION_GRAMMAR.parse(document.encode()))
    assert rule.markers is copies
