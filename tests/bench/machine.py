"""What the machine and its processes say of themselves: CPU seconds, resident bytes, processor, file system.

Knows /proc. Must not know what is measured.
"""

import contextlib
import os
import platform
import signal
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

SAMPLE_SECONDS = 0.1


def cpu_seconds(pids: Iterable[int]) -> float:
    """User and system time of the processes until now."""
    total = 0.0
    for pid in pids:
        with contextlib.suppress(OSError):
            total += time.clock_gettime(~pid << 3 | 2)  # as clock_getcpuclockid; /proc only counts ticks of 10 ms
    return total


def busy_core_seconds() -> float:
    """The time until now in which the cores were neither idle nor waiting for a disk, as an average over the cores."""
    user, nice, system, _idle, _iowait, *interrupts_and_steal = map(int, Path("/proc/stat").read_text().split()[1:9])
    return (user + nice + system + sum(interrupts_and_steal)) / os.sysconf("SC_CLK_TCK") / (os.cpu_count() or 1)


def proportional_bytes(pids: Iterable[int]) -> int:
    """The total PSS of the processes: shared pages are divided among the processes that share them."""
    total = 0
    for pid in pids:
        with contextlib.suppress(OSError, IndexError):
            total += int(Path(f"/proc/{pid}/smaps_rollup").read_text().partition("\nPss:")[2].split()[0]) * 1024
    return total


def descendants(pids: Iterable[int]) -> list[int]:
    """These processes and all that they started."""
    found = list(pids)
    for pid in found:
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            with contextlib.suppress(OSError):
                found += map(int, children.read_text().split())
    return found


@contextlib.contextmanager
def stopped(pids: Sequence[int]) -> Iterator[None]:
    """Suspend processes, so that their idle work takes no CPU time from the server that is being measured."""

    def send(number: signal.Signals) -> None:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    send(signal.SIGSTOP)
    try:
        yield
    finally:
        send(signal.SIGCONT)


@contextlib.contextmanager
def deprioritized(pids: Sequence[int]) -> Iterator[None]:
    """As `stopped`, for a cluster, which would take a suspension for a failure. Requires root."""

    def renice(value: int) -> None:
        for thread in (thread for pid in pids for thread in Path(f"/proc/{pid}/task").glob("*")):
            with contextlib.suppress(ProcessLookupError):
                os.setpriority(os.PRIO_PROCESS, int(thread.name), value)

    renice(19)
    try:
        yield
    finally:
        renice(os.getpriority(os.PRIO_PROCESS, 0))


def resident_bytes(pid: int) -> int:
    """VmRSS of a process; 0 when it is gone."""
    with contextlib.suppress(OSError):
        for line in Path(f"/proc/{pid}/status").read_text().splitlines():
            if line.startswith("VmRSS:"):
                return int(line.split()[1]) * 1024
    return 0


@dataclass(slots=True)
class ResidentWatch:
    """Samples the largest resident size of any of the processes while it is open."""

    pids: Sequence[int]
    peak_bytes: int = 0
    _stop: threading.Event = field(default_factory=threading.Event)
    _thread: threading.Thread | None = None

    def __enter__(self) -> "ResidentWatch":
        self._thread = threading.Thread(target=self._watch, daemon=True)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        if self._thread is not None:
            self._thread.join(5)

    def _watch(self) -> None:
        while True:
            self.peak_bytes = max([self.peak_bytes, *map(resident_bytes, self.pids)])
            if self._stop.wait(SAMPLE_SECONDS):
                return


def processor() -> str:
    """Model and number of cores."""
    model = platform.machine()
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            model = line.partition(":")[2].strip()
            break
    return f"{model}, {os.cpu_count()} cores"


def file_system(path: Path) -> str:
    """Type of the file system that holds `path`."""
    best, kind = "", "?"
    for line in Path("/proc/mounts").read_text().splitlines():
        _, mount, found, *_ = line.split()
        if str(path.resolve()).startswith(mount) and len(mount) >= len(best):
            best, kind = mount, found
    return kind


def load_average() -> str:
    """The three load averages, which say how quiet the machine was."""
    return " ".join(Path("/proc/loadavg").read_text().split()[:3])
