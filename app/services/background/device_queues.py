"""Deletes due blobs from the devices of a layout, so that a failed or slow device delays only its own deletions.

A batch goes to all devices at once. What a device has not deleted when the others have finished goes to that device's
durable queue, which a greenlet of its own works off. Manual: docs/internals/storage.md (Garbage collection).
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

import gevent

from app.core import limits
from app.core.device_queues import TOTAL_NOTE, WAITING_MS, QueueTotal, queue_of
from app.core.errors import StoreError, describe_error
from app.core.model import BlobId
from app.ports.metadata import MetadataStore
from app.services.lookups import notes_below
from app.services.placement.deletions import blobs_by_device, delete_fragments
from app.services.placement.fragments import PlacementDeps, is_in_service, member_devices

_PATIENCE_S: Final = 2.0  # for the slower half of the devices, unless the faster half took longer
_BATCH_S_MAX: Final = 15.0  # for the faster half; twice this must be well within the lease
_DEVICES_PER_SWEEP: Final = 12  # each such number of devices adds SWEEP_ROWS blobs to a batch
_BATCH_BLOBS_MAX: Final = 4_096
_QUEUE_PAGE: Final = 512


@dataclass(frozen=True, slots=True)
class DeviceBacklog:
    """The deletions that wait for one device. `stored_bytes` is an estimate. `since_ms`: of the oldest one."""

    device: int
    blobs: int
    stored_bytes: int
    since_ms: int


def queue_totals(store: MetadataStore) -> dict[int, QueueTotal]:
    """By device, for those with waiting deletions. Raises StoreError."""
    return QueueTotal.by_device(notes_below(store, TOTAL_NOTE))


def device_backlogs(store: MetadataStore) -> list[DeviceBacklog]:
    """The cost does not depend on the length of the queues. Raises StoreError."""
    return [
        DeviceBacklog(device, *total, oldest.due_ms)
        for device, total in sorted(queue_totals(store).items())
        for oldest in store.tasks_due(queue_of(device), WAITING_MS, 1)
    ]


class BatchOutcome(NamedTuple):
    """The blobs that every device has deleted, and those left to the queues. Others have no known device."""

    deleted: list[BlobId]
    deferred: set[BlobId]


class DeviceQueues:
    """The deletions of the process that collects garbage.

    `may_delete()` is asked before each page of a queue. `warn` receives an event, a count and the reason.
    """

    def __init__(
        self,
        store: MetadataStore,
        deps: PlacementDeps,
        now_ms: Callable[[], int],
        may_delete: Callable[[], bool],
        warn: Callable[[str, int, str], object],
    ) -> None:
        self._store = store
        self._deps = deps
        self._now_ms = now_ms
        self._may_delete = may_delete
        self._warn = warn
        self._busy: dict[int, gevent.Greenlet] = {}  # the last work of each device
        self._failed: set[int] = set()  # the devices whose last request failed
        self._removed = 0  # from the deletion queue, by the greenlets of devices
        self._failure: Exception | None = None  # of one of those greenlets

    def batch_size(self) -> int:
        """Enough blobs that each device shares its syncs, and few enough that all devices finish at about one time."""
        devices = len(member_devices(self._deps.placement()))
        return min(_BATCH_BLOBS_MAX, limits.SWEEP_ROWS * max(1, devices // _DEVICES_PER_SWEEP))

    def delete(self, blob_ids: Sequence[BlobId]) -> BatchOutcome:
        """Delete due blobs. The caller dequeues the deleted ones. Raises StoreError."""
        by_device = blobs_by_device(self._deps.placement(), blob_ids)
        left = {number: kept for number, kept in self._delete_on_all(by_device).items() if kept}
        if left:
            fragment_bytes = self._mean_fragment_bytes(by_device.keys() - left.keys())
            sizes = {number: self._sizes(number, kept, fragment_bytes) for number, kept in left.items()}
            self._store.deletions_defer(sizes, self._now_ms())
        deferred = set[BlobId]().union(*left.values())
        return BatchOutcome(sorted(set[BlobId]().union(*by_device.values()) - deferred), deferred)

    def work_off(self) -> int:
        """Start the work of every idle device that has a queue, and wait for it briefly.

        Returns how many blobs the queues have completed since the last call. Raises what stopped one of them.
        """
        waiting = queue_totals(self._store)
        self._failed.intersection_update(waiting)
        started = [self._start(number, self._work_off) for number in waiting if not self._is_busy(number)]
        gevent.joinall(started, timeout=_PATIENCE_S)
        failure, self._failure = self._failure, None
        if failure is not None:
            raise failure
        removed, self._removed = self._removed, 0
        return removed

    def _delete_on_all(self, by_device: Mapping[int, list[BlobId]]) -> dict[int, list[BlobId]]:
        """The blobs that each device is not known to have deleted. Busy and failed devices are not asked."""
        left = dict(by_device)
        is_waiting = True

        def work(number: int) -> None:
            while left[number] and is_waiting:
                kept = self._request(number, left[number])
                if len(kept) == len(left[number]):
                    return
                left[number] = kept

        idle = [number for number in by_device if not self._is_busy(number) and number not in self._failed]
        started = [self._start(number, work) for number in idle]
        began_s = self._deps.now_s()
        try:
            gevent.wait(started, timeout=_BATCH_S_MAX, count=(len(started) + 1) // 2)
            gevent.joinall(started, timeout=max(_PATIENCE_S, self._deps.now_s() - began_s))
        finally:
            is_waiting = False
        return dict(left)

    def _work_off(self, number: int) -> None:
        """One pass over the queue of a device. It ends at the first request that fails."""
        after = b""
        while page := [task.task_id for task in self._store.tasks_scan(queue_of(number), after, _QUEUE_PAGE)]:
            if not self._may_delete():
                return
            waiting = self._store.deletions_waiting(page)
            kept = self._request(number, waiting) if is_in_service(self._deps.placement(), number) else []
            done = set(page).difference(kept)
            if done:
                self._delete_rebuilt(number, done.intersection(waiting))
                removed = self._store.deletions_finish(number, sorted(done))
                self._removed += removed
            if number in self._failed and kept:
                return
            if not (done and kept):  # otherwise the device ran out of time, and gets the rest again
                after = page[-1]

    def _delete_rebuilt(self, number: int, blob_ids: Collection[BlobId]) -> None:
        """Healing may have rebuilt a blob from what this device kept. The orphan scan finds what this misses."""
        placement = self._deps.placement()
        others = [
            gevent.spawn(self._request, other, assigned)
            for other, assigned in blobs_by_device(placement, sorted(blob_ids)).items()
            if other != number and other not in self._failed
        ]
        gevent.joinall(others, timeout=_PATIENCE_S)

    def _request(self, number: int, blob_ids: list[BlobId]) -> list[BlobId]:
        """One request to a device; returns the blobs that it kept."""
        if not blob_ids:
            return []
        try:
            kept = delete_fragments(self._deps.placement(), self._deps.device(number).delete_bulk, blob_ids)
        except StoreError as error:
            if number not in self._failed:
                self._warn("deletions wait for a device", len(blob_ids), f"device {number}: {describe_error(error)}")
            self._failed.add(number)
            return blob_ids
        self._failed.discard(number)
        return kept

    def _start(self, number: int, work: Callable[[int], None]) -> gevent.Greenlet:
        self._busy[number] = gevent.spawn(self._run, work, number)
        return self._busy[number]

    def _run(self, work: Callable[[int], None], number: int) -> None:
        try:
            work(number)
        except Exception as error:  # noqa: BLE001 -- `work_off` raises it in the collector's task
            self._failure = error

    def _is_busy(self, number: int) -> bool:
        return number in self._busy and not self._busy[number].dead

    def _sizes(self, number: int, blob_ids: Sequence[BlobId], fragment_bytes: int) -> dict[BlobId, int]:
        """A handoff device is asked too, but seldom has a fragment."""
        placement = self._deps.placement()
        return {blob_id: fragment_bytes * (number in placement.homes(blob_id)) for blob_id in blob_ids}

    def _mean_fragment_bytes(self, working: Collection[int]) -> int:
        """The queue has no sizes, and the device that could tell them does not respond. 0 if none does."""
        for number in sorted(working):
            try:
                stats = self._deps.device(number).stats()
            except StoreError:  # any other device will do
                continue
            if stats.blobs:
                return stats.bytes_live // stats.blobs
        return 0
