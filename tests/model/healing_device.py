"""A device in memory whose every call may be interrupted, and which notifies the model before each change.

Knows the rules of app.ports.storage. Rot is flipped into what is stored; every read notices it.
"""

from contextlib import AbstractContextManager
from functools import partial

from app.core.errors import Conflict, Corrupt, Missing, result_or_error
from app.ports.storage import ChunkStoreStats, StoredFragment
from tests.support.storage.memory_order import MemoryOrder


class WorldReader(AbstractContextManager):
    """app.ports.storage.ChunkReader of a sound fragment."""

    def __init__(self, data):
        self._data = memoryview(data)
        self.length = len(data)

    def read(self, offset, length):
        return self._data[offset : offset + length]

    def span(self, offset, length):
        """There is no file to send."""

    def close(self):
        """Nothing is open."""

    def __exit__(self, *_):
        self.close()


class WorldDevice(MemoryOrder):
    """A simulated device. `before(what, device, fragment)` runs before every call, and may raise or yield."""

    def __init__(self, number, before, clock):
        super().__init__()
        self.number = number
        self.clock = clock
        self.device_id = f"{number:032x}"
        self.held_by_id = {}  # fragment id -> (name, bytes, sound)
        self.repaired_s = {}  # fragment id -> when a sound one was put where a damaged one had been
        self.rotten = set()
        self._before = before

    def put(self, name, data):
        self._before("put", self, name.blob_id)
        if name.blob_id in self.held_by_id:
            raise Conflict("held already")
        self.held_by_id[name.blob_id] = name, bytes(data), True
        if name.blob_id in self.rotten:
            self.rotten.discard(name.blob_id)
            self.repaired_s[name.blob_id] = self.clock()

    def read_fragment(self, fragment_id):
        self._before("whole", self, fragment_id)
        return memoryview(self._sound(fragment_id))

    def verify(self, fragment_id):
        self._before("verify", self, fragment_id)
        return len(self._sound(fragment_id))

    def read_small(self, fragment_ids, bytes_max):
        self._before("whole", self, fragment_ids[0])
        return [memoryview(self._sound(one)) if self.is_sound(one) else None for one in fragment_ids]

    def verify_small(self, fragment_ids):
        self._before("verify", self, fragment_ids[0])
        return [len(self._sound(one)) if self.is_sound(one) else 0 for one in fragment_ids]

    def put_many(self, fragments):
        return [result_or_error(partial(self.put, name, data)) for name, data in fragments]

    put_bulk = put_many

    def _enter(self, what):
        self._before(what, self, None)

    def _stored(self):
        return [StoredFragment(name, len(data)) for name, data, _ in self.held_by_id.values()]

    def _stored_ids(self):
        return self.held_by_id

    def _intact(self, fragment_id):
        return memoryview(self._sound(fragment_id)) if self.is_sound(fragment_id) else None

    def delete_many(self, fragment_ids):
        for fragment_id in fragment_ids:
            self._before("delete", self, fragment_id)
            self.held_by_id.pop(fragment_id, None)
        return [True] * len(fragment_ids)

    delete_bulk = delete_many

    def has_many(self, fragment_ids):
        self._before("held", self, None)
        return [fragment_id in self.held_by_id for fragment_id in fragment_ids]

    def list_fragments(self, first, end, after, limit):
        self._before("page", self, None)
        within = (i for i in self.held_by_id if first <= i and (end is None or i < end) and i > after)
        return [self.held_by_id[i][0] for i in sorted(within)[:limit]]

    def stats(self):
        size = sum(len(data) for _, data, _ in self.held_by_id.values())
        return ChunkStoreStats(len(self.held_by_id), size, size, 1 << 40, 1)

    def open(self, blob_id, length=0):
        self._before("open", self, blob_id)
        return WorldReader(self._sound(blob_id))

    def read_cached(self, wanted):
        """Nothing is cached."""

    span_cached = read_cached

    def close(self):
        """Nothing is open."""

    def rot(self, fragment_id):
        name, data, _ = self.held_by_id[fragment_id]
        self.held_by_id[fragment_id] = name, data, False
        self.rotten.add(fragment_id)

    def is_sound(self, fragment_id):
        return fragment_id in self.held_by_id and self.held_by_id[fragment_id][2]

    def _sound(self, fragment_id):
        if fragment_id not in self.held_by_id:
            raise Missing("no such fragment")
        _, data, sound = self.held_by_id[fragment_id]
        if not sound:
            raise Corrupt("a flipped bit")
        return data
