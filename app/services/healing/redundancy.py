"""Which devices hold which fragments, and how redundant blobs and buckets are.

Each node heals by its own view of the cluster. The views of two nodes may differ, so everything in healing must be safe
when several nodes do it at once. See docs/internals/cluster.md.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from functools import cached_property
from itertools import takewhile
from typing import TYPE_CHECKING, Any, Final, Protocol

from app.core import limits
from app.core.cluster import Command, Outcome
from app.core.errors import Corrupt, Missing, StoreError
from app.core.model import BlobId, RefId, Version
from app.core.placement.cluster_map import (
    DRAINING,
    IN,
    OUT,
    NodeHealth,
    Placement,
    Profile,
    blob_id_of,
    blob_id_time_ms,
    fragment_id,
    fragment_index,
    group_of,
    profile_number_of,
)
from app.core.placement.group_assignment import handoffs, handoffs_of_group
from app.core.snapshot_model import DataHolder, HolderCursor
from app.ports.storage import DEVICE_DOWN, BlobName, DeviceStore, DiskError, ErasureCodec
from app.runtime.tasks import ThreadPool
from app.services.context import ClockAndIds

if TYPE_CHECKING:
    from app.ports.metadata import MetadataStore  # a file host does without it
GroupKey = tuple[int, int]
"""Width of profiles, placement group."""
FragmentPlace = tuple[int, int]
"""Index of a fragment, number of the device."""


@dataclass(frozen=True)
class ClusterView:
    """The cluster as this node sees it at one moment. `own`: numbers of this node's devices. `health`: by node id, from
    the managers' last response. `reopened`: the `start_id` of each device that was opened again since this process
    first heard of it."""

    placement: Placement
    own: frozenset[int]
    health: Mapping[str, NodeHealth]
    reopened: Mapping[int, int] = field(default_factory=dict)

    @cached_property
    def up(self) -> frozenset[int]:
        """Devices that requests are sent to: part of the cluster, on a node that is up, and neither reported as down
        nor omitted from the report. Failing devices are included, since they can often still be read."""
        return frozenset(number for number in self.serving if self._is_up(number))

    @cached_property
    def with_room(self) -> frozenset[int]:
        """Devices that are up, and not reported as too full for a fragment of any size."""
        reports = (each for node in self.health.values() if node.report for each in node.report.devices)
        return self.up - {each.number for each in reports if each.bytes_free < limits.CHUNK_BYTES_MAX}

    @cached_property
    def behind(self) -> frozenset[int]:
        """Devices that have missed deletions and not caught up yet, according to the gateways.

        While none is up and has read the database, the last report of any still holds."""
        reports = {
            (node.up, node.seen_ms, node.node_id): node.report.census.behind
            for node in self.health.values()
            if node.report and node.report.census and node.report.census.basis
        }
        current = [behind for (is_up, _, _), behind in reports.items() if is_up]
        return frozenset[int]().union(*current or [reports[last] for last in sorted(reports)[-1:]])

    @cached_property
    def own_active(self) -> frozenset[int]:
        """Devices of this node that are not out."""
        return frozenset(number for number in self.own if not self.is_out(number))

    @cached_property
    def serving(self) -> frozenset[int]:
        """Devices that may hold fragments: those that are in or draining."""
        return frozenset(n for n, device in self.placement.devices.items() if device.state in (IN, DRAINING))

    @cached_property
    def addresses(self) -> frozenset[str]:
        """Those of the hosts with serving devices."""
        names = {self.placement.devices[number].node_id for number in self.serving}
        return frozenset(node.address for name, node in self.placement.nodes.items() if name in names)

    def _is_up(self, number: int) -> bool:
        health = self.health.get(self.placement.devices[number].node_id)
        # This process reaches the devices of its own node, also when the managers do not reach the node.
        up = number in self.own or (health is not None and health.up)
        if not up or health is None or health.report is None:
            return up
        for each in health.report.devices:
            if each.number == number:
                return each.status != DEVICE_DOWN
        return number in self.own  # otherwise its host no longer has it, as during `zapfs node replace-disk`

    def is_cluster_empty(self) -> bool:
        """Whether every device of the cluster is up and reports no fragments, as in a new cluster."""
        reports = (health.report for health in self.health.values() if health.up and health.report is not None)
        empty = {each.number for report in reports for each in report.devices if not each.fragments}
        return bool(self.serving) and self.serving <= self.up & empty

    def is_out(self, number: int) -> bool:
        """Whether the device is out or was removed."""
        device = self.placement.devices.get(number)
        return device is None or device.state == OUT

    def homes(self, key: GroupKey) -> tuple[int, ...]:
        """Home devices of a group in the current epoch, in fragment order."""
        return self.placement.current.homes(*key)

    def former_homes(self, key: GroupKey) -> tuple[int, ...]:
        """Home devices in the previous epoch; () when no transition is in flight, or when the group has completed
        it."""
        previous = self.placement.previous
        return previous.homes(*key) if previous is not None and self.is_pending(key) else ()

    def all_homes(self, key: GroupKey) -> list[int]:
        """Home devices in the current epoch, then in those that the group has not finished leaving."""
        return list(dict.fromkeys((*self.homes(key), *self.placement.interim_homes(*key), *self.former_homes(key))))

    def is_handed_off(self, key: GroupKey) -> bool:
        """Whether a home of a group is full, or none is up. Only other devices may then know some of its blobs."""
        reachable = self.up.intersection(self.homes(key))
        return not reachable or not reachable <= self.with_room

    def leader(self, key: GroupKey) -> int | None:
        """The device whose node heals the group: the first home device that is up, then the first handoff device, so
        that a group whose home devices were all lost can still complete its epoch. None when no device is up."""
        for numbers in (self.homes(key), self.former_homes(key)):
            for number in numbers:
                if number in self.up:
                    return number
        return next((number for number in handoffs_of_group(self.placement, *key) if number in self.up), None)

    def groups_led(self) -> list[GroupKey]:
        """Every group that a device of this node leads."""
        return [
            (width, group)
            for width, groups in self.placement.current.maps.items()
            for group in range(len(groups))
            if self.leader((width, group)) in self.own
        ]

    def is_pending(self, key: GroupKey) -> bool:
        """Whether the group has not been reported complete in the current epoch."""
        return key[1] in self.placement.pending.get(key[0], ())

    def home(self, fragment: BlobId) -> int | None:
        """The home device of a fragment in the current epoch; None when the blob's profile is unknown here."""
        homes = self.placement.homes(fragment)
        return homes[fragment_index(fragment) % len(homes)] if homes else None

    def group_key_of(self, blob_id: BlobId) -> GroupKey | None:
        """The placement group of a blob; None when the blob's profile is unknown here."""
        profile = self.placement.profiles.get(profile_number_of(blob_id))
        return None if profile is None else (profile.width, group_of(blob_id, self.placement.groups))

    def level(self, profile: Profile, homes: Sequence[int], blob: "FragmentLocations", *, all_responded: bool) -> str:
        """The `redundancy_level`; CRITICAL too if the blob depends on one host, but would not at its homes."""
        devices = self.placement.devices
        level = redundancy_level(profile, homes, blob, all_responded=all_responded)
        if level != REDUCED or survives_any(
            profile, ({devices[n].node_id for n in each} for each in blob.where.values())
        ):
            return level
        reachable = ([devices[home].node_id] for _, home in fragment_homes(profile, homes) if home in self.up)
        return CRITICAL if survives_any(profile, reachable) else REDUCED

    def handoff_candidates(self, blob_id: BlobId, but: Iterable[int] = ()) -> list[int]:
        """Devices that are up and may hold fragments of the blob away from home, the likeliest first; without `but`."""
        excluded = set(but)
        likely = [n for n in handoffs(self.placement, blob_id) if n in self.up and n not in excluded]
        return likely + sorted(self.up.difference(excluded, likely))


