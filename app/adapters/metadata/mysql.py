"""MySQL and MariaDB: transactions, retries, and the store.

- A transaction has a connection to itself, and is retried while that is safe. If the connection is lost during COMMIT,
  the outcome is unknown and nothing is retried. Concurrent object writes share transactions (mysql_group_commit.py).
- On ZapFS's own replicated database, a change returns only once a second member has it (mysql_confirmation.py).
- Statements whose results are not read yet wait, and are sent with the next ones in one round trip.
- Only the primary is used: reads of a replica may be old. mysql_writer.py finds it among several servers.

Manual: docs/internals/metadata.md, sections "One set of statements" and "MySQL and MariaDB".
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from time import monotonic
from typing import Any, Final, TypeVar, cast
from zlib import crc32

import gevent
import pymysql
from gevent.event import Event
from pymysql.cursors import Cursor

from app.adapters.metadata import buckets, references, version_reads
from app.adapters.metadata.committer.client import SharedWrites
from app.adapters.metadata.database import Database, Result, SqlSession, Values
from app.adapters.metadata.mysql_address import MysqlAddress as MysqlAddress
from app.adapters.metadata.mysql_address import keyspace_target
from app.adapters.metadata.mysql_address import parse_mysql_url as parse_mysql_url
from app.adapters.metadata.mysql_confirmation import (
    Confirmations,
    Receipt,
    after_commit,
    receipt_of,
    require_second_member,
)
from app.adapters.metadata.mysql_connection import (
    Connection,
    ReplicationKind,
    connect_error,
    connect_server,
    open_connection,
)
from app.adapters.metadata.mysql_connection import drop_connection as drop_connection
from app.adapters.metadata.mysql_dialect import render_statement
from app.adapters.metadata.mysql_errors import (
    ReadOnlyServer,
    ShardedKeyspace,
    ShardUnreachable,
    TopologyUnreachable,
    error_text,
    is_connection_lost,
    is_read_only,
    is_retryable,
    is_routing_error,
    store_error,
)
from app.adapters.metadata.mysql_fence import FENCE, rows_of
from app.adapters.metadata.mysql_group_commit import FOOTPRINTS, BatchFormer, Footprint
from app.adapters.metadata.mysql_merging import execute_merged
from app.adapters.metadata.mysql_pool import CallsInProgress, ConnectionPool
from app.adapters.metadata.mysql_results import run_statements, skipped_last
from app.adapters.metadata.mysql_writer import WriterLocator
from app.adapters.metadata.sharded import ShardedStore
from app.adapters.metadata.shards import ShardRouter
from app.adapters.metadata.vitess import (
    SHOW_SHARDS,
    STORED_PARTITIONS,
    asking_topology,
    keyspace_shards,
    lift_time_limits,
    shard_names,
    stored_shards,
    without_consolidation,
)
from app.core.cluster.database import shard_title
from app.core.errors import Corrupt, Missing, OutcomeUnknown, Unavailable
from app.core.limits import (
    BUCKET_TURN_SECONDS_MAX,
    BUCKETS_REMEMBERED_MAX,
    BUCKETS_REMEMBERED_SECONDS,
    CLOCK_DIFFERENCE_MS_MAX,
    SQL_KEY_SLOTS,
    SQL_MIGRATION_SECONDS_MAX,
    SQL_PIPELINE_CHARS_MAX,
    SQL_PROBE_SECONDS_MAX,
    SQL_READ_ONLY_RETRY_SECONDS,
    SQL_RESPONSE_SECONDS_MAX,
    SQL_RETRY_SECONDS_MAX,
    SQL_SWITCHOVER_SECONDS_MAX,
    SQL_TRIES_MAX,
    SQL_USAGE_SLOTS,
    SWEEP_ROWS,
)
from app.core.model import BlobId, Bucket, BucketId, ChunkId, RefId
from app.core.partitions import UNSHARDED, Shard, parse_shards, partition_of
from app.ports.metadata import BucketWithCurrent
from app.runtime.progress_timer import ProgressTimer
from app.runtime.transfer_activity import report_activity

T = TypeVar("T")


# Round trips: statements whose results are not read yet wait, and are sent with the next ones.


_LOCK_SLOT: Final = "INSERT INTO key_lock (shard, slot) VALUES (0, ?) ON CONFLICT DO NOTHING"


class PendingResult:
    """database.Result of a statement in a pipeline. Reading it sends the waiting statements."""

    __slots__ = ("_pipeline", "_rowcount", "_rows")

    def __init__(self, pipeline: "Pipeline") -> None:
        self._pipeline: Pipeline | None = pipeline
        self._rows: deque[Any] = deque()
        self._rowcount = -1

    @property
    def rowcount(self) -> int:
        """The number of rows changed."""
        self._send_if_pending()
        return self._rowcount

    def fetchone(self) -> Any:
        """The next row, or None."""
        self._send_if_pending()
        return self._rows.popleft() if self._rows else None

    def fetchall(self) -> list[Any]:
        """The remaining rows."""
        self._send_if_pending()
        rows = list(self._rows)
        self._rows.clear()
        return rows

    def __iter__(self) -> Iterator[Any]:
        return iter(self.fetchall())

    def set_result(self, rows: Iterable[Any], rowcount: int) -> None:
        """Called by the pipeline when the result has arrived."""
        self._rows.extend(rows)
        self._rowcount = rowcount
        self._pipeline = None

    def _send_if_pending(self) -> None:
        if self._pipeline is not None:
            self._pipeline.send()


class Pipeline:
    """database.SqlSession on a connection: one transaction, or reads in autocommit mode."""

    def __init__(self, connection: Connection, shard: Shard = UNSHARDED, partition: int = 0) -> None:
        self.connection = connection
        self.shard = shard
        self.partition = partition
        self._target = partition  # Vitess sends all statements to its shard
        self.usage_slot = connection.thread_id() % SQL_USAGE_SLOTS  # type: ignore[no-untyped-call]
        self._texts: list[str] = []
        self._statements: list[str] = []  # as in the source, without values
        self._results: list[PendingResult] = []
        self._chars = 0
        self._in_transaction = False
        self._opening = 0  # statements that `begin` added
        self._begun = False  # START TRANSACTION was sent, and no COMMIT or ROLLBACK has succeeded
        self.committing = False  # COMMIT was sent and not acknowledged: its outcome is unknown

    def execute(self, statement: str, values: Values = (), /) -> PendingResult:
        """See SqlSession. The statement is sent when a result is read, or with the next that must be."""
        return self._add(render_statement(statement, values, self.partition), statement)

    def executemany(self, statement: str, rows: Iterable[Sequence[Any]], /) -> None:
        """See SqlSession. Deletions by primary key share a statement, since their order does not matter."""
        if statement.startswith("DELETE"):
            listed = list(rows)
            for start in range(0, len(listed), SWEEP_ROWS):  # for many more, the planner may give up the index
                execute_merged(self, statement, listed[start : start + SWEEP_ROWS])
            return
        for row in rows:
            self._add(render_statement(statement, row, self.partition), statement)

    def lock_keys(self, bucket_id: BucketId, *keys: bytes) -> None:
        """See SqlSession. Locks one of SQL_KEY_SLOTS rows for each key, by its hash, in ascending order.

        A key without versions has no row of its own to lock. Keys that share a slot only wait for each other.
        """
        execute_merged(self, _LOCK_SLOT, sorted({(crc32(key, crc32(bucket_id)) % SQL_KEY_SLOTS,) for key in keys}))

    def require_shard(self) -> None:
        """See SqlSession. The topology service is needed only if the shard has other partitions than expected."""
        keyspace = self.connection.keyspace
        if not keyspace or tuple(self.execute(STORED_PARTITIONS).fetchone()) == (self.shard.first, self.shard.end):
            return
        self._add(f"USE `{keyspace}`")
        listed = self._add(SHOW_SHARDS, SHOW_SHARDS)
        self._add(self._use_target())
        with asking_topology():
            self.send()
        if self.shard.name not in shard_names(listed, keyspace):
            raise ShardUnreachable(f"Vitess has replaced shard {self.shard.name} of the metadata database")

    def _use_target(self) -> str:
        return f"USE `{keyspace_target(self.connection.keyspace, self._target)}`"

    def begin(self) -> None:
        """Begin a transaction."""
        self._in_transaction = True
        self._add("START TRANSACTION")
        if self.connection.replication is ReplicationKind.GALERA:
            self.execute(FENCE, rows_of(self.usage_slot))
        self._opening = len(self._texts)

    def commit(self) -> Receipt | None:
        """Send the waiting statements and COMMIT. The transaction is on the server's disk on return. Returns what a
        second member must confirm, if anything."""
        if not self._begun and len(self._texts) == self._opening:
            return None  # the transaction is empty
        self._add("COMMIT")
        self.committing = True
        counter = self._add(after_commit(self.usage_slot), "after commit") if self.connection.is_supervised else None
        try:
            self.send()
        except pymysql.MySQLError as error:
            if counter is None or skipped_last(error):
                raise
            raise OSError(f"after the commit: {error_text(error)}") from error  # another type would cause a retry
        self._begun = self._in_transaction = self.committing = False
        return None if counter is None else receipt_of(self.connection, counter.fetchone())

    def rollback(self) -> None:
        """Discard the waiting statements, and roll back what was sent."""
        self._forget()
        if self._begun:
            self._add("ROLLBACK")
            self.send()
            self._begun = self.committing = False

    def send(self) -> None:
        """Send the waiting statements in one round trip. Raises the first error; later statements were not executed."""
        if not self._texts:
            return
        connection = self.connection
        texts, statements, results = self._texts, self._statements, self._results
        self._forget()
        if connection.keyspace and connection.partition != self._target:
            texts, statements, results = (
                [self._use_target(), *texts],
                ["", *statements],
                [PendingResult(self), *results],
            )
        connection.partition = None  # until all statements have succeeded
        self._begun = self._in_transaction
        outcomes = run_statements(connection, ";".join(texts), statements)
        connection.partition = self._target
        report_activity()
        for result, outcome in zip(results, outcomes, strict=True):
            result.set_result(*outcome)

    def _forget(self) -> None:
        self._texts, self._statements, self._results, self._chars = [], [], [], 0

    def _add(self, text: str, statement: str = "") -> PendingResult:
        if self.connection.is_vitess:
            text = without_consolidation(text)
        if self._texts and self._chars + len(text) > SQL_PIPELINE_CHARS_MAX:
            self.send()
        result = PendingResult(self)
        self._texts.append(text)
        self._statements.append(statement)
        self._results.append(result)
        self._chars += len(text)
        return result


# Transactions, retries, and the store.


class _RetryableError(Exception):
    """The transaction was rolled back, and may succeed when it is run again.

    `queued_s`: its wait for a connection, which does not count against the time for all tries.
    """

    def __init__(self, cause: Exception, queued_s: float) -> None:
        super().__init__(cause)
        self.queued_s = queued_s


class MysqlDatabase:
    """shards.ShardDatabase on MySQL or MariaDB."""

    def __init__(self, pool: ConnectionPool, shard: Shard, confirmations: Confirmations) -> None:
        self._pool = pool
        self._confirmations = confirmations
        self._shard = shard
        self._calls = CallsInProgress()

    def change(self, partition: int, operation: Callable[[SqlSession], T]) -> T:
        """See Database.change. OutcomeUnknown: the connection was lost during COMMIT, or no member confirmed it."""

        def transaction(session: Pipeline) -> tuple[T, Receipt | None]:
            session.begin()
            return operation(session), session.commit()

        with self._calls:
            result, receipt = self._run_with_retries(partition, transaction)
            if receipt is not None:
                self._confirmations.wait(receipt)
        return result

    def read(self, partition: int, query: Callable[[Pipeline], T]) -> T:
        """See Database.read."""
        with self._calls:
            return self._run_with_retries(partition, query)

    def close(self) -> None:
        """See Database.close."""
        self._calls.close()
        self._pool.close()
        self._confirmations.close()

    def _run_with_retries(self, partition: int, work: Callable[[Pipeline], T]) -> T:
        """Run `work` until it succeeds, within SQL_TRIES_MAX and SQL_RETRY_SECONDS_MAX. Waits for a new primary."""
        deadline, tries = monotonic() + SQL_RETRY_SECONDS_MAX, 0
        while True:
            try:
                return self._run_once(partition, work)
            except _RetryableError as error:
                deadline += error.queued_s
                tries += 1
                if tries == SQL_TRIES_MAX or monotonic() > deadline:
                    raise Unavailable(f"the transaction failed {tries} times; last error: {error}") from error
                pause_s = 0.001 * tries
            except ReadOnlyServer:
                if not self._pool.awaits_primary:
                    raise
                pause_s = SQL_READ_ONLY_RETRY_SECONDS
            gevent.sleep(pause_s)

    def _take_in_time(self) -> Connection:
        """On a shard that hangs, each check of a connection would wait for its own timeout."""
        with ProgressTimer(SQL_RETRY_SECONDS_MAX, Unavailable(f"no response within {SQL_RETRY_SECONDS_MAX} s")):
            return self._pool.take()

    def _run_once(self, partition: int, work: Callable[[Pipeline], T]) -> T:
        """Run `work` on a connection, which is dropped if a transaction stays open, as when the greenlet is killed."""
        began = monotonic()
        connection = self._pool.take() if self._shard.is_whole else self._take_in_time()
        queued_s = monotonic() - began
        session = Pipeline(connection, self._shard, partition)
        sound = False
        try:
            require_second_member(connection)
            result = work(session)
            sound = True
        except ReadOnlyServer as error:
            self._pool.forget_primary()
            raise _RetryableError(error, queued_s) from error
        except (pymysql.MySQLError, OSError) as error:
            if is_read_only(error):
                self._pool.forget_primary()
            elif connection.is_vitess and _is_of_vitess(error, session):
                raise _vitess_error(error, session) from error
            else:
                sound = not is_connection_lost(error) and _roll_back(session)
            raise _caller_error(error, session.committing, queued_s) from error
        except Exception:
            sound = _roll_back(session)
            raise
        finally:
            self._pool.give(connection, sound=sound)
        return result


def _roll_back(session: Pipeline) -> bool:
    """Roll back. False when that fails: the server then rolls back when the connection is closed."""
    try:
        session.rollback()
    except (pymysql.MySQLError, OSError):
        return False
    return True


def _caller_error(error: Exception, committing: bool, queued_s: float) -> Exception:
    """The error to raise. A COMMIT without a response is not retried: it may have succeeded."""
    outcome = store_error(error)
    if is_connection_lost(error):
        if committing:
            return OutcomeUnknown(f"the outcome of the commit is unknown: {outcome}")
        return _RetryableError(outcome, queued_s)
    return _RetryableError(outcome, queued_s) if is_read_only(error) or is_retryable(error) else outcome


def _is_of_vitess(error: Exception, session: Pipeline) -> bool:
    is_at_commit = session.committing and not skipped_last(error)
    return is_at_commit or is_routing_error(error) or is_connection_lost(error)


def _vitess_error(error: Exception, session: Pipeline) -> Unavailable:
    """Vitess reports a lost tablet as an ordinary error, so no error in response to COMMIT proves a rollback."""
    text = f"{shard_title(session.shard)}: {error_text(error)}"
    if session.committing and (is_connection_lost(error) or not skipped_last(error)):
        return OutcomeUnknown(f"the outcome of the commit is unknown: {text}")
    return ShardUnreachable(text)


def connect(address: MysqlAddress, response_s: int = SQL_RESPONSE_SECONDS_MAX) -> Connection:
    """Open one connection to the writer, outside the pool. Raises as WriterLocator.connect."""
    deadline = monotonic() + (SQL_SWITCHOVER_SECONDS_MAX if address.others else 0)
    with closing(WriterLocator(address, lambda server: connect_server(server, response_s))) as locator:
        while True:
            try:
                return locator.connect()
            except ReadOnlyServer:
                if monotonic() >= deadline:
                    raise
            gevent.sleep(SQL_READ_ONLY_RETRY_SECONDS)


@contextmanager
def cursor(address: MysqlAddress, response_s: int = SQL_MIGRATION_SECONDS_MAX) -> Iterator[Cursor]:
    """A connection of its own for one task, such as a migration, with a long time limit. Raises StoreError."""
    connection = connect(address, response_s)
    try:
        if connection.is_vitess:
            lift_time_limits(connection)
        yield connection.cursor()
    except (pymysql.MySQLError, OSError) as error:
        raise store_error(error) from error
    finally:
        drop_connection(connection)


def confirm(cursor: Cursor, address: MysqlAddress) -> None:
    """Commit on a `cursor`, and wait until two members have all that it has read and written. Only ZapFS's own
    replicated database needs that. Raises Unavailable, and the driver's errors.

    A later commit in the same branch is confirmed instead, because the cursor's member need not be the writer."""
    own = cast(Connection, cursor.connection)
    if not own.is_supervised:
        return
    cursor.execute("COMMIT")
    if not cursor.execute("SHOW TABLES LIKE 'writer_fence'"):  # the migration that creates it is confirmed
        return
    with closing(MysqlDatabase(_open_pool(address, 1), UNSHARDED, Confirmations(address))) as database:
        branch = database.change(0, lambda db: db.execute("SELECT @@wsrep_cluster_name").fetchone()[0])
    cursor.execute("SELECT 1")  # fails if the server has restarted, which may have undone what it showed
    if branch != own.cluster_name:
        raise Unavailable("the metadata database has restarted without the member that was in use; try again")


