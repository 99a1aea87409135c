"""Access control lists, object ownership and the public access block.

A grantee is the canonical id of an account, or one of the groups below, whose names start with "@" and so differ from
every canonical id.

https://docs.aws.amazon.com/AmazonS3/latest/userguide/acl-overview.html
"""

from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Final, NamedTuple
from xml.etree.ElementTree import Element

from app.core import limits
from app.core.errors import S3Error
from app.core.model import Bucket, Upload, Version
from app.core.s3 import xml
from app.core.s3.xml import Writer

ALL_USERS: Final = "@all"
AUTHENTICATED_USERS: Final = "@authenticated"
LOG_DELIVERY: Final = "@logs"
PUBLIC: Final = (ALL_USERS, AUTHENTICATED_USERS)
GROUP_OF_URI: Final[Mapping[str, str]] = {
    "http://acs.amazonaws.com/groups/global/AllUsers": ALL_USERS,
    "http://acs.amazonaws.com/groups/global/AuthenticatedUsers": AUTHENTICATED_USERS,
    "http://acs.amazonaws.com/groups/s3/LogDelivery": LOG_DELIVERY,
}
URI_OF_GROUP: Final[Mapping[str, str]] = {group: uri for uri, group in GROUP_OF_URI.items()}

READ: Final = "READ"
WRITE: Final = "WRITE"
READ_ACP: Final = "READ_ACP"
WRITE_ACP: Final = "WRITE_ACP"
FULL_CONTROL: Final = "FULL_CONTROL"
_LETTERS: Final[Mapping[str, str]] = {READ: "r", WRITE: "w", READ_ACP: "R", WRITE_ACP: "W", FULL_CONTROL: "F"}
_PERMISSIONS: Final[Mapping[str, str]] = {letter: permission for permission, letter in _LETTERS.items()}
PERMISSIONS: Final = tuple(_LETTERS)

_NOBODY: Final = "-"

ANONYMOUS_OWNER: Final = "65a011a29cdf8ec533ec3d1ccaae921c"
"""The canonical id that S3 returns as the owner of objects written anonymously."""


class Grant(NamedTuple):
    """A permission and the grantee who has it."""

    grantee: str
    permission: str


def encode(grants: Iterable[Grant], owner: str) -> str:
    """The stored text form: "" for full control of `owner` alone, else `F<id>,r@all` with groups first and no
    duplicates."""
    ordered = sorted(dict.fromkeys(grants), key=lambda grant: not grant.grantee.startswith("@"))
    if ordered == [Grant(owner, FULL_CONTROL)]:
        return ""
    return ",".join(_LETTERS[grant.permission] + grant.grantee for grant in ordered) or _NOBODY


@lru_cache(limits.DOCUMENTS_PARSED_MAX)
def decode(text: str, owner: str) -> tuple[Grant, ...]:
    """The grants in a stored text form. Unreadable text grants nothing."""
    if not text:
        return (Grant(owner, FULL_CONTROL),)
    if text == _NOBODY:
        return ()
    try:
        return tuple(Grant(grant[1:], _PERMISSIONS[grant[0]]) for grant in text.split(","))
    except (KeyError, IndexError):
        return ()


class AclCaller(NamedTuple):
    """The caller. `canonical_id`: "" for an anonymous one. `public`: whether grants to everybody count."""

    canonical_id: str
    public: bool = True


def is_granted(grants: Iterable[Grant], permission: str, caller: AclCaller) -> bool:
    """Whether any of `grants` gives the caller the permission."""
    for grantee, granted in grants:
        if granted in (permission, FULL_CONTROL):
            if grantee == ALL_USERS:
                if caller.public:
                    return True
            elif caller.canonical_id and (
                grantee == caller.canonical_id or (grantee == AUTHENTICATED_USERS and caller.public)
            ):
                return True
    return False


def without_public_grants(text: str, owner: str) -> str:
    """A stored ACL as BlockPublicAcls would accept it."""
    return encode((grant for grant in decode(text, owner) if grant.grantee not in PUBLIC), owner)


