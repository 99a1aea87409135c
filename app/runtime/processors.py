"""The processors and the memory that this process may use, by the machine and the limits of its control groups.

`os.cpu_count()` returns those of the machine, also in a container with a quota of one. See sched_setaffinity(2),
https://docs.kernel.org/admin-guide/cgroup-v2.html (cpu.max) and, for version 1,
https://docs.kernel.org/scheduler/sched-bwc.html (cpu.cfs_quota_us).
"""

import math
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path

from app.core.limits import KIB
from app.core.machine_budget import MachineBudget


@cache
def machine_budget() -> MachineBudget:
    """As of the first call, so that the parts of a process agree."""
    return MachineBudget(usable(), usable_memory())


def usable(root: Path = Path("/")) -> int:
    """At least 1; fractions are rounded up. `root`: the directory with /proc and /sys."""
    return max(1, math.ceil(min(len(os.sched_getaffinity(0)), *_quotas(root))))


def throttled_periods(root: Path = Path("/")) -> int:
    """How often the CPU quotas of this process's control groups have run out."""
    periods = 0
    for group, _ in _groups(root, "cpu"):
        with suppress(OSError):  # the group is not visible, or has no CPU controller
            periods += sum(
                map(int, re.findall(r"^nr_throttled (\d+)$", (group / "cpu.stat").read_text(), re.MULTILINE))
            )
    return periods


def usable_memory(root: Path = Path("/")) -> int:
    """The bytes of physical memory, or the lowest limit of a control group or container."""
    found = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), *_memory_total(root)]
    for group, is_v1 in _groups(root, "memory"):
        for name in ("memory.limit_in_bytes",) if is_v1 else ("memory.max", "memory.high"):
            with suppress(OSError, ValueError):  # the group has no such limit, or it is "max"
                found.append(int((group / name).read_text()))
    return min(found)


def _memory_total(root: Path) -> Iterator[int]:
    """In an LXC container, such as Proxmox's, the limit is on a control group that the container cannot see, and
    sysconf reports the host. Only /proc/meminfo, which LXCFS provides, shows the limit."""
    with suppress(OSError):  # /proc is not mounted, or LXCFS has stopped; the other sources remain
        if found := re.search(r"^MemTotal:\s*([1-9]\d*) kB$", (root / "proc/meminfo").read_text(), re.MULTILINE):
            yield int(found[1]) * KIB


def _quotas(root: Path) -> Iterator[float]:
    yield math.inf
    for group, is_v1 in _groups(root, "cpu"):
        with suppress(OSError, ValueError):  # the group has no quota
            yield _quota_v1(group) if is_v1 else _quota_v2(group)


def _groups(root: Path, controller: str) -> Iterator[tuple[Path, bool]]:
    """Each control group of this process and the groups above it, and whether it is of version 1. In a container the
    topmost group is the container's, whatever path /proc/self/cgroup names."""
    try:
        groups = (root / "proc/self/cgroup").read_text().splitlines()
    except OSError:
        return
    for line in groups:
        _, controllers, path = line.split(":", 2)
        if controllers and controller not in controllers.split(","):
            continue
        top = root / "sys/fs/cgroup" / (controller if controllers else "")
        below = Path(path.lstrip("/"))
        for group in (below, *below.parents):
            yield top / group, bool(controllers)


def _quota_v2(group: Path) -> float:
    """Raises OSError, and ValueError for "max", which means no quota."""
    quota, period = (group / "cpu.max").read_text().split()
    return int(quota) / int(period)


def _quota_v1(group: Path) -> float:
    """Raises OSError."""
    quota, period = (int((group / f"cpu.cfs_{what}_us").read_text()) for what in ("quota", "period"))
    return quota / period if quota > 0 else math.inf