_PREFIX: Final = 14  # bytes of an id before the profile's number and the fragment's index
_LAST: Final = b"\xff\xff"

IdRange = tuple[bytes, bytes | None]
DeviceByNumber = Callable[[int], DeviceStore]


@dataclass(slots=True)
class FragmentLocations:
    """A blob, and the devices on which its fragments were found.

    `name`: that of fragment 0. `where`: numbers of devices by fragment index. `moved`: a fragment was no longer where
    it had been found, perhaps because its node moved it home. `is_garbage`: see DataDeps."""

    name: BlobName
    where: dict[int, set[int]] = field(default_factory=dict)
    moved: bool = False
    is_garbage: bool = False

    @property
    def blob_id(self) -> BlobId:
        return self.name.blob_id

    def fragment(self, index: int) -> BlobName:
        """The name that fragment `index` is stored under."""
        return BlobName(fragment_id(self.blob_id, index), self.name.chunk_id, self.name.ref_id)

    def add_location(self, index: int, device: int) -> None:
        """Note that fragment `index` is on `device`."""
        self.where.setdefault(index, set()).add(device)

    def remove_location(self, index: int, device: int) -> None:
        """Note that `device` has no readable fragment `index`."""
        self.where.get(index, set()).discard(device)

    def is_on_device(self, index: int, device: int) -> bool:
        return device in self.where.get(index, ())

    @property
    def distinct_fragments(self) -> int:
        """The number of different fragments found on any device."""
        return sum(map(bool, self.where.values()))


