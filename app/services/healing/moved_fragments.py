"""Verifies in disk order the fragments that have a new home in this epoch, which a group needs to complete the epoch.

The pass covers the fragments that exist when it begins. Those that the sweep or the rebalancing writes later are read
back by their writers. A group with a fragment that is not intact is left to the sweep, which verifies each by itself.
"""

import json
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from app.core import limits
from app.core.errors import StoreError
from app.core.model import BlobId
from app.core.placement.cluster_map import fragment_index
from app.ports.storage import DiskPosition, GroupDigests, StoredFragment, in_portions
from app.runtime.tasks import Throttle
from app.services.healing import bulk
from app.services.healing.redundancy import ClusterView, DataDeps, GroupKey, TimeDeps


def is_new_home(view: ClusterView, fragment: BlobId, number: int) -> bool:
    """Whether the unfinished epoch made a device the home of a fragment."""
    key = view.group_key_of(fragment)
    return key is not None and _new_home(view, key, fragment_index(fragment)) == number


def _new_home(view: ClusterView, key: GroupKey, index: int) -> int | None:
    homes, former = view.homes(key), view.former_homes(key)
    is_new = homes and former and homes[index % len(homes)] != former[index % len(former)]
    return homes[index % len(homes)] if is_new else None


@dataclass(slots=True)
class _Progress:
    """Before `position`, the moved fragments of `groups` are intact, except in `failed`. None: the whole device."""

    epoch: int
    groups: set[GroupKey]
    failed: set[GroupKey]
    position: DiskPosition | None


class MovedFragments:
    """Verifies all devices at once, and stores its positions."""

    def __init__(self, data: DataDeps, clocks: TimeDeps, throttle: Throttle) -> None:
        self._data = data
        self._clocks = clocks
        self._throttle = throttle
        self._progress = _load_progress(data.moved.load())

    def forget(self, keys: Iterable[GroupKey]) -> None:
        """To be called before fragments of these groups are written without being read back."""
        for progress in self._progress.values():
            progress.groups.difference_update(keys)
        if self._progress:
            self._save()

    def plan(
        self, view: ClusterView, digests: Mapping[GroupKey, Mapping[int, GroupDigests]]
    ) -> dict[int, set[GroupKey]]:
        """The groups to verify on each device; nothing if they have few blobs."""
        moved: dict[int, set[GroupKey]] = defaultdict(set)
        blobs = 0
        for key, held in digests.items():
            homes = {home for index in range(key[0]) if (home := _new_home(view, key, index)) is not None}
            for number in homes if homes <= view.up else ():
                moved[number].add(key)
                blobs += max((digest.count for each in held.values() for digest in each.values()), default=0)
        return moved if blobs >= limits.BULK_FRAGMENTS_MIN else {}

    def verify(
        self, view: ClusterView, moved: Mapping[int, set[GroupKey]], on_failure: Callable[[], None]
    ) -> Generator[None, None, set[GroupKey]]:
        """Yields after each batch, and returns the groups that were not verified."""
        epoch, saved_s = view.placement.current.epoch, self._clocks.monotonic()
        self._progress = {number: one for number, one in self._progress.items() if one.epoch == epoch}
        for number, groups in moved.items():
            if number not in self._progress or not groups <= self._progress[number].groups:
                self._progress[number] = _Progress(epoch, set(groups), set(), DiskPosition())
            self._progress[number].groups &= groups
        walks = [self._walk(view, number, on_failure) for number in moved]
        while any(bulk.run_all(partial(next, walk, False) for walk in walks)):
            if self._clocks.monotonic() - saved_s >= limits.PROGRESS_SAVE_SECONDS:
                saved_s = self._clocks.monotonic()
                self._save()
            yield
        self._save()
        return set[GroupKey]().union(*(self._progress[number].failed for number in moved))

    def _walk(self, view: ClusterView, number: int, on_failure: Callable[[], None]) -> Iterator[bool]:
        progress = self._progress[number]
        while progress.position is not None:
            try:
                page = self._data.device(number).list_in_disk_order(progress.position, limits.BULK_PAGE_NAMES)
                wanted = [
                    each
                    for each in page.fragments
                    if view.group_key_of(each.name.blob_id) in progress.groups
                    and is_new_home(view, each.name.blob_id, number)
                ]
                for batch in in_portions(wanted, lambda each: each.length):
                    progress.failed.update(filter(None, map(view.group_key_of, self._not_intact(number, batch))))
                    yield True
                progress.position = page.next
            except StoreError:
                on_failure()
            yield True

    def _not_intact(self, number: int, batch: Sequence[StoredFragment]) -> list[BlobId]:
        """Without those that were deleted meanwhile. Raises StoreError."""
        lengths = {name.blob_id: length for name, length in batch}
        self._throttle.spend(sum(lengths.values()))
        left = list(lengths.keys() - bulk.verify_fragments(self._data.device, {number: lengths}))
        held = self._data.device(number).has_many(left) if left else []
        return [one for one, is_held in zip(left, held, strict=True) if is_held]

    def _save(self) -> None:
        rows = [
            [n, one.epoch, sorted(one.groups), sorted(one.failed), one.position] for n, one in self._progress.items()
        ]
        self._data.moved.store(json.dumps(rows).encode())


def _load_progress(document: bytes) -> dict[int, _Progress]:
    """Nothing if the document is damaged: the pass then starts again."""
    with suppress(ValueError, TypeError):
        return {
            number: _Progress(
                epoch,
                {(width, group) for width, group in groups},
                {(width, group) for width, group in failed},
                None if position is None else DiskPosition(*map(int, position)),
            )
            for number, epoch, groups, failed, position in json.loads(document)
        }
    return {}
