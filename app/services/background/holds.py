"""Keeps deleted blobs and tier objects that a backup refers to but does not contain.

A hold is a note that is written before the snapshot is opened. So every gateway obeys it, and a database restored from
that snapshot has it too. Everything here raises StoreError. Manual: docs/garbage-collection.md.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from app.core import limits
from app.core.backup.holds import BLOB_QUEUE, NUMBERS_PER_MS, TOTALS_NOTE, Hold, holder_of
from app.core.errors import Conflict, StoreError
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.model import BlobId, Task, id_time_ms, iso_time
from app.core.placement.cluster_map import blob_id_time_ms
from app.core.s3.tiers import OBJECT_QUEUE
from app.ports.metadata import MetadataStore
from app.ports.storage import ChunkStore, ReadTracker
from app.services.context import ClockAndIds
from app.services.lookups import has_note, notes_below, read_note
from app.services.placement.former_disk import GrownChunkStore, placed_store
from app.services.placement.fragments import member_devices
from app.services.placement.store import ClusterChunkStore, stats_of_devices

_HOLD_NOTE: Final = "backup/hold/"  # followed by its number
_RELEASED: Final = "/released"  # follows the name of a hold's note: it no longer keeps blobs
_WARNING_NOTE: Final = "backup/hold-warning"
_CHANCE_MS: Final = 3_600_000  # of running time, for a backup that is overdue after a downtime or a clock jump
_FIRST_ID_MS: Final = 1_500_000_000_000  # before the first release
_FREE_PERCENT_MIN: Final = 5  # of each device


class HoldReason(StrEnum):
    """Why deleted data is kept."""

    READ = "read"
    RUNNING_BACKUP = "running_backup"
    RETAINED_BACKUP = "retained_backup"
    OLDER_GATEWAY = "older_gateway"


@dataclass(frozen=True, slots=True)
class DataHold:
    """A hold that keeps deleted data on the devices."""

    reason: HoldReason
    description: str  # the node of a read, or the destination of a backup
    stored_bytes: int  # with redundancy; 0 if the data still counts as live or as awaiting deletion
    since_ms: int  # when the read or the backup began


@dataclass(frozen=True, slots=True)
class HeldData:
    """Deleted data that is kept. `stored_bytes`: for backups, including redundancy. `warning`: why a hold ended early.
    `holds`: those of backups and of reads, oldest first."""

    stored_bytes: int
    tiered_bytes: int
    warning: str
    holds: list[DataHold]

    def conditions(self) -> Iterator[Condition]:
        """Report a hold that ended early, until a later backup is complete."""
        if self.warning:
            yield codes.BACKUP_HOLD_ENDED(self.warning)


def read_holds(store: MetadataStore) -> list[Hold]:
    """The holds in force, oldest first."""
    notes = notes_below(store, _HOLD_NOTE)
    return [
        Hold.decode(int(name), notes[name])._replace(blobs_released=name + _RELEASED in notes)
        for name in sorted(filter(str.isdecimal, notes), key=int)
    ]


def held_data(store: MetadataStore) -> HeldData:
    """The cost does not depend on the amount of held data."""
    totals = _totals(store)
    stored = sum(size for (_, queue), size in totals.items() if queue == BLOB_QUEUE)
    holds = [
        DataHold(
            HoldReason.RETAINED_BACKUP if hold.finished_ms else HoldReason.RUNNING_BACKUP,
            hold.destination,
            totals[hold.number, BLOB_QUEUE],
            hold.created_ms,
        )
        for hold in (read_holds(store) if stored else ())
        if hold.keeps_blobs and (hold.number, BLOB_QUEUE) in totals
    ]
    return HeldData(stored, sum(totals.values()) - stored, _warning(store), holds)


def was_released(store: MetadataStore, destination: str, created_ms: int, *, needs_blobs: bool) -> bool:
    """Whether the hold of the newest backup at a destination has ended early."""
    is_affected = f" at {destination} " in _warning(store) or (needs_blobs and bool(created_ms))
    return is_affected and not any(one.created_ms == created_ms and not one.blobs_released for one in read_holds(store))


def hold_tier_object(store: MetadataStore, queue: str, task: Task, size: int, now_ms: int) -> bool:
    """Postpone a due deletion at a tier if a backup may need the object. Returns whether it was postponed."""
    tolerance_ms = limits.CLOCK_SKEW_SECONDS_MAX * 1000
    if number := holder_of(read_holds(store), task.due_ms, id_time_ms(task.task_id), now_ms, tolerance_ms):
        store.deletions_hold(queue, number, {task.task_id: size})
    return bool(number)


def drop_pruned(store: MetadataStore, place: str, retained_ms: Collection[int]) -> None:
    """End the holds of backups that a locked destination does not have. `retained_ms`: `created_ms` of all it has."""
    for hold in read_holds(store):
        if hold.place == place and hold.created_ms not in retained_ms:
            _drop(store, hold)


class BackupHold:
    """The hold of the backup that is being written."""

    def __init__(self, store: MetadataStore, sources: ClockAndIds, hold: Hold) -> None:
        self._store = store
        self._now_ms = sources.now_ms
        earlier = read_holds(store)
        number = max([sources.now_ms() * NUMBERS_PER_MS, *(each.number + 1 for each in earlier)])
        self._hold = hold._replace(number=number + int.from_bytes(sources.new_id()[-4:]) % NUMBERS_PER_MS)
        self._latest_ms = max(each.created_ms for each in (hold, *earlier))
        self._earlier_warning = _warning(store)

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Encloses the snapshot and the verification, but not the commit, which may take effect although it fails."""
        self._save()
        try:
            yield
            self._require_unbroken()
        except BaseException:
            with suppress(StoreError):  # the next backup ends it
                _drop(self._store, self._hold)
            raise

    def snapshot_opened(self) -> None:
        """Data that is written from now on is not held, unless the clock has gone back."""
        self._require_unbroken()
        if (now_ms := self._now_ms()) >= self._latest_ms:
            self._hold = self._hold._replace(opened_ms=now_ms)
            self._save()

    def finish(self, *, is_complete: bool = True) -> None:
        """After the commit, release the blobs of earlier backups. An incomplete one replaces no complete one."""
        store, has_tiers = self._store, self._store.has_tasks(OBJECT_QUEUE)
        self._require_unbroken()
        self._hold = own = self._hold._replace(finished_ms=self._now_ms(), is_complete=is_complete)
        self._save()
        for hold in (each for each in read_holds(store) if each.place == own.place):
            is_replaced = hold.number < own.number and (is_complete or not hold.is_complete)
            if not has_tiers and (is_replaced or not hold.needs_blobs):
                _drop(store, hold)
            elif is_replaced and hold.keeps_blobs:
                _release_blobs(store, hold)
        if is_complete and self._earlier_warning and _warning(store) == self._earlier_warning:
            store.note_put(_WARNING_NOTE, None)

    def _save(self) -> None:
        self._store.note_put(_note_of(self._hold), self._hold.encode())

    def _require_unbroken(self) -> None:
        """A lack of space is no reason to fail: the backup still saves everything that was not deleted."""
        if not has_note(self._store, _note_of(self._hold)):
            raise Conflict("data that this backup needs was released while it ran; see `zapfs admin gc status`")