def is_public_acl(grants: Iterable[Grant]) -> bool:
    """Whether everybody, or everybody with an account, has any permission.

    https://docs.aws.amazon.com/AmazonS3/latest/userguide/access-control-block-public-access.html
    """
    return any(grant.grantee in PUBLIC for grant in grants)


_CANNED: Final[Mapping[str, tuple[Grant, ...]]] = {
    "private": (),
    "public-read": (Grant(ALL_USERS, READ),),
    "public-read-write": (Grant(ALL_USERS, READ), Grant(ALL_USERS, WRITE)),
    "authenticated-read": (Grant(AUTHENTICATED_USERS, READ),),
    # For EC2 to read AMI bundles. There is no such service here.
    "aws-exec-read": (),
    "log-delivery-write": (Grant(LOG_DELIVERY, WRITE), Grant(LOG_DELIVERY, READ_ACP)),
    "bucket-owner-read": (),
    "bucket-owner-full-control": (),
}
CANNED: Final = frozenset(_CANNED)
_TO_BUCKET_OWNER: Final = {"bucket-owner-read": READ, "bucket-owner-full-control": FULL_CONTROL}


def canned_grants(name: str, owner: str, bucket_owner: str = "") -> tuple[Grant, ...]:
    """The grants of a canned ACL. `bucket_owner`: for an object's ACL; "" for a bucket's, where the two canned ACLs
    for bucket owners add nothing.

    https://docs.aws.amazon.com/AmazonS3/latest/userguide/acl-overview.html#canned-acl
    """
    grants = (*_CANNED[name], Grant(owner, FULL_CONTROL))
    if name in _TO_BUCKET_OWNER and bucket_owner and bucket_owner != owner:
        grants = (*grants, Grant(bucket_owner, _TO_BUCKET_OWNER[name]))
    return grants


BUCKET_PERMISSION: Final[Mapping[str, str]] = {
    "s3:ListBucket": READ,
    "s3:ListBucketVersions": READ,
    "s3:ListBucketMultipartUploads": READ,
    "s3:PutObject": WRITE,
    "s3:DeleteObject": WRITE,
    "s3:AbortMultipartUpload": WRITE,
    "s3:ListMultipartUploadParts": WRITE,
    "s3:GetBucketAcl": READ_ACP,
    "s3:PutBucketAcl": WRITE_ACP,
}
"""Action -> the permission in the bucket's ACL that allows it. WRITE includes everything a multipart upload needs."""

OBJECT_PERMISSION: Final[Mapping[str, str]] = {
    "s3:GetObject": READ,
    "s3:GetObjectVersion": READ,
    "s3:GetObjectAttributes": READ,
    "s3:GetObjectVersionAttributes": READ,
    "s3:ListObjectAnnotations": READ,
    "s3:GetObjectAcl": READ_ACP,
    "s3:GetObjectVersionAcl": READ_ACP,
    "s3:PutObjectAcl": WRITE_ACP,
    "s3:PutObjectVersionAcl": WRITE_ACP,
}
"""Action -> the permission in the object's ACL that allows it, whatever the bucket's ACL says."""


# ACLs in request headers: a canned one, or single grants.

_GRANTS: Final[Mapping[str, str]] = {
    "x-amz-grant-read": READ,
    "x-amz-grant-write": WRITE,
    "x-amz-grant-read-acp": READ_ACP,
    "x-amz-grant-write-acp": WRITE_ACP,
    "x-amz-grant-full-control": FULL_CONTROL,
}
HEADERS: Final = frozenset({"x-amz-acl", *_GRANTS})
"""Every header that sets an ACL."""
_KINDS: Final = {"id": "id", "uri": "uri", "emailaddress": "email"}


class RequestedGrant(NamedTuple):
    """An ACL grant whose grantee is not resolved yet.

    `kind`: id (canonical id), uri (a group) or email. `value`: as the client sent it.
    """

    kind: str
    value: str
    permission: str


