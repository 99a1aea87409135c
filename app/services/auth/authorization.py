"""Authorization: whether a caller may perform an action on a bucket, an object or an administrative resource.

Every S3 operation begins with Authorizer.authorize, which checks in this order: the bucket exists, its owner is the
expected one, policies, ACLs and the public access block allow the action. An object's own owner, ACL and tags, and
whether its absence may be revealed, are checked by Authorization.check_object once the version has been read.

Each action is authorized with its own condition keys, which the caller builds from the values that it will use
(app/core/policy/action_keys.py).

A snapshot is addressed by an alias in place of the bucket's name. It permits only reading, and only to callers who have
admin:ReadSnapshot as well as the permission for the same request on the bucket.

The owner's root user is allowed without evaluation on a bucket without a policy. See docs/internals/identity.md.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial
from typing import Final, NamedTuple, Protocol

from app.core import limits
from app.core.cluster import Entity
from app.core.cluster.sessions import ASSUMED_ROLE, CONSOLE, LDAP, SESSION, WEB_IDENTITY
from app.core.errors import Missing, S3Error
from app.core.model import Bucket, BucketId, Version, VersionRef
from app.core.policy.action_keys import (
    CREATION,
    KMS_KEY,
    NO_KEYS,
    UNREAD_KEY,
    VERSION_KEY,
    ActionKeys,
    has_acl,
    listing_keys,
    readings,
    version_keys,
    with_own_id,
    without_ignored_acl,
)
from app.core.policy.conditions import Spellings
from app.core.policy.document import BUCKET_POLICY, IDENTITY_POLICY, Policy, PolicyRequest, parse_policy
from app.core.policy.evaluation import Decision, Effect, decide, is_public_policy
from app.core.policy.example_keys import example_keys
from app.core.policy.s3_context import AnyObjectContext, ResourceFacts, S3Context
from app.core.s3 import acl
from app.core.s3.acl import (
    BUCKET_OWNER_ENFORCED,
    BUCKET_PERMISSION,
    OBJECT_PERMISSION,
    POLICY_CONFIG,
    acl_text_of,
    ownership_of,
    public_access_block_of,
)
from app.core.s3.buckets import is_abac_enabled
from app.core.s3.headers import stored_tags
from app.core.s3.versions import version_ref_of, version_ref_text
from app.core.snapshot_rules import ALIAS_SUFFIX, snapshot_arn, split_alias
from app.ports.metadata import MetadataStore
from app.ports.snapshots import SnapshotStore
from app.services.auth.authentication import AccountDirectory
from app.services.auth.snapshot_view import SnapshotView, no_such_snapshot, snapshot_with_id
from app.services.context import ALLOWED_AS_OWNER, ObjectRef, RequestContext


def new_object_owner(call: RequestContext, bucket: Bucket) -> str:
    """Canonical id of the account that will own an object written now, where ACLs are enabled.

    What the operator or the server writes is owned by the bucket owner.
    """
    caller = call.caller
    if caller.root:
        return bucket.owner
    return caller.canonical_id or acl.ANONYMOUS_OWNER


def ignores_acl(call: RequestContext, bucket: Bucket) -> bool:
    """Whether an ACL in the headers of a write is accepted without effect, as at MinIO."""
    return call.minio and ownership_of(bucket) == BUCKET_OWNER_ENFORCED


# Evaluation of policies, ACLs and the public access block for one action of one caller.


class RequestedAction(NamedTuple):
    """An action and its resource. `version`: the existing object; `owner`: the owner of an object to be written.

    `listed`: `key` is the prefix of a listing of the bucket, not an object. `any_object`: asks whether an object with
    suitable attributes could be allowed, which authorizes nothing. `keys`: the action's condition keys.
    """

    bucket: Bucket
    action: str
    key: bytes = b""
    version: Version | None = None
    owner: str = ""
    listed: bool = False
    any_object: bool = False
    keys: ActionKeys = NO_KEYS

    @property
    def arn(self) -> str:
        """The resource's ARN."""
        name = f"arn:aws:s3:::{self.bucket.name}"
        return name if self.listed or not self.key else f"{name}/{self.key.decode('utf-8', 'replace')}"

    @property
    def resource_owner(self) -> str:
        """Canonical id of the account whose policies may allow the action: the object's owner where ACLs are enabled,
        otherwise the bucket's."""
        if self.action not in acl.OBJECT_PERMISSION or ownership_of(self.bucket) == BUCKET_OWNER_ENFORCED:
            return self.bucket.owner
        return self.version.owner if self.version is not None else self.owner or self.bucket.owner


