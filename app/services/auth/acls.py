"""ACLs, object ownership, public access block and bucket policies: read and changed.

Every request is authorized before its body is read, and again with the ACL in that body. Whether ACLs have an effect
depends on the bucket's object ownership: with BucketOwnerEnforced the bucket owner owns every object, and no ACL grants
anything.
https://docs.aws.amazon.com/AmazonS3/latest/userguide/about-object-ownership.html
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final, NamedTuple, TypeVar

from app.core.errors import Missing, S3Error
from app.core.model import Attributes, Bucket, Version
from app.core.policy.action_keys import NO_KEYS, UNREAD, ActionKeys, acl_keys
from app.core.policy.document import BUCKET_POLICY, Policy, check_bucket_policy, parse_policy
from app.core.policy.evaluation import is_public_policy
from app.core.s3 import acl
from app.core.s3.acl import (
    BUCKET_OWNER_ENFORCED,
    BUCKET_OWNER_PREFERRED,
    AclRequest,
    Grant,
    PublicAccessBlock,
    RequestedGrant,
    ownership_of,
    public_access_block_of,
    public_access_error,
)
from app.core.s3.compatibility import setting_hint
from app.ports.metadata import MetadataStore
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import (
    Authorization,
    Authorizer,
    delete_marker_error,
    ignores_acl,
    missing_version_error,
    new_object_owner,
    policy_is_public,
)
from app.services.auth.principals import PrincipalTranslator
from app.services.context import ObjectRef, RequestContext
from app.services.events import event_tasks

T = TypeVar("T")

_BUCKET_OWNER_FULL_CONTROL: Final = "bucket-owner-full-control"
_PRIVATE: Final = "private"
ACL_HINT: Final = setting_hint("ACL headers are accepted and grant nothing")


class AclResolver:
    """Turns a requested ACL into the stored one, by the bucket's settings. One per worker process."""

    def __init__(self, directory: AccountDirectory) -> None:
        self._directory = directory

    def owner_and_acl(self, call: RequestContext, bucket: Bucket, request: AclRequest | None) -> tuple[str, str]:
        """(canonical id of the owner, stored ACL) of an object that the caller is about to write.

        Raises AccessControlListNotSupported, UnresolvableGrantByEmailAddress, InvalidArgument (unknown grantee),
        AccessDenied (public, and blocked by the bucket).
        """
        owner = new_object_owner(call, bucket)
        ownership = ownership_of(bucket)
        if ownership == BUCKET_OWNER_ENFORCED:
            if request is not None and not call.minio and not self._is_harmless(request, bucket, owner):
                raise S3Error("AccessControlListNotSupported", f"The bucket does not allow ACLs. {ACL_HINT}")
            return bucket.owner, ""
        if request is None:
            return owner, ""
        if ownership == BUCKET_OWNER_PREFERRED and request.canned == _BUCKET_OWNER_FULL_CONTROL:
            return bucket.owner, ""
        return owner, self.object_acl(bucket, owner, request)

    def object_acl(self, bucket: Bucket, owner: str, request: AclRequest) -> str:
        """The stored ACL of an existing object owned by `owner`. Raises as `owner_and_acl`."""
        if ownership_of(bucket) == BUCKET_OWNER_ENFORCED:
            if not self._is_harmless(request, bucket, ""):
                raise S3Error("AccessControlListNotSupported")
            return ""
        return self._encode_unless_blocked(bucket, owner, self._grants(request, owner, bucket.owner))

    def bucket_acl(self, bucket: Bucket, request: AclRequest) -> str:
        """The stored ACL of a bucket. Raises as `owner_and_acl`.

        With BucketOwnerEnforced only the ACL that the bucket has by default may be requested.
        """
        grants = self._grants(request, bucket.owner, "")
        if ownership_of(bucket) == BUCKET_OWNER_ENFORCED:
            if acl.encode(grants, bucket.owner):
                raise S3Error("AccessControlListNotSupported")
            return ""
        return self._encode_unless_blocked(bucket, bucket.owner, grants)

    def _encode_unless_blocked(self, bucket: Bucket, owner: str, grants: tuple[Grant, ...]) -> str:
        if acl.is_public_acl(grants) and public_access_block_of(bucket).acls:
            raise public_access_error("ACLs", "BlockPublicAcls")
        return acl.encode(grants, owner)

    def _is_harmless(self, request: AclRequest, bucket: Bucket, owner: str) -> bool:
        """Whether the requested ACL grants only what holds without ACLs: full control for the bucket owner. `owner`:
        of the object being written, "" when only an ACL is put.

        `private` means the same for an object of the bucket owner. AWS refuses it nevertheless; here it is accepted,
        because rclone before 1.61 sends it with every upload.
        """
        if request.canned:
            return request.canned == _BUCKET_OWNER_FULL_CONTROL or (
                request.canned == _PRIVATE and owner == bucket.owner
            )
        grants = self._grants(request, bucket.owner, bucket.owner)
        return bool(grants) and all(grant == Grant(bucket.owner, acl.FULL_CONTROL) for grant in grants)

    def _grants(self, request: AclRequest, owner: str, bucket_owner: str) -> tuple[Grant, ...]:
        if request.owner and request.owner != owner:
            raise S3Error("AccessDenied", reason="the ACL specifies a different owner")
        if request.canned:
            return acl.canned_grants(request.canned, owner, bucket_owner)
        return tuple(Grant(self._grantee(requested), requested.permission) for requested in request.asked)

    def _grantee(self, requested: RequestedGrant) -> str:
        """The canonical id or group that a grant names. An e-mail address is resolved to its account."""
        if requested.kind == "uri":
            grantee = acl.GROUP_OF_URI.get(requested.value, "")
        elif requested.kind == "email":
            grantee = self._directory.canonical_id_of_email(requested.value)
            if not grantee:
                raise S3Error("UnresolvableGrantByEmailAddress")
        else:
            known = requested.value == acl.ANONYMOUS_OWNER or self._directory.account_id(requested.value)
            grantee = requested.value if known else ""
        if grantee:
            return grantee
        message = {"uri": "Invalid group uri", "id": "Invalid id"}[requested.kind]
        fields = {"ArgumentName": requested.kind, "ArgumentValue": requested.value[:128]}
        raise S3Error("InvalidArgument", message, fields=fields)


