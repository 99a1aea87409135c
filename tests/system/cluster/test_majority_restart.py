"""The restart of a finalized database by two of three real members. Each test leaves three synced members."""

import json
import shutil
import signal
from contextlib import closing

import pymysql
import pytest

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql import MysqlStore, parse_mysql_url
from app.core.database_members import Phase
from app.core.errors import Missing, Unavailable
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
        with closing(MysqlStore(cluster.url, 1)) as store:  # open during the finalization
            store.note_put("before", b"")
            assert observe_database(parse_mysql_url(cluster.url)).admits_old_gateways
            cluster.finalize()
            store.note_put("after", b"")
        yield cluster


def put(galera, name):
    with closing(MysqlStore(galera.url, 1)) as store:
        store.note_put(name, b"stored")


def has(galera, name):
    with closing(MysqlStore(galera.url, 1)) as store:
        try:
            return store.note_get(name) == b"stored"
        except Missing:
            return False


def roles(galera):
    writer = galera.writer()
    return writer, *(number for number in range(3) if number != writer)


def wait_for_reason(galera, number, text):
    def reason():
        report = galera.reports().get(galera.names[number])
        return report and report.phase is Phase.WAITING and text in report.detail and report.detail

    return wait_until(reason, 120, describe=galera.logs, interval_s=0.3)


def test_a_gateway_of_an_earlier_release_cannot_commit_even_after_its_takeover(galera):
    address = parse_mysql_url(galera.url)
    assert not observe_database(address).admits_old_gateways
    writer, follower, _ = roles(galera)
    for number in (writer, follower):
        with closing(mysql.connect_server(address.servers[number])) as old:
            old.cursor().executemany(OLD_TAKEOVER, [(slot, galera.names[number]) for slot in range(64)])
            for slot in range(64):
                with pytest.raises(pymysql.MySQLError, match="out of range"):
                    old.cursor().execute(OLD_FENCE, (slot,))
    put(galera, "new gateway")
    assert galera.writer() == writer
    assert all(is_marked_finalized(galera.directory(number)) for number in range(3))


def test_two_members_restart_after_an_orderly_shutdown_whose_last_member_stays_off(galera):
    writer, first, second = roles(galera)
    galera.stop(first)
    put(galera, "on two disks")
    galera.stop(second)
    wait_for_reason(galera, writer, "did not respond")  # it has stopped its server by itself
    galera.stop(writer)
    galera.start(first, second)
    galera.wait_settled()
    assert has(galera, "on two disks")
    put(galera, "without the writer")
    galera.start(writer)
    galera.wait_settled()
    assert galera.sql(writer, "SELECT 1 FROM note WHERE name = 'without the writer'")
    assert [path.name[16:] for path in (galera.directory(writer) / "set-aside").iterdir()] == ["-spare"]


def test_a_last_member_with_a_frozen_supervisor_acknowledges_nothing_and_serves_no_stale_read(galera):
    writer, *others = roles(galera)
    with closing(MysqlStore(f"mysql://zapfs:{PASSWORD}@{galera.names[writer]}/zapfs", 1)) as isolated:
        isolated.note_put("register", b"old")
        galera.stop(others[0])
        galera.processes[writer].send_signal(signal.SIGSTOP)
        try:
            galera.stop(others[1])
            galera.start(*others)
            with pytest.raises(Unavailable):
                isolated.note_put("unconfirmed", b"stored")
            galera.wait_synced(*others)
            put(galera, "register")
            assert galera.sql(writer, "SELECT document FROM note WHERE name = 'register'") == ((b"old",),)
            with pytest.raises(Unavailable, match="last running member"):
                isolated.note_get("register")
        finally:
            galera.processes[writer].send_signal(signal.SIGCONT)
        galera.wait_settled()
        assert until(lambda: has(galera, "register"))
    assert not has(galera, "unconfirmed")


def test_an_empty_and_an_outdated_member_wait_for_the_third(galera):
    writer, outdated, emptied = roles(galera)
    galera.stop(outdated)
    put(galera, "missed")
    galera.kill(writer, emptied)
    shutil.rmtree(galera.directory(emptied))
    galera.start(outdated, emptied)
    reason = wait_for_reason(galera, outdated, "is missing")
    assert f"{galera.names[writer]} did not respond" in reason
    assert not json.loads((galera.directory(outdated) / "ballot.json").read_text())["candidate"]
    galera.start(writer)
    galera.wait_settled()
    assert has(galera, "missed")


def test_a_member_that_an_operator_continued_without_keeps_its_files(galera):
    writer, survivor, other = roles(galera)
    galera.stop(survivor)
    put(galera, "given up")
    galera.kill(writer, other)
    galera.start(survivor)
    wait_for_reason(galera, survivor, "continue-without")
    done = galera.command(survivor, "continue-without", galera.names[writer], galera.names[other], "--yes")
    assert done.returncode == 0, done.stdout + done.stderr
    put(galera, "alone")
    assert "new writes are only on its disk" in galera.command(survivor, "members").stdout
    galera.start(writer, other)
    galera.wait_settled()
    assert (has(galera, "alone"), has(galera, "given up")) == (True, False)
    assert list((galera.directory(writer) / "set-aside").glob("*Z"))