_REQUESTER_PAYS_REASON: Final = (
    "the bucket is Requester Pays: the request must be signed and include x-amz-request-payer"
)
_NO_TAGS: Final[Mapping[str, str]] = {}
_UNREADABLE_POLICY: Final = Decision(Effect.EXPLICIT_DENY, "resource", "the bucket policy cannot be read")
_REQUESTER_MUST_PAY: Final = Decision(Effect.EXPLICIT_DENY, "resource", _REQUESTER_PAYS_REASON)
_ALLOWED_AS_OPERATOR: Final = Decision(Effect.ALLOW, "root")


class AccessEvaluator:
    """Evaluates an action. Reads nothing but its arguments and the directory of accounts."""

    def __init__(self, directory: AccountDirectory) -> None:
        self._directory = directory

    def evaluate(self, call: RequestContext, requested: RequestedAction) -> Decision:
        """Whether the caller may perform the action. A bucket policy that cannot be read denies everything.

        Of the readings of keys with implied values, the most permissive counts."""
        if not requested.keys:
            return self._evaluate(call, requested)
        denials = []
        for keys in readings(requested.keys):
            decision = self._evaluate(call, requested._replace(keys=keys))
            if decision.allowed:
                return decision
            denials.append(decision)
        return min(denials, key=lambda denial: denial.effect is Effect.EXPLICIT_DENY)

    def _evaluate(self, call: RequestContext, requested: RequestedAction) -> Decision:
        caller, bucket = call.caller, requested.bucket
        authority = requested.resource_owner
        try:
            policy = _policy(bucket, deny_only=authority != bucket.owner or _is_restricted_as_public(call, bucket))
        except S3Error:
            return _UNREADABLE_POLICY
        request = PolicyRequest(
            principal=caller.identity,
            action=requested.action,
            resource=requested.arn,
            resource_account=self._directory.account_id(authority),
            context=self._context(call, requested),
            canonical_id=caller.canonical_id,
        )
        decision = decide(request, policy, _is_granted_by_acl(call, requested, caller.canonical_id == authority))
        # The operator's root user is allowed whatever no policy denies.
        return _ALLOWED_AS_OPERATOR if caller.root and decision.effect is Effect.IMPLICIT_DENY else decision

    def _context(self, call: RequestContext, requested: RequestedAction) -> S3Context:
        version = requested.version
        tags = _NO_TAGS if version is None else version.attributes.tags
        account_id = self._directory.account_id(requested.bucket.owner)
        resource = ResourceFacts(account_id, tags, _bucket_tags(requested.bucket), self._action_keys(call, requested))
        context = AnyObjectContext if requested.any_object or UNREAD_KEY in requested.keys else S3Context
        return context(call.facts, call.caller.identity, call.now_ms, resource)

    def _action_keys(self, call: RequestContext, requested: RequestedAction) -> ActionKeys:
        """The action's keys, with what only the stored version, the bucket and the control state can tell."""
        keys, version = requested.keys, requested.version
        if requested.listed:
            keys = listing_keys(requested.key.decode("utf-8", "replace"))
        if requested.action == "s3:PutObject" and not keys:  # a simulation, which stands for a plain PUT
            keys = CREATION
        if version is not None and (VERSION_KEY in keys or "ObjectVersion" in requested.action):
            keys = {**keys, **version_keys(version_ref_of(version))}
        if call.minio and has_acl(keys) and _is_acl_ignored(call, requested):
            keys = without_ignored_acl(keys)
        if KMS_KEY in keys and (found := self._directory.state().kms_key(keys[KMS_KEY][0])) is not None:
            alias_arns = (f"{found.arn.rpartition(':')[0]}:{alias}" for alias in found.aliases)
            keys = {**keys, KMS_KEY: Spellings((*keys[KMS_KEY], found.arn, found.key_id, *found.aliases, *alias_arns))}
        overrides = call.facts.condition_overrides
        return {**keys, **overrides} if overrides else keys

    def check_requester_pays(self, call: RequestContext, bucket: Bucket) -> None:
        """On a requester-pays bucket, callers other than its owner must sign and send x-amz-request-payer. Raises
        AccessDenied.

        https://docs.aws.amazon.com/AmazonS3/latest/userguide/RequesterPaysBuckets.html
        """
        payment = bucket.configs.get("requestPayment", b"")
        if b"<Payer>Requester</Payer>" not in payment or call.caller.root or call.caller.canonical_id == bucket.owner:
            return
        if call.caller.identity.kind == "anonymous" or call.facts.headers.get("x-amz-request-payer") != "requester":
            call.stages.decision = _REQUESTER_MUST_PAY
            raise S3Error("AccessDenied", reason=_REQUESTER_PAYS_REASON)
        call.stages.charged = True


