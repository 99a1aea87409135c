"""The condition keys that belong to one action: its version, precondition, prefix, and the attributes that it writes.

Policies never read these from the request's headers or query. A request can send a header that its operation ignores,
and an operation can take a value from elsewhere: from a document, a copy's source, an upload, or a job. The code that
authorizes an action passes the keys, and builds them here from the same values with which it performs the action. A
key that is not passed has no value.

tests/unit/api/test_condition_keys.py lists the keys of each action of each operation.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import product
from typing import Final
from urllib.parse import quote

from app.core.model import NO_LOCK, Attributes, Bucket, ObjectLock, Upload, Version, VersionRef, iso_time
from app.core.policy.conditions import Spellings
from app.core.s3 import acl, encryption
from app.core.s3.acl import AclRequest, Grant
from app.core.s3.conditions import Precondition, ReadConditions, VersionCheck
from app.core.s3.headers import STANDARD, Tags, WriteOptions
from app.core.s3.versions import version_ref_text, version_text

ActionKeys = Mapping[str, tuple[str, ...]]
"""Values by canonical condition key."""
_Keys = dict[str, tuple[str, ...]]

VERSION_KEY: Final = "s3:versionid"
KMS_KEY: Final = f"s3:{encryption.KMS_KEY_ID_HEADER}"
RETAIN_UNTIL_KEY: Final = "s3:object-lock-retain-until-date"
ACL_KEYS: Final = frozenset(f"s3:{header}" for header in acl.HEADERS)

NO_KEYS: Final[ActionKeys] = {}
CREATION: Final[ActionKeys] = {"s3:objectcreationoperation": ("true",)}
"""Of a write that creates an object, and of the actions on tags that it needs. So a policy can allow tagged uploads
without allowing changes to the tags of existing objects."""
NO_CREATION: Final[ActionKeys] = {"s3:objectcreationoperation": ("false",)}
"""Of a request that begins or feeds a multipart upload, from which a policy cannot require a precondition.
https://docs.aws.amazon.com/AmazonS3/latest/userguide/conditional-writes-enforce.html"""

UNREAD_KEY: Final = "zapfs:unread"
UNREAD: Final[ActionKeys] = {UNREAD_KEY: ("true",)}
"""Of an action whose keys are in a document that has not been read. It is allowed if some document could be, so it must
be authorized again with its keys."""

_LOCK_MODE_KEY: Final = "s3:object-lock-mode"
_ACL: Final = "x-amz-acl"
_CLASS: Final = "x-amz-storage-class"
_REDIRECT: Final = "x-amz-website-redirect-location"
_CUSTOMER_ALGORITHM: Final = f"{encryption.CUSTOMER_KEY_PREFIX}algorithm"
_ENCRYPTION_HEADERS: Final = (encryption.SSE_HEADER, encryption.KMS_KEY_ID_HEADER, _CUSTOMER_ALGORITHM)
_OWNER_ONLY_ACLS: Final = ("private", "bucket-owner-full-control")
_PUBLIC_ACLS: Final = {
    Grant(acl.ALL_USERS, acl.WRITE): "public-read-write",
    Grant(acl.ALL_USERS, acl.READ): "public-read",
    Grant(acl.AUTHENTICATED_USERS, acl.READ): "authenticated-read",
}

KEY_FAMILIES: Final = frozenset(
    {
        *("aws:requesttag", "aws:tagkeys", "s3:requestobjecttag", "s3:requestobjecttagkeys"),
        *("s3:delimiter", "s3:max-keys", "s3:prefix", "s3:if-match", "s3:if-none-match", VERSION_KEY),
        *("s3:locationconstraint", "s3:x-amz-object-ownership", "s3:x-amz-copy-source", "s3:x-amz-metadata-directive"),
        *("s3:object-lock-legal-hold", _LOCK_MODE_KEY, RETAIN_UNTIL_KEY),
        *(f"s3:{header}" for header in (_CLASS, _REDIRECT, *_ENCRYPTION_HEADERS)),
        *ACL_KEYS,
        *CREATION,
    }
)
"""Every key that an action can have, without the name of a tag."""


# What an action addresses.


def version_keys(ref: VersionRef | None) -> ActionKeys:
    """Of an action on a named version. `ref`: None for the current one."""
    return NO_KEYS if ref is None else {VERSION_KEY: (version_ref_text(ref),)}


def with_own_id(keys: ActionKeys, version: Version | None) -> ActionKeys:
    """The keys with the id under which the named version is listed. A request can also name it in MinIO's form."""
    if version is None or VERSION_KEY not in keys:
        return keys
    return {**keys, VERSION_KEY: (version_text(version),)}


def listing_keys(prefix: str | None, delimiter: str | None = None, max_keys: int | None = None) -> ActionKeys:
    """None is a parameter that the listing does not state. An empty one is a value, as on AWS."""
    stated = {"s3:prefix": prefix, "s3:delimiter": delimiter, "s3:max-keys": max_keys}
    return {key: (str(value),) for key, value in stated.items() if value is not None}


