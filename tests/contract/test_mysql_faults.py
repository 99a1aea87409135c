"""MariaDB that goes away, refuses, or lets two transactions run into each other; and one that would lose commits."""

import signal
import struct
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import gevent
import gevent.server
import gevent.socket as green
import pymysql
import pytest
from gevent.util import wrap_errors
from pymysql.cursors import Cursor
from pymysql.err import raise_mysql_exception

from app.adapters.metadata import background, mysql, mysql_pool
from app.adapters.metadata.mysql import MysqlStore, parse_mysql_url
from app.adapters.metadata.mysql_errors import UnsupportedServer
from app.adapters.metadata.mysql_results import Outcome, run_statements
from app.core import model
from app.core.errors import Missing, OutcomeUnknown, Unavailable
from migrations import run
from migrations.run import MigrationError
from tests.support import sql_server
from tests.support.metadata_values import BUCKET, bucket, inline
from tests.support.waiting import until

pytestmark = pytest.mark.system


@pytest.fixture
def store() -> Iterator[MysqlStore]:
    sql_server.shared().wipe()
    opened = MysqlStore(sql_server.shared().url(), 8)
    opened.bucket_create(bucket())
    yield opened
    opened.close()


class Line:
    """A wire to the server that is cut when a word of the client's passes: before the server hears it, or after."""

    def __init__(self, path: Path, behind: str) -> None:
        self.word, self.next_word, self.heard, self.cuts = b"", b"", False, 0
        self._behind = behind
        listener = green.socket(green.AF_UNIX, green.SOCK_STREAM)
        listener.bind(str(path))
        listener.listen(16)
        self._server = gevent.server.StreamServer(listener, self._serve)
        self._server.start()
        self.url = sql_server.shared().url(socket=path)

    def cut_at(self, word: bytes, *, heard: bool, then: bytes = b"") -> None:
        self.word, self.heard, self.next_word = word, heard, then

    def _serve(self, client: Any, _: object) -> None:
        behind = green.socket(green.AF_UNIX, green.SOCK_STREAM)
        behind.connect(self._behind)
        back = gevent.spawn(self._copy, behind, client)
        while data := client.recv(1 << 20):
            if self.word and self.word in data:
                self.word, self.next_word, self.cuts = self.next_word, b"", self.cuts + 1
                back.kill()
                if self.heard:
                    behind.sendall(data)
                    behind.recv(1)  # it has begun to respond: the first statement of the trip is through
                    self._until_idle()
                break
            behind.sendall(data)
        client.close()
        behind.close()

    @staticmethod
    def _copy(source: Any, target: Any) -> None:
        while data := source.recv(1 << 20):
            target.sendall(data)

    @staticmethod
    def _until_idle() -> None:
        """Until no other connection runs anything: what was sent is done."""
        observer = sql_server.shared().connect()
        busy = (
            "SELECT 1 FROM information_schema.processlist "
            "WHERE command = 'Query' AND id <> connection_id() AND user = 'root'"
        )
        while observer.cursor().execute(busy):
            gevent.sleep(0.005)
        mysql.drop_connection(observer)

    def close(self) -> None:
        self._server.stop(timeout=0)


@pytest.fixture
def line(store: MysqlStore, tmp_path: Path) -> Iterator[Line]:
    made = Line(tmp_path / "line", parse_mysql_url(sql_server.shared().url()).socket)
    yield made
    made.close()


def lock_waits(observer: mysql.Connection) -> int:
    cursor = observer.cursor()
    cursor.execute("SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_current_waits'")
    return int(cursor.fetchall()[0][1])


def test_a_connection_lost_before_the_commit_is_not_noticed(store: MysqlStore, line: Line) -> None:
    through = MysqlStore(line.url, 2)
    for word in (b"key_lock", b"START TRANSACTION"):
        line.cut_at(word, heard=True)
        made = through.commit(inline(b"k"))
        assert store.current(BUCKET, b"k") == made
    assert line.cuts == 2
    line.cut_at(b"obj_head", heard=False)
    assert through.current(BUCKET, b"k") == made
    assert line.cuts == 3
    through.close()


