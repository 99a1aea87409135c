"""A worker whose event loop is slow gets many new connections at once."""

import logging
import socket
from contextlib import ExitStack

import gevent
import pytest
from gevent.event import Event

from app.core import limits
from app.runtime.http1 import listener, new_uploads
from app.runtime.http1.connection import ClientConnection, WireLimits
from app.runtime.http1.worker import HttpSession, WorkerState

UPLOADS = 100


class Worker:
    """A listener with sessions. `begun`: the targets of the requests that reached the application, in order."""

    def __init__(self, stack):
        self.begun = []
        self.waited_s = []
        self._stack = stack
        self._changed = Event()
        raw = stack.enter_context(listener.native_socket())
        raw.bind(("127.0.0.1", 0))
        raw.listen(2 * UPLOADS)
        raw.setblocking(False)
        self._address = raw.getsockname()
        log = logging.getLogger(__name__)
        self.state = WorkerState(self._application, WireLimits(), log, lambda: None, 1000)
        accepting = listener.Listener(raw, self._serve, log, slots=1000, siblings=True)
        accepting.new_uploads = self.state.new_uploads
        stack.callback(accepting.cut)
        stack.callback(accepting.close)

    def _serve(self, client, _):
        HttpSession(self.state, ClientConnection(client, WireLimits()), {"REMOTE_ADDR": ""}).run()

    def _application(self, environ, start_response):
        self.begun.append(environ["RAW_URI"])
        self.waited_s.append(environ["zapfs.body"].waited_s)
        self._changed.set()
        start_response("200 OK", [("Content-Length", "0")])
        return []

    def send(self, target, *, key="a", body="x"):
        """Does not let the worker run."""
        client = self._stack.enter_context(listener.native_socket())
        client.connect(self._address)
        head = f"PUT {target} HTTP/1.1\r\nHost: h\r\nAuthorization: Credential={key}/date\r\n"
        client.sendall(f"{head}Content-Length: {len(body)}\r\n\r\n{body}".encode())
        return client

    def run_until(self, count):
        while len(self.begun) < count:
            self._changed.clear()
            assert self._changed.wait(30)


@pytest.fixture
def worker(monkeypatch):
    monkeypatch.setattr(listener, "_CROWDED_SECONDS", 0)
    with ExitStack() as stack:
        yield Worker(stack)


@pytest.mark.parametrize("other", [{"body": ""}, {"key": "b"}])
def test_a_request_without_a_body_or_of_another_key_overtakes_a_crowd_of_uploads(worker, other):
    for number in range(UPLOADS):
        worker.send(f"/{number}")
    worker.send("/other", **other)
    worker.run_until(UPLOADS + 1)
    assert worker.begun.index("/other") < UPLOADS // 4


def test_an_upload_whose_client_has_left_does_not_reach_the_application(worker, monkeypatch):
    monkeypatch.setattr(new_uploads, "_PATIENT_SECONDS", 0)
    clients = [worker.send(f"/{number}") for number in range(UPLOADS)]
    for client in clients[10:20]:
        client.shutdown(socket.SHUT_WR)
    worker.run_until(UPLOADS - 10)
    assert worker.begun[10] == f"/{UPLOADS - 1}"
    for client in clients[10:20]:
        gevent.socket.wait_read(client.fileno(), 30)
        assert b"<Code>SlowDown</Code>" in client.recv(4096)
    assert len(worker.begun) == UPLOADS - 10


def rounds_of_a_crowd(worker):
    """How many uploads still wait after each round."""
    waiting = worker.state.new_uploads
    counts = []
    waiting.on_waiting = lambda: counts.append(waiting.waiting)
    gevent.joinall([gevent.spawn(waiting.wait, number % 3, bool) for number in range(UPLOADS)], raise_error=True)
    assert counts[:UPLOADS] == list(range(1, UPLOADS + 1))
    return counts[UPLOADS:]


def test_waiting_uploads_are_counted_and_begin_a_few_at_a_time(worker):
    assert rounds_of_a_crowd(worker) == list(range(UPLOADS - 4, -1, -4))


def test_uploads_are_not_paced_beyond_the_longest_wait(worker, monkeypatch):
    monkeypatch.setattr(limits, "ADMISSION_SECONDS_MAX", 0)
    assert rounds_of_a_crowd(worker) == [68, 36, 4, 0]


def test_uploads_are_not_paced_during_a_stop(worker):
    worker.state.alive = False
    assert rounds_of_a_crowd(worker) == [68, 36, 4, 0]


def test_the_application_learns_how_long_an_upload_has_waited(worker):
    for number in range(UPLOADS):
        worker.send(f"/{number}")
    worker.run_until(UPLOADS)
    assert worker.waited_s[-1]