def _is_acl_ignored(call: RequestContext, requested: RequestedAction) -> bool:
    """An operation whose only purpose is the ACL refuses one that has no effect."""
    return not requested.action.endswith("Acl") and ignores_acl(call, requested.bucket)


def _bucket_tags(bucket: Bucket) -> Mapping[str, str]:
    """The bucket's tags as condition keys: none unless attribute-based access control is enabled on the bucket.

    https://docs.aws.amazon.com/AmazonS3/latest/userguide/buckets-tagging-enable-abac.html
    """
    return stored_tags(bucket.configs.get("tagging")) if is_abac_enabled(bucket.configs.get("abac")) else _NO_TAGS


def _policy(bucket: Bucket, *, deny_only: bool) -> Policy | None:
    """The bucket's policy, None without one. `deny_only`: without its allow statements, which have no effect on
    objects of another account, nor on callers excluded by the public access block. Raises MalformedPolicy."""
    document = bucket.configs.get(POLICY_CONFIG)
    if document is None:
        return None
    return _deny_statements(document) if deny_only else _parse_policy(document)


@lru_cache(limits.POLICIES_PARSED_MAX)
def _parse_policy(document: bytes) -> Policy:
    return parse_policy(document.decode("utf-8", "surrogateescape"), BUCKET_POLICY)


@lru_cache(limits.POLICIES_PARSED_MAX)
def _deny_statements(document: bytes) -> Policy:
    policy = _parse_policy(document)
    return replace(policy, statements=tuple(statement for statement in policy.statements if not statement.allows))


@lru_cache(limits.DOCUMENTS_PARSED_MAX)
def _is_public_document(document: bytes) -> bool:
    return is_public_policy(_parse_policy(document))


def asks_for_object_tags(call: RequestContext, bucket: Bucket) -> bool:
    """Whether a policy that applies to the call has conditions on the object's tags. An unreadable policy has none:
    it denies everything."""
    try:
        return any(policy.asks_object_tags for policy in applicable_policies(call, bucket))
    except S3Error:
        return False


def applicable_policies(call: RequestContext, bucket: Bucket) -> Iterator[Policy]:
    """Those of the bucket and of the caller. Raises MalformedPolicy."""
    if (policy := _policy(bucket, deny_only=False)) is not None:
        yield policy
    principal = call.caller.identity
    for each in (*principal.identity, *principal.session, *((principal.boundary,) if principal.boundary else ())):
        yield parse_policy(each.text, IDENTITY_POLICY)


def _is_restricted_as_public(call: RequestContext, bucket: Bucket) -> bool:
    """Whether RestrictPublicBuckets excludes the caller from what a public policy allows.

    https://docs.aws.amazon.com/AmazonS3/latest/userguide/access-control-block-public-access.html
    """
    if call.caller.canonical_id == bucket.owner or not public_access_block_of(bucket).restrict:
        return False
    return policy_is_public(bucket)


def policy_is_public(bucket: Bucket) -> bool:
    """Whether the bucket's policy is public. Raises MalformedPolicy."""
    document = bucket.configs.get(POLICY_CONFIG)
    return document is not None and _is_public_document(document)


def _is_granted_by_acl(call: RequestContext, requested: RequestedAction, is_owner: bool) -> bool:
    """Whether an ACL allows the action. `is_owner`: the caller's account owns the resource; then only grants to
    everyone add to what its policies allow."""
    bucket = requested.bucket
    if ownership_of(bucket) == BUCKET_OWNER_ENFORCED:
        return False
    version = requested.version
    permission = acl.OBJECT_PERMISSION.get(requested.action)
    if permission is not None:
        if version is None:
            # An anonymous writer may set the ACL of the object it writes, which has no owner.
            return requested.owner == acl.ANONYMOUS_OWNER
        grants = acl.decode(version.attributes.acl, version.owner)
    else:
        permission = acl.BUCKET_PERMISSION.get(requested.action)
        grants = acl.decode(acl_text_of(bucket), bucket.owner)
    if permission is None:
        return False
    if is_owner:
        grants = tuple(grant for grant in grants if grant.grantee in acl.PUBLIC)
    return acl.is_granted(
        grants, permission, acl.AclCaller(call.caller.canonical_id, not public_access_block_of(bucket).ignore_acls)
    )


