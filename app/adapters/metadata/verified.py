"""A gateway's access to the shared database: nothing is read or written unless it is the cluster's current one.

- Id and position are checked on every new MySQL connection, and otherwise every POSITION_CHECK_SECONDS of use.
- Every change of buckets and objects advances the position in its own transaction, in one of POSITION_SLOTS rows.
- InnoDB makes a commit visible before it has flushed its log, so a crash can undo a position that was only read. The
  log is sequential: such a position is durable once a later commit has been acknowledged.

The rules are in app/core/cluster/database.py. Manual: docs/database.md.
"""

from collections.abc import Callable
from itertools import count
from typing import Any, Concatenate, Final, ParamSpec, TypeVar
from weakref import WeakSet

from gevent.event import Event

from app.adapters.metadata import background, device_queues, holds, quarantine, references, release, totals
from app.adapters.metadata.database import FOR_UPDATE, Database, SeveralChanges, SqlSession
from app.core import limits
from app.core.callbacks import do_nothing
from app.core.cluster import ClusterState
from app.core.cluster.database import (
    AWAITING_ACCEPTANCE,
    ISOLATED_COPY,
    ISOLATION_NOTE,
    DatabaseMark,
    FoundDatabase,
    foreign_incarnation_reason,
    next_era,
    required_claim,
    wrong_database_reason,
)
from app.core.cluster.versions import ControlVersion
from app.core.errors import Missing, StoreError, Unavailable, WrongDatabase
from app.core.garbage_collection import PAUSE_NOTE, Pause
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
    module.__name__ for module in (background, device_queues, holds, quarantine, references, release, totals)
)
_CHUNK_CHANGES: Final = (background.chunk_move, references.replace_blob, references.replace_inline)