# A single MySQL server gets no limit for idle transactions.
LOGIN_STEPS = [b"SET NAMES", *([] if sql_server.ON_MYSQL else [b"idle_transaction_timeout"]), b"@@hostname"]


@pytest.mark.parametrize("word", LOGIN_STEPS)
def test_a_connection_lost_during_its_login_is_not_noticed(store: MysqlStore, line: Line, word: bytes) -> None:
    through = MysqlStore(line.url, 1)
    made = through.commit(inline(b"k"))
    line.cut_at(b"obj_head", heard=False, then=word)
    assert through.current(BUCKET, b"k") == made
    assert line.cuts == 2
    through.close()


@pytest.mark.parametrize("heard", [True, False])
def test_connection_loss_during_commit_is_reported_and_not_retried(store: MysqlStore, line: Line, heard: bool) -> None:
    through = MysqlStore(line.url, 2)
    line.cut_at(b"COMMIT", heard=heard)
    with pytest.raises(Unavailable, match="unknown"):
        through.commit(inline(b"k"))
    if heard:
        assert store.current(BUCKET, b"k").seq == 1
    else:
        with pytest.raises(Missing):
            store.current(BUCKET, b"k")
    assert through.commit(inline(b"k")).seq == (2 if heard else 1)
    through.close()


@pytest.mark.parametrize(
    ("word", "heard", "outcome", "stored"),
    [
        (b"COMMIT", True, OutcomeUnknown, 8),
        (b"COMMIT", False, OutcomeUnknown, 0),
        (b"key_lock", True, model.Version, 8),
    ],
)
def test_a_batch_is_repeated_only_if_it_was_certainly_rolled_back(store, line, word, heard, outcome, stored) -> None:
    through = MysqlStore(line.url, 2)
    line.cut_at(word, heard=heard)
    commit = wrap_errors(OutcomeUnknown, through.commit)
    jobs = [gevent.spawn(commit, inline(b"%d" % number)) for number in range(8)]
    assert [type(job.get()) for job in jobs] == [outcome] * 8
    assert [version.seq for version in store.versions_walk(None, 99)] == [1] * stored
    through.close()


@pytest.mark.parametrize(("word", "outcome"), [("key_lock", model.Version), (";COMMIT", OutcomeUnknown)])
def test_killing_the_request_that_runs_a_batch_repeats_no_committed_write(store, monkeypatch, word, outcome) -> None:
    def run(connection, text, statements):
        outcomes = run_statements(connection, text, statements)
        if word in text and gevent.getcurrent() is first:
            raise gevent.GreenletExit
        return outcomes

    monkeypatch.setattr(mysql, "run_statements", run)
    first, second = (gevent.spawn(wrap_errors(OutcomeUnknown, store.commit), inline(key)) for key in (b"a", b"b"))
    assert type(second.get()) is outcome
    assert store.current(BUCKET, b"b").seq == 1