def list_shards(address: MysqlAddress) -> tuple[Shard, ...]:
    """The shards of a database, in order; `address.of_shard` leads to each. Raises as `connect`."""
    if address.shards:
        return parse_shards(address.shards)
    try:
        connection = connect(address)
    except ShardedKeyspace:
        return list_vitess_shards(address)
    drop_connection(connection)
    return list_vitess_shards(address) if connection.is_vitess else (UNSHARDED,)


def list_vitess_shards(address: MysqlAddress) -> tuple[Shard, ...]:
    """As `list_shards`, for a database that is known to be in Vitess. It needs the topology service or all shards."""
    try:
        return _ask_any_vtgate(address, keyspace_shards, address.database)
    except TopologyUnreachable:
        with suppress(Unavailable):  # the first error is raised, since the topology service would list any shard
            if shards := _ask_any_vtgate(address, stored_shards, address.keyspace):
                return shards
        raise


def topology_problem(address: MysqlAddress) -> str:
    """Why Vitess's topology service cannot be used; "" if it can. Raises Unavailable if no vtgate responds."""
    try:
        _ask_any_vtgate(address, keyspace_shards, address.database)
    except TopologyUnreachable as error:
        return str(error)
    return ""


def _ask_any_vtgate(address: MysqlAddress, ask: Callable[[Connection, str], T], name: str) -> T:
    """If all fail, raises the error of one that lacks only its topology service, or else that of the last."""
    errors = []
    for server in address.servers:
        try:
            return _ask_vtgate(server, ask, name)
        except Unavailable as error:
            errors.append(error)
    raise next((error for error in errors if isinstance(error, TopologyUnreachable)), errors[-1])


