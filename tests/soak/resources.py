"""Samples of a deployment's resources, and whether they level off."""

import os
import statistics
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from tests.bench.layouts.servers import Deployment
from tests.bench.machine import proportional_bytes

MIB = 1 << 20
GROWTH_MAX = {
    "memory, MiB": 1.1,
    "descriptors": 1.1,
    "threads": 1.1,
    "database, MiB": 1.25,
    "disk use, MiB": 1.25,
    "p99, ms": 2.0,
}
"""Of the median, from the second quarter of the run to the last. A steady leak from zero gives 2.3."""


def sample(server: Deployment, latencies: Sequence[float]) -> dict[str, float]:
    """The present use of each resource. `latencies`: of the requests since the last sample."""
    pids, files = server.pids(), dict(_files(server))
    values = (
        proportional_bytes(pids) / MIB,
        _entries(pids, "fd"),
        _entries(pids, "task"),
        sum(size for path, size in files.items() if path.name == "zapfs.db" or path.suffix == ".ibd") / MIB,
        sum(files.values()) / MIB,
        sorted(latencies)[len(latencies) * 99 // 100] * 1000 if latencies else float("inf"),
    )
    return dict(zip(GROWTH_MAX, values, strict=True))


def trends(samples: Sequence[dict[str, float]]) -> Iterator[tuple[str, list[float], bool]]:
    """Each resource with its median in each quarter of the run, and whether it levels off."""
    quarters = [samples[len(samples) * at // 4 : len(samples) * (at + 1) // 4] for at in range(4)]
    for name, growth_max in GROWTH_MAX.items():
        medians = [statistics.median(each[name] for each in quarter) for quarter in quarters]
        yield name, medians, medians[3] <= medians[1] * growth_max


def segment_bytes(server: Deployment) -> int:
    """The written bytes of all segments, without holes and without the space that open ones have reserved."""
    total = 0
    for path, _ in _files(server):
        if path.suffix == ".seg":
            with suppress(OSError), path.open("rb") as file:  # ENXIO follows the last extent
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)  # cached zeros would count as data
                end = 0
                while True:
                    start = os.lseek(file.fileno(), end, os.SEEK_DATA)
                    end = os.lseek(file.fileno(), start, os.SEEK_HOLE)
                    total += end - start
    return total


def _files(server: Deployment) -> Iterator[tuple[Path, int]]:
    for directory in server.directories:
        for parent, _, names in os.walk(directory):
            for name in names:
                with suppress(FileNotFoundError):
                    yield Path(parent, name), os.lstat(Path(parent, name)).st_blocks * 512


def _entries(pids: Sequence[int], folder: str) -> int:
    total = 0
    for pid in pids:
        with suppress(FileNotFoundError, ProcessLookupError):
            total += len(os.listdir(f"/proc/{pid}/{folder}"))
    return total
