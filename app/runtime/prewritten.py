"""Pre-written space: zeros behind the end of a file that receives small synchronous appends.

The first write to a block changes the file's extents, so its sync also commits the file system's journal: two cache
flushes instead of one. Manual: docs/internals/storage.md, section "Pre-written space".
"""

import errno
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from app.core import limits
from app.runtime import disk_space

# Others may be copy-on-write, and then allocate new blocks for each write anyway.
_OVERWRITING_FILE_SYSTEMS: Final = (0xEF53, 0x58465342)  # ext4, XFS
_ZEROS: Final = bytes(64 * limits.KIB)  # a later small write into a larger folio would be slow


class SyncHistory:
    """Decides from the latest syncs of one file whether pre-written space pays. It costs throughput on fast disks."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._slow_in_a_row = 0

    @contextmanager
    def timing(self) -> Iterator[None]:
        """Measure one sync."""
        begun = self._clock()
        yield
        is_slow = self._clock() - begun >= limits.PREWRITE_SYNC_SECONDS
        self._slow_in_a_row = self._slow_in_a_row + 1 if is_slow else 0

    def reset(self) -> None:
        """Forget the syncs until now."""
        self._slow_in_a_row = 0

    def favors_prewriting(self, fd: int) -> bool:
        """Whether syncs are consistently slow, and the file system overwrites blocks in place."""
        is_slow = self._slow_in_a_row >= limits.PREWRITE_SLOW_SYNCS
        return is_slow and disk_space.file_system_magic(fd) in _OVERWRITING_FILE_SYSTEMS

    def extend_log(self, fd: int, end: int) -> bool:
        """Append zeros if a log's content, which ends at `end`, has reached the end of its file, and if that pays.

        True if the file must be synced for it. O_APPEND guarantees that nothing is overwritten. Raises OSError.
        """
        if not self.favors_prewriting(fd) or os.lseek(fd, 0, os.SEEK_END) > end:
            return False
        if disk_space.free_bytes(fd) < limits.PREWRITE_FREE_BYTES_MIN:
            return False
        try:
            with open(f"/proc/self/fd/{fd}", "ab", buffering=0) as log:
                for _ in range(limits.PREWRITE_BYTES // len(_ZEROS)):
                    log.write(_ZEROS)
        except OSError as error:
            if error.errno == errno.EIO:
                raise
            self.reset()  # a quota or a lack of descriptors: the log works without the zeros
        return True