Judge = Callable[[Version | None], None]

_OBJECT_ACTIONS: Final = (
    frozenset(OBJECT_PERMISSION)
    | {
        f"s3:{verb}Object{version}{what}"
        for verb, what in (
            ("Get", "Tagging"),
            ("Put", "Tagging"),
            ("Delete", "Tagging"),
        )
        for version in ("", "Version")
    }
    | {"s3:GetObjectRetention", "s3:PutObjectRetention", "s3:GetObjectLegalHold", "s3:PutObjectLegalHold"}
)
"""Actions on an existing object: its owner, ACL or tags decide, and not every caller may learn that it is absent."""

_ACCOUNT_ID: Final = re.compile("[0-9]{12}")

_CANONICAL_ACTIONS: Final = {name.lower(): name for name in (*_OBJECT_ACTIONS, *BUCKET_PERMISSION)}

_ALWAYS_ALLOWED_TO_ROOT: Final = frozenset({"s3:GetBucketPolicy", "s3:PutBucketPolicy", "s3:DeleteBucketPolicy"})
"""Actions that no bucket policy can deny to the root user of the bucket's account, so that a policy can be repaired.
https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketPolicy.html"""

_SNAPSHOT_ACTIONS: Final = frozenset(
    {
        *(f"s3:GetObject{version}{what}" for version in ("", "Version") for what in ("", "Attributes", "Tagging")),
        *("s3:GetBucketLocation", "s3:ListBucket", "s3:ListBucketVersions", "s3:ListObjectAnnotations"),
        "s3:RestoreObject",
    }
)

_CANONICAL_ROOT_ACTIONS: Final = {name.lower(): name for name in _ALWAYS_ALLOWED_TO_ROOT}


class Authorization(NamedTuple):
    """An authorized action on `bucket`. `judge`: what remains to be checked with the object itself (its ACL, its
    tags, whether its absence may be revealed). Call `check_object` before anything of a version is returned or
    changed. `snapshot`: if the request names one, versions must be read from it instead of the store."""

    bucket: Bucket
    judge: Judge | None = None
    snapshot: SnapshotView | None = None

    def check_object(self, version: Version | None) -> None:
        """Raises AccessDenied. `version`: None for an absent object."""
        if self.judge is not None:
            self.judge(version)


def canonical_action(action: str) -> str:
    """An action in the capitalisation used here. Actions that need no special treatment are returned unchanged."""
    return _CANONICAL_ACTIONS.get(action.lower(), _CANONICAL_ROOT_ACTIONS.get(action.lower(), action))


class BucketLookup(Protocol):
    """Finds buckets: a MetadataStore, or the hypothetical bucket of a simulation."""

    def bucket_get(self, name: str, /) -> Bucket:
        """Raises Missing when there is none."""

    def bucket_get_cached(self, name: str, /) -> Bucket:
        """See MetadataStore.bucket_get_cached."""


