"""Gives a test process its own loopback ports and its own temporary file system. Needs root.

Namespaces belong to a thread. Threads and processes that it starts afterwards inherit them.
"""

import atexit
import ctypes
import fcntl
import os
import socket
import struct
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

FILE_SYSTEM_BYTES = 8 << 30
"""A limit, not a reservation: only existing files use memory."""

_CLONE_NEWNS, _CLONE_NEWNET = 0x20000, 0x40000000  # unshare(2); os.unshare needs Python 3.12
_MS_REC, _MS_PRIVATE, _MNT_DETACH = 0x4000, 0x40000, 2  # mount(2), umount(2)
_SIOCSIFFLAGS, _IFF_UP = 0x8914, 1  # netdevice(7)
_NETWORK = "/proc/thread-self/ns/net"
_outer_networks: list[int] = []


def isolate_network() -> None:
    """Enter a network that has only a loopback interface."""
    _outer_networks.append(os.open(_NETWORK, os.O_RDONLY))
    _call("unshare", _CLONE_NEWNET)
    with socket.socket() as probe:
        fcntl.ioctl(probe, _SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", _IFF_UP))


@contextmanager
def outer_network() -> Iterator[None]:
    """Return to the network in which this process started, for a download."""
    if not _outer_networks:
        yield
        return
    with in_network(_outer_networks[0]):
        yield


@contextmanager
def in_network(descriptor: int) -> Iterator[None]:
    """Move this thread, and the threads and processes that it starts, into an open network namespace."""
    with open(_NETWORK, "rb") as own:
        _call("setns", descriptor, _CLONE_NEWNET)
        try:
            yield
        finally:
            _call("setns", own.fileno(), _CLONE_NEWNET)


def isolate_temporary_files() -> Path:
    """Mount a file system in memory, make it the temporary directory, and return its path.

    Other test processes can neither fill it nor delay its syncs. All later mounts are private too, so a test that is
    killed leaves none behind.
    """
    _call("unshare", _CLONE_NEWNS)
    _call("mount", None, b"/", None, ctypes.c_ulong(_MS_REC | _MS_PRIVATE), None)
    directory = Path(tempfile.mkdtemp(prefix="zapfs-"))
    atexit.register(directory.rmdir)
    _call("mount", b"tmpfs", bytes(directory), b"tmpfs", ctypes.c_ulong(0), b"size=%d" % FILE_SYSTEM_BYTES)
    atexit.register(_call, "umount2", bytes(directory), _MNT_DETACH)
    tempfile.tempdir = os.environ["TMPDIR"] = str(directory)
    return directory


def _call(function: str, *arguments: object) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments) != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{function}: {os.strerror(number)}; the system tests need root with CAP_SYS_ADMIN")