def copy_source_keys(bucket: str, key: bytes, ref: VersionRef | None = None) -> ActionKeys:
    """Of both sides of a copy. A policy may write the source with or without a leading slash and percent-encoding."""
    path = f"{bucket}/{key.decode('utf-8', 'replace')}"
    query = "" if ref is None else f"?versionId={version_ref_text(ref)}"
    spellings = (f"{slash}{each}{query}" for slash, each in product(("", "/"), (path, quote(path))))
    return {"s3:x-amz-copy-source": Spellings(spellings)}


# Preconditions.


def precondition_keys(check: VersionCheck | None) -> ActionKeys:
    """Of a deletion. Only a Precondition has keys."""
    return entity_tag_keys(check) if isinstance(check, Precondition) else NO_KEYS


def entity_tag_keys(conditions: Precondition | ReadConditions) -> ActionKeys:
    """The values of If-Match and If-None-Match."""
    stated = {"s3:if-match": conditions.match, "s3:if-none-match": conditions.none_match}
    return {key: _entity_tags(header) for key, header in stated.items() if header is not None}


def write_precondition_keys(check: VersionCheck | None) -> ActionKeys:
    """Of a write that creates an object. Only `If-None-Match: *` and `If-Match: ETAG` protect an existing object, so
    no other value satisfies a policy that requires a precondition."""
    if not isinstance(check, Precondition):
        return CREATION
    stated = entity_tag_keys(check).items()
    return {**CREATION, **{key: tags for key, tags in stated if (tags == ("*",)) == (key == "s3:if-none-match")}}


def _entity_tags(header: str) -> tuple[str, ...]:
    if any(tag.strip() == "*" for tag in header.split(",")):
        return ("*",)
    unquoted = header.strip().removeprefix('"').removesuffix('"')
    return Spellings((header, f'"{unquoted}"', unquoted))


# What a request asks to write.


def write_keys(options: WriteOptions) -> ActionKeys:
    """The attributes that a request states for a new object. The bucket's defaults give no key a value."""
    keys = _stored_keys(options.attributes)
    if options.names_class:
        keys[f"s3:{_CLASS}"] = (options.attributes.storage_class,)
    if options.acl is not None:
        keys.update(acl_keys(options.acl))
    if options.lock != NO_LOCK:
        keys.update(lock_keys(options.lock))
    if options.encryption is not None:
        keys.update(encryption_keys(options.encryption.headers))
    return keys


def object_tag_keys(tags: Tags) -> ActionKeys:
    """Of the tags that an object gets."""
    named = {f"s3:requestobjecttag/{name}": (value,) for name, value in tags.items()}
    return {**named, "s3:requestobjecttagkeys": tuple(tags), **resource_tag_keys(tags)} if tags else NO_KEYS


def resource_tag_keys(tags: Tags) -> ActionKeys:
    """Of the tags that a bucket or an object gets."""
    named = {f"aws:requesttag/{name}": (value,) for name, value in tags.items()}
    return {**named, "aws:tagkeys": tuple(tags)} if tags else NO_KEYS


def lock_keys(lock: ObjectLock) -> ActionKeys:
    """The context derives s3:object-lock-remaining-retention-days from these."""
    keys: _Keys = {}
    if lock.mode:
        keys[_LOCK_MODE_KEY] = (lock.mode,)
        until = iso_time(lock.until_ms)
        keys[RETAIN_UNTIL_KEY] = Spellings((until, until.replace(".000Z", "Z")))
    if lock.legal_hold or lock.hold_off:
        keys["s3:object-lock-legal-hold"] = ("ON" if lock.legal_hold else "OFF",)
    return keys


def encryption_keys(headers: Mapping[str, str]) -> ActionKeys:
    """Of the headers of an EncryptionRequest. An empty key id asks for the default key, so it is no value."""
    return {f"s3:{name}": (headers[name],) for name in _ENCRYPTION_HEADERS if headers.get(name)}


def customer_key_keys(headers: Mapping[str, str], prefix: str) -> ActionKeys:
    """Of a read, which fails unless the object has the SSE-C key in the headers that begin with `prefix`."""
    algorithm = headers.get(f"{prefix}algorithm")
    return {f"s3:{_CUSTOMER_ALGORITHM}": (algorithm,)} if algorithm else NO_KEYS


def acl_keys(request: AclRequest | None) -> ActionKeys:
    """Of an ACL in headers or in a document."""
    if request is None:
        return NO_KEYS
    return {f"s3:{_ACL}": (request.canned,)} if request.canned else _grant_keys(request.asked)


def has_acl(keys: ActionKeys) -> bool:
    """Whether the keys describe an ACL. An implied one grants nothing, and does not count."""
    return bool(keys) and any(keys.get(key) for key in ACL_KEYS)


def without_ignored_acl(keys: ActionKeys) -> ActionKeys:
    """For a write whose ACL is accepted without effect: only a canned ACL that holds anyway remains."""
    true = [(name,) for name in _OWNER_ONLY_ACLS]
    return {key: values for key, values in keys.items() if key not in ACL_KEYS or values in true}


