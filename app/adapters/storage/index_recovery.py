"""Brings the index of a locked device up to date: by replaying recent changes if possible, otherwise by a rebuild.

Every unclean close is treated as a power failure, because a disk that is reconnected or a file system that shuts down
also loses unsynced pages. The cost of a replay does not depend on how much the device stores.

Manual: docs/internals/device-index.md.
"""

import mmap
import os
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Final

from app.adapters.storage import (
    bad_sectors,
    compaction,
    deletion,
    device_state,
    index_check,
    index_location,
    index_rebuild,
    replay,
)
from app.adapters.storage.device_files import CREATING_SUFFIX, MERGING_SUFFIX, DeviceFiles
from app.adapters.storage.device_state import CLOSED, INDEXING, INTERRUPTED, OPEN, UNVERIFIED, DeviceState, write_state
from app.adapters.storage.index import Index
from app.adapters.storage.index_check import IndexSummary
from app.adapters.storage.index_layers import FILES, InvalidIndex
from app.adapters.storage.index_rebuild import Progress
from app.adapters.storage.index_walk import RECENT_FILE, SAVED_FILE, has_recent
from app.adapters.storage.journal import locked_journal
from app.adapters.storage.segments import Damage, SegmentContents
from app.core.errors import Corrupt, Full
from app.core.limits import RESCAN_FINDINGS_MAX
from app.runtime.durable_files import sync_directory
from app.runtime.presence import exists, is_dir, is_file, is_symlink, matching

_LMDB_HEAD_BYTES: Final = 2 * mmap.PAGESIZE  # the rest is read through memory, and verified by `walk_index`


@dataclass(slots=True)
class RecoveryReport:
    """The result of a recovery. `rebuilt`: the index was. `index_damage`: why, if it was damaged.

    `sealed`: segments whose writer had died. `torn`: incomplete records of their last batches, which were never
    acknowledged. `damage`: unreadable ranges, at most RESCAN_FINDINGS_MAX.
    """

    rebuilt: bool = False
    index_damage: str = ""
    sealed: int = 0
    torn: int = 0
    damage: list[Damage] = field(default_factory=list)

    def add(self, contents: SegmentContents) -> None:
        """Add the findings of one segment."""
        self.torn += len(contents.torn)
        self.damage += contents.damage[: RESCAN_FINDINGS_MAX - len(self.damage)]


