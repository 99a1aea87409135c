"""`position`: evidence, outside the database and the control state, of how far both have advanced.

The file is in the data directory and on every device. It has one line for the database and one for the control state,
each in a sector of its own with a checksum. Lines are overwritten in place, which works on a full disk. A line is
written only after the change is durable, so it may be behind but never ahead. A damaged line counts as absent.

Manual: docs/internals/standbys.md.
"""

import os
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

from app.core.limits import BUSY_WAIT_FACTOR, SPIN_UP_SECONDS_MAX
from app.core.lineage import Witness
from app.runtime.cached_io import write_cached
from app.runtime.durable_files import sync_directory
from app.runtime.presence import exists
from app.runtime.side_thread import SideCall
from app.runtime.stalls import BlockCounters, is_slow

WITNESS_FILE: Final = "position"
_LINE_BYTES: Final = 512
_SPIN_DOWN_SECONDS_MIN: Final = 60
T = TypeVar("T")


class Evidence(NamedTuple):
    """The lines of one file. `control`: the canonical id of root, the run, and the version of the control state."""

    database: Witness | None = None
    control: Witness | None = None


def read_evidence(directory: Path) -> Evidence:
    """The valid lines of the file in a directory. Raises OSError, except for a missing file."""
    try:
        with (directory / WITNESS_FILE).open("rb") as file:
            return Evidence(_decode(file.read(_LINE_BYTES)), _decode(file.read(_LINE_BYTES)))
    except (FileNotFoundError, NotADirectoryError):
        return Evidence()


def write_evidence(directory: Path, evidence: Evidence) -> None:
    """Write the lines that are not None, durably. Raises OSError."""
    is_new = not exists(directory / WITNESS_FILE)
    fd = open_witness(directory)
    try:
        for number, witness in enumerate(evidence):
            if witness is not None and os.pwrite(fd, _encode(witness), number * _LINE_BYTES) != _LINE_BYTES:
                raise OSError(f"{directory / WITNESS_FILE} was written incompletely")
        os.fdatasync(fd)
    finally:
        os.close(fd)
    if is_new:
        sync_directory(directory)


def copy_evidence(directory: Path, evidence: Evidence) -> None:
    """As `write_evidence`, unless the file is up to date. Raises OSError."""
    if read_evidence(directory) != evidence:
        write_evidence(directory, evidence)


def open_witness(directory: Path) -> int:
    """A descriptor for `note_commit`. Raises OSError."""
    return os.open(directory / WITNESS_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)


def note_commit(fd: int, witness: Witness) -> None:
    """Write the line of the database without a sync; it survives the death of the process. Raises OSError."""
    write_cached(fd, _encode(witness), 0)


def await_standby(call: SideCall[T], standby: Path, directory: Path, seconds: float, elapsed: float = 0.0) -> T:
    """Wait for a call to the standby in `standby` for `seconds`, of which `elapsed` have passed.

    The wait begins again while the standby's disk completes writes, or if the disk of the data directory has stalled
    too. It is longer if the witness of the data directory shows that the server was idle, so that the disk may have
    spun down. Raises as the call, or abandons it and raises TimeoutError."""
    try:
        return _wait_allowing_for_load(call, standby, directory, seconds, elapsed)
    except OSError:
        call.abandon()
        raise


def _wait_allowing_for_load(call: SideCall[T], standby: Path, directory: Path, seconds: float, elapsed: float) -> T:
    first_s = max(0.0, seconds / 2 - elapsed)
    with _unless_overdue():
        return call.wait(first_s)
    counters = BlockCounters.of(standby)
    elapsed += first_s
    for _ in range(BUSY_WAIT_FACTOR - 1):
        writes = counters.read().writes
        try:
            return _wait_allowing_for_stalls(call, directory, seconds, elapsed)
        except TimeoutError as error:
            if error.errno is not None or counters.read().writes == writes:
                raise
        elapsed = 0.0
    return call.wait(seconds)


@contextmanager
def _unless_overdue() -> Iterator[None]:
    """Suppress the timeout of a wait, but not one that the disk has reported."""
    try:
        yield
    except TimeoutError as error:
        if error.errno is not None:
            raise


def _wait_allowing_for_stalls(call: SideCall[T], directory: Path, seconds: float, elapsed: float) -> T:
    try:
        return call.wait(max(0.0, seconds - elapsed))
    except TimeoutError as error:
        if error.errno is not None:  # the disk's own response
            raise
        has_stalled = is_slow(directory, seconds / 10)  # also sets its time by the clock of that file system
        with suppress(TimeoutError):  # a stall may also have ended just before that test
            return call.wait(seconds if has_stalled else seconds / 10)
        if directory.stat().st_mtime - (directory / WITNESS_FILE).stat().st_mtime < _SPIN_DOWN_SECONDS_MIN:
            raise
    return call.wait(max(0.0, SPIN_UP_SECONDS_MAX - max(seconds, elapsed)))


def _encode(witness: Witness) -> bytes:
    text = f"{witness.database_id} {witness.run} {witness.position}".encode()
    return (b"%b %08x" % (text, zlib.crc32(text))).ljust(_LINE_BYTES - 1) + b"\n"


def _decode(line: bytes) -> Witness | None:
    try:
        name, run, position, _ = line.decode().split()
        witness = Witness(name, run, int(position))
    except ValueError:
        return None
    return witness if _encode(witness) == line else None
