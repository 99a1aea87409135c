"""The chunk store of a cluster: chunks as copies or fragments on its devices, written with a write quorum.

A put sends every fragment to its home device at once and returns when a write quorum of distinct devices holds the
chunk durably; the rest is stored in the background. A device that is down or late is replaced by a handoff device. A
put has no deadline of its own, because a write to a device fails once that makes no progress. A put below the quorum
leaves nothing behind. See docs/internals/cluster.md.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from heapq import merge
from typing import Final

import gevent
from gevent.event import AsyncResult
from gevent.pool import Pool
from gevent.queue import Queue

from app.core import limits
from app.core.errors import DataUnavailable, Overloaded, StoreError
from app.core.model import BlobId
from app.core.placement.cluster_map import ZSTD, Profile, blob_id_of, fragment_id
from app.ports.storage import DISCARDED, BlobFootprint, BlobName, ChunkStoreStats
from app.runtime.buffers import MemoryBudget
from app.runtime.greenlets import run_beside
from app.runtime.processors import machine_budget
from app.runtime.read_memory import READ_MEMORY
from app.runtime.reused_memory import ReusedMemory
from app.services.placement.deletions import delete_from_devices
from app.services.placement.footprints import footprints_on_devices, has_all_fragments
from app.services.placement.fragments import (
    PlacementDeps,
    SlowDevices,
    encoding_memory_bytes,
    is_in_service,
    make_fragments,
    member_devices,
    profile_and_homes,
)
from app.services.placement.reader import (
    ClusterChunkReader,
    CopyReader,
    ErasureCodedReader,
    FragmentSources,
    ReadHistory,
)
from app.services.placement.write_progress import FragmentWrite, WriteProgress
from app.services.placement.write_times import WriteTimes, straggler_seconds


class ClusterChunkStore:
    """app.ports.storage.ChunkStore over devices. One per worker process; closing it does not close the devices."""

    def __init__(self, deps: PlacementDeps) -> None:
        self.deps = deps
        self._writer = FragmentWriter(deps)
        self._ahead = READ_MEMORY.budget
        self._joined = ReusedMemory(limits.RECEIVE_IDLE_BYTES_MAX)
        self._history = ReadHistory(deps)
        self._free_space = FreeSpace(deps)

    def put(self, name: BlobName, data: memoryview) -> None:
        """See ChunkStore: on return a write quorum of distinct devices holds the chunk durably.

        Raises Full when a lack of space prevents the quorum or makes the chunk depend on one host or zone, Unavailable
        when the quorum fails otherwise, and Conflict for an id used before. Nothing of a put that failed stays."""
        self._writer.put(name, data)

    def chunks_at_once(self) -> int:
        """See ports.storage.chunks_at_once."""
        devices = 1 if machine_budget().is_small else len(self.deps.placement().devices)
        return max(1, min(devices, limits.CHUNKS_AT_ONCE_MAX))

    def idle_devices(self) -> int:
        """See ports.storage.idle_devices. Only the reads of this process are known."""
        return max(0, len(self.deps.placement().devices) - self._history.requests.count)

    def is_complete(self, blob_id: BlobId) -> bool:
        """Whether every fragment of a blob is stored, after `finish_writes`."""
        self.finish_writes()
        return has_all_fragments(self.deps, blob_id)

    def finish_writes(self) -> None:
        """Wait for the writes that `put` has left in the background."""
        self._writer.close()

    def open(self, blob_id: BlobId, length: int = 0) -> ClusterChunkReader:
        """See ChunkStore. `length` is required. No device is asked before the first read, which raises Missing when
        every device of the cluster responded that it has nothing of the blob."""
        if not 0 < length <= limits.CHUNK_BYTES_MAX:
            raise ValueError(f"the length of a chunk is 1 to {limits.CHUNK_BYTES_MAX} bytes, not {length}")
        placement = self.deps.placement()
        profile, _ = profile_and_homes(placement, blob_id)
        sources = FragmentSources(self.deps, self._history, placement, profile, blob_id)
        if profile.erasure:
            return ErasureCodedReader(sources, length, self._ahead, self._joined)
        return CopyReader(sources, length, self._ahead)

    def delete(self, blob_id: BlobId) -> bool:
        """See ChunkStore."""
        self.deps.repair_queue.report([blob_id], DISCARDED)
        return self.delete_many([blob_id])[0]

    def delete_many(self, blob_ids: list[BlobId]) -> list[bool]:
        """See ChunkStore."""
        return delete_from_devices(self.deps, blob_ids)

    def footprints(self, blob_ids: Sequence[BlobId]) -> list[BlobFootprint]:
        """See ChunkStore."""
        return footprints_on_devices(self.deps, blob_ids)

    def names(self, after: BlobId = b"") -> Iterator[BlobName]:
        """See ChunkStore."""
        return names_on_devices(self.deps, after)

    def maintain(self) -> int:
        """0: each file host maintains its own devices."""
        return 0

    def stats(self) -> ChunkStoreStats:
        """See ChunkStore. Counts fragments, and bytes as stored on the devices."""
        return sum_device_stats(self.deps)

    def bytes_free(self) -> int:
        """See ChunkStore. The sum over all devices, before redundancy, as FreeSpace last saw them."""
        return self._free_space.bytes_free(self.deps.now_s())

    def close(self) -> None:
        """Wait for writes in the background."""
        self._writer.close()


def names_on_devices(deps: PlacementDeps, after: BlobId = b"", *, skips_failed: bool = True) -> Iterator[BlobName]:
    """See ChunkStore.names: one name per blob, in the order of ids. Memory holds at most a page of names per device.

    A device that fails is skipped: other devices hold fragments of the same blobs, and a later call lists the rest.
    Without `skips_failed`, it raises DataUnavailable.
    """
    last = after
    pages = [_names_on(deps, number, after, skips_failed) for number in member_devices(deps.placement())]
    for name in merge(*pages, key=lambda each: each.blob_id):
        blob_id = blob_id_of(name.blob_id)
        if blob_id != last:
            last = blob_id
            yield BlobName(blob_id, name.chunk_id, name.ref_id)


def stats_of_devices(deps: PlacementDeps, numbers: Sequence[int]) -> dict[int, ChunkStoreStats]:
    """By number, of the devices that respond."""
    pool = Pool(limits.LOCATE_DEVICES_AT_ONCE)
    responses = pool.map(lambda number: _stats_of(deps, number), numbers)
    return {number: stats for number, stats in zip(numbers, responses, strict=True) if stats is not None}


def sum_device_stats(deps: PlacementDeps) -> ChunkStoreStats:
    """The sum over the devices that respond: fragments, and bytes as stored on the devices."""
    stats = stats_of_devices(deps, member_devices(deps.placement())).values()
    return ChunkStoreStats(
        sum(each.blobs for each in stats),
        sum(each.bytes_live for each in stats),
        sum(each.bytes_allocated for each in stats),
        sum(each.bytes_free for each in stats),
        sum(each.segments for each in stats),
    )


class FreeSpace:
    """Bytes free on all devices together. Every FREE_SPACE_POLL_SECONDS, the new devices and the next few in turn are
    asked in the background. A device that does not respond is not full: it counts with what it had."""

    _DEVICES_PER_POLL = 8  # every worker of every gateway polls, so this must not grow with the cluster

    def __init__(self, deps: PlacementDeps) -> None:
        self._deps = deps
        self._bytes = limits.FREE_SPACE_UNKNOWN_BYTES
        self._by_device: dict[int, int] = {}
        self._turns: list[int] = []  # devices, the least recently asked first
        self._asked_s = float("-inf")

    def bytes_free(self, now_s: float) -> int:
        """The newest known sum; never blocks. `now_s`: seconds of the monotonic clock."""
        if now_s - self._asked_s >= limits.FREE_SPACE_POLL_SECONDS:
            self._asked_s = now_s
            gevent.spawn(self._ask)
        return self._bytes

    def _ask(self) -> None:
        members = member_devices(self._deps.placement())
        waiting = [number for number in self._turns if number in members]
        asked = [*set(members).difference(waiting), *waiting[: self._DEVICES_PER_POLL]]
        self._turns = [*waiting[self._DEVICES_PER_POLL :], *asked]
        responses = stats_of_devices(self._deps, asked)
        known = {**self._by_device, **{number: stats.bytes_free for number, stats in responses.items()}}
        self._by_device = {number: known[number] for number in members if number in known}
        if self._by_device:
            self._bytes = sum(self._by_device.values())


def _names_on(deps: PlacementDeps, number: int, after: BlobId, skips_failed: bool) -> Iterator[BlobName]:
    while True:
        try:
            page = deps.device(number).list_fragments(b"", None, after, limits.INDEX_PAGE_NAMES)
        except StoreError as error:
            if skips_failed:
                return
            raise DataUnavailable(f"device {number}: {error}") from error
        yield from page
        if len(page) < limits.INDEX_PAGE_NAMES:
            return
        after = page[-1].blob_id


def _stats_of(deps: PlacementDeps, number: int) -> ChunkStoreStats | None:
    try:
        return deps.device(number).stats()
    except StoreError:
        return None


_CLOSE_SECONDS_MAX: Final = 30.0  # for the writes in the background; repair completes the rest
_RECHECK_SECONDS: Final = 0.1  # of a write that is old, but no older than the others
_FULL_LINK_BYTES_PER_S: Final = limits.MIB  # of one among twenty writes at 200 Mbit/s


class FragmentWriter:
    """Writes chunks. One per worker process; fragments in flight take at most `fragment_bytes`, or one chunk's."""

    def __init__(self, deps: PlacementDeps) -> None:
        self._deps = deps
        self._budget = MemoryBudget(deps.fragment_bytes, limits.ADMITTED_WAIT_SECONDS_MAX)
        self._times = WriteTimes(deps.now_s, deps.domain_of)
        self._memory = ReusedMemory(limits.FRAGMENTS_IDLE_BYTES_MAX)
        self._slow_devices = SlowDevices(deps.now_s, limits.SLOW_WRITES_SECONDS_MAX)
        self._in_background: set[gevent.Greenlet[..., None]] = set()

    def put(self, name: BlobName, data: memoryview) -> None:
        """See ClusterChunkStore.put. The caller may reuse the buffer of `data` on return."""
        if not 0 < len(data) <= limits.CHUNK_BYTES_MAX:
            raise ValueError(f"a blob has 1 to {limits.CHUNK_BYTES_MAX} bytes, not {len(data)}")
        deps = self._deps
        progress = WriteProgress(deps.placement(), name.blob_id, self._is_promising, deps.is_node_up, deps.devices_up)
        profile = progress.profile
        memory = min(encoding_memory_bytes(profile, len(data)), self._deps.fragment_bytes)
        self._budget.take(memory)
        self._memory.begin()
        try:
            fragments = self._fragments(profile, data)
        except BaseException:
            self._end(memory)
            raise
        attempt = _QuorumWrite(self._deps, name, fragments, progress, self._slow_devices, self._times)
        attempt.ended = partial(self._end, memory)
        try:
            attempt.run_until_acknowledged(partial(self._awaits_stragglers, len(data)))
        except BaseException:
            self._run_in_background(attempt.abandon)
            raise
        if not progress.is_acceptable:
            self._run_in_background(attempt.abandon).join(limits.UNDO_SECONDS_MAX)
            raise progress.error()
        if progress.pending:
            self._run_in_background(attempt.finish)
        else:
            attempt.finish()

    def _awaits_stragglers(self, length: int) -> bool:
        """The last chunks of one large upload are no queue."""
        is_exempt = length > limits.CHUNK_BYTES_MAX // 2 and len(self._in_background) < limits.CHUNKS_AT_ONCE_MAX
        return machine_budget().is_small or not is_exempt

    def _end(self, memory: int) -> None:
        self._memory.end()
        self._budget.give(memory)

    def _is_promising(self, number: int) -> bool:
        deps = self._deps
        return (
            is_in_service(deps.placement(), number)
            and deps.is_node_up(number)
            and not self._slow_devices.is_slow(number)
        )

    def close(self, seconds: float = _CLOSE_SECONDS_MAX) -> None:
        """Wait for writes in the background, at most `seconds`."""
        gevent.joinall(list(self._in_background), timeout=seconds)

    def _fragments(self, profile: Profile, data: memoryview) -> list[memoryview]:
        """The bytes to store, by fragment index. None refers to the buffer of `data`."""
        codec = self._deps.codec_of(profile)
        if profile.compression == ZSTD:
            return self._deps.offload.call(make_fragments, profile, codec, self._deps.compressor, data)
        if codec is None:
            copy = self._memory.take(len(data))
            copy[:] = data
            return [copy] * profile.width
        room = self._memory.take(codec.payload_bytes(len(data)) * profile.width)
        if len(data) <= limits.FAST_INLINE_BYTES_MAX:
            return codec.encode_into(data, room)
        return self._deps.offload.call(codec.encode_into, data, room)

    def _run_in_background(self, function: Callable[[], None]) -> "gevent.Greenlet[..., None]":
        writing: gevent.Greenlet[..., None] = gevent.spawn(function)
        self._in_background.add(writing)
        writing.link(self._in_background.discard)
        return writing


