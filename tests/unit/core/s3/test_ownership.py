"""Whose a new object is, and which list it may ask for, by the bucket's ownership setting."""

import pytest

from app.core.errors import S3Error
from app.core.s3.acl import BUCKET_OWNER_ENFORCED, BUCKET_OWNER_PREFERRED, OBJECT_WRITER, parse_acl_headers
from app.services.auth.acls import AclResolver
from app.services.auth.authentication import AccountDirectory
from tests.support.identity.authorization import OTHER, OWNER, Accounts, bucket, call

OWNERSHIP = AclResolver(AccountDirectory(Accounts()))


def asked(caller, ownership, canned):
    """(owner, list) of an object written with a canned list, or the code it is refused with."""
    try:
        return OWNERSHIP.owner_and_acl(call(caller), bucket(ownership), parse_acl_headers({"x-amz-acl": canned}))
    except S3Error as error:
        return error.code


@pytest.mark.parametrize("canned", ["private", "bucket-owner-full-control"])
def test_redundant_acl_is_accepted_when_acls_are_disabled(canned):
    assert asked(OWNER, BUCKET_OWNER_ENFORCED, canned) == (OWNER.canonical_id, "")


@pytest.mark.parametrize(("caller", "canned"), [(OTHER, "private"), (OTHER, "public-read"), (OWNER, "public-read")])
def test_any_other_is_refused_there(caller, canned):
    assert asked(caller, BUCKET_OWNER_ENFORCED, canned) == "AccessControlListNotSupported"


def test_preferred_bucket_owner_owns_objects_written_with_full_control():
    assert asked(OTHER, BUCKET_OWNER_PREFERRED, "bucket-owner-full-control") == (OWNER.canonical_id, "")
    assert asked(OTHER, BUCKET_OWNER_PREFERRED, "private")[0] == OTHER.canonical_id
    assert asked(OTHER, OBJECT_WRITER, "bucket-owner-full-control")[0] == OTHER.canonical_id
