"""Condition keys of S3 requests: what each reads, and what is absent."""

import pytest

from app.core.model import ObjectLock
from app.core.policy.action_keys import lock_keys, object_tag_keys
from app.core.policy.conditions import canonical_key, is_known_key
from app.core.policy.document import ANONYMOUS, SERVICE, Principal, account_root
from app.core.policy.s3_context import ResourceFacts, S3Context
from app.services.context import NO_FACTS, RequestFacts

ALICE = Principal(
    "user", "arn:aws:iam::111122223333:user/alice", "111122223333", "alice", "AIDA1", tags={"Team": "red"}
)
ROLE = Principal(
    "role",
    "arn:aws:sts::111122223333:assumed-role/r/s",
    "111122223333",
    unique_id="AROA1:s",
    role_arn="arn:aws:iam::111122223333:role/r",
)
FACTS = RequestFacts(
    headers={"user-agent": "boto3", "referer": "https://example.com/"},
    remote="192.0.2.7",
    secure=True,
    auth_type="REST-HEADER",
    signature_version="AWS4-HMAC-SHA256",
    signature_age_ms=1500,
)
NOW_MS = 1_800_000_000_000  # 2027-01-15T08:00:00Z
KEYS = {
    **object_tag_keys({"Class": "open", "Owner": "me"}),
    **lock_keys(ObjectLock("GOVERNANCE", NOW_MS + 864_000_000)),
}
ACTED = ResourceFacts("444455556666", {"Class": "shut"}, {"Cost": "7"}, KEYS)


def value(key, principal=ALICE, facts=FACTS, acted=ACTED):
    return S3Context(facts, principal, NOW_MS, acted).get(canonical_key(key))


@pytest.mark.parametrize(
    ("key", "expected"),
    [
        ("aws:SourceIp", "192.0.2.7"),
        ("aws:SecureTransport", "true"),
        ("aws:CurrentTime", "2027-01-15T08:00:00.000Z"),
        ("aws:EpochTime", "1800000000"),
        ("aws:UserAgent", "boto3"),
        ("aws:Referer", "https://example.com/"),
        ("aws:username", "alice"),
        ("aws:userid", "AIDA1"),
        ("aws:PrincipalArn", "arn:aws:iam::111122223333:user/alice"),
        ("aws:PrincipalAccount", "111122223333"),
        ("aws:PrincipalType", "User"),
        ("aws:PrincipalIsAWSService", "false"),
        ("aws:PrincipalTag/team", "red"),
        ("aws:RequestTag/class", "open"),
        ("aws:ResourceTag/cost", "7"),
        ("aws:ResourceAccount", "444455556666"),
        ("s3:ResourceAccount", "444455556666"),
        ("s3:object-lock-remaining-retention-days", "10"),
        ("s3:ExistingObjectTag/Class", "shut"),
        ("s3:RequestObjectTag/Class", "open"),
        ("s3:signatureversion", "AWS4-HMAC-SHA256"),
        ("s3:authType", "REST-HEADER"),
        ("s3:signatureAge", "1500"),
    ],
)
def test_a_key_reads_the_request(key, expected):
    assert value(key) == (expected,)
    assert is_known_key(canonical_key(key))


def test_all_names_of_the_tags_asked_for_are_values():
    assert value("s3:RequestObjectTagKeys") == ("Class", "Owner")
    assert value("aws:TagKeys") == ("Class", "Owner")


@pytest.mark.parametrize(
    "key",
    [
        "aws:SourceIp",
        "aws:UserAgent",
        "aws:username",
        "aws:PrincipalArn",
        "aws:PrincipalAccount",
        "aws:TagKeys",
        "aws:PrincipalTag/team",
        "s3:prefix",
        "s3:signatureAge",
        "s3:authType",
        "s3:ExistingObjectTag/class",
        "s3:object-lock-remaining-retention-days",
        "s3:TlsVersion",
        "aws:SourceVpc",
        "nothing",
        "no/thing",
    ],
)
def test_unknown_context_key_is_absent_instead_of_empty(key):
    assert value(key, ANONYMOUS, NO_FACTS, ResourceFacts()) is None


def test_context_identifies_caller_by_principal_type():
    found = [value("aws:PrincipalType", one) for one in (account_root("1" * 12), ALICE, ROLE, ANONYMOUS, SERVICE)]
    assert found == [("Account",), ("User",), ("AssumedRole",), ("Anonymous",), ("Service",)]
    assert value("aws:userid", ANONYMOUS) == ("anonymous",)
    assert value("aws:PrincipalArn", ROLE) == ("arn:aws:iam::111122223333:role/r",)
    assert value("aws:username", ROLE) is None