class HoldKeeper:
    """Applies and ends holds, in the process that collects garbage."""

    def __init__(
        self,
        store: MetadataStore,
        chunks: ChunkStore,
        reads: ReadTracker,
        now_ms: Callable[[], int],
        grace_ms: int,
        warn: Callable[[str, int, str], object],
    ) -> None:
        self._store = store
        self._chunks = chunks
        self._now_ms = now_ms
        self._reads = reads
        self._grace_ms = grace_ms
        self._tolerance_ms = grace_ms + limits.SHARED_READS_LAG_MS  # for differences between clocks
        self._warn = warn
        self._overdue_since: dict[Hold, int] = {}  # uptime in ms

    def due_ms(self, hurry: bool) -> int:
        """Blobs that were queued for deletion before this time may be deleted now.

        A blob released at time T is queued for T + grace, and a read that began before T may still need it.
        READ_TRACKER_LAG_MS covers the delay of the read tracker, and of a transaction that committed some time after it
        had read the clock.
        """
        now_ms = self._now_ms()
        released_before = min(self._reads.oldest_ms(), now_ms) - limits.READ_TRACKER_LAG_MS
        return min(now_ms + (self._grace_ms if hurry else 0), released_before + self._grace_ms)

    def unheld(self, due: Sequence[BlobId]) -> list[BlobId]:
        """Postpone the due blobs that a backup may need, and return the others. The holds are read after the queue, so
        a hold that is not seen belongs to a snapshot without these blobs."""
        if not (holds := [hold for hold in read_holds(self._store) if hold.keeps_blobs]):
            return list(due)
        by_hold, now_ms = defaultdict[int, list[BlobId]](list), self._now_ms()
        for blob_id, due_ms in self._store.blobs_queued(due).items():
            by_hold[holder_of(holds, due_ms, blob_written_ms(blob_id), now_ms, self._tolerance_ms)].append(blob_id)
        free = by_hold.pop(0, [])
        for number, blob_ids in by_hold.items():
            sizes = (footprint.stored_bytes for footprint in self._chunks.footprints(blob_ids))
            self._store.deletions_hold(BLOB_QUEUE, number, dict(zip(blob_ids, sizes, strict=True)))
        return free

    def release_step(self) -> int:
        """Make deletions due again whose hold has ended. Returns how many, 0 when none is left."""
        totals = _totals(self._store)  # first, so that the hold of each total is seen
        holds = {hold.number: hold for hold in read_holds(self._store)} if totals else {}
        return sum(
            self._store.deletions_release_step(queue, number, limits.SWEEP_ROWS)
            for number, queue in totals
            if number not in holds or (queue == BLOB_QUEUE and not holds[number].keeps_blobs)
        )

    def end_for_space(self) -> None:
        """End the holds that occupy space if a device is almost full."""
        numbers = {number for number, queue in _totals(self._store) if queue == BLOB_QUEUE}
        holds = [hold for hold in read_holds(self._store) if hold.keeps_blobs and hold.number in numbers]
        is_releasing = len(holds) < len(numbers)  # that may free enough
        if holds and not is_releasing and _is_space_low(self._chunks):
            self._announce(holds[0], f"a device has less than {_FREE_PERCENT_MIN} % free space")
            _release_blobs(self._store, holds[0])

    def end_overdue(self, uptime_ms: int) -> None:
        """End the holds that this process has seen overdue for long enough that a backup could have replaced them."""
        holds, now_ms = read_holds(self._store), self._now_ms()
        self._overdue_since = {
            hold: self._overdue_since.get(hold, uptime_ms)
            for hold in holds
            if now_ms > (hold.blobs_until_ms if hold.keeps_blobs else hold.tiers_until_ms(holds))
        }
        for hold, since_ms in self._overdue_since.items():
            if uptime_ms - since_ms >= max(_CHANCE_MS, *(2 * each.duration_ms for each in holds)):
                self._announce(hold, "the next backup there is overdue")
                (_release_blobs if hold.keeps_blobs else _drop)(self._store, hold)

    def end_all(self) -> None:
        """End every hold, at an operator's request."""
        for hold in read_holds(self._store):
            self._announce(hold, "an operator released it")
            _drop(self._store, hold)

    def _announce(self, hold: Hold, reason: str) -> None:
        if hold.keeps_blobs or (not hold.needs_blobs and self._store.has_tasks(OBJECT_QUEUE)):
            text = (
                f"the backup of {iso_time(hold.created_ms)} at {hold.destination} is no longer complete: deleted and "
                f"overwritten data is not held for it, because {reason}"
            )
            self._store.note_put(_WARNING_NOTE, text.encode())
            self._warn("backup hold ended", 1, text)


