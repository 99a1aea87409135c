"""Time series in fixed-size files: the activity and usage of a node, for the admin API.

A file has one record for each step of time, such as five seconds, and room for a fixed number of them; the newest takes
the place of the oldest. Its space is taken when it is created, so that later writes need none. Nothing is synced: a
restart of the server loses nothing, a power cut at most the last half minute.

Format: a line of JSON with the length of a step, the number of records and the names of their numbers, filled with
blanks to a multiple of 512 bytes; then the records. A record is a CRC-32 of what follows it, four zero bytes, the start
of its step in seconds since 1970, and its numbers as 64-bit floats, all little-endian. A damaged record is left out of
responses. An invalid history file is recreated; one with other names keeps the numbers whose names are still there.
"""

import json
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from math import ceil
from pathlib import Path
from struct import Struct
from typing import Any, Final, NamedTuple
from zlib import crc32

from app.core.errors import Unavailable
from app.runtime.durable_files import write_whole

_BLOCK: Final = 512
_HEAD_BYTES_MAX: Final = 64 * _BLOCK
_CHECKED_FROM: Final = 8  # where the checked part of a record begins


class Step(NamedTuple):
    """One record. `at_s`: when the step began, in seconds since 1970. `values`: in the order of the file's names."""

    at_s: int
    values: tuple[float, ...]


