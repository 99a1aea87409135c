"""Validates, stores and restarts replication configurations.

https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketReplication.html
"""

import json
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import product
from typing import Final, NamedTuple

from app.core.callbacks import do_nothing
from app.core.cluster import ClusterState
from app.core.cluster.remotes import Remote
from app.core.cluster.state import REMOTES
from app.core.errors import Corrupt, Missing, S3Error, Unavailable
from app.core.model import Bucket, BucketId, Versioning
from app.core.s3.buckets import REPLICATION, check_replication
from app.core.s3.migration import moving_bucket
from app.core.s3.replication import ACTIVE_CONFIG, Destination, ReplicationRule, rules_of
from app.core.s3.versions import SHARED_CONFIG
from app.core.s3.xml import XmlNode
from app.ports.metadata import MetadataStore
from app.ports.remotes import RemoteRefusal, Remotes
from app.services.auth.acls import BucketRef, amend_bucket
from app.services.auth.authorization import AuthorizationRequest, Authorizer, evaluate
from app.services.context import RequestContext
from app.services.deferred.principals import PRINCIPAL_SUFFIX, principal_record
from app.services.replication.owners import bound_owners, encode_owners
from app.services.s3.buckets import ReadDocument

ROUTES: Final = "replication/"
"""Notes of which bucket replicates where; they name its queues. One stays until its bucket is deleted."""
RESYNCS: Final = "resync/"
"""Notes of buckets whose older versions are being queued."""
_PERMISSIONS: Final = ("s3:ReplicateObject", "s3:ReplicateDelete", "s3:ReplicateTags")
READ_ACTIONS: Final = ("s3:GetObjectVersionForReplication", "s3:GetObjectVersion", "s3:GetObject")
_PRINCIPAL: Final = REPLICATION.name + PRINCIPAL_SUFFIX
_NO_VERSIONING: Final = "Destination bucket must have versioning enabled."


class Route(NamedTuple):
    """Where a bucket replicates to."""

    bucket_id: BucketId
    bucket: str
    destination: Destination

    def encode(self) -> bytes:
        return json.dumps([self.bucket, *self.destination]).encode()

    @property
    def note(self) -> str:
        return self.note_below(ROUTES)

    def note_below(self, prefix: str) -> str:
        """The name of this route's note of another kind."""
        return f"{prefix}{self.bucket_id.hex()}/{self.destination.token}"

    @classmethod
    def of(cls, note: str, document: bytes) -> "Route":
        """Raises Corrupt."""
        try:
            bucket, remote, target = json.loads(document)
            return cls(bytes.fromhex(note.split("/")[1]), bucket, Destination(remote, target))
        except (ValueError, IndexError) as error:
            raise Corrupt(f"the note {note} cannot be parsed") from error


class Resync(NamedTuple):
    """How far a bucket's versions are queued: behind version `seq` of `key` (in hexadecimal digits). `only_failed`:
    those that a destination refused; otherwise all that it does not have. `begun_ms`: when it was asked for."""

    only_failed: bool
    begun_ms: int
    key: str = ""
    seq: int = 0


