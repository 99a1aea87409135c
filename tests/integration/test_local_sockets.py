"""A gateway reaches the file host of its own machine through a Unix socket, and otherwise through TCP."""

import os
import socket
from contextlib import ExitStack, closing, suppress

import pytest

from app.runtime import local_sockets
from app.runtime.http1.listener import Listener
from app.runtime.local_sockets import LocalWorkers


@pytest.fixture
def address(tmp_path):
    return f"{os.getpid()}/{tmp_path.name}:8083"


@pytest.fixture
def start_worker(address):
    """Starts one of three workers, which sends `name` after its greeting."""

    def start(name, takes=True):
        def serve(connection, _):
            with connection:
                if takes and local_sockets.greet(connection):
                    connection.send(name)

        listener = Listener(local_sockets.listen(address, 3), serve, None, slots=9, siblings=False)
        return workers.enter_context(closing(listener))

    with ExitStack() as workers:
        yield start


def reached(workers, times):
    names = []
    for _ in range(times):
        with workers.connect() as connection:
            names.append(connection.recv(9))
    return sorted(names)


def test_connections_are_spread_over_the_workers(address, start_worker):
    for name in (b"a", b"b", b"c"):
        start_worker(name)
    assert reached(LocalWorkers(address, 3), 6) == [b"a", b"a", b"b", b"b", b"c", b"c"]
    with pytest.raises(OSError, match="other processes use the Unix sockets"):
        start_worker(b"d")


def test_ended_and_refusing_workers_are_skipped_and_a_replacement_is_used(address, start_worker):
    ended = start_worker(b"a")
    start_worker(b"b", takes=False)
    start_worker(b"c")
    ended.close()
    workers = LocalWorkers(address, 3)
    assert reached(workers, 2) == [b"c", b"c"]
    start_worker(b"d")
    assert reached(workers, 2) == [b"c", b"d"]


def test_no_connection_is_made_to_a_missing_or_hung_host(address, monkeypatch):
    monkeypatch.setattr(local_sockets, "_GREETING_SECONDS_MAX", 0.01)
    assert LocalWorkers(address, 3).connect() is None
    with local_sockets.listen(address, 3):
        assert LocalWorkers(address, 3).connect() is None


def test_neither_side_accepts_another_user(address, monkeypatch):
    user = os.geteuid()
    monkeypatch.setattr(os, "geteuid", lambda: user + 1)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        assert not local_sockets.greet(ours)

    def greet_anyone(connection, _):
        with connection, suppress(BrokenPipeError):
            connection.send(b"+")

    with closing(Listener(local_sockets.listen(address, 1), greet_anyone, None, slots=9, siblings=False)):
        assert LocalWorkers(address, 1).connect() is None
        monkeypatch.undo()
        LocalWorkers(address, 1).connect().close()