class AclRequest(NamedTuple):
    """A requested ACL: either `canned`, or the grants in `asked`. `owner`: the Owner in a document, "" without one."""

    canned: str = ""
    asked: tuple[RequestedGrant, ...] = ()
    owner: str = ""


def parse_acl_headers(headers: Mapping[str, str]) -> AclRequest | None:
    """The ACL in a request's headers, None without one. Raises InvalidArgument, InvalidRequest (canned and single
    grants)."""
    if HEADERS.isdisjoint(headers):
        return None
    canned = headers.get("x-amz-acl", "")
    asked = tuple(grant for name in _GRANTS if name in headers for grant in _parse_grant_header(name, headers[name]))
    if "x-amz-acl" not in headers:
        return AclRequest(asked=check_grant_count(asked))
    if asked:
        raise S3Error("InvalidRequest", "Specifying both Canned ACLs and Header Grants is not allowed")
    if canned not in CANNED:
        fields = {"ArgumentName": "x-amz-acl", "ArgumentValue": canned[:128]}
        raise S3Error("InvalidArgument", fields=fields)
    return AclRequest(canned)


def check_grant_count(asked: tuple[RequestedGrant, ...]) -> tuple[RequestedGrant, ...]:
    """The grants themselves. Raises InvalidRequest for more than an ACL can hold."""
    if len(asked) > limits.ACL_GRANTS_MAX:
        raise S3Error("InvalidRequest", f"An access control list holds at most {limits.ACL_GRANTS_MAX} grants.")
    return asked


def _parse_grant_header(name: str, value: str) -> list[RequestedGrant]:
    """The grants in `id="…", uri=…, emailAddress="…"`."""
    found = []
    for item in value.split(","):
        kind, equals, grantee = item.strip().partition("=")
        grantee = grantee.strip().removeprefix('"').removesuffix('"')
        known = _KINDS.get(kind.strip().lower())
        if not equals or known is None or not grantee:
            fields = {"ArgumentName": name, "ArgumentValue": value[:128]}
            raise S3Error("InvalidArgument", "Argument format not recognized", fields=fields)
        found.append(RequestedGrant(known, grantee, _GRANTS[name]))
    return found


# ACLs as AccessControlPolicy documents.

_XSI: Final = "http://www.w3.org/2001/XMLSchema-instance"
_ACCOUNT: Final = frozenset({"ID", "DisplayName"})
_GRANTEES: Final = {
    "CanonicalUser": ("id", "ID", _ACCOUNT),
    "Group": ("uri", "URI", frozenset({"URI"})),
    "AmazonCustomerByEmail": ("email", "EmailAddress", frozenset({"EmailAddress", "DisplayName"})),
}
"""xsi:type of a grantee -> the kind of a RequestedGrant, the element with its id, every allowed element."""


def parse_acl_document(document: bytes) -> AclRequest:
    """The ACL in an AccessControlPolicy document. Raises MalformedACLError, InvalidRequest (too many grants)."""
    try:
        return _parse_acl_root(xml.parse_xml(document, "AccessControlPolicy"))
    except S3Error as error:
        if error.code != "MalformedXML":
            raise
        raise S3Error("MalformedACLError", reason=error.reason) from None


def _parse_acl_root(root: Element) -> AclRequest:
    parts = {xml.local_name(child): child for child in root}
    if len(parts) != len(root) or not parts.keys() <= {"Owner", "AccessControlList"} or "Owner" not in parts:
        raise S3Error("MalformedACLError", reason="Owner or AccessControlList is missing or repeated")
    owner = xml.child_texts(parts["Owner"], _ACCOUNT).get("ID", "").strip()
    found = tuple(_grant(child) for child in parts.get("AccessControlList", ()))
    return AclRequest(asked=check_grant_count(found), owner=owner)


