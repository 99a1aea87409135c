"""The committer of a real server: when there is one, and what clients see when it is killed, hangs or stops."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from app.adapters.standby.link import commits_stopped
from tests.support.committer import committer_pid, shared_writes, sharing_server, wait_for_committer
from tests.support.waiting import wait_until
from tests.support.wire.connection import Closed


@pytest.fixture
def sharing(tmp_path):
    with sharing_server(tmp_path / "data", workers=3) as server:
        wait_for_committer(server.data_dir)
        assert server.raw().call("PUT", "/shared").status == 200
        yield server


def put(server, key, body=b"", headers=None):
    return server.raw().call("PUT", f"/shared/{key}", body, headers).status


def wait_until_shared(server):
    before = shared_writes(server.console)
    wait_until(lambda: put(server, "probe") == 200 and shared_writes(server.console) > before, describe=server.log_tail)


def waits_for_lock(pid, path):
    with open("/proc/locks") as locks:
        return any("->" in line and f" {pid} " in line and f":{path.stat().st_ino} " in line for line in locks)


def test_server_with_two_workers_has_no_committer(server):
    assert (server.workers, committer_pid(server)) == (2, None)


def test_killed_committer_is_replaced_and_its_request_is_not_repeated(sharing):
    database, first = sharing.data_dir / "metadata/zapfs.db", committer_pid(sharing)
    others = set(sharing.permanent_pids()) - {first}
    with ThreadPoolExecutor() as clients, commits_stopped(database):
        unknown = clients.submit(put, sharing, "unknown")
        wait_until(lambda: waits_for_lock(first, database.with_suffix(".db.commit")))
        os.kill(first, signal.SIGKILL)
        assert unknown.result() == 503
    wait_until_shared(sharing)
    assert sharing.raw().call("HEAD", "/shared/unknown").status == 404
    assert others <= set(sharing.pids())
    sharing.stop()
    assert "the committer process was killed by signal 9" in sharing.log_path.read_text()
    assert "Traceback" not in sharing.log_path.read_text()


def test_hung_committer_is_replaced_and_no_conditional_write_wins_twice(sharing):
    first, winners = committer_pid(sharing), []

    def race():
        number = 0
        while committer_pid(sharing) in (first, None):
            status = put(sharing, number, b"x", {"if-none-match": "*"})
            assert status in (200, 412, 503)
            winners.extend([number] * (status == 200))
            number += 1

    with ThreadPoolExecutor(6) as clients:
        races = [clients.submit(race) for _ in range(6)]
        try:
            wait_until(lambda: len(winners) > 20)
        finally:
            os.kill(first, signal.SIGSTOP)
        for finished in races:
            finished.result()
    wait_until_shared(sharing)
    assert len(winners) == len(set(winners))
    assert {sharing.raw().call("HEAD", f"/shared/{number}").status for number in winners} == {200}
    assert "the committer process is not responding" in sharing.log_path.read_text()


def test_stop_under_load_fails_no_write(sharing):
    statuses = []

    def write(client):
        with suppress(OSError, Closed):
            while True:
                statuses.append(put(sharing, client))

    with ThreadPoolExecutor(6) as clients:
        writers = clients.map(write, range(6))
        try:
            wait_until(lambda: shared_writes(sharing.console) > 20)
        finally:
            sharing.stop()
        list(writers)
    assert set(statuses) == {200}
    assert "committer process" not in sharing.log_path.read_text()
    assert not (sharing.data_dir / "metadata/zapfs.db-wal").exists()
