"""The kernel queues little for a slow client, and more for a fast one while the budget lasts."""

import fcntl
import sys
import termios
from contextlib import ExitStack

import gevent
import pytest
from gevent import monkey

from app.core.limits import KIB, MIB
from app.runtime.http1 import send_queues
from app.runtime.http1.connection import ClientConnection, WireLimits
from app.runtime.http1.send_queues import SHORTEST_BYTES, SendQueue, SendQueueBudget
from tests.support.waiting import until

native_socket = monkey.get_original("socket", "socket")


@pytest.fixture
def connect():
    """Returns both ends of a new TCP connection."""
    with ExitStack() as stack:
        listener = stack.enter_context(native_socket())
        listener.bind(("127.0.0.1", 0))
        listener.listen()

        def connect():
            client = stack.enter_context(native_socket())
            client.connect(listener.getsockname())
            return stack.enter_context(native_socket(fileno=listener.accept()[0].detach())), client

        yield connect


def test_client_that_does_not_read_has_little_in_the_kernel(connect):
    ours, _ = connect()
    connection = ClientConnection(ours, WireLimits())
    sending = gevent.spawn(connection.send, [bytes(8 * MIB)])
    until(lambda: connection.sent)
    gevent.idle()
    queued = int.from_bytes(fcntl.ioctl(ours, termios.TIOCOUTQ, bytes(4)), sys.byteorder)
    sending.kill()
    connection.close()
    assert queued <= 256 * KIB


def test_fast_clients_share_the_budget_and_return_unused_bytes(connect, monkeypatch):
    now_s = [100.0]
    monkeypatch.setattr(send_queues, "monotonic", lambda: now_s[0])
    budget = SendQueueBudget(MIB)
    first, second = (SendQueue(connect()[0], budget) for _ in range(2))
    assert not first.extend(300 * KIB)
    assert first.extend(8 * MIB)
    assert not second.extend(8 * MIB)
    assert (first.length, budget.held) == (SHORTEST_BYTES + MIB, MIB)

    now_s[0] += 1  # the first is idle
    assert second.extend(MIB)
    assert (first.length, budget.held) == (SHORTEST_BYTES, MIB)

    now_s[0] += 10  # the second is slow
    second.record_wait(is_writable=False)
    assert budget.held == MIB
    second.record_wait(is_writable=True)
    assert budget.held < MIB // 2
    second.close()
    assert (budget.held, budget.holders) == (0, set())
