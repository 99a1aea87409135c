"""A wall clock that can be stepped, for every interpreter that finds this directory on its path before it starts.

The product has no clock to set and needs none: this replaces the interpreter's, from outside. How far it is off stands
in a file named by the session of the process, in the directory CHAOS_CLOCKS names: 8 bytes, nanoseconds. What counts
the seconds of a wait (time.monotonic) is left alone, as a step of the date leaves it alone.

CHAOS_ELAPSED names one such file for all processes. Its offset also advances CLOCK_BOOTTIME, as if the machines had
been suspended, so that ZapFS sees time that has passed and no jump of the date. The file of that name with
ERROR_SUFFIX has a further offset of the date alone.
"""

import mmap
import os
import sys
import time
from pathlib import Path

CELL_BYTES = 8
ERROR_SUFFIX = ".error"


def cell(path: Path) -> memoryview:
    """The offset in a file, made when missing: a view of one signed number of 8 bytes."""
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        os.ftruncate(fd, CELL_BYTES)
        return memoryview(mmap.mmap(fd, CELL_BYTES)).cast("q")
    finally:
        os.close(fd)


def install(offset: memoryview) -> None:
    """Have time.time and time.time_ns return the stepped time."""
    right_ns = time.time_ns
    time.time_ns = lambda: right_ns() + offset[0]
    time.time = lambda: (right_ns() + offset[0]) / 1e9


def install_elapsed(offset: memoryview) -> None:
    """Step the date and the time since boot together."""
    install(offset)
    right_ns = time.clock_gettime_ns
    time.clock_gettime_ns = lambda clock: right_ns(clock) + offset[0] * (clock == time.CLOCK_BOOTTIME)


def install_error(offset: memoryview) -> None:
    """As `install`, except for gRPC: its C library compares deadlines with the machine's real clock."""
    right = time.time
    install(offset)
    wrong = time.time

    def read() -> float:
        is_grpc = offset[0] and sys._getframe(1).f_globals.get("__name__", "").startswith("grpc")
        return right() if is_grpc else wrong()

    time.time = read


if "CHAOS_ELAPSED" in os.environ and __name__ == "sitecustomize":  # not again when a test imports it
    install_elapsed(cell(Path(os.environ["CHAOS_ELAPSED"])))
    install_error(cell(Path(os.environ["CHAOS_ELAPSED"] + ERROR_SUFFIX)))
elif "CHAOS_CLOCKS" in os.environ:
    install(cell(Path(os.environ["CHAOS_CLOCKS"]) / str(os.getsid(0))))
