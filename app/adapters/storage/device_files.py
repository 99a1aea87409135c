"""The files of a device directory. Functions block. Layout: docs/internals/storage.md."""

import os
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from app.adapters.storage.segment_format import KEY_BYTES
from app.core.limits import (
    DEVICE_THREADS,
    DISK_NEARLY_FULL_PERCENT,
    DISK_RESERVE_BYTES,
    INDEX_SMALL_BYTES,
    SEGMENT_BYTES_MAX,
    SEGMENT_STEP_BYTES,
    SLICE_BYTES,
)
from app.runtime import disk_space
from app.runtime.durable_files import sync_directory, write_durably
from app.runtime.presence import exists

MARKER = "device.json"
SEGMENT_SUFFIX = ".seg"
MERGING_SUFFIX = ".tmp"
"""Of a merged segment until its commit."""
CREATING_SUFFIX = ".new"
"""Of a new segment until its first page is durable."""


@dataclass(frozen=True, slots=True)
class DeviceFiles:
    """The paths of a device directory, and what tests replace: sizes, random bytes, fdatasync, clock.

    `directory`: see `with_open_directory`. `locks`: a directory on another file system for what must be written while
    the device hangs; None for the device itself. `indexes`: a directory on a faster disk for the index. `crash_log`:
    see app.runtime.crash_log. `has_groups`: the blob ids belong to placement groups.
    """

    root: Path
    reserve_bytes: int = DISK_RESERVE_BYTES
    segment_bytes_max: int = SEGMENT_BYTES_MAX
    step_bytes: int = SEGMENT_STEP_BYTES
    entropy: Callable[[int], bytes] = os.urandom
    sync: Callable[[int], None] = os.fdatasync
    clock: Callable[[], float] = time.monotonic
    directory: int = -1
    locks: Path | None = None
    indexes: Path | None = None
    overflow: Path | None = None  # takes the index if the disk is too full for a recovery
    crash_log: Path | None = None
    has_groups: bool = True
    threads: int = DEVICE_THREADS
    small_index_bytes: int = INDEX_SMALL_BYTES
    is_exclusive: bool = False  # during a recovery: only killed processes that cannot end may still lock segments

    def with_open_directory(self) -> "DeviceFiles":
        """The same device, its files reached through a descriptor of the directory, until `close_directory`.

        Another server may replace the directory at this path while it is in use. Paths from the root would then lead
        into the new one, and maintenance would delete its segments. Raises OSError.
        """
        return replace(self, directory=os.open(self.root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC))

    def close_directory(self) -> None:
        """Close the descriptor."""
        os.close(self.directory)

    @property
    def files(self) -> Path:
        """The directory through which files are opened. `root` is for messages."""
        return Path(self._where)

    @property
    def _where(self) -> str:
        """Return `files` as text: a deletion builds up to 48 paths, and a Path costs 5 us."""
        return str(self.root) if self.directory < 0 else f"/proc/self/fd/{self.directory}"

    @property
    def segments(self) -> Path:
        """The directory of segment files."""
        return self.files / "segments"

    @property
    def index(self) -> Path:
        """The directory of the index, or a link to it."""
        return self.files / "index"

    def identity(self) -> tuple[int, int]:
        """File system and inode. They differ for a copy, and for a new mount beside the old one. Raises OSError."""
        status = self.segments.stat()
        return status.st_dev, status.st_ino

    def path(self, segment_id: int, suffix: str = SEGMENT_SUFFIX) -> str:
        """The file of a segment. `suffix`: SEGMENT_SUFFIX, MERGING_SUFFIX or CREATING_SUFFIX."""
        return f"{self._where}/segments/{segment_id:016x}{suffix}"

    def segment_ids(self, suffix: str = SEGMENT_SUFFIX) -> list[int]:
        """The ids of the segments present, ascending. Files with other names are ignored."""
        return _ids_in(self.segments, suffix)

    def has_segment(self, segment_id: int) -> bool:
        """Whether the file exists, committed or still merging. Raises OSError."""
        return any(exists(self.path(segment_id, suffix)) for suffix in (MERGING_SUFFIX, SEGMENT_SUFFIX))

    @contextmanager
    def open_for_update(self, segment_id: int, suffix: str = SEGMENT_SUFFIX) -> Iterator[int]:
        """A writable descriptor of a segment, without readahead. Raises OSError."""
        fd = os.open(self.path(segment_id, suffix), os.O_RDWR | os.O_CLOEXEC)
        try:
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_RANDOM)
            yield fd
        finally:
            os.close(fd)

    def delete_segments(self, segment_ids: Collection[int]) -> None:
        """Delete segment files durably. Raises OSError."""
        sync_directory(self.segments)  # a merge that replaces them must be durable first
        for segment_id in segment_ids:
            with suppress(FileNotFoundError):
                os.unlink(self.path(segment_id))
            self.remove_pending(segment_id)
        sync_directory(self.segments)

    @property
    def pending(self) -> Path:
        """A directory with an empty file for each segment that is not sealed in the last checkpoint of the index."""
        return self.files / "pending"

    def pending_ids(self) -> list[int]:
        """The segments that a recovery must examine. Raises OSError."""
        return _ids_in(self.pending, "")

    def is_pending(self, segment_id: int) -> bool:
        return exists(self.pending / f"{segment_id:016x}")

    def add_pending(self, segment_id: int) -> None:
        """Make a segment pending, durably. Raises OSError."""
        (self.pending / f"{segment_id:016x}").touch(0o600)
        sync_directory(self.pending)

    def remove_pending(self, segment_id: int) -> None:
        (self.pending / f"{segment_id:016x}").unlink(missing_ok=True)

    def contents_salt(self) -> bytes:
        """A value on which the checksums of all tables of contents depend. Raises OSError."""
        try:
            return (self.files / "salt").read_bytes()
        except FileNotFoundError:
            return b""

    def renew_contents_salt(self) -> None:
        """Invalidate all tables of contents. Raises OSError."""
        write_durably(self.files / "salt", self.entropy(KEY_BYTES))

    def is_index_disk_full(self) -> bool:
        """Whether the file system of the index is known to have less space than the reserve."""
        with suppress(OSError):  # the watch of the index reports a disk that fails
            space = os.statvfs(f"{self._where}/index")
            return space.f_bavail * space.f_frsize < max(self.reserve_bytes, SLICE_BYTES)
        return False

    def is_btrfs(self) -> bool:
        """Btrfs frees an extent only when all of it is punched out, although the file's block count falls at once. The
        directory must be open."""
        return disk_space.file_system_magic(self.directory) == disk_space.BTRFS_MAGIC

    def is_space_low(self) -> bool:
        """Whether the disk is so full that freeing space takes precedence over clients. Raises OSError."""
        space = os.statvfs(self.files)
        free = space.f_bavail * space.f_frsize - self.reserve_bytes
        return free * 100 < space.f_blocks * space.f_frsize * (100 - DISK_NEARLY_FULL_PERCENT)

    def free_bytes(self) -> int:
        """Bytes that may still be written before the reserve is touched; never negative."""
        if self.indexes is not None and self.is_index_disk_full():
            return 0
        # By descriptor: small uploads ask too, and a path would take ten times as long as the response.
        space = os.fstatvfs(self.directory) if self.directory >= 0 else os.statvfs(self.root)
        return max(0, space.f_bavail * space.f_frsize - self.reserve_bytes)


def _ids_in(directory: Path, suffix: str) -> list[int]:
    ids = []
    for name in os.listdir(directory):
        stem, dot, rest = name.partition(".")
        if dot + rest == suffix and len(stem) == 16:
            with suppress(ValueError):
                ids.append(int(stem, 16))
    return sorted(ids)
