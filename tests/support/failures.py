"""Keeps the report, the seeds and the server logs of each failed test in build/failures."""

import os
import re
import shlex
import zlib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

LOG_BYTES_MAX = 4 << 20
"""The end of a longer log is kept."""

_LOG_NAME = re.compile(r"(.*\.)?(log|out|err)")
_NAME_LENGTH_MAX = 150  # file names have at most 255 bytes


def keep(report: pytest.TestReport, parameters: object, temporary: Path, since: float, destination: Path) -> Path:
    """Save a report in a new folder of `destination`, and return that folder.

    It also gets the logs below `temporary` that were written after the Unix time `since`.
    """
    name = re.sub(r"[^A-Za-z0-9_.]+", "-", report.nodeid)[:_NAME_LENGTH_MAX]
    folder = destination / f"{name}-{zlib.crc32(report.nodeid.encode()):08x}-{int(report.stop)}"
    folder.mkdir(parents=True, exist_ok=True)
    parts = [
        f"test: {shlex.quote(report.nodeid)}\nseeds and other parameters: {parameters!r:.2000}",
        report.longreprtext,
        *(f"--- {title}\n{text}" for title, text in report.sections),
    ]
    (folder / f"{report.when}.txt").write_text("\n\n".join(parts), errors="backslashreplace")
    for log in _logs(temporary):
        with suppress(OSError), log.open("rb") as file:  # a running server may remove it
            if log.stat().st_mtime < since:
                continue
            file.seek(max(0, log.stat().st_size - LOG_BYTES_MAX))
            copy = folder / log.relative_to(temporary)
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes(file.read(LOG_BYTES_MAX))
    return folder


def _logs(root: Path) -> Iterator[Path]:
    """Mounts are left out, because a test may have made them hang."""
    mounts = {line.split()[1] for line in Path("/proc/self/mounts").read_text().splitlines()}
    for directory, folders, names in os.walk(root):
        folders[:] = [name for name in folders if f"{directory}/{name}" not in mounts]
        yield from filter(Path.is_file, (Path(directory, name) for name in names if _LOG_NAME.fullmatch(name)))
