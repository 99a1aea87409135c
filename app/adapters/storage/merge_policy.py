"""Decides which segments are worth merging, as pure functions.

Deletions punch out their records, so most sparse segments waste nothing. A merge must pay for the bytes that it copies:
with space that no hole could free, or by removing files. Manual: docs/internals/storage.md.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

from app.adapters.storage.index_counts import SegmentCounts
from app.core.limits import COMPACT_BYTES_MAX, COMPACT_SOURCES_MAX, MIB

_FILE_DIVISOR: Final = 16  # a file less is worth this fraction of a full segment, which bounds the additional writes
_FILE_BYTES_MIN: Final = MIB  # a hard disk transfers them in about the time of one seek
_LOW_SPACE_FACTOR: Final = 16  # bytes that are copied to free one when space is low; otherwise one


@dataclass(frozen=True, slots=True)
class MergePolicy:
    """The circumstances of one maintenance step."""

    segment_bytes_max: int
    room: int  # the most bytes that one merge may write
    is_space_low: bool = False
    hides_dead_space: bool = False  # the file system may keep blocks that it no longer counts; see DeviceFiles.is_btrfs

    def is_worthwhile(self, sources: Collection[SegmentCounts]) -> bool:
        """Whether the segments should be replaced by one now."""
        fits = sum(counts.bytes_taken for counts in sources) <= self.room
        return fits and sum(map(self._gain, sources)) > self._file_value

    def groups(self, segments: Mapping[int, SegmentCounts]) -> list[list[int]]:
        """The ids of segments that one step may merge. The last group gains most for the bytes that it copies."""
        useful = {key: counts for key, counts in segments.items() if counts.blobs and self._gain(counts) > 0}
        groups: list[list[int]] = []
        size = 0
        for key in sorted(useful, key=lambda key: -self._gain(useful[key]) / useful[key].bytes_taken):
            taken = useful[key].bytes_taken
            if not groups or len(groups[-1]) == COMPACT_SOURCES_MAX or size + taken > min(COMPACT_BYTES_MAX, self.room):
                groups.append([])
                size = 0
            groups[-1].append(key)
            size += taken
        return [group for group in reversed(groups) if self.is_worthwhile([useful[key] for key in group])]

    @property
    def _file_value(self) -> int:
        return max(_FILE_BYTES_MIN, self.segment_bytes_max // _FILE_DIVISOR)

    def _gain(self, counts: SegmentCounts) -> int:
        """The value of removing a segment, less the bytes to copy. Only a sparse one counts as a file too many."""
        freed = counts.space.dead
        if self.is_space_low:
            freed *= _LOW_SPACE_FACTOR
            if self.hides_dead_space and counts.is_sparse:
                freed = max(freed, counts.end - counts.bytes_taken)
        return freed - counts.bytes_taken + (self._file_value if counts.is_sparse or freed > counts.bytes_taken else 0)