def _grant_keys(grants: Collection[acl.RequestedGrant]) -> ActionKeys:
    keys: _Keys = {}
    for permission in {grant.permission for grant in grants}:
        grantees = [
            ("emailAddress" if grant.kind == "email" else grant.kind, grant.value)
            for grant in grants
            if grant.permission == permission
        ]
        keys[f"s3:x-amz-grant-{permission.lower().replace('_', '-')}"] = Spellings(
            separator.join(f"{kind}={mark}{name}{mark}" for kind, name in grantees)
            for mark, separator in product(('"', ""), (", ", ","))
        )
    return keys


# What a write takes from a stored object or an upload.


def attribute_keys(attributes: Attributes, grants: Iterable[Grant] = ()) -> ActionKeys:
    """The keys of the PUT that would request these attributes."""
    keys = _stored_keys(attributes)
    keys.update(lock_keys(attributes.lock._replace(hold_off=False)))
    keys.update(encryption_keys(encryption.request_headers(attributes.encryption)))
    grants = tuple(grants)
    if canned := next((name for grant, name in _PUBLIC_ACLS.items() if grant in grants), ""):
        keys[f"s3:{_ACL}"] = (canned,)
    keys.update(_grant_keys([acl.requested_grant(grant) for grant in grants]))
    return keys


def kept_keys(version: Version, bucket: Bucket) -> ActionKeys:
    """Of a rename or an append: the attributes that the object keeps."""
    grants = acl.grants_of(version, bucket)
    kept = attribute_keys(replace(version.attributes, lock=NO_LOCK), grants)
    return {**_true_defaults(version.attributes, version.owner, grants, bucket), **kept}


def upload_keys(upload: Upload, bucket: Bucket) -> ActionKeys:
    """Of a part or a completion: the attributes of its upload. Its retention and KMS key may be defaults."""
    grants = acl.grants_of(upload, bucket)
    canned = _equivalent_canned_acl(grants, upload.owner, bucket)
    keys = dict(attribute_keys(upload.attributes, () if canned else grants))
    if canned:
        keys[f"s3:{_ACL}"] = (canned,)
    for key in keys.keys() & {KMS_KEY, _LOCK_MODE_KEY, RETAIN_UNTIL_KEY}:
        keys[key] = Implied([keys[key]])
    return {**_true_defaults(upload.attributes, upload.owner, grants, bucket), **keys}


class Implied(tuple[str, ...]):
    """A key whose value is true of an existing object or upload, which does not record whether a request stated it.

    A policy may require `x-amz-acl: private`, or forbid that header. The first request of an upload has satisfied it,
    but both leave the same upload, and clients do not repeat the header. So the key has no value or one of `choices`,
    whichever the policies allow. That permits no other object than some first request could create.
    """

    choices: Sequence[tuple[str, ...]]

    def __new__(cls, choices: Sequence[tuple[str, ...]]) -> "Implied":
        implied = super().__new__(cls)
        implied.choices = choices
        return implied


def readings(keys: ActionKeys) -> Iterator[ActionKeys]:
    """The keys with each combination of their implied values; first with none of them."""
    implied = {key: values.choices for key, values in keys.items() if isinstance(values, Implied)}
    if not implied:
        yield keys
        return
    stated = {key: values for key, values in keys.items() if key not in implied}
    for chosen in product(*([(), *choices] for choices in implied.values())):
        yield stated | {key: values for key, values in zip(implied, chosen, strict=True) if values}


def _equivalent_canned_acl(grants: Collection[Grant], owner: str, bucket: Bucket) -> str:
    """Returns "" if there is none, and for a private object."""
    names = (name for name in sorted(acl.CANNED) if set(grants) == set(acl.canned_grants(name, owner, bucket.owner)))
    return next(names, "")


def _true_defaults(attributes: Attributes, owner: str, grants: Collection[Grant], bucket: Bucket) -> ActionKeys:
    """The values that leave no trace in an object, and are true of this one. A policy may require them."""
    keys: _Keys = {}
    if attributes.storage_class == STANDARD:
        keys[f"s3:{_CLASS}"] = Implied([(STANDARD,)])
    is_owned = owner == bucket.owner or acl.ownership_of(bucket) == acl.BUCKET_OWNER_ENFORCED
    if not grants:
        keys[f"s3:{_ACL}"] = Implied([(name,) for name in (_OWNER_ONLY_ACLS if is_owned else ("private",))])
    elif (canned := _equivalent_canned_acl(grants, owner, bucket)) == "bucket-owner-full-control":
        keys[f"s3:{_ACL}"] = Implied([(canned,)])
    return keys


def _stored_keys(attributes: Attributes) -> _Keys:
    keys = dict(object_tag_keys(attributes.tags)) if attributes.tags else {}
    if attributes.storage_class != STANDARD:
        keys[f"s3:{_CLASS}"] = (attributes.storage_class,)
    if _REDIRECT in attributes.headers:
        keys[f"s3:{_REDIRECT}"] = (attributes.headers[_REDIRECT],)
    return keys
