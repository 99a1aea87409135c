"""Buckets: created, deleted, configured and tagged, and the objects, versions and uploads in them listed.

Every operation is authorized before its request body is read. Bucket configurations are stored with the bucket and
changed in one transaction.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from app.core import limits
from app.core.errors import Conflict, Missing, S3Error
from app.core.model import (
    NULL_VERSION_REF,
    Bucket,
    BucketId,
    ListedObject,
    RefId,
    TierState,
    Upload,
    Version,
    Versioning,
    VersionRef,
)
from app.core.policy.action_keys import (
    NO_KEYS,
    ActionKeys,
    acl_keys,
    listing_keys,
    resource_tag_keys,
    without_ignored_acl,
)
from app.core.policy.conditions import Spellings
from app.core.s3 import buckets, encryption
from app.core.s3 import headers as rules
from app.core.s3.acl import (
    ACL_CONFIG,
    BLOCK_EVERYTHING,
    BUCKET_OWNER_ENFORCED,
    OBJECT_WRITER,
    OWNERSHIP_CONFIG,
    PUBLIC_ACCESS_BLOCK_CONFIG,
    AclRequest,
    ownership_document,
    public_access_block_document,
)
from app.core.s3.buckets import ConfigKind, NamedConfigKind
from app.core.s3.compatibility import setting_hint
from app.core.s3.encryption import SSE_S3
from app.core.s3.headers import STANDARD, Tags
from app.core.s3.listing import ListingPage, ListingQuery, ScanBudget, list_page
from app.core.s3.notifications import NOTIFICATION_CONFIG, WATCH_CONFIG
from app.core.s3.replication import ACTIVE_CONFIG
from app.core.s3.retired_buckets import retired
from app.core.s3.versions import ANY_SEQ, MIGRATION_CONFIG, SHARED_CONFIG, parse_version_id, version_ref_of
from app.core.s3.xml import XmlNode
from app.core.snapshot_model import ORIGIN_FOLLOWER, BucketHasSnapshots
from app.ports.metadata import MetadataStore
from app.ports.version_reader import VersionReader
from app.runtime.tasks import take_turn
from app.services.auth.acls import ACL_HINT, AclResolver, BucketRef, amend_bucket
from app.services.auth.authorization import Authorizer, ignores_acl
from app.services.auth.snapshot_view import SnapshotView
from app.services.context import ClockAndIds, RequestContext
from app.services.deferred.principals import PRINCIPAL_SUFFIX, principal_record, put_named_record
from app.services.lookups import all_buckets, configured_buckets
from app.services.s3.bucket_origin import any_migrated
from app.services.s3.uncopied import NoRoomForCopy, UncopiedVersions

_REVEAL_BUCKET: Final = {"s3:ListBucket": listing_keys("", "/"), "s3:GetBucketLocation": NO_KEYS}


@dataclass(frozen=True, slots=True)
class BucketPage:
    """A page of ListBuckets. `next_after`: the name after which the next page begins, "" at the end."""

    buckets: list[Bucket]
    next_after: str


class NewBucket(NamedTuple):
    """What CreateBucket sets besides the name. `object_lock`: enables object lock, and versioning with it.
    `ownership`: one of OWNERSHIPS, "" for the server's default. `configs`: from the server's settings; not checked."""

    region: str = ""
    object_lock: bool = False
    ownership: str = ""
    acl: AclRequest | None = None
    tags: Mapping[str, str] = {}
    configs: Mapping[str, bytes] = {}


class BucketDefaults(NamedTuple):
    """Settings of a new bucket that the request leaves open. `ownership`: its object ownership. `blocks_public`: all
    four switches of its public access block are on. `encrypts`: its default encryption is SSE-S3."""

    ownership: str = BUCKET_OWNER_ENFORCED
    blocks_public: bool = True
    encrypts: bool = False


class Buckets:
    """Creates, finds, lists and deletes buckets, and sets their versioning. Raises S3Error; StoreError from the store
    passes through."""

    def __init__(
        self,
        store: MetadataStore,
        guard: Authorizer,
        ownership: AclResolver,
        sources: ClockAndIds,
        defaults: BucketDefaults = BucketDefaults(),  # noqa: B008 -- a value
    ) -> None:
        self._ownership = ownership
        self._defaults = defaults
        self._store = store
        self._guard = guard
        self._sources = sources

    def list(
        self, call: RequestContext, prefix: str = "", after: str = "", limit: int = limits.LIST_BUCKETS_MAX
    ) -> BucketPage:
        """The caller's buckets in order of name, beginning after the name `after`; at most `limit`."""
        try:
            self._require(call, _nonexistent_bucket(call, ""), "s3:ListAllMyBuckets")
        except S3Error as denied:
            if not call.caller.canonical_id:
                raise
            if not call.minio:
                hint = setting_hint("such callers get the buckets that they may list")
                raise S3Error(denied.code, f"{denied.message}. {hint}", reason=denied.reason) from None
            found = [*islice(self._usable(call, prefix, after), limit + 1)]
            if not found and not prefix and not after:
                raise
        else:
            found = self._store.buckets_scan(call.caller.canonical_id, prefix, after, limit + 1)
        page = found[:limit]
        return BucketPage(page, page[-1].name if len(found) > limit and page else "")

    def is_migrated(self, bucket: Bucket) -> bool:
        """Whether a bucket came from another store."""
        return any_migrated(self._store, [bucket])

    def has_migrated(self, owner: str) -> bool:
        """Whether any bucket of an account (canonical id) came from another store."""
        shared = configured_buckets(self._store, SHARED_CONFIG)
        return any_migrated(self._store, (bucket for bucket in shared if bucket.owner == owner))

    def _usable(self, call: RequestContext, prefix: str, after: str) -> Iterator[Bucket]:
        """The account's buckets whose top level the caller may list, or whose location it may read."""
        for bucket in all_buckets(self._store, call.caller.canonical_id, prefix, after):
            if any(self._guard.is_allowed(call, bucket, action, keys=keys) for action, keys in _REVEAL_BUCKET.items()):
                yield bucket

    def authorize_create(self, call: RequestContext, name: str, keys: ActionKeys = NO_KEYS) -> None:
        """Check only the permission to create a bucket. Raises AccessDenied."""
        self._require(call, _nonexistent_bucket(call, name), "s3:CreateBucket", keys)

    def create(self, call: RequestContext, name: str, settings: NewBucket, source_id: BucketId = b"") -> Bucket:
        """Create a bucket owned by the caller; durable on return. `source_id`: the bucket that it will be a clone of.

        Raises BucketAlreadyOwnedByYou, BucketAlreadyExists (names are shared by all accounts), TooManyBuckets,
        AccessDenied, InvalidBucketAclWithObjectOwnership.
        """
        bucket = self._new_bucket(call, name, settings)
        self._guard.directory.state().site.require_writable()
        if self._store.buckets_count(bucket.owner) >= limits.BUCKETS_PER_ACCOUNT_MAX:
            raise self._name_taken_error(call, name) if self.own(call, name) else S3Error("TooManyBuckets")
        bucket = self._store.bucket_place(bucket, source_id)
        try:
            self._store.bucket_create(bucket)
        except Conflict:
            raise self._name_taken_error(call, name) from None
        if call.minio:
            from app.services.s3.watching import announce_new_bucket  # most servers do not need it

            announce_new_bucket(self._store, call, bucket)
        return bucket

    def _new_bucket(self, call: RequestContext, name: str, settings: NewBucket) -> Bucket:
        """The bucket to be stored. Each setting in the request needs its own permission. Raises AccessDenied."""
        bucket = replace(_nonexistent_bucket(call, name), bucket_id=self._sources.new_id(), region=settings.region)
        keys = self._creation_keys(call, settings)
        self._require(call, bucket, "s3:CreateBucket", keys)
        ownership = settings.ownership or self._defaults.ownership
        configs = dict(settings.configs)
        if settings.ownership:
            self._require(call, bucket, "s3:PutBucketOwnershipControls", keys)
        if settings.ownership or ownership != OBJECT_WRITER:
            configs[OWNERSHIP_CONFIG] = ownership_document(ownership)
        if self._defaults.blocks_public:
            configs[PUBLIC_ACCESS_BLOCK_CONFIG] = public_access_block_document(BLOCK_EVERYTHING)
        if self._defaults.encrypts:
            configs[encryption.ENCRYPTION_CONFIG] = encryption.default_encryption_document(SSE_S3)
        if settings.tags:
            self._require(call, bucket, "s3:TagResource", keys)
            configs = with_tags(configs, settings.tags)
        bucket = replace(bucket, configs=configs)
        if settings.object_lock:
            self._require(call, bucket, "s3:PutBucketObjectLockConfiguration", keys)
            self._require(call, bucket, "s3:PutBucketVersioning", keys)
            bucket = replace(bucket, versioning=Versioning.ENABLED, object_lock=True)
        if settings.acl is None or ignores_acl(call, bucket):
            return bucket
        self._require(call, bucket, "s3:PutBucketAcl", keys)
        return self._with_acl(bucket, settings.acl)

    def _creation_keys(self, call: RequestContext, settings: NewBucket) -> ActionKeys:
        keys = {**acl_keys(settings.acl), **resource_tag_keys(settings.tags)}
        if settings.region:
            keys["s3:locationconstraint"] = Spellings((settings.region, buckets.canonical_region(settings.region)))
        if settings.ownership:
            keys["s3:x-amz-object-ownership"] = (settings.ownership,)
        is_acl_ignored = call.minio and (settings.ownership or self._defaults.ownership) == BUCKET_OWNER_ENFORCED
        return without_ignored_acl(keys) if is_acl_ignored else keys

    def _with_acl(self, bucket: Bucket, request: AclRequest) -> Bucket:
        try:
            acl = self._ownership.bucket_acl(bucket, request)
        except S3Error as error:
            if error.code != "AccessControlListNotSupported":
                raise
            message = S3Error("InvalidBucketAclWithObjectOwnership").message.rstrip(".")
            raise S3Error("InvalidBucketAclWithObjectOwnership", f"{message}. {ACL_HINT}") from None
        return replace(bucket, configs={**bucket.configs, ACL_CONFIG: acl.encode()}) if acl else bucket

    def _require(self, call: RequestContext, bucket: Bucket, action: str, keys: ActionKeys = NO_KEYS) -> None:
        """Require permission for an action on a bucket that does not exist yet: the caller's own policies decide.
        Raises AccessDenied, also for every anonymous caller."""
        if not call.caller.canonical_id:
            raise S3Error("AccessDenied", reason="anonymous callers cannot own buckets")
        self._guard.require_permission(call, bucket, action, keys=keys)

    def own(self, call: RequestContext, name: str) -> Bucket | None:
        """The bucket of this name, if the caller's account owns it."""
        try:
            bucket = self._store.bucket_get(name)
        except Missing:
            return None
        return bucket if bucket.owner == call.caller.canonical_id else None

    def _name_taken_error(self, call: RequestContext, name: str) -> S3Error:
        confirm_reads = self._store.begin_reads()
        try:
            owner = self._store.bucket_get(name).owner
        except Missing:
            return S3Error("OperationAborted", reason="the bucket was deleted while it was being created")
        if owner == call.caller.canonical_id:
            confirm_reads()  # clients take this error for success
            return S3Error("BucketAlreadyOwnedByYou", fields={"BucketName": name})
        return S3Error("BucketAlreadyExists", fields={"BucketName": name})

    def find(self, call: RequestContext, name: str, expected_owner: str, action: str) -> Bucket:
        """The bucket, if the caller may perform `action` on it. Raises NoSuchBucket, AccessDenied."""
        return self._guard.authorize(call, name, action, expected_owner=expected_owner).bucket

    def set_versioning(self, call: RequestContext, name: str, expected_owner: str, versioning: Versioning) -> None:
        """Enable or suspend versioning; durable on return. Raises InvalidBucketState when suspending it on a bucket
        with object lock, or one that replicates.

        https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketVersioning.html
        """
        bucket = self.find(call, name, expected_owner, "s3:PutBucketVersioning")

        def amend(current: Bucket) -> Bucket:
            replicates = ACTIVE_CONFIG in current.configs
            kept_by = "An Object Lock" if current.object_lock else "A replication" if replicates else ""
            if kept_by and versioning is not Versioning.ENABLED:
                message = f"{kept_by} configuration is present on this bucket, so the versioning state cannot be"
                raise S3Error("InvalidBucketState", f"{message} changed.")  # Terraform matches this text
            return replace(current, versioning=versioning)

        amend_bucket(self._store, bucket, amend)

    def delete(self, call: RequestContext, name: str, expected_owner: str = "") -> None:
        """Delete an empty bucket, aborting its uploads in progress. Raises BucketNotEmpty while it has any version or
        delete marker, or a snapshot. The snapshots of a former follower stay, in a retired bucket."""
        bucket = self.find(call, name, expected_owner, "s3:DeleteBucket")
        if self._store.versions_scan(bucket.bucket_id, b"", None, None, 1):
            raise _not_empty(bucket)
        snapshots = self._store.snapshots_list(bucket.bucket_id)
        if any(snapshot.origin != ORIGIN_FOLLOWER for snapshot in snapshots):
            raise _has_snapshots(bucket)
        self._abort_uploads(bucket.bucket_id)
        try:
            if snapshots:
                prefix = f"deleted-{self._sources.new_id()[-3:].hex()}"
                self._store.sites().bucket_retire(retired(bucket, prefix, call.date, 0))
            else:
                self._store.bucket_delete(bucket.bucket_id)
        except BucketHasSnapshots:
            raise _has_snapshots(bucket) from None
        except Conflict:
            raise _not_empty(bucket) from None
        except Missing:
            raise S3Error("NoSuchBucket", fields={"BucketName": name}) from None
        if WATCH_CONFIG in bucket.configs:
            from app.services.s3.watching import announce_deleted_bucket  # most servers do not need it

            announce_deleted_bucket(self._store, call, bucket)

    def _abort_uploads(self, bucket_id: BucketId) -> None:
        """One pass in order of key and upload id. Uploads begun behind its position are not aborted, so the pass
        ends."""
        key, upload_id = b"", b""
        while page := self._store.uploads_scan(bucket_id, key, upload_id, None, limits.LIST_KEYS_MAX):
            for upload in page:
                with suppress(Missing):
                    self._store.upload_abort(upload.upload_id)
            key, upload_id = page[-1].key, page[-1].upload_id


