"""The port reservation that every test with a server relies on."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from threading import Barrier, BrokenBarrierError, Lock

from tests.support import ports

THREADS = 4


def test_threads_that_ask_at_the_same_time_get_different_ports(monkeypatch):
    together, probing = Barrier(THREADS), Lock()
    is_unused = ports._is_unused

    def probe_slowly(port):
        """Give the other threads time to reach the same port, and let all of them find it unused."""
        with suppress(BrokenBarrierError):
            together.wait(0.1)
        with probing:
            return is_unused(port)

    monkeypatch.setattr(ports, "_is_unused", probe_slowly)
    with ThreadPoolExecutor(THREADS) as pool:
        found = list(pool.map(lambda _: ports.free_port(), range(THREADS)))
    assert len(set(found)) == THREADS