class Authorizer:
    """Decides every request on buckets and objects. One per worker process. The decision is recorded in the call's
    trace. Raises S3Error; StoreError from the store passes through. Without `snapshots`, no alias exists."""

    def __init__(
        self, store: BucketLookup, directory: AccountDirectory, snapshots: SnapshotStore | None = None
    ) -> None:
        self._store = store
        self._snapshots = snapshots
        self.directory = directory
        self._evaluator = AccessEvaluator(directory)

    def authorize(
        self,
        call: RequestContext,
        name: str,
        action: str,
        key: bytes = b"",
        expected_owner: str = "",
        keys: ActionKeys = NO_KEYS,
    ) -> Authorization:
        """Authorize `action` ("s3:GetObject") with its condition `keys` on bucket `name`, or on its object `key`.

        `expected_owner`: x-amz-expected-bucket-owner, a 12-digit account id. Raises NoSuchBucket, AccessDenied,
        InvalidBucketOwnerAWSAccountID.
        """
        if name.endswith(ALIAS_SUFFIX) and self._snapshots is not None:
            view = self._open_snapshot(call, self._snapshots, name, action)
            found = self.authorize(call, view.snapshot.bucket, action, key, expected_owner, keys)
            if found.bucket.bucket_id != view.snapshot.bucket_id:  # deleted and created again meanwhile
                raise no_such_snapshot(name)
            call.stages.snapshot = view
            return found._replace(snapshot=view)
        return self._authorize(call, self._bucket_of_owner(name, expected_owner), action, key, keys)

    def authorize_on(
        self, call: RequestContext, bucket: Bucket, target: ObjectRef, action: str, keys: ActionKeys
    ) -> Authorization:
        """As `authorize`, for a caller that has just looked up the bucket, because the keys depend on it."""
        self._check_owner(bucket, target.expected_owner)
        return self._authorize(call, bucket, action, target.key, keys)

    def _authorize(
        self, call: RequestContext, bucket: Bucket, action: str, key: bytes, keys: ActionKeys
    ) -> Authorization:
        call.stages.bucket = bucket
        if _is_always_allowed(call, bucket):
            if action not in OBJECT_PERMISSION or call.caller.root or ownership_of(bucket) == BUCKET_OWNER_ENFORCED:
                call.stages.decision = ALLOWED_AS_OWNER
                return Authorization(bucket)
        else:
            self._evaluator.check_requester_pays(call, bucket)
        requested = RequestedAction(bucket, action, key, keys=keys)
        if action in _OBJECT_ACTIONS:
            if action not in OBJECT_PERMISSION and not asks_for_object_tags(call, bucket):
                # Only the object's tags could matter, and no policy has a condition on them.
                self._require_allowed(call, requested)
            return Authorization(bucket, partial(self._check_object, call, requested))
        self._require_allowed(call, requested)
        return Authorization(bucket, partial(self._check_own_id, call, requested) if VERSION_KEY in keys else None)

    def authorize_object(
        self, call: RequestContext, target: ObjectRef, action: str, keys: ActionKeys = NO_KEYS
    ) -> Authorization:
        """As `authorize`. The version that `target` names is among the keys."""
        if target.version is not None:
            keys = {**keys, **version_keys(target.version)}
        return self.authorize(call, target.bucket, action, target.key, target.expected_owner, keys)

    def authorize_write(self, call: RequestContext, target: ObjectRef, keys: ActionKeys) -> Authorization:
        """Authorize s3:PutObject for a new object or upload, and s3:PutObjectAcl if the keys describe an ACL."""
        authorization = self.authorize(call, target.bucket, "s3:PutObject", target.key, target.expected_owner, keys)
        if has_acl(keys):
            self._require_acl(call, authorization.bucket, target.key, keys)
        return authorization

    def require_write(self, call: RequestContext, bucket: Bucket, key: bytes, keys: ActionKeys) -> None:
        """As `authorize_write`, for a bucket on which the request was authorized before."""
        self.require_permission(call, bucket, "s3:PutObject", key, keys=keys)
        if has_acl(keys):
            self._require_acl(call, bucket, key, keys)

    def _require_acl(self, call: RequestContext, bucket: Bucket, key: bytes, keys: ActionKeys) -> None:
        if not _is_always_allowed(call, bucket) and not ignores_acl(call, bucket):
            owner = new_object_owner(call, bucket)
            self._require_allowed(call, RequestedAction(bucket, "s3:PutObjectAcl", key, owner=owner, keys=keys))

    def refuse_denied(self, call: RequestContext, requested: RequestedAction) -> None:
        """For an action that needs no Allow. Raises AccessDenied if a policy denies it explicitly."""
        if _is_always_allowed(call, requested.bucket):
            return
        decision = self._evaluator.evaluate(call, requested)
        if decision.effect is Effect.EXPLICIT_DENY:
            raise self._access_denied(call, requested, decision)

    def _open_snapshot(self, call: RequestContext, snapshots: SnapshotStore, alias: str, action: str) -> SnapshotView:
        """Callers without the permission do not learn which names exist."""
        if not call.caller.canonical_id and not call.caller.root:
            raise S3Error("AccessDenied", reason="anonymous callers cannot read snapshots")
        if action not in _SNAPSHOT_ACTIONS:
            raise read_only_error(alias)
        bucket_name, name = split_alias(alias)
        try:
            found = None if bucket_name else snapshot_with_id(snapshots, name)
            bucket = call.stages.bucket = self._store.bucket_get(found.bucket if found else bucket_name)
            require_snapshot_read(call, bucket, found.name if found else name)
            return SnapshotView(snapshots, found or snapshots.snapshot_get(bucket.bucket_id, name))
        except Missing:
            raise no_such_snapshot(alias) from None

    def authorize_bulk_delete(self, call: RequestContext, name: str, action: str, expected_owner: str = "") -> None:
        """Before the document with the keys is read, refuse callers who could not be allowed any key. Each key is
        authorized by itself later. Raises NoSuchBucket, AccessDenied."""
        bucket = self._bucket_of_owner(name, expected_owner)
        caller = call.caller
        if caller.canonical_id != bucket.owner and not caller.root and POLICY_CONFIG not in bucket.configs:
            # The keys are not known yet, so a user's own policies cannot be evaluated: the account is checked
            # instead.
            account = caller._replace(principal=None if caller.canonical_id else caller.principal)
            self._require_allowed(call._replace(caller=account), RequestedAction(bucket, action))

    def require_permission(
        self,
        call: RequestContext,
        bucket: Bucket,
        action: str,
        key: bytes = b"",
        version: Version | None = None,
        keys: ActionKeys = NO_KEYS,
    ) -> None:
        """Require a further permission for an authorized request, such as s3:PutObjectTagging beside s3:PutObject.

        `version`: the existing object, None for one to be written or for the bucket. Raises AccessDenied.
        """
        if not _is_always_allowed(call, bucket) or (version is not None and version.owner != bucket.owner):
            self._require_allowed(call, RequestedAction(bucket, action, key, version, keys=keys))
        else:
            call.stages.decision = ALLOWED_AS_OWNER

    def is_allowed(
        self,
        call: RequestContext,
        bucket: Bucket,
        action: str,
        key: bytes = b"",
        version: Version | None = None,
        keys: ActionKeys = NO_KEYS,
    ) -> bool:
        """Whether the caller has a further permission, such as s3:BypassGovernanceRetention. The recorded decision
        stays."""
        before = call.stages.decision
        try:
            self.require_permission(call, bucket, action, key, version, keys)
        except S3Error:
            return False
        finally:
            call.stages.decision = before
        return True

    def require_below(self, call: RequestContext, bucket: Bucket, actions: Sequence[str], prefix: bytes) -> None:
        """Require one of the actions, and that none is denied, for the keys below a prefix (see `example_keys`).

        The root user of the bucket's account is exempt, because it can remove any denial. Raises AccessDenied.
        """
        if call.caller.root or (call.caller.canonical_id == bucket.owner and _is_root(call)):
            return
        for key in example_keys(applicable_policies(call, bucket), prefix.decode("utf-8", "replace")):
            each = [RequestedAction(bucket, action, key.encode("utf-8", "replace")) for action in actions]
            decisions = [(requested, self._evaluator.evaluate(call, requested)) for requested in each]
            denied = [found for found in decisions if found[1].effect is Effect.EXPLICIT_DENY]
            if denied or not any(decision.allowed for _, decision in decisions):
                raise self._access_denied(call, *(denied or decisions)[0])

    def may_list_key(self, call: RequestContext, bucket: Bucket, key: bytes, prefix: bytes) -> bool:
        """Whether the caller may list the key, by its own name or by `prefix`, with which it begins. A denial of its
        own name is final."""
        decision = self._evaluator.evaluate(call, RequestedAction(bucket, "s3:ListBucket", key, listed=True))
        if decision.effect is Effect.IMPLICIT_DENY:
            decision = self._evaluator.evaluate(call, RequestedAction(bucket, "s3:ListBucket", prefix, listed=True))
        return decision.allowed

    def bucket_get(self, name: str) -> Bucket:
        """The bucket, without a permission check. Raises NoSuchBucket."""
        try:
            return self._store.bucket_get(name)
        except Missing:
            raise S3Error("NoSuchBucket", fields={"BucketName": name}) from None

    def bucket_get_cached(self, name: str) -> Bucket:
        """As `bucket_get`, but up to BUCKETS_REMEMBERED_SECONDS old: for details of a response, not for decisions."""
        try:
            return self._store.bucket_get_cached(name)
        except Missing:
            raise S3Error("NoSuchBucket", fields={"BucketName": name}) from None

    def _bucket_of_owner(self, name: str, owner: str) -> Bucket:
        if owner:
            _check_account_id(owner)
        bucket = self.bucket_get(name)
        if owner:
            self._check_owner(bucket, owner)
        return bucket

    def _check_owner(self, bucket: Bucket, owner: str) -> None:
        _check_account_id(owner)
        if owner and owner != self.directory.account_id(bucket.owner):
            raise S3Error("AccessDenied", reason="the bucket owner does not match x-amz-expected-bucket-owner")

    def _check_own_id(self, call: RequestContext, requested: RequestedAction, version: Version | None) -> None:
        """Authorize again if the request has named the version by another id than its own."""
        keys = with_own_id(requested.keys, version)
        if keys != requested.keys:
            self._require_allowed(call, requested._replace(keys=keys))

    def _check_object(self, call: RequestContext, requested: RequestedAction, version: Version | None) -> None:
        """The check that Authorization.check_object makes."""
        bucket, action, key = requested[:3]
        absent = version is None or version.delete_marker
        if _is_always_allowed(call, bucket) and (absent or version is None or version.owner == bucket.owner):
            call.stages.decision = ALLOWED_AS_OWNER
            return
        requested = RequestedAction(bucket, action, key, None if absent else version, keys=requested.keys)
        if not absent:
            self._require_allowed(call, requested)
            return
        decision = call.stages.decision = self._evaluator.evaluate(call, requested)
        if decision.effect is Effect.EXPLICIT_DENY:
            raise self._access_denied(call, requested, decision)
        if call.minio and decision.allowed:
            return  # MinIO reports a missing key to every caller who could read it
        listing = self._evaluator.evaluate(call, RequestedAction(bucket, "s3:ListBucket", key, listed=True))
        if not listing.allowed:
            raise self._access_denied(call, requested, listing if decision.allowed else decision)

    def _require_allowed(self, call: RequestContext, requested: RequestedAction) -> None:
        decision = call.stages.decision = self._evaluator.evaluate(call, requested)
        if decision.allowed:
            return
        if (
            requested.action in _ALWAYS_ALLOWED_TO_ROOT
            and call.caller.canonical_id == requested.bucket.owner
            and _is_root(call)
        ):
            call.stages.decision = ALLOWED_AS_OWNER
            return
        raise self._access_denied(call, requested, decision)

    def _access_denied(self, call: RequestContext, requested: RequestedAction, decision: Decision) -> S3Error:
        """The error. Only callers of the bucket owner's account learn which kind of policy denied.

        https://docs.aws.amazon.com/IAM/latest/UserGuide/troubleshoot_access-denied.html
        """
        call.stages.decision, call.stages.action = decision, requested.action
        arn = call.caller.identity.arn
        if call.caller.canonical_id != requested.bucket.owner or not arn:
            return S3Error("AccessDenied", reason=decision.reason)
        return S3Error("AccessDenied", decision.message(arn, requested.action, requested.arn), reason=decision.reason)