@dataclass(slots=True)
class BlobBatch:
    """Blobs in the order of their ids. `silent`: devices that did not respond."""

    blobs: list[FragmentLocations]
    silent: frozenset[int]


def walk_blobs(devices: DeviceByNumber, numbers: Sequence[int], span: IdRange) -> Iterator[BlobBatch]:
    """Every blob within `span` that these devices have a fragment of, in batches; at least one, perhaps an empty one.

    All fragments of a blob are in the same batch. Blobs written or deleted meanwhile may be missing or included.
    """
    after, silent = b"", set[int]()
    while True:
        pages: dict[int, list[BlobName]] = {}
        for number in dict.fromkeys(numbers):
            if number in silent:
                continue
            try:
                pages[number] = devices(number).list_fragments(*span, after, limits.HEAL_PAGE_NAMES)
            except StoreError:
                silent.add(number)
        # A full page may end within a blob. Blobs before the smallest last prefix of the full pages are complete.
        full = [page[-1].blob_id[:_PREFIX] for page in pages.values() if len(page) >= limits.HEAL_PAGE_NAMES]
        end = min(full, default=None)
        yield BlobBatch(_merge_pages(pages, end), frozenset(silent))
        if end is None:
            return
        after = end + b"\x00\x00"  # no blob has profile 0, so this precedes every fragment of the next one


def find_blob(devices: DeviceByNumber, numbers: Sequence[int], blob_id: BlobId) -> BlobBatch:
    """As `walk_blobs`, for one blob; `blobs` is empty when these devices have nothing of it."""
    span = blob_id[:_PREFIX] + b"\x00\x00", blob_id[:_PREFIX] + _LAST
    batch = next(walk_blobs(devices, numbers, span))
    return BlobBatch([each for each in batch.blobs if each.blob_id == fragment_id(blob_id, 0)], batch.silent)


def query_device(devices: DeviceByNumber, number: int, wanted: Sequence[tuple[FragmentLocations, int]]) -> bool:
    """Ask a device for fragments (blob, index), and note those that it has. False when it does not respond."""
    try:
        for start in range(0, len(wanted), limits.HEAL_PAGE_NAMES):
            part = wanted[start : start + limits.HEAL_PAGE_NAMES]
            responses = devices(number).has_many([fragment_id(blob.blob_id, index) for blob, index in part])
            for (blob, index), held in zip(part, responses, strict=True):
                if held:
                    blob.add_location(index, number)
    except StoreError:
        return False
    return True


def every_fragment(blobs: Sequence[FragmentLocations], width: int) -> list[tuple[FragmentLocations, int]]:
    """All fragments of these blobs, in the form of `query_device`."""
    return [(blob, index) for blob in blobs for index in range(width)]


def _merge_pages(pages: dict[int, list[BlobName]], end: bytes | None) -> list[FragmentLocations]:
    found: dict[BlobId, FragmentLocations] = {}
    for number, page in pages.items():
        for name in page:
            if end is not None and name.blob_id[:_PREFIX] >= end:
                break
            blob_id = blob_id_of(name.blob_id)
            blob = found.get(blob_id)
            if blob is None:
                blob = found[blob_id] = FragmentLocations(BlobName(blob_id, name.chunk_id, name.ref_id))
            blob.add_location(fragment_index(name.blob_id), number)
    return [found[blob_id] for blob_id in sorted(found)]


FULL: Final = "full"
REDUCED: Final = "reduced"
CRITICAL: Final = "critical"
LOST: Final = "lost"

