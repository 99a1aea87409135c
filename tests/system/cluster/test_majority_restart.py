"""The restart of a finalized database by two of three real members. Each test leaves three synced members."""

import json
import shutil
import signal
from contextlib import closing

import pytest

from app.adapters.metadata.mysql import MysqlStore
from app.core.database_members import Phase
from app.core.errors import Missing, Unavailable
from tests.support.cluster.galera import PASSWORD, running_galera
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.timeout(900), pytest.mark.cluster]


@pytest.fixture(scope="module")
def galera(tmp_path_factory):
    with running_galera(tmp_path_factory.mktemp("galera")) as cluster:
        cluster.finalize()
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
    assert (has(galera, "register"), has(galera, "unconfirmed")) == (True, False)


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
