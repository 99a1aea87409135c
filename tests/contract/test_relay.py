"""What a node's workers submit by way of its one submitter: outcomes, their own writes read, and who is unreachable."""

import os
import socket
import stat
import struct
import threading
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from app.adapters.cluster import local
from app.adapters.cluster.local import StateFileFollower, StateFileWriter
from app.core.cluster import CreateAccount, DeleteAccount
from app.core.errors import Unavailable
from tests.support.cluster.control_states import TAKEN, account


@pytest.fixture
def writer(tmp_path: Path) -> Iterator[StateFileWriter]:
    made = StateFileWriter(tmp_path, create=True)
    yield made
    made.close()


@pytest.fixture
def bugs() -> list[BaseException]:
    return []


@pytest.fixture
def desk(tmp_path: Path, writer: StateFileWriter, bugs: list[BaseException]) -> Iterator[local.CommandSocketServer]:
    made = local.CommandSocketServer(tmp_path, writer, bugs.append)
    yield made
    made.close()


@pytest.fixture
def worker(tmp_path: Path, writer: StateFileWriter) -> local.CommandSocketClient:
    return local.CommandSocketClient(tmp_path, StateFileFollower(tmp_path))


def test_a_worker_s_command_takes_effect_and_it_reads_its_own_write(desk, worker, writer):
    assert not worker.submit(CreateAccount("c1", account(1))).error
    assert worker.state() == writer.state()
    assert "account-1" in worker.state().accounts


def test_rejection_keeps_message_of_submitter(desk, worker):
    worker.submit(CreateAccount("c1", account(1)))
    assert worker.submit(CreateAccount("c2", account(1))) == TAKEN
    assert worker.submit(DeleteAccount("c3", "nobody")).error == "NoSuchEntity"


def test_a_command_sent_twice_takes_effect_once(desk, worker, writer):
    for _ in range(2):
        assert not worker.submit(CreateAccount("c1", account(1))).error
    assert writer.state().version == 1


def test_many_workers_at_once_each_get_their_own_outcome(desk, tmp_path, writer):
    numbers = range(40)  # more than are taken at one time
    outcomes = {}

    def submit(number: int) -> None:
        own = local.CommandSocketClient(tmp_path, StateFileFollower(tmp_path))
        outcomes[number] = own.submit(CreateAccount(f"c{number}", account(number)))
        assert f"account-{number}" in own.state().accounts

    threads = [threading.Thread(target=submit, args=(number,)) for number in numbers]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert [outcomes[number].error for number in numbers] == [""] * 40
    assert len(writer.state().accounts) == 40


def test_worker_without_submitter_serves_reads_and_explains_failed_writes(desk, worker, writer):
    worker.submit(CreateAccount("c1", account(1)))
    desk.close()
    with pytest.raises(Unavailable, match="control process"):
        worker.submit(CreateAccount("c2", account(2)))
    assert "account-1" in worker.state().accounts


def test_submitter_passes_unavailability_to_worker(tmp_path, worker, writer, bugs):
    desk = local.CommandSocketServer(tmp_path, writer, bugs.append)
    writer.close()
    with pytest.raises(Unavailable, match="closed"):
        worker.submit(CreateAccount("c1", account(1)))
    desk.close()
    assert bugs == []


def test_only_its_own_user_may_open_the_socket_and_a_new_submitter_takes_it_over(desk, tmp_path, worker, writer, bugs):
    assert stat.S_IMODE((tmp_path / local.SOCKET).stat().st_mode) == 0o600
    desk.close()
    again = local.CommandSocketServer(tmp_path, writer, bugs.append)
    assert not worker.submit(CreateAccount("c1", account(1))).error
    again.close()


@pytest.mark.parametrize("frame", [b"", b"\x00\x00", struct.pack(">I", 1 << 30), struct.pack(">I", 5) + b"nojso"])
def test_malformed_frame_does_not_affect_other_clients(desk, tmp_path, worker, frame):
    with socket.socket(socket.AF_UNIX) as line:
        fd = os.open(tmp_path, os.O_RDONLY)
        line.connect(f"/proc/self/fd/{fd}/{local.SOCKET}")
        os.close(fd)
        line.sendall(frame)
        line.shutdown(socket.SHUT_WR)
        while line.recv(4096):
            pass
    assert not worker.submit(CreateAccount("c1", account(1))).error


def test_checks_before_requests_pause_only_while_they_are_slow_repeatedly(tmp_path: Path, monkeypatch) -> None:
    now, durations = [0.0], [0.0, 0.1, 0.0, 0.1, 0.1, 0.0]

    def refresh() -> bool:
        now[0] += durations.pop(0)
        return False

    monkeypatch.setattr(local, "monotonic", lambda: now[0])
    client = local.CommandSocketClient(tmp_path, Mock(refresh=refresh))
    for left in (5, 4, 3, 2, 1, 1):
        now[0] += 0.01
        client.follow()
        assert len(durations) == left