def _ask_vtgate(server: MysqlAddress, ask: Callable[[Connection, str], T], name: str) -> T:
    connection = open_connection(server, SQL_PROBE_SECONDS_MAX)
    try:
        return ask(connection, name)
    except (pymysql.MySQLError, OSError) as error:
        raise connect_error(server, error) from error
    finally:
        drop_connection(connection)


def _open_pool(address: MysqlAddress, connections: int) -> ConnectionPool:
    return ConnectionPool(WriterLocator(address, connect_server), connections)


def _open_router(address: MysqlAddress, connections: int) -> ShardRouter:
    """Connects to find out whether the database is in Vitess. There, partitions are addressed even on a single
    shard, since it may be divided at any time."""

    def open_shard(shard: Shard) -> MysqlDatabase:
        of_shard = address.of_shard(shard)
        return MysqlDatabase(_open_pool(of_shard, connections), shard, Confirmations(of_shard))

    if address.shards:
        return ShardRouter(list_shards(address), partial(list_shards, address), open_shard)
    pool = _open_pool(address, connections)
    database = MysqlDatabase(pool, UNSHARDED, Confirmations(address))
    with suppress(ShardedKeyspace):  # that is Vitess too
        if not address.others:  # otherwise a failover may be in progress, and the read waits for it
            pool.give(pool.take(), sound=True)
        if not database.read(0, lambda db: db.connection.is_vitess):
            return ShardRouter([UNSHARDED], lambda: [UNSHARDED], lambda _: database)
    database.close()
    return ShardRouter(list_vitess_shards(address), partial(list_vitess_shards, address), open_shard)