class VerifiedDatabase:
    """database.Database and app.ports.cluster_database.ClusterDatabase over `database`. Raises WrongDatabase.

    `expected()`: the cluster's database and the highest position known outside this process. `first_slot`: random.
    """

    def __init__(
        self,
        database: Database,
        expected: Callable[[], DatabaseMark],
        monotonic: Callable[[], float],
        first_slot: int,
        state: Callable[[], ClusterState],
    ) -> None:
        self._state = state
        self._database = database
        self._expected = expected
        self._monotonic = monotonic
        self._slots = count(first_slot)
        self._seen = DatabaseMark()  # the position at the last check, plus this process's changes since
        self._durable = DatabaseMark()  # a position that the right database has even after a crash
        self._suspension = ""
        self._restriction: Callable[[], None] = do_nothing
        self._checks = 0
        self._valid_until = 0.0
        self._verifying: Event | None = None
        self._verifying_until = 0.0
        self._connections: WeakSet[Any] = WeakSet()

    # --- Database

    def change(self, operation: Callable[Concatenate[SqlSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Database.change."""
        return self._change(self._database.change, operation, lambda db: operation(db, *args, **kwargs))

    def change_aside(self, operation: Callable[Concatenate[SqlSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Database.change_aside."""
        return self._change(self._database.change_aside, operation, lambda db: operation(db, *args, **kwargs))

    def read(self, query: Callable[Concatenate[SqlSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Database.read."""
        return self._run(self._database.read, lambda db: query(db, *args, **kwargs))

    def read_aside(self, query: Callable[Concatenate[SqlSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Database.read_aside."""
        return self._run(self._database.read_aside, lambda db: query(db, *args, **kwargs))

    def change_stamp(self) -> int | None:
        """See Database.change_stamp."""
        return self.read(_find).position

    def shrink_step(self) -> int:
        """See Database.shrink_step."""
        return self._database.shrink_step()

    def close(self) -> None:
        """See Database.close."""
        self._database.close()

    # --- ClusterDatabase

    def verify(self) -> DatabaseMark:
        """See ClusterDatabase."""
        try:
            return self._database.read(self._check)
        except _OlderDatabase as older:
            with warn_on_error("missed writes not recorded", StoreError):  # the next check tries again
                self._database.change(_record_missed, older.expected)
            raise

    def make_durable(self, mark: DatabaseMark) -> None:
        """See ClusterDatabase."""
        if mark > self._known():
            self._database.change(_flush_log, mark, self._next_slot())
            self._require(mark)

    def find(self) -> FoundDatabase:
        """See ClusterDatabase."""
        return self._database.read(_find)

    def ensure_id(self, database_id: str) -> str:
        """See ClusterDatabase."""
        return self._database.change(_ensure_id, database_id)

    def is_acceptance_requested(self) -> bool:
        """See ClusterDatabase."""
        try:
            return self._database.read(background.note_get, ACCEPT_NOTE) != _DECLINED
        except (Missing, WrongDatabase):
            return False

    def decline_acceptance(self) -> None:
        """See ClusterDatabase."""
        self._database.change(_decline)

    def suspend(self, reason: str) -> None:
        """See ClusterDatabase."""
        self._suspension, self._valid_until = reason, 0.0

    def restrict(self, check: Callable[[], None]) -> None:
        """See ClusterDatabase."""
        self._restriction = check

    def control_version(self) -> ControlVersion:
        """See ClusterDatabase."""
        return self._run_verified(self._database.read, _control_version)

    def record_control_version(self, version: ControlVersion) -> None:
        """See ClusterDatabase."""
        document = version.encode()
        self._run_verified(self._database.change, lambda db: background.note_put(db, _CONTROL_VERSION_NOTE, document))

    def activity(self) -> dict[str, object]:
        """See ClusterDatabase."""
        return self._database.read(_readiness_leases)

    def release_claim(self) -> None:
        """See ClusterDatabase."""
        self._database.change(_release_claim)

    def accept(self, pause: Pause) -> DatabaseMark:
        """See ClusterDatabase."""
        known = self._known()
        return self._database.change(_accept, known, pause, required_claim(self._state()))

    def _known(self) -> DatabaseMark:
        return _at_least(self._expected(), self._durable)

    def _require(self, mark: DatabaseMark) -> None:
        self._durable = _at_least(mark, self._durable)

    def _next_slot(self) -> int:
        return next(self._slots) % limits.POSITION_SLOTS

    def _check(self, db: SqlSession) -> DatabaseMark:
        """The expectation is taken first: a position that is learned later may be newer than the query's result."""
        begun, expected = self._monotonic(), self._known()
        found = _find(db)
        is_waiting = found.is_restored and expected.database_id
        if reason := AWAITING_ACCEPTANCE if is_waiting else foreign_incarnation_reason(found, self._state()):
            self._valid_until = 0.0
            raise WrongDatabase(reason)
        reason = wrong_database_reason(found, expected)
        if reason:
            self._valid_until = 0.0
            # A dump that is being loaded has position 0 for a moment.
            if found.database_id == expected.database_id and found.position and not found.missed:
                raise _OlderDatabase(reason, expected)
            raise WrongDatabase(reason)
        if self._suspension:
            raise WrongDatabase(self._suspension)
        mark = DatabaseMark(found.database_id, found.position)
        if expected.database_id:
            self._seen = _at_least(mark, self._durable)
        self._checks += 1
        self._valid_until = begun + limits.POSITION_CHECK_SECONDS
        if (connection := getattr(db, "connection", None)) is not None:
            self._connections.add(connection)
        return mark

    def _run(self, run: Callable[[Callable[[SqlSession], T]], T], work: Callable[[SqlSession], T]) -> T:
        self._restriction()
        return self._run_verified(run, work)

    def _run_verified(self, run: Callable[[Callable[[SqlSession], T]], T], work: Callable[[SqlSession], T]) -> T:
        def on_checked_connection(db: SqlSession) -> T:
            connection = getattr(db, "connection", None)  # SQLite never opens another one
            if connection is not None and connection not in self._connections:
                self._check(db)
            return work(db)

        if self._monotonic() >= self._valid_until:
            self._verify_once()
        return run(on_checked_connection)

    def _verify_once(self) -> None:
        """Callers that arrive together share a check. One that is slow or fails is of no use to the others."""
        if self._verifying is not None:
            self._verifying.wait(max(0.0, self._verifying_until - self._monotonic()))
            if self._monotonic() >= self._valid_until:
                self.verify()
            return
        self._verifying = ended = Event()
        self._verifying_until = self._monotonic() + limits.POSITION_CHECK_SECONDS
        try:
            self.verify()
        finally:
            self._verifying = None
            ended.set()

    def _change(
        self, run: Callable[[Callable[[SqlSession], T]], T], operation: object, work: Callable[[SqlSession], T]
    ) -> T:
        if operation.__module__ in _BOOKKEEPING and operation not in _CHUNK_CHANGES:
            return self._run(run, work)
        checks, before = -1, DatabaseMark()

        def counted(db: SqlSession) -> T:
            nonlocal checks, before
            checks, before = self._checks, self._seen
            result = work(db)
            db.execute(_ADVANCE, (self._next_slot(), _changes(result)))  # the last lock, so no deadlock
            return result

        result = self._run(run, counted)
        if checks == self._checks:
            self._seen = self._seen._replace(position=self._seen.position + _changes(result))
            self._require(self._seen)
        else:  # the check may have seen this commit already, and later ones that are not durable
            self._require(before._replace(position=before.position + _changes(result)))
        return result


def _at_least(mark: DatabaseMark, other: DatabaseMark) -> DatabaseMark:
    return max(mark, other) if mark.database_id == other.database_id else mark


def _changes(result: object) -> int:
    return int(result) if isinstance(result, SeveralChanges) else 1


class _OlderDatabase(WrongDatabase):
    """The database lacks `expected`, and does not say so yet."""

    def __init__(self, reason: str, expected: DatabaseMark) -> None:
        super().__init__(reason)
        self.expected = expected


def _find(db: SqlSession) -> FoundDatabase:
    names = ID_NOTE, MISSED_SLOT, RESTORING_NOTE, _CLAIM_NOTE, ACCEPT_NOTE
    ((database_id, position, missed, restoring, claim, restored),) = db.execute(_FIND, names).fetchall()
    if restoring:
        raise WrongDatabase(RESTORING)
    database_id, claim = (bytes(each or b"").decode(errors="replace") for each in (database_id, claim))
    return FoundDatabase(database_id, int(position or 0), int(missed or 0), claim, bool(restored))


def _flush_log(db: SqlSession, mark: DatabaseMark, slot: int) -> None:
    """Only a transaction that modifies a row flushes the log. This one leaves the position as it is."""
    if wrong_database_reason(_find(db), mark):
        raise Unavailable("the metadata database restarted or was replaced while its position was being recorded")
    db.execute(_ADVANCE, (slot, 1))
    db.execute(_ADVANCE, (slot, -1))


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


def _record_missed(db: SqlSession, expected: DatabaseMark) -> None:
    found = _find(db)
    if found.database_id == expected.database_id and 0 < found.position < expected.position:
        db.execute("REPLACE INTO write_position (slot, changes) VALUES (?, ?)", (MISSED_SLOT, expected.position))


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