class Refusals:
    """The trips to the server, and an error number for the next one with a word: the server does not hear of it."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.sent: list[str] = []
        self.word, self.number = "", 0
        execute = Cursor.execute

        def answer(cursor: Cursor, query: str, args: Any = None) -> int:
            self.sent.append(query)
            return execute(cursor, query, args)

        def run(connection: Any, text: str, statements: Sequence[str]) -> list[Outcome]:
            self.sent.append(text)
            if self.word and self.word in text:
                self.word = ""
                raise_mysql_exception(b"\xff" + struct.pack("<H", self.number) + b"#HY000told by the test")
            return run_statements(connection, text, statements)

        monkeypatch.setattr(Cursor, "execute", answer)
        monkeypatch.setattr(mysql, "run_statements", run)

    def refuse(self, word: str, number: int) -> None:
        self.sent, self.word, self.number = [], word, number

    def count(self, word: str) -> int:
        return sum(word in one for one in self.sent)


@pytest.fixture
def refusals(monkeypatch: pytest.MonkeyPatch) -> Refusals:
    return Refusals(monkeypatch)


@pytest.mark.parametrize("word", ["START TRANSACTION", ";COMMIT"])
def test_a_write_refused_by_a_former_primary_is_done_again_on_a_new_connection(
    store: MysqlStore, refusals: Refusals, word: str
) -> None:
    for number in (1047, 1290, 1792, 1836, 1874, 3032, 3100, 3168, 3781, 3782, 3783):
        refusals.refuse(word, number)
        assert store.commit(inline(b"%d" % number)).seq == 1, number
        assert refusals.count("SET NAMES") == 1, number
        assert refusals.count(word) == 2, number


def test_a_commit_of_a_session_that_was_ended_is_not_done_again(store: MysqlStore, refusals: Refusals) -> None:
    for number in (2013, 3169, 4031):
        refusals.refuse(";COMMIT", number)
        with pytest.raises(Unavailable, match="unknown"):
            store.commit(inline(b"k"))
        assert refusals.count(";COMMIT") == 1, number


def test_a_transaction_that_lost_its_certification_is_done_again(store: MysqlStore, refusals: Refusals) -> None:
    refusals.refuse(";COMMIT", 3101)
    assert store.commit(inline(b"k")).seq == 1
    assert refusals.count(";COMMIT") == 2


def test_connections_the_server_ended_are_replaced_before_they_are_used(store: MysqlStore) -> None:
    observer = sql_server.shared().connect()
    cursor = observer.cursor()

    def has_several() -> bool:
        gevent.joinall([gevent.spawn(store.bucket_usage, BUCKET) for _ in range(20)], raise_error=True)
        others = "SELECT id FROM information_schema.processlist WHERE id <> connection_id() AND db = 'zapfs'"
        return cursor.execute(others) > 1

    until(has_several)
    ended = [number for (number,) in cursor.fetchall()]
    for number in ended:
        cursor.execute(f"KILL {number}")
    # The pool may have been opening one more connection, which stays.
    until(lambda: not cursor.execute("SELECT id FROM information_schema.processlist WHERE id IN %s", (ended,)))
    mysql.drop_connection(observer)
    store.intent_open(b"i" * 16, 5)
    assert store.gc_counts().intents == 1


def test_conflicting_transactions_all_commit(store: MysqlStore) -> None:
    store.tasks_put("q", [])

    def both_ways(db: Any, forward: bool) -> None:
        names = [b"a", b"b"] if forward else [b"b", b"a"]
        for name in names:
            db.execute("UPDATE task SET due_ms = due_ms + 1 WHERE queue = 'q' AND task_id = ?", (name,)).fetchall()

    store._database.change(
        lambda db: background.tasks_put(db, "q", [model.Task(b"a", 0, b""), model.Task(b"b", 0, b"")])
    )
    jobs = [gevent.spawn(store._database.change, both_ways, number % 2 == 0) for number in range(60)]
    gevent.joinall(jobs, raise_error=True)
    assert [task.due_ms for task in store.tasks_due("q", 1_000, 10)] == [60, 60]
    observer = sql_server.shared().connect()
    cursor = observer.cursor()
    cursor.execute("SELECT count FROM information_schema.innodb_metrics WHERE name = 'lock_deadlocks'")
    assert cursor.fetchall()[0][0] > 0
    mysql.drop_connection(observer)


def test_waiting_for_connection_times_out_with_error(store: MysqlStore, monkeypatch: pytest.MonkeyPatch) -> None:
    small = MysqlStore(sql_server.shared().url(), 1)
    monkeypatch.setattr(mysql_pool, "SQL_POOL_SECONDS_MAX", 0.05)
    blocker = sql_server.shared().connect()
    cursor = blocker.cursor()
    cursor.execute("START TRANSACTION")
    cursor.execute("SELECT 1 FROM bucket WHERE name = 'bucket' FOR UPDATE")
    waiting = gevent.spawn(small.commit, inline(b"k"))
    gevent.idle()
    with pytest.raises(Unavailable, match="no database connection"):
        small.current(BUCKET, b"k")
    cursor.execute("ROLLBACK")
    assert waiting.get(timeout=10).key == b"k"
    mysql.drop_connection(blocker)
    small.close()


def test_a_greenlet_killed_in_its_transaction_leaves_nothing_behind(store: MysqlStore) -> None:
    blocker = sql_server.shared().connect()
    cursor = blocker.cursor()
    cursor.execute("START TRANSACTION")
    cursor.execute("SELECT 1 FROM bucket WHERE name = 'bucket' FOR UPDATE")
    jobs = [gevent.spawn(store.commit, inline(b"k")) for _ in range(8)]
    observer = sql_server.shared().connect()
    with gevent.Timeout(10):
        while lock_waits(observer) < 2:
            gevent.sleep(0.01)
    mysql.drop_connection(observer)
    gevent.killall(jobs)
    cursor.execute("ROLLBACK")
    mysql.drop_connection(blocker)
    assert store.commit(inline(b"k")).seq == 1


@pytest.fixture(scope="module")
def mortal() -> Iterator[sql_server.SqlServer]:
    """A server of this file's own, to be killed."""
    made = sql_server.made()
    made.start()
    made.make()
    yield made
    made.end()


