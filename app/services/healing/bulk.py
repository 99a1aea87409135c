"""Visits blobs in disk order, and transfers their fragments with large requests, on all devices at once.

Blobs that were written together are neighbors on every device. A page of one device's order therefore selects a
contiguous part of each other device too. All of this is a shortcut: the caller finds what was left out by other means.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Final, TypeVar

import gevent

from app.core import limits
from app.core.errors import Conflict, StoreError
from app.core.model import BlobId
from app.core.placement.cluster_map import Placement, blob_id_of, fragment_id
from app.ports.storage import BlobName, DeviceStore, DiskPosition, StoredFragment, in_portions
from app.runtime.greenlets import run_beside
from app.services.healing.redundancy import DeviceByNumber
from app.services.healing.reserve import ReservingWriter, Target

T = TypeVar("T")
Lengths = Mapping[BlobId, int]
"""The lengths of fragments, by id."""
_SEGMENTS_MAX: Final = 8  # of one device that are searched for neighbors; each writing process has its own
_NEIGHBOR_PAGES_MAX: Final = 8  # listed in one segment
_SHARE_MIN: Final = 100  # one seek takes as long as listing several hundred fragments


def is_bulk(fragments: int, listed: int) -> bool:
    """Whether so many fragments are handled sooner in disk order, for which `listed` fragments must be listed."""
    return fragments >= max(limits.BULK_FRAGMENTS_MIN, listed // _SHARE_MIN)


def run_all(jobs: Iterable[Callable[[], T]]) -> list[T]:
    """Run all jobs at once, and raise the first exception after all have ended. For a job per device."""
    running = [run_beside(job) for job in jobs]
    gevent.wait(running)
    return [each.get() for each in running]


def covering_devices(groups: Iterable[Collection[int]]) -> list[int]:
    """A few devices that include one of each group; those that are in the most groups come first."""
    chosen, left = [], [group for group in groups if group]
    while left:
        ((number, _),) = Counter(number for group in left for number in group).most_common(1)
        chosen.append(number)
        left = [group for group in left if number not in group]
    return chosen


def with_neighbors(
    device: DeviceByNumber, placement: Placement, page: Sequence[StoredFragment], others: Collection[int]
) -> list[StoredFragment]:
    """One fragment of each blob of a page, and of the blobs that are stored between them on the `others`, in the common
    order of the devices. Without these, each device would be read once more for the gaps."""
    found = {blob_id_of(each.name.blob_id): (rank, each) for rank, each in enumerate(page)}
    shared: dict[int, list[BlobId]] = defaultdict(list)
    for blob_id in found if others else ():
        for index, home in enumerate(placement.homes(blob_id)):
            if home in others:
                shared[home].append(fragment_id(blob_id, index))
    for listing in run_all(partial(_stored_between, device, *each) for each in shared.items()):
        rank = 0
        for each in listing:
            rank, _ = found.setdefault(blob_id_of(each.name.blob_id), (rank, each))
    return [each for _, each in sorted(found.values(), key=lambda ranked: ranked[0])]


def _stored_between(device: DeviceByNumber, number: int, fragment_ids: Sequence[BlobId]) -> list[StoredFragment]:
    found: list[StoredFragment] = []
    with suppress(StoreError):  # these blobs are visited in the order of their own devices
        segments: dict[int, list[tuple[DiskPosition, BlobId]]] = defaultdict(list)
        for one, position in zip(fragment_ids, device(number).positions(fragment_ids), strict=True):
            if position is not None:
                segments[position.segment_id].append((position, one))
        for records in sorted(segments.values(), key=len)[-_SEGMENTS_MAX:]:
            if len(records) > 1:
                found += _list_until(device(number), min(records)[0], max(records)[1])
    return found


def _list_until(device: DeviceStore, start: DiskPosition, last: BlobId) -> list[StoredFragment]:
    """Nothing if `last` is far away: the order of this device is then unrelated."""
    found = []
    for _ in range(_NEIGHBOR_PAGES_MAX):
        page = device.list_in_disk_order(start, limits.HEAL_PAGE_NAMES)
        for each in page.fragments:
            found.append(each)
            if each.name.blob_id == last:
                return found
        if page.next is None:
            break
        start = page.next
    return []


def read_fragments(device: DeviceByNumber, wanted: Mapping[int, Lengths]) -> dict[BlobId, memoryview]:
    """Those of the fragments, given by device number, that were read intact and have the expected length."""
    found = _collect(wanted, lambda number, ids: device(number).read_bulk(ids))
    return {one: data for number, one, data in found if len(data) == wanted[number][one]}


def verify_fragments(device: DeviceByNumber, wanted: Mapping[int, Lengths]) -> set[BlobId]:
    """As `read_fragments`, without transferring the bytes."""
    found = _collect(wanted, lambda number, ids: device(number).verify_bulk(ids))
    return {one for number, one, length in found if length == wanted[number][one]}


def _collect(
    wanted: Mapping[int, Lengths], call: Callable[[int, list[BlobId]], Sequence[T | None]]
) -> Iterator[tuple[int, BlobId, T]]:
    """A device may end a call early, so the rest is requested again while that makes progress."""

    def of_device(number: int) -> dict[BlobId, T]:
        found: dict[BlobId, T] = {}
        with suppress(StoreError):  # the caller's ordinary read finds the cause
            for portion in in_portions(wanted[number], wanted[number].__getitem__):
                left = portion
                while left and any(results := call(number, left)):
                    found |= {one: result for one, result in zip(left, results, strict=True) if result}
                    left = [one for one in left if one not in found]
        return found

    for number, results in zip(wanted, run_all(partial(of_device, number) for number in wanted), strict=True):
        yield from ((number, one, result) for one, result in results.items())


def write_fragments(
    writer: ReservingWriter, fragments: Mapping[Target, Sequence[tuple[BlobName, memoryview]]]
) -> dict[Target, dict[BlobId, int]]:
    """Returns the lengths of the fragments that the devices have now."""

    def to_device(target: Target) -> dict[BlobId, int]:
        stored = {}
        with suppress(StoreError):  # the caller's ordinary write finds the cause
            errors = writer.put_bulk(target, fragments[target])
            for (name, data), error in zip(fragments[target], errors, strict=True):
                if error is None or isinstance(error, Conflict):
                    stored[name.blob_id] = len(data)
        return stored

    return dict(zip(fragments, run_all(partial(to_device, target) for target in fragments), strict=True))


def pipeline(batches: Iterator[Any], *stages: Callable[[Any], object]) -> Iterator[None]:
    """Pass each batch through the stages, which work on consecutive batches while the next one is produced.

    Yields after each finished batch; nothing runs in the meantime.
    """
    waiting: dict[int, object] = {}  # the input of each stage
    while True:
        running = {at: run_beside(stages[at], waiting.pop(at)) for at in list(waiting)}
        try:
            waiting = dict(enumerate(islice(batches, 1)))
        finally:
            gevent.wait(list(running.values()))
            waiting |= {at + 1: each.get() for at, each in running.items()}
        if len(stages) in waiting:
            del waiting[len(stages)]
            yield
        if not waiting:
            return