class IndexRecovery:
    """One recovery. It may be killed or lose power at any point."""

    def __init__(self, device: DeviceFiles, device_id: str, progress: Progress) -> None:
        self._device = device
        self._device_id = device_id
        self._progress = progress
        self._report = RecoveryReport()
        self._has_all_writes = False  # the index was closed cleanly

    def run(self) -> RecoveryReport:
        """Raises StoreError, OSError, and the exceptions of `progress`."""
        self._remove_unreadable_files()
        device, state = self._device, device_state.read_state(self._device)
        index_location.place_locks(device, self._device_id)
        if state.is_released and exists(device.files / "journal"):
            device.renew_contents_salt()  # after a rollback: that release did not record deletions in the tables
        try:
            is_recovered = exists(device.index / SAVED_FILE) and self._reuse(state)
        except (Corrupt, InvalidIndex) as error:
            is_recovered, self._report.index_damage = False, str(error)
        if not is_recovered:
            self._discard_index()
            self._rebuild()
        index_location.reserve_spare(device)
        with closing(Index(device)) as index:
            index.sync()
        device_state.mark_closed(device)
        return self._report

    def _remove_unreadable_files(self) -> None:
        """Their bad sectors would fail every recovery. It copes with a missing file, at worst by a rebuild."""
        device = self._device
        for path in (device.files / "state", device.files / "journal", *matching(device.index)):
            if is_symlink(path) or not is_file(path):
                continue
            is_large = path.name in FILES and path.stat().st_size > device.small_index_bytes
            if bad_sectors.is_unreadable(device, path, _LMDB_HEAD_BYTES if is_large else path.stat().st_size):
                path.unlink()

    def _reuse(self, state: DeviceState) -> bool:
        """False if the index must be rebuilt. Raises Corrupt or InvalidIndex if it is damaged."""
        if state.word == INDEXING and not index_check.unchecked_crash(self._device):
            self._rebuild()
        elif state.word in (OPEN, CLOSED, INTERRUPTED, UNVERIFIED):
            self._update(state)
        elif state.word == device_state.RELEASED_CLEAN:
            self._adopt()
        else:
            self._report.index_damage = state.damage
            return False
        return True

    def _update(self, state: DeviceState) -> None:
        device = self._device
        is_unchanged = state == (CLOSED, device_state.stamp(device)) if state.word == CLOSED else False
        if state.word == CLOSED and not is_unchanged and device_state.is_small(device):
            raise Corrupt("it or the segments changed while the device was closed")
        is_current = is_unchanged and has_recent(str(device.index))
        is_trusted = is_unchanged or (state.word in (OPEN, INTERRUPTED) and not device_state.is_small(device))
        self._has_all_writes = is_current
        if not is_dir(device.pending):
            raise Corrupt("the list of pending segments is missing")
        write_state(device, OPEN if is_trusted else UNVERIFIED)
        if not is_current:
            index_location.discard_recent(device)
        must_verify = not is_trusted or index_check.unchecked_crash(device)
        summary = index_check.walk_index(device, self._progress) if must_verify else None
        with closing(Index(device)) as index:
            with locked_journal(device) as journal:
                if not index.is_complete or not index.belongs_to(journal):
                    raise Corrupt("it does not match the journal of the device")
                if journal.has_overflowed and not is_current:
                    raise Corrupt("it lacks deletions that were made while the disk was full")
                index.restart_trimming_after_rollback()
                if journal.is_unfinished or not is_current:
                    deletion.finish_deletions(device, index, journal)
            self._replay(index, summary)
            if summary is None and not is_current:  # a repair of the file system may have removed files
                index.set_survey_position(0)

    def _adopt(self) -> None:
        """Take over the index that 0.3.0 or earlier closed cleanly. It has every write, so nothing is replayed."""
        device = self._device
        (device.index / RECENT_FILE).unlink(missing_ok=True)
        self._list_temporary_files()
        must_verify = device_state.is_small(device) or index_check.unchecked_crash(device)
        summary = index_check.walk_index(device, self._progress) if must_verify else None
        with closing(Index(device)) as index:
            if not index.is_complete:
                raise Corrupt("it is incomplete")
            digest = index.released_digest() if summary is None else summary.digest
            index.sync()
            index.adopt(index_check.walk_index(device, self._progress).digest if digest is None else digest)
            with locked_journal(device) as journal:
                index.checkpoint_with(journal)
            sync_directory(device.index)
            sync_directory(device.files)
            write_state(device, OPEN)
            self._has_all_writes = True
            self._replay(index, summary)
            index.extend_digests()

    def _discard_index(self) -> None:
        device = self._device
        self._has_all_writes = False
        device_state.mark_damaged(device, self._report.index_damage)
        index_location.empty_directory(device.index)
        index_location.place_locks(device, self._device_id)
        index_check.note_checked(device, index_check.unchecked_crash(device))
        self._list_temporary_files()
        with locked_journal(device) as journal:
            deletion.finish_deletions(device, None, journal)
        sync_directory(device.files)
        write_state(device, INDEXING)

    def _rebuild(self) -> None:
        self._report.rebuilt = True
        (self._device.index / RECENT_FILE).unlink(missing_ok=True)
        with closing(Index(self._device)) as index:
            index_rebuild.rebuild(self._device, index, self._progress, self._report.add)
            self._replay(index, None)

    def _list_temporary_files(self) -> None:
        device = self._device
        device.pending.mkdir(mode=0o700, exist_ok=True)
        for segment_id in (*device.segment_ids(CREATING_SUFFIX), *device.segment_ids(MERGING_SUFFIX)):
            device.add_pending(segment_id)

    def _replay(self, index: Index, summary: IndexSummary | None) -> None:
        """Settle the pending segments, or all of them if the whole index was verified."""
        device = self._device
        if summary is not None:
            self._list_temporary_files()
        pending = device.pending_ids()
        for segment_id in pending:
            with suppress(FileNotFoundError):
                os.unlink(device.path(segment_id, CREATING_SUFFIX))
            with suppress(Full):  # readers find both the copy and the sources
                compaction.finish_merge(device, index, segment_id)
            if not device.has_segment(segment_id):
                with suppress(Full):  # maintenance later removes the row of an empty segment
                    index.forget_segments([segment_id])
                device.remove_pending(segment_id)
        for segment_id in pending if summary is None else device.segment_ids():
            if summary is not None:
                self._progress("verifying the index: reading segments")
            self._settle(index, segment_id)
        if summary is not None:
            index_check.compare_with_segments(device, index, summary, self._progress)

    def _settle(self, index: Index, segment_id: int) -> None:
        try:
            contents = replay.settle_segment(self._device, index, segment_id)
        except Full:
            if not self._has_all_writes:
                raise
            return  # maintenance seals the segment later
        if contents is not None:
            self._report.add(contents)
            self._report.sealed += 1
