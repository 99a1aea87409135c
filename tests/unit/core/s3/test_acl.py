"""Access control lists, object ownership and public access blocks as values and as documents."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from app.core.errors import S3Error
from app.core.model import Bucket
from app.core.s3 import acl
from app.core.s3.acl import FULL_CONTROL, PERMISSIONS, READ, READ_ACP, WRITE, AclCaller, Grant

OWNER, OTHER = "a" * 64, "b" * 64
XSI = 'xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"'


def test_the_owner_alone_is_the_empty_text():
    assert acl.encode([Grant(OWNER, FULL_CONTROL)], OWNER) == ""
    assert acl.decode("", OWNER) == (Grant(OWNER, FULL_CONTROL),)


def test_a_list_that_grants_nothing_is_not_the_owners():
    assert acl.decode(acl.encode([], OWNER), OWNER) == ()


@given(st.lists(st.builds(Grant, st.sampled_from([OWNER, OTHER, *acl.URI_OF_GROUP]), st.sampled_from(PERMISSIONS))))
def test_acl_round_trips_with_groups_first(given):
    found = acl.decode(acl.encode(given, OWNER), OWNER)
    assert set(found) == set(given)
    assert len(found) == len(set(given))
    groups = [grant.grantee.startswith("@") for grant in found]
    assert groups == sorted(groups, reverse=True)


@given(st.text(max_size=40))
def test_a_text_that_is_none_grants_nothing(text):
    for grantee, permission in acl.decode(text, OWNER):
        assert permission in PERMISSIONS
        assert text == "" or permission == acl._PERMISSIONS[text[text.index(grantee) - 1]] or grantee == ""


@pytest.mark.parametrize(
    ("canned", "everybody", "known", "other"),
    [
        ("private", "", "", ""),
        ("public-read", "r", "r", "r"),
        ("public-read-write", "rw", "rw", "rw"),
        ("authenticated-read", "", "r", "r"),
        ("aws-exec-read", "", "", ""),
        ("bucket-owner-read", "", "", "r"),
        ("bucket-owner-full-control", "", "", "rwa"),
        ("log-delivery-write", "", "", ""),
    ],
)
def test_canned_acl_expands_to_its_grants(canned, everybody, known, other):
    found = acl.canned_grants(canned, OWNER, OTHER)
    letters = {"r": READ, "w": WRITE, "a": READ_ACP}

    def of(canonical_id):
        may = (letter for letter, permission in letters.items())
        return "".join(one for one in may if acl.is_granted(found, letters[one], AclCaller(canonical_id)))

    assert (of(""), of("c" * 64), of(OTHER)) == (everybody, known, other)
    assert of(OWNER) == "rwa"


def test_ignored_public_grants_leave_personal_ones():
    found = (Grant(acl.ALL_USERS, READ), Grant(acl.AUTHENTICATED_USERS, READ), Grant(OTHER, READ_ACP))
    assert not acl.is_granted(found, READ, AclCaller(OTHER, public=False))
    assert acl.is_granted(found, READ_ACP, AclCaller(OTHER, public=False))


def test_anonymous_caller_does_not_match_empty_account_grant():
    assert not acl.is_granted((Grant("", FULL_CONTROL),), READ, AclCaller(""))


def test_absent_headers_request_nothing():
    assert acl.parse_acl_headers({"content-type": "text/plain", "x-amz-meta-acl": "x"}) is None


def test_grant_headers_are_read_with_and_without_quotes():
    found = acl.parse_acl_headers({"x-amz-grant-read": f'id="{OWNER}", uri=http://x/y,emailAddress="a@b.c"'})
    assert found is not None
    assert [one[:2] for one in found.asked] == [("id", OWNER), ("uri", "http://x/y"), ("email", "a@b.c")]
    assert {one.permission for one in found.asked} == {READ}


@pytest.mark.parametrize(
    ("headers", "code"),
    [
        ({"x-amz-acl": "public"}, "InvalidArgument"),
        ({"x-amz-acl": ""}, "InvalidArgument"),
        ({"x-amz-acl": "private", "x-amz-grant-read": "id=x"}, "InvalidRequest"),
        ({"x-amz-grant-read": "x"}, "InvalidArgument"),
        ({"x-amz-grant-read": "name=x"}, "InvalidArgument"),
        ({"x-amz-grant-read": "id="}, "InvalidArgument"),
        ({"x-amz-grant-read": ""}, "InvalidArgument"),
        ({"x-amz-grant-read": ",".join(f"id={n}" for n in range(101))}, "InvalidRequest"),
    ],
)
def test_invalid_headers_are_rejected(headers, code):
    with pytest.raises(S3Error) as error:
        acl.parse_acl_headers(headers)
    assert error.value.code == code


def test_document_round_trips_unchanged():
    found = (Grant(acl.ALL_USERS, READ), Grant(OTHER, WRITE), Grant(OWNER, FULL_CONTROL))
    text = acl.write_acl_document(OWNER, found, lambda canonical_id: "<name>")
    assert b"&lt;name&gt;" in text
    asked = acl.parse_acl_document(text)
    assert asked.owner == OWNER
    assert [one.permission for one in asked.asked] == [READ, WRITE, FULL_CONTROL]
    assert [one.kind for one in asked.asked] == ["uri", "id", "id"]


GRANT = f'<Grant><Grantee {XSI} xsi:type="CanonicalUser"><ID>x</ID></Grantee><Permission>READ</Permission></Grant>'
OWNED = "<Owner><ID>x</ID></Owner>"


@pytest.mark.parametrize(
    "inner",
    [
        "",
        "<AccessControlList/>",
        OWNED + OWNED,
        OWNED + "<Other/>",
        OWNED + "<AccessControlList><Other/></AccessControlList>",
        OWNED + f"<AccessControlList>{GRANT.replace('READ', 'LIST')}</AccessControlList>",
        OWNED + f"<AccessControlList>{GRANT.replace('CanonicalUser', 'Anybody')}</AccessControlList>",
        OWNED + f"<AccessControlList>{GRANT.replace('<ID>x</ID>', '<URI>x</URI>')}</AccessControlList>",
        OWNED + f"<AccessControlList>{GRANT.replace('<ID>x</ID>', '')}</AccessControlList>",
        OWNED + f"<AccessControlList>{GRANT.replace('<Permission>READ</Permission>', '')}</AccessControlList>",
        OWNED + "<AccessControlList><Grant/></AccessControlList>",
    ],
)
def test_a_document_with_anything_unknown_is_malformed(inner):
    with pytest.raises(S3Error) as error:
        acl.parse_acl_document(f"<AccessControlPolicy>{inner}</AccessControlPolicy>".encode())
    assert error.value.code == "MalformedACLError"


PIECES = [
    "<AccessControlPolicy>",
    "</AccessControlPolicy>",
    OWNED,
    "<AccessControlList>",
    "</AccessControlList>",
    GRANT,
]
PIECES += ["<Rule>", "</Rule>", "<OwnershipControls>", "</OwnershipControls>", "<ObjectOwnership>x</ObjectOwnership>"]
PIECES += [
    "<PublicAccessBlockConfiguration>",
    "</PublicAccessBlockConfiguration>",
    "<BlockPublicAcls>true",
    "<!DOCTYPE x>",
]


@given(st.lists(st.sampled_from(PIECES) | st.text(max_size=8), max_size=12).map("".join) | st.binary(max_size=60))
def test_no_document_is_a_bug(text):
    document = text if isinstance(text, bytes) else text.encode("utf-8", "replace")
    for parse in (acl.parse_acl_document, acl.parse_ownership, acl.parse_public_access_block):
        with suppress(S3Error):
            parse(document)


def bucket(**configs):
    return Bucket(b"", "bucket", OWNER, 0, configs=configs)


def test_without_ownership_controls_the_writer_owns_and_unreadable_ones_close():
    assert acl.ownership_of(bucket()) == acl.OBJECT_WRITER
    for ownership in acl.OWNERSHIPS:
        document = acl.ownership_document(ownership)
        assert acl.parse_ownership(document) == ownership
        assert acl.ownership_of(bucket(ownershipControls=document)) == ownership
    assert acl.ownership_of(bucket(ownershipControls=b"<junk/>")) == acl.BUCKET_OWNER_ENFORCED


def test_without_a_block_nothing_is_blocked_and_an_unreadable_one_closes():
    assert acl.public_access_block_of(bucket()) == acl.BLOCK_NOTHING
    one = acl.PublicAccessBlock(policy=True)
    assert acl.public_access_block_of(bucket(publicAccessBlock=acl.public_access_block_document(one))) == one
    assert acl.public_access_block_of(bucket(publicAccessBlock=b"<junk/>")) == acl.BLOCK_EVERYTHING
