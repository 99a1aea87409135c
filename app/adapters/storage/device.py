"""One device of a file host. It may hang, fail or disappear without harming the other devices.

- Each device has its own native threads. A call fails once the device has made no progress for
  DEVICE_CALL_SECONDS_MAX; see device_calls.py.
- After DEVICE_ERRORS_MAX errors within DEVICE_ERRORS_SECONDS, calls are refused for DEVICE_RETRY_SECONDS.
- The owner calls `check_health` every DEVICE_CHECK_SECONDS: it opens the device, checks that the same directory is
  still mounted, and takes the device back into use after a pause.
- A device that fails this check is released completely. XFS cannot be mounted again while any file of it is open.

Manual: docs/internals/storage.md.
"""

import os
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

import gevent
from gevent.event import AsyncResult, Event
from gevent.lock import BoundedSemaphore

from app.adapters.storage import bulk_deletion, recovery, system_calls
from app.adapters.storage.blob_readers import SegmentReader
from app.adapters.storage.device_calls import STEPS, DeviceCalls
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index_watch import MustReopen
from app.adapters.storage.recovery import DeviceMarker
from app.adapters.storage.reopening import StillRecovering, StoreOpener
from app.adapters.storage.small_records import SmallRead
from app.adapters.storage.space_scan import SpaceScan
from app.adapters.storage.store import SegmentStore
from app.core import limits
from app.core.blob_protocol import LentRecord
from app.core.callbacks import always_zero, do_nothing
from app.core.errors import Overloaded, StoreError, Unavailable
from app.core.limits import FRAGMENT_BYTES_MAX
from app.core.model import BlobId, FileSpan
from app.core.placement.shared_disks import Backing
from app.core.space.measurements import DeviceBlocks
from app.ports.storage import (
    DEVICE_DOWN,
    DEVICE_FAILING,
    DEVICE_UP,
    BlobName,
    BlobRange,
    ChunkStoreStats,
    DeviceHealth,
    DeviceTimeout,
    DiskPage,
    DiskPosition,
    GroupDigests,
    ScrubPage,
    Span,
    in_portions,
)
from app.runtime import physical_disks
from app.runtime.greenlets import run_beside
from app.runtime.lifetime import Lifetime
from app.runtime.stalls import BlockCounters, OtherDisks
from app.runtime.tasks import ThreadPool
from app.runtime.unchanged import WhileUnchanged

T = TypeVar("T")
_Response: TypeAlias = "AsyncResult[tuple[Any, BaseException | None]]"
"""The result or the error of a call."""


