"""A disk that counts its requests and delays them: ext4 on a loop device, whose image is served through FUSE.

It is below the file system, so it treats every program alike, and also sees O_DSYNC writes and journal commits. It
handles one request at a time. The structures are those of <linux/fuse.h>, protocol 7.31.
"""

import contextlib
import errno
import os
import stat
import struct
import subprocess
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from tests.bench import sandbox
from tests.bench.latency.gauges import in_background, shared_numbers

DISK_BYTES = 8 << 30  # sparse
WRITE_BYTES_MAX = 1 << 20
GETATTR, OPEN, READ, WRITE, STATFS, RELEASE, FSYNC, INIT = 3, 14, 15, 16, 17, 18, 20, 26
WITHOUT_REPLY = (2, 36, 42)  # FORGET, INTERRUPT, BATCH_FORGET
BIG_WRITES, MAX_PAGES, DIRECT_IO = 1 << 5, 1 << 22, 1
HEADER_BYTES = 40
SYNCS, SEEKS, SYNC_S, SLOW_S = range(4)


class Disk:
    """A sync is a flush of the disk's cache. A seek is a read or write that does not begin where the last one ended."""

    def __init__(self, image_fd: int) -> None:
        self._image = image_fd
        self._numbers = shared_numbers(4)
        self._position = 0

    @property
    def syncs(self) -> float:
        return self._numbers[SYNCS]

    @property
    def seeks(self) -> float:
        return self._numbers[SEEKS]

    def delay(self, sync_s: float, slow_s: float = 0.0) -> None:
        """Set the simulated disk delays.

        `sync_s`: of each sync. `slow_s`: is added to each sync, and to each read that seeks.
        """
        self._numbers[SYNC_S], self._numbers[SLOW_S] = sync_s, slow_s

    def serve(self, fuse: int) -> None:
        """Reply to the kernel until the image is unmounted."""
        with contextlib.suppress(OSError):
            while request := os.read(fuse, WRITE_BYTES_MAX + 4096):
                opcode, unique = struct.unpack_from("<4xIQ", request)
                if opcode not in WITHOUT_REPLY:
                    reply = self.reply(opcode, memoryview(request)[HEADER_BYTES:])
                    head = struct.pack("<IiQ", 16 + len(reply or b""), -errno.ENOSYS if reply is None else 0, unique)
                    os.writev(fuse, [head, reply or b""])

    def reply(self, opcode: int, body: memoryview) -> bytes | None:
        """None for an operation that is not supported."""
        if opcode in (READ, WRITE):
            offset, size = struct.unpack_from("<8xQI", body)
            is_seek, self._position = offset != self._position, offset + size
            self._numbers[SEEKS] += is_seek
            if opcode == WRITE:
                return struct.pack("<I4x", os.pwrite(self._image, body[40 : 40 + size], offset))
            _sleep(self._numbers[SLOW_S] * is_seek)
            return os.pread(self._image, size, offset)
        if opcode == FSYNC:
            self._numbers[SYNCS] += 1
            _sleep(self._numbers[SYNC_S] + self._numbers[SLOW_S])
            return b""
        return _CONSTANT_REPLIES.get(opcode)


_CONSTANT_REPLIES = {
    INIT: struct.pack("<4I4xI4xH34x", 7, 31, 0, BIG_WRITES | MAX_PAGES, WRITE_BYTES_MAX, WRITE_BYTES_MAX // 4096),
    GETATTR: struct.pack("<Q8x2Q44x2I20x", 3600, 1, DISK_BYTES, stat.S_IFREG | 0o600, 1),
    OPEN: struct.pack("<8xI4x", DIRECT_IO),
    STATFS: bytes(80),
    RELEASE: b"",
}


def _sleep(seconds: float) -> None:
    if seconds:
        time.sleep(seconds)


@contextlib.contextmanager
def simulated_disk(mount: Path, kind: type[Disk] = Disk) -> Iterator[Disk]:
    """A new file system at `mount`, without any delay yet."""
    image, served = mount.with_suffix(".image"), mount.with_suffix(".served")
    sandbox.format_image(image, DISK_BYTES)
    served.touch()
    with image.open("r+b") as file, open("/dev/fuse", "r+b", buffering=0) as fuse:
        disk = kind(file.fileno())
        options = f"fd={fuse.fileno()},rootmode={stat.S_IFREG:o},user_id=0,group_id=0"
        command = ["mount", "--internal-only", "-t", "fuse", "-o", options, "disk", str(served)]
        subprocess.run(command, pass_fds=[fuse.fileno()], check=True)
        with in_background(partial(disk.serve, fuse.fileno())):
            fuse.close()  # requests fail when the server ends, instead of waiting forever
            try:
                with sandbox.mounted(served, mount, direct=False):
                    try:
                        yield disk
                    finally:
                        disk.delay(0)
            finally:
                sandbox.call("umount", "--lazy", served)