class MysqlStore(ShardedStore):
    """The MetadataStore on a migrated MySQL or MariaDB database, for any number of gateways. Created after the fork."""

    def __init__(self, url: str | MysqlAddress, connections: int) -> None:
        """Connect to `url` (see `parse_mysql_url`), with a pool of at most `connections` for each shard.

        Opens the first connection. Raises Unavailable, UnsupportedServer, ReadOnlyServer.
        """
        address = parse_mysql_url(url) if isinstance(url, str) else url
        self._buckets = FreshBucketResolver()
        super().__init__(_open_router(address, connections), self._buckets)
        self._writes = BatchFormer()
        self._lookups = BatchFormer()
        self.shared: SharedWrites | None = None
        """In a worker of a gateway that has a committer."""

    def bucket_with_current(self, name: str, key: bytes) -> BucketWithCurrent | None:
        """See MetadataStore. The key is looked up under the id that the bucket had last, and only by the request that
        reads the bucket, not by those that share its read."""
        bucket_id = self._buckets.last_id(name)
        if bucket_id is None or not self._is_whole():
            return None
        results: list[Result] = []

        def read_both(db: SqlSession) -> Bucket:
            results.append(version_reads.ask_for_current(db, bucket_id, key))
            return buckets.get(db, name)

        try:
            bucket = self._buckets.get(name, lambda _: self._of(bucket_id).read(read_both))
        except Missing:
            return None
        if results and bucket.bucket_id == bucket_id:
            with suppress(Missing, Corrupt):  # reported by the ordinary read, once the request is authorized
                return BucketWithCurrent(bucket, version_reads.current_of_result(results[-1], bucket_id, key))
        return BucketWithCurrent(bucket, None)

    def _write_object(self, database: Database, operation: Callable[..., T], *args: object) -> T:
        footprint = FOOTPRINTS[operation](*args)
        run_here = partial(self._writes.submit, database.change, lambda db: operation(db, *args), footprint)
        if self.shared is None or footprint is None or not self._is_whole():
            return cast(T, run_here())
        return cast(T, self.shared.change(database, operation, args, run_here))

    def write_for_worker(self, operation: Callable[..., T], args: Sequence[object], confirm: Callable[[], None]) -> T:
        """Run a write of SharedWrites. `confirm()` is called while its rows are locked, and may raise to undo it."""

        def work(db: SqlSession) -> T:
            result = operation(db, *args)
            confirm()
            return result

        footprint = FOOTPRINTS[operation](*args)
        assert footprint is not None
        return cast(T, self._writes.submit(self._of(footprint.group).change, work, footprint))

    def chunks_live(self, chunk_ids: Sequence[ChunkId], ref_id: RefId = b"") -> dict[ChunkId, BlobId]:
        """See MetadataStore. Concurrent calls for one partition share a query."""
        if not ref_id:
            return super().chunks_live(chunk_ids)
        query = partial(references.live_blobs, chunk_ids=chunk_ids)
        footprint = Footprint(bytes([partition_of(ref_id)])) if len(chunk_ids) == 1 else None
        return dict(self._lookups.submit(self._of(ref_id).read, query, footprint))

    def close(self) -> None:
        """See MetadataStore."""
        if self.shared is not None:
            self.shared.close()
        self._writes.close()
        self._lookups.close()
        super().close()

    def lease_take(self, name: str, holder: str, now_ms: int, ttl_ms: int) -> bool:
        """See MetadataStore. The database's clock counts, so that a host whose clock is ahead takes no lease that
        another holds. Only times that no host can have, as in tests, are taken as they are."""
        return super().lease_take(name, holder, self._database_time(now_ms), ttl_ms)

    def outbox_step(self, now_ms: int, grace_ms: int, limit: int) -> int:
        """See MetadataStore. On several shards any gateway releases, so the database's clock counts here too."""
        return super().outbox_step(now_ms if self._is_whole() else self._database_time(now_ms), grace_ms, limit)

    def intents_expire_step(self, now_ms: int, limit: int) -> int:
        """See `outbox_step`."""
        return super().intents_expire_step(now_ms if self._is_whole() else self._database_time(now_ms), limit)

    def _database_time(self, now_ms: int) -> int:
        clock_ms = self._own().read(_clock_ms)
        return clock_ms if abs(now_ms - clock_ms) <= CLOCK_DIFFERENCE_MS_MAX else now_ms