def _grant(element: Element) -> RequestedGrant:
    parts = {xml.local_name(child): child for child in element}
    if xml.local_name(element) != "Grant" or len(element) != 2 or parts.keys() != {"Grantee", "Permission"}:
        raise S3Error("MalformedACLError", reason="a Grant needs one Grantee and one Permission")
    permission = (parts["Permission"].text or "").strip()
    known = _GRANTEES.get(parts["Grantee"].get(f"{{{_XSI}}}type", ""))
    if permission not in PERMISSIONS or known is None or len(parts["Permission"]):
        raise S3Error("MalformedACLError", reason="unknown permission or type of grantee")
    kind, tag, allowed = known
    value = xml.child_texts(parts["Grantee"], allowed).get(tag, "").strip()
    if not value:
        raise S3Error("MalformedACLError", reason="a grantee without an id")
    return RequestedGrant(kind, value, permission)


def write_acl_document(owner: str, grants: Iterable[Grant], name_of: Callable[[str], str]) -> bytes:
    """The AccessControlPolicy document of an ACL. `name_of`: display name by canonical id, "" to omit it."""
    writer = Writer("AccessControlPolicy")
    writer.open("Owner")
    _write_account(writer, owner, name_of)
    writer.close("Owner")
    writer.open("AccessControlList")
    for grantee, permission in grants:
        writer.open("Grant")
        uri = URI_OF_GROUP.get(grantee)
        writer.raw(f'<Grantee xmlns:xsi="{_XSI}" xsi:type="{"Group" if uri else "CanonicalUser"}">')
        if uri:
            writer.text("URI", uri)
        else:
            _write_account(writer, grantee, name_of)
        writer.close("Grantee")
        writer.text("Permission", permission)
        writer.close("Grant")
    writer.close("AccessControlList")
    return writer.document()


def _write_account(writer: Writer, canonical_id: str, name_of: Callable[[str], str]) -> None:
    writer.text("ID", canonical_id)
    name = name_of(canonical_id)
    if name:
        writer.text("DisplayName", name)


# A bucket's object ownership and public access block.

POLICY_CONFIG: Final = "policy"
ORIGINAL_POLICY_CONFIG: Final = "policy-original"
"""The client's text of a policy that is stored translated, after the digest of the translation."""
ACL_CONFIG: Final = "acl"
OWNERSHIP_CONFIG: Final = "ownershipControls"
PUBLIC_ACCESS_BLOCK_CONFIG: Final = "publicAccessBlock"

BUCKET_OWNER_ENFORCED: Final = "BucketOwnerEnforced"
BUCKET_OWNER_PREFERRED: Final = "BucketOwnerPreferred"
OBJECT_WRITER: Final = "ObjectWriter"
OWNERSHIPS: Final = (BUCKET_OWNER_ENFORCED, BUCKET_OWNER_PREFERRED, OBJECT_WRITER)


class PublicAccessBlock(NamedTuple):
    """The four switches of S3 Block Public Access.

    `acls`: refuse new public ACLs. `ignore_acls`: ignore public grants. `policy`: refuse a new public policy.
    `restrict`: a public policy gives access to the bucket owner's account only.
    """

    acls: bool = False
    ignore_acls: bool = False
    policy: bool = False
    restrict: bool = False


BLOCK_NOTHING: Final = PublicAccessBlock()
BLOCK_EVERYTHING: Final = PublicAccessBlock(True, True, True, True)
_TAGS: Final = ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets")


def public_access_error(what: str, switch: str, advice: str = "") -> S3Error:
    """The refusal of public `what` (ACLs or policies). It names the switch, so that the caller can find it."""
    message = f"Public {what} are prevented by the {switch} setting in S3 Block Public Access. {advice}"
    return S3Error("AccessDenied", message.rstrip())


def ownership_document(ownership: str) -> bytes:
    """The canonical OwnershipControls document."""
    writer = Writer("OwnershipControls")
    writer.open("Rule")
    writer.text("ObjectOwnership", ownership)
    writer.close("Rule")
    return writer.document()


