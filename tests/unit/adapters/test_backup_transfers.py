"""Requests to a distant destination: how many there are, how many run at once, and the combined indexes."""

import io
import os
import tracemalloc
from collections import Counter

import gevent
import pytest

from app.adapters.cluster.local import run_in_this_thread as run
from app.adapters.kms.local import Sealer
from app.backup.rules.progress import Progress
from app.backup.stores import combined_indexes, contents, inventory, transfers, watchdog
from app.backup.stores.blocks import BlockStore, key_of
from app.backup.stores.catalog import Catalog
from app.backup.stores.files import DirectoryFiles
from app.backup.stores.repository import Repository
from app.core import limits
from app.core.errors import Full, Unavailable
from app.runtime.transfer_activity import report_activity
from tests.support.backup.backup_destination import Destination
from tests.support.backup.backups import flip_bit

CHUNKS = [number.to_bytes(2) * 500 for number in range(100)]  # one for each pack


class DistantFiles(DirectoryFiles):
    """Other greenlets run during each request. `total` and `peak` count requests by method and folder."""

    def __init__(self, root):
        super().__init__(root, run)
        self.name = "https://distant/bucket"
        self.total, self.peak, self.running = Counter(), Counter(), Counter()

    def request(self, method, path, *arguments):
        kind = f"{method} {path.partition('/')[0]}"
        self.total[kind] += 1
        self.running[kind] += 1
        self.peak[kind] = max(self.peak[kind], self.running[kind])
        try:
            for _ in range(5):
                gevent.sleep(0)
            return getattr(super(), method)(path, *arguments)
        finally:
            self.running[kind] -= 1

    def read(self, path, start=0, length=0):
        return self.request("read", path, start, length)

    def write(self, path, data):
        return self.request("write", path, data)

    def remove(self, path):
        return self.request("remove", path)

    def reset(self):
        self.total.clear()
        self.peak.clear()


@pytest.fixture(params=[None, Sealer(bytes(32), os.urandom)], ids=["unencrypted", "encrypted"])
def distant(tmp_path, request, monkeypatch):
    monkeypatch.setattr(limits, "PACK_BYTES", 1000)
    monkeypatch.setattr(transfers, "usable_memory", lambda: 64_000)  # enough for four packs
    monkeypatch.setattr(combined_indexes, "PACKS_MIN", 10)
    destination = Destination(tmp_path, request.param)
    files = DistantFiles(destination.root)
    destination.repository = Repository(files)
    destination.repository.unlock(request.param)
    return destination, files


def for_restore(destination):
    blocks = BlockStore(destination.repository.files, Catalog(destination.work / "restore.db"), run, os.urandom)
    blocks.load(Progress(), only_reads=True)
    return blocks


def combined(destination):
    destination.back_up(1, CHUNKS)
    assert destination.blocks().combine_indexes() == []
    (file,) = destination.root.glob("indexes/*")
    return file


def test_packs_are_transferred_concurrently_within_the_memory_limit(distant):
    destination, files = distant
    destination.back_up(1, CHUNKS)
    assert files.peak["write packs"] == 4
    files.reset()
    blocks = destination.blocks()
    assert files.peak["read packs"] > 8
    files.reset()
    blocks.catalog.want(map(key_of, CHUNKS))
    received = []
    for found in blocks.read_wanted():
        assert files.total["read packs"] <= len(received) + 4
        received += [data for _, data in found]
    assert (sorted(received), files.peak["read packs"]) == (CHUNKS, 4)
    if destination.repository.key_id:
        files.reset()
        assert not inventory.check_packs(files, run, Progress()).damaged
        assert files.peak["read packs"] == 4
    destination.back_up(2, CHUNKS[:1])
    destination.prune()
    assert files.peak["remove packs"] > 1
    assert destination.problems() == {"b2": ""}


def test_failure_of_any_concurrent_write_fails_the_backup(distant, monkeypatch):
    destination, files = distant
    blocks = destination.blocks()
    outcomes = iter([None, Full("full"), None])

    def write(*_):
        if error := next(outcomes):
            raise error

    def store():
        for chunk in CHUNKS[:3]:
            blocks.put(key_of(chunk), chunk, len(chunk))
        blocks.flush()

    monkeypatch.setattr(files, "request", write)
    with pytest.raises(Full):
        store()


def test_block_in_two_packs_is_returned_once(distant):
    blocks = distant[0].blocks()
    for _ in range(2):
        blocks.put_copy(key_of(CHUNKS[0]), CHUNKS[0], 1000)
    blocks.flush()
    blocks.catalog.want([key_of(CHUNKS[0])])
    assert [data for found in blocks.read_wanted() for _, data in found] == CHUNKS[:1]


