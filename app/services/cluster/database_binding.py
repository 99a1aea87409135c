"""Binds a cluster to one metadata database, and records outside the database how far it has advanced.

Runs in the agent process of every gateway. The rules are in app/core/cluster/database.py. Manual:
docs/reference/database.md.
"""

from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final, NamedTuple

from app.core import limits
from app.core.callbacks import do_nothing
from app.core.cluster.commands import BindDatabase, RecordDatabase, RecordPartitions
from app.core.cluster.database import DatabaseMark, foreign_incarnation_reason, recorded_mark
from app.core.cluster.state import DATABASE_POSITIONS, SPREAD_BUCKETS
from app.core.errors import CommandRefused, DatabaseUnverified, StoreError, Unavailable, WrongDatabase
from app.core.garbage_collection import RESTORED_DATABASE, Pause
from app.ports.cluster import Cluster
from app.ports.cluster_database import ClusterDatabase
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.cluster.serving_gateways import SETTLE_SECONDS, OtherGateways, SharedDatabaseCheck
from app.services.cluster.shard_watch import ShardWatch
from app.services.context import ClockAndIds

_ACTIVITY_SECONDS: Final = 3 * limits.HEARTBEAT_SECONDS  # every gateway checks its readiness within this time


class BindingHooks(NamedTuple):
    """The callbacks of the database identity check.

    `remember(mark)`: stores it durably on this gateway. `log(level, event, reason)`. `monotonic()`: seconds.
    `other_gateways()`: ServingGateways.observe; a server has none. `created()`: called once, after this process has
    given the database its first id; a moved or restored database has one already.
    """

    remember: Callable[[DatabaseMark], object]
    log: Callable[[str, str, str], object]
    monotonic: Callable[[], float]
    sleep: Callable[[float], object] = do_nothing
    other_gateways: Callable[[], OtherGateways | None] = lambda: OtherGateways((), is_settled=True)
    created: Callable[[], object] = do_nothing


class Acceptance(NamedTuple):
    """The result of accepting a database.

    `accepted`: False when the database was the right one already, and nothing changed.
    """

    accepted: bool
    mark: DatabaseMark


