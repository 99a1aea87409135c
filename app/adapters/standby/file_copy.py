"""Copies the file of a live database into a new standby, in one pass that can be resumed.

The file `incomplete` has the BLAKE3 hash of each block that is durable in the copy and was read back. A later attempt
writes only the blocks whose hashes differ. A hash is erased before its block is overwritten.

Manual: docs/internals/standbys.md.
"""

import fcntl
import os
import shutil
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Final

from blake3 import blake3

from app.adapters.standby.inspection import INCOMPLETE
from app.adapters.standby.log_files import DATABASE
from app.adapters.standby.page_sums import SUFFIX, PageSums, SumsHead
from app.adapters.standby.wal_frames import PAGE_BYTES
from app.adapters.standby.writeback import read_from_disk
from app.core.errors import Corrupt
from app.runtime.abandonment import stop_if_abandoned
from app.runtime.durable_files import sync_directory, write_whole
from app.runtime.presence import exists

_BLOCK_BYTES: Final = 64 << 10
_HASH_BYTES: Final = 32
_UNCHANGED_COST: Final = 8  # a block that is only read from the source counts for this fraction of its size


def create_folder(directory: Path) -> None:
    """Create the folder of a new standby, with the progress of an incomplete one at that path. It is always a new
    directory, so that a late write of an earlier attempt's log cannot reach it. Raises OSError."""
    earlier = directory.with_name(f"{directory.name}.{INCOMPLETE}")
    stop_if_abandoned()
    shutil.rmtree(earlier, ignore_errors=True)
    is_resumed = exists(directory / INCOMPLETE)
    stop_if_abandoned()
    if is_resumed:
        directory.rename(earlier)
    directory.mkdir(mode=0o700)  # without parents, so that a disk that has vanished is not created again
    (directory / INCOMPLETE).touch()
    sync_directory(directory)
    with suppress(FileNotFoundError, BlockingIOError), (earlier / INCOMPLETE).open("rb") as hashes:
        fcntl.flock(hashes, fcntl.LOCK_EX | fcntl.LOCK_NB)  # an attempt that hangs may still write to the files
        for name in (DATABASE, DATABASE + SUFFIX, INCOMPLETE):
            stop_if_abandoned()
            (earlier / name).replace(directory / name)
            sync_directory(directory)
    stop_if_abandoned()
    shutil.rmtree(earlier, ignore_errors=True)
    sync_directory(directory.parent)


class FileCopy:
    """The database file and the checksums of a new standby. Methods raise OSError and Corrupt."""

    def __init__(self, directory: Path, spend: Callable[[int], object]) -> None:
        self._path = directory / DATABASE
        self._spend = spend
        self.pages = 0
        stop_if_abandoned()
        with ExitStack() as files:
            self._hashes = files.enter_context((directory / INCOMPLETE).open("r+b", buffering=0)).fileno()
            fcntl.flock(self._hashes, fcntl.LOCK_EX | fcntl.LOCK_NB)
            self._path.touch(0o600)
            self._file = files.enter_context(self._path.open("r+b", buffering=0)).fileno()
            self._sums = files.enter_context(closing(PageSums(self._path, create=True)))
            self._keep_hashes(os.fstat(self._file).st_size)
            self.close = files.pop_all().close

    def append(self, piece: memoryview, checksums: dict[int, int]) -> None:
        """Store the next pages. All pieces but the last are a multiple of the block size."""
        offset = self.pages * PAGE_BYTES
        begins, place = range(0, len(piece), _BLOCK_BYTES), offset // _BLOCK_BYTES * _HASH_BYTES
        new = [blake3(piece[begin : begin + _BLOCK_BYTES]).digest() for begin in begins]
        old = os.pread(self._hashes, len(new) * _HASH_BYTES, place)
        changed = [begin for at, begin in enumerate(begins) if not old.startswith(new[at], at * _HASH_BYTES)]
        stop_if_abandoned()
        if changed:
            if any(old):
                write_whole(self._hashes, bytes(len(old)), place)
                os.fdatasync(self._hashes)
            for begin in changed:
                stop_if_abandoned()
                write_whole(self._file, piece[begin : begin + _BLOCK_BYTES], offset + begin)
            os.fdatasync(self._file)
            self._read_back(bytes(piece[changed[0] : changed[-1] + _BLOCK_BYTES]), offset + changed[0])
            stop_if_abandoned()
            write_whole(self._hashes, b"".join(new), place)
        self._sums.put(checksums)  # of unchanged blocks too, because only `finish` syncs them
        self.pages += len(piece) // PAGE_BYTES
        self._spend(max(len(changed) * _BLOCK_BYTES, len(piece) // _UNCHANGED_COST))

    def finish(self) -> None:
        """Remove what an earlier attempt wrote beyond the end, and make everything durable."""
        stop_if_abandoned()
        self._keep_hashes(self.pages * PAGE_BYTES)
        self._sums.forget(range(self.pages + 1, 1 << 32))
        os.ftruncate(self._file, self.pages * PAGE_BYTES)
        os.fsync(self._file)
        self._sums.write_head(SumsHead(pages=self.pages))

    def _keep_hashes(self, file_bytes: int) -> None:
        os.ftruncate(self._hashes, min(os.fstat(self._hashes).st_size, file_bytes // _BLOCK_BYTES * _HASH_BYTES))
        os.fsync(self._hashes)

    def _read_back(self, data: bytes, offset: int) -> None:
        stored = read_from_disk(self._path, len(data), offset)
        if data != (os.pread(self._file, len(data), offset) if stored is None else stored):
            raise Corrupt(f"checksum mismatch after writing {self._path}")