CLOCK_SKEW_MS_MAX: Final = 600_000
"""Times further in the future than this, as in blob ids, come from a wrong clock and are not used to compute an age."""


def fragment_homes(profile: Profile, homes: Sequence[int]) -> list[tuple[int, int]]:
    """(index, home device) of every fragment of a blob with this profile."""
    return [(index, homes[index % len(homes)]) for index in range(profile.width)] if homes else []


def is_full(profile: Profile, homes: Sequence[int], blob: FragmentLocations) -> bool:
    """Whether every fragment is on its home device."""
    where, count = blob.where, len(homes)
    if not count or len(where) < profile.width:
        return False
    return all(homes[index % count] in where.get(index, ()) for index in range(profile.width))


def redundancy_level(profile: Profile, homes: Sequence[int], blob: FragmentLocations, *, all_responded: bool) -> str:
    """FULL: every fragment is on its home device. REDUCED: any one device can be lost. CRITICAL: one cannot.

    LOST: too few fragments exist to read the blob. It requires a response of every device (`all_responded`); until
    then too few fragments mean CRITICAL.
    """
    if is_full(profile, homes, blob):
        return FULL
    if survives_any(profile, blob.where.values()):
        return REDUCED
    return LOST if blob.distinct_fragments < profile.needed and all_responded else CRITICAL


def survives_any(profile: Profile, fragments: Iterable[Collection[object]]) -> bool:
    """Whether a blob stays readable without any one device or host. `fragments`: those that have each."""
    held = [each for each in fragments if each]
    only = [one for each in held if len(each) == 1 for one in each]
    return len(held) - max(map(only.count, only), default=0) >= profile.needed


def is_write_in_progress(blob_id: BlobId, now_ms: int) -> bool:
    """Whether the blob is so young that its fragments may still be being written."""
    age_ms = now_ms - blob_id_time_ms(blob_id)
    return -CLOCK_SKEW_MS_MAX < age_ms < limits.HEAL_WRITE_IN_PROGRESS_SECONDS * 1000


def is_abandoned_write(blob_id: BlobId, now_ms: int) -> bool:
    """Whether a blob with too few fragments is probably the rest of a failed write, not a lost blob.

    A write below its quorum is never acknowledged, and garbage collection deletes its fragments by this age.
    """
    age_ms = now_ms - blob_id_time_ms(blob_id)
    return -CLOCK_SKEW_MS_MAX < age_ms < limits.HEAL_ABANDONED_WRITE_SECONDS * 1000


class RepairQueueReader(Protocol):
    """The repair queue, from which healing takes reported blobs."""

    def take(self, limit: int) -> Sequence[BlobId]:
        """Remove and return at most `limit` reported blobs, oldest first."""
        ...

    def take_discarded(self) -> Sequence[BlobId]:
        """Remove and return the blobs that their writers have given up."""
        ...


class CursorStore(Protocol):
    """A small document on disk, replaced as a whole, and durable when `store` returns."""

    def load(self) -> bytes:
        """The document stored last; b"" when there is none, or when it cannot be read."""
        ...

    def store(self, document: bytes) -> None: ...


@dataclass(frozen=True, slots=True)
class ClusterDeps:
    """What healing needs of the cluster.

    `own`: numbers of this node's registered devices. `is_placement_confirmed`: a manager confirmed within
    HEARTBEAT_SECONDS_MAX that the placement known here is the newest. `submit` raises Unavailable when no manager
    responds."""

    placement: Callable[[], Placement]
    own: Callable[[], frozenset[int]]
    health: Callable[[], Mapping[str, NodeHealth]]
    is_placement_confirmed: Callable[[], bool]
    submit: Callable[[Command], Outcome]
    repair_queue: RepairQueueReader
    _first_starts: dict[int, int] = field(default_factory=dict, init=False)

    def view(self) -> ClusterView:
        """The cluster as this node sees it now."""
        health = self.health()
        reopened = {
            one.number: one.start_id
            for node in health.values()
            for one in (node.report.devices if node.report is not None else ())
            if self._first_starts.setdefault(one.number, one.start_id) != one.start_id
        }
        return ClusterView(self.placement(), self.own(), health, reopened)


