"""Segment maintenance: merges sparse segments, deletes empty ones, and finishes the work of dead processes.

- One process at a time maintains a device (the lock `upkeep`), in bounded steps. It may be killed at any point: the
  next step, or a recovery, finishes or undoes what it began. A step without work does not access the disk.
- merge_policy.py chooses the segments to merge. A merge yields to clients unless space is low.
- A merge copies live records into a new segment, switches the index in one transaction, writes a checkpoint, renames
  the new segment to its final name, then deletes the sources. Nothing is deleted in a segment while it is being merged.
- Functions block; they run in native threads.

Manual: docs/internals/storage.md.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from typing import Final

from app.adapters.storage import (
    bad_sectors,
    deletion,
    device_files,
    index_check,
    replay,
    segment_format,
    segments,
    system_calls,
)
from app.adapters.storage.contents import encode_row, seal_file
from app.adapters.storage.deletion import MERGE_LOCK_BYTE
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.device_state import mark_damaged
from app.adapters.storage.index import Index
from app.adapters.storage.merge_policy import MergePolicy
from app.adapters.storage.open_segment import OpenSegment
from app.adapters.storage.replay import is_indexed
from app.adapters.storage.segment_format import (
    PAGE,
    IndexEntry,
    RecordHead,
    RecordLocation,
    SegmentHead,
    SegmentSize,
    head_page,
    padding,
)
from app.adapters.storage.segments import SegmentContents, id_and_location, read_end
from app.adapters.storage.shared_sync import release_freed_space
from app.adapters.storage.trimming import SegmentTrimming
from app.core.callbacks import do_nothing
from app.core.errors import Corrupt, Full
from app.core.limits import CHUNK_BYTES_MAX, MIB, SURVEY_STEPS, UNLINK_SEGMENTS_MAX
from app.runtime import disk_space
from app.runtime.unchanged import WhileUnchanged

Rest = Callable[[float], object]
"""Gets the seconds for which a merge has used the disk, and may block to leave it to clients."""
RecordMove = tuple[IndexEntry, RecordLocation]
"""The new entry and the old location."""


_LISTED_MAX: Final = 1_024  # sparse segments that one listing considers
_SURVEYED_MAX: Final = 64  # segment files that one step of a survey opens
_DEAD_DIVISOR: Final = 200  # a smaller share of dead space is not worth reading the counts of every segment
_RESERVE_DIVISOR: Final = 8  # this fraction of the disk's reserve is left for the database and the index
_PORTION_BYTES: Final = 8 * MIB  # copied between two rests
_PORTION_S: Final = 0.2  # or for this long, because each record may cost a seek


class SegmentMaintenance:
    """Maintains one device. Not thread-safe."""

    def __init__(self, device: DeviceFiles, index: Index, rest: Rest = do_nothing) -> None:
        self._device = device
        self._rest = rest
        self._index = index
        self._trimming = SegmentTrimming(device, index)
        self._journal = WhileUnchanged[None](device.clock)
        self._pending = WhileUnchanged[list[int]](device.clock)
        self._listed = 0  # the id from which sparse segments are listed next
        self._idle_at = (0, 0)  # the version of the index in which the last listing found no work
        self._was_space_low = False  # at the last listing
        self._damaged: set[int] = set()  # never merged, so that their data can still be recovered by hand
        self._empty: list[int] = []  # found by the last listing: to be deleted
        self._groups: list[list[int]] = []  # found by the last listing: to be merged, one group per step
        self._steps_left = 0  # until the next listing

    def step(self) -> int:
        """Run one step; the bytes it freed. 0 while another process maintains the device. Raises StoreError."""
        try:
            lock = os.open(self._device.files / "upkeep", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                return self._step() if system_calls.try_lock_file(lock) else 0
            finally:
                os.close(lock)
        except OSError as error:
            raise system_calls.store_error(error, "maintaining segments") from error

    def _step(self) -> int:
        index = self._index
        trimmed = self._trimming.step()
        with suppress(Full):  # deleting empty segments frees the space
            self._finish_abandoned()
            self._survey()
            index.extend_digests()
            index.count_space()
        self._steps_left -= 1
        policy = self._policy()
        freed = self._unlink_empty() or self._merge_next(policy) if self._steps_left > 0 else 0
        has_changed = self._idle_at != index.versions() or self._was_space_low != policy.is_space_low
        if not freed and (self._listed or has_changed):
            self._list_work(policy)
            freed = self._unlink_empty() or self._merge_next(policy)
        if freed:
            release_freed_space(self._device)
        with suppress(Full):  # the next step tries again; the journal and the pending segments cover the changes
            index.checkpoint()
        return trimmed + freed

    def _finish_abandoned(self) -> None:
        """Finish the deletions, merges and segments of processes that have died."""
        device, index = self._device, self._index
        self._journal.get(device.files / "journal", lambda: deletion.finish_abandoned(device, index))
        for segment_id in self._pending.get(device.pending, device.pending_ids):
            finish_merge(device, index, segment_id)
            self._settle(segment_id)

    def _settle(self, segment_id: int) -> None:
        if segment_id not in self._damaged and not self._index.count(segment_id).is_sealed:
            found = replay.settle_segment(self._device, self._index, segment_id)
            if found is not None and not self._index.count(segment_id).is_sealed:  # its first page is damaged
                self._damaged.add(segment_id)

    def _survey(self) -> None:
        """Continue to compare the directory with the index, after an upgrade or a power failure."""
        if (first := self._index.survey_position()) is None:
            return
        present = self._device.segment_ids()
        if not first and not all(map(self._device.has_segment, self._index.live_segments().difference(present))):
            self._index.is_suspect = True
        unknown = (key for key in present if key >= first and not self._index.count(key).is_sealed)
        for segment_id in islice(unknown, _SURVEYED_MAX):
            self._settle(segment_id)
        self._index.set_survey_position(next(unknown, None))

    def _policy(self) -> MergePolicy:
        """A merge may use most of the reserve: on a full disk without holes, nothing else frees space. On btrfs
        its gain is only suspected, so until the disk is full it leaves half of the free space to uploads."""
        device = self._device
        room = disk_space.free_bytes(device.files) - device.reserve_bytes // _RESERVE_DIVISOR
        if device.is_btrfs() and (free := device.free_bytes()) >= CHUNK_BYTES_MAX:
            room = free // 2
        return MergePolicy(device.segment_bytes_max, room, device.is_space_low(), device.is_btrfs())

    def _list_work(self, policy: MergePolicy) -> None:
        """Find work for many steps. When space is low, segments that are more than half live are considered too."""
        self._idle_at = self._index.versions()
        self._was_space_low = policy.is_space_low
        totals, space = self._index.totals_and_space()
        if policy.is_space_low and space is not None and space.dead * _DEAD_DIVISOR > totals.bytes_allocated:
            counts = self._index.wasteful_segments(self._listed, _LISTED_MAX)
        else:
            counts = self._index.sparse_segments(self._listed, _LISTED_MAX)
        self._listed = max(counts) if len(counts) == _LISTED_MAX else 0
        counts = {key: live for key, live in counts.items() if key not in self._damaged}
        self._empty = [key for key, live in counts.items() if not live.blobs]
        self._groups = policy.groups(counts)
        self._steps_left = SURVEY_STEPS

    def _head(self, segment_id: int) -> SegmentHead | None:
        with suppress(FileNotFoundError), self._device.open_for_update(segment_id) as fd:
            if (head := segments.find_head(self._device, fd, segment_id)) is not None:
                return head
        self._damaged.add(segment_id)
        return None

    def _unlink_empty(self) -> int:
        """Delete sealed segments without live records. Open readers keep their descriptors."""
        empty, self._empty = self._empty[:UNLINK_SEGMENTS_MAX], self._empty[UNLINK_SEGMENTS_MAX:]
        sizes = {}
        for segment_id in empty:
            try:
                with self._device.open_for_update(segment_id) as fd:
                    if system_calls.try_lock_byte(fd, MERGE_LOCK_BYTE) and self._is_dead(fd, segment_id):
                        sizes[segment_id] = max(1, system_calls.allocated_bytes(fd))
            except FileNotFoundError:
                sizes[segment_id] = 0
            except OSError:
                self._damaged.add(segment_id)  # it must not block the other segments
                self._idle_at = (0, 0)
                raise
        if sizes:
            with suppress(Full):  # deleting the segments frees the space
                self._index.checkpoint()
            self._device.delete_segments(sizes)
            self._index.forget_segments(sizes)
        return sum(sizes.values())

    def _is_dead(self, fd: int, segment_id: int) -> bool:
        """Whether every record is marked dead. The segment decides, not the index: deleting cannot be undone."""
        head = self._head(segment_id)
        if head is None or (end := read_end(fd, head)) is None:
            return False
        contents = segments.sealed_contents(fd, head, end)
        if contents.live and self._awaits_commit(head, contents.live[0]):
            return False
        _require_indexed(self._device, self._index, head, contents)
        if contents.has_bad_sector:
            self._damaged.add(segment_id)
        return not contents.live and not contents.has_bad_sector

    def _awaits_commit(self, source: SegmentHead, found: tuple[int, RecordHead]) -> bool:
        """Whether an unfinished merge has switched a live record to its copy. The commit deletes the source. Until
        then, a rebuild would drop the copy and need the source."""
        place = self._index.get(found[1].name.blob_id)
        if place is None:
            return False
        with suppress(FileNotFoundError), open(segments.open_segment(self._device, place.segment_id), "rb") as file:
            copy = segments.find_head(self._device, file.fileno(), place.segment_id)
            return copy is not None and source.segment_id in copy.replaces
        return False

    def _merge_next(self, policy: MergePolicy) -> int:
        """Merge the next group of segments; the bytes freed."""
        while self._groups:
            counts = {key: live for key in self._groups.pop() if (live := self._index.count(key)).blobs}
            if not policy.is_worthwhile(counts.values()):
                continue
            size = sum(live.bytes_taken for live in counts.values())
            taken = sum(live.bytes_allocated for live in counts.values())
            try:
                chosen = [head for head in map(self._head, counts) if head is not None]
                rest = do_nothing if policy.is_space_low else self._rest
                merged = bool(chosen) and merge(self._device, self._index, chosen, rest)
            except DamagedSource as error:
                self._damaged.add(error.segment_id)
                self._idle_at = (0, 0)
                return 0
            if merged:
                return max(1, taken - size)
            self._idle_at = (0, 0)
        return 0


# Merging: the live records of sparse segments are copied into one new segment that replaces them.


class DamagedSource(Corrupt):
    """A segment cannot be merged, because a live record in it cannot be read."""

    def __init__(self, segment_id: int, reason: str) -> None:
        self.segment_id = segment_id
        super().__init__(f"segment {segment_id:016x}: {reason}")


def merge(device: DeviceFiles, index: Index, sources: list[SegmentHead], rest: Rest = do_nothing) -> bool:
    """Replace sealed segments by one with their live records. False while a deletion runs in one of them.

    Raises DamagedSource, Full, Unavailable, OSError. Nothing has changed then, or the next step finishes the merge.
    """
    fds: dict[int, int] = {}
    try:
        for source in sources:
            fds[source.segment_id] = os.open(device.path(source.segment_id), os.O_RDWR | os.O_CLOEXEC)
            if not system_calls.try_lock_byte(fds[source.segment_id], MERGE_LOCK_BYTE):
                return False
        deletion.finish_abandoned(device, index)  # a record that is partly deleted would look damaged
        copy = OpenSegment(device, tuple(source.segment_id for source in sources), device_files.MERGING_SUFFIX)
        try:
            moves = _copy(device, index, sources, fds, copy, rest)
            system_calls.try_lock_byte(copy.fd, MERGE_LOCK_BYTE)
            index.move(moves)
        except BaseException:
            copy.discard()
            raise
        try:
            commit_merge(device, index, copy.fd, copy.head)
        finally:
            copy.close()
        for _, old in moves:
            if system_calls.try_lock_byte(fds[old.segment_id], old.offset):
                deletion.punch_payload(fds[old.segment_id], old)
        return True
    finally:
        for fd in fds.values():
            os.close(fd)


def _copy(
    device: DeviceFiles,
    index: Index,
    sources: list[SegmentHead],
    fds: dict[int, int],
    copy: OpenSegment,
    rest: Rest = do_nothing,
) -> list[RecordMove]:
    """Copy every live record of the sources. The copy is then sealed durably, and still locked."""
    moves: list[RecordMove] = []
    copy.batch = 1
    portion_start = copy.end
    begun_s = device.clock()
    for source in sources:
        fd = fds[source.segment_id]
        before = len(moves)
        contents = segments.sealed_contents(fd, source, read_end(fd, source) or os.fstat(fd).st_size)
        index.remove(id_and_location(source, found) for found in contents.dead)  # their deletion was interrupted
        _require_indexed(device, index, source, contents)
        if contents.has_bad_sector:
            raise DamagedSource(source.segment_id, "it has an unreadable sector")
        for found in contents.live:
            moves.append(_copy_record(copy, fd, *found, source))
            if copy.end - portion_start >= _PORTION_BYTES or device.clock() - begun_s >= _PORTION_S:
                copy.sync()  # otherwise clients would wait behind all of the copy at its end
                rest(device.clock() - begun_s)
                portion_start = copy.end
                begun_s = device.clock()
        if len(moves) - before != index.count(source.segment_id).blobs:
            raise DamagedSource(source.segment_id, "records that are in the index cannot be found")
    seal_file(device, copy.fd, copy.head, copy.end, [encode_row(entry) for entry, _ in moves])
    return moves


def _require_indexed(device: DeviceFiles, index: Index, head: SegmentHead, contents: SegmentContents) -> None:
    """Raises Corrupt, and requests a rebuild, when the index lacks a live record of a locked segment. A deletion marks
    the record dead first, so only a damaged or outdated index can."""
    if not all(is_indexed(index, head, found) for found in contents.live):
        reason = index_check.distrust_contents(device, head.segment_id)
        mark_damaged(device, reason)
        raise Corrupt(f"the index of {device.root} is damaged and is being rebuilt ({reason})")


def _copy_record(copy: OpenSegment, fd: int, offset: int, head: RecordHead, source: SegmentHead) -> RecordMove:
    try:
        page, data = os.pread(fd, PAGE, offset), os.pread(fd, head.length, offset + PAGE)
    except OSError as error:
        bad_sectors.confirm(error, fd)
        raise DamagedSource(source.segment_id, f"the record at {offset} is unreadable") from error
    table = segment_format.decode_table(head, page)
    if table is None or len(data) < head.length or segment_format.damaged_block(table, 0, memoryview(data)) is not None:
        segments.expire_verifications(fd)
        raise DamagedSource(source.segment_id, f"the record at {offset} is damaged")
    copy.reserve(head.size)
    new_head = RecordHead(head.name, head.length, copy.batch, False, head.table_digest)
    start = copy.end
    new_place = RecordLocation(copy.head.segment_id, start, head.length)
    new_page = head_page(segment_format.encode_record_head(copy.head, start, new_head), table)
    copy.append_records([[new_page, data, padding(head.length)]])
    return IndexEntry(head.name, new_place), RecordLocation(source.segment_id, offset, head.length)


def finish_merge(device: DeviceFiles, index: Index, segment_id: int) -> bool:
    """Finish a merge whose process has died if the index was switched already, otherwise undo it.

    The count of its blobs decides: the index is switched in one transaction, and nothing is deleted in the merged
    segment before its commit. False while the merge is still running.
    """
    path = device.path(segment_id, device_files.MERGING_SUFFIX)
    try:
        fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    except FileNotFoundError:
        return True
    try:
        if not (system_calls.try_lock_file(fd) or device.is_exclusive):
            return False
        head = segments.find_head(device, fd, segment_id)
        if head is not None and index.count(segment_id).blobs:
            commit_merge(device, index, fd, head)
        elif os.path.exists(path):
            os.unlink(path)
            device.remove_pending(segment_id)
    finally:
        os.close(fd)
    return True


def commit_merge(device: DeviceFiles, index: Index, fd: int, head: SegmentHead) -> None:
    """Make the switch of the index durable, give a merged segment its final name, then delete its sources.

    The caller has locked the segment and made its bytes durable. After the renaming, a rebuild ignores the sources.
    """
    index.checkpoint()
    os.rename(device.path(head.segment_id, device_files.MERGING_SUFFIX), device.path(head.segment_id))
    replay.drop_replaced(device, index, head)
    if (end := read_end(fd, head)) is not None:
        index.set_sealed({head.segment_id: SegmentSize(end, system_calls.allocated_bytes(fd))})
