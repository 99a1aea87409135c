"""Keeps deleted blobs and tier objects that a backup or a read in progress needs.

The hold of a backup is a note that is written before the snapshot is opened. So every gateway obeys it, and a database
restored from that snapshot has it too. Everything here raises StoreError. Manual: docs/reference/garbage-collection.md.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

import gevent
from gevent.event import Event

from app.core import limits
from app.core.backup_holds import (
    BLOB_QUEUE,
    HELD_MS,
    HOLD_NOTE,
    NUMBERS_PER_MS,
    RUNNING_NOTE,
    TOTALS_NOTE,
    Hold,
    gap_around,
    holder_of,
)
from app.core.errors import Conflict, StoreError
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.model import BlobId, Task, id_time_ms, iso_time
from app.core.partitions import created_ms_of
from app.core.placement.cluster_map import blob_id_time_ms
from app.core.read_holds import NO_READ_MS, READ_NUMBERS, split_ids
from app.core.s3.tiers import OBJECT_QUEUE
from app.core.trusted_date import TrustedDate
from app.ports.metadata import MetadataStore
from app.ports.storage import ChunkStore, ReadTracker
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.background.read_holds import ReadHolds, recorded_reads
from app.services.background.shared_reads import gateway_reads, global_hold_ms
from app.services.background.silence import SilenceTimer
from app.services.context import ClockAndIds
from app.services.lookups import has_note, notes_below, read_note
from app.services.placement.former_disk import GrownChunkStore, placed_store
from app.services.placement.fragments import member_devices
from app.services.placement.store import ClusterChunkStore, stats_of_devices

_RELEASED: Final = "/released"  # follows the name of a hold's note: it no longer keeps blobs
_ALIVE: Final = "/alive"  # likewise: a counter that a running backup increases
_QUEUED_BLOBS_MAX: Final = 32_768  # in RUNNING_NOTE: 512 KiB; further ones are held
_ALIVE_SECONDS: Final = 15
_EXPIRY_MS: Final = 120_000  # of a running backup whose counter stays the same
_WARNING_NOTE: Final = "backup/hold-warning"
_BROKEN: Final = "data that this backup needs was released while it ran; see `zapfs admin gc status`"
_CHANCE_MS: Final = 3_600_000  # of running time, for a backup that is overdue after a suspend or a confirmed downtime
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
    notes = notes_below(store, HOLD_NOTE)
    return [
        Hold.decode(int(name), notes[name])._replace(blobs_released=name + _RELEASED in notes)
        for name in sorted(filter(str.isdecimal, notes), key=int)
    ]


def held_data(store: MetadataStore) -> HeldData:
    """The cost does not depend on the amount of held data."""
    totals = _totals(store)
    stored = {number: size for (number, queue), size in totals.items() if queue == BLOB_QUEUE}
    holds = [
        DataHold(
            HoldReason.RUNNING_BACKUP if hold.is_running else HoldReason.RETAINED_BACKUP,
            hold.destination,
            stored[hold.number],
            hold.created_ms,
        )
        for hold in (read_holds(store) if stored else ())
        if hold.keeps_blobs and hold.number in stored
    ]
    for read in recorded_reads(store).values():
        holds.append(DataHold(HoldReason.READ, read.node or "this server", stored.get(read.number, 0), read.since_ms))
    return HeldData(
        stored_bytes=sum(size for number, size in stored.items() if number >= READ_NUMBERS),
        tiered_bytes=sum(totals.values()) - sum(stored.values()),
        warning=_warning(store),
        holds=sorted([*holds, *_holds_of_older_gateways(store)], key=lambda hold: hold.since_ms),
    )


def _holds_of_older_gateways(store: MetadataStore) -> list[DataHold]:
    """While an older gateway is running, the oldest read of every gateway keeps all data that was deleted since."""
    gateways = gateway_reads(store)
    since_ms = max((gateway.published_ms for gateway in gateways.values()), default=0) - limits.SHARED_READS_DEAD_MS
    running = {node: gateway for node, gateway in gateways.items() if gateway.published_ms > since_ms}
    older = [node for node, gateway in running.items() if not gateway.answers]
    return [
        DataHold(HoldReason.OLDER_GATEWAY, older[0] if gateway.answers else node, 0, gateway.oldest_ms)
        for node, gateway in running.items()
        if older and gateway.oldest_ms < NO_READ_MS
    ]


def was_released(store: MetadataStore, destination: str, created_ms: int, *, needs_blobs: bool) -> bool:
    """Whether the hold of the newest backup at a destination has ended early."""
    is_affected = f" at {destination} " in _warning(store) or (needs_blobs and bool(created_ms))
    return is_affected and not any(one.created_ms == created_ms and not one.blobs_released for one in read_holds(store))


def hold_tier_object(store: MetadataStore, queue: str, task: Task, size: int, now_ms: int) -> bool:
    """Postpone a due deletion at a tier if a backup may need the object. Returns whether it was postponed."""
    tolerance_ms = limits.CLOCK_SKEW_SECONDS_MAX * 1000
    holds = [hold._replace(gap=None) for hold in read_holds(store)]  # a gap says nothing about the ids of tier objects
    if number := holder_of(holds, task.due_ms, created_ms_of(task.task_id), now_ms, tolerance_ms):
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
        number = max([READ_NUMBERS, sources.now_ms() * NUMBERS_PER_MS, *(each.number + 1 for each in earlier)])
        number += int.from_bytes(sources.new_id()[-4:]) % NUMBERS_PER_MS
        self._hold = hold._replace(number=number, is_running=True)
        self._latest_ms = max(each.created_ms for each in (hold, *earlier))
        self._earlier_warning = _warning(store)

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Encloses the snapshot and the verification, but not the commit, which may take effect although it fails."""
        store = self._store
        queued: list[BlobId] = []
        with suppress(StoreError):  # as with an earlier schema; the hold then covers these blobs too
            queued = store.blobs_due(HELD_MS - 1, _QUEUED_BLOBS_MAX)
        try:
            store.note_put(_running_note_of(self._hold), b"".join(queued))
            self._save()
            with self._showing_life():
                yield
            self._require_unbroken()
            self._hold = self._hold._replace(is_running=False)
            self._save()
            self._require_kept()  # after saving: see HoldKeeper._expire
            _end_running(store, self._hold)
        except BaseException:
            with suppress(StoreError):  # it expires, or the next backup ends it
                _drop(store, self._hold)
            raise

    @contextmanager
    def _showing_life(self) -> Iterator[None]:
        done = Event()

        def renew() -> None:
            renewals = 0
            while not done.wait(_ALIVE_SECONDS):
                renewals += 1
                with warn_on_error("backup hold not renewed", StoreError):
                    self._store.note_put(_note_of(self._hold) + _ALIVE, b"%d" % renewals)

        renewing = gevent.spawn(renew)
        try:
            yield
        finally:
            done.set()
            renewing.join()

    def set_date(self, created_ms: int) -> None:
        """Just before the snapshot is opened. The date ties the hold to its manifest, also in a restored database."""
        self._require_unbroken()
        self._hold = self._hold._replace(created_ms=created_ms)
        self._latest_ms = max(self._latest_ms, created_ms)
        self._save()

    def snapshot_opened(self, blob_ids: Iterable[BlobId]) -> None:
        """Stop holding data that is written from now on. `blob_ids`: those of all chunks in the snapshot."""
        now_ms = self._now_ms()
        gap = gap_around(map(blob_written_ms, blob_ids), now_ms + limits.CLOCK_SKEW_SECONDS_MAX * 1000)
        self._require_unbroken()
        self._hold = self._hold._replace(gap=gap, opened_ms=now_ms if now_ms >= self._latest_ms else 0)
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
        if not has_note(self._store, _note_of(self._hold)):
            raise Conflict(_BROKEN)

    def _require_kept(self) -> None:
        """The hold has not expired, and no older gateway has ended it for lack of space."""
        is_released = has_note(self._store, _note_of(self._hold) + _RELEASED)
        if is_released or not has_note(self._store, _running_note_of(self._hold)):
            raise Conflict(_BROKEN)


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
        self._reads = ReadHolds(store, reads)
        self._is_releasing = False
        self._grace_ms = grace_ms
        self._tolerance_ms = grace_ms + limits.SHARED_READS_LAG_MS  # for differences between clocks
        self._warn = warn
        self._silences = SilenceTimer[Hold]()
        self._overdue_since: dict[Hold, int] = {}  # uptime in ms

    def due_ms(self, hurry: bool) -> int:
        """Blobs that are queued for this time or earlier may be passed to `unheld`. Call it at the start of each run.

        A blob released at time T is queued for T + grace. Only the reads of older gateways rely on that time;
        READ_TRACKER_LAG_MS covers the delay of their publication.
        """
        now_ms = self._now_ms()
        released_before = min(global_hold_ms(self._store, now_ms), now_ms) - limits.READ_TRACKER_LAG_MS
        due_ms = min(now_ms + (self._grace_ms if hurry else 0), released_before + self._grace_ms)
        return due_ms if self._reads.prepare(due_ms) else -HELD_MS

    def unheld(self, due: Sequence[BlobId]) -> list[BlobId]:
        """Postpone the due blobs that a backup or a read may need, and return the others.

        Backups come first, because none can hold a blob after a read has. Their holds are read after the queue, so a
        hold that is not seen belongs to a snapshot without these blobs."""
        return self._postpone(self._reads.holders(self._postpone(self._backup_holders(due))))

    def _backup_holders(self, due: Sequence[BlobId]) -> dict[int, list[BlobId]]:
        """The blobs by the number of the newest backup hold that may need them, 0 for none."""
        if not (holds := [hold for hold in read_holds(self._store) if hold.keeps_blobs]):
            return {0: list(due)}
        queued_before = {
            hold.number: set(due).intersection(read_note(self._store, _running_note_of(hold), split_ids, ()))
            for hold in holds
            if hold.is_running
        }
        by_hold, now_ms = defaultdict[int, list[BlobId]](list), self._now_ms()
        for blob_id, due_ms in self._store.blobs_queued(due).items():
            earlier = [hold for hold in holds if blob_id not in queued_before.get(hold.number, ())]
            by_hold[holder_of(earlier, due_ms, blob_written_ms(blob_id), now_ms, self._tolerance_ms)].append(blob_id)
        return by_hold

    def _postpone(self, by_hold: Mapping[int, list[BlobId]]) -> list[BlobId]:
        """Move blobs out of the due part of the queue. Returns those under the number 0, which stay."""
        for number, blob_ids in by_hold.items():
            if number:
                sizes = (footprint.stored_bytes for footprint in self._chunks.footprints(blob_ids))
                self._store.deletions_hold(BLOB_QUEUE, number, dict(zip(blob_ids, sizes, strict=True)))
        return by_hold.get(0, [])

    def release_step(self) -> int:
        """Make deletions due again whose hold has ended. Returns how many, 0 when none is left."""
        if not self._is_releasing:
            self._reads.end_finished()
        totals = _totals(self._store)  # first, so that the hold of each total is seen
        holds = {hold.number: hold for hold in read_holds(self._store)} if totals else {}
        reads = recorded_reads(self._store) if totals else {}
        released = sum(
            self._store.deletions_release_step(queue, number, limits.SWEEP_ROWS)
            for number, queue in totals
            if number not in reads and (number not in holds or (queue == BLOB_QUEUE and not holds[number].keeps_blobs))
        )
        self._is_releasing = bool(released)
        return released

    def end_for_space(self) -> None:
        """End the oldest hold that occupies space if a device is almost full, except those of running backups."""
        numbers = {number for number, queue in _totals(self._store) if queue == BLOB_QUEUE and number >= READ_NUMBERS}
        holds = [hold for hold in read_holds(self._store) if hold.keeps_blobs and hold.number in numbers]
        is_releasing = len(holds) < len(numbers)  # that may free enough
        holds = [hold for hold in holds if not hold.is_running]
        if holds and not is_releasing and _is_space_low(self._chunks):
            self._announce(holds[0], f"a device has less than {_FREE_PERCENT_MIN} % free space")
            _release_blobs(self._store, holds[0])

    def end_overdue(self, uptime_ms: int, date: TrustedDate) -> None:
        """End the holds that this process has seen overdue for long enough that a backup could have replaced them,
        and those of backups whose process has died."""
        holds = read_holds(self._store)
        counters = {
            hold: read_note(self._store, _note_of(hold) + _ALIVE, bytes, b"") for hold in holds if hold.is_running
        }
        for hold, silent_ms in self._silences.observe(counters, uptime_ms).items():
            if silent_ms >= _EXPIRY_MS:
                self._expire(hold)
        self._overdue_since = {
            hold: self._overdue_since.get(hold, uptime_ms)
            for hold in holds
            if not hold.is_running
            and date.reached_since(hold.created_ms)
            > (hold.blobs_until_ms if hold.keeps_blobs else hold.tiers_until_ms(holds))
        }
        for hold, since_ms in self._overdue_since.items():
            if uptime_ms - since_ms >= max(_CHANCE_MS, *(2 * each.duration_ms for each in holds)):
                self._announce(hold, "the next backup there is overdue")
                (_release_blobs if hold.keeps_blobs else _drop)(self._store, hold)

    def _expire(self, hold: Hold) -> None:
        """The backup saves its hold and then looks for the note that is removed here. So if it is still alive, either
        it fails, or its change is seen here."""
        _end_running(self._store, hold)
        if hold not in read_holds(self._store):
            return
        if hold.gap is None:  # as in its own snapshot: this database may have been restored from the finished backup
            self._store.note_put(_note_of(hold), hold._replace(is_running=False).encode())
        else:
            _drop(self._store, hold)

    def end_all(self) -> None:
        """End every hold, at an operator's request."""
        for hold in read_holds(self._store):
            self._announce(hold, "an operator released it")
            _drop(self._store, hold)

    def _announce(self, hold: Hold, reason: str) -> None:
        if hold.keeps_blobs if hold.needs_blobs else self._store.has_tasks(OBJECT_QUEUE):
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
    return f"{HOLD_NOTE}{hold.number}"


def _release_blobs(store: MetadataStore, hold: Hold) -> None:
    store.note_put(_note_of(hold) + _RELEASED, b"1")


def _running_note_of(hold: Hold) -> str:
    return f"{RUNNING_NOTE}{hold.number}"


def _end_running(store: MetadataStore, hold: Hold) -> None:
    store.note_put(_running_note_of(hold), None)
    store.note_put(_note_of(hold) + _ALIVE, None)


def _drop(store: MetadataStore, hold: Hold) -> None:
    if not hold.finished_ms:
        _end_running(store, hold)
    store.note_put(_note_of(hold), None)
    if hold.needs_blobs or not hold.finished_ms:
        store.note_put(_note_of(hold) + _RELEASED, None)
