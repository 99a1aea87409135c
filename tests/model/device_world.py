"""One real device under a seeded order of writes, deletions, merges, kills, a full disk, bad sectors and reconnections.

It checks the invariant of docs/internals/device-index.md. A survivor keeps the device open, as the other workers of a
server do. A second process changes it, and is killed before a seeded system call. That process is simulated, because
only one that shares the survivor's index can run in this one: from its death on, its calls fail and its files are
closed. tests/chaos/power_failure.py adds what this cannot show, the loss of unsynced pages in real file systems.
"""

import errno
import os
import random
import shutil
import threading
from collections import Counter
from contextlib import contextmanager, suppress

from app.adapters.storage import deletion, index_rebuild, recovery, shared_sync
from app.adapters.storage.compaction import SegmentMaintenance
from app.adapters.storage.device import IsolatedDevice
from app.adapters.storage.device_files import MERGING_SUFFIX, DeviceFiles
from app.adapters.storage.device_state import OPEN, read_state
from app.adapters.storage.index import Index
from app.adapters.storage.index_layers import IndexLayers
from app.adapters.storage.index_watch import check_index
from app.adapters.storage.segment_format import PAGE
from app.adapters.storage.segment_writer import BlobWrite, SegmentWriter
from app.core.checksums import block_checksums
from app.core.errors import Full, StoreError
from app.ports.storage import DEVICE_UP
from app.runtime import disk_space
from tests.support.storage.chunk_stores import device_at, name_of, opened, payload_of, read_all
from tests.support.storage.disk_faults import BadSectors, files_in_use, remount

_ROOMY, _NEARLY_FULL, _FULL = range(3)  # nearly full: a merge has room, and its checkpoint has none


class _Killed(BaseException):
    """Ends a call of the second process."""


def _payload(number):
    return payload_of(number, 1 + number * 7919 % 9_000)


def _id(number):
    return name_of(number).blob_id