@dataclass(frozen=True, slots=True)
class DataDeps:
    """What healing needs to read and write fragments.

    `device` returns any device by its number, and may raise Unavailable. `codec` returns the codec of (k, m). `cursor`:
    the document with the progress of scrubbing. `damage`: the one with the blobs that could not be repaired. `moved`:
    the one with the progress of verifying moved fragments. `is_garbage`: whether nothing needs a blob; None on a node
    without the database. It affects only the counts, never a repair or a deletion."""

    device: Callable[[int], DeviceStore]
    codec: Callable[[int, int], ErasureCodec]
    offload: ThreadPool
    cursor: CursorStore
    damage: CursorStore
    moved: CursorStore
    is_garbage: Callable[[BlobName], bool] | None = None


@dataclass(frozen=True, slots=True)
class TimeDeps:
    """Clocks. `monotonic` (seconds) measures rates and intervals, and `pause` sleeps for a number of seconds.

    The wall clock of `sources` is used only for the age of blobs: a clock that was wrong for a moment must not delay
    anything afterwards."""

    sources: ClockAndIds
    monotonic: Callable[[], float]
    pause: Callable[[float], object]

    def monotonic_ms(self) -> int:
        """Milliseconds of the monotonic clock, comparable within this process only."""
        return int(self.monotonic() * 1000)


@dataclass(slots=True)
class HealingCounters:
    """Fragments that one kind of healing handled since the process began, that failed, and that wait."""

    done: int = 0
    errors: int = 0
    waiting: int = 0


@dataclass(slots=True)
class DeviceErrors:
    """The number of fragments found damaged or unreadable, by device. Each new scrub pass starts from zero."""

    counts: dict[int, int] = field(default_factory=dict)
    _counted: dict[int, set[BlobId]] = field(default_factory=dict)

    def note(self, number: int, error: StoreError, fragment: BlobId | None = None) -> None:
        """Count an error of a device. Missing and Full are normal responses, and one that is unreachable or busy has
        lost nothing. A `fragment` counts once, however often it is read."""
        if not isinstance(error, Corrupt | DiskError):
            return
        if fragment is not None:
            counted = self._counted.setdefault(number, set())
            if fragment in counted or len(counted) >= limits.HEAL_DAMAGED_KEPT_MAX:
                return
            counted.add(fragment)
        self.counts[number] = self.counts.get(number, 0) + 1

    def forgive(self, number: int) -> None:
        self.counts.pop(number, None)
        self._counted.pop(number, None)


_UNKNOWN: Final = b""


@dataclass(slots=True)
class BucketRedundancy:
    """The number of a bucket's chunks by redundancy level. Inline contents have no chunks.

    `versions`: versions read. `after`: the continuation marker, "" at the end of the bucket."""

    versions: int = 0
    chunks: int = 0
    full: int = 0
    reduced: int = 0
    critical: int = 0
    lost: int = 0
    after: str = ""


