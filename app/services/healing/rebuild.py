"""Rebuilds many missing fragments in disk order, the least redundant groups first, before the groups are swept.

The sweep remains responsible for the result: it repairs whatever this pass leaves out, counts the blobs, and completes
the epoch. Nothing is deleted here. After a restart, fragments that exist are skipped without being read.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from app.core import limits
from app.core.errors import Corrupt, StoreError
from app.core.model import BlobId
from app.core.placement.cluster_map import Profile, blob_id_of, fragment_id, profile_number_of
from app.ports.storage import BlobName, DiskError, DiskPosition, GroupDigests, StoredFragment, in_portions
from app.runtime.tasks import Throttle
from app.services.healing import bulk
from app.services.healing.digests import digests_by_group, profiles_of
from app.services.healing.ledger import RedundancyReport
from app.services.healing.moved_fragments import MovedFragments, is_new_home
from app.services.healing.redundancy import (
    ClusterView,
    DataDeps,
    FragmentLocations,
    FragmentPlace,
    GroupKey,
    HealingCounters,
    TimeDeps,
    fragment_homes,
    is_write_in_progress,
    query_device,
)
from app.services.healing.reserve import ReservingWriter, Target
from app.services.placement.fragments import reconstruct

_WHOLE_PERCENT: Final = 99  # of a group's blobs; writes in progress make the counts of healthy devices differ
_Digests = Mapping[GroupKey, Mapping[int, GroupDigests]]
_Reads = Mapping[BlobId, memoryview]
_Writes = dict[Target, list[tuple[BlobName, memoryview]]]


@dataclass(slots=True)
class _Shortage:
    """An estimate of what a group lacks. `spare`: further fragments that its blobs can lose. `holders`: the devices
    that have a fragment of nearly every blob. `indexes`, `homes`: of the `missing` fragments."""

    spare: int
    blobs: int = 0
    missing: int = 0
    holders: set[int] = field(default_factory=set)
    indexes: set[int] = field(default_factory=set)
    homes: set[int] = field(default_factory=set)


class _Job(NamedTuple):
    """A blob to rebuild. `length`: of each fragment."""

    key: GroupKey
    profile: Profile
    blob: FragmentLocations
    length: int
    sources: Sequence[FragmentPlace] = ()
    targets: Sequence[FragmentPlace] = ()


class BulkRebuild:
    """One pass over the groups that this node leads, after each change of the epoch or of the available devices.

    `suspects`: blobs with a rebuilt fragment that was not read back intact; the owner checks them."""

    def __init__(
        self,
        data: DataDeps,
        writer: ReservingWriter,
        clocks: TimeDeps,
        throttle: Throttle,
        counters: HealingCounters,
        ledger: RedundancyReport,
    ) -> None:
        self._writer = writer
        self._data = data
        self._clocks = clocks
        self._throttle = throttle
        self._counters = counters
        self._ledger = ledger
        self._moved = MovedFragments(data, clocks, throttle)
        self._inputs: object = None
        self._steps: Iterator[None] = iter(())
        self._groups: set[GroupKey] = set()
        self._resume_ms = 0
        self._plan_ms = 0
        self._awaited: set[int] = set()  # the homes that had no room in the last pass
        self.suspects: deque[BlobId] = deque(maxlen=limits.HEAL_DAMAGED_KEPT_MAX)

    @property
    def reserved(self) -> set[GroupKey]:
        """The groups that the sweep should leave to this pass; none for a while after a failure."""
        is_failing = (
            self._resume_ms and self._clocks.monotonic_ms() < self._resume_ms + limits.HEAL_RETRY_SECONDS * 1000
        )
        return set() if is_failing else self._groups

    def step(self, view: ClusterView) -> bool:
        """Handle one batch; False when there is none now."""
        inputs = view.placement.current.epoch, view.placement.previous is None, view.up, view.own
        at_ms = self._clocks.monotonic_ms()
        if self._awaited and not (self._groups or self._plan_ms) and self._with_room(self._awaited):
            self._plan_ms = at_ms + limits.HEAL_SWEEP_SECONDS * 1000  # a little room is used by the sweep first
        if inputs != self._inputs or 0 < self._plan_ms <= at_ms:
            self._inputs, self._steps, self._resume_ms, self._plan_ms = inputs, self._run(view), 0, 0
        if at_ms < self._resume_ms:
            return False
        for _ in self._steps:
            return True
        self._groups = set()
        return False

    def _run(self, view: ClusterView) -> Iterator[None]:
        ledger, self._awaited = self._ledger, set()
        keys = [key for key in ledger.groups if not ledger.is_healthy(view, key)]
        digests = self._digests(view, keys)
        short = {key: found for key, held in digests.items() if (found := _shortage(view, key, held)).missing}
        if bulk.is_bulk(sum(one.missing for one in short.values()), sum(one.blobs for one in short.values())):
            self._groups = set(short)
            self._moved.forget(short)
            ledger.set_verified(short, is_verified=False)
            for spare in sorted({one.spare for one in short.values()}):
                groups = {key: one for key, one in short.items() if one.spare == spare}
                yield from self._rebuild(view, groups)
                ledger.recount(groups, self._clocks.monotonic_ms())
            digests = self._digests(view, keys)
        moved = self._moved.plan(view, digests)
        self._groups = set().union(*moved.values())
        if moved:
            failed = yield from self._moved.verify(view, moved, self._wait)
            ledger.set_verified(self._groups - failed, is_verified=True)
        if len(digests) < len(keys):  # a device did not respond, or has no digests yet
            self._plan_ms = self._clocks.monotonic_ms() + limits.HEAL_SWEEP_SECONDS * 1000

    def _digests(self, view: ClusterView, keys: Sequence[GroupKey]) -> _Digests:
        """By group and device, for the groups whose available homes, current and former, all have digests."""
        return digests_by_group(
            self._data.device, view, {key: view.up.intersection(view.all_homes(key)) for key in keys}
        )

    def _with_room(self, homes: set[int]) -> set[int]:
        found = {number for number in homes if self._writer.has_room(Target(number))}
        self._awaited |= homes - found
        return found

    def _wait(self) -> None:
        self._counters.errors += 1
        self._resume_ms = self._clocks.monotonic_ms() + limits.HEAL_RETRY_SECONDS * 1000

    def _rebuild(self, view: ClusterView, groups: Mapping[GroupKey, _Shortage]) -> Iterator[None]:
        drivers = bulk.covering_devices(one.holders for one in groups.values())
        stages = self._read, self._decode, partial(self._write, view)
        for at, number in enumerate(drivers):
            yield from bulk.pipeline(self._batches(view, groups, drivers[at:], len(stages)), *stages)
            groups = {key: one for key, one in groups.items() if number not in one.holders}

    def _batches(
        self, view: ClusterView, groups: Mapping[GroupKey, _Shortage], drivers: Sequence[int], stages: int
    ) -> Iterator[Sequence[_Job]]:
        """The jobs for the blobs of the first driver, and for their neighbors on the others. At least one batch for
        each page, so that a step is bounded."""
        position: DiskPosition | None = DiskPosition()
        in_progress: deque[Sequence[_Job]] = deque(maxlen=stages)
        rest: list[_Job] = []  # joins the next page: after a short batch, the stages would wait for each other
        homes = set[int]().union(*(one.homes for one in groups.values()))
        while position is not None and self._with_room(homes):
            start: DiskPosition = position
            try:
                page, position = self._data.device(drivers[0]).list_in_disk_order(start, limits.BULK_PAGE_NAMES)
            except StoreError as error:
                page, position = [], DiskPosition(start.segment_id + 1) if isinstance(error, DiskError) else start
                self._wait()
            jobs = self._jobs(view, groups, bulk.with_neighbors(self._data.device, view.placement, page, drivers[1:]))
            unwritten = {job.blob.blob_id for batch in (*in_progress, rest) for job in batch}
            jobs = [job for job in jobs if job.blob.blob_id not in unwritten]
            batches = list(in_portions(rest + jobs, _memory_bytes, self._throttle.step_bytes(limits.BULK_MEMORY_BYTES)))
            rest = batches.pop() if len(batches) > 1 and position is not None else []
            for batch in batches or [[]]:
                in_progress.append(batch)
                yield batch

    def _jobs(
        self, view: ClusterView, groups: Mapping[GroupKey, _Shortage], fragments: Iterable[StoredFragment]
    ) -> list[_Job]:
        jobs, now_ms = [], self._clocks.sources.now_ms()
        for name, length in fragments:
            key = view.group_key_of(name.blob_id)
            if key is not None and key in groups and not is_write_in_progress(name.blob_id, now_ms):
                blob = FragmentLocations(BlobName(blob_id_of(name.blob_id), name.chunk_id, name.ref_id))
                jobs.append(_Job(key, view.placement.profiles[profile_number_of(name.blob_id)], blob, length))
        self._locate(view, jobs, lambda key, index: index in groups[key].indexes)
        jobs = [job for job in jobs if len(job.blob.where) < len(groups[job.key].indexes)]
        self._locate(view, jobs, lambda key, index: index not in groups[key].indexes)
        with_room = self._with_room(set().union(*(groups[key].homes for key in {job.key for job in jobs})))
        planned = (_planned(view, job, with_room) for job in jobs)
        return [job for job in planned if job.targets and len(job.sources) == job.profile.needed]

    def _locate(self, view: ClusterView, jobs: Sequence[_Job], is_wanted: Callable[[GroupKey, int], bool]) -> None:
        """Ask the current and former homes for some of the fragments."""
        places: dict[GroupKey, list[FragmentPlace]] = {}
        wanted: dict[int, list[tuple[FragmentLocations, int]]] = defaultdict(list)
        for key, _, blob, *_ in jobs:
            if key not in places:
                held = [(index, number) for index, each in enumerate(view.placement.holders(*key)) for number in each]
                places[key] = [(index, number) for index, number in held if number in view.up and is_wanted(key, index)]
            for index, number in places[key]:
                wanted[number].append((blob, index))
        if not all(bulk.run_all(partial(query_device, self._data.device, *each) for each in wanted.items())):
            self._wait()

    def _read(self, jobs: Sequence[_Job]) -> tuple[Sequence[_Job], _Reads]:
        wanted: dict[int, dict[BlobId, int]] = defaultdict(dict)
        for job in jobs:
            for index, number in job.sources:
                wanted[number][fragment_id(job.blob.blob_id, index)] = job.length
        found = bulk.read_fragments(self._data.device, wanted)
        self._throttle.spend(sum(map(len, found.values())))
        return jobs, found

    def _decode(self, batch: tuple[Sequence[_Job], _Reads]) -> tuple[Sequence[_Job], _Writes]:
        jobs, found = batch
        return jobs, self._data.offload.call(self._reconstruct, jobs, found)

    def _reconstruct(self, jobs: Sequence[_Job], found: _Reads) -> _Writes:
        writes: _Writes = defaultdict(list)
        for _, profile, blob, _, sources, targets in jobs:
            have = {index: data for index, _ in sources if (data := found.get(fragment_id(blob.blob_id, index)))}
            if len(have) == profile.needed:
                codec = self._data.codec(profile.data, profile.parity) if profile.erasure else None
                with suppress(Corrupt):  # the sweep reports it
                    made = reconstruct(profile, codec, have, [index for index, _ in targets])
                    for index, number in targets:
                        writes[Target(number)].append((blob.fragment(index), made[index]))
        return writes

    def _write(self, view: ClusterView, batch: tuple[Sequence[_Job], _Writes]) -> None:
        """Fragments with a new home are read back later, in one pass, so that redundancy returns twice as fast."""
        jobs, writes = batch
        self._throttle.spend(sum(len(data) for fragments in writes.values() for _, data in fragments))
        stored = {target.number: each for target, each in bulk.write_fragments(self._writer, writes).items()}
        unread = {
            number: {one: length for one, length in lengths.items() if not is_new_home(view, one, number)}
            for number, lengths in stored.items()
        }
        suspect = set[BlobId]().union(*unread.values()) - bulk.verify_fragments(self._data.device, unread)
        self.suspects.extend(map(blob_id_of, suspect))
        for key, profile, blob, _, _, targets in jobs:
            before = view.level(profile, view.homes(key), blob, all_responded=False)
            for index, number in targets:
                if (one := fragment_id(blob.blob_id, index)) in stored.get(number, ()) and one not in suspect:
                    blob.add_location(index, number)
                    self._counters.done += 1
            after = view.level(profile, view.homes(key), blob, all_responded=False)
            self._ledger.note_progress(key, profile.number, before, after)
        if len(jobs) > 1 and not any(stored.values()) and all(map(self._writer.has_room, writes)):
            self._wait()


def _memory_bytes(job: _Job) -> int:
    return job.length * (len(job.sources) + len(job.targets))


def _planned(view: ClusterView, job: _Job, with_room: Container[int]) -> _Job:
    """Add the sources and targets. Fragments that exist on a former home are left to the rebalancing."""
    where = job.blob.where
    held = sorted((min(numbers) not in view.own, min(numbers), index) for index, numbers in where.items())
    homes = fragment_homes(job.profile, view.homes(job.key))
    return job._replace(
        sources=[(index, number) for _, number, index in held[: job.profile.needed]],
        targets=[(index, number) for index, number in homes if index not in where and number in with_room],
    )


def _shortage(view: ClusterView, key: GroupKey, held: Mapping[int, GroupDigests]) -> _Shortage:
    found = _Shortage(spare=key[0])
    for profile in profiles_of(view, key):
        by_index, by_device = Counter[int](), Counter[int]()
        for number, digests in held.items():
            for (profile_number, index), digest in digests.items():
                if profile_number == profile.number:
                    by_index[index] += digest.count
                    by_device[number] = max(by_device[number], digest.count)
        blobs = max(by_device.values(), default=0)
        whole = {index for index, count in by_index.items() if count * 100 >= blobs * _WHOLE_PERCENT}
        short = {i for i, home in fragment_homes(profile, view.homes(key)) if by_index[i] < blobs and home in view.up}
        if short and len(by_index) >= profile.needed:
            found.blobs += blobs
            found.missing += sum(blobs - by_index[index] for index in short)
            found.spare = min(found.spare, len(whole) - profile.needed)
            found.indexes |= short
            found.homes |= {home for index, home in fragment_homes(profile, view.homes(key)) if index in short}
            found.holders |= {number for number, count in by_device.items() if count * 100 >= blobs * _WHOLE_PERCENT}
    return found
