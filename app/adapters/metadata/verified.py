"""A gateway's access to the shared database: nothing is read or written unless it is the cluster's current one.

- Id and position are checked on every new MySQL connection, and otherwise every POSITION_CHECK_SECONDS of use.
- Every change of buckets and objects advances the position in its own transaction, in one of POSITION_SLOTS rows.
- Each shard is checked by itself, with all its partitions. A wrong shard does not stop the use of the others.
- InnoDB makes a commit visible before it has flushed its log, so a crash can undo a position that was only read. The
  log is sequential: such a position is durable once a later commit has been acknowledged.

The rules are in app/core/cluster/database.py. Manual: docs/reference/database.md.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import reduce
from itertools import count
from typing import Any, Concatenate, Final, ParamSpec, TypeVar
from weakref import WeakSet

from gevent.event import Event

from app.adapters.metadata import (
    background,
    partition_state,
    references,
    shard_identity,
)
from app.adapters.metadata.database import FOR_UPDATE, Database, Partitions, Result, SeveralChanges, SqlSession
from app.adapters.metadata.known_positions import KnownPositions
from app.core import limits
from app.core.callbacks import do_nothing
from app.core.cluster import ClusterState
from app.core.cluster.database import (
    AWAITING_ACCEPTANCE,
    ISOLATED_COPY,
    ISOLATION_NOTE,
    DatabaseMark,
    FoundDatabase,
    FoundShard,
    PartitionIdentity,
    ShardChecks,
    era_of,
    foreign_incarnation_reason,
    listed_positions,
    misplaced_shard_reason,
    next_era,
    required_claim,
    wrong_database_reason,
    wrong_shard_reason,
)
from app.core.cluster.versions import ControlVersion
from app.core.errors import Missing, StoreError, Unavailable, WrongDatabase, copy_error
from app.core.garbage_collection import PAUSE_NOTE, Pause
from app.core.partitions import PARTITIONS, UNSHARDED, Shard
from app.runtime.telemetry.tolerated import warn_on_error

P = ParamSpec("P")
T = TypeVar("T")

ID_NOTE: Final = "database"
ACCEPT_NOTE: Final = "cluster/accept-database"  # written by a restore
_DECLINED: Final = b"declined"  # its document once only an operator may accept the database
_CLAIM_NOTE: Final = "cluster/incarnation"
_CONTROL_VERSION_NOTE: Final = "cluster/control-version"
RESTORING_NOTE: Final = "database/restoring"
RESTORING: Final = "the metadata database is being restored. If the restore was interrupted, run that command again"
MISSED_SLOT: Final = -1  # in the table of the position, so that loading a dump replaces both together
_FIND: Final = (
    "SELECT (SELECT document FROM note WHERE name = ?), (SELECT sum(changes) FROM write_position WHERE slot >= 0), "
    "(SELECT changes FROM write_position WHERE slot = ?), (SELECT count(*) FROM note WHERE name = ?), "
    "(SELECT document FROM note WHERE name = ?), (SELECT count(*) FROM note WHERE name = ?)"
)
_FOUND_NAMES: Final = (ID_NOTE, MISSED_SLOT, RESTORING_NOTE, _CLAIM_NOTE, ACCEPT_NOTE)
MARK_QUERY: Final = (
    f"SELECT (SELECT document FROM note WHERE name = '{ID_NOTE}'), "
    "(SELECT sum(changes) FROM write_position WHERE slot >= 0)"
)
_ADD_NOTE: Final = "INSERT INTO note (name, document) VALUES (?, ?) ON CONFLICT DO NOTHING"
_ADVANCE: Final = (
    "INSERT INTO write_position (slot, changes) VALUES (?, ?) "
    "ON CONFLICT (slot) DO UPDATE SET changes = changes + excluded.changes"
)
# An idle cluster keeps its position, so that a dump taken then stays current: bookkeeping does not count.
_BOOKKEEPING: Final = frozenset(
    f"{__package__}.{module}"
    for module in ("background", "device_queues", "holds", "quarantine", "references", "release", "sharded", "totals")
)
_CHUNK_CHANGES: Final = (background.chunk_move, references.replace_blob, references.replace_inline)


@dataclass(slots=True)
class _ShardCheck:
    """The last check of a shard. `mark`: its result. `era`: the position of its partitions without changes."""

    mark: DatabaseMark = field(default_factory=DatabaseMark)
    era: DatabaseMark = field(default_factory=DatabaseMark)
    valid_until: float = 0.0
    running: Event | None = None
    running_until: float = 0.0


class _VerifiedPartition:
    """database.Database for one partition of a VerifiedDatabase."""

    def __init__(self, verifier: "VerifiedDatabase", partition: int, database: Database) -> None:
        self._verifier = verifier
        self._partition = partition
        self._database = database

    def change(self, operation: Callable[Concatenate[SqlSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Database.change."""
        run = self._database.change
        return self._verifier.run_change(self._partition, run, operation, lambda db: operation(db, *args, **kwargs))

    def change_aside(self, operation: Callable[Concatenate[SqlSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Database.change_aside."""
        run = self._database.change_aside
        return self._verifier.run_change(self._partition, run, operation, lambda db: operation(db, *args, **kwargs))

    def read(self, query: Callable[Concatenate[SqlSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Database.read."""
        return self._verifier.run(self._partition, self._database.read, lambda db: query(db, *args, **kwargs))

    def read_aside(self, query: Callable[Concatenate[SqlSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Database.read_aside."""
        return self._verifier.run(self._partition, self._database.read_aside, lambda db: query(db, *args, **kwargs))

    def change_stamp(self) -> int | None:
        """See Database.change_stamp. It covers the whole shard."""
        found, partitions = self.read(self._verifier.find_on_shard)
        return found.position + partitions.era() + sum(partitions.changes.values())

    def shrink_step(self) -> int:
        """See Database.shrink_step."""
        return self._database.shrink_step()

    def close(self) -> None:
        """See Database.close."""
        self._database.close()


class VerifiedDatabase(_VerifiedPartition):
    """app.ports.cluster_database.ClusterDatabase, and database.Database for partition 0. Raises WrongDatabase.

    `expected()`: the cluster's database and the highest positions known outside this process. `first_slot`: random.
    `partitions`: None for SQLite, which has one position for all.
    """

    def __init__(
        self,
        database: Database,
        expected: Callable[[], DatabaseMark],
        monotonic: Callable[[], float],
        first_slot: int,
        state: Callable[[], ClusterState],
        partitions: Partitions | None = None,
    ) -> None:
        super().__init__(self, 0, database)
        self._state = state
        self._partitions = partitions
        self._expected = expected
        self._monotonic = monotonic
        self._slots = count(first_slot)
        self._positions = KnownPositions()
        self._suspension: WrongDatabase | None = None
        self._restriction: Callable[[], None] = do_nothing
        self._shards = defaultdict[Shard, _ShardCheck](_ShardCheck)
        self._connections: WeakSet[Any] = WeakSet()
        self._is_prepared = False

    def of_partition(self, partition: int) -> Database:
        """The verified database of a partition."""
        return _VerifiedPartition(self, partition, self._unverified(partition))

    # --- ClusterDatabase

    def verify(self) -> DatabaseMark:
        """See ClusterDatabase."""
        return self._verify_once(0, self._shards[self._shard_of(0)])

    def verify_others(self) -> ShardChecks:
        """See ClusterDatabase."""
        mark = DatabaseMark(self._expected().database_id)
        if self._partitions is None or self._shard_of(0).is_whole:
            return ShardChecks(mark, {})
        checked = self._partitions.on_each(
            lambda shard: self._verify(shard.first), range(self._shard_of(0).end, PARTITIONS)
        )
        return ShardChecks(reduce(DatabaseMark.at_least, checked.results.values(), mark), checked.errors)

    def shards(self) -> Sequence[Shard]:
        """See ClusterDatabase."""
        return (UNSHARDED,) if self._partitions is None else self._partitions.listed

    def inspect(self, shard: Shard) -> None:
        """See ClusterDatabase."""
        self._unverified(shard.first).read(self._check)

    def prepare_partitions(self) -> None:
        """See ClusterDatabase."""
        if self._partitions is not None and not self._is_prepared:
            found = self.find()
            identity = PartitionIdentity(found.database_id, found.claim, era_of(found.position))
            shard_identity.prepare(self._partitions, identity)
            self._is_prepared = True

    def make_durable(self, mark: DatabaseMark) -> None:
        """See ClusterDatabase."""
        known = self._known()
        ahead = [number for number, position in enumerate(mark.partitions) if position > known.position_of(number)]
        if mark[:2] > known[:2]:
            ahead.append(0)
        for partition in {self._shard_of(number): number for number in ahead}.values():
            self._unverified(partition).change(self._flush_log, partition, mark)
        self._positions.require(mark)

    def find(self) -> FoundDatabase:
        """See ClusterDatabase."""
        return self._database.read(_find)

    def ensure_id(self, database_id: str) -> str:
        """See ClusterDatabase."""
        found = self._database.change(_ensure_id, database_id)
        self.prepare_partitions()
        return found

    def is_acceptance_requested(self) -> bool:
        """See ClusterDatabase."""
        try:
            return self._database.read(background.note_get, ACCEPT_NOTE) != _DECLINED
        except (Missing, WrongDatabase):
            return False

    def decline_acceptance(self) -> None:
        """See ClusterDatabase."""
        self._database.change(_decline)

    def suspend(self, refusal: WrongDatabase | None) -> None:
        """See ClusterDatabase."""
        self._suspension = refusal
        for check in self._shards.values():
            check.valid_until = 0.0

    def restrict(self, check: Callable[[], None]) -> None:
        """See ClusterDatabase."""
        self._restriction = check

    def control_version(self) -> ControlVersion:
        """See ClusterDatabase."""
        return self._run_verified(0, self._database.read, _control_version)

    def record_control_version(self, version: ControlVersion) -> None:
        """See ClusterDatabase."""
        document = version.encode()
        self._run_verified(
            0, self._database.change, lambda db: background.note_put(db, _CONTROL_VERSION_NOTE, document)
        )

    def activity(self) -> dict[str, object]:
        """See ClusterDatabase."""
        return self._database.read(_readiness_leases)

    def release_claim(self) -> None:
        """See ClusterDatabase."""
        if self._partitions is not None:
            shard_identity.release_claim(self._partitions)
        self._database.change(_release_claim)

    def accept(self, pause: Pause) -> DatabaseMark:
        """See ClusterDatabase."""
        known = self._known()
        claim = required_claim(self._state())
        if self._partitions is None:
            return self._database.change(_accept, known, pause, claim)
        first = self.find()
        database_id = first.database_id or known.database_id
        eras = [found.era() for found in shard_identity.find_own_shards(self._partitions, database_id)]
        shard_identity.require_distinct_names(self._partitions)
        era = next_era(max(known.position, first.position, first.missed, *eras))
        self._database.change(background.note_put, PAUSE_NOTE, pause.encode())  # before any shard is used again
        shard_identity.restore_names(self._partitions)
        shard_identity.begin_era(self._partitions, PartitionIdentity(database_id, claim, era))

        def accept_first(db: SqlSession) -> DatabaseMark:
            mark = _accept(db, known._replace(position=era - 1), pause, claim)
            if mark.position != era and not db.shard.is_whole:
                raise Unavailable("the metadata database was accepted by another gateway at the same time; try again")
            partition_state.begin_era(db, PartitionIdentity(mark.database_id, claim, mark.position))
            return mark

        return self._database.change(accept_first)

    # --- operations of partitions

    def run(self, partition: int, run: Callable[[Callable[[SqlSession], T]], T], work: Callable[[SqlSession], T]) -> T:
        """As `run(work)`, on a shard that was checked."""
        self._restriction()
        return self._run_verified(partition, run, work)

    def run_change(
        self,
        partition: int,
        run: Callable[[Callable[[SqlSession], T]], T],
        operation: object,
        work: Callable[[SqlSession], T],
    ) -> T:
        """As `run`, and advances the position unless `operation` is bookkeeping."""
        if operation.__module__ in _BOOKKEEPING and operation not in _CHUNK_CHANGES:
            return self.run(partition, run, work)
        checks = -1
        before = DatabaseMark()

        def counted(db: SqlSession) -> T:
            nonlocal checks, before
            checks = self._positions.checks
            before = self._positions.seen(partition, self._shards[db.shard].era)
            result = work(db)
            self._advance(db, partition, next(self._slots), _changes(result))  # the last lock, so no deadlock
            return result

        result = self.run(partition, run, counted)
        self._positions.add_changes(partition, _changes(result), before, checks)
        return result

    def find_on_shard(self, db: SqlSession) -> tuple[FoundDatabase, FoundShard]:
        """What the shard of a session says. Other shards than the first have position 0."""
        if db.shard.first:
            partitions = partition_state.find_in(db)
            claims = [run.identity.claim for run in partitions.runs]
            return FoundDatabase("", 0, claim=max(claims, default="")), partitions
        first = db.execute(_FIND, _FOUND_NAMES)
        partitions = FoundShard(UNSHARDED, (), {}) if self._partitions is None else partition_state.find_in(db)
        return _found(first), partitions

    def _unverified(self, partition: int) -> Database:
        return self._database if self._partitions is None else self._partitions.database(partition)

    def _shard_of(self, partition: int) -> Shard:
        return UNSHARDED if self._partitions is None else self._partitions.shard_of(partition)

    def _known(self) -> DatabaseMark:
        return self._positions.at_least(self._expected())

    @staticmethod
    def _advance(db: SqlSession, partition: int, slot: int, changes: int) -> None:
        if partition:
            partition_state.advance(db, partition, slot % limits.PARTITION_POSITION_SLOTS, changes)
        else:
            db.partition = 0
            db.execute(_ADVANCE, (slot % limits.POSITION_SLOTS, changes))

    def _flush_log(self, db: SqlSession, partition: int, mark: DatabaseMark) -> None:
        """Only a transaction that modifies a row flushes the log. This one leaves the position as it is."""
        found, partitions = self.find_on_shard(db)
        is_older = not db.shard.first and wrong_database_reason(found, mark)
        if is_older or wrong_shard_reason(partitions, mark, found.position):
            raise Unavailable("the metadata database restarted or was replaced while its position was being recorded")
        slot = next(self._slots)
        self._advance(db, partition, slot, 1)
        self._advance(db, partition, slot, -1)

    def _verify(self, partition: int) -> DatabaseMark:
        database = self._unverified(partition)
        try:
            return database.read(self._check)
        except _OlderDatabase as older:
            with warn_on_error("missed writes not recorded", StoreError):  # the next check tries again
                database.change(self._record_missed, older.expected)
            raise

    def _record_missed(self, db: SqlSession, expected: DatabaseMark) -> None:
        found, partitions = self.find_on_shard(db)
        if not db.shard.first and (found.database_id != expected.database_id or not found.position):
            return
        if not db.shard.first and found.position < expected.position:
            db.partition = 0
            db.execute("REPLACE INTO write_position (slot, changes) VALUES (?, ?)", (MISSED_SLOT, expected.position))
        else:
            for partition in partitions.lagging(expected, found.position)[:1]:
                partition_state.record_missed(db, partition)

    def _check(self, db: SqlSession) -> DatabaseMark:
        """The expectation is taken first: a position that is learned later may be newer than the query's result."""
        begun = self._monotonic()
        expected = self._known()
        check = self._shards[db.shard]
        try:
            found, partitions = self.find_on_shard(db)
            self._require_current(found, partitions, expected)
        except WrongDatabase:
            check.valid_until = 0.0
            raise
        database_id = expected.database_id if db.shard.first else found.database_id
        positions = partitions.positions(found.position)
        if expected.database_id:
            check.era = DatabaseMark(database_id, partitions.era(found.position))
            self._positions.observe(database_id, positions if db.shard.first else {0: found.position, **positions})
        self._positions.checks += 1
        check.valid_until = begun + limits.POSITION_CHECK_SECONDS
        if (connection := getattr(db, "connection", None)) is not None:
            self._connections.add(connection)
        check.mark = DatabaseMark(database_id, found.position, listed_positions(positions))
        return check.mark

    def _require_current(self, found: FoundDatabase, partitions: FoundShard, expected: DatabaseMark) -> None:
        shard = partitions.shard
        if found.is_restored and expected.database_id:
            raise WrongDatabase(AWAITING_ACCEPTANCE)
        if (partitions.runs or not shard.first) and (reason := foreign_incarnation_reason(found, self._state())):
            raise WrongDatabase(reason)
        if not shard.first and (reason := wrong_database_reason(found, expected, shard)):
            # A dump that is being loaded has position 0 for a moment.
            if found.database_id == expected.database_id and found.position and not found.missed:
                raise _OlderDatabase(reason, expected)
            raise WrongDatabase(reason)
        if reason := wrong_shard_reason(partitions, expected, found.position):
            is_older = partitions.changes and not partitions.has_missed
            if is_older and not misplaced_shard_reason(partitions, expected.database_id):
                raise _OlderDatabase(reason, expected)
            raise WrongDatabase(reason)
        if self._suspension:
            raise copy_error(self._suspension)

    def _run_verified(
        self, partition: int, run: Callable[[Callable[[SqlSession], T]], T], work: Callable[[SqlSession], T]
    ) -> T:
        def on_checked_connection(db: SqlSession) -> T:
            connection = getattr(db, "connection", None)  # SQLite never opens another one
            if connection is not None and connection not in self._connections:
                self._check(db)
            return work(db)

        check = self._shards[self._shard_of(partition)]
        if self._monotonic() >= check.valid_until:
            self._verify_once(partition, check)
        return run(on_checked_connection)

    def _verify_once(self, partition: int, check: _ShardCheck) -> DatabaseMark:
        """Callers that arrive together share a check, even a slow one: their own would slow a busy database further.
        One that hangs or fails is of no use to the others."""
        arrived = self._monotonic()
        if check.running is not None and arrived < check.running_until:
            check.running.wait(limits.SQL_PROBE_SECONDS_MAX)
            return check.mark if arrived < check.valid_until else self._verify(partition)
        check.running = ended = Event()
        check.running_until = arrived + limits.POSITION_CHECK_SECONDS
        try:
            return self._verify(partition)
        finally:
            if check.running is ended:
                check.running = None
            ended.set()


def _changes(result: object) -> int:
    return int(result) if isinstance(result, SeveralChanges) else 1


class _OlderDatabase(WrongDatabase):
    """The database lacks `expected`, and does not say so yet."""

    def __init__(self, reason: str, expected: DatabaseMark) -> None:
        super().__init__(reason)
        self.expected = expected


def _find(db: SqlSession) -> FoundDatabase:
    return _found(db.execute(_FIND, _FOUND_NAMES))


def _found(result: Result) -> FoundDatabase:
    ((database_id, position, missed, restoring, claim, restored),) = result.fetchall()
    if restoring:
        raise WrongDatabase(RESTORING)
    database_id, claim = (bytes(each or b"").decode(errors="replace") for each in (database_id, claim))
    return FoundDatabase(database_id, int(position or 0), int(missed or 0), claim, bool(restored))


def _readiness_leases(db: SqlSession) -> dict[str, object]:
    query = "SELECT holder, expires_ms FROM lease WHERE name > ? AND name < ?"
    return {row[0]: row[1] for row in db.execute(query, ("ready/", "ready0")).fetchall()}


def _control_version(db: SqlSession) -> ControlVersion:
    try:
        return ControlVersion.decode(background.note_get(db, _CONTROL_VERSION_NOTE))
    except Missing:
        return ControlVersion()


def _decline(db: SqlSession) -> None:
    db.execute("UPDATE note SET document = ? WHERE name = ?", (_DECLINED, ACCEPT_NOTE))


def _release_claim(db: SqlSession) -> None:
    background.note_put(db, _CLAIM_NOTE, None)
    db.execute("DELETE FROM note WHERE name = ? AND document = ?", (ISOLATION_NOTE, ISOLATED_COPY))


def _ensure_id(db: SqlSession, database_id: str) -> str:
    _find(db)  # a database that is being restored gets its id from the backup
    db.execute(_ADD_NOTE, (ID_NOTE, database_id.encode()))
    ((found,),) = db.execute(f"SELECT document FROM note WHERE name = ?{FOR_UPDATE}", (ID_NOTE,)).fetchall()
    return bytes(found).decode(errors="replace")


def _accept(db: SqlSession, known: DatabaseMark, pause: Pause, claim: str) -> DatabaseMark:
    database_id = _ensure_id(db, known.database_id)  # its lock makes concurrent calls take turns
    found = _find(db)
    position = next_era(max(known.position, found.position, found.missed))
    db.execute(_ADVANCE, (0, position - found.position))
    db.execute("DELETE FROM write_position WHERE slot = ?", (MISSED_SLOT,))
    background.note_put(db, ACCEPT_NOTE, None)
    background.note_put(db, _CONTROL_VERSION_NOTE, None)  # it may be of another incarnation
    _release_claim(db)
    if claim:
        background.note_put(db, _CLAIM_NOTE, claim.encode())
        db.execute(_ADD_NOTE, (ISOLATION_NOTE, ISOLATED_COPY))
    background.note_put(db, PAUSE_NOTE, pause.encode())
    return DatabaseMark(database_id, position)
