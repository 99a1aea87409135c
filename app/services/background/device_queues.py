"""Deletes due blobs from the devices of a layout, so that a failed or slow device delays only its own deletions.

A batch goes to all devices at once. What a device has not deleted when the others have finished goes to that device's
durable queue, which a greenlet of its own works off. Manual: docs/internals/storage.md (Garbage collection).
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple
from zlib import crc32

import gevent

from app.core import limits
from app.core.device_queues import TOTAL_NOTE, WAITING_MS, QueueTotal, queue_of
from app.core.errors import StoreError, describe_error
from app.core.model import BlobId
from app.core.placement.cluster_map import Placement, blob_id_time_ms
from app.ports.metadata import MetadataStore
from app.services.lookups import notes_below
from app.services.placement.deletions import blobs_by_device, delete_fragments, in_groups_on_device
from app.services.placement.footprints import fragment_length
from app.services.placement.fragments import PlacementDeps, is_in_service, member_devices

_PATIENCE_S: Final = 2.0  # for the slower half of the devices, unless the faster half took longer
_BATCH_S_MAX: Final = 15.0  # for the faster half; twice this must be well within the lease
_DEVICES_PER_SWEEP: Final = 12  # each such number of devices adds SWEEP_ROWS blobs to a batch
_BATCH_BLOBS_MAX: Final = 4_096
_QUEUE_PAGE: Final = 512
_SAMPLE_BLOBS: Final = 32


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
        self._silent_ms: dict[int, int] = {}  # by device that is out automatically: no later blob is on it
        self._removed = 0  # from the deletion queue, by the greenlets of devices
        self._failure: Exception | None = None  # of one of those greenlets

    def batch_size(self) -> int:
        """Enough blobs that each device shares its syncs, and few enough that all devices finish at about one time."""
        devices = len(member_devices(self._deps.placement()))
        return min(_BATCH_BLOBS_MAX, limits.SWEEP_ROWS * max(1, devices // _DEVICES_PER_SWEEP))

    def delete(self, blob_ids: Sequence[BlobId]) -> BatchOutcome:
        """Delete due blobs. The caller dequeues the deleted ones. Raises StoreError."""
        placement = self._deps.placement()
        by_device = blobs_by_device(placement, blob_ids)
        known = set[BlobId]().union(*by_device.values())
        lengths = self._sample_lengths(blob_ids)
        for number, assigned in self._on_other_handoffs(placement, by_device, known).items():
            by_device[number] = by_device.get(number, []) + assigned
        left = self._delete_on_all(by_device) | self._on_silent_devices(placement, known)
        left = {number: kept for number, kept in left.items() if kept}
        if left:
            sizes = {number: self._sizes(number, kept, lengths) for number, kept in left.items()}
            self._store.deletions_defer(sizes, self._now_ms())
        deferred = set[BlobId]().union(*left.values())
        return BatchOutcome(sorted(known - deferred), deferred)

    def work_off(self) -> int:
        """Start the work of every idle device that has a queue, and wait for it briefly.

        Returns how many blobs the queues have completed since the last call. Raises what stopped one of them.
        """
        waiting = queue_totals(self._store)
        self._failed.intersection_update(waiting)
        silent = _silent_devices(self._deps.placement())
        ready = [number for number in waiting if number not in silent and not self._is_busy(number)]
        started = [self._start(number, self._work_off) for number in ready]
        gevent.joinall(started, timeout=_PATIENCE_S)
        failure, self._failure = self._failure, None
        if failure is not None:
            raise failure
        removed, self._removed = self._removed, 0
        return removed

    def _on_other_handoffs(
        self, placement: Placement, by_device: Mapping[int, list[BlobId]], blob_ids: set[BlobId]
    ) -> dict[int, list[BlobId]]:
        """Beside full devices, any device can be a handoff. Healing would rebuild a blob from what stays there."""
        found: dict[int, list[BlobId]] = {}

        def ask(number: int) -> None:
            others = sorted(blob_ids.difference(by_device.get(number, ())))
            with suppress(StoreError):  # its health shows the failure, and the orphan scan finds what stays
                if held := in_groups_on_device(placement, self._deps.device(number), others):
                    found[number] = held

        numbers = filter(self._is_idle, member_devices(placement))
        gevent.joinall([gevent.spawn(ask, number) for number in numbers], timeout=_PATIENCE_S)
        return dict(found)

    def _on_silent_devices(self, placement: Placement, blob_ids: Collection[BlobId]) -> dict[int, list[BlobId]]:
        """A device that was marked out automatically may return with any blob that was written before."""
        limit_ms = self._now_ms() + limits.INTERNAL_SKEW_MS
        self._silent_ms = {number: self._silent_ms.get(number, limit_ms) for number in _silent_devices(placement)}
        return {
            number: [blob_id for blob_id in blob_ids if blob_id_time_ms(blob_id) <= silent_ms]
            for number, silent_ms in self._silent_ms.items()
        }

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

        started = [self._start(number, work) for number in by_device if self._is_idle(number)]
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
            placement = self._deps.placement()
            if number in _silent_devices(placement) or not self._may_delete():
                return
            waiting = self._store.deletions_waiting(page)
            kept = self._request(number, waiting) if is_in_service(placement, number) else []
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

    def _is_idle(self, number: int) -> bool:
        return not self._is_busy(number) and number not in self._failed

    def _sample_lengths(self, blob_ids: Sequence[BlobId]) -> dict[BlobId, int]:
        """The length of one fragment, for some of the blobs. The queue has no sizes, and after the deletion only the
        device that does not respond could tell them. The deletion reads the same headers, so this adds no seek."""
        lengths: dict[BlobId, int] = {}

        def look_up(blob_id: BlobId) -> None:
            if (length := fragment_length(self._deps, blob_id, self._is_idle)) is not None:
                lengths[blob_id] = length

        sample = sorted(blob_ids, key=crc32)[:_SAMPLE_BLOBS]
        gevent.joinall([gevent.spawn(look_up, blob_id) for blob_id in sample], timeout=_PATIENCE_S)
        return dict(lengths)

    def _sizes(self, number: int, blob_ids: Sequence[BlobId], lengths: Mapping[BlobId, int]) -> dict[BlobId, int]:
        """A handoff device seldom has a fragment. One that has left the layout has its share of all fragments."""
        placement = self._deps.placement()
        mean = sum(lengths.values()) // max(1, len(lengths))

        def share(blob_id: BlobId) -> float:
            homes = placement.homes(blob_id)
            if number in self._silent_ms:
                return min(1, len(homes) / len(placement.devices))
            return number in homes

        return {blob_id: int(lengths.get(blob_id, mean) * share(blob_id)) for blob_id in blob_ids}


def _silent_devices(placement: Placement) -> set[int]:
    return {number for number, device in placement.devices.items() if device.silent}
