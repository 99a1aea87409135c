"""The link: a small file beside the database, by which the processes of one run share the state of the standbys.

Each start of `zapfs server` writes it again. It is changed only under the commit lock of the database.

Manual: docs/internals/standbys.md.
"""

import fcntl
import json
import os
import struct
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from app.runtime import physical_disks
from app.runtime.abandonment import stop_if_abandoned
from app.runtime.cached_io import CachedReader, write_cached

SEEDING: Final = 1
COMPLETE: Final = 2
ENDING: Final = 3

DISK_FAILED: Final = "disk failed"
DAMAGED: Final = "damaged"

_BYTES: Final = 4096
_HEAD: Final = struct.Struct("<IH")  # CRC-32 and length of the JSON text
DETAIL_CHARS_MAX: Final = 200  # leaves most of the file to the paths of the standbys
_READS_MAX: Final = 3  # a reader without the lock may see half a write


class StandbyLink(NamedTuple):
    """The replication progress of one standby.

    - `place`, `target`: id and directory of the standby.
    - `attempt`: identifies this standby among all that the run has created.
    - `phase`: SEEDING, COMPLETE, or ENDING while it is being recorded that the standby is no longer complete.
    - `log`, `salts`, `frames`, `digest`: number of its current log file, the salts of SQLite's log that the file
      repeats, how many frames are durable in it, and their digest.
    """

    place: str
    target: str
    attempt: int
    phase: int
    log: int = 0
    salts: int = 0
    frames: int = 0
    digest: int = 0


class LinkState(NamedTuple):
    """The standby state that all processes of a server share.

    `boot`: of the machine. `has_disks`: whether the server can have standbys. `attempts`: the last attempt.
    `fault`: DISK_FAILED or DAMAGED when nothing more must be committed, else "". `detail`: the error that caused the
    fault; without a fault, corruption that the start could not repair.
    """

    boot: str = ""
    database_id: str = ""
    run: str = ""
    has_disks: bool = False
    attempts: int = 0
    fault: str = ""
    detail: str = ""
    standbys: tuple[StandbyLink, ...] = ()

    def find(self, attempt: int) -> StandbyLink | None:
        """The standby of this attempt, None if it has ended."""
        return next((each for each in self.standbys if each.attempt == attempt), None)

    def with_standby(self, standby: StandbyLink) -> "LinkState":
        """The state with a standby added, or changed in place."""
        if self.find(standby.attempt) is None:
            return self._replace(standbys=(*self.standbys, standby), attempts=max(self.attempts, standby.attempt))
        return self._replace(
            standbys=tuple(standby if one.attempt == standby.attempt else one for one in self.standbys)
        )

    def without(self, *attempts: int) -> "LinkState":
        """The state without these standbys."""
        return self._replace(standbys=tuple(each for each in self.standbys if each.attempt not in attempts))


def link_path(database: str | os.PathLike[str]) -> str:
    """The link of a database."""
    return f"{os.fspath(database)}.link"


def cache_id(database: Path) -> bytes:
    """Identifies the page cache that holds the unsynced writes beside a database; 32 hex digits. It changes with a
    reboot, and when the disk is reconnected and mounted again. Raises OSError."""
    generation = physical_disks.mount_generation(database.parent)
    return b"%032x" % (int(boot_id(), 16) ^ generation)


def boot_id() -> str:
    """Identifies the running boot of this machine; 32 hex digits."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip().replace("-", "")


@contextmanager
def commits_stopped(database: str | os.PathLike[str], *, even_if_abandoned: bool = False) -> Iterator[None]:
    """Hold the commit lock of a database. An abandoned call raises Abandoned instead, so it can change neither the link
    nor the records."""
    fd = os.open(f"{os.fspath(database)}.commit", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX)
        if not even_if_abandoned:
            stop_if_abandoned()
        yield
    finally:
        os.close(fd)


class CopyLink:
    """The open file, for one thread at a time. All methods raise OSError."""

    def __init__(self, database: str | os.PathLike[str], *, create: bool = False) -> None:
        self._fd = os.open(link_path(database), os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT if create else 0), 0o600)
        self._reader = CachedReader(_BYTES)
        self._last = b"", LinkState()

    @property
    def last(self) -> LinkState:
        """The last valid state that was read or written here."""
        return self._last[1]

    def read(self) -> LinkState:
        """The state. A file that cannot be decoded reads as DAMAGED: its standbys are unknown, not absent."""
        for _ in range(_READS_MAX):
            data = self._reader.read(self._fd, _BYTES, 0)
            checksum, length = _HEAD.unpack_from(data) if len(data) > _HEAD.size else (0, 0)
            text = bytes(data[_HEAD.size : _HEAD.size + length])
            if text and zlib.crc32(text) == checksum:
                if text != self._last[0]:
                    *fields, standbys = json.loads(text)
                    self._last = text, LinkState(*fields)._replace(standbys=tuple(map(StandbyLink._make, standbys)))
                return self._last[1]
        return LinkState(fault=DAMAGED)

    def write(self, state: LinkState) -> None:
        """Replace the state for all processes. One system call, so a killed process writes all of it or nothing."""
        text = json.dumps(state).encode()
        if _HEAD.size + len(text) > _BYTES:
            raise OSError("the paths of the standbys are too long")
        write_cached(self._fd, _HEAD.pack(zlib.crc32(text), len(text)) + text, 0)
        self._last = text, state

    def sync(self) -> None:
        """Make the state durable in a file of its full size, so that a power failure does not truncate a later one."""
        os.ftruncate(self._fd, _BYTES)
        os.fsync(self._fd)

    def set_fault(self, fault: str, detail: str) -> None:
        """Stop the commits of all processes until the next start. The first fault is kept."""
        state = self.read()
        if not state.fault:
            self.write(state._replace(fault=fault, detail=detail[:DETAIL_CHARS_MAX]))

    def close(self) -> None:
        """Close the file."""
        os.close(self._fd)


def read_fault(database: str | os.PathLike[str]) -> str:
    """The fault of the current or last run; "" also for a database without a link. Raises OSError."""
    try:
        return read_link(database).fault
    except FileNotFoundError:
        return ""


def read_link(database: str | os.PathLike[str]) -> LinkState:
    """The state in the link of a database. Raises OSError."""
    link = CopyLink(database)
    try:
        return link.read()
    finally:
        link.close()
