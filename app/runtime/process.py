"""Process control: parent-death signals, subreapers and process groups, which make the processes of one server exit
together; the user that a command run by root acts as; and the limit on open files.

Must not import gevent: gunicorn's master, which is not patched, reads this file. See prctl(2) and setpgid(2).
"""

import contextlib
import ctypes
import gc
import os
import resource
import signal
import sys
import time
from collections.abc import Callable, Container, Iterator
from contextlib import suppress
from pathlib import Path

from app.core.limits import CONNECTIONS_MAX, MIB, OPEN_FILES_RESERVED, OPEN_FILES_WANTED, WORKER_SILENT_SECONDS_MAX

_PR_SET_PDEATHSIG = 1
_PR_SET_DUMPABLE = 4
_PR_SET_CHILD_SUBREAPER = 36
_M_MMAP_THRESHOLD = -3
_M_ARENA_MAX = -8


def _prctl(option: int, argument: int) -> None:
    library = ctypes.CDLL(None, use_errno=True)
    if library.prctl(option, argument, 0, 0, 0) != 0:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error))


def die_with_parent(parent: int) -> None:
    """Have the kernel send SIGKILL to this process when its parent, process id `parent`, ends for any reason.

    An orphan would keep ports and the lock of the data directory. SIGKILL is safe, since everything acknowledged is
    durable. Exits at once when the parent has ended already.
    """
    _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        os._exit(1)


def limit_malloc_arenas() -> None:
    """Let all threads share one heap. Call it before the first thread starts.

    glibc creates up to eight heaps per core, and each keeps freed memory. Every backup starts new threads, and so would
    leave tens of megabytes in further heaps. Other C libraries may lack mallopt(3).
    """
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        mallopt(_M_ARENA_MAX, 1)


def return_large_blocks() -> None:
    """Let freed blocks of 1 MiB or more go back to the kernel at once, in this process and its forks. glibc would
    raise that threshold to the size of the largest one, and keep them."""
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        mallopt(_M_MMAP_THRESHOLD, MIB)


def prepare_fork() -> None:
    """Keep more pages shared with the children. A page is copied when one object in it changes.

    The collector writes to every object that it examines, so all are frozen. A collection then only empties the free
    lists. Their entries are scattered over the heap, as do the names that the attribute cache would release one by one.
    """
    gc.freeze()
    gc.collect()
    (getattr(sys, "_clear_internal_caches", None) or sys._clear_type_cache)()  # noqa: SLF001 -- documented; renamed in 3.13


def raise_open_file_limit() -> int:
    """Raise the soft limit of open files as far as OPEN_FILES_WANTED and the hard limit allow; returns the result.
    Containers often start with 1,024."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = max(soft, min(hard, OPEN_FILES_WANTED))
    resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    return wanted


def connections_max(open_files: int) -> int:
    """The connections that a worker can serve within a limit of open files. Each may need a second descriptor, and
    half of a low limit is left for the database, the disks and other nodes."""
    return max(1, min(CONNECTIONS_MAX, (open_files - min(open_files // 2, OPEN_FILES_RESERVED)) // 2))


def become_user(user: int, group: int) -> None:
    """Give up root for good. Raises OSError."""
    os.setgroups([])
    os.setgid(group)
    os.setuid(user)
    _prctl(_PR_SET_DUMPABLE, 1)  # otherwise its files in /proc, and those of its children, stay root's


def adopt_orphans() -> None:
    """Become the parent of descendants whose parent ends, so that this process can wait for all of them."""
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)


def reap_orphans(own: Container[int]) -> None:
    """Wait for adopted processes that ended, which would stay as zombies: in a container every orphan comes here, also
    those of commands that an operator runs in it. `own`: ids of children that the caller waits for."""
    with contextlib.suppress(ChildProcessError):
        while (ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) and ended.si_pid not in own:
            os.waitpid(ended.si_pid, 0)


def lead_group() -> int | None:
    """Make this process the leader of a process group of its own, and keep it in the terminal's foreground.

    Returns the group that was in the foreground, for `give_terminal` at the end; None when this process leads a group
    already, or was not in the foreground.
    """
    if os.getpgrp() == os.getpid():
        return None
    before = os.getpgrp()
    os.setpgid(0, 0)
    return before if _foreground(before, os.getpgrp()) else None


def give_terminal(group: int) -> None:
    """Put a process group of this session into the terminal's foreground."""
    _foreground(os.getpgrp(), group)