# A bucket's ACL, object ownership and public access block.


class BucketRef(NamedTuple):
    """The bucket addressed. `expected_owner`: an account id, or ""."""

    bucket: str
    expected_owner: str = ""


class BucketAcl(NamedTuple):
    """The ACL of a bucket. `owner`: canonical id of the bucket's owner."""

    owner: str
    grants: tuple[Grant, ...]


def amend_bucket(store: MetadataStore, bucket: Bucket, change: Callable[[Bucket], Bucket]) -> None:
    """Change a bucket in one transaction, which hands `change` the bucket as stored now; durable on return.

    Raises NoSuchBucket for a bucket deleted since it was looked up, and what `change` raises.
    """
    try:
        store.bucket_amend(bucket.bucket_id, change)
    except Missing:
        raise S3Error("NoSuchBucket", fields={"BucketName": bucket.name}) from None


def find_durable(store: MetadataStore, bucket: Bucket, find: Callable[[], T]) -> T:
    """What `find` returns once that is durable: the result of a request's first attempt, or None. Raises NoSuchBucket.

    InnoDB shows a commit before it is durable. An empty change makes all earlier commits durable. `find` is then
    repeated, because the database may have crashed in between.
    """
    if (found := find()) is None:
        return found
    amend_bucket(store, bucket, lambda current: current)
    confirm_reads = store.begin_reads()
    found = find()
    confirm_reads()
    return found


class BucketConfigEditor:
    """Authorizes a request on a bucket configuration, and replaces the configuration in one transaction."""

    def __init__(self, store: MetadataStore, guard: Authorizer) -> None:
        self._store = store
        self._guard = guard

    def authorize(self, call: RequestContext, place: BucketRef, action: str, keys: ActionKeys = NO_KEYS) -> Bucket:
        """The bucket. Raises NoSuchBucket, AccessDenied."""
        return self._guard.authorize(call, place.bucket, action, expected_owner=place.expected_owner, keys=keys).bucket

    def put(self, bucket: Bucket, kind: str, document: Callable[[Bucket], bytes | None]) -> None:
        """Replace a configuration; durable on return. `document`: computes it from the bucket as the transaction
        finds it, None to remove it."""
        self.put_several(bucket, lambda current: {kind: document(current)})

    def put_several(self, bucket: Bucket, documents: Callable[[Bucket], Mapping[str, bytes | None]]) -> None:
        """As `put`, for several kinds in one transaction."""

        def amend(current: Bucket) -> Bucket:
            configs = {**current.configs, **documents(current)}
            return replace(current, configs={kind: text for kind, text in configs.items() if text is not None})

        amend_bucket(self._store, bucket, amend)


