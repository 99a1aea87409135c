"""A file system in a sparse file, with the kernel's I/O counters and real power failures. Needs root."""

import ctypes
import errno
import fcntl
import os
import random
import struct
import subprocess
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from app.runtime.durable_files import sync_file_system

_SHUTDOWN, _WITHOUT_FLUSH = 0x8004587D, 2  # EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH
_WRITE_AND_WAIT = 7
_PAGE = 4096
_FORMAT_OPTIONS = {
    "ext4": ("-m", "0", "-b", "4096", "-E", "lazy_itable_init=1,lazy_journal_init=1"),
    "xfs": (),
    "btrfs": (),
}
_libc = ctypes.CDLL(None, use_errno=True)
_libc.sync_file_range.argtypes = [ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint]


class DiskCounts(NamedTuple):
    """Requests to the block device. On a hard disk, each read or write costs at most one seek."""

    reads: int
    bytes_read: int
    writes: int
    bytes_written: int
    syncs: int

    def since(self, earlier):
        return DiskCounts(*(now - then for now, then in zip(self, earlier, strict=True)))


class LoopDisk:
    """A new file system at `path`, mounted until `close`."""

    def __init__(self, path: Path, size: int, kind: str = "ext4"):
        self._kind = kind
        self.path, self._image = path, path.with_name(f"{path.name}.image")
        path.mkdir(parents=True, exist_ok=True)
        with self._image.open("wb") as file:
            file.truncate(size)
        _run(f"mkfs.{kind}", "-q", *_FORMAT_OPTIONS[kind], self._image)
        self._mount()

    def block_device(self) -> int:
        """The number of the loop device. On btrfs, that of the files is another one."""
        source = (
            subprocess.check_output(["findmnt", "-no", "SOURCE", self.path], text=True) if self._kind == "btrfs" else ""
        )
        return os.stat(source.strip()).st_rdev if source else self.path.stat().st_dev

    def counts(self) -> DiskCounts:
        device = self.block_device()
        fields = [
            int(one) for one in Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
        ]
        return DiskCounts(fields[0], fields[2] * 512, fields[4], fields[6] * 512, fields[15])

    def fill(self):
        """Take every free block, as another program would. `empty` gives them back."""
        with (self.path / "filler").open("ab", buffering=0) as file:
            sync_file_system(self.path)
            for size in (16 << 20, 1 << 20, 64 << 10, _PAGE):
                with suppress(OSError):
                    while True:
                        os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)

    def empty(self):
        (self.path / "filler").unlink()
        sync_file_system(self.path)

    @contextmanager
    def frozen(self):
        """Block all writes, as during the snapshot of a virtual machine."""
        assert self.path.is_mount()
        _run("fsfreeze", "--freeze", self.path)
        try:
            yield
        finally:
            _run("fsfreeze", "--unfreeze", self.path)

    def remount(self):
        """Empty the caches of pages, directories and inodes. No file may be open."""
        _run("umount", self.path)
        self._mount()

    def flush_some_pages(self, dice: random.Random):
        """Write a random share of the unsynced pages, as the kernel may at any time."""
        for path in sorted(path for path in self.path.rglob("*") if path.is_file()):
            share = dice.choice((0, 0.3, 0.7, 1))
            with path.open("rb") as file:
                for offset in range(0, path.stat().st_size, _PAGE):
                    if dice.random() < share:
                        assert not _libc.sync_file_range(file.fileno(), offset, _PAGE, _WRITE_AND_WAIT)
        if dice.random() < 0.5:  # commits the file system's journal
            with (self.path / "unrelated").open("ab", buffering=0) as file:
                file.write(b".")
                os.fsync(file.fileno())

    def fail_power(self):
        """Drop all data and metadata that has not reached the device, and mount it again. No file may be open."""
        self.shut_down()
        self.remount()

    def shut_down(self):
        """Drop all that has not reached the device, and fail every access, as after a disconnection."""
        fd = os.open(self.path, os.O_RDONLY)
        try:
            if os.fstat(fd).st_dev != self._device or not self.path.is_mount():
                raise RuntimeError(f"{self.path} is no longer the file system of this test")
            fcntl.ioctl(fd, _SHUTDOWN, struct.pack("I", _WITHOUT_FLUSH))
        except OSError as error:
            if error.errno != errno.ENOTTY:
                raise
            self._replace_image_by_copy()  # only some kernels can shut btrfs down
        finally:
            os.close(fd)

    def detach(self):
        """Remove the mount of a file system that has shut down, even while files are open. The disk returns as a new
        block device."""
        _run("umount", "--lazy", self.path)
        self._replace_image_by_copy()

    def try_unmount(self) -> bool:
        """False while a process uses the file system."""
        return not subprocess.run(["umount", self.path], stderr=subprocess.DEVNULL).returncode

    def try_mount(self) -> bool:
        """XFS refuses while a process uses the former mount."""
        try:
            self._mount(stderr=subprocess.DEVNULL)
        except subprocess.CalledProcessError:
            return False
        return True

    def users(self) -> list[str]:
        """The descriptors and mappings that any process has of the last mount."""
        found = []
        device = f" {os.major(self._device):02x}:{os.minor(self._device):02x} "
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):  # it has ended
                maps = (process / "maps").read_text().splitlines()
                found += [f"{process.name}: {line.split()[5]}" for line in maps if device in line]
                for info in (process / "fdinfo").iterdir():
                    with suppress(OSError):  # it was closed
                        if f"mnt_id:\t{self._mount_id}\n" in info.read_text():
                            found.append(f"{process.name}: {(process / 'fd' / info.name).readlink()}")
        return found

    def _replace_image_by_copy(self):
        """Whatever the mounted file system writes from now on goes to the deleted file."""
        copy = self._image.with_name(f"{self._image.name}.copy")
        _run("cp", "--sparse=always", self._image, copy)
        copy.replace(self._image)

    def close(self):
        _run("umount", "--lazy", self.path)
        self._image.unlink()

    def _mount(self, **how):
        options = ",noinit_itable,no_prefetch_block_bitmaps" if self._kind == "ext4" else ""
        _run("mount", "-o", f"loop,noatime{options}", self._image, self.path, **how)
        self._device = self.path.stat().st_dev
        mounts = (line.split() for line in Path("/proc/self/mountinfo").read_text().splitlines())
        self._mount_id = [fields[0] for fields in mounts if fields[4] == str(self.path.resolve())][-1]


def _run(*command, **how):
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, **how)
