"""Describes an object by the headers of the PUT that would create it, which is what policy conditions refer to."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from app.core.model import NO_LOCK, Attributes, Bucket, Version, iso_time
from app.core.s3 import acl, object_lock
from app.core.s3.encryption import BUCKET_KEY_HEADER, KMS_SCHEMES, encryption_headers
from app.core.s3.headers import STANDARD, TAGGING_HEADER, write_tagging_header

_REDIRECT: Final = "x-amz-website-redirect-location"
_ATTRIBUTE_HEADERS: Final = (
    "x-amz-acl",
    "x-amz-grant-",
    "x-amz-object-lock-",
    "x-amz-server-side-encryption",
    "x-amz-storage-class",
    _REDIRECT,
    TAGGING_HEADER,
)

_ACL: Final = "x-amz-acl"
_CLASS: Final = "x-amz-storage-class"
_SSE: Final = "x-amz-server-side-encryption"
_KMS_KEY: Final = f"{_SSE}-aws-kms-key-id"
_PUBLIC_ACLS: Final = {
    (acl.ALL_USERS, acl.WRITE): "public-read-write",
    (acl.ALL_USERS, acl.READ): "public-read",
    (acl.AUTHENTICATED_USERS, acl.READ): "authenticated-read",
}


def kept_headers(sent: Mapping[str, str], version: Version, bucket: Bucket) -> dict[str, str]:
    """The headers of a rename or an append, with the attributes that the object keeps in place of those that the
    client sent. A header that truthfully names a default stays, because a policy may require it."""
    attributes = replace(version.attributes, lock=NO_LOCK)
    headers = {name: value for name, value in sent.items() if not name.startswith(_ATTRIBUTE_HEADERS)}
    if _REDIRECT in attributes.headers:
        headers[_REDIRECT] = attributes.headers[_REDIRECT]
    grants = grants_of(version, bucket)
    is_owned = version.owner == bucket.owner or acl.ownership_of(bucket) == acl.BUCKET_OWNER_ENFORCED
    is_true = {
        (_CLASS, STANDARD): attributes.storage_class == STANDARD,
        (_ACL, "private"): not grants,
        (_ACL, "bucket-owner-full-control"): (is_owned and not grants)
        or set(grants) == set(acl.canned_grants("bucket-owner-full-control", version.owner, bucket.owner)),
    }
    headers |= {name: value for name, value in sent.items() if is_true.get((name, value))}
    return headers | write_headers(attributes, grants)


def part_headers(sent: Mapping[str, str], attributes: Attributes) -> dict[str, str]:
    """The headers of a part or a completion, with the tags, storage class and encryption of its upload.

    The KMS key stays as sent: a policy may name it by an alias, and the upload has only its ARN.
    """
    headers = {name: value for name, value in sent.items() if not name.startswith((_SSE, _CLASS, TAGGING_HEADER))}
    if sent.get(_CLASS) == STANDARD:
        headers[_CLASS] = STANDARD
    headers |= write_headers(replace(attributes, lock=NO_LOCK))
    if headers.pop(_KMS_KEY, None) and _KMS_KEY in sent:
        headers[_KMS_KEY] = sent[_KMS_KEY]
    return headers


def write_headers(attributes: Attributes, grants: tuple[acl.Grant, ...] = ()) -> dict[str, str]:
    """The headers of a PUT that requests these attributes."""
    headers = {name.lower(): value for name, value in encryption_headers(attributes.encryption, with_context=True)}
    if attributes.encryption is not None and attributes.encryption.scheme in KMS_SCHEMES:
        headers.setdefault(BUCKET_KEY_HEADER, "false")
    if attributes.tags:
        headers[TAGGING_HEADER] = write_tagging_header(attributes.tags)
    if attributes.storage_class != STANDARD:
        headers["x-amz-storage-class"] = attributes.storage_class
    if attributes.lock.mode:
        headers[object_lock.MODE_HEADER] = attributes.lock.mode
        headers[object_lock.RETAIN_UNTIL_HEADER] = iso_time(attributes.lock.until_ms)
    if attributes.lock.legal_hold:
        headers[object_lock.LEGAL_HOLD_HEADER] = "ON"
    if canned := next((name for grant, name in _PUBLIC_ACLS.items() if acl.Grant(*grant) in grants), ""):
        headers[_ACL] = canned
    for grant in map(requested_grant, grants):
        name = "x-amz-grant-" + grant.permission.lower().replace("_", "-")
        headers[name] = ", ".join(filter(None, (headers.get(name), f'{grant.kind}="{grant.value}"')))
    return headers


def grants_of(version: Version, bucket: Bucket) -> tuple[acl.Grant, ...]:
    """The grants of a version in its bucket; none for a private object, or where ACLs are disabled."""
    if not version.attributes.acl or acl.ownership_of(bucket) == acl.BUCKET_OWNER_ENFORCED:
        return ()
    return acl.decode(version.attributes.acl, version.owner)


def requested_grant(grant: acl.Grant) -> acl.RequestedGrant:
    """A stored grant as a request would state it."""
    uri = acl.URI_OF_GROUP.get(grant.grantee)
    return acl.RequestedGrant("id" if uri is None else "uri", uri or grant.grantee, grant.permission)