def _foreground(holder: int, group: int) -> bool:
    """Move the terminal's foreground from group `holder` to `group`; False when `holder` was not there."""
    try:
        terminal = os.open("/dev/tty", os.O_RDWR | os.O_CLOEXEC)
    except OSError:
        return False
    # A background process that changes the foreground group is stopped by SIGTTOU, unless it ignores the signal.
    before = signal.signal(signal.SIGTTOU, signal.SIG_IGN)
    try:
        if os.tcgetpgrp(terminal) != holder:
            return False
        with contextlib.suppress(OSError):  # the terminal or the group is gone; only Ctrl-C depends on this
            os.tcsetpgrp(terminal, group)
        return True
    finally:
        signal.signal(signal.SIGTTOU, before)
        os.close(terminal)


def descendants() -> list[int]:
    """The children of this process, their children, and so on."""
    parents = {}
    for entry in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError, IndexError):  # the process has ended
            parents[int(entry.parent.name)] = int(entry.read_bytes().rpartition(b")")[2].split()[1])
    found = [os.getpid()]
    for parent in found:
        found += [pid for pid, its_parent in parents.items() if its_parent == parent]
    return found[1:]


def act_as_owner(file: Path) -> None:
    """Root permanently switches to the file's owner: a server of that user must be able to open what this
    process makes beside it. Without the file, or without root's rights, nothing changes."""
    with contextlib.suppress(FileNotFoundError, PermissionError):
        found = file.stat()
        if os.geteuid() == 0 and found.st_uid != 0:
            os.setgroups([])
            os.setgid(found.st_gid)
            os.setuid(found.st_uid)


@contextlib.contextmanager
def owner_rights(file: Path) -> Iterator[None]:
    """As `act_as_owner`, but only within the block. Raises OSError."""
    found = file.stat()
    if os.geteuid() != 0:
        yield
        return
    group = os.getegid()
    os.setegid(found.st_gid)
    os.seteuid(found.st_uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(group)


def silence_grpc() -> None:
    """Stop gRPC from logging every lost connection and failed handshake. Call it before gRPC starts."""
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")


def waits_for_disk(pid: int) -> bool:
    """Whether a thread of the process is in uninterruptible sleep. A signal would not end that wait."""
    with suppress(OSError):  # the process has ended
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError):  # the thread has ended
                if (thread / "stat").read_bytes().rpartition(b") ")[2].startswith(b"D"):
                    return True
    return False


def runnable_cpu_seconds(pid: int) -> float | None:
    """The processor time that a process has used, if one of its threads is running or waits for a processor."""
    with suppress(OSError):  # the process or one of its threads has ended
        threads = Path(f"/proc/{pid}/task").iterdir()
        if any((thread / "stat").read_bytes().rpartition(b") ")[2].startswith(b"R") for thread in threads):
            fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b") ")[2].split()
            return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")  # utime and stime in proc(5)
    return None


def excusing_disk_waits(last_heartbeat: Callable[[], float], pid: Callable[[], int]) -> Callable[[], float]:
    """Wrap the monotonic time of a worker's last heartbeat, so that waiting for a disk counts as a heartbeat."""
    excused = 0.0

    def latest() -> float:
        nonlocal excused
        now, heartbeat = time.monotonic(), last_heartbeat()
        if now - heartbeat > WORKER_SILENT_SECONDS_MAX / 2 and waits_for_disk(pid()):
            excused = now
        return max(heartbeat, excused)

    return latest