class DeviceWorld:
    """The device and its ledger of blob numbers.

    `stored`, `deleted`: as acknowledged. `uncertain`: their last change failed, or they have a bad sector. `events`:
    how often each situation arose.
    """

    def __init__(self, directory, seed, monkeypatch):
        self.dice, self.events = random.Random(seed), Counter()
        self.stored, self.deleted, self.uncertain = set(), set(), set()
        self._directory, self._space, self._written = directory, _ROOMY, 0
        self._calls_left, self._actor, self._descriptors = None, None, set()
        self._sectors = BadSectors(monkeypatch)
        self._files = device_at(
            directory / "disk",
            locks=directory / "run",
            segment_bytes_max=96 << 10,
            step_bytes=32 << 10,
            small_index_bytes=0,
            entropy=random.Random(f"{seed}/ids").randbytes,
            sync=lambda fd: os.fdatasync(fd),  # which is replaced below
        )
        self._intercept(monkeypatch)
        marker = recovery.prepare_device(self._files, "cluster", "node")
        self.events.clear()
        self._survivor = IsolatedDevice(marker.device_id, self._files, ("cluster", "node"), lambda: 0.0)
        self._open()

    def run(self, steps):
        """Raises AssertionError."""
        moves = {self._write: 8, self._delete: 6, self._maintain: 6, self._change_space: 2}
        moves |= {self._damage: 0.6, self._reconnect: 1}
        try:
            for _ in range(steps):
                self.dice.choices(list(moves), list(moves.values()))[0]()
                self._check()
            self._come_to_rest()
        finally:
            self._end_process()
            self._survivor.close()
        shutil.rmtree(self._files.index)
        with opened(self._files) as store:
            self._check_records(store)

    # --- faults

    def _intercept(self, monkeypatch):
        """No cached page is lost here, so syncs are only points at which a process can die."""
        for name in ("unlink", "rename", "ftruncate", "pwritev", "pwrite"):
            monkeypatch.setattr(os, name, self._mortal(getattr(os, name)))
        for owner, name in ((os, "fsync"), (os, "fdatasync"), (shared_sync, "sync_file_system")):
            monkeypatch.setattr(owner, name, self._mortal(lambda _: None))
        for name in ("add", "remove", "move", "set_sealed", "forget_segments"):
            monkeypatch.setattr(Index, name, self._mortal(getattr(Index, name)))
        punch = disk_space.punch if self.dice.random() < 0.4 else lambda *_: False
        monkeypatch.setattr(disk_space, "punch", self._mortal(punch))
        monkeypatch.setattr(disk_space, "allocate", self._needing_space(disk_space.allocate, _FULL))
        monkeypatch.setattr(IndexLayers, "save", self._mortal(self._needing_space(IndexLayers.save, _NEARLY_FULL)))
        monkeypatch.setattr(DeviceFiles, "is_space_low", lambda _: self._space != _ROOMY)
        rebuild, open_file, close_file = index_rebuild.rebuild, os.open, os.close

        def counted_rebuild(*arguments):
            self.events["rebuild"] += 1
            rebuild(*arguments)

        def recorded_open(*arguments, **options):
            fd = open_file(*arguments, **options)
            if self._actor == threading.get_ident():
                self._descriptors.add(fd)
            return fd

        def recorded_close(fd):
            self._descriptors.discard(fd)
            close_file(fd)

        monkeypatch.setattr(index_rebuild, "rebuild", counted_rebuild)
        monkeypatch.setattr(os, "open", recorded_open)
        monkeypatch.setattr(os, "close", recorded_close)

    def _mortal(self, call):
        def calling(*arguments, **options):
            if self._calls_left is not None and self._actor == threading.get_ident():
                if not self._calls_left:
                    raise _Killed
                self._calls_left -= 1
            return call(*arguments, **options)

        return calling

    def _needing_space(self, call, fails_from):
        def calling(*arguments):
            if self._space >= fails_from:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            return call(*arguments)

        return calling

    @contextmanager
    def _second_process(self, calls_max):
        self._calls_left = self.dice.randrange(calls_max) if self.dice.random() < 0.3 else None
        self._actor, is_killed = threading.get_ident(), False
        try:
            yield
        except _Killed:
            self.events["kill"] += 1
            is_killed = True
        finally:
            self._actor = None
            self._descriptors = {fd for fd in self._descriptors if os.path.lexists(f"/proc/self/fd/{fd}")}
        if is_killed:
            self._end_process()

    def _end_process(self):
        for fd in list(self._descriptors):
            os.close(fd)
        self._writer = SegmentWriter(self._store._device, self._store._index)
        self._maintenance = SegmentMaintenance(self._store._device, self._store._index)

    def _open(self):
        self._survivor.check_health()
        assert self._survivor.health().status == DEVICE_UP, self._survivor.health()
        self._store = self._survivor._opened._store
        self._end_process()

    # --- moves

    def _write(self):
        first, self._written = self._written, self._written + self.dice.randint(1, 8)
        blobs = {number: memoryview(_payload(number)) for number in range(first, self._written)}
        self.uncertain |= blobs.keys()
        errors = []
        if self.dice.random() < 0.3:
            errors = self._survivor.put_many([(name_of(number), data) for number, data in blobs.items()])
        else:
            with self._second_process(8):
                errors = self._writer.commit([BlobWrite(name_of(n), b, block_checksums(b)) for n, b in blobs.items()])
        assert all(error is None or (self._space and isinstance(error, Full)) for error in errors), errors
        acknowledged = {number for number, error in zip(blobs, errors, strict=False) if error is None}
        self.stored |= acknowledged
        self.uncertain -= acknowledged

    def _delete(self):
        numbers = self.dice.sample(sorted(self.stored), min(len(self.stored), self.dice.randint(1, 12)))
        outcomes = [None] * len(numbers)
        with self._second_process(25):
            outcomes = deletion.delete_blobs(self._store._device, self._store._index, [*map(_id, numbers)])
        for number, outcome in zip(numbers, outcomes, strict=True):
            assert not isinstance(outcome, StoreError), outcome
            if outcome is not False:
                self.stored.remove(number)
                (self.deleted if outcome and number not in self.uncertain else self.uncertain).add(number)

    def _maintain(self):
        """A refused deletion keeps its lock on a segment until its batch ends."""
        device = self._store._device
        busy = [key for key in device.pending_ids() if os.path.exists(device.path(key)) and self.dice.random() < 0.3]
        before = set(device.segment_ids())
        with self._second_process(40), suppress(*([Full] if self._space else [])):
            held = [os.open(device.path(segment_id), os.O_RDONLY) for segment_id in busy]
            for fd in held:
                deletion.system_calls.try_lock_byte_shared(fd, deletion.MERGE_LOCK_BYTE)
            try:
                self._maintenance.step()
            finally:
                for fd in held:
                    os.close(fd)
        self.events["merge"] += bool(set(device.segment_ids()) - before)
        self.events["unfinished merge"] += any(self._store._index.count(key).blobs for key in self._copies())

    def _copies(self):
        return self._files.segment_ids(MERGING_SUFFIX)

    def _change_space(self):
        self._space = self.dice.choice((_ROOMY, _ROOMY, _NEARLY_FULL, _NEARLY_FULL, _FULL))

    def _damage(self):
        """Mostly in one of the last records, where a disk was writing when it lost power."""
        if self.stored:
            number = self.dice.choice(sorted(self.stored)[-self.dice.choice((3, 3, 1_000)) :])
            if place := self._store._index.get(_id(number)):
                self._sectors.add(
                    self._files.path(place.segment_id), self.dice.randrange(place.offset, place.end, PAGE)
                )
                self.uncertain.add(number)
                self.events["bad sector"] += 1

    def _reconnect(self):
        former = self._directory / "former"
        self._end_process()
        self._store.watch.wait()
        remount(self._files.root, former)
        self._open()
        assert not files_in_use(former)
        shutil.rmtree(former)
        self.events["reconnection"] += 1
        self._check_records(self._store)

    # --- the invariant

    def _check(self):
        assert (read_state(self._files).word, self.events["rebuild"]) == (OPEN, 0), read_state(self._files)
        self._check_index(self._store)

    def _check_index(self, store):
        assert not any(store.has_many([*map(_id, self.deleted)])), "a deleted blob is present"
        assert all(store.has_many([*map(_id, self.stored - self.uncertain)])), "a blob was lost"

    def _check_records(self, store):
        self._check_index(store)
        for number in self.stored - self.uncertain:
            assert read_all(store, _id(number)) == _payload(number)
        for number in self.uncertain:
            with suppress(StoreError):
                assert read_all(store, _id(number)) == _payload(number)

    def _come_to_rest(self):
        self._space = _ROOMY
        self._end_process()
        for _ in range(3):
            self._maintenance.step()
        assert not self._copies(), "a merge stays unfinished"
        check_index(self._store._device, self._store._index)
        self._check_records(self._store)
        self._check()
