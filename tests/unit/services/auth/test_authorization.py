"""The gate: who may do what, decided from owners, lists, policies and the public access block alone."""

from dataclasses import replace

import pytest

from app.core.errors import Missing, S3Error
from app.core.model import Attributes, Version
from app.core.policy.action_keys import acl_keys
from app.core.s3.acl import (
    BUCKET_OWNER_ENFORCED,
    BUCKET_OWNER_PREFERRED,
    OBJECT_WRITER,
    PublicAccessBlock,
    parse_acl_headers,
)
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import Authorizer
from app.services.context import ANONYMOUS_CALLER, SYSTEM, ObjectRef
from tests.support.identity.authorization import OPERATOR, OTHER, OWNER, Accounts, bucket, call, statement, user


class OneBucket:
    """A store that holds one bucket and is asked for nothing else."""

    def __init__(self, bucket):
        self.bucket = bucket

    def bucket_get(self, name):
        if name != self.bucket.name:
            raise Missing(name)
        return self.bucket


def version(owner=OWNER, acl="", **tags):
    attributes = Attributes(acl=acl, tags=tags)
    return Version(b"i" * 16, b"key", bytes(16), 1, bytes(16), 1, "e", 0, owner.canonical_id, attributes)


def may(caller, where, action, found="no object", **headers):
    """Whether the gate lets it pass; `found`: what is there when the object is looked at."""
    guard, key = Authorizer(OneBucket(where), AccountDirectory(Accounts())), b"key" if "Object" in action else b""
    try:
        asked = call(caller, **headers)
        if action == "s3:PutObject":
            keys = acl_keys(parse_acl_headers(asked.facts.headers))
            admission = guard.authorize_write(asked, ObjectRef("bucket", key), keys)
        else:
            admission = guard.authorize(asked, "bucket", action, key)
        if found != "no object":
            admission.check_object(found)
    except S3Error as error:
        return error.code != "AccessDenied" or not error.reason
    return True


EVERYBODYS_OWNERSHIP = (OBJECT_WRITER, BUCKET_OWNER_PREFERRED, BUCKET_OWNER_ENFORCED)
READS = ("s3:GetObject", "s3:GetObjectVersion", "s3:GetObjectAcl", "s3:GetObjectTagging")
WRITES = ("s3:PutObject", "s3:DeleteObject", "s3:PutBucketAcl", "s3:PutBucketPolicy", "s3:DeleteBucket")


@pytest.mark.parametrize("ownership", EVERYBODYS_OWNERSHIP)
def test_a_private_bucket_is_its_owners_and_the_operators(ownership):
    where = bucket(ownership)
    for action in (*WRITES, "s3:ListBucket"):
        assert may(OWNER, where, action)
        assert may(OPERATOR, where, action)
        assert may(SYSTEM, where, action)
        for stranger in (OTHER, ANONYMOUS_CALLER, user(OTHER), user(OWNER)):
            assert not may(stranger, where, action), (stranger, action)
    for action in READS:
        assert may(OWNER, where, action, version())
        assert may(OPERATOR, where, action, version(OTHER))
        assert may(SYSTEM, where, action, version(OTHER))
        for stranger in (OTHER, ANONYMOUS_CALLER, user(OTHER), user(OWNER)):
            assert not may(stranger, where, action, version()), (stranger, action)
            assert not may(stranger, where, action, None), (stranger, action)


@pytest.mark.parametrize("ownership", EVERYBODYS_OWNERSHIP)
def test_writer_owns_object_unless_bucket_owner_is_enforced(ownership):
    where, theirs = bucket(ownership), version(OTHER)
    assert may(OWNER, where, "s3:GetObject", theirs) is (ownership == BUCKET_OWNER_ENFORCED)
    assert may(OTHER, where, "s3:GetObject", theirs) is (ownership != BUCKET_OWNER_ENFORCED)
    assert may(OTHER, where, "s3:PutObjectAcl", theirs) is (ownership != BUCKET_OWNER_ENFORCED)
    assert may(OWNER, where, "s3:DeleteObject")
    assert may(OWNER, where, "s3:PutObjectTagging", theirs)
    assert not may(OTHER, where, "s3:PutObjectTagging", theirs)


ON_BUCKETS = {
    "r@all": "s3:ListBucket s3:ListBucketVersions s3:ListBucketMultipartUploads",
    "w@all": "s3:PutObject s3:DeleteObject s3:AbortMultipartUpload s3:ListMultipartUploadParts",
    "R@all": "s3:GetBucketAcl",
    "W@all": "s3:PutBucketAcl",
}
EVERY = [*" ".join(ON_BUCKETS.values()).split(), "s3:PutBucketPolicy", "s3:GetBucketPolicy", "s3:DeleteBucket"]