class SegmentDevice:
    """app.ports.storage.DeviceStore over a SegmentStore, which it owns and closes."""

    def __init__(self, device_id: str, store: SegmentStore, clock: Callable[[], float] = always_zero) -> None:
        """Wrap a segment store.

        `clock`: monotonic seconds, which limit the time of a batch of reads; by default it stands still.
        """
        self.device_id = device_id
        self._clock = clock
        self._store = store
        self.budget = store.budget

    def put(self, name: BlobName, data: memoryview) -> None:
        """See DeviceStore."""
        if not 0 < len(data) <= FRAGMENT_BYTES_MAX:
            raise ValueError(f"a fragment has 1 to {FRAGMENT_BYTES_MAX} bytes, not {len(data)}")
        self.budget.clients.note()
        self._store.put(name, data)

    def put_many(self, fragments: Sequence[tuple[BlobName, memoryview]]) -> list[StoreError | None]:
        """See DeviceStore."""
        self.budget.clients.note()
        return self._store.put_many(fragments)

    def put_bulk(self, fragments: Sequence[tuple[BlobName, memoryview]]) -> list[StoreError | None]:
        """See DeviceStore. IsolatedDevice applies the budget, outside its time limit."""
        return self._store.put_many(fragments)

    def read_cached(self, wanted: BlobRange) -> memoryview | None:
        """See DeviceStore."""
        try:
            return self._store.read_cached(wanted)
        except StoreError:  # the ordinary read that follows reports it
            return None

    def span_cached(self, wanted: BlobRange) -> tuple[SegmentReader, FileSpan] | None:
        """See DeviceStore."""
        try:
            return self._store.span_cached(wanted)
        except (StoreError, OSError):  # the ordinary read that follows reports it
            return None

    def open(self, blob_id: BlobId, length: int = 0) -> SegmentReader:
        """See DeviceStore. The blob is looked up at once."""
        self.budget.clients.note()
        return self._store.open(blob_id, length)

    def read_fragment(self, fragment_id: BlobId) -> memoryview:
        """See DeviceStore."""
        with self._store.open(fragment_id) as reader:
            return reader.read(0, reader.length)

    def delete_many(self, fragment_ids: Sequence[BlobId]) -> list[bool]:
        """See DeviceStore."""
        return self._store.delete_many(list(fragment_ids)) if fragment_ids else []

    def is_space_low(self) -> bool:
        """See SegmentStore."""
        return self._store.is_space_low()

    def has_many(self, fragment_ids: Sequence[BlobId]) -> list[bool]:
        """See DeviceStore."""
        return self._store.has_many(fragment_ids)

    def list_fragments(self, first: bytes, end: bytes | None, after: BlobId, limit: int) -> list[BlobName]:
        """See DeviceStore."""
        return self._store.names_within(first, end, after, limit)

    def verify(self, fragment_id: BlobId) -> int:
        """See DeviceStore. Reads from the disk, past the page cache, and ignores earlier verifications."""
        return self._store.verify(fragment_id)

    def read_small(self, fragment_ids: Sequence[BlobId], bytes_max: int) -> list[memoryview | None]:
        """See DeviceStore."""
        return self._store.read_small(fragment_ids, SmallRead(bytes_max, False, self._clock))

    def verify_small(self, fragment_ids: Sequence[BlobId]) -> list[int]:
        """See DeviceStore."""
        found = self._store.read_small(fragment_ids, SmallRead(limits.SMALL_BATCH_BYTES_MAX, True, self._clock))
        return [0 if data is None else len(data) for data in found]

    def read_bulk(self, fragment_ids: Sequence[BlobId]) -> list[memoryview | None]:
        """See DeviceStore."""
        return self._store.read_bulk(fragment_ids)

    def verify_bulk(self, fragment_ids: Sequence[BlobId]) -> list[int]:
        """See DeviceStore."""
        return [0 if data is None else len(data) for data in self._store.read_bulk(fragment_ids)]

    def positions(self, fragment_ids: Sequence[BlobId]) -> list[DiskPosition | None]:
        """See DeviceStore."""
        return self._store.positions(fragment_ids)

    def list_in_disk_order(self, start: DiskPosition, limit: int) -> DiskPage:
        """See SegmentStore."""
        return self._store.list_in_disk_order(start, limit)

    def scrub(self, start: DiskPosition, bytes_max: int) -> ScrubPage:
        """See SegmentStore."""
        return self._store.scrub(start, bytes_max)

    def group_digests(self, ranges: Sequence[tuple[bytes, bytes | None]]) -> list[GroupDigests | None]:
        """See SegmentStore."""
        return self._store.group_digests(ranges)

    def maintain(self) -> int:
        """Run one bounded step of the store's maintenance; the bytes it freed."""
        return self._store.maintain()

    def stats(self, bytes_free: int | None = None) -> ChunkStoreStats:
        """See SegmentStore."""
        return self._store.stats(bytes_free)

    def index_problem(self) -> MustReopen | None:
        """See IndexWatch.find_problem."""
        return self._store.watch.find_problem()

    def watch_index(self, problem: MustReopen | None, clock: Callable[[], float]) -> None:
        """Raises MustReopen; see IndexWatch.handle."""
        self._store.watch.handle(problem, clock)

    def abandon(self) -> None:
        """See SegmentStore."""
        self._store.abandon()

    def close(self) -> None:
        """Seal the open segment and release the directory."""
        self._store.close()