class HistoryFile:
    """One file, opened for each call. Its methods raise Unavailable when it cannot be used, as on a full disk."""

    def __init__(self, path: Path, step_s: int, steps: int, sums: Sequence[str], latest: Sequence[str]) -> None:
        """Define the layout of the file.

        `steps`: how many are kept. `sums`: names of numbers that are added up within a step. `latest`: names of
        those of which a step keeps the last.
        """
        self.step_s = step_s
        self.seconds = step_s * steps
        self._path = path
        self._steps = steps
        self._sums = len(sums)
        self._names = (*sums, *latest)
        self._record = _record(len(self._names))
        head = json.dumps({"step_s": step_s, "steps": steps, "names": self._names}).encode("ascii")
        self._head = head.ljust(-(-len(head) // _BLOCK) * _BLOCK - 1) + b"\n"

    def add(self, at_s: float, sums: Sequence[float], latest: Sequence[float]) -> None:
        """Add numbers to the step of this time. The file is created if it is missing."""
        try:
            fd = self._open_or_create()
            try:
                offset, begun_s = self._place(at_s)
                former = self._read_step(fd, begun_s)
                if former is not None:
                    sums = [one + other for one, other in zip(sums, former.values[: self._sums], strict=True)]
                write_whole(fd, self._encode(begun_s, (*sums, *latest)), offset)
            finally:
                os.close(fd)
        except OSError as error:
            raise Unavailable(f"{self._path}: {error.strerror}") from error

    def read(self, since_s: float, until_s: float) -> list[Step]:
        """The steps that began in this time, its end included, oldest first. Steps without a record are left out."""
        end = int(until_s // self.step_s) + 1
        first = max(ceil(since_s / self.step_s), end - self._steps)
        try:
            with self._path.open("rb", buffering=0) as file:
                if file.read(len(self._head)) != self._head:
                    return []  # of another release; the next `add` converts it
                found = [self._read_step(file.fileno(), number * self.step_s) for number in range(first, end)]
        except FileNotFoundError:
            return []
        except OSError as error:
            raise Unavailable(f"{self._path}: {error.strerror}") from error
        return [step for step in found if step is not None]

    def _read_step(self, fd: int, begun_s: int) -> Step | None:
        """The step that began at this time, None if its record is missing or damaged."""
        step = _parse(self._record, os.pread(fd, self._record.size, self._place(begun_s)[0]))
        return step if step is not None and step.at_s == begun_s else None

    def _place(self, at_s: float) -> tuple[int, int]:
        """Offset of the record of this time, and when its step began."""
        number = int(at_s) // self.step_s
        return len(self._head) + number % self._steps * self._record.size, number * self.step_s

    def _encode(self, begun_s: int, values: Sequence[float]) -> bytes:
        content = self._record.pack(0, begun_s, *values)
        return self._record.pack(crc32(content[_CHECKED_FROM:]), begun_s, *values)

    def _open_or_create(self) -> int:
        with suppress(FileNotFoundError):
            fd = os.open(self._path, os.O_RDWR | os.O_CLOEXEC)
            if os.pread(fd, len(self._head), 0) == self._head:
                return fd
            os.close(fd)
        self._create(_former_numbers(self._path))
        return os.open(self._path, os.O_RDWR | os.O_CLOEXEC)

    def _create(self, kept: Mapping[int, Mapping[str, float]]) -> None:
        """Create the file with all of its space. `kept`: numbers of a former one, by time and name."""
        self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        fresh = self._path.with_name(self._path.name + ".new")
        try:
            with os.fdopen(os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb", buffering=0) as file:
                os.posix_fallocate(file.fileno(), 0, len(self._head) + self._steps * self._record.size)
                write_whole(file.fileno(), self._head)
                for at_s, values in kept.items():
                    offset, begun_s = self._place(at_s)
                    write_whole(
                        file.fileno(), self._encode(begun_s, [values.get(name, 0) for name in self._names]), offset
                    )
            fresh.replace(self._path)
        except OSError:
            fresh.unlink(missing_ok=True)
            raise


class History:
    """The same numbers in several files, from fine steps for a short time to coarse ones for a long time."""

    def __init__(
        self, path: Path, resolutions: Sequence[tuple[int, int]], sums: Sequence[str], latest: Sequence[str]
    ) -> None:
        """Define one file for each resolution.

        `path`: of the files, without the length of their steps. `resolutions`: (seconds of a step, steps kept), the
        finest first. `sums`, `latest`: see HistoryFile.
        """
        self._files = [
            HistoryFile(path.with_name(f"{path.name}-{step_s}"), step_s, steps, sums, latest)
            for step_s, steps in resolutions
        ]

    def add(self, at_s: float, sums: Sequence[float], latest: Sequence[float]) -> None:
        """Add numbers at this time. Raises Unavailable."""
        for file in self._files:
            file.add(at_s, sums, latest)

    def read(self, seconds: float, now_s: float) -> tuple[int, list[Step]]:
        """The length of a step, and the steps of the last `seconds`, from the finest file that reaches so far back.
        Raises Unavailable."""
        file = next((one for one in self._files if one.seconds >= seconds), self._files[-1])
        return file.step_s, file.read(now_s - seconds, now_s)


def _record(width: int) -> Struct:
    return Struct(f"<IxxxxQ{width}d")


def _parse(record: Struct, content: bytes) -> Step | None:
    """The step of a record; None for an empty or damaged one."""
    if len(content) < record.size:
        return None
    checksum, at_s, *values = record.unpack(content)
    return Step(at_s, tuple(values)) if at_s and crc32(content[_CHECKED_FROM:]) == checksum else None


def _parse_all(record: Struct, content: bytes) -> list[Step]:
    """The steps of all records, oldest first."""
    found = (_parse(record, content[at : at + record.size]) for at in range(0, len(content), record.size))
    return sorted(step for step in found if step is not None)


def _former_numbers(path: Path) -> dict[int, dict[str, float]]:
    """What a file with other names has, by time and name; nothing of a file that is none, or is damaged."""
    try:
        content = path.read_bytes()
        head = content[:_HEAD_BYTES_MAX].partition(b"\n")[0]
        names: Any = json.loads(head)["names"]
        steps = _parse_all(_record(len(names)), content[len(head) + 1 :])
        return {step.at_s: dict(zip(names, step.values, strict=True)) for step in steps}
    except (OSError, ValueError, KeyError, TypeError):
        return {}
