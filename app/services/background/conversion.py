"""Converts existing objects to the profile of their storage class, and retires profiles that have no chunks left.

Managers have no database, so a conversion and its progress are in the control state. Its position is a note, from which
any gateway can resume. See docs/internals/cluster.md.
"""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from typing import Final, NamedTuple

from app.core import limits
from app.core.cluster.commands import PutConversion, RetireProfiles
from app.core.errors import Full, StoreError, Unavailable
from app.core.model import BlobId, Bucket, BucketId, Upload, Version
from app.core.placement.capacity import Capacity
from app.core.placement.cluster_map import IN, REBALANCE, STANDARD, Conversion, Placement, profile_number_of
from app.core.placement.upload_reserve import reserve_bytes
from app.ports.metadata import MetadataStore
from app.ports.storage import ChunkStoreStats
from app.runtime.tasks import Throttle
from app.services.background.holds import held_data
from app.services.background.rewrite_guard import WeakerChunk
from app.services.background.rewriting import CompleteChunkRewriter, IncompleteChunk
from app.services.context import CommandSubmitter
from app.services.healing.redundancy import ClusterView
from app.services.leases import Lease
from app.services.lookups import all_buckets, read_note
from app.services.storage.storage_classes import ProfileSelector

_NOTE: Final = "conversion"
_PAGE_ROWS: Final = 256
_ATTEMPTS_MAX: Final = 3  # for one object, which may be replaced or appended to meanwhile
_PASSES_MAX: Final = 8
_STEP_SECONDS: Final = 10.0  # a step ends after this long, even within an object; also the interval of progress reports
_SPACE_CHECK_BYTES: Final = limits.CHUNK_BYTES_MAX  # converted between two checks of the free space
_PROBLEM_CHARS_MAX: Final = 300
_RESCAN_SECONDS: Final = 86_400  # after the database had chunks that no device has
EMPTY_SECONDS: Final = max(limits.ATTEMPT_SECONDS_MAX, limits.HEAL_SWEEP_SECONDS) + 60
"""After this long, every group was compared again, and earlier writes have recorded their chunks or have expired."""


class ConversionDeps(NamedTuple):
    """What both kinds of work need. `monotonic`: seconds. `device_stats`: asks the devices with these numbers."""

    store: MetadataStore
    commands: CommandSubmitter
    view: Callable[[], ClusterView]
    monotonic: Callable[[], float]
    device_stats: Callable[[Sequence[int]], Mapping[int, ChunkStoreStats]]


@dataclass(slots=True)
class _Position:
    """The state of the conversion `number`. A pass handles open uploads first, so one that is completed meanwhile
    is found among the versions. `after`: the cursor, with bytes in hex. `bytes_before`: converted by earlier passes.
    `free_before`: the free bytes of each device before the chunks that await collection were converted."""

    number: int
    passes: int = 1
    bytes_before: int = 0
    converted_bytes: int = 0
    in_uploads: bool = True
    after: list[str | int] = field(default_factory=list)
    checked: int = 0
    failed: int = 0
    problem: str = ""
    free_before: dict[str, int] = field(default_factory=dict)


class _StepEnded(Exception):
    """The time of a step is over. The next one skips the chunks that are already converted."""


class _SpaceIsShort(Exception):
    """The conversion waits for garbage collection, or for more space."""


_Row = tuple[Upload | Version, tuple[bytes, bytes, int | bytes]]


