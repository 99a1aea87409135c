"""Frees the blocks that are allocated beyond the end of segment files. Functions block.

When a buffered write extends a file, XFS allocates about the file's size again, and keeps those blocks in a file that
has used fallocate. Release 0.4.0 appended tables of contents in this way. One pass therefore examines every segment of
a device after 0.4.0 has used it. Manual: docs/internals/storage.md.
"""

import os
from contextlib import suppress
from typing import Final

from app.adapters.storage import contents, system_calls
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index import TRIMMED_ALL, Index
from app.core.errors import Full
from app.runtime import disk_space
from app.runtime.telemetry.tolerated import warn_on_error

_STEP_SEGMENTS: Final = 128  # about one seek each


class SegmentTrimming:
    """The pass over one device. Its position is in the index, so it resumes after a restart."""

    def __init__(self, device: DeviceFiles, index: Index) -> None:
        self._device = device
        self._index = index
        self._position = 0  # ahead of the index while a full disk prevents writing it

    def step(self) -> int:
        """Examine the next segments; the bytes freed. No I/O once the pass is complete. Raises StoreError, OSError."""
        stored = self._index.trim_position()
        if stored == TRIMMED_ALL:
            return 0
        first = max(stored, self._position)
        remaining = [segment_id for segment_id in self._device.segment_ids() if segment_id >= first]
        freed = sum(map(self._trim, remaining[:_STEP_SEGMENTS]))
        self._position = remaining[_STEP_SEGMENTS] if len(remaining) > _STEP_SEGMENTS else TRIMMED_ALL
        with suppress(Full):  # the next step stores the position
            self._index.set_trim_position(self._position)
        return freed

    def _trim(self, segment_id: int) -> int:
        freed, allocated = trim_segment(self._device, segment_id)
        if freed:
            with suppress(Full):  # only statistics depend on it
                self._index.set_allocated(segment_id, allocated)
        return freed


def trim_segment(device: DeviceFiles, segment_id: int) -> tuple[int, int]:
    """The bytes that were freed, and if any were, those that the file still occupies. A failure is only logged."""
    failures = warn_on_error("the unused space of a segment could not be freed", OSError, path=str(device.root))
    with failures, suppress(FileNotFoundError), device.open_for_update(segment_id) as fd:
        # A segment that has a writer is cut when it is sealed.
        if disk_space.has_blocks_beyond_end(fd) and system_calls.try_lock_file(fd):
            contents.exclude_deletions(device, fd)  # the size must not change between the next two calls
            before = os.fstat(fd)
            os.ftruncate(fd, before.st_size)
            os.fsync(fd)
            allocated = system_calls.allocated_bytes(fd)
            return max(0, before.st_blocks * 512 - allocated), allocated
    return 0, 0