def _not_empty(bucket: Bucket) -> S3Error:
    """The error for a bucket with versions. It mentions versions because a listing of current objects may be empty."""
    more = "" if bucket.versioning is Versioning.OFF else " You must delete all versions in the bucket."
    message = f"The bucket you tried to delete is not empty.{more}"
    return S3Error("BucketNotEmpty", message, fields={"BucketName": bucket.name})


def _has_snapshots(bucket: Bucket) -> S3Error:
    message = (
        f"The bucket you tried to delete has snapshots. Delete them first: zapfs admin snapshot list {bucket.name}"
    )
    return S3Error("BucketNotEmpty", message, fields={"BucketName": bucket.name})


def _nonexistent_bucket(call: RequestContext, name: str) -> Bucket:
    """A bucket of the caller that is not stored, to authorize actions on."""
    return Bucket(b"", name, call.caller.canonical_id, call.now_ms)


# Bucket tags. S3 Control adds and removes single tags; PutBucketTagging replaces the whole set.


_TAGGING: Final = buckets.TAGGING.name


class BucketResource(NamedTuple):
    """A bucket as named by its ARN. `account`: id of the account expected to own it, or the caller's own."""

    bucket: str
    account: str


class BucketTags:
    """S3 Control's operations on bucket tags. Raises S3Error; StoreError from the store passes through."""

    def __init__(self, store: MetadataStore, guard: Authorizer) -> None:
        self._store = store
        self._guard = guard

    def get(self, call: RequestContext, resource: BucketResource) -> Tags:
        """The bucket's tags, {} for none. Raises NoSuchBucket, AccessDenied."""
        return rules.stored_tags(self._authorize(call, resource, "s3:ListTagsForResource").configs.get(_TAGGING))

    def add(self, call: RequestContext, resource: BucketResource, tags: Tags) -> None:
        """Add tags, replacing the values of existing keys; durable on return. Raises BadRequest for more than 50
        tags."""
        bucket = self._authorize(call, resource, "s3:TagResource", resource_tag_keys(tags))
        self._amend(bucket, lambda old: {**old, **tags})

    def remove(self, call: RequestContext, resource: BucketResource, keys: Collection[str]) -> None:
        """Remove the tags with these keys; absent keys are ignored. Durable on return."""
        bucket = self._authorize(call, resource, "s3:UntagResource", {"aws:tagkeys": tuple(keys)})
        self._amend(bucket, lambda old: {key: value for key, value in old.items() if key not in keys})

    def _authorize(
        self, call: RequestContext, resource: BucketResource, action: str, keys: ActionKeys = NO_KEYS
    ) -> Bucket:
        expected = "" if resource.account == call.caller.account_id else resource.account
        return self._guard.authorize(call, resource.bucket, action, expected_owner=expected, keys=keys).bucket

    def _amend(self, bucket: Bucket, change: Callable[[Tags], Tags]) -> None:
        def amend(current: Bucket) -> Bucket:
            tags = change(rules.stored_tags(current.configs.get(_TAGGING)))
            rules.check_bucket_tag_count(tags)
            return replace(current, configs=with_tags(current.configs, tags))

        amend_bucket(self._store, bucket, amend)