def _check_account_id(owner: str) -> None:
    if owner and not _ACCOUNT_ID.fullmatch(owner):
        raise S3Error("InvalidBucketOwnerAWSAccountID")


def require_snapshot_read(call: RequestContext, bucket: Bucket, name: str) -> None:
    """Raises AccessDenied unless the caller's own policies allow admin:ReadSnapshot, and its account owns the bucket.
    Bucket policies and ACLs are not evaluated, because a key with `s3:*` can write them."""
    caller = call.caller
    if not caller.root and caller.canonical_id != bucket.owner:
        raise S3Error("AccessDenied", reason="only the bucket owner's account can read its snapshots")
    require_allowed(
        call, AuthorizationRequest("admin:ReadSnapshot", snapshot_arn(bucket.name, name), caller.account_id)
    )


def read_only_error(alias: str) -> S3Error:
    """The error for any request to a snapshot other than reading or listing objects."""
    text = (
        f"{alias[:128]} names a snapshot, which is read-only and has no configuration. It supports only reading and "
        "listing objects. Send other requests to the bucket itself."
    )
    return S3Error("MethodNotAllowed", text, headers={"Allow": "GET, HEAD"})


def _is_root(call: RequestContext) -> bool:
    """Whether the caller is the root user of an account."""
    principal = call.caller.principal
    return principal is None or principal.kind == "root"