class DatabaseBinding:
    """The first gateway binds its database to the cluster. After that only `accept` changes the binding."""

    def __init__(self, database: ClusterDatabase, cluster: Cluster, sources: ClockAndIds, hooks: BindingHooks) -> None:
        self._database = database
        self._cluster = cluster
        self._sources = sources
        self._hooks = hooks
        self._shared = SharedDatabaseCheck(database, hooks.other_gateways, self._is_node)
        self._refusal = ""
        self._was_verified = False  # by the last check
        self._proposed_id = ""  # for the database, until `created` has been called
        self._refused_shards: set[str] = set()
        self.shards = ShardWatch(database, hooks.monotonic)
        self._current = DatabaseMark()
        self._recorded = DatabaseMark()
        self._recorded_s = float("-inf")

    def check(self) -> None:
        """Bind or check the database, and remember its position. Called every POSITION_REMEMBER_SECONDS. Needs the
        managers only for the first binding and an acceptance. Raises StoreError."""
        state = self._cluster.state()
        if not state.cluster_id and not state.accounts:  # not known yet; a server with one disk has no cluster id
            return
        if not state.database_id:  # refused when another gateway was first; the check below reports that
            new_id = self._sources.new_id
            self._proposed_id = self._proposed_id or new_id().hex()
            self._cluster.submit(BindDatabase(new_id().hex(), self._database.ensure_id(self._proposed_id)))
        if not self._cluster.state().database_id:
            return
        if not self._was_verified and self._database.is_acceptance_requested():  # a request fails the verification
            self._accept_restored()
        self._was_verified = False
        try:
            self._shared.step()
            mark = self._database.verify()
        except WrongDatabase as error:
            self._current = DatabaseMark()
            if not isinstance(error, DatabaseUnverified):  # part of every start
                self._report(str(error))
            return
        self._was_verified = True
        self._report("")
        self._end_isolation()
        # As on a full disk. The position still reaches the control state.
        with warn_on_error("the position of the database is not saved on this node", OSError):
            self._remember(mark)
        self._database.prepare_partitions()
        if self._proposed_id == mark.database_id and not state.restored:
            self._hooks.created()
        self._proposed_id = ""

    def check_others(self) -> None:
        """As `check`, for the shards other than the first, whose failure must not delay this. Raises StoreError."""
        checked = self._database.verify_others()
        refusals = {str(error) for error in checked.errors.values() if isinstance(error, WrongDatabase)}
        for refusal in sorted(refusals - self._refused_shards):
            self._hooks.log("error", "database refused", refusal)
        self._refused_shards = refusals
        if checked.mark.database_id and checked.mark.partitions:
            self._remember(checked.mark)

    def remember_last(self) -> None:
        """At shutdown: remember the changes since the last `check`. Raises StoreError."""
        if self._current.database_id:
            with suppress(WrongDatabase):
                self._remember(self._database.verify())
            self.check_others()

    def record(self) -> None:
        """Record a position that has advanced in the control state, unless any gateway did so within
        POSITION_RECORD_SECONDS. Raises Unavailable."""
        state, now_s = self._cluster.state(), self._hooks.monotonic()
        recorded = recorded_mark(state)
        if recorded != self._recorded and (recorded.position or recorded.partitions):
            self._recorded, self._recorded_s = recorded, now_s
        if now_s - self._recorded_s < limits.POSITION_RECORD_SECONDS:
            return
        database_id, position, partitions = recorded.at_least(self._current)
        if state.all_nodes_read(DATABASE_POSITIONS) and position > recorded.position:
            self._cluster.submit(RecordDatabase(self._sources.new_id().hex(), database_id, position))
        if state.all_nodes_read(SPREAD_BUCKETS) and partitions != recorded.partitions:
            self._cluster.submit(RecordPartitions(self._sources.new_id().hex(), database_id, partitions))

    def accept(self) -> Acceptance:
        """Make a refused database the cluster's, and pause garbage collection. Raises CommandRefused, StoreError."""
        if not self._cluster.state().database_id:
            raise CommandRefused("InvalidInput", "The cluster has no database yet; the first gateway binds its own.")
        shards = self._database.shards()
        errors = dict(self._database.verify_others().errors)
        try:
            mark = self._database.verify()
        except WrongDatabase as error:
            errors[shards[0]] = error
        for failure in errors.values():
            if not isinstance(failure, WrongDatabase):
                raise failure
        if not errors:
            return Acceptance(False, mark)
        self._require_no_other_users([shard.name for shard in errors if not shard.is_whole])
        return Acceptance(True, self._accept("an empty, older or foreign database was accepted"))

    def require_bound(self) -> None:
        """Raises Unavailable while the cluster has no database. Afterwards the store itself refuses a wrong one."""
        if not self._cluster.state().database_id:
            raise Unavailable("the cluster is not bound to this database yet")

    def unbound_reason(self) -> str:
        """Why the database is not used; "" when it is, or when any of its shards is."""
        try:
            if not self.shards.is_sharded:
                self._database.verify()
            elif not self.shards.has_usable():
                names = ", ".join(shard.name for shard in self._database.shards())
                return f"no shard of the metadata database can be used ({names}); `zapfs admin check` shows why"
        except WrongDatabase as error:
            return str(error)
        except StoreError as error:
            return f"the metadata database does not respond: {type(error).__name__}"
        return "" if self._cluster.state().database_id else "the cluster is not bound to this database yet"

    def _remember(self, mark: DatabaseMark) -> None:
        self._database.make_durable(mark)
        self._current = mark.at_least(self._current)
        self._hooks.remember(mark)

    def _accept_restored(self) -> None:
        """A declined request stays declined: otherwise a spare gateway would take over when the others restart."""
        others = self._hooks.other_gateways()
        if others is None or not others.is_settled:
            return
        if others.serving:
            self._database.decline_acceptance()
            self._hooks.log("error", "database not accepted", f"another one is in use by {', '.join(others.serving)}")
        else:
            self._accept(RESTORED_DATABASE)

    def _require_no_other_users(self, refused_shards: Collection[str]) -> None:
        """Without managers the other gateways are unknown, and the operator decides. Raises CommandRefused."""
        for remaining_s in range(int(SETTLE_SECONDS), -1, -1):
            others = self._hooks.other_gateways()
            if others is None or not (users := others.users_of(refused_shards)):
                break
            if others.is_settled or not remaining_s:
                text = f"The cluster's current database is in use by {', '.join(users)}."
                raise CommandRefused("InvalidInput", f"{text} To replace it by this one, stop those gateways first.")
            self._hooks.sleep(1)
        if foreign_incarnation_reason(self._database.find(), self._cluster.state()):
            before = self._database.activity()
            self._hooks.sleep(_ACTIVITY_SECONDS)
            if self._database.activity() != before:
                text = "This database is in use by gateways that follow other managers."
                step = "Stop them first" if self._is_node() else "Set metadata_url to a copy of it, or stop them first"
                raise CommandRefused("InvalidInput", f"{text} {step}.")

    def _is_node(self) -> bool:
        return bool(self._cluster.state().roster.revision)

    def _end_isolation(self) -> None:
        state = self._cluster.state()
        if state.restored and not state.origin.is_copy and self._database.find().claim == state.restored:
            self._database.release_claim()

    def _accept(self, reason: str) -> DatabaseMark:
        state = self._cluster.state()
        foreign = self._database.find().database_id not in ("", state.database_id)
        if foreign and not state.all_nodes_read(DATABASE_POSITIONS):
            raise CommandRefused("InvalidInput", "Upgrade every node before accepting a database with another id.")
        try:
            mark = self._database.accept(Pause(reason, self._sources.now_ms(), lifecycle=True))
        except WrongDatabase as error:
            raise CommandRefused("InvalidInput", f"The database cannot be accepted: {error}.") from error
        self._shared.end()
        self._hooks.log("warning", "database accepted", f"{reason}; garbage collection and lifecycle rules are paused")
        if foreign:
            outcome = self._cluster.submit(RecordDatabase(self._sources.new_id().hex(), *mark[:2], replace=True))
            if outcome.error:
                raise CommandRefused(outcome.error, outcome.message)
        self._current, self._recorded_s = mark, float("-inf")
        self._hooks.remember(mark)
        if not foreign and state.all_nodes_read(DATABASE_POSITIONS):
            # This invalidates the census of the former database at once. Without managers, `record` does it later.
            with suppress(Unavailable):
                self._cluster.submit(RecordDatabase(self._sources.new_id().hex(), *mark[:2]))
        return mark

    def _report(self, refusal: str) -> None:
        """Log when the database is refused, and when it is used again."""
        if refusal and refusal != self._refusal:
            self._hooks.log("error", "database refused", refusal)
            with suppress(StoreError):  # the refusal is logged above; this only repeats it
                if self._database.find().database_id != self._cluster.state().database_id:
                    self._hooks.log("error", "database belongs to another cluster", refusal)  # as earlier releases
        elif self._refusal and not refusal:
            self._hooks.log("info", "database in use again", "")
        self._refusal = refusal