class _Inspection(NamedTuple):
    marker: DeviceMarker | None = None
    identity: tuple[int, int] | None = None  # of the directory, if the device is open
    bytes_free: int = 0
    index_problem: MustReopen | None = None  # only if the open device is still there


class _Absent(Unavailable):
    """The directory responds, but the device is not in it."""


class _GivenUp(Unavailable):
    """The device is there, but the cluster no longer uses it."""


_NO_FAULTS: Final = (StillRecovering, Overloaded, _Absent, _GivenUp, recovery.DeviceInUse)


class IsolatedDevice:
    """app.ports.storage.LocalDevice on a directory. Down until the first `check_health` has opened it.

    `owner`: the cluster id and node id the device is claimed for. `clock`: monotonic seconds. `found_id`: the
    device that the last check found at `root`, "" for none. `checked`: set once the first check has ended.
    `is_absent`: the last check found another device there, or none, rather than an error. `is_given_up`: while it is
    set, the checks close the device and leave it closed. They clear it once the disk has been unmounted.
    """

    def __init__(self, device_id: str, device: DeviceFiles, owner: tuple[str, str], clock: Callable[[], float]) -> None:
        self.device_id = device_id
        self.root = device.root
        self.found_id = ""
        self.is_absent = False
        self.is_given_up = False
        self.times_opened = 0
        self.backing: Backing | None = None
        self.checked = Event()
        self._device = device
        self._owner = owner
        self.clock = clock
        self._offload = ThreadPool(device.threads)
        self._calls = DeviceCalls(self._offload, clock, self._is_slow_alone)
        self._opened: SegmentDevice | None = None
        self._is_closed = False
        self._identity: tuple[int, int] = (0, 0)
        self._health = DeviceHealth(DEVICE_DOWN, 0, "not opened yet")
        self._retry_at = 0.0
        self._error_times: deque[float] = deque(maxlen=limits.DEVICE_ERRORS_MAX)
        self._hung: set[AsyncResult] = set()
        self._checking = BoundedSemaphore(1)
        self._marker = WhileUnchanged[recovery.DeviceMarker | None](device.clock)
        self._reading_batch = BoundedSemaphore(1)
        self._opener = StoreOpener(self._offload)
        self._scan = SpaceScan(device, self.stats, self._offload)
        self._bytes_free = 0
        self.neighbours: Callable[[], Iterable[IsolatedDevice]] = lambda: ()
        """The devices of the same server. A file host has none: while it stalls, other hosts serve."""
        self._other_disks = OtherDisks()
        self._others_respond = False
        self._next_comparison = 0.0

    def put(self, name: BlobName, data: memoryview) -> None:
        """See DeviceStore. After DeviceTimeout, `data` is still in use."""
        self._call_device(lambda device: device.put(name, data), writes=True)

    def put_many(self, fragments: Sequence[tuple[BlobName, memoryview]]) -> list[StoreError | None]:
        """See DeviceStore. After DeviceTimeout, the buffers are still in use."""
        return self._counted(self._call_device(lambda device: device.put_many(fragments), writes=True))

    def put_bulk(self, fragments: Sequence[tuple[BlobName, memoryview]]) -> list[StoreError | None]:
        """See DeviceStore. After DeviceTimeout, the buffers are still in use."""
        outcomes: list[StoreError | None] = []
        size = self._require_up().budget.request_bytes(limits.BATCH_BYTES_MAX)  # each sync costs seeks
        for some in in_portions(fragments, lambda each: len(each[1]), size):
            outcomes += self._counted(self._in_background(partial(SegmentDevice.put_bulk, fragments=some), writes=True))
        return outcomes

    def delete_bulk(self, fragment_ids: Sequence[BlobId]) -> list[bool]:
        """See DeviceStore."""
        return bulk_deletion.delete_bulk(self, self._require_up().budget, fragment_ids, self.clock)

    def is_space_low(self) -> bool:
        """See SegmentStore."""
        return self._call_device(SegmentDevice.is_space_low)

    def _counted(self, outcomes: list[StoreError | None]) -> list[StoreError | None]:
        for error in filter(None, outcomes):
            self._count_error(error)
        return outcomes

    def read_cached(self, wanted: BlobRange) -> memoryview | None:
        """See DeviceStore. It needs no time limit."""
        opened = self._opened
        return opened.read_cached(wanted) if opened is not None and self._health.status == DEVICE_UP else None

    def span_cached(self, wanted: BlobRange) -> "tuple[IsolatedReader, FileSpan] | None":
        """See DeviceStore."""
        opened = self._opened
        found = opened.span_cached(wanted) if opened is not None and self._health.status == DEVICE_UP else None
        return None if found is None else (IsolatedReader(self, found[0]), found[1])

    def open(self, blob_id: BlobId, length: int = 0) -> "IsolatedReader":
        """See DeviceStore. The blob is looked up at once."""
        work = partial(self._require_up().open, blob_id, length)
        return IsolatedReader(self, self.call_in_time(work, on_left=lambda late: late.rawlink(_close_late_reader)))

    def read_fragment(self, fragment_id: BlobId) -> memoryview:
        """See DeviceStore."""
        return self._in_background(lambda device: device.read_fragment(fragment_id))

    def delete_many(self, fragment_ids: Sequence[BlobId]) -> list[bool]:
        """See DeviceStore."""
        return self._call_device(lambda device: device.delete_many(fragment_ids), writes=True)

    def has_many(self, fragment_ids: Sequence[BlobId]) -> list[bool]:
        """See DeviceStore."""
        return self._call_device(lambda device: device.has_many(fragment_ids))

    def list_fragments(self, first: bytes, end: bytes | None, after: BlobId, limit: int) -> list[BlobName]:
        """See DeviceStore."""
        return self._call_device(lambda device: device.list_fragments(first, end, after, limit))

    def verify(self, fragment_id: BlobId) -> int:
        """See DeviceStore."""
        return self._in_background(lambda device: device.verify(fragment_id))

    def read_small(self, fragment_ids: Sequence[BlobId], bytes_max: int) -> list[memoryview | None]:
        """See DeviceStore."""
        return self._read_batch(lambda device: device.read_small(fragment_ids, bytes_max))

    def verify_small(self, fragment_ids: Sequence[BlobId]) -> list[int]:
        """See DeviceStore."""
        return self._read_batch(lambda device: device.verify_small(fragment_ids))

    def list_in_disk_order(self, start: DiskPosition, limit: int) -> DiskPage:
        """See SegmentStore."""
        return self._call_device(lambda device: device.list_in_disk_order(start, limit))

    def scrub(self, start: DiskPosition, bytes_max: int) -> ScrubPage:
        """See SegmentStore."""
        return self._in_background(lambda device: device.scrub(start, min(bytes_max, device.budget.request_bytes())))

    def group_digests(self, ranges: Sequence[tuple[bytes, bytes | None]]) -> list[GroupDigests | None]:
        """See SegmentStore."""
        return self._call_device(lambda device: device.group_digests(ranges))

    def read_bulk(self, fragment_ids: Sequence[BlobId]) -> list[memoryview | None]:
        """See DeviceStore."""
        return self._read_batch(lambda device: device.read_bulk(fragment_ids))

    def verify_bulk(self, fragment_ids: Sequence[BlobId]) -> list[int]:
        """See DeviceStore."""
        return self._read_batch(lambda device: device.verify_bulk(fragment_ids))

    def positions(self, fragment_ids: Sequence[BlobId]) -> list[DiskPosition | None]:
        """See DeviceStore."""
        return self._call_device(lambda device: device.positions(fragment_ids))

    def _in_background(self, work: Callable[[SegmentDevice], T], *, writes: bool = False) -> T:
        """Run `work` within the disk's budget. The wait for that is not held against the device."""
        return self._require_up().budget.run(lambda: self._call_device(work, writes=writes))

    def _read_batch(self, work: Callable[[SegmentDevice], T]) -> T:
        """One batch at a time, so that healing leaves the other threads and most of the disk's queue to clients. The
        wait for that is not held against the device."""
        if not self._reading_batch.acquire(timeout=limits.SMALL_WAIT_SECONDS_MAX):
            raise Overloaded(f"device {self.device_id}: too many batches of healing are waiting")
        try:
            return self._call_device(work)
        finally:
            self._reading_batch.release()

    def maintain(self) -> int:
        """Run one step of maintenance; the bytes it freed. Only one process of the host calls it.

        It has no time limit: a step may copy many bytes, and a slow one does not mean that the device fails.
        """
        result, error = _result_or_error(self._require_up().maintain)
        return int(self._result_or_raise(result, error))

    def stats(self) -> ChunkStoreStats:
        """See DeviceStore. Never waits for the disk: the free space is that of the last `check_health`."""
        return self._require_up().stats(self._bytes_free)

    def blocks(self) -> DeviceBlocks:
        """See MeasuredDevice."""
        return self._call_device(lambda _: self._scan.measure())

    def health(self) -> DeviceHealth:
        """See LocalDevice."""
        return self._health

    @property
    def has_hung_call(self) -> bool:
        return bool(self._hung)

    def mark_hung(self) -> None:
        """A call has not returned, in this process or another. Checks resume after DEVICE_RETRY_SECONDS."""
        self._set_down(DEVICE_DOWN, f"a call did not return within {limits.DEVICE_CALL_SECONDS_MAX:g} s")

    def check_health(self) -> None:
        """Check that the same device is still there, open it if necessary, and take it back into use after a pause.

        Raises nothing: `health` has the result. Nothing is checked while a call on the device hangs.
        """
        is_paused = self.clock() < self._retry_at
        may_have_shut_down = self._health.status == DEVICE_FAILING and self._opened is not None
        if self._is_closed or self._hung or (is_paused and not may_have_shut_down):
            return
        if not self._checking.acquire(blocking=False):
            return
        try:
            self.call_in_time(self._check_and_open, writes=True)
        except StillRecovering as progress:
            self.is_absent = False
            self._health = DeviceHealth(DEVICE_DOWN, self._health.errors, str(progress), recovering=True)
        except (_Absent, _GivenUp, recovery.DeviceInUse) as error:  # no pause, because the disk has not failed
            self.is_absent = isinstance(error, _Absent)
            self.is_given_up &= not self.is_absent
            self._health = DeviceHealth(DEVICE_DOWN, self._health.errors, str(error))
            self._retry_at = 0.0
        except (OSError, StoreError) as error:
            self.is_absent = False
            self._set_down(DEVICE_DOWN, str(error))
        else:
            self.is_absent = False
            if not is_paused or self._health.status != DEVICE_FAILING:
                self._error_times.clear()
                self._retry_at = 0.0
                self._health = DeviceHealth(DEVICE_UP, self._health.errors)
        finally:
            self._checking.release()
            self.checked.set()

    def move_to(self, root: Path, found_id: str) -> None:
        """Look for the device at another path from now on. `found_id`: what is known to be there."""
        self.root, self.found_id, self._retry_at = root, found_id, 0.0
        self._device = replace(self._device, root=root)

    def close(self) -> None:
        """Close the device cleanly, after the calls under way; in the background if one hangs. A device that was
        replaced since it was opened is only released. Open readers can read no more, but their spans stay valid.
        Idempotent."""
        was_closed, self._is_closed = self._is_closed, True
        if was_closed or not self._opener.close():
            return
        work = partial(self._close_after, self._calls.under_way())  # no call can begin any more
        if self._hung:
            gevent.spawn(work)
            return
        with suppress(DeviceTimeout):  # the work continues, and `health` has the cause
            self.call_in_time(work)

    def _close_after(self, calls: Sequence[_Response]) -> None:
        gevent.wait(calls)
        opened, self._opened = self._opened, None
        try:
            if opened is not None and self._offload.call(_directory_identity, self._device) == self._identity:
                opened.close()
        except (OSError, StoreError) as error:
            self._set_down(DEVICE_DOWN, str(error))
        if opened is not None:
            opened.abandon()  # unless it was closed
        self._offload.close()

    def require_not_closed(self) -> None:
        """Raises Unavailable once `close` has been called."""
        if self._is_closed:
            raise Unavailable(f"device {self.device_id} is closed")

    def call_in_time(
        self, work: Callable[[], T], *, writes: bool = False, on_left: Callable[[_Response], object] = do_nothing
    ) -> T:
        """Run `work` as long as the device makes progress, and count its errors.

        Raises DeviceTimeout, and whatever `work` raises. `on_left` gets the response if the caller does not, because it
        timed out or was killed. The call may still be running then.
        """
        response = run_beside(_result_or_error, work)
        try:
            self._calls.wait(response, writes=writes)
        except BaseException:
            on_left(response)
            response.wait(limits.DEVICE_CALL_SECONDS_MAX)  # native threads may be reading the caller's buffer
            raise
        if not response.ready():
            on_left(response)
            self._hung.add(response)
            response.rawlink(self._hung.discard)
            self.mark_hung()
            raise DeviceTimeout(
                f"device {self.device_id}: {self._health.why}", lambda then: response.rawlink(lambda _: then())
            )
        result: T = self._result_or_raise(*response.value)
        return result

    def _is_slow_alone(self) -> bool:
        """Concurrent calls share one result for each step."""
        others = [one.root for one in self.neighbours() if one is not self and one.health().status == DEVICE_UP]
        if others and self.clock() >= self._next_comparison:
            self._next_comparison = self.clock() + 0.9 * limits.DEVICE_CALL_SECONDS_MAX / STEPS
            self._others_respond = self._other_disks.poll(others)
        return not others or self._others_respond

    def _call_device(self, work: Callable[[SegmentDevice], T], *, writes: bool = False) -> T:
        opened = self._require_up()
        return self.call_in_time(lambda: work(opened), writes=writes)

    def _require_up(self) -> SegmentDevice:
        """The opened device. Raises Unavailable while it is down or failing."""
        self.require_not_closed()
        if self._health.status != DEVICE_UP or self._opened is None:
            raise Unavailable(f"device {self.device_id} is {self._health.status}: {self._health.why}")
        return self._opened

    def _result_or_raise(self, result: Any, error: BaseException | None) -> Any:
        """The result of a call, or its error, counted and raised."""
        if error is not None:
            self._count_error(error)
            if isinstance(error, OSError):  # callers continue with the other devices only after a StoreError
                raise system_calls.store_error(error, f"using {self.root}") from error
            raise error
        return result

    def _check_and_open(self) -> None:
        """Raises OSError, StoreError."""
        try:
            is_open = self._check()
            if self.is_given_up:
                raise _GivenUp(f"{self.root} is no longer used, and can be unmounted")
            if is_open:
                return
        except (OSError, StoreError) as error:
            self._release(str(error))
            raise
        self._release(f"{self.root} was mounted again")
        self._offload.call(os.utime, self._device.root)  # opening a store on a disk that hangs would halt the process
        self.backing = self._offload.call(physical_disks.backing_of, self._device.root)
        self._calls.counters = BlockCounters(self._offload.call(physical_disks.block_devices, self._device.root))
        self._offload.call(recovery.claim_device, self._device, *self._owner)
        store = self._opener.open(self._device)
        self._opened, self._identity = SegmentDevice(self.device_id, store, self.clock), store.identity
        self._scan = SpaceScan(self._device, self.stats, self._offload)
        self.times_opened += 1

    def _check(self) -> bool:
        """Whether the device is open, and still mounted. Raises OSError or StoreError if it cannot be used."""
        marker, identity, self._bytes_free, problem = self._offload.call(self._inspect, self._device, self._opened)
        self.found_id = "" if marker is None else marker.device_id
        if marker is None or marker.device_id != self.device_id:
            present = f"device {marker.device_id}" if marker else "no device"
            raise _Absent(f"{self._device.root} has {present}, expected device {self.device_id}; check the mount")
        if self._opened is None or identity != self._identity:
            return False
        self._opened.watch_index(problem, self.clock)
        return True

    def _release(self, why: str) -> None:
        """The device is not opened again before this has returned, so no process has two stores of it."""
        opened, self._opened = self._opened, None
        if opened is not None:
            self._health = DeviceHealth(DEVICE_DOWN, self._health.errors + 1, why)
            opened.abandon()

    def _inspect(self, device: DeviceFiles, opened: SegmentDevice | None) -> _Inspection:
        """All that a check reads, in one call of a native thread. Raises Conflict, Unavailable."""
        marker = self._marker.get(device.root / recovery.MARKER, partial(recovery.check_marker, device, self._owner[0]))
        if marker is None:
            return _Inspection()
        found = _Inspection(marker, None if opened is None else _directory_identity(device), device.free_bytes())
        if opened is not None and marker.device_id == self.device_id and found.identity == self._identity:
            return found._replace(index_problem=opened.index_problem())
        return found

    def _count_error(self, error: BaseException) -> None:
        if not isinstance(error, Unavailable | OSError) or isinstance(error, _NO_FAULTS):
            return
        self._health = DeviceHealth(self._health.status, self._health.errors + 1, self._health.why)
        self._error_times.append(self.clock())
        full = len(self._error_times) == limits.DEVICE_ERRORS_MAX
        is_frequent = full and self._error_times[-1] - self._error_times[0] <= limits.DEVICE_ERRORS_SECONDS
        if is_frequent and self._opened is not None:  # late calls of a released store must not delay its return
            self._set_down(DEVICE_FAILING, str(error))

    def _set_down(self, status: str, why: str) -> None:
        self._health = DeviceHealth(status, self._health.errors, why)
        self._retry_at = self.clock() + limits.DEVICE_RETRY_SECONDS


