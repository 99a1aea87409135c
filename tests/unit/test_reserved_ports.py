"""The port reservation that every test with a server relies on."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from threading import Barrier, BrokenBarrierError, Lock

from tests.support import ports
from tests.support.server import pids_of_group
from tests.support.waiting import wait_until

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


def test_process_is_live_while_a_thread_can_hold_its_ports():
    script = "import ctypes, sys, threading; threading.Thread(target=sys.stdin.read).start(); "
    command = [sys.executable, "-c", script + "ctypes.CDLL(None).pthread_exit(0)"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True) as process:
        wait_until(lambda: "(zombie)" in Path(f"/proc/{process.pid}/status").read_text())
        assert pids_of_group(process.pid) == [process.pid]
        process.kill()
        wait_until(lambda: not pids_of_group(process.pid))