def with_tags(configs: Mapping[str, bytes], tags: Tags) -> dict[str, bytes]:
    """The configurations with `tags` in place of the bucket's present tags."""
    others = {kind: document for kind, document in configs.items() if kind != _TAGGING}
    return {**others, _TAGGING: rules.tagging_document(tags)} if tags else others


# Bucket configurations stored as one document each, or several by name, with the permissions of their kind.


ReadDocument = Callable[[], bytes]
"""Reads the request body; called after the caller is authorized."""


class ConfigPage(NamedTuple):
    """A page of named configurations, in order of id. `next_after`: the id after which the next page begins, "" at
    the end."""

    documents: list[bytes]
    next_after: str


class BucketConfigs:
    """Reads, replaces and deletes bucket configurations. Raises S3Error; StoreError from the store passes through."""

    def __init__(self, store: MetadataStore, guard: Authorizer) -> None:
        self._store = store
        self._guard = guard

    # --- one document per bucket

    def get(self, call: RequestContext, target: BucketRef, kind: ConfigKind) -> bytes:
        """The canonical document. Without one, returns the empty document that S3 returns for this kind, or
        raises the kind's error (`kind.absent`). Raises NoSuchBucket, AccessDenied."""
        bucket = self._guard.authorize(call, target.bucket, kind.reads, expected_owner=target.expected_owner).bucket
        stored = bucket.configs.get(kind.name)
        if stored is not None and not kind.is_empty(kind.grammar.parse_stored(stored)):
            return stored
        if kind.absent.startswith("<"):
            return kind.absent.encode()
        raise S3Error(kind.absent, fields={"BucketName": bucket.name})

    def put(self, call: RequestContext, target: BucketRef, kind: ConfigKind, read: ReadDocument) -> None:
        """Replace the configuration; an empty document removes it. Durable on return. Raises what the kind's grammar
        and rules raise, NoSuchBucket, AccessDenied."""
        bucket = self._guard.authorize(call, target.bucket, kind.writes, expected_owner=target.expected_owner).bucket
        node = kind.grammar.parse(read())
        self._check_other_buckets(kind, node)
        document = kind.grammar.write(node)

        def amend(current: Bucket) -> Bucket:
            kind.check_changeable(current)
            kind.check(current, node)
            without = _without_config(kind.name, current)
            if kind.is_empty(node):
                return without
            return replace(without, configs={**without.configs, kind.name: document})

        amend_bucket(self._store, bucket, amend)

    def delete(self, call: RequestContext, target: BucketRef, kind: ConfigKind) -> None:
        """Remove the configuration, if there is one; durable on return."""
        bucket = self._guard.authorize(call, target.bucket, kind.writes, expected_owner=target.expected_owner).bucket

        def amend(current: Bucket) -> Bucket:
            kind.check_changeable(current)
            return _without_config(kind.name, current)

        amend_bucket(self._store, bucket, amend)

    def _check_other_buckets(self, kind: ConfigKind, node: XmlNode) -> None:
        """Check the rules on other buckets named in the document, such as a replication's destination. They are
        checked only when the document is put: a later change of those buckets is not refused."""
        for name in kind.buckets(node):
            try:
                versioning = self._store.bucket_get(name).versioning
            except Missing:
                versioning = Versioning.OFF
            if versioning is not Versioning.ENABLED:
                raise S3Error("InvalidRequest", "Destination bucket must have versioning enabled.")

    # --- several documents of a kind, by name

    def get_named(self, call: RequestContext, target: BucketRef, kind: NamedConfigKind, name: str) -> bytes:
        """One canonical document. Raises NoSuchConfiguration."""
        bucket = self._guard.authorize(call, target.bucket, kind.reads, expected_owner=target.expected_owner).bucket
        try:
            stored = self._store.config_get(bucket.bucket_id, kind.name, name)
        except Missing:
            raise S3Error("NoSuchConfiguration") from None
        kind.grammar.parse_stored(stored)
        return stored

    def put_named(
        self, call: RequestContext, target: BucketRef, kind: NamedConfigKind, name: str, read: ReadDocument
    ) -> None:
        """Add or replace one configuration; durable on return. Raises TooManyConfigurations above 1,000, IdMismatch
        when the id in the document is not the request's, and what the grammar raises."""
        bucket = self._guard.authorize(call, target.bucket, kind.writes, expected_owner=target.expected_owner).bucket
        node = kind.grammar.parse(read())
        if node.text("Id") != name:
            raise S3Error("IdMismatch")
        try:
            document = kind.grammar.write(node)
            if kind is buckets.INVENTORY:
                record = principal_record(call, self._guard.directory.state(), document)
                put_named_record(self._store, bucket, kind.name, name, record)
            self._store.config_put(bucket.bucket_id, kind.name, name, document, limits.NAMED_CONFIGS_MAX)
        except Conflict:
            raise S3Error("TooManyConfigurations") from None
        except Missing:
            raise S3Error("NoSuchBucket", fields={"BucketName": bucket.name}) from None

    def delete_named(self, call: RequestContext, target: BucketRef, kind: NamedConfigKind, name: str) -> None:
        """Remove one configuration; durable on return. Raises NoSuchConfiguration."""
        bucket = self._guard.authorize(call, target.bucket, kind.writes, expected_owner=target.expected_owner).bucket
        try:
            self._store.config_delete(bucket.bucket_id, kind.name, name)
        except Missing:
            raise S3Error("NoSuchConfiguration") from None

    def list_named(self, call: RequestContext, target: BucketRef, kind: NamedConfigKind, after: str) -> ConfigPage:
        """At most NAMED_CONFIGS_PAGE documents in order of id, beginning after the id `after`."""
        bucket = self._guard.authorize(call, target.bucket, kind.reads, expected_owner=target.expected_owner).bucket
        page = limits.NAMED_CONFIGS_PAGE
        found = self._store.configs_scan(bucket.bucket_id, kind.name, after, page + 1)
        documents = [document for _, document in found[:page]]
        return ConfigPage(documents, found[page - 1][0] if len(found) > page else "")