class IsolatedReader:
    """app.ports.storage.LocalReader whose reads have a time limit. One that exceeds it delays `close`."""

    __slots__ = ("_device", "_lifetime", "_reader", "length")

    def __init__(self, device: IsolatedDevice, reader: SegmentReader) -> None:
        self._device = device
        self._reader = reader
        self._lifetime = Lifetime(reader.close)
        self.length = reader.length

    def read(self, offset: int, length: int) -> memoryview:
        """See ChunkReader."""
        return self._call(lambda: self._reader.read(offset, length))

    def span(self, offset: int, length: int) -> Span | None:
        """See ChunkReader."""
        return self._call(lambda: self._reader.span(offset, length))

    def unverified_span(self, offset: int, length: int) -> Span:
        """See LocalReader."""
        return self._call(lambda: self._reader.unverified_span(offset, length))

    def checksums(self, offset: int, length: int) -> bytes:
        """See LocalReader."""
        return self._reader.checksums(offset, length)

    def is_first_read(self, offset: int, length: int) -> bool:
        """See LocalReader."""
        return self._reader.is_first_read(offset, length)

    def lendable(self) -> tuple[LentRecord, int] | None:
        """See LocalReader."""
        return self._call(self._reader.lendable)

    def close(self) -> None:
        """See ChunkReader."""
        self._lifetime.end()

    def _call(self, work: Callable[[], T]) -> T:
        self._device.require_not_closed()
        return self._device.call_in_time(work, on_left=self._stay_open_for)

    def _stay_open_for(self, response: _Response) -> None:
        response.rawlink(self._lifetime.hold())

    def __enter__(self) -> "IsolatedReader":
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()


def _result_or_error(work: Callable[[], Any]) -> tuple[Any, BaseException | None]:
    try:
        return work(), None
    except Exception as error:  # noqa: BLE001 -- raised again in the greenlet that waits
        return None, error


def _close_late_reader(response: _Response) -> None:
    reader, _ = response.get()
    if reader is not None:
        reader.close()


def _directory_identity(device: DeviceFiles) -> tuple[int, int]:
    """File system and inode of the device's directory now. Raises Unavailable."""
    try:
        return device.identity()
    except OSError as error:
        raise system_calls.store_error(error, f"checking {device.root}") from error