class _QuorumWrite:
    """The writes of one put. `ended` is called once, when no write to a device is in flight any more."""

    ended: Callable[[], None]

    def __init__(
        self,
        deps: PlacementDeps,
        name: BlobName,
        fragments: list[memoryview],
        progress: WriteProgress,
        slow_devices: SlowDevices,
        times: WriteTimes,
    ) -> None:
        self._deps = deps
        self._name = name
        self._fragments = fragments
        self._progress = progress
        self._slow_devices = slow_devices
        self._times = times
        self._answers: Queue[AsyncResult[StoreError | None]] = Queue()
        self._under_way: dict[AsyncResult[StoreError | None], tuple[FragmentWrite, float]] = {}
        self._late: set[FragmentWrite] = set()
        self._without_handoff: list[FragmentWrite] = []  # late, but the budget was used up
        self._recheck_s = 0.0
        times.handoffs.earn(sum(map(len, fragments)))
        steps = progress.begin()
        behind = [step for step in steps if times.is_far_behind(step.device)]
        omitted = behind if behind and progress.can_do_without(behind) else []
        for step in steps:
            is_omitted = step in omitted
            self._start(progress.on_failed(step, Overloaded("its queue is too long")) if is_omitted else step)

    def run_until_acknowledged(self, awaits_stragglers: Callable[[], bool]) -> None:
        """Return when the put may return, or cannot become acceptable."""
        begun_s = self._deps.now_s()
        self._run_until(self._may_acknowledge)
        if not self._progress.is_acceptable:
            return
        now_s = self._deps.now_s()
        self._times.record_quorum(now_s - begun_s)
        if awaits_stragglers() and (more_s := straggler_seconds(now_s - begun_s)):
            self._run_until(lambda: not self._progress.awaits_any(self._late), now_s + more_s)

    def _may_acknowledge(self) -> bool:
        """Whether the put can return: it is acceptable, and waiting would not protect it from the loss of a host or
        zone."""
        progress = self._progress
        return progress.is_acceptable and not (progress.pending and progress.awaits_redundancy(self._late))

    def _run_until(self, enough: Callable[[], bool], until_s: float = math.inf) -> None:
        """Process responses and start further writes until `enough()`, until no write is in flight, or until
        `until_s`."""
        while self._under_way and not enough():
            now_s = self._deps.now_s()
            if now_s >= until_s:
                return
            response = self._next_response(min(until_s, self._next_late_s()) - now_s)
            if response is None:
                self._check_for_late(self._deps.now_s())
                continue
            step, _ = self._under_way.pop(response)
            error = response.get()
            if error is None:
                self._progress.on_stored(step)
            else:
                self._start(self._progress.on_failed(step, error))
                while self._without_handoff and self._progress.depends_on(self._late):
                    self._start(self._progress.on_late(self._without_handoff.pop()))
            for further in self._progress.spread_further():
                self._start(further)

    def finish(self) -> None:
        """Continue until every fragment is stored or no device is left to try; an incomplete blob is queued for
        repair."""
        try:
            self._run_until(lambda: False)
            if not self._progress.is_complete:
                self._deps.repair_queue.report([self._name.blob_id], "partial")
        finally:
            self._release()

    def abandon(self) -> None:
        """Delete every fragment that is stored or may still arrive; no version refers to them.

        Nothing is deleted when a device had the id already: an earlier put wrote it, and versions may refer to it.
        """
        try:
            gevent.joinall([gevent.spawn(self._delete, step) for step in self._progress.begun])
            for response in list(self._under_way):
                response.wait()
                self._delete(self._under_way.pop(response)[0])
            if not self._progress.conflicts:
                self._deps.repair_queue.report([self._name.blob_id], DISCARDED)
        finally:
            self._release()

    def _release(self) -> None:
        """Call `ended` when the last write has ended: until then the fragments take memory."""
        gevent.wait(list(self._under_way))
        self.ended()

    def _start(self, step: FragmentWrite | None) -> None:
        if step is None:
            return
        sending = run_beside(self._send, step)
        self._under_way[sending] = step, self._deps.now_s()
        sending.rawlink(self._answers.put)

    def _send(self, step: FragmentWrite) -> StoreError | None:
        """Store one fragment; None, or why it failed."""
        name = BlobName(fragment_id(self._name.blob_id, step.fragment), self._name.chunk_id, self._name.ref_id)
        request = self._times.requests.begin(step.device)
        try:
            self._deps.device(step.device).put(name, self._fragments[step.fragment])
        except StoreError as error:
            return error
        finally:
            self._times.requests.end(step.device, request)
        return None

    def _delete(self, step: FragmentWrite) -> None:
        if self._progress.conflicts:
            return
        try:
            self._deps.device(step.device).delete_many([fragment_id(self._name.blob_id, step.fragment)])
        except StoreError:
            return  # the orphan sweep deletes what is left

    def _next_response(self, timeout_s: float) -> "AsyncResult[StoreError | None] | None":
        try:
            return self._answers.get(timeout=None if timeout_s == math.inf else max(timeout_s, 0.001))
        except gevent.queue.Empty:
            return None

    def _next_late_s(self) -> float:
        waits = [begun_s for step, begun_s in self._under_way.values() if step not in self._late]
        return max(min(waits, default=math.inf) + self._times.late_after_s(), self._recheck_s)

    def _check_for_late(self, now_s: float) -> None:
        times = self._times
        for step, begun_s in list(self._under_way.values()):
            if step in self._late or now_s - begun_s < times.late_after_s():
                continue
            size = len(self._fragments[step.fragment])
            if not times.requests.is_behind(step.device, size / _FULL_LINK_BYTES_PER_S):
                self._recheck_s = now_s + _RECHECK_SECONDS
                continue
            self._late.add(step)
            self._slow_devices.mark_slow(step.device)
            if self._progress.depends_on(self._late) or times.handoffs.try_spend(size):
                self._start(self._progress.on_late(step))
            else:
                self._without_handoff.append(step)