class BucketRedundancyChecker:
    """Reports how redundant the chunks of a bucket are. `view` is called for each batch of chunks."""

    def __init__(self, store: "MetadataStore", devices: DeviceByNumber, view: Callable[[], ClusterView]) -> None:
        self._store = store
        self._devices = devices
        self._view = view

    def check(self, bucket: str, after: str = "", chunks_max: int = limits.REDUNDANCY_CHUNKS_MAX) -> dict[str, Any]:
        """A BucketRedundancy as a dictionary, over about `chunks_max` chunks; each chunk counts once.

        Raises Missing for an unknown bucket, Corrupt for an invalid `after`, and Unavailable when the metadata cannot
        be read."""
        bucket_id = self._store.bucket_get(bucket).bucket_id
        report = BucketRedundancy()
        seen: set[BlobId] = set()
        waiting: list[BlobId] = []
        for holder in self._versions(bucket_id, _parse_cursor(bucket_id, after)):
            if report.chunks >= chunks_max:
                break
            report.versions += 1
            report.after = _cursor_text(holder.cursor)
            for blob_id in self._blobs(holder.version):
                if blob_id not in seen:
                    seen.add(blob_id)
                    waiting.append(blob_id)
                    report.chunks += 1
                if len(waiting) == limits.HEAL_PAGE_NAMES:
                    self._count(waiting, report)
                    waiting.clear()
        else:
            report.after = ""
        self._count(waiting, report)
        return asdict(report)

    def _versions(self, bucket_id: bytes, after: HolderCursor) -> Iterator[DataHolder]:
        """The bucket's live versions, then those that only its snapshots hold."""
        if isinstance(after[2], int):
            yield from takewhile(lambda each: each.is_live, self._walk(bucket_id, after))
            after = bucket_id, b"", b""
        yield from self._walk(bucket_id, after)

    def _walk(self, bucket_id: bytes, after: HolderCursor) -> Iterator[DataHolder]:
        while page := self._store.holders_walk(after, limits.SWEEP_ROWS):
            for holder in page:
                if holder.version.bucket_id != bucket_id:
                    return
                yield holder
            after = page[-1].cursor

    def _blobs(self, version: Version) -> Iterator[BlobId]:
        """The blobs of a version's chunks; ends early when the version is deleted meanwhile."""
        try:
            if version.delete_marker or not version.attributes.is_here:
                return
            if not version.part_count:
                yield from self._blobs_of_content(version.ref_id)
                return
            number = 0
            while page := self._store.parts_scan(version.ref_id, number, limits.LIST_KEYS_MAX):
                for part in page:
                    yield from self._blobs_of_content(part.ref_id)
                number = page[-1].number
        except Missing:
            return

    def _blobs_of_content(self, ref_id: RefId) -> Iterator[BlobId]:
        index, more = 0, True
        while more:
            page = self._store.content_page(ref_id, index)
            live = self._store.chunks_live([entry.chunk_id for entry in page.chunks])
            yield from (live.get(entry.chunk_id, entry.blob_id) for entry in page.chunks)
            index, more = index + 1, page.more

    def _count(self, blob_ids: Sequence[BlobId], report: BucketRedundancy) -> None:
        """Ask home devices for their fragments, and all devices for the blobs that are not full on their homes."""
        view = self._view()
        found = [FragmentLocations(BlobName(blob_id, _UNKNOWN, _UNKNOWN)) for blob_id in blob_ids]
        answered = view.serving <= view.up
        wanted: dict[int, list[tuple[FragmentLocations, int]]] = {}
        for blob in found:
            for index, home in self._homes(view, blob):
                wanted.setdefault(home, []).append((blob, index))
        for number in sorted(wanted.keys() & view.up):
            answered = query_device(self._devices, number, wanted[number]) and answered
        for number in sorted(view.up):
            scarce = [s for s in found if self._level(view, s, answered=False) != FULL]
            if scarce:
                width = max(len(self._homes(view, s)) for s in scarce)
                answered = query_device(self._devices, number, every_fragment(scarce, max(width, 1))) and answered
        # A fragment may have moved home after its home device was asked, and before the device that had it was.
        for number in sorted(wanted.keys() & view.up):
            again = [(s, index) for s, index in wanted[number] if not s.where.get(index)]
            answered = query_device(self._devices, number, again) and answered
        for blob in found:
            one = self._level(view, blob, answered=answered)
            report.full += one == FULL
            report.reduced += one == REDUCED
            report.critical += one == CRITICAL
            report.lost += one == LOST

    def _homes(self, view: ClusterView, blob: FragmentLocations) -> list[tuple[int, int]]:
        profile = view.placement.profile(blob.blob_id)
        return [] if profile is None else fragment_homes(profile, view.placement.homes(blob.blob_id))

    def _level(self, view: ClusterView, blob: FragmentLocations, *, answered: bool) -> str:
        profile = view.placement.profiles.get(profile_number_of(blob.blob_id))
        if profile is None:
            return LOST  # without its profile the blob cannot be read
        return view.level(profile, view.placement.homes(blob.blob_id), blob, all_responded=answered)


def _cursor_text(cursor: HolderCursor) -> str:
    _, key, position = cursor
    return f"{key.hex()}.{position}" if isinstance(position, int) else f"{key.hex()}.h{position.hex()}"


def _parse_cursor(bucket_id: bytes, after: str) -> HolderCursor:
    """The cursor for a marker of BucketRedundancy. "" begins with the empty key, which no version has."""
    key, _, position = after.partition(".")
    try:
        return (
            bucket_id,
            bytes.fromhex(key),
            bytes.fromhex(position[1:]) if position[:1] == "h" else int(position or "0"),
        )
    except ValueError:
        raise Corrupt("invalid continuation marker") from None