@pytest.mark.parametrize("acl", ON_BUCKETS)
@pytest.mark.parametrize("action", EVERY)
def test_bucket_acl_allows_actions_of_its_permission(acl, action):
    where = bucket(acl=acl)
    expected = action in ON_BUCKETS[acl].split()
    assert may(ANONYMOUS_CALLER, where, action) is expected
    assert may(OTHER, bucket(acl=acl.replace("@all", "@authenticated")), action) is expected
    assert may(OTHER, bucket(acl=acl.replace("@all", OTHER.canonical_id)), action) is expected
    assert not may(ANONYMOUS_CALLER, bucket(acl=acl.replace("@all", "@authenticated")), action)
    assert not may(OTHER, bucket(acl=acl.replace("@all", "@logs")), action)
    assert not may(ANONYMOUS_CALLER, bucket(BUCKET_OWNER_ENFORCED, acl=acl), action)
    assert not may(ANONYMOUS_CALLER, bucket(acl=acl, block=PublicAccessBlock(ignore_acls=True)), action)


@pytest.mark.parametrize(
    ("acl", "allowed"),
    [
        ("r@all", {"s3:GetObject", "s3:GetObjectVersion", "s3:GetObjectAttributes"}),
        ("w@all", set()),
        ("R@all", {"s3:GetObjectAcl", "s3:GetObjectVersionAcl"}),
        ("W@all", {"s3:PutObjectAcl", "s3:PutObjectVersionAcl"}),
    ],
)
def test_object_acl_allows_actions_of_its_permission(acl, allowed):
    actions = {"s3:GetObject", "s3:GetObjectVersion", "s3:GetObjectAttributes", "s3:GetObjectAcl"}
    actions |= {"s3:GetObjectVersionAcl", "s3:PutObjectAcl", "s3:PutObjectVersionAcl", "s3:PutObjectTagging"}
    for action in actions | {"s3:GetObjectTagging", "s3:PutObjectRetention"}:
        assert may(ANONYMOUS_CALLER, bucket(), action, version(acl=acl)) is (action in allowed), action
        assert not may(ANONYMOUS_CALLER, bucket(BUCKET_OWNER_ENFORCED), action, version(acl=acl))
        assert not may(ANONYMOUS_CALLER, bucket(block=PublicAccessBlock(ignore_acls=True)), action, version(acl=acl))


def test_missing_object_is_revealed_only_with_list_permission():
    assert may(OWNER, bucket(), "s3:GetObject", None)
    assert may(ANONYMOUS_CALLER, bucket(acl="r@all"), "s3:GetObject", None)
    assert not may(ANONYMOUS_CALLER, bucket(acl="w@all"), "s3:GetObject", None)
    marker = version()._replace(delete_marker=True)
    assert not may(ANONYMOUS_CALLER, bucket(acl="w@all"), "s3:GetObject", marker)
    assert may(ANONYMOUS_CALLER, bucket(acl="r@all"), "s3:GetObject", marker)


def test_acl_can_be_requested_for_own_object_only():
    where = bucket(acl="w" + OTHER.canonical_id)
    assert may(OTHER, where, "s3:PutObject", x_amz_acl="public-read")
    assert not may(user(OTHER, statement("Allow", "s3:PutObject")), where, "s3:PutObject", x_amz_acl="public-read")


def test_expected_bucket_owner_is_checked_for_every_caller():
    guard = Authorizer(OneBucket(bucket(acl="r@all")), AccountDirectory(Accounts()))
    for caller in (OWNER, OTHER, OPERATOR, ANONYMOUS_CALLER):
        guard.authorize(call(caller), "bucket", "s3:ListBucket", expected_owner=OWNER.account_id)
        with pytest.raises(S3Error) as error:
            guard.authorize(call(caller), "bucket", "s3:ListBucket", expected_owner=OTHER.account_id)
        assert error.value.code == "AccessDenied"


def test_anonymous_caller_learns_that_bucket_is_missing():
    with pytest.raises(S3Error) as error:
        Authorizer(OneBucket(bucket()), AccountDirectory(Accounts())).authorize(
            call(ANONYMOUS_CALLER), "none", "s3:ListBucket"
        )
    assert error.value.code == "NoSuchBucket"


PAID = b"<RequestPaymentConfiguration><Payer>Requester</Payer></RequestPaymentConfiguration>"


def test_requester_pays_needs_authentication_and_consent():
    where = bucket(acl="r@all", requestPayment=PAID)
    assert may(OWNER, where, "s3:ListBucket")
    assert not may(OTHER, where, "s3:ListBucket")
    assert may(OTHER, where, "s3:ListBucket", x_amz_request_payer="requester")
    assert not may(ANONYMOUS_CALLER, where, "s3:ListBucket", x_amz_request_payer="requester")
    asked = call(OTHER, x_amz_request_payer="requester")
    Authorizer(OneBucket(where), AccountDirectory(Accounts())).authorize(asked, "bucket", "s3:ListBucket")
    assert asked.stages.charged