class ProfileConverter:
    """Runs one conversion at a time. Passes repeat until one converts nothing, because renames and running uploads can
    put chunks behind the cursor."""

    def __init__(self, deps: ConversionDeps, rewriter: CompleteChunkRewriter, lease: Lease, throttle: Throttle) -> None:
        self._deps = deps
        self._rewriter = rewriter
        self._lease = lease
        self._throttle = throttle
        self._buckets: Mapping[BucketId, Bucket] = {}
        self._buckets_s = self._reported_s = float("-inf")
        self._attempts = 0
        self._until_s = 0.0
        self._unchecked_bytes = _SPACE_CHECK_BYTES
        self._measured: dict[int, ChunkStoreStats] = {}

    def step(self) -> bool:
        """Handle up to a page of objects; True if more can be done at once. Raises StoreError."""
        view = self._deps.view()
        running = [one for one in view.placement.conversions if not one.finished]
        if not running or view.placement.heal_settings(REBALANCE).paused or not self._lease.hold():
            return False
        job = min(running, key=lambda one: one.number)
        position = read_note(self._deps.store, _NOTE, lambda text: _Position(**json.loads(text)), _Position(0))
        position = position if position.number == job.number else _Position(job.number)
        if down := view.serving - view.up:  # complete chunks must not be replaced by incomplete ones
            self._report(job, position, f"device {min(down)} is down")
            return False
        if _is_lowered(view.placement, job.storage_class):
            self._report(job, position, "too few hosts are in service, so objects would lose redundancy")
            return False
        page = self._page(position)
        if not page:
            return self._end_phase(job, position)
        self._until_s = self._deps.monotonic() + _STEP_SECONDS
        before = replace(position)
        try:
            self._require_headroom(job.storage_class, position)
            has_more = all(self._handle(view.placement, job, position, row) for row in page)
        except _StepEnded:
            has_more = True
        except (_SpaceIsShort, IncompleteChunk, WeakerChunk) as reason:
            self._report(job, position, str(reason))
            return False
        except Full:
            self._report(job, position, "the devices are full")
            raise
        finally:
            if position != before:
                self._save(position)
        self._report(job, position)
        return has_more

    def _end_phase(self, job: Conversion, position: _Position) -> bool:
        total = position.converted_bytes
        if position.in_uploads:
            self._save(replace(position, in_uploads=False, after=[]))
        elif total > position.bytes_before and position.passes < _PASSES_MAX:
            self._save(_Position(job.number, position.passes + 1, total, total, free_before=position.free_before))
        else:
            unsettled = "objects with a former profile kept appearing" if total > position.bytes_before else ""
            self._report(job, position, unsettled, finished=True)
            return False
        return True

    def _page(self, position: _Position) -> list[_Row]:
        store = self._deps.store
        first, second, third = position.after or ("", "", "")
        bucket_id, key = bytes.fromhex(str(first)), bytes.fromhex(str(second))
        if position.in_uploads:
            return next(filter(None, self._upload_pages(bucket_id, key, bytes.fromhex(str(third)))), [])
        after = bucket_id, key, third if isinstance(third, int) else bytes.fromhex(third)
        holders = store.holders_walk(after if position.after else None, _PAGE_ROWS)
        has_new_bucket = any(one.version.bucket_id not in self._buckets for one in holders)
        if has_new_bucket or self._deps.monotonic() - self._buckets_s > _STEP_SECONDS:
            self._load_buckets()
        return [(one.version, one.cursor) for one in holders]

    def _upload_pages(self, bucket_id: BucketId, key: bytes, upload_id: bytes) -> Iterator[list[_Row]]:
        self._load_buckets()
        for each in sorted(one for one in self._buckets if one >= bucket_id):
            after = (key, upload_id) if each == bucket_id else (b"", b"")
            uploads = self._deps.store.uploads_scan(each, *after, None, _PAGE_ROWS)
            yield [(one, (each, one.key, one.upload_id)) for one in uploads]

    def _load_buckets(self) -> None:
        self._buckets = {bucket.bucket_id: bucket for bucket in all_buckets(self._deps.store)}
        self._buckets_s = self._deps.monotonic()

    def _handle(self, placement: Placement, job: Conversion, position: _Position, row: _Row) -> bool:
        """False if the object is to be tried again after a pause. Raises what ends a step."""
        stored, cursor = row
        try:
            self._convert(placement, job.storage_class, stored, partial(self._count, job.storage_class, position))
        except (Full, IncompleteChunk, WeakerChunk):
            raise
        except StoreError as error:
            self._attempts += 1
            if self._attempts < _ATTEMPTS_MAX:  # the page is read again, so a deleted object is no failure
                if isinstance(error, Unavailable):
                    return False
                raise _StepEnded from error
            position.failed += 1
            position.problem = position.problem or str(error)[:_PROBLEM_CHARS_MAX] or type(error).__name__
        self._attempts = 0
        position.checked += 1
        position.after = [each if isinstance(each, int) else each.hex() for each in cursor]
        return True

    def _convert(self, placement: Placement, name: str, stored: Upload | Version, moved: Callable[[int], None]) -> None:
        """Chunks get the profile that a new upload would get, if that or their former profile is of class `name`."""
        bucket = self._buckets.get(stored.bucket_id)
        if bucket is None:
            return
        target = ProfileSelector(lambda: placement).options_for(bucket, stored.attributes.storage_class).profile
        former = {n for n, one in placement.profiles.items() if one.storage_class == name} - {placement.classes[name]}

        def is_misplaced(blob_id: BlobId) -> bool:
            number = profile_number_of(blob_id)
            return number != target and (target == placement.classes[name] or number in former)

        if isinstance(stored, Upload):
            self._rewriter.move_upload(stored, target, is_misplaced, moved)
        elif not stored.delete_marker:
            self._rewriter.move(stored, target, is_misplaced, moved)

    def _count(self, storage_class: str, position: _Position, length: int) -> None:
        position.converted_bytes += length
        self._attempts = 0
        self._throttle.spend(length)
        self._unchecked_bytes += length
        self._require_headroom(storage_class, position)
        if self._deps.monotonic() >= self._until_s:
            raise _StepEnded

    def _require_headroom(self, storage_class: str, position: _Position) -> None:
        """Raise _SpaceIsShort while a device is nearly full and freed chunks await collection. Half of the free space
        may be used, or a conversion could not relieve devices that are nearly full already. Only such a conversion
        may use the reserve for uploads."""
        if position.free_before and self._unchecked_bytes < _SPACE_CHECK_BYTES:
            return
        view = self._deps.view()
        capacity = Capacity(view.placement, view.health)
        fills = capacity.measured(IN)
        stats = self._deps.device_stats(list(fills))  # reports are seconds old, but only they know of shared pools
        free = {str(n): min(self._bytes_free(n, one), fills[n].size - fills[n].used) for n, one in stats.items()}
        is_collected = not self._deps.store.gc_counts(1).blobs_waiting
        position.free_before = free if is_collected else free | position.free_before
        for number in sorted(stats):
            headroom = fills[number].size * (100 - limits.DISK_NEARLY_FULL_PERCENT) // 100
            if free[str(number)] < min(headroom, position.free_before[str(number)] // 2):
                raise _SpaceIsShort(
                    f"device {number} is nearly full; waiting for garbage collection to free old chunks (gc_grace_s)"
                    + (", which are held until the next backup" if held_data(self._deps.store).stored_bytes else "")
                )
        if short := [n for n in sorted(stats) if free[str(n)] < reserve_bytes(fills[n].size) + _SPACE_CHECK_BYTES]:
            now, then = (capacity.projected(view.placement, converted) for converted in ("", storage_class))
            for number in then.keys() & short:
                if then[number].used > (now[number].used if number in now else 0):
                    raise _SpaceIsShort(
                        f"the remaining space of device {number} is reserved for uploads; add disks or delete objects"
                    )
        self._unchecked_bytes = 0

    def _bytes_free(self, number: int, stats: ChunkStoreStats) -> int:
        """A device measures its free space only periodically, so subtract what it has stored since."""
        measured = self._measured.get(number)
        if measured is None or measured.bytes_free != stats.bytes_free:
            measured = self._measured[number] = stats
        return max(0, stats.bytes_free - max(0, stats.bytes_live - measured.bytes_live))

    def _save(self, position: _Position) -> None:
        self._deps.store.note_put(_NOTE, json.dumps(asdict(position)).encode())

    def _report(self, job: Conversion, position: _Position, problem: str = "", *, finished: bool = False) -> None:
        counts = position.checked, position.converted_bytes, position.failed
        now = Conversion(job.storage_class, job.number, finished, *counts, problem or position.problem)
        is_due = finished or now.problem != job.problem or self._deps.monotonic() - self._reported_s >= _STEP_SECONDS
        if is_due and now != job:
            self._deps.commands.submit(partial(PutConversion, conversion=now))
            self._reported_s = self._deps.monotonic()


def _is_lowered(placement: Placement, storage_class: str) -> bool:
    """Whether the default profile has become weaker than a former one. No operator has chosen it for old objects."""
    if not (placement.automatic and storage_class == STANDARD):
        return False
    target = placement.profiles[placement.classes[STANDARD]]
    return any(one.storage_class == STANDARD and one.parity > target.parity for one in placement.profiles_in_use())


class ProfileRetirer:
    """Retires a former profile when neither the devices nor the database have a chunk of it.

    The devices alone prove nothing, because a lost chunk is on none of them. The database alone does not know running
    writes. A retired profile is reinstated as soon as a sweep counts a chunk of it.
    """

    def __init__(self, deps: ConversionDeps) -> None:
        self._deps = deps
        self._due_s: dict[int, float] = {}  # profiles without fragments -> when to look for them in the database
        self._scanned: set[int] = set()
        self._after = b""

    def step(self) -> bool:
        """True while the database is being scanned. Raises StoreError."""
        view, now_s = self._deps.view(), self._deps.monotonic()
        placement = view.placement
        former = placement.profiles.keys() - placement.classes.values()
        counts = {number: chunks_on_devices(view, number) for number in former}
        # After a complete conversion, FirstProfileRetirer reinstates these.
        first = self._deps.commands.cluster.state().roster.former_profiles if complete_conversion(placement) else ()
        self._set_retired({number for number in placement.retired if counts.get(number)} - set(first), retired=False)
        empty = {number for number, count in counts.items() if count == 0} - set(placement.retired)
        self._due_s = {number: self._due_s.get(number, now_s + EMPTY_SECONDS) for number in empty}
        self._scanned &= empty
        if not self._scanned:
            self._scanned, self._after = {number for number in empty if self._due_s[number] <= now_s}, b""
            return bool(self._scanned)
        if page := self._deps.store.chunks_walk(self._after, limits.SWEEP_ROWS):
            found = self._scanned.intersection(profile_number_of(one.blob_id) for one in page)
            self._due_s |= dict.fromkeys(found, now_s + _RESCAN_SECONDS)
            self._scanned, self._after = self._scanned - found, page[-1].chunk_id
        else:
            self._set_retired(self._scanned, retired=True)
        return bool(page)

    def _set_retired(self, numbers: set[int], *, retired: bool) -> None:
        if numbers:
            self._deps.commands.submit(partial(RetireProfiles, numbers=tuple(sorted(numbers)), retired=retired))


def complete_conversion(placement: Placement) -> Conversion | None:
    """The last conversion of STANDARD, unless it is running, was cancelled or has skipped objects."""
    for conversion in placement.conversions:
        if conversion.storage_class == STANDARD and conversion.finished:
            return None if conversion.failed or conversion.problem else conversion
    return None


def chunks_on_devices(view: ClusterView, profile: int) -> int | None:
    """None instead of 0 unless all devices work and all groups have been compared."""
    placement = view.placement
    nodes = [view.health.get(name) for name in {placement.devices[number].node_id for number in view.serving}]
    reports = [one.report for one in nodes if one and one.report and one.report.epoch == placement.current.epoch]
    ledgers = [one.ledger[str(profile)] for one in reports if str(profile) in one.ledger]
    is_known = view.serving <= view.up and len(ledgers) == len(nodes) and not any(one.unswept for one in ledgers)
    return sum(one.full + one.reduced + one.critical + one.lost for one in ledgers) or (0 if is_known else None)