def test_acknowledged_writes_survive_server_crash_and_pool_reconnects(mortal: sql_server.SqlServer) -> None:
    store = MysqlStore(mortal.url(), 8)
    store.bucket_create(bucket())
    acknowledged: list[bytes] = []
    refused: list[Unavailable] = []

    def client(number: int) -> None:
        turn = 0
        while not stop:
            key = b"%d-%d" % (number, turn)
            try:
                store.commit(inline(key, key))
                acknowledged.append(key)
            except Unavailable as error:
                refused.append(error)
                gevent.sleep(0.02)
            turn += 1

    stop: list[bool] = []
    jobs = [gevent.spawn(client, number) for number in range(8)]
    for _ in range(2):
        so_far = len(acknowledged)
        while len(acknowledged) < so_far + 100:
            gevent.sleep(0.01)
        mortal.kill(signal.SIGKILL)
        failed = len(refused)
        while len(refused) == failed:
            gevent.sleep(0.01)
        mortal.start()
    so_far = len(acknowledged)
    while len(acknowledged) < so_far + 100:
        gevent.sleep(0.01)
    stop.append(True)
    gevent.joinall(jobs, raise_error=True)
    for key in acknowledged:
        page = store.current_with_content(BUCKET, key)[1]
        assert page is not None
        assert page.inline == key
    store.close()


@pytest.mark.parametrize(
    ("variable", "value", "good", "error"),
    [
        ("innodb_flush_log_at_trx_commit", "2", "1", "innodb_flush_log_at_trx_commit must be 1"),
        ("read_only", "1", "0", "read_only must be OFF"),
        ("max_allowed_packet", "1048576", "16777216", "max_allowed_packet must be 16 MiB"),
    ],
)
def test_a_server_that_cannot_keep_the_promise_is_refused(
    mortal: sql_server.SqlServer, variable: str, value: str, good: str, error: str
) -> None:
    connection = mortal.connect()
    connection.cursor().execute(f"SET GLOBAL {variable} = {value}")
    with pytest.raises(UnsupportedServer, match=error):
        MysqlStore(mortal.url(), 1)
    connection.cursor().execute(f"SET GLOBAL {variable} = {good}")
    mysql.drop_connection(connection)
    MysqlStore(mortal.url(), 1).close()