def test_restore_starts_without_a_request_for_each_pack(distant):
    destination, files = distant
    combined(destination)
    destination.back_up(2, [b"newer"])
    destination.blocks().combine_indexes()
    files.reset()
    blocks = for_restore(destination)
    assert files.total == {"read indexes": 2, "read packs": 1}
    assert [data for _, data in blocks.read_all(map(key_of, [*CHUNKS, b"newer"]))] == [*CHUNKS, b"newer"]


def test_damaged_combined_indexes_cost_only_requests(distant):
    destination, _ = distant
    file = combined(destination)
    intact = file.read_bytes()
    for damaged in (b"", intact[:-1], b"?" + intact[1:], intact[:-500] + bytes(500)):
        file.write_bytes(damaged)
        assert [data for _, data in for_restore(destination).read_all(map(key_of, CHUNKS))] == CHUNKS


def test_combined_indexes_do_not_vouch_for_a_pack(distant):
    destination, _ = distant
    combined(destination)
    catalog = destination.blocks().catalog
    lost, truncated, flipped = (destination.root / catalog.copies(key_of(chunk))[0][0] for chunk in CHUNKS[:3])
    lost.unlink()
    truncated.write_bytes(truncated.read_bytes()[:-1])
    flip_bit(flipped, flipped.stat().st_size - 1)
    assert [for_restore(destination).has(key_of(chunk)) for chunk in CHUNKS[:3]] == [False, False, True]
    assert destination.problems() == {"b1": "chunks missing or damaged: 3"}


def test_only_a_prune_deletes_combined_indexes(distant):
    destination, files = distant
    old = combined(destination)
    destination.back_up(2, [*CHUNKS[:20], *(chunk + b"new" for chunk in CHUNKS[:10])])
    destination.blocks().combine_indexes()
    assert (len(list(destination.root.glob("indexes/*"))), files.total["remove indexes"]) == (2, 0)
    destination.prune()
    files.reset()
    for_restore(destination)
    assert (old.exists(), files.total["read packs"]) == (False, 0)


def test_slow_transfer_renews_the_lock_and_counts_as_progress(distant, monkeypatch):
    destination, files = distant
    events = set()
    blocks = destination.blocks()
    blocks.load(Progress(lambda _: events.add("progress")))

    def write(*_):
        with gevent.Timeout(30):
            while len(events) < 2:
                report_activity()
                gevent.sleep(0.001)

    monkeypatch.setattr(transfers, "_POLL_SECONDS", 0.001)
    monkeypatch.setattr(files, "request", write)
    blocks.put(key_of(CHUNKS[0]), CHUNKS[0], 1000)
    blocks.before_write = lambda: events.add("renewal")
    blocks.flush()


@pytest.mark.parametrize("is_moving", [True, False])
def test_watchdog_limits_only_the_time_without_progress(monkeypatch, is_moving):
    def poll(*_, **__):
        gevent.sleep(0)
        return finished

    def transfer():
        for _ in range(100):
            if is_moving:
                report_activity()
            gevent.sleep(0)
        finished.append(True)

    finished = []
    monkeypatch.setattr(watchdog.gevent, "wait", poll)
    guard = watchdog.CallWatchdog("distant", 10 * watchdog._POLL_SECONDS)
    if is_moving:
        guard.call(transfer)
    else:
        with pytest.raises(Unavailable, match="does not respond"):
            guard.call(transfer)


@pytest.mark.parametrize("sealer", [None, Sealer(bytes(32), os.urandom)], ids=["unencrypted", "encrypted"])
@pytest.mark.parametrize("random_bytes", [1024, limits.FILE_BLOCK_BYTES], ids=["compressible", "incompressible"])
def test_storing_a_database_takes_the_memory_of_two_packs(tmp_path, monkeypatch, sealer, random_bytes):
    monkeypatch.setattr(limits, "PACK_BYTES", 2 * limits.MIB)
    monkeypatch.setattr(contents, "FILE_BLOCKS_AT_ONCE", 2)
    file = io.BytesIO(b"".join(os.urandom(random_bytes).ljust(limits.FILE_BLOCK_BYTES) for _ in range(300)))
    blocks = Destination(tmp_path, sealer).blocks()
    tracemalloc.start()
    try:
        tree = contents.store_file(blocks, file, run, Progress())
        blocks.flush()
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 2.6 * limits.PACK_BYTES
    assert contents.read_small_file(blocks, tree) == file.getvalue()