def test_a_refusal_names_the_reason_to_the_owners_account_only():
    guard = Authorizer(OneBucket(bucket()), AccountDirectory(Accounts()))
    for caller, expected in ((user(OWNER), True), (user(OTHER), False), (OTHER, False), (ANONYMOUS_CALLER, False)):
        with pytest.raises(S3Error) as error:
            guard.authorize(call(caller), "bucket", "s3:ListBucket")
        assert ("s3:ListBucket" in error.value.message) is expected


def test_additional_permission_is_checked_by_same_rules():
    where = bucket(acl="w@all")
    guard = Authorizer(OneBucket(where), AccountDirectory(Accounts()))
    assert guard.is_allowed(call(OWNER), where, "s3:BypassGovernanceRetention", b"key")
    assert not guard.is_allowed(call(OTHER), where, "s3:BypassGovernanceRetention", b"key")
    assert guard.is_allowed(call(OTHER), where, "s3:PutObject", b"key")
    assert not guard.is_allowed(call(OWNER), where, "s3:GetObject", b"key", version(OTHER))
    assert guard.is_allowed(call(OWNER), replace(where, owner=OWNER.canonical_id), "s3:GetObject", b"key", version())


BUCKET_ARN = "arn:aws:s3:::bucket"
OBJECT_ARN = "arn:aws:s3:::bucket/key"


def allow(action, principal="*", resource=(BUCKET_ARN, f"{BUCKET_ARN}/*"), **more):
    return statement("Allow", action, list(resource), Principal=principal, **more)


def deny(action, principal="*", **more):
    return statement("Deny", action, [BUCKET_ARN, f"{BUCKET_ARN}/*"], Principal=principal, **more)


MAY_READ = statement("Allow", "s3:GetObject", OBJECT_ARN)


def test_a_user_needs_a_policy_of_its_own_or_of_the_bucket():
    joe = user(OWNER, MAY_READ)
    assert may(joe, bucket(), "s3:GetObject", version())
    assert not may(joe, bucket(), "s3:PutObject")
    named = {"AWS": joe.principal.arn}
    assert may(user(OWNER), bucket(policy=allow("s3:GetObject", named)), "s3:GetObject", version())
    assert not may(
        user(OWNER), bucket(policy=allow("s3:GetObject", {"AWS": OWNER.account_id})), "s3:GetObject", version()
    )
    assert not may(
        user(OWNER, MAY_READ, boundary=statement("Allow", "s3:PutObject")), bucket(), "s3:GetObject", version()
    )


def test_another_account_needs_both_sides():
    where = bucket(policy=allow("s3:GetObject", {"AWS": f"arn:aws:iam::{OTHER.account_id}:root"}))
    assert may(OTHER, where, "s3:GetObject", version())
    assert may(user(OTHER, MAY_READ), where, "s3:GetObject", version())
    assert not may(user(OTHER), where, "s3:GetObject", version())
    assert not may(user(OTHER, MAY_READ), bucket(), "s3:GetObject", version())
    assert not may(ANONYMOUS_CALLER, where, "s3:GetObject", version())


def test_acl_grant_to_account_applies_to_users_that_account_permits():
    listed = version(acl="r" + OTHER.canonical_id)
    assert may(OTHER, bucket(), "s3:GetObject", listed)
    assert may(user(OTHER, MAY_READ), bucket(), "s3:GetObject", listed)
    assert not may(user(OTHER), bucket(), "s3:GetObject", listed)


def test_a_bucket_policy_opens_no_object_of_another_account_and_closes_it():
    theirs = version(OTHER, acl="r@all")
    assert not may(ANONYMOUS_CALLER, bucket(policy=allow("s3:GetObject")), "s3:GetObject", version(OTHER))
    assert may(
        ANONYMOUS_CALLER, bucket(BUCKET_OWNER_ENFORCED, policy=allow("s3:GetObject")), "s3:GetObject", version(OTHER)
    )
    assert may(ANONYMOUS_CALLER, bucket(), "s3:GetObject", theirs)
    assert not may(ANONYMOUS_CALLER, bucket(policy=deny("s3:GetObject")), "s3:GetObject", theirs)


def test_explicit_deny_applies_to_all_callers_except_system():
    where = bucket(policy=deny("s3:*"))
    for caller in (OWNER, OTHER, OPERATOR, ANONYMOUS_CALLER, user(OWNER, statement("Allow", "*"))):
        assert not may(caller, where, "s3:ListBucket")
        assert not may(caller, where, "s3:GetObject", version(acl="r@all"))
        assert not may(caller, where, "s3:GetObject", None)
    assert may(SYSTEM, where, "s3:GetObject", version())