def _is_always_allowed(call: RequestContext, bucket: Bucket) -> bool:
    """Whether no policy needs to be evaluated: the server itself, or the root user of the bucket owner's or the
    operator's account, on a bucket without a policy."""
    caller = call.caller
    if caller.root:
        return POLICY_CONFIG not in bucket.configs or caller.identity.kind == "service"
    return caller.canonical_id == bucket.owner and caller.principal is None and POLICY_CONFIG not in bucket.configs


# Errors of requests for an object's tags, lock or ACL when the version is absent or a delete marker.


def missing_version_error(
    store: MetadataStore, authorization: Authorization, key: bytes, version_ref: VersionRef | None, method: str
) -> S3Error:
    """The error for an absent version, the current one if `version_ref` is None. `method`: of the request. Raises
    AccessDenied for a caller who may not learn that it is absent."""
    authorization.check_object(None)
    if authorization.snapshot is None and _is_marker(store, authorization.bucket.bucket_id, key, version_ref):
        return delete_marker_error(method)
    fields = {"Key": key.decode("utf-8", "replace")}
    if version_ref is None:
        return S3Error("NoSuchKey", fields=fields)
    return S3Error("NoSuchVersion", fields=fields | {"VersionId": version_ref_text(version_ref)})


def delete_marker_error(method: str) -> S3Error:
    """The error for a delete marker."""
    fields = {"Method": method, "ResourceType": "DeleteMarker"}
    return S3Error("MethodNotAllowed", fields=fields, headers={"x-amz-delete-marker": "true"})


