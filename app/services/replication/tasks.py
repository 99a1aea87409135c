"""Performs one replication task: sends a version, and records the outcome in its replication state."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial

from app.core import limits
from app.core.cluster.remotes import Remote
from app.core.errors import Corrupt, Missing, S3Error, Unavailable
from app.core.model import Bucket, Replication, Version, VersionRef
from app.core.policy.document import SERVICE
from app.core.s3.replication import (
    COMPLETED,
    FAILED,
    PENDING,
    SAME_ID,
    Destination,
    Errand,
    ReplicationRule,
    active_rules,
    deciding_rules,
    known_id,
    outcome_at,
    sent_to,
    sent_without,
    settled,
    tasks_for,
)
from app.ports.metadata import Announce, MetadataStore
from app.ports.remotes import RemoteRefusal, RemoteStore
from app.services.context import Caller, RequestContext, RequestTrace
from app.services.deferred.principals import RuleDenied
from app.services.events import system_event_tasks
from app.services.replication.access import ReplicationAccess
from app.services.replication.config import Route, migration_loop
from app.services.replication.owners import ExpectingOwner, bind_owners, bound_owners, stop_reason
from app.services.replication.sender import Parcel, ReplicaSender, RouteBlocked
from app.services.storage.outgoing import SourceUnavailable

_FAILED_EVENT = "Replication:OperationFailedReplication"


class ReplicationTasks:
    """Performs queued replication tasks.

    `refused(route, key, reason)`: called before a version is marked FAILED. `remote(name)`: raises Missing.
    """

    def __init__(
        self,
        store: MetadataStore,
        sender: ReplicaSender,
        now_ms: Callable[[], int],
        refused: Callable[[Route, bytes, str], object],
        remote: Callable[[str], RemoteStore],
        access: ReplicationAccess,
    ) -> None:
        self._access = access
        self._remote = remote
        self._store = store
        self._sender = sender
        self._now_ms = now_ms
        self._refused = refused

    def perform(self, remote: RemoteStore, route: Route, errand: Errand, *, is_last_attempt: bool) -> bool:
        """Whether the version was sent. Raises RouteBlocked, and StoreError when the task must be retried."""
        confirm_reads = self._store.begin_reads()
        found = self._find(route, errand)
        confirm_reads()
        if found is None:
            return False  # deleted before it was sent; as on S3, it is not replicated
        bucket, version = found
        to = route.destination
        rule, parcel = _parcel(bucket, to, version, errand)
        if parcel is None:
            self._amend(version, lambda state: sent_without(state, to))
            return False
        if reason := migration_loop(bucket, to, self._find_remote):  # a rule that 0.2.0 accepted
            raise RouteBlocked(reason)
        if version.delete_marker and self._newest_copy_above(version, to) is not None:
            # Sent now, it would hide a newer version.
            known = outcome_at(version, to)
            self._amend(version, lambda state: state if known_id(known) else sent_without(state, to))
            return False
        if not outcome_at(version, to) and not version.attributes.replication.replica:
            # Queued by a resync. From now on changes of its tags and lock queue a task too.
            self._amend(version, lambda state: sent_to(state, to, dict(state.sent).get(to.token, PENDING)))
            return self.perform(remote, route, errand, is_last_attempt=is_last_attempt)
        owner = "" if to.remote else self._bound_owner(bucket, to)
        try:
            principal = self._access.authorize(bucket, to, rule, version)
        except RuleDenied as denied:
            self._refuse(bucket, route, version, f"AccessDenied: {denied.message}")
            return False
        if not to.remote:
            remote = ExpectingOwner(self._access.own_store_for(principal), owner)
        send = partial(self._sender.send, _server_call(bucket, self._now_ms()), remote, rule, to, parcel)
        return self._send(send, bucket, route, parcel, is_last_attempt)

    def _find(self, route: Route, errand: Errand) -> tuple[Bucket, Version] | None:
        with suppress(Missing):
            bucket = self._store.bucket_get(route.bucket)
            if bucket.bucket_id == route.bucket_id:  # otherwise it was deleted and created again
                return bucket, self._store.version(route.bucket_id, errand.key, errand.place)
        return None

    def _bound_owner(self, bucket: Bucket, to: Destination) -> str:
        """The id of the account to which a local destination is bound. Raises RouteBlocked."""
        current = bind_owners(self._store, bucket, self._access.account_id)
        owner = bound_owners(current).get(to.bucket)
        if owner is None or current.bucket_id != bucket.bucket_id:
            raise RouteBlocked("The replication configuration has just changed.")
        if reason := stop_reason(self._store, current, to):
            raise RouteBlocked(reason)
        return self._access.account_id(owner)

    def _find_remote(self, name: str) -> Remote | None:
        try:
            return self._remote(name).remote
        except Missing:
            return None

    def _send(
        self, send: Callable[[], str], bucket: Bucket, route: Route, parcel: Parcel, is_last_attempt: bool
    ) -> bool:
        version, to = parcel.version, route.destination
        try:
            outcome = send()
        except Missing as error:
            self._handle_missing(bucket, route, version, error)
        except (RemoteRefusal, S3Error, Corrupt, UnicodeError) as error:
            self._refuse(bucket, route, version, str(error) or type(error).__name__)
        except SourceUnavailable:
            raise
        except Unavailable as error:
            if not parcel.known:  # the destination may have stored it without a response arriving
                self._send_again(bucket, to, self._newest_copy_above(version, to))
            if not is_last_attempt:
                raise
            self._refuse(bucket, route, version, str(error))
        else:
            if known_id(outcome) != SAME_ID and not (parcel.known and known_id(outcome) == parcel.known):
                self._send_again(bucket, to, self._newest_copy_above(version, to, bucket))
            sent = version.attributes.replication
            self._amend(version, lambda state: settled(sent, state, to, outcome))
            return True
        return False

    def _handle_missing(self, bucket: Bucket, route: Route, version: Version, error: Missing) -> None:
        """The version's data was not found while it was sent."""
        try:
            found = self._store.version(version.bucket_id, version.key, VersionRef(version.seq, version.version_id))
        except Missing:
            return  # deleted meanwhile
        if found.attributes.tier != version.attributes.tier:
            raise SourceUnavailable("its data was moved to or from a tier while it was sent") from error
        self._refuse(bucket, route, version, f"its data is missing on this server: {error}")

    def _newest_copy_above(self, version: Version, to: Destination, bucket: Bucket | None = None) -> Version | None:
        """The newest later version of the key that the destination has, if it orders versions by their arrival.
        With `bucket`, also a delete marker without a replication state that the rules copy: 0.2.0 recorded none."""
        bucket_id, key = version.bucket_id, version.key
        for limit in (1, limits.LIST_KEYS_MAX):  # the version is usually the newest
            for later in self._store.versions_scan(bucket_id, key, None, key + b"\0", limit):
                if later.seq <= version.seq:
                    return None
                outcome = outcome_at(later, to)
                # MinIO acknowledges a delete marker for an absent key without creating one, or an id.
                if outcome == COMPLETED or known_id(outcome) not in ("", SAME_ID):
                    return later
                rules = deciding_rules(bucket, later) if bucket and later.delete_marker and not outcome else ()
                if any(rule.destination == to for rule in rules):
                    return later
        return None

    def _send_again(self, bucket: Bucket, to: Destination, version: Version | None) -> None:
        """Queue a version as if the destination did not have it, so that it becomes the current one there again."""
        if version is not None:
            tasks = tasks_for(bucket, version, [to], self._now_ms(), f"order {outcome_at(version, to)}")
            self._amend(version, lambda state: sent_to(state, to, PENDING), lambda _: tasks)

    def _refuse(self, bucket: Bucket, route: Route, version: Version, reason: str) -> None:
        self._refused(route, version.key, reason)
        outcome = FAILED + known_id(outcome_at(version, route.destination))
        event = None if version.delete_marker else system_event_tasks(bucket, _FAILED_EVENT, self._now_ms())
        self._amend(version, lambda state: sent_to(state, route.destination, outcome), event)

    def _amend(
        self, version: Version, amend: Callable[[Replication], Replication], announce: Announce | None = None
    ) -> None:
        with suppress(Missing):  # deleted meanwhile
            self._store.replication_amend(version, amend, announce)


def _parcel(
    bucket: Bucket, to: Destination, version: Version, errand: Errand
) -> tuple[ReplicationRule | None, Parcel | None]:
    """The rule that copies a version that the destination lacks, and what to send; no parcel when nothing is."""
    if not any(rule.destination == to for rule in active_rules(bucket)):
        return None, None
    known = known_id(outcome_at(version, to)) or (SAME_ID if version.attributes.replication.replica else "")
    chosen = deciding_rules(bucket, version, replicas=errand.whole)
    rule = next((rule for rule in chosen if rule.destination == to), None)
    if rule is None and not known:
        return None, None
    return rule, Parcel(version, known, errand.whole)


def _server_call(bucket: Bucket, now_ms: int) -> RequestContext:
    return RequestContext(Caller("", bucket.owner, "", "", root=True, principal=SERVICE), "", now_ms, RequestTrace())