class ReplicationSettings:
    """Raises S3Error; StoreError from the store passes through. `remotes()`: loads what asks other servers.
    `catch_up()`: waits shortly for a newer control state, for a remote that was added a moment ago."""

    def __init__(
        self,
        store: MetadataStore,
        guard: Authorizer,
        state: Callable[[], ClusterState],
        remotes: Callable[[], Remotes],
        catch_up: Callable[[], object] = do_nothing,
    ) -> None:
        self._store = store
        self._guard = guard
        self._state = state
        self._remotes = remotes
        self._catch_up = catch_up

    def put(self, call: RequestContext, target: BucketRef, read: ReadDocument) -> None:
        """Replace the configuration, which acts from now on; durable on return. For a destination here, the caller
        must be allowed to read the source and to replicate at the destination. A remote needs admin:UseRemote.

        Raises InvalidRequest without versioning on both sides, for an unknown remote, or for a wrong Account.
        """
        bucket = self._guard.authorize(call, target.bucket, REPLICATION.writes, expected_owner=target.expected_owner)
        node = REPLICATION.grammar.parse(read())
        check_replication(bucket.bucket, node)
        rules, owners = rules_of(node), {}
        for destination in _destinations(rules):
            if destination.remote:
                self._check_remote(call, destination)
            else:
                own = [rule for rule in rules if rule.destination == destination]
                owners[destination.bucket] = self._check_local(call, bucket.bucket, own).owner
            if reason := migration_loop(bucket.bucket, destination, self._state().remotes.get):
                raise S3Error("InvalidRequest", reason)
        self.activate(bucket.bucket, node, call, owners)

    def activate(
        self, bucket: Bucket, node: XmlNode, call: RequestContext, owners: Mapping[str, str] | None = None
    ) -> None:
        """Store a configuration that was checked, and act on it as the caller. `owners`: of the local destinations."""
        if not self._state().all_nodes_read(REMOTES):
            text = (
                "A node runs an older release that does not support replication. Upgrade all nodes first; see zapfs "
                "admin cluster status"
            )
            raise S3Error("InvalidRequest", text)
        rules, document = rules_of(node), REPLICATION.grammar.write(node)
        record = principal_record(call, self._state(), document)
        for destination in _destinations(rules):
            route = Route(bucket.bucket_id, bucket.name, destination)
            self._store.note_put(route.note, route.encode())

        def amend(current: Bucket) -> Bucket:
            check_replication(current, node)
            # A disabled rule keeps its binding, so that enabling it is no consent to a new owner.
            kept = {name: owner for name, owner in bound_owners(current).items() if name.encode() in document}
            bindings = encode_owners({**kept, **(owners or {})})
            own = {REPLICATION.name: document, ACTIVE_CONFIG: bindings, _PRINCIPAL: record}
            return replace(current, configs={SHARED_CONFIG: b"1", **current.configs, **own})

        amend_bucket(self._store, bucket, amend)
        if any(rule.existing for rule in rules):
            start_resync(self._store, bucket.bucket_id, Resync(only_failed=False, begun_ms=call.now_ms))

    def delete(self, call: RequestContext, target: BucketRef) -> None:
        """Remove the configuration, if there is one; durable on return. What is queued is not sent any more."""
        bucket = self._guard.authorize(call, target.bucket, REPLICATION.writes, expected_owner=target.expected_owner)
        amend_bucket(self._store, bucket.bucket, partial(_without, (REPLICATION.name, ACTIVE_CONFIG, _PRINCIPAL)))

    def _check_local(self, call: RequestContext, source: Bucket, rules: list[ReplicationRule]) -> Bucket:
        """Check the rules of one local destination, and return its bucket."""
        try:
            target = self._store.bucket_get(rules[0].destination.bucket)
        except Missing:
            raise S3Error("InvalidRequest", _NO_VERSIONING) from None
        if target.versioning is not Versioning.ENABLED:
            raise S3Error("InvalidRequest", _NO_VERSIONING)
        prefixes = {rule.prefix for rule in rules}
        for action, prefix in product(_PERMISSIONS, prefixes):
            self._guard.authorize(call, target.name, action, prefix + b"*")
            self._guard.require_below(call, target, (action,), prefix)
        for prefix in prefixes:
            self._guard.require_below(call, source, READ_ACTIONS, prefix)
        state = self._state()
        for account_id in {rule.account for rule in rules if rule.account}:
            account = state.accounts.get(state.by_account_id.get(account_id, ""))
            if account is None or account.canonical_id != target.owner:
                text = f"The account {account_id} does not own {target.name}. Correct the rule's Destination.Account."
                raise S3Error("InvalidRequest", text)
        is_accepted = target.owner == source.owner or any(rule.account for rule in rules)
        if not is_accepted and bound_owners(source).get(target.name, target.owner) != target.owner:
            text = f"{target.name} now belongs to another account. To replicate to it, set Destination.Account."
            raise S3Error("InvalidRequest", text)
        return target

    def _check_remote(self, call: RequestContext, destination: Destination) -> None:
        name, state = destination.remote, self._state()
        account = state.accounts.get(state.by_account_id.get(call.caller.account_id, ""))
        if account is None or not account.root or not evaluate(call, remote_use(name)).allowed:
            text = f"Replication to the remote {name} requires a user of the operator's account with admin:UseRemote."
            raise S3Error("AccessDenied", text)
        if name not in state.remotes:
            self._catch_up()
        if name not in self._state().remotes:
            raise S3Error("InvalidRequest", f"There is no remote named {name}. Add it with: zapfs admin remote add")
        try:
            response = self._remotes().get(name).call("get_bucket_versioning", Bucket=destination.bucket)
        except RemoteRefusal as refusal:
            text = f"The remote {name} did not return the versioning state of {destination.bucket}: {refusal}"
            raise S3Error("InvalidRequest", text) from refusal
        except Unavailable as error:
            raise S3Error("ServiceUnavailable", f"The remote {name} is unavailable: {error}") from error
        if response.get("Status") != "Enabled":
            raise S3Error("InvalidRequest", _NO_VERSIONING)


def remote_use(name: str) -> AuthorizationRequest:
    """The permission to replicate to a remote."""
    return AuthorizationRequest("admin:UseRemote", f"arn:aws:zapfs:::remotes/{name}")


def migration_loop(bucket: Bucket, destination: Destination, remote: Callable[[str], Remote | None]) -> str:
    """Why a bucket must not replicate to a destination yet, "" if it may: each replica at the source of its migration
    would be migrated and replicated again."""
    moving = moving_bucket(bucket)
    if moving is None or moving.closed or not destination.remote or moving.source != destination.bucket:
        return ""
    source, target = remote(moving.remote), remote(destination.remote)
    if source is None or target is None or source.url.rstrip("/").lower() != target.url.rstrip("/").lower():
        return ""
    return (
        f"{bucket.name} is being migrated from the destination bucket, so versions would be copied back and forth. "
        f"Replicate to it after `zapfs admin migrate finish {moving.migration}`."
    )


def start_resync(store: MetadataStore, bucket_id: BucketId, resync: Resync) -> None:
    """Queue the existing versions of a bucket in the background; durable on return. A full resync that is in progress
    starts over instead of being narrowed to failed versions."""
    with suppress(Missing, ValueError, TypeError):
        running = Resync(*json.loads(store.note_get(resync_note(bucket_id))))
        resync = resync._replace(only_failed=resync.only_failed and running.only_failed)
    store.note_put(resync_note(bucket_id), json.dumps(resync).encode())


def resync_note(bucket_id: BucketId) -> str:
    """The name of the note that exists while the bucket's versions are being queued."""
    return f"{RESYNCS}{bucket_id.hex()}"


def _destinations(rules: Iterable[ReplicationRule]) -> set[Destination]:
    return {rule.destination for rule in rules}


def _without(names: tuple[str, ...], bucket: Bucket) -> Bucket:
    return replace(bucket, configs={name: text for name, text in bucket.configs.items() if name not in names})