def _without_config(name: str, bucket: Bucket) -> Bucket:
    configs = {kind: document for kind, document in bucket.configs.items() if kind != name}
    return replace(bucket, configs=configs)


# Configurations whose documents are computed from the request: lifecycle, notifications and access logs.


class ConfigRequest(NamedTuple):
    """The bucket addressed, and the action to authorize. `expected_owner`: an account id, or ""."""

    bucket: str
    action: str
    expected_owner: str = ""


MakeDocuments = Callable[[Bucket], Mapping[str, bytes | None]]
"""The documents to store by kind, None to remove one; called after the caller is authorized. Raises S3Error."""


class RuleConfigs:
    """Reads and replaces them. Raises S3Error; StoreError from the store passes through."""

    def __init__(self, store: MetadataStore, guard: Authorizer) -> None:
        self._store = store
        self._guard = guard

    def get(self, call: RequestContext, request: ConfigRequest) -> Bucket:
        """The bucket, with its documents in `configs`. Raises NoSuchBucket, AccessDenied."""
        return self._authorize(call, request)

    def put(self, call: RequestContext, request: ConfigRequest, make: MakeDocuments) -> None:
        """Store the documents that `make` returns; durable on return. Raises what `make` raises, NoSuchBucket,
        AccessDenied."""
        bucket = self._authorize(call, request)
        changes = dict(make(bucket))
        if NOTIFICATION_CONFIG in changes:
            document, state = changes[NOTIFICATION_CONFIG], self._guard.directory.state()
            changes[NOTIFICATION_CONFIG + PRINCIPAL_SUFFIX] = document and principal_record(call, state, document)

        def amend(current: Bucket) -> Bucket:
            configs = {**current.configs, **changes}
            return replace(current, configs={kind: text for kind, text in configs.items() if text is not None})

        amend_bucket(self._store, bucket, amend)

    def find_bucket(self, name: str) -> Bucket | None:
        """Another bucket named in a document, without a permission check; None when there is none."""
        try:
            return self._store.bucket_get(name)
        except Missing:
            return None

    def _authorize(self, call: RequestContext, request: ConfigRequest) -> Bucket:
        return self._guard.authorize(call, request.bucket, request.action, expected_owner=request.expected_owner).bucket


