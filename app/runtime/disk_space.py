"""Allocates and frees disk space within a file, by fallocate(2).

posix_fallocate is not used: on file systems without fallocate (FUSE, 9p, NFS before 4.2) glibc emulates it by writing a
zero into each block. That is slow, and corrupts a file that another process writes to at the same time.
"""

import ctypes
import errno
import fcntl
import os
import shutil
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final

from app.runtime import mounts
from app.runtime.durable_files import sync_directory
from app.runtime.presence import exists, is_dir

EXT4_MAGIC: Final = 0xEF53
XFS_MAGIC: Final = 0x58465342
BTRFS_MAGIC: Final = 0x9123683E
ZFS_MAGIC: Final = 0x2FC12FC1

_KEEP_SIZE: Final = 1
_PUNCH_HOLE: Final = 2
_UNSUPPORTED: Final = (errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL)
_LONG_BYTES: Final = struct.calcsize("l")
_GET_FLAGS: Final = 0x80006601 | _LONG_BYTES << 16  # ioctl_iflags(2)
_SET_FLAGS: Final = 0x40006602 | _LONG_BYTES << 16
_NO_COW: Final = 0x00800000
_GET_EXTENTS: Final = 0xC020660B  # FS_IOC_FIEMAP
_EXTENT_QUERY: Final = struct.Struct("QQIII4x")  # struct fiemap: start, length, flags, extents found, extents wanted

_libc = ctypes.CDLL(None, use_errno=True)
_libc.fallocate64.argtypes = [ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64]


def allocate(fd: int, offset: int, length: int) -> bool:
    """Allocate the blocks of [offset, offset + length), and extend the file when it is shorter. False, and no change,
    on file systems without fallocate. Raises OSError, for example ENOSPC."""
    while _libc.fallocate64(fd, 0, offset, length) != 0:
        error = ctypes.get_errno()
        if error in _UNSUPPORTED:
            return False
        if error != errno.EINTR:
            raise OSError(error, os.strerror(error))
    return True


def reserve(fd: int, offset: int, length: int) -> bool:
    """Allocate the blocks of [offset, offset + length) without changing the size or content of the file, so that it can
    grow on a full file system. False without enough space or support."""
    return bool(_libc.fallocate64(fd, _KEEP_SIZE, offset, length) == 0)


def punch(fd: int, offset: int, length: int) -> bool:
    """Free the whole blocks within [offset, offset + length); the range then reads as zeros. False when the file system
    does not support it, or has no space for its own records of the hole. Raises OSError."""
    while length > 0 and _libc.fallocate64(fd, _PUNCH_HOLE | _KEEP_SIZE, offset, length) != 0:
        error = ctypes.get_errno()
        if error in (*_UNSUPPORTED, errno.EPERM, errno.ENOSPC, errno.EDQUOT):
            return False
        if error != errno.EINTR:
            raise OSError(error, os.strerror(error))
    return True


def is_hole(fd: int, offset: int) -> bool:
    """Whether the file system reports a byte within the file as part of a hole. Reads no data. Raises OSError."""
    try:
        return os.lseek(fd, offset, os.SEEK_DATA) > offset
    except OSError as error:
        if error.errno not in (errno.ENXIO, *_UNSUPPORTED):
            raise
        return error.errno == errno.ENXIO


def has_blocks_beyond_end(fd: int) -> bool:
    """Whether space is allocated after the last block of a file. Raises OSError."""
    status = os.fstat(fd)
    end = -(-status.st_size // status.st_blksize) * status.st_blksize
    try:
        found = fcntl.ioctl(fd, _GET_EXTENTS, _EXTENT_QUERY.pack(end, 1 << 40, 0, 0, 0))
    except OSError as error:
        if error.errno not in (*_UNSUPPORTED, errno.ENOTTY):
            raise
        return status.st_blocks * 512 > end  # holes in the file can hide such space
    return bool(_EXTENT_QUERY.unpack(found)[3])


def free_bytes(where: Path | int) -> int:
    """The space that unprivileged users can allocate on the file system of a path or descriptor. Raises OSError."""
    space = os.statvfs(where)
    return space.f_bavail * space.f_frsize


def file_system_magic(fd: int) -> int:
    """The type of a descriptor's file system as in statfs(2); 0 if it is unknown."""
    fields = (ctypes.c_long * 32)()  # struct statfs, which begins with the type
    return int(fields[0]) if _libc.fstatfs(fd, fields) == 0 else 0


def disable_copy_on_write(path: Path) -> None:
    """On btrfs, let a file, or the future files of a directory, be overwritten without free space. A write through a
    mapping raises SIGBUS otherwise. btrfs keeps no checksums for such files.

    Only an empty file can be changed, so another one is replaced by a copy and must not be open. Does nothing if the
    path is missing or the copy does not fit. Raises OSError.
    """
    if mounts.file_system_type(path.resolve()) != "btrfs" or not exists(path) or _set_no_cow(path) or is_dir(path):
        return
    copy = path.with_name(f"{path.name}.tmp")
    try:
        copy.touch(0o600)
        with path.open("rb") as old, copy.open("wb") as new:
            if not _set_no_cow(copy):
                return
            shutil.copyfileobj(old, new)
            new.flush()
            os.fsync(new.fileno())
        copy.replace(path)
        sync_directory(path.parent)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
    finally:
        copy.unlink(missing_ok=True)


def _set_no_cow(path: Path) -> bool:
    """Returns whether the attribute is set."""
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        with suppress(OSError):  # it conflicts with the attribute for compression
            if not (flags := _flags(fd)) & _NO_COW:
                fcntl.ioctl(fd, _SET_FLAGS, struct.pack("I4x", flags | _NO_COW))
            return bool(_flags(fd) & _NO_COW)
        return False
    finally:
        os.close(fd)


def _flags(fd: int) -> int:
    return int(struct.unpack_from("I", fcntl.ioctl(fd, _GET_FLAGS, bytes(8)))[0])