_OWNERSHIPS: Final = {ownership_document(ownership): ownership for ownership in OWNERSHIPS}


def parse_ownership(document: bytes) -> str:
    """The object ownership in an OwnershipControls document. Raises MalformedXML."""
    rules = list(xml.parse_xml(document, "OwnershipControls"))
    if len(rules) != 1 or xml.local_name(rules[0]) != "Rule":
        raise S3Error("MalformedXML", reason="OwnershipControls needs exactly one Rule")
    ownership = xml.child_texts(rules[0], frozenset({"ObjectOwnership"})).get("ObjectOwnership", "").strip()
    return check_ownership(ownership)


def check_ownership(text: str) -> str:
    """The text itself. Raises MalformedXML unless it is one of OWNERSHIPS."""
    if text not in OWNERSHIPS:
        raise S3Error("MalformedXML", reason="unknown object ownership")
    return text


def ownership_of(bucket: Bucket) -> str:
    """The object ownership in force. An unreadable document means BucketOwnerEnforced, the strictest."""
    document = bucket.configs.get(OWNERSHIP_CONFIG)
    return OBJECT_WRITER if document is None else _OWNERSHIPS.get(document, BUCKET_OWNER_ENFORCED)


def public_access_block_document(block: PublicAccessBlock) -> bytes:
    """The canonical PublicAccessBlockConfiguration document."""
    writer = Writer("PublicAccessBlockConfiguration")
    for tag, value in zip(_TAGS, block, strict=True):
        writer.flag(tag, value)
    return writer.document()


def parse_public_access_block(document: bytes) -> PublicAccessBlock:
    """The switches in a PublicAccessBlockConfiguration document; missing ones are off. Raises MalformedXML."""
    root = xml.parse_xml(document, "PublicAccessBlockConfiguration")
    texts = xml.child_texts(root, frozenset(_TAGS))
    return PublicAccessBlock(*(xml.parse_flag(texts.get(tag)) for tag in _TAGS))


@lru_cache(64)
def _block(document: bytes) -> PublicAccessBlock:
    try:
        return parse_public_access_block(document)
    except S3Error:
        return BLOCK_EVERYTHING


def public_access_block_of(bucket: Bucket) -> PublicAccessBlock:
    """The switches in force. An unreadable document means all four."""
    document = bucket.configs.get(PUBLIC_ACCESS_BLOCK_CONFIG)
    return BLOCK_NOTHING if document is None else _block(document)


def acl_text_of(bucket: Bucket) -> str:
    """The bucket's own ACL in the stored text form."""
    return bucket.configs.get(ACL_CONFIG, b"").decode("ascii", "replace")


def effective_grants(bucket: Bucket, version: Version | None = None) -> frozenset[Grant]:
    """The grants of a version, or of the bucket itself, that give access to anyone but the owners."""
    text, owner = (acl_text_of(bucket), bucket.owner) if version is None else (version.attributes.acl, version.owner)
    if not text or ownership_of(bucket) == BUCKET_OWNER_ENFORCED:
        return frozenset()
    ignored = {owner, bucket.owner, *(PUBLIC if public_access_block_of(bucket).ignore_acls else ())}
    return frozenset(grant for grant in decode(text, owner) if grant.grantee not in ignored)


def grants_of(stored: Version | Upload, bucket: Bucket) -> tuple[Grant, ...]:
    """The grants of a version or an upload in its bucket; none for a private one, or where ACLs are disabled."""
    if not stored.attributes.acl or ownership_of(bucket) == BUCKET_OWNER_ENFORCED:
        return ()
    return decode(stored.attributes.acl, stored.owner)


def requested_grant(grant: Grant) -> RequestedGrant:
    """A stored grant as a request would state it."""
    uri = URI_OF_GROUP.get(grant.grantee)
    return RequestedGrant("id" if uri is None else "uri", uri or grant.grantee, grant.permission)
