"""Stores the versions that another ZapFS server replicates to this one, with their order, id, time, lock and ACL.

The sender needs s3:ReplicateObject, s3:ReplicateDelete and s3:ReplicateTags. What they may then do is done by
the server itself, as on S3: no further permission is asked for.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace

from app.core.cluster import ClusterState
from app.core.cluster.state import REMOTES
from app.core.errors import Missing, PlaceTaken, S3Error
from app.core.model import NO_LOCK, Attributes, Bucket, Version, Versioning
from app.core.policy.action_keys import NO_KEYS, ActionKeys, attribute_keys, write_keys
from app.core.policy.document import S3_SERVICE
from app.core.s3.acl import BUCKET_OWNER_ENFORCED, decode, ownership_of, public_access_block_of, without_public_grants
from app.core.s3.headers import WriteOptions
from app.core.s3.object_lock import settable_lock
from app.core.s3.replication import ReplicaFacts, merged
from app.core.s3.versions import SHARED_CONFIG, version_ref_text
from app.ports.metadata import MetadataStore
from app.services.auth.acls import amend_bucket
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import Authorizer
from app.services.context import Caller, ObjectRef, RequestContext

ALREADY_HERE = "PreconditionFailed"
"""The error for a version that is here: its bytes need not be sent."""


class Replicas:
    """Raises S3Error; StoreError from the store passes through."""

    def __init__(
        self,
        store: MetadataStore,
        guard: Authorizer,
        directory: AccountDirectory,
        state: Callable[[], ClusterState],
    ) -> None:
        self._store = store
        self._guard = guard
        self._directory = directory
        self._state = state

    @property
    def are_kept(self) -> bool:
        """Whether every node of this cluster reads versions in their place."""
        return self._state().all_nodes_read(REMOTES)

    def receive(
        self,
        call: RequestContext,
        target: ObjectRef,
        options: WriteOptions,
        facts: ReplicaFacts,
        upload_keys: ActionKeys = NO_KEYS,
    ) -> tuple[RequestContext, WriteOptions]:
        """The writer of a version that is about to arrive, and its options. Raises AccessDenied, InvalidRequest without
        versioning, and ALREADY_HERE. `upload_keys`: the condition keys of the upload that it completes."""
        requested = write_keys(options._replace(acl=None, lock=NO_LOCK))  # it has those of `facts`
        keys = {**upload_keys, **requested, **self._keys(target, facts, {})}
        bucket = self._authorize(call, target, "s3:ReplicateObject", keys)
        if options.attributes.tags:
            self._authorize(call, target, "s3:ReplicateTags", keys)
        if self._has(bucket, target, facts):
            raise _already_here()
        own, more = options.attributes, facts.attributes
        owner, acl = self._owner_and_acl(bucket, facts)
        attributes = replace(
            own,
            headers={**own.headers, **more.headers},
            metadata={**own.metadata, **more.metadata},
            acl=acl,
            replication=more.replication,
        )
        origin = facts.origin._replace(owner=owner)
        lock = settable_lock(bucket, more.lock, call.date)  # as on AWS, the default retention covers replicas
        return _as_server(call, bucket), options._replace(attributes=attributes, lock=lock, origin=origin, acl=None)

    def place_marker(self, call: RequestContext, target: ObjectRef, facts: ReplicaFacts) -> Version:
        """Add a delete marker in its place, if it is not here; durable on return."""
        bucket, origin = self._authorize(call, target, "s3:ReplicateDelete"), facts.origin
        owner, _ = self._owner_and_acl(bucket, facts)
        marker = Version(
            bucket_id=bucket.bucket_id,
            key=target.key,
            version_id=origin.version_id,
            seq=origin.seq,
            ref_id=b"",
            size=0,
            etag="",
            modified_ms=origin.modified_ms,
            owner=owner or bucket.owner,
            attributes=Attributes(replication=facts.attributes.replication),
            delete_marker=True,
        )
        try:
            return self._store.place_marker(marker)
        except PlaceTaken as taken:
            error = self.taken_error(target, facts, taken)
            if error.code != ALREADY_HERE:
                raise error from taken
            return marker

    def taken_error(self, target: ObjectRef, facts: ReplicaFacts, taken: PlaceTaken) -> S3Error:
        """The error for a version that has no place here."""
        if self._has(self._guard.bucket_get(target.bucket), target, facts):
            return _already_here()
        return S3Error("InvalidRequest", f"The version cannot be stored as a replica: {taken}.")

    def _has(self, bucket: Bucket, target: ObjectRef, facts: ReplicaFacts) -> bool:
        """Whether the version is here. A key may have another null version."""
        confirm_reads = self._store.begin_reads()
        try:
            is_here = self._store.version(bucket.bucket_id, target.key, facts.place).seq == facts.place.seq
        except Missing:
            return False
        confirm_reads()  # the sender will not send it again
        return is_here

    def change(self, call: RequestContext, target: ObjectRef, tags: Mapping[str, str], facts: ReplicaFacts) -> Version:
        """Bring tags, ACL, retention and legal hold of a version to what they were changed to last, here or there;
        durable on return. Raises NoSuchVersion."""
        keys = self._keys(target, facts, tags)
        self._authorize(call, target, "s3:ReplicateTags", keys)
        bucket = self._authorize(call, target, "s3:ReplicateObject", keys)
        owner, acl = self._owner_and_acl(bucket, facts)
        if facts.attributes.lock.mode or facts.attributes.lock.legal_hold:
            _require_lock(bucket)
        theirs = replace(facts.attributes, tags=tags, acl=acl)

        def amend(version: Version) -> Attributes:
            if version.seq != facts.place.seq:
                raise Missing("the stored null version is a different version")
            return merged(version.attributes, theirs if owner else replace(theirs, acl=version.attributes.acl))

        try:
            return self._store.version_amend(bucket.bucket_id, target.key, facts.place, amend)
        except Missing:
            raise S3Error("NoSuchVersion", fields={"VersionId": version_ref_text(facts.place)}) from None

    def _keys(self, target: ObjectRef, facts: ReplicaFacts, tags: Mapping[str, str]) -> ActionKeys:
        """The condition keys of the tags, the lock and the ACL that a replica gets."""
        owner, acl = self._owner_and_acl(self._guard.bucket_get(target.bucket), facts)
        return attribute_keys(replace(facts.attributes, tags=tags), decode(acl, owner) if acl else ())

    def _authorize(self, call: RequestContext, target: ObjectRef, action: str, keys: ActionKeys = NO_KEYS) -> Bucket:
        """The bucket, whose new versions are numbered by time from now on, as those of the other store."""
        if not self.are_kept:
            raise S3Error("NotImplemented", "A node of this cluster runs an older release that cannot store replicas.")
        bucket = self._guard.authorize(call, target.bucket, action, target.key, target.expected_owner, keys).bucket
        if bucket.versioning is Versioning.OFF:
            raise S3Error("InvalidRequest", "Destination bucket must have versioning enabled.")
        if SHARED_CONFIG not in bucket.configs:
            amend_bucket(self._store, bucket, shared)
        return bucket

    def _owner_and_acl(self, bucket: Bucket, facts: ReplicaFacts) -> tuple[str, str]:
        """Both are kept where ACLs are enabled and the owner has an account here; otherwise ""."""
        owner = facts.origin.owner
        if ownership_of(bucket) == BUCKET_OWNER_ENFORCED or not owner or not self._directory.account_id(owner):
            return "", ""
        if public_access_block_of(bucket).acls:  # a refusal would leave the data without a replica
            return owner, without_public_grants(facts.attributes.acl, owner)
        return owner, facts.attributes.acl


def _already_here() -> S3Error:
    return S3Error(ALREADY_HERE, "This version already exists.")


def shared(bucket: Bucket) -> Bucket:
    """The bucket once another store has versions of it too."""
    return replace(bucket, configs={**bucket.configs, SHARED_CONFIG: b"1"})


def _require_lock(bucket: Bucket) -> None:
    if not bucket.object_lock:
        raise S3Error("InvalidRequest", "Bucket is missing Object Lock Configuration")


def _as_server(call: RequestContext, bucket: Bucket) -> RequestContext:
    return call._replace(caller=Caller("", bucket.owner, "", "", root=True, principal=S3_SERVICE))
