"""Whose a new object is, and which list it may ask for, by the bucket's ownership setting."""

import pytest

from app.core.errors import S3Error
from app.core.s3.acl import BUCKET_OWNER_ENFORCED, BUCKET_OWNER_PREFERRED, OBJECT_WRITER, parse_acl_headers
from app.services.auth.acls import AclResolver
from app.services.auth.authentication import AccountDirectory
from tests.support.authorization import OTHER, OWNER, Accounts, bucket, call

OWNERSHIP = AclResolver(AccountDirectory(Accounts()))


def asked(caller, ownership, canned):
    """(owner, list) of an object written with a canned list, or the code it is refused with."""
    try:
        return OWNERSHIP.owner_and_acl(call(caller), bucket(ownership), parse_acl_headers({"x-amz-acl": canned}))
    except S3Error as error:
        return error.code


@pytest.mark.parametrize("canned", ["private", "bucket-owner-full-control"])
def test_a_list_that_says_what_is_true_anyway_is_taken_where_lists_do_not_count(canned):
    assert asked(OWNER, BUCKET_OWNER_ENFORCED, canned) == (OWNER.canonical_id, "")


@pytest.mark.parametrize(("caller", "canned"), [(OTHER, "private"), (OTHER, "public-read"), (OWNER, "public-read")])
def test_any_other_is_refused_there(caller, canned):
    assert asked(caller, BUCKET_OWNER_ENFORCED, canned) == "AccessControlListNotSupported"


def test_what_another_account_writes_is_the_bucket_owners_where_he_is_preferred_and_given_it():
    assert asked(OTHER, BUCKET_OWNER_PREFERRED, "bucket-owner-full-control") == (OWNER.canonical_id, "")
    assert asked(OTHER, BUCKET_OWNER_PREFERRED, "private")[0] == OTHER.canonical_id
    assert asked(OTHER, OBJECT_WRITER, "bucket-owner-full-control")[0] == OTHER.canonical_id
