"""The confirmation of commits on one real Galera cluster. The last test finalizes it."""

from contextlib import ExitStack, closing

import gevent
import pymysql
import pytest

from app.adapters.metadata import mysql, mysql_confirmation
from app.adapters.metadata.mysql import MysqlStore, parse_mysql_url
from app.adapters.metadata.mysql_fence import shut_out_old_gateways
from app.core.errors import OutcomeUnknown
from app.operations.node.data_dir import is_marked_finalized
from tests.support.cluster.galera import PASSWORD, running_galera
from tests.support.database_observation import observe_database
from tests.support.waiting import until, wait_until

pytestmark = [pytest.mark.timeout(900), pytest.mark.cluster]

OLD_FENCE = (
    "UPDATE writer_fence SET fenced_changes = IF(writer = @@wsrep_node_incoming_address, fenced_changes + 1, NULL) "
    "WHERE slot = %s"
)
OLD_TAKEOVER = "INSERT INTO writer_fence VALUES (%s, %s, 0) ON DUPLICATE KEY UPDATE writer = VALUES(writer)"


@pytest.fixture(scope="module")
def galera(tmp_path_factory):
    with running_galera(tmp_path_factory.mktemp("galera")) as cluster:
        wait_until(lambda: not observe_database(parse_mysql_url(cluster.url)).alone, describe=cluster.logs)
        yield cluster


@pytest.fixture
def store(galera):
    with closing(MysqlStore(galera.url, 4)) as opened:
        yield opened


def followers(galera):
    writer = galera.writer()
    return [number for number in range(3) if number != writer]


def block(stack, galera, number):
    """The member receives writes, but applies none until the returned connection is closed."""
    blocker = galera.connect(number)
    stack.callback(lambda: blocker.open and blocker.close())
    blocker.cursor().execute("FLUSH TABLES WITH READ LOCK")
    return blocker


def test_a_commit_returns_only_when_a_follower_has_applied_it(galera, store):
    writer = galera.writer()
    with ExitStack() as stack:
        blockers = [block(stack, galera, number) for number in followers(galera)]
        commit = gevent.spawn(store.note_put, "waits", b"")
        until(lambda: galera.sql(writer, "SELECT 1 FROM note WHERE name = 'waits'"))
        assert not gevent.wait([commit], 1)
        blockers[1].close()
        commit.get()


def test_a_commit_without_a_confirmation_has_an_unknown_outcome(galera, store, monkeypatch):
    monkeypatch.setattr(mysql_confirmation, "SQL_RETRY_SECONDS_MAX", 1)
    address = parse_mysql_url(galera.url)
    with mysql.cursor(address) as cursor, ExitStack() as stack:
        for number in followers(galera):
            block(stack, galera, number)
        with pytest.raises(OutcomeUnknown, match="no second database member"):
            store.note_put("unknown", b"")
        with pytest.raises(OutcomeUnknown):
            mysql.confirm(cursor, address)


def test_commits_continue_while_either_follower_applies_nothing(galera, store):
    for number in followers(galera) * 2:
        with ExitStack() as stack:
            block(stack, galera, number)
            for _ in range(5):
                store.note_put("one follower", b"%d" % number)
            other = 3 - number - galera.writer()
            assert galera.sql(other, "SELECT document FROM note WHERE name = 'one follower'") == ((b"%d" % number,),)


def test_a_gateway_that_lists_only_the_writer_finds_the_followers(galera):
    with closing(MysqlStore(f"mysql://zapfs:{PASSWORD}@{galera.names[galera.writer()]}/zapfs", 1)) as store:
        store.note_put("after growth", b"stored")
        assert store.note_get("after growth") == b"stored"


def test_an_error_after_the_commit_repeats_nothing(galera, store, monkeypatch):
    def count(db):
        runs.append(db.execute("UPDATE note SET document = CONCAT(document, 'x') WHERE name = 'once'").rowcount)

    runs = []
    store.note_put("once", b"")
    monkeypatch.setattr(mysql, "after_commit", lambda _: "SIGNAL SQLSTATE '08S01' SET MYSQL_ERRNO = 1047")
    with pytest.raises(OutcomeUnknown):
        store._database.change(count)
    assert (runs, store.note_get("once")) == ([1], b"x")


def test_a_task_is_confirmed_without_a_writer_and_after_the_writer_has_moved(galera):
    """As the first schema migration, and a long backup."""
    address = parse_mysql_url(galera.url)
    commits = "SELECT sum(fenced_changes) FROM writer_fence"
    with mysql.cursor(address) as cursor:
        cursor.execute("DELETE FROM writer_fence")
        mysql.confirm(cursor, address)
        for number, name in enumerate(galera.names):
            galera.sql(number, "SET wsrep_sync_wait = 15", f"UPDATE writer_fence SET writer = '{name}'")
            mysql.confirm(cursor, address)
            assert galera.sql(number, commits) == ((number + 2,),)


def test_a_last_member_writes_alone_until_the_upgrade_is_finalized_and_the_status_says_so(galera, store):
    def alone():
        return list(observe_database(parse_mysql_url(galera.url)).alone)

    writer, others = galera.writer(), followers(galera)
    galera.stop(*others)
    store.note_put("alone", b"")
    assert alone() == [galera.names[writer]]
    galera.start(*others)
    galera.wait_synced()
    wait_until(lambda: not alone(), describe=galera.logs)
    assert galera.command(writer, "members").stdout.count("a restart would need all members") == 3


def test_a_member_of_an_earlier_release_commits_without_confirmations(galera):
    privilege = "SELECT ON zapfs_member.alone"
    writer = galera.writer()
    galera.sql(writer, "SET SESSION wsrep_on = OFF", f"REVOKE {privilege} FROM zapfs")
    try:
        with ExitStack() as stack:
            store = stack.enter_context(closing(MysqlStore(galera.url, 1)))
            for number in followers(galera):
                block(stack, galera, number)
            store.note_put("as before", b"stored")
            assert store.note_get("as before") == b"stored"
    finally:
        galera.sql(writer, "SET SESSION wsrep_on = OFF", f"GRANT {privilege} TO zapfs")


def test_a_gateway_of_an_earlier_release_cannot_commit_even_after_its_takeover(galera, store):
    address = parse_mysql_url(galera.url)
    writer = galera.writer()
    store.note_put("finalized", b"not yet")
    assert observe_database(address).admits_old_gateways
    with mysql.cursor(address) as cursor:
        for _ in range(2):
            shut_out_old_gateways(cursor)
    assert not observe_database(address).admits_old_gateways
    for number in (writer, followers(galera)[0]):
        with closing(mysql.connect_server(address.servers[number])) as old:
            old.cursor().executemany(OLD_TAKEOVER, [(slot, galera.names[number]) for slot in range(64)])
            for slot in range(64):
                with pytest.raises(pymysql.MySQLError, match="out of range"):
                    old.cursor().execute(OLD_FENCE, (slot,))
    store.note_put("finalized", b"now")
    assert galera.writer() == writer
    galera.wait_settled()
    assert all(is_marked_finalized(galera.directory(number)) for number in range(3))
