"""Watches the copies of the database: those that members receive, and those that they have set aside."""

import os
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from app.adapters.galera import set_aside
from tests.chaos.database.hosts import Host

_INTERVAL_SECONDS = 0.2


@dataclass(slots=True)
class Transfer:
    """When the program that receives a state transfer was first and last seen."""

    host: Host
    began: float
    ended: float


class CopyWatch:
    """Looks at processes and files, because the members' reports are what is being tested."""

    def __init__(self, hosts: Sequence[Host]) -> None:
        self.transfers: list[Transfer] = []
        self._hosts = hosts
        self._wrong: set[str] = set()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._watch, daemon=True)

    def __enter__(self) -> "CopyWatch":
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def check(self) -> None:
        assert self._thread.is_alive(), "the copies are no longer watched"
        assert not self._wrong, self._wrong

    def _watch(self) -> None:
        running: dict[Host, Transfer] = {}
        while not self._stop.wait(_INTERVAL_SECONDS):
            now, sessions = time.monotonic(), _receiving_sessions()
            running = {
                host: running.get(host) or self._begin(host, now)
                for host in self._hosts
                if host.process.pid in sessions
            }
            for transfer in running.values():
                transfer.ended = now
            if len(running) > 1:
                self._wrong.add(f"{[host.name for host in running]} copy at the same time")
            for host in self._hosts:
                self._check_set_aside(host)

    def _begin(self, host: Host, now: float) -> Transfer:
        self.transfers.append(Transfer(host, now, now))
        return self.transfers[-1]

    def _check_set_aside(self, host: Host) -> None:
        """No operator gives writes up here, so every copy is a spare one."""
        with suppress(OSError):  # there is none, or the power is off
            names = os.listdir(host.disk.mount / set_aside.FOLDER)
            if len(names) > 1 or not all(name.endswith(set_aside.SPARE_SUFFIX) for name in names):
                self._wrong.add(f"{host.name} has set aside {sorted(names)}")


def _receiving_sessions() -> set[int]:
    sessions = set()
    for entry in Path("/proc").glob("[0-9]*"):
        with suppress(FileNotFoundError, ProcessLookupError):
            command = (entry / "cmdline").read_bytes()
            if b"wsrep_sst_mariabackup" in command and b"joiner" in command:
                sessions.add(os.getsid(int(entry.name)))
    return sessions