class BucketAccess:
    """One per worker process. Request bodies are passed as functions that read them, called after the caller is
    authorized. Raises S3Error; StoreError from the store passes through."""

    def __init__(self, editor: BucketConfigEditor, ownership: AclResolver) -> None:
        self._editor = editor
        self._ownership = ownership

    # --- ACL

    def get_acl(self, call: RequestContext, target: BucketRef) -> BucketAcl:
        """The ACL in effect."""
        bucket = self._editor.authorize(call, target, "s3:GetBucketAcl")
        text = "" if acl.ownership_of(bucket) == acl.BUCKET_OWNER_ENFORCED else acl.acl_text_of(bucket)
        return BucketAcl(bucket.owner, acl.decode(text, bucket.owner))

    def put_acl(self, call: RequestContext, target: BucketRef, read: Callable[[], AclRequest]) -> None:
        """Replace the ACL; durable on return. Raises AccessControlListNotSupported, AccessDenied (public, and
        blocked by the bucket), UnresolvableGrantByEmailAddress, InvalidArgument."""
        self._editor.authorize(call, target, "s3:PutBucketAcl", UNREAD)
        request = read()
        bucket = self._editor.authorize(call, target, "s3:PutBucketAcl", acl_keys(request))

        def document(current: Bucket) -> bytes | None:
            if request.canned == _PRIVATE and acl.ownership_of(current) == BUCKET_OWNER_ENFORCED and not call.minio:
                raise S3Error("AccessControlListNotSupported")
            return self._ownership.bucket_acl(current, request).encode() or None

        self._editor.put(bucket, acl.ACL_CONFIG, document)

    # --- object ownership

    def get_ownership(self, call: RequestContext, target: BucketRef) -> str:
        """One of OWNERSHIPS. Raises OwnershipControlsNotFoundError."""
        bucket = self._editor.authorize(call, target, "s3:GetBucketOwnershipControls")
        if acl.OWNERSHIP_CONFIG not in bucket.configs:
            raise S3Error("OwnershipControlsNotFoundError", fields={"BucketName": bucket.name})
        return acl.ownership_of(bucket)

    def put_ownership(self, call: RequestContext, target: BucketRef, read: Callable[[], str]) -> None:
        """Replace the object ownership; durable on return. Raises InvalidBucketAclWithObjectOwnership when ACLs
        would be disabled while the bucket's ACL grants something."""
        bucket = self._editor.authorize(call, target, "s3:PutBucketOwnershipControls")
        ownership = read()

        def document(current: Bucket) -> bytes:
            if ownership == acl.BUCKET_OWNER_ENFORCED and acl.acl_text_of(current):
                raise S3Error("InvalidBucketAclWithObjectOwnership", fields={"BucketName": current.name})
            return acl.ownership_document(ownership)

        self._editor.put(bucket, acl.OWNERSHIP_CONFIG, document)

    def delete_ownership(self, call: RequestContext, target: BucketRef) -> None:
        """Remove the setting, which leaves ObjectWriter in effect; durable on return."""
        bucket = self._editor.authorize(call, target, "s3:PutBucketOwnershipControls")
        self._editor.put(bucket, acl.OWNERSHIP_CONFIG, lambda current: None)

    # --- public access block

    def get_block(self, call: RequestContext, target: BucketRef) -> PublicAccessBlock:
        """The four switches. Raises NoSuchPublicAccessBlockConfiguration."""
        bucket = self._editor.authorize(call, target, "s3:GetBucketPublicAccessBlock")
        if acl.PUBLIC_ACCESS_BLOCK_CONFIG not in bucket.configs:
            raise S3Error("NoSuchPublicAccessBlockConfiguration", fields={"BucketName": bucket.name})
        return acl.public_access_block_of(bucket)

    def put_block(self, call: RequestContext, target: BucketRef, read: Callable[[], PublicAccessBlock]) -> None:
        """Replace the switches; durable on return. Existing public ACLs and policies keep their effect unless
        IgnorePublicAcls or RestrictPublicBuckets is on."""
        bucket = self._editor.authorize(call, target, "s3:PutBucketPublicAccessBlock")
        document = acl.public_access_block_document(read())
        self._editor.put(bucket, acl.PUBLIC_ACCESS_BLOCK_CONFIG, lambda current: document)

    def delete_block(self, call: RequestContext, target: BucketRef) -> None:
        """Remove the switches: nothing is blocked. Durable on return."""
        bucket = self._editor.authorize(call, target, "s3:PutBucketPublicAccessBlock")
        self._editor.put(bucket, acl.PUBLIC_ACCESS_BLOCK_CONFIG, lambda current: None)