def test_unreachable_server_is_reported_immediately_without_password(tmp_path: Path) -> None:
    for url in (
        f"mysql://user:hunter2@localhost/zapfs?socket={tmp_path / 'nothing'}",
        "mysql://user:hunter2@127.0.0.1:1/zapfs",
        sql_server.shared().url(user="user:hunter2"),
    ):
        with pytest.raises(Unavailable) as error:
            MysqlStore(url, 1)
        assert "hunter2" not in str(error.value)
        assert "\n" not in str(error.value)


class TestMigrations:
    @pytest.fixture
    def cursor(self, mortal: sql_server.SqlServer) -> Iterator[Any]:
        connection = mortal.connect("mysql")
        connection.cursor().execute("DROP DATABASE IF EXISTS young")
        connection.cursor().execute("CREATE DATABASE young")
        mysql.drop_connection(connection)
        connection = mortal.connect("young")
        yield connection.cursor()
        mysql.drop_connection(connection)

    def test_an_empty_database_is_refused_until_it_was_migrated_and_again_changes_nothing(self, cursor: Any) -> None:
        with pytest.raises(MigrationError, match="run zapfs migrate"):
            run.require_current(cursor)
        assert run.migrate_mysql(cursor) == run.migrate_mysql(cursor) == len(run.load_migrations("mysql"))
        run.require_current(cursor)

    def test_several_that_migrate_at_once_take_turns(self, mortal: sql_server.SqlServer, cursor: Any) -> None:
        connections = [mortal.connect("young") for _ in range(4)]
        jobs = [gevent.spawn(run.migrate_mysql, one.cursor()) for one in connections]
        gevent.joinall(jobs, raise_error=True)
        run.require_current(cursor)
        for one in connections:
            mysql.drop_connection(one)

    def test_a_migration_that_loses_its_connection_says_so(self, cursor: Any, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(run, "split_mysql", lambda _: ["KILL CONNECTION_ID()", "SELECT 1"])
        with pytest.raises(pymysql.MySQLError) as error:
            run.migrate_mysql(cursor)
        assert error.value.__context__ is None  # no later one hides it

    def test_a_migration_gives_way_to_a_backup(
        self, mortal: sql_server.SqlServer, cursor: Any, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        run.migrate_mysql(cursor, up_to=1)
        monkeypatch.setattr(run, "LOCK_WAIT_S", 1)
        cursor.execute(
            "INSERT INTO lease (name, holder, expires_ms) VALUES (%s, 'gateway', %s)", (run.BACKUP_LEASE, 2**62)
        )
        with pytest.raises(run.MigrationPending, match="a database backup"):
            run.migrate_mysql(cursor)
        cursor.execute("DELETE FROM lease")
        with mortal.connect("young") as reader:
            reader.begin()
            reader.cursor().execute("SELECT 1 FROM obj_head, bucket, chunk")
            with pytest.raises(run.MigrationPending, match="a long transaction"):
                run.migrate_mysql(cursor)
            reader.rollback()
        run.migrate_mysql(cursor)
        run.require_current(cursor)

    def test_a_migration_cut_short_is_finished_by_the_next(self, cursor: Any) -> None:
        run.migrate_mysql(cursor)
        cursor.execute("UPDATE schema_migration SET finished = 0 WHERE number >= 3")
        cursor.execute("DROP TABLE bucket_usage")
        with pytest.raises(MigrationError, match="run zapfs migrate"):
            run.require_current(cursor)
        run.migrate_mysql(cursor)
        cursor.execute("SELECT count(*) FROM bucket_usage")
        run.require_current(cursor)

    def test_an_edited_or_newer_history_is_refused(self, cursor: Any) -> None:
        run.migrate_mysql(cursor)
        cursor.execute("INSERT INTO schema_migration VALUES (99, 'later', 'x', 1)")
        with pytest.raises(MigrationError, match="later release"):
            run.require_current(cursor)
        cursor.execute("DELETE FROM schema_migration WHERE number = 99")
        cursor.execute("UPDATE schema_migration SET checksum = 'x' WHERE number = 1")
        with pytest.raises(MigrationError, match="checksum mismatch in schema migration"):
            run.migrate_mysql(cursor)