# Listings: pages of a bucket's objects, versions and uploads, grouped by delimiter.


class VersionPage(NamedTuple):
    """A page of versions. `latest`: for each item, whether it is the newest version of its key."""

    page: ListingPage[Version]
    latest: list[bool]


class ListedDetails(NamedTuple):
    """What MinIO's listings add to an object on request."""

    metadata: Mapping[str, str]
    tags: Tags


class Listing:
    """Lists objects, versions and uploads. Raises S3Error; StoreError from the store passes through."""

    def __init__(self, store: MetadataStore, guard: Authorizer) -> None:
        self._store = store
        self._guard = guard

    def objects(
        self, call: RequestContext, bucket: str, expected_owner: str, query: ListingQuery
    ) -> ListingPage[ListedObject]:
        """Current versions in binary order of key. A truncated page of a snapshot may be short or empty."""
        bucket_id, source = self._authorize(call, bucket, expected_owner, "s3:ListBucket", _listing_keys(query))
        source, budget = _with_budget(source) if query.has_next_marker else (source, None)

        def scan(start: bytes, inclusive: bool, stop: bytes | None, limit: int) -> list[ListedObject]:
            return source.currents_scan(bucket_id, start, inclusive, stop, limit)

        take_turn(query.keys_max)
        with call.stages.timed("list"):
            return list_page(scan, query, budget)

    def tier_states(self, call: RequestContext, objects: Iterable[ListedObject]) -> list[TierState | None]:
        """For each object of the page that `call` has just listed, its state in a tier. Reads one version for each
        object outside the class STANDARD."""
        bucket = call.stages.bucket
        assert bucket is not None
        source = call.stages.snapshot or self._store
        return [None if each.storage_class == STANDARD else _tier_state(source, bucket, each) for each in objects]

    def details_of_objects(self, call: RequestContext, objects: Sequence[ListedObject]) -> list[ListedDetails]:
        """For each object of the page that `call` has just listed, the metadata and tags that the caller may read.
        Empty for an object that was replaced since."""
        bucket = call.stages.bucket
        assert bucket is not None
        source, newest = call.stages.snapshot or self._store, dict[bytes, Version]()
        if objects and MIGRATION_CONFIG not in bucket.configs:  # the listing of a source has no metadata
            stop = objects[-1].key + b"\0"
            bounded, _ = _with_budget(source)  # the objects that it does not reach are looked up below
            for version in bounded.versions_scan(bucket.bucket_id, objects[0].key, None, stop, 2 * len(objects)):
                newest.setdefault(version.key, version)
        details = []
        for listed in objects:
            found = newest.get(listed.key) or _find(source, bucket, listed.key, None)
            is_listed = found is not None and (found.etag, found.size) == (listed.etag, listed.size)
            details.append(self._details(call, bucket, found if is_listed else None, ""))
        return details

    def details_of_versions(self, call: RequestContext, versions: Sequence[Version]) -> list[ListedDetails]:
        """As `details_of_objects`, for a page of versions."""
        bucket = call.stages.bucket
        assert bucket is not None
        found: Iterable[Version | None] = versions
        if MIGRATION_CONFIG in bucket.configs:
            found = (_find(self._store, bucket, version.key, version_ref_of(version)) for version in versions)
        return [self._details(call, bucket, version, "Version") for version in found]

    def _details(self, call: RequestContext, bucket: Bucket, version: Version | None, by: str) -> ListedDetails:
        """Return the metadata and tags of a version that the caller may read.

        `by`: "Version" if the caller would have to name the version to read it.
        """
        if version is None or version.delete_marker:
            return ListedDetails({}, {})
        attributes, allows = version.attributes, partial(self._guard.is_allowed, call, bucket)
        metadata = rules.visible_metadata(attributes) if allows(f"s3:GetObject{by}", version.key, version) else {}
        has_tags = attributes.tags and allows(f"s3:GetObject{by}Tagging", version.key, version)
        return ListedDetails(metadata, attributes.tags if has_tags else {})

    def versions(
        self, call: RequestContext, bucket: str, expected_owner: str, query: ListingQuery, after_version: str = ""
    ) -> VersionPage:
        """Versions and delete markers in order of key, the newest of a key first. `after_version`, a version id that
        need not exist any more, continues after that version of the key `query.after`; without it the page begins
        after that key."""
        keys = _listing_keys(query)
        authorization = self._guard.authorize(call, bucket, "s3:ListBucketVersions", b"", expected_owner, keys)
        bucket_id = authorization.bucket.bucket_id
        source = authorization.snapshot or self._store
        bounded, budget = _with_budget(source)
        scan = _VersionScan(bounded, bucket_id)
        newest_seq = None
        take_turn(query.keys_max)
        if after_version:
            scan.resume(query.after, self._seq_of(source, authorization.bucket, query.after, after_version))
            newest_seq = self._newest_seq(source, bucket_id, query.after)
        with call.stages.timed("list"):
            page = list_page(scan.rows, query, budget)
        return VersionPage(page, _latest(page.items, query.after if after_version else None, newest_seq))

    def _seq_of(self, source: VersionReader, bucket: Bucket, key: bytes, text: str) -> int:
        """The sequence number of a version id. That of the null version is looked up; when it is gone, 0 skips the
        rest of the key's versions. When a UUID is gone, they are all listed, as by MinIO: a client that deletes each
        page must miss none."""
        place = parse_version_id(text)
        if place != NULL_VERSION_REF:
            return place.seq or _scanned_seq(source, bucket.bucket_id, key, place.version_id, ANY_SEQ)
        if MIGRATION_CONFIG in bucket.configs:
            return _scanned_seq(source, bucket.bucket_id, key, place.version_id, 0)
        try:
            return source.version(bucket.bucket_id, key, place).seq
        except Missing:
            return 0

    def _newest_seq(self, source: VersionReader, bucket_id: BucketId, key: bytes) -> int | None:
        """By a scan, because a lookup would make a migration copy the version."""
        newest = source.versions_scan(bucket_id, key, None, key + b"\0", 1)
        return newest[0].seq if newest else None

    def _authorize(
        self, call: RequestContext, bucket: str, expected_owner: str, action: str, keys: ActionKeys
    ) -> tuple[BucketId, VersionReader]:
        authorization = self._guard.authorize(call, bucket, action, b"", expected_owner, keys)
        return authorization.bucket.bucket_id, authorization.snapshot or self._store

    def uploads(
        self,
        call: RequestContext,
        bucket: str,
        expected_owner: str,
        query: ListingQuery,
        after_upload: RefId | None = None,
    ) -> ListingPage[Upload]:
        """Uploads in progress in order of key and upload id. `after_upload` continues after that upload of the key
        `query.after`; without it the page begins after that key."""
        keys = _listing_keys(query, has_max_keys=False)
        bucket_id, _ = self._authorize(call, bucket, expected_owner, "s3:ListBucketMultipartUploads", keys)
        scan = _UploadScan(self._store, bucket_id)
        if after_upload is not None:
            scan.resume(query.after, after_upload)
        take_turn(query.keys_max)
        return list_page(scan.rows, query)


