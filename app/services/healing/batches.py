"""Restores and moves small fragments in batches: one request and one sync for many, instead of several for each.

A batch is only a shortcut. It deletes nothing and draws no conclusion from a failure: a fragment that is large, missing
or damaged, or whose device fails or has no batch routes (0.2.0), is left to the caller, which handles it alone.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import accumulate, compress
from typing import TypeVar

import gevent

from app.core import limits
from app.core.errors import Conflict, StoreError
from app.core.model import BlobId
from app.core.placement.cluster_map import Profile, fragment_id
from app.ports.storage import BlobName, DeviceStore, ErasureCodec
from app.runtime.greenlets import run_beside
from app.runtime.tasks import Throttle
from app.services.healing.redundancy import ClusterView, DataDeps, FragmentLocations, FragmentPlace
from app.services.healing.reserve import Reserved, ReservingWriter, Target
from app.services.placement.fragments import reconstruct

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class RestorePlan:
    """The fragments to read, and those to write, of each blob in a batch."""

    profile: Profile
    sources: tuple[FragmentPlace, ...]
    targets: tuple[FragmentPlace, ...]


def plan_restore(
    view: ClusterView, profile: Profile, blob: FragmentLocations, targets: Sequence[FragmentPlace]
) -> RestorePlan | None:
    """Copy the fragments if other devices have all of them, else rebuild them, from this node's devices first. None
    when too few fragments are on devices that are up."""
    held = sorted(
        (number not in view.own, index, number)
        for index, numbers in blob.where.items()
        for number in numbers
        if number in view.up
    )
    nearest: dict[int, int] = {}
    for _, index, number in held:
        nearest.setdefault(index, number)
    if all(index in nearest for index, _ in targets):
        return RestorePlan(profile, tuple((index, nearest[index]) for index, _ in targets), tuple(targets))
    sources = tuple(nearest.items())[: profile.needed]
    return RestorePlan(profile, sources, tuple(targets)) if len(sources) == profile.needed else None


def in_batches(items: Sequence[T]) -> list[Sequence[T]]:
    """Slices of at most SMALL_FRAGMENTS_MAX items; none for a single item, which gains nothing from a batch."""
    size = limits.SMALL_FRAGMENTS_MAX
    return [items[start : start + size] for start in range(0, len(items), size)] if len(items) > 1 else []


class FragmentBatches:
    """A call reads at most as many bytes at a time as the largest chunk has. No method raises StoreError."""

    def __init__(
        self, data: DataDeps, writer: ReservingWriter, throttle: Throttle, monotonic: Callable[[], float]
    ) -> None:
        self._writer = writer
        self._data = data
        self._throttle = throttle
        self._monotonic = monotonic
        self._avoided_until: dict[int, float] = {}
        self._capable: set[int] = set()

    def restore(self, plan: RestorePlan, blobs: Sequence[FragmentLocations]) -> int:
        """Write the target fragments of these blobs, and add those that were read back intact to their locations;
        returns their number."""
        written = 0
        while blobs and self._are_usable([number for _, number in (*plan.sources, *plan.targets)]):
            if not all(self._writer.has_room(Target(number)) for _, number in plan.targets):
                break
            sources = self._read_sources(plan, blobs)
            ready = [blob for blob in blobs if blob.blob_id in sources]
            if not ready:
                break
            profile, wanted = plan.profile, [index for index, _ in plan.targets]
            codec = self._data.codec(profile.data, profile.parity) if profile.erasure else None
            try:
                made = self._data.offload.call(_make, profile, codec, list(sources.values()), wanted)
            except StoreError:
                break
            left = list(range(len(ready)))
            for index, number in plan.targets:  # in order, and none after a failure: see RestorePlaces
                fragments = [(ready[at].fragment(index), made[index][at]) for at in left]
                stored = self._write(Target(number), fragments) if left else []
                left = list(compress(left, stored))
                for at in left:
                    ready[at].add_location(index, number)
                written += len(left)
            blobs = [blob for blob in blobs if blob.blob_id not in sources]
        return written

    def copy(self, names: Sequence[BlobName], source: int, target: Target) -> list[BlobId]:
        """Copy fragments to another device; returns those that were read back intact there."""
        copied: list[BlobId] = []
        while names and self._writer.has_room(target) and self._are_usable([source, target.number]):
            found = self._read(source, [name.blob_id for name in names], limits.SMALL_BATCH_BYTES_MAX)
            fragments = [(name, data) for name, data in zip(names, found, strict=True) if data is not None]
            if not fragments:
                break
            stored = self._write(target, fragments)
            copied += [name.blob_id for (name, _), is_stored in zip(fragments, stored, strict=True) if is_stored]
            names = [name for name, data in zip(names, found, strict=True) if data is None]
        return copied

    def verify(self, fragment_ids: Sequence[BlobId], number: int) -> list[BlobId]:
        """Those of the fragments that were read intact from the disk of a device."""
        intact: list[BlobId] = []
        while fragment_ids and self._are_usable([number]):
            lengths = self._call(number, partial(_verify_small, fragment_ids)) or []
            if not any(lengths):
                break
            self._throttle.spend(sum(lengths))
            intact += [one for one, length in zip(fragment_ids, lengths, strict=True) if length]
            fragment_ids = [one for one, length in zip(fragment_ids, lengths, strict=True) if not length]
        return intact

    def _read_sources(
        self, plan: RestorePlan, blobs: Sequence[FragmentLocations]
    ) -> dict[BlobId, dict[int, memoryview]]:
        """The source fragments by index, in the order of the blobs, of those blobs whose sources were all read."""
        bytes_max = min(limits.SMALL_BATCH_BYTES_MAX, limits.CHUNK_BYTES_MAX // len(plan.sources))
        reads = [
            run_beside(self._read, number, [fragment_id(blob.blob_id, index) for blob in blobs], bytes_max)
            for index, number in plan.sources
        ]
        gevent.wait(reads)
        found = {}
        for blob, *fragments in zip(blobs, *(read.get() for read in reads), strict=True):
            lengths = {0 if data is None else len(data) for data in fragments}
            if len(lengths) == 1 and 0 not in lengths:
                found[blob.blob_id] = {index: data for (index, _), data in zip(plan.sources, fragments, strict=True)}
        return found

    def _read(self, number: int, fragment_ids: Sequence[BlobId], bytes_max: int) -> Sequence[memoryview | None]:
        found = self._call(number, lambda device: device.read_small(fragment_ids, bytes_max))
        if found is None:
            return [None] * len(fragment_ids)
        self._throttle.spend(sum(len(data) for data in found if data is not None))
        return found

    def _write(self, target: Target, fragments: Sequence[tuple[BlobName, memoryview]]) -> list[bool]:
        """Whether each fragment is durable on the device, and was then read intact from its disk."""
        self._throttle.spend(sum(len(data) for _, data in fragments))

        def write(device: DeviceStore) -> list[int]:
            for error in self._writer.put_bulk(target, fragments):
                if error is not None and not isinstance(error, Conflict | Reserved):  # reading it back decides
                    raise error
            return device.verify_small([name.blob_id for name, _ in fragments])

        lengths = self._call(target.number, write) or [0] * len(fragments)
        return [length == len(data) for (_, data), length in zip(fragments, lengths, strict=True)]

    def _call(self, number: int, work: Callable[[DeviceStore], T]) -> T | None:
        """None after a failure. The device then gets no batch for a while, so that the others are not read in vain."""
        try:
            result = work(self._data.device(number))
        except StoreError:
            self._capable.discard(number)
            self._avoided_until[number] = self._monotonic() + limits.HEAL_RETRY_SECONDS
            return None
        self._capable.add(number)
        return result

    def _are_usable(self, numbers: Sequence[int]) -> bool:
        """Whether these devices take batches. Each is first asked for nothing, so that the other devices are not read
        for a host of 0.2.0."""
        now = self._monotonic()
        if any(self._avoided_until.get(number, now) > now for number in numbers):
            return False
        return all(number in self._capable or self._call(number, _read_nothing) is not None for number in numbers)


def _read_nothing(device: DeviceStore) -> list[memoryview | None]:
    return device.read_small([bytes(16)], 0)


def _verify_small(fragment_ids: Sequence[BlobId], device: DeviceStore) -> list[int]:
    return device.verify_small(fragment_ids)


def _make(
    profile: Profile, codec: ErasureCodec | None, blobs: Sequence[Mapping[int, memoryview]], wanted: Sequence[int]
) -> dict[int, list[memoryview]]:
    """The wanted fragments of each blob, by index. Erasure coding treats every offset by itself, so the fragments of
    all blobs are rebuilt as one. Raises Corrupt."""
    made = {index: [blob[index] for blob in blobs] for index in wanted if index in blobs[0]}
    missing = [index for index in wanted if index not in made]
    if missing:
        joined = {index: memoryview(b"".join(blob[index] for blob in blobs)) for index in blobs[0]}
        ends = list(accumulate(len(next(iter(blob.values()))) for blob in blobs))
        for index, whole in reconstruct(profile, codec, joined, missing).items():
            made[index] = [whole[start:end] for start, end in zip([0, *ends], ends, strict=False)]
    return made