def _is_marker(store: MetadataStore, bucket_id: BucketId, key: bytes, version_ref: VersionRef | None) -> bool:
    try:
        found: Version = (
            store.newest(bucket_id, key) if version_ref is None else store.version(bucket_id, key, version_ref)
        )
    except Missing:
        return False
    return found.delete_marker


# Administration, IAM and STS: actions on which no bucket policy or ACL has an effect.


_TEMPORARY_CREDENTIALS: Final = Decision(
    Effect.EXPLICIT_DENY, "session", "temporary credentials of this kind cannot perform administrative actions"
)
_ADMINISTERING_SESSIONS: Final = frozenset({ASSUMED_ROLE, CONSOLE, WEB_IDENTITY, LDAP})
_ASSUME_ROLE_ACTIONS: Final = frozenset({"sts:AssumeRole", "sts:TagSession", "sts:SetSourceIdentity"})


@dataclass(frozen=True, slots=True)
class AuthorizationRequest:
    """An action and its resource. `action`: as "iam:CreateUser". `account_id`: of the account that owns the resource,
    "" for the server's own. `keys`: condition keys that only this action has, in lower case ("iam:policyarn").
    `tags`: of the resource."""

    action: str
    resource: str
    account_id: str = ""
    keys: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    tags: Mapping[str, str] = field(default_factory=dict)


def with_entity_keys(request: AuthorizationRequest, entity: Entity | None) -> AuthorizationRequest:
    """The request with the tags and the permissions boundary of the existing entity as condition keys. Keys that the
    request sets itself remain. `entity`: None when it does not exist."""
    if entity is None:
        return request
    tags: Mapping[str, str] = getattr(entity, "tags", {})
    keys = {f"iam:resourcetag/{name}": (value,) for name, value in tags.items()}
    boundary: str = getattr(entity, "boundary", "")
    if boundary:
        keys["iam:permissionsboundary"] = (boundary,)
    return replace(request, keys={**keys, **request.keys}, tags=tags)


def evaluate(call: RequestContext, requested: AuthorizationRequest) -> Decision:
    """The decision of the caller's policies. The operator's root user may do everything, the root user of another
    account everything in it; users and sessions need a policy that allows it. Whether the caller may act on another
    account must be checked before: policies are evaluated as if the resource were in the caller's own."""
    caller = call.caller
    if (denial := temporary_credentials_denial(call, requested.action)) is not None:
        return denial
    if caller.root:
        return _ALLOWED_AS_OPERATOR
    resource = ResourceFacts(requested.account_id, resource_tags=requested.tags, more=requested.keys)
    context = S3Context(call.facts, caller.identity, call.now_ms, resource)
    request = PolicyRequest(caller.identity, requested.action, requested.resource, caller.account_id, context)
    return decide(request)


def temporary_credentials_denial(call: RequestContext, action: str) -> Decision | None:
    """The denial that applies to temporary credentials whatever their policies allow; None when there is none.

    Sessions of roles and of the web console have what their policies allow. Sessions of GetSessionToken and
    GetFederationToken, which users create for themselves, can neither administer nor create further sessions, so that
    none outlives or exceeds them. Those of GetSessionToken may assume roles, unless a session policy narrows them.

    https://docs.aws.amazon.com/IAM/latest/UserGuide/id_credentials_sts-comparison.html
    """
    session = call.caller.session
    if session is None or session.kind in _ADMINISTERING_SESSIONS or not action.startswith(("iam:", "sts:", "admin:")):
        return None
    if session.kind == SESSION and action in _ASSUME_ROLE_ACTIONS and not (session.policies or session.policy_arns):
        return None
    return _TEMPORARY_CREDENTIALS


def require_allowed(call: RequestContext, request: AuthorizationRequest) -> None:
    """Raises AccessDenied. Callers who are not anonymous learn which kind of policy denied."""
    decision = call.stages.decision = evaluate(call, request)
    call.stages.resource = request.resource
    if decision.allowed:
        return
    call.stages.action = request.action
    arn = call.caller.identity.arn
    if not arn:
        raise S3Error("AccessDenied", reason=decision.reason)
    raise S3Error("AccessDenied", decision.message(arn, request.action, request.resource), reason=decision.reason)