# The ACL of an object's version.


ReadAclRequest = Callable[[], AclRequest]
"""Reads the requested ACL from the request; called after the caller is authorized."""


class ObjectAcl(NamedTuple):
    """The ACL in effect for `version`. `owner`: of the object, which is the bucket owner where ACLs are disabled."""

    version: Version
    owner: str
    grants: tuple[Grant, ...]


class ObjectAcls:
    """Reads and replaces the ACLs of objects. Raises S3Error; StoreError from the store passes through."""

    def __init__(self, store: MetadataStore, guard: Authorizer, ownership: AclResolver) -> None:
        self._store = store
        self._guard = guard
        self._ownership = ownership

    def get(self, call: RequestContext, target: ObjectRef) -> ObjectAcl:
        """Raises NoSuchKey, NoSuchVersion, MethodNotAllowed (delete marker), AccessDenied."""
        authorization = self._authorize(call, target, "Get")
        bucket = authorization.bucket
        version = self._find(authorization, target, "GET")
        if ownership_of(bucket) == BUCKET_OWNER_ENFORCED:
            return ObjectAcl(version, bucket.owner, acl.decode("", bucket.owner))
        return ObjectAcl(version, version.owner, acl.decode(version.attributes.acl, version.owner))

    def put(self, call: RequestContext, target: ObjectRef, read: ReadAclRequest) -> Version:
        """Replace the version's ACL; durable on return. Raises as `get` and AclResolver.object_acl."""
        self._find(self._authorize(call, target, "Put", UNREAD), target, "PUT")
        request = read()
        authorization = self._authorize(call, target, "Put", acl_keys(request))
        bucket = authorization.bucket
        if request.canned == _PRIVATE and ignores_acl(call, bucket):
            request = AclRequest(_BUCKET_OWNER_FULL_CONTROL)

        def amend(version: Version) -> Attributes:
            authorization.check_object(version)
            return replace(version.attributes, acl=self._ownership.object_acl(bucket, version.owner, request))

        announce = event_tasks(call, bucket, "ObjectAcl:Put")
        try:
            return self._store.version_amend(bucket.bucket_id, target.key, target.version, amend, announce)
        except Missing:
            raise missing_version_error(self._store, authorization, target.key, target.version, "PUT") from None

    def _authorize(
        self, call: RequestContext, target: ObjectRef, verb: str, keys: ActionKeys = NO_KEYS
    ) -> Authorization:
        action = f"s3:{verb}ObjectAcl" if target.version is None else f"s3:{verb}ObjectVersionAcl"
        return self._guard.authorize_object(call, target, action, keys)

    def _find(self, authorization: Authorization, target: ObjectRef, method: str) -> Version:
        bucket: Bucket = authorization.bucket
        try:
            if target.version is None:
                version = self._store.current(bucket.bucket_id, target.key)
            else:
                version = self._store.version(bucket.bucket_id, target.key, target.version)
        except Missing:
            error = missing_version_error(self._store, authorization, target.key, target.version, method)
            if method == "GET" and target.version is None and error.code == "MethodNotAllowed":
                fields = {"Key": target.key.decode("utf-8", "replace")}
                raise S3Error("NoSuchKey", fields=fields, headers=error.headers) from None
            raise error from None
        authorization.check_object(version)
        if not version.delete_marker:
            return version
        raise delete_marker_error(method)


# Bucket policies.


def is_public(bucket: Bucket) -> bool:
    """Whether the bucket's policy or ACL grants access to everyone and has effect."""
    block = acl.public_access_block_of(bucket)
    if policy_is_public(bucket) and not block.restrict:
        return True
    if block.ignore_acls or acl.ownership_of(bucket) == acl.BUCKET_OWNER_ENFORCED:
        return False
    return acl.is_public_acl(acl.decode(acl.acl_text_of(bucket), bucket.owner))