def _clock_ms(db: SqlSession) -> int:
    """The server's time in UTC: its local time is ambiguous for an hour when summer ends."""
    text = "SELECT TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(3)) DIV 1000"
    return int(db.execute(text).fetchone()[0])


class _SharedRead:
    """A read of one bucket for several requests. `bucket`: None until it succeeds."""

    def __init__(self) -> None:
        self.ended = Event()
        self.bucket: Bucket | None = None


class FreshBucketResolver:
    """A BucketResolver that reads buckets from the database for each request, or for several at once.

    A marker that invalidates caches would have to be read from the database too, and the round trip costs ten times
    as much as the bucket's row. Requests that come while a bucket is being read share the next read of it: that begins
    after each of them, so it sees every change acknowledged before.
    """

    def __init__(self) -> None:
        self._buckets: dict[str, tuple[Bucket, float]] = {}
        self._running: dict[str, _SharedRead] = {}  # the latest read of each bucket that has begun
        self._next: dict[str, _SharedRead] = {}  # one that has not, and waits for that

    def get(self, name: str, read_bucket: Callable[[str], Bucket]) -> Bucket:
        """See BucketResolver."""
        shared = self._next.get(name)
        if shared is not None:
            shared.ended.wait()
            return shared.bucket or self._read(name, read_bucket, _SharedRead())  # it failed: this one may not
        running = self._running.get(name)
        if running is None:
            return self._read(name, read_bucket, _SharedRead())
        shared = self._next[name] = _SharedRead()
        try:
            running.ended.wait(BUCKET_TURN_SECONDS_MAX)
        except BaseException:
            shared.ended.set()
            raise
        finally:
            del self._next[name]
        return self._read(name, read_bucket, shared)

    def _read(self, name: str, read_bucket: Callable[[str], Bucket], read: _SharedRead) -> Bucket:
        began = monotonic()
        self._running[name] = read
        try:
            bucket = read.bucket = read_bucket(name)
        except BaseException:
            self._buckets.pop(name, None)
            raise
        finally:
            if self._running.get(name) is read:
                del self._running[name]
            read.ended.set()
        if len(self._buckets) >= BUCKETS_REMEMBERED_MAX:
            self._buckets.clear()
        self._buckets[name] = bucket, began
        return bucket

    def last_id(self, name: str) -> BucketId | None:
        """The id of the bucket when it was last read. Only a hint."""
        known = self._buckets.get(name)
        return None if known is None else known[0].bucket_id

    def get_cached(self, name: str, read_bucket: Callable[[str], Bucket]) -> Bucket:
        """See BucketResolver."""
        bucket, since = self._buckets.get(name, (None, 0.0))
        if bucket is None or monotonic() - since > BUCKETS_REMEMBERED_SECONDS:
            return self.get(name, read_bucket)
        return bucket

    def invalidate(self) -> None:
        """See BucketResolver."""
        self._buckets.clear()
