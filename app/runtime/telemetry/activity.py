"""The activity of a node's worker processes, summed by kind of operation and written to its history (history.py).

Each process writes its sums since its start to a file of its own in PROMETHEUS_MULTIPROC_DIR, which every start of the
server empties. They are the same counts as the metrics', in so few numbers that they can be read every few seconds.
"""

import os
from array import array
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from app.core.limits import ACTIVITY_STEPS
from app.runtime.durable_files import write_whole
from app.runtime.telemetry.history import History

LATENCY_BOUNDS_S: Final = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 60.0)
"""Upper bounds of the latency classes, in seconds. One more class has everything above the last."""

KINDS: Final = ("read", "write", "list", "delete", "other")
"""Kinds of operations. "other": configurations, identities, and requests that are no operation."""
COUNTS: Final = ("requests", "refused", "failed", "received_bytes", "sent_bytes", "seconds")
"""What is summed for each kind. "refused": returns 4xx; "failed": 5xx; "seconds": duration of all together."""

_WIDTH: Final = len(COUNTS) + len(LATENCY_BOUNDS_S) + 1
COLUMNS: Final = tuple(
    f"{kind}.{name}" for kind in KINDS for name in (*COUNTS, *map(str, range(len(LATENCY_BOUNDS_S) + 1)))
)
"""Name of each number in a file: "read.requests"; "read.0" is the number of reads in the first latency class."""

COVERED: Final = "covered_s"
"""Name of the first number in the history: how many seconds of a step were counted. Numbers of a step divided by it are
rates, also for a step in which the server was started."""

_KIND_OF: Final = {
    **dict.fromkeys(("GetObject", "HeadObject", "GetObjectAttributes", "SelectObjectContent"), "read"),
    **dict.fromkeys(
        (
            "PutObject",
            "PostObject",
            "CopyObject",
            "RenameObject",
            "CreateMultipartUpload",
            "UploadPart",
            "UploadPartCopy",
            "CompleteMultipartUpload",
        ),
        "write",
    ),
    **dict.fromkeys(("DeleteObject", "DeleteObjects", "AbortMultipartUpload"), "delete"),
}
_FILE: Final = "activity_"


def kind_of(operation: str) -> str:
    """The kind of an operation, one of KINDS."""
    return _KIND_OF.get(operation) or ("list" if operation.startswith("List") else "other")


def latency(classes: Sequence[float], share: float) -> float | None:
    """The time in seconds within which this share of the requests was served, such as 0.99, estimated within its
    latency class. `classes`: requests by latency class. None without requests."""
    wanted, below_s = sum(classes) * share, 0.0
    for count, bound_s in zip(classes, LATENCY_BOUNDS_S, strict=False):
        if count and wanted <= count:
            return below_s + (bound_s - below_s) * wanted / count
        wanted, below_s = wanted - count, bound_s
    return below_s if any(classes) else None


class ActivityCounts:
    """The sums of one process. `add` costs no system call; `write` makes them visible to others."""

    def __init__(self) -> None:
        self._sums = array("d", bytes(8 * len(COLUMNS)))
        self._changed = False

    def add(self, operation: str, status: int, counts: Sequence[float], latencies: Sequence[int]) -> None:
        """Add completed requests of one operation. `status`: the first digit of their status. `counts`: requests,
        received bytes, sent bytes and seconds. `latencies`: requests by latency class."""
        requests, received, sent, seconds = counts
        refused, failed = requests * (status == 4), requests * (status == 5)
        first = KINDS.index(kind_of(operation)) * _WIDTH
        for place, value in enumerate((requests, refused, failed, received, sent, seconds, *latencies), first):
            self._sums[place] += value
        self._changed = True

    def is_written(self) -> bool:
        return not self._changed

    def write(self) -> None:
        """Write the sums, if they changed. They are written again next time when the disk is full."""
        directory = os.environ.get("PROMETHEUS_MULTIPROC_DIR")
        if not self._changed or not directory:
            return
        try:
            fd = os.open(Path(directory) / f"{_FILE}{os.getpid()}", os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                write_whole(fd, memoryview(self._sums), 0)
            finally:
                os.close(fd)
        except OSError:
            return
        self._changed = False


def read_activity(directory: Path) -> list[float]:
    """The sums of all processes of this run, ended ones too, in the order of COLUMNS. Raises OSError."""
    total = [0.0] * len(COLUMNS)
    for path in directory.glob(f"{_FILE}*"):
        sums = array("d", path.read_bytes()[: 8 * len(COLUMNS)].ljust(8 * len(COLUMNS), b"\0"))
        total = [one + other for one, other in zip(total, sums, strict=True)]
    return total


def open_activity_history(directory: Path) -> History:
    """The history of a node: COVERED, COLUMNS, and the bytes of disk space that were free."""
    return History(directory / "activity", ACTIVITY_STEPS, (COVERED, *COLUMNS), ("free_bytes",))


class ActivityRecorder:
    """Writes to the history what the processes did since the last call of `step`."""

    def __init__(self, counted: Path, history: History, now_s: Callable[[], float]) -> None:
        """Start recording from the current counts.

        `counted`: the directory of the processes' files. What they counted before is not recorded.
        """
        self._counted = counted
        self._history = history
        self._now_s = now_s
        self._last_s = now_s()
        self._last = read_activity(counted)

    def step(self, free_bytes: int) -> None:
        """Record what was done since the last call. Raises Unavailable and OSError."""
        now_s, total = self._now_s(), read_activity(self._counted)
        elapsed_s = now_s - self._last_s
        done = [now - before for now, before in zip(total, self._last, strict=True)]
        self._last_s, self._last = now_s, total
        if elapsed_s > 0:  # else the clock was put back
            self._history.add(now_s - elapsed_s / 2, (elapsed_s, *done), (free_bytes,))