class BucketPolicies:
    """Reads, replaces and removes bucket policies. Raises S3Error; StoreError from the store passes through."""

    def __init__(self, editor: BucketConfigEditor, guard: Authorizer, principals: PrincipalTranslator) -> None:
        self._editor = editor
        self._guard = guard
        self._principals = principals

    def get(self, call: RequestContext, target: BucketRef) -> bytes:
        """The policy as it was put, with the present names of its principals. Raises NoSuchBucketPolicy."""
        bucket = self._editor.authorize(call, target, "s3:GetBucketPolicy")
        text = bucket.configs.get(acl.POLICY_CONFIG)
        if text is None:
            raise S3Error("NoSuchBucketPolicy", fields={"BucketName": bucket.name})
        if call.minio:
            from app.core.policy.minio_buckets import original_text  # most servers do not need it

            text = original_text(bucket.configs.get(acl.ORIGINAL_POLICY_CONFIG, b""), text) or text
        return self._principals.ids_to_names(text.decode("utf-8", "surrogateescape")).encode("utf-8", "surrogateescape")

    def put(self, call: RequestContext, target: BucketRef, read: Callable[[], bytes], *, lock_out: bool) -> None:
        """Replace the policy; durable on return. `lock_out`: the caller accepts losing the permission to change it
        again.

        Raises MalformedPolicy, and AccessDenied for a public policy where the bucket blocks them.
        """
        bucket = self._editor.authorize(call, target, "s3:PutBucketPolicy")
        try:
            text = read().decode()
        except UnicodeDecodeError:
            raise S3Error("MalformedPolicy", reason="not UTF-8") from None
        policy, document, original = self._stored_form(call, bucket, text)
        is_public = is_public_policy(policy)
        if not lock_out:
            self._check_not_locked_out(call, bucket, document)

        def documents(current: Bucket) -> Mapping[str, bytes | None]:
            if is_public and acl.public_access_block_of(current).policy:
                advice = "Remove the bucket's block with DeletePublicAccessBlock or in the console."
                hint = "" if call.minio else setting_hint("new buckets have none")
                raise acl.public_access_error("policies", "BlockPublicPolicy", f"{advice} {hint}")
            return {acl.POLICY_CONFIG: document, acl.ORIGINAL_POLICY_CONFIG: original}

        self._editor.put_several(bucket, documents)

    def _stored_form(self, call: RequestContext, bucket: Bucket, text: str) -> tuple[Policy, bytes, bytes | None]:
        """The checked policy in effect, its document, and the document of the client's text if that differs."""
        effective = text
        if call.minio:
            from app.core.policy import minio_buckets  # most servers do not need it

            effective = minio_buckets.effective_policy(text, bucket.configs.get(acl.POLICY_CONFIG, b""))
        policy = parse_policy(effective, BUCKET_POLICY)
        check_bucket_policy(policy, bucket.name)
        document = self._principals.names_to_ids(effective).encode()
        if effective == text:
            return policy, document, None
        return policy, document, minio_buckets.original_document(self._principals.names_to_ids(text).encode(), document)

    def delete(self, call: RequestContext, target: BucketRef) -> None:
        """Remove the policy, if there is one; durable on return."""
        bucket = self._editor.authorize(call, target, "s3:DeleteBucketPolicy")
        if acl.POLICY_CONFIG in bucket.configs:
            self._editor.put_several(bucket, lambda _: {acl.POLICY_CONFIG: None, acl.ORIGINAL_POLICY_CONFIG: None})

    def is_public(self, call: RequestContext, target: BucketRef) -> bool:
        """Whether the policy or the ACL grants access to everyone and has effect."""
        return is_public(self._editor.authorize(call, target, "s3:GetBucketPolicyStatus"))

    def _check_not_locked_out(self, call: RequestContext, bucket: Bucket, document: bytes) -> None:
        """Raises MalformedPolicy for a policy that would prevent the caller from changing it again."""
        changed = replace(bucket, configs={**bucket.configs, acl.POLICY_CONFIG: document})
        if not self._guard.is_allowed(call, changed, "s3:PutBucketPolicy"):
            text = "The new bucket policy will not allow you to update bucket policies in the future"
            raise S3Error("MalformedPolicy", text)
