"""A cluster in memory for tests of placing: devices whose faults are set by the test, a layout over them, a store.

Knows the ports DeviceStore and Suspects. Nothing survives the process.
"""

import math
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from time import monotonic
from typing import Any

from gevent.event import Event

from app.adapters.storage import codecs
from app.adapters.storage.codecs import Zstd
from app.core import limits
from app.core.errors import Corrupt, Full, Missing, StoreError, Unavailable, result_or_error
from app.core.model import BlobId, FileSpan, make_id
from app.core.placement.cluster_map import IN, Device, Layout, Node, Placement, Profile, blob_id_for
from app.ports.storage import BlobName, BlobRange, ChunkStoreStats, StoredFragment
from app.runtime.tasks import ThreadPool
from app.services.placement.fragments import PlacementDeps
from app.services.placement.store import ClusterChunkStore
from tests.support.storage.chunk_stores import payload_of
from tests.support.storage.memory_chunk_store import MemoryStore
from tests.support.storage.memory_order import MemoryOrder


class Reported:
    """app.ports.storage.RepairQueue that remembers."""

    def __init__(self) -> None:
        self.reports: list[tuple[BlobId, str]] = []

    def report(self, blob_ids: Sequence[BlobId], why: str) -> None:
        self.reports += [(blob_id, why) for blob_id in blob_ids]


class FaultyDevice(MemoryOrder):
    """app.ports.storage.DeviceStore in memory. `fault`: what every call raises. `gate`: cleared, calls wait for it.
    `rotten`: fragments that read as damaged. `calls`: what was asked, for tests that count."""

    def __init__(self, number: int) -> None:
        super().__init__()
        self.device_id = f"{number:032x}"
        self.store = MemoryStore()
        self.fault: StoreError | None = None
        self.refuses_puts: StoreError | None = None
        self.gate = Event()
        self.gate.set()
        self.rotten: set[BlobId] = set()
        self.calls: list[tuple[str, BlobId, int]] = []

    def _enter(self, what: str, blob_id: BlobId = b"", length: int = 0) -> None:
        self.calls.append((what, blob_id, length))
        self.gate.wait()
        if self.fault is not None:
            raise self.fault

    def put(self, name: BlobName, data: memoryview) -> None:
        self._enter("put", name.blob_id, len(data))
        if self.refuses_puts is not None:
            raise self.refuses_puts
        self.store.put(name, data)

    def open(self, blob_id: BlobId, length: int = 0) -> "FaultyReader":
        if not length:
            self._enter("open", blob_id)
            with self.store.open(blob_id) as reader:
                length = reader.length
        return FaultyReader(self, blob_id, length)

    def read(self, blob_id: BlobId, offset: int, length: int, whole: int) -> memoryview:
        self._enter("read", blob_id, length)
        if blob_id in self.rotten:
            raise Corrupt("rotten")
        with self.store.open(blob_id, whole) as reader:
            return reader.read(offset, length)

    def read_cached(self, wanted: BlobRange) -> None:
        return None

    def span_cached(self, wanted: BlobRange) -> None:
        return None

    def read_fragment(self, fragment_id: BlobId) -> memoryview:
        with self.store.open(fragment_id) as reader:
            return self.read(fragment_id, 0, reader.length, reader.length)

    def delete_many(self, fragment_ids: Sequence[BlobId]) -> list[bool]:
        self._enter("delete")
        return self.store.delete_many(list(fragment_ids))

    delete_bulk = delete_many

    def has_many(self, fragment_ids: Sequence[BlobId]) -> list[bool]:
        self._enter("held")
        names = {name.blob_id for name in self.store.names()}
        return [fragment in names for fragment in fragment_ids]

    def list_fragments(self, first: bytes, end: bytes | None, after: BlobId, limit: int) -> list[BlobName]:
        self._enter("page")
        names = sorted(self.store.names(), key=lambda name: name.blob_id)
        inside = [name for name in names if name.blob_id >= first and (end is None or name.blob_id < end)]
        return [name for name in inside if name.blob_id > after][:limit]

    def verify(self, fragment_id: BlobId) -> int:
        return len(self.read_fragment(fragment_id))

    def read_small(self, fragment_ids: Sequence[BlobId], bytes_max: int) -> list[memoryview | None]:
        self._enter("read_small")
        return list(self._small(fragment_ids, bytes_max))

    def verify_small(self, fragment_ids: Sequence[BlobId]) -> list[int]:
        self._enter("verify_small")
        return [len(data or b"") for data in self._small(fragment_ids, limits.SMALL_BATCH_BYTES_MAX)]

    def _small(self, fragment_ids: Sequence[BlobId], bytes_max: int) -> Iterator[memoryview | None]:
        for fragment_id in fragment_ids:
            data = None
            with suppress(Missing), self.store.open(fragment_id) as reader:
                if reader.length <= min(bytes_max, limits.SMALL_RANGE_BYTES_MAX):
                    bytes_max -= reader.length
                    data = None if fragment_id in self.rotten else reader.read(0, reader.length)
            yield data

    def put_many(self, fragments: Sequence[tuple[BlobName, memoryview]]) -> list[StoreError | None]:
        self._enter("put_many", length=sum(len(data) for _, data in fragments))
        return [self.refuses_puts or result_or_error(partial(self.store.put, *each)) for each in fragments]

    def put_bulk(self, fragments: Sequence[tuple[BlobName, memoryview]]) -> list[StoreError | None]:
        return self.put_many(fragments) if len(fragments) > 1 else [result_or_error(partial(self.put, *fragments[0]))]

    def _stored(self) -> list[StoredFragment]:
        return [StoredFragment(name, len(data)) for name, data in self.store.in_written_order()]

    def _intact(self, fragment_id: BlobId) -> memoryview | None:
        with suppress(Missing, Corrupt), self.store.open(fragment_id) as reader:
            return None if fragment_id in self.rotten else reader.read(0, reader.length)
        return None

    def stats(self) -> ChunkStoreStats:
        self._enter("stats")
        return self.store.stats()

    def close(self) -> None:
        self.store.close()