def blob_written_ms(blob_id: BlobId) -> int:
    """When a blob was written. An id that fits both the placed and the plain form gets the earlier plausible time."""
    times = [id_time_ms(blob_id), *([blob_id_time_ms(blob_id)] if blob_id[15] and not blob_id[14] else [])]
    return min((time_ms for time_ms in times if time_ms >= _FIRST_ID_MS), default=0)


def _is_space_low(chunks: ChunkStore) -> bool:
    """One full device can stop writes although the others have space."""
    if isinstance(chunks, GrownChunkStore | ClusterChunkStore):
        deps = placed_store(chunks).deps
        devices = list(stats_of_devices(deps, member_devices(deps.placement())).values())
    else:
        devices = [chunks.stats()]
    return any(each.bytes_free * 100 < (each.bytes_free + each.bytes_allocated) * _FREE_PERCENT_MIN for each in devices)


def _totals(store: MetadataStore) -> dict[tuple[int, str], int]:
    notes = ((*name.partition("/"), size) for name, size in notes_below(store, TOTALS_NOTE).items())
    return {
        (int(number), queue): int(size) if size.isdigit() else 0
        for number, _, queue, size in notes
        if number.isdecimal() and int(number)  # 0 marks deletions that wait for a device
    }


def _warning(store: MetadataStore) -> str:
    return read_note(store, _WARNING_NOTE, bytes, b"").decode(errors="replace")


def _note_of(hold: Hold) -> str:
    return f"{_HOLD_NOTE}{hold.number}"


def _release_blobs(store: MetadataStore, hold: Hold) -> None:
    store.note_put(_note_of(hold) + _RELEASED, b"1")


def _drop(store: MetadataStore, hold: Hold) -> None:
    store.note_put(_note_of(hold), None)
    if hold.needs_blobs:
        store.note_put(_note_of(hold) + _RELEASED, None)