def _with_budget(source: VersionReader) -> tuple[VersionReader, ScanBudget | None]:
    """Only the scans of a snapshot step over rows, and so need a budget."""
    if not isinstance(source, SnapshotView):
        return source, None
    budget = ScanBudget()
    return source.within(budget), budget


def _listing_keys(query: ListingQuery, *, has_max_keys: bool = True) -> ActionKeys:
    stated = query.stated
    prefix = query.prefix.decode("utf-8", "replace") if query.prefix or "prefix" in stated else None
    delimiter = query.delimiter.decode("utf-8", "replace") if query.delimiter or "delimiter" in stated else None
    max_keys = int(stated["max-keys"]) if has_max_keys and stated.get("max-keys") else None
    return listing_keys(prefix, delimiter, max_keys)


def _find(source: VersionReader, bucket: Bucket, key: bytes, place: VersionRef | None) -> Version | None:
    is_migrated = place is not None and MIGRATION_CONFIG in bucket.configs
    if is_migrated and isinstance(source, UncopiedVersions) and (uncopied := source.uncopied(bucket, key, place)):
        return uncopied.version
    try:
        return source.current(bucket.bucket_id, key) if place is None else source.version(bucket.bucket_id, key, place)
    except NoRoomForCopy as error:
        if not (uncopied := error.find()):
            raise
        return uncopied.version
    except Missing:
        return None


