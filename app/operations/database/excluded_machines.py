"""Passes the machines of excluded database members from a gateway's agent to its workers, which avoid their devices."""

import math
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from app.core.placement.database_report import DatabaseMember
from app.runtime.telemetry.tolerated import warn_on_error

_CACHE_SECONDS: Final = 1.0


class ExcludedMachines:
    """A file with one host name or IP address per line. It is only a hint, and exists only during an exclusion."""

    def __init__(self, path: Path, monotonic: Callable[[], float]) -> None:
        self._path = path
        self._monotonic = monotonic
        self._hosts: frozenset[str] = frozenset()
        self._read_s = -math.inf

    def record(self, members: Iterable[DatabaseMember]) -> None:
        """Take a new observation. Raises OSError."""
        hosts = {host for member in members if member.machine for host in (member.machine, _host_of(member.address))}
        if not hosts:
            self._path.unlink(missing_ok=True)
        elif hosts != self._read():
            self._path.write_text("\n".join(sorted(hosts)))

    def includes(self, address: str) -> bool:
        """Whether HOST:PORT is on an excluded machine."""
        if self._monotonic() - self._read_s >= _CACHE_SECONDS:
            self._read_s = self._monotonic()
            with warn_on_error("excluded machines cannot be read", OSError, path=str(self._path)):
                self._hosts = self._read()
        return bool(self._hosts) and _host_of(address) in self._hosts

    def _read(self) -> frozenset[str]:
        try:
            return frozenset(self._path.read_text().split())
        except FileNotFoundError:
            return frozenset()


def _host_of(address: str) -> str:
    return address.rpartition(":")[0].strip("[]").lower()