@pytest.mark.parametrize("action", ["s3:GetBucketPolicy", "s3:PutBucketPolicy", "s3:DeleteBucketPolicy"])
def test_the_owners_root_is_never_locked_out_of_the_policy(action):
    for policy in (deny("s3:*"), "not a policy"):
        assert may(OWNER, bucket(policy=policy), action)
        assert not may(OTHER, bucket(policy=policy), action)
        assert not may(user(OWNER, statement("Allow", "*")), bucket(policy=policy), action)


def test_a_policy_that_cannot_be_read_denies():
    where = bucket(policy='{"Version": "2012-10-17"}', acl="r@all")
    for caller in (OWNER, OTHER, OPERATOR, ANONYMOUS_CALLER):
        assert not may(caller, where, "s3:ListBucket")


def test_an_identity_policy_that_cannot_be_read_denies():
    assert not may(user(OWNER, MAY_READ, "junk"), bucket(), "s3:GetObject", version())


RESTRICTED = PublicAccessBlock(restrict=True)


def test_a_public_policy_of_a_restricted_bucket_is_for_its_own_account():
    public = bucket(policy=allow("s3:ListBucket"), block=RESTRICTED)
    assert may(OWNER, public, "s3:ListBucket")
    assert may(user(OWNER), public, "s3:ListBucket")
    for caller in (OTHER, ANONYMOUS_CALLER, user(OTHER, statement("Allow", "*"))):
        assert not may(caller, public, "s3:ListBucket")
        assert may(caller, bucket(policy=allow("s3:ListBucket")), "s3:ListBucket")
    named = bucket(policy=allow("s3:ListBucket", {"AWS": OTHER.account_id}), block=RESTRICTED)
    assert may(OTHER, named, "s3:ListBucket")


@pytest.mark.parametrize(
    ("condition", "holds"),
    [
        ({"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}, True),
        ({"IpAddress": {"aws:SourceIp": "198.51.100.0/24"}}, False),
        ({"Bool": {"aws:SecureTransport": "true"}}, False),
        ({"StringEquals": {"s3:ExistingObjectTag/team": "red"}}, True),
        ({"StringEquals": {"s3:ExistingObjectTag/team": "blue"}}, False),
        ({"StringEquals": {"aws:ResourceAccount": "1" * 12}}, True),
    ],
)
def test_conditions_are_evaluated_on_request_and_object(condition, holds):
    where, tagged = bucket(policy=allow("s3:GetObject", Condition=condition)), version(team="red")
    assert may(ANONYMOUS_CALLER, where, "s3:GetObject", tagged) is holds
    closed = bucket(policy=deny("s3:GetObject", Condition=condition))
    assert may(OWNER, closed, "s3:GetObject", tagged) is not holds


def test_missing_object_is_revealed_within_listable_prefix():
    def where(prefix):
        return bucket(policy=allow("s3:ListBucket", Condition={"StringLike": {"s3:prefix": prefix}}))

    assert may(ANONYMOUS_CALLER, where("ke*"), "s3:GetObject", None)
    assert not may(ANONYMOUS_CALLER, where("other*"), "s3:GetObject", None)


def test_write_with_acl_requires_acl_permission():
    where = bucket(BUCKET_OWNER_ENFORCED, policy=allow("s3:PutObject"))
    assert may(ANONYMOUS_CALLER, where, "s3:PutObject")
    joe = user(OWNER, statement("Allow", "s3:PutObject"))
    assert may(joe, where, "s3:PutObject")
    assert not may(joe, where, "s3:PutObject", x_amz_acl="public-read")
    assert not may(joe, where, "s3:PutObject", x_amz_grant_read="id=x")


def test_bucket_tags_are_evaluated_when_owner_enables_them():
    condition = {"StringEquals": {"aws:ResourceTag/team": "red"}}
    tagging = b"<Tagging><TagSet><Tag><Key>team</Key><Value>red</Value></Tag></TagSet></Tagging>"
    joe = user(OWNER, statement("Allow", "s3:ListBucket", BUCKET_ARN, Condition=condition))
    on, off = (b"<AbacStatus><Status>%s</Status></AbacStatus>" % status for status in (b"Enabled", b"Disabled"))
    assert may(joe, bucket(tagging=tagging, abac=on), "s3:ListBucket")
    assert not may(joe, bucket(tagging=tagging, abac=off), "s3:ListBucket")
    assert not may(joe, bucket(tagging=tagging), "s3:ListBucket")
    assert not may(joe, bucket(abac=on), "s3:ListBucket")


def test_simulated_write_is_a_creation():
    joe = user(OWNER, statement("Allow", "s3:PutObject", Condition={"Bool": {"s3:ObjectCreationOperation": "true"}}))
    where = bucket()
    assert Authorizer(OneBucket(where), AccountDirectory(Accounts())).is_allowed(call(joe), where, "s3:PutObject", b"k")