def _tier_state(source: VersionReader, bucket: Bucket, listed: ListedObject) -> TierState | None:
    newest = source.versions_scan(bucket.bucket_id, listed.key, None, listed.key + b"\0", 1)
    return newest[0].attributes.tier if newest and newest[0].modified_ms == listed.modified_ms else None


def _latest(items: list[Version], resumed: bytes | None, newest_seq: int | None) -> list[bool]:
    """For each version of a page, whether it is the newest of its key: the first of each key is, except in the key
    `resumed`, whose newest version may be on an earlier page."""
    latest, previous = [], None
    for version in items:
        if version.key == resumed:
            latest.append(version.seq == newest_seq)
        else:
            latest.append(version.key != previous)
        previous = version.key
    return latest


def _scanned_seq(source: VersionReader, bucket_id: BucketId, key: bytes, version_id: bytes, if_gone: int) -> int:
    """Found by a scan, because a lookup would make a migration copy the version."""
    after = None
    while page := source.versions_scan(bucket_id, key, after, key + b"\0", limits.LIST_KEYS_MAX):
        for version in page:
            if version.version_id == version_id:
                return version.seq
        after = page[-1].seq
    return if_gone


class _VersionScan:
    """Scans versions from where the last batch ended. list_page continues by key alone, but a key has several
    versions, so the position kept here is (key, sequence number)."""

    def __init__(self, store: VersionReader, bucket_id: BucketId) -> None:
        self._store = store
        self._bucket_id = bucket_id
        self._position: tuple[bytes, int] = (b"", 0)

    def resume(self, key: bytes, seq: int) -> None:
        self._position = (key, seq)

    def rows(self, start: bytes, inclusive: bool, stop: bytes | None, limit: int) -> list[Version]:
        key, seq = self._position
        # list_page seeks with an inclusive start. That key may be the one in which the last batch ended.
        after_seq = None if inclusive else seq if start == key else 0
        found = self._store.versions_scan(self._bucket_id, start, after_seq, stop, limit)
        if found:
            self._position = (found[-1].key, found[-1].seq)
        return found


class _UploadScan:
    """Scans uploads from where the last batch ended. list_page continues by key alone, but a key may have several
    uploads, so the position kept here is (key, upload id)."""

    def __init__(self, store: MetadataStore, bucket_id: BucketId) -> None:
        self._store = store
        self._bucket_id = bucket_id
        self._position: tuple[bytes, RefId] = (b"", b"")

    def resume(self, key: bytes, upload_id: RefId) -> None:
        self._position = (key, upload_id)

    def rows(self, start: bytes, inclusive: bool, stop: bytes | None, limit: int) -> list[Upload]:
        key, upload_id = self._position
        if inclusive or start != key:
            upload_id = b"" if inclusive else b"\xff" * 17
        found = self._store.uploads_scan(self._bucket_id, start, upload_id, stop, limit)
        if found:
            self._position = (found[-1].key, found[-1].upload_id)
        return found