class FaultyReader:
    """app.ports.storage.ChunkReader that asks with its first read."""

    def __init__(self, device: FaultyDevice, blob_id: BlobId, length: int) -> None:
        self._device = device
        self._blob_id = blob_id
        self.length = length

    def read(self, offset: int, length: int) -> memoryview:
        return self._device.read(self._blob_id, offset, length, self.length)

    def span(self, offset: int, length: int) -> FileSpan | None:
        self._device.calls.append(("span", self._blob_id, length))
        return None

    def close(self) -> None:
        return None

    def __enter__(self) -> "FaultyReader":
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()


def placed_name(profile: int, number: int) -> BlobName:
    """A blob name under a profile; neighbours in number are in other groups."""
    spread = (number * 40_503 % 65_536).to_bytes(2, "big")
    fresh = make_id(1_700_000_000_000 + number, number.to_bytes(8, "big") + spread)
    return BlobName(blob_id_for(profile, fresh), number.to_bytes(32, "big"), fresh)


class MemoryCluster:
    """An in-memory cluster with one device per node, numbered from 1. Group g starts at 1 + g % devices and wraps."""

    def __init__(self, offload: ThreadPool, profile: Profile, devices: int, **ground: Any) -> None:
        self.profile = profile
        self.devices: dict[int, Any] = {number: FaultyDevice(number) for number in range(1, devices + 1)}
        self.suspects = Reported()
        self.placement = placement_of(profile, devices)
        self.store = ClusterChunkStore(
            PlacementDeps(
                placement=lambda: self.placement,
                device=self.devices.__getitem__,
                codec=codecs.codec_for,
                compressor=Zstd(),
                repair_queue=self.suspects,
                offload=offload,
                # Without early hedges, so that a busy machine does not change which devices are read.
                **{"now_s": monotonic, "hedge_s_min": math.inf} | ground,
            )
        )

    def name(self, number: int) -> BlobName:
        """A blob name of this cluster's profile."""
        return placed_name(self.profile.number, number)

    def put(self, number: int, length: int = 1000, data: bytes | None = None) -> bytes:
        """Put a blob and wait until nothing of it is under way any more."""
        data = payload_of(number, length) if data is None else data
        self.store.put(self.name(number), memoryview(data))
        self.store.close()
        return data

    def read(self, number: int, length: int) -> bytes:
        with self.store.open(self.name(number).blob_id, length) as reader:
            return bytes(reader.read(0, length))

    def homes(self, number: int) -> tuple[int, ...]:
        return self.placement.homes(self.name(number).blob_id)

    def holding(self, number: int) -> dict[int, list[int]]:
        """Device -> the fragments of a blob it holds."""
        blob = self.name(number).blob_id[:14]
        held = {
            each: sorted(name.blob_id[14] for name in device.store.names() if name.blob_id[:14] == blob)
            for each, device in self.devices.items()
        }
        return {each: indices for each, indices in held.items() if indices}

    def stop(self, *numbers: int) -> None:
        for number in numbers:
            self.devices[number].fault = Unavailable("down")

    def start(self, *numbers: int) -> None:
        for number in numbers or self.devices:
            self.devices[number].fault = None


def placement_of(profile: Profile, devices: int, groups: int = 16, turn: int = 0) -> Placement:
    """A placement of that many devices; `turn` moves every group on by so many devices."""
    rows = tuple(
        tuple(1 + (group + turn + index) % devices for index in range(min(profile.width, devices)))
        for group in range(groups)
    )
    return Placement(
        groups=groups,
        nodes={f"n{number}": Node(f"n{number}", "", "default", 0) for number in range(1, devices + 1)},
        devices={number: Device(number, f"{number:032x}", f"n{number}", 1, IN) for number in range(1, devices + 1)},
        profiles={profile.number: profile},
        classes={profile.storage_class: profile.number},
        current=Layout(1 + turn, {profile.width: rows}),
    )


@contextmanager
def placed(profile: Profile, devices: int, **ground: Any) -> Iterator[MemoryCluster]:
    """A cluster with two native threads, its background work done at the end."""
    offload = ThreadPool(2)
    env = MemoryCluster(offload, profile, devices, **ground)
    try:
        yield env
    finally:
        for device in env.devices.values():
            if isinstance(device, FaultyDevice):
                device.gate.set()
        env.store.close()
        offload.close()


FULL = Full("full")
ABSENT = Missing("absent")
