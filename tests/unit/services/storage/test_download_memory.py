"""Downloads share a memory budget, whatever form the data is stored in, and slow ones do not hold up fast ones."""

import tracemalloc
from contextlib import ExitStack, closing
from random import Random

import gevent
import pytest

from app.adapters.storage.codecs import Zstd
from app.core.checksums import NOTHING_DECLARED
from app.core.errors import Overloaded
from app.core.limits import KIB, MIB
from app.core.machine_budget import MachineBudget
from app.core.model import Bucket
from app.core.placement.cluster_map import ZSTD, erasure_coded_profile, replicated_profile
from app.core.s3.headers import parse_write_options
from app.runtime.buffers import MemoryBudget
from app.runtime.download_budget import PLACE_BYTES, SMALLEST_PIECE_BYTES, DownloadBudget
from app.runtime.read_memory import READ_MEMORY
from app.runtime.tasks import ThreadPool
from app.services.context import ObjectRef, UploadBody
from app.services.placement.compressed_disk import CompressedDisk
from app.services.s3.objects import ReadSelection
from app.services.storage import byte_streams, chunk_pieces, reader
from app.services.storage.storage_classes import ProfileSelector
from tests.support.in_process_server import OWNER, BytesBody, InProcessServer
from tests.support.remotes.memory_remote import MemoryRemote
from tests.support.remotes.tiered_server import Tiers
from tests.support.storage.chunk_stores import bytes_of, device_at, opened
from tests.support.storage.memory_cluster import placed
from tests.support.storage.slow_reads import start_read
from tests.support.waiting import until

DATA = Random(1).randbytes(4 * MIB + 300_001).hex().encode()  # two chunks, which compress to half
SHARED_BYTES = 8 * MIB
SLOW = 40
PROFILES = {
    "copies": replicated_profile(1, "STANDARD", 2),
    "coded": erasure_coded_profile(1, "STANDARD", 2, 2),
    "degraded": erasure_coded_profile(1, "STANDARD", 2, 2),
    "coded-compressed": erasure_coded_profile(1, "STANDARD", 2, 2, ZSTD),
}


class Clock:
    now_s = 0.0


@pytest.fixture
def clock(monkeypatch):
    """Only the clients of a test take time."""
    clock = Clock()
    monkeypatch.setattr(byte_streams, "monotonic", lambda: clock.now_s)
    return clock


@pytest.fixture
def budget(monkeypatch, clock):
    budget = DownloadBudget(SHARED_BYTES, 100 * PLACE_BYTES)
    for module in (reader, byte_streams):
        monkeypatch.setattr(module, "DOWNLOADS", budget)
    monkeypatch.setattr(READ_MEMORY, "budget", MemoryBudget(0, 0))
    yield budget
    assert (budget.places.used, budget.slow.held, budget.fast.held, budget.slow.count, budget.fast.count) == (0,) * 5


def server_with_object(stack, root, kind, *, is_encrypted=False):
    if kind == "tier":
        tiers = Tiers(root, MemoryRemote("cold", "frozen"))
        stack.callback(tiers.zapfs.close)
        tiers.put(DATA, encrypted=is_encrypted)
        tiers.work()
        assert not tiers.current().attributes.is_here
        return tiers.zapfs
    if kind in PROFILES:
        cluster = stack.enter_context(placed(PROFILES[kind], 4))
        zapfs = stack.enter_context(closing(InProcessServer(root, cluster.store)))
        zapfs.drafts.profiles = ProfileSelector(lambda: cluster.placement)
    else:
        disk = stack.enter_context(opened(device_at(root / "disk")))
        offload = stack.enter_context(closing(ThreadPool(1)))
        chunks = CompressedDisk(disk, Zstd, offload, compresses=kind == "compressed")
        zapfs = stack.enter_context(closing(InProcessServer(root, chunks)))
    zapfs.store.bucket_create(Bucket(zapfs.sources.new_id(), "bucket", OWNER.canonical_id, zapfs.now_ms))
    options = parse_write_options({"x-amz-server-side-encryption": "AES256"} if is_encrypted else {}, zapfs.now_ms)
    zapfs.objects.put(zapfs.call(), ObjectRef("bucket", b"k"), options, UploadBody(BytesBody(DATA), NOTHING_DECLARED))
    if kind == "degraded":
        cluster.stop(1, 3)
    return zapfs


def content(piece):
    return piece if isinstance(piece, bytes) else bytes_of(piece)


def check_budget(begin, clock):
    """Check the budget for downloads that `begin(start, length)` starts."""
    with ExitStack() as stack:
        tracemalloc.start()
        stack.callback(tracemalloc.stop)
        slow = [iter(stack.enter_context(closing(begin(0, len(DATA))))) for _ in range(SLOW)]
        for turn in range(3):
            held = [next(each) for each in slow]
            clock.now_s += 10
            if not turn:
                first = content(held[0])
            elif turn == 1:
                first += content(held[0])
        lengths = [len(content(piece)) for piece in held]
        assert sum(lengths) <= SHARED_BYTES // 2
        assert tracemalloc.get_traced_memory()[0] - len(first) <= SHARED_BYTES // 2 + SLOW * PLACE_BYTES
        tracemalloc.stop()
        with closing(begin(70_001, len(DATA) - 70_004)) as fast:
            pieces = [content(piece) for piece in fast]
        assert b"".join(pieces) == DATA[70_001:-3]
        assert len(pieces) < len(DATA) // SMALLEST_PIECE_BYTES // 2
        assert first + content(held[0]) + b"".join(map(content, slow[0])) == DATA


@pytest.mark.parametrize(
    ("kind", "is_encrypted"),
    [
        *((kind, False) for kind in ("disk", "compressed", "tier", *PROFILES)),
        *((kind, True) for kind in ("disk", "coded", "tier")),
    ],
)
def test_slow_downloads_hold_little_and_a_fast_one_gets_large_pieces(tmp_path, budget, clock, kind, is_encrypted):
    with ExitStack() as stack:
        zapfs = server_with_object(stack, tmp_path, kind, is_encrypted=is_encrypted)

        def begin(*span):
            return zapfs.objects.get(zapfs.call(), ObjectRef("bucket", b"k"), ReadSelection(span=lambda _: span)).pieces

        check_budget(begin, clock)


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_slow_download_of_a_small_machine_holds_16_kib_until_it_is_fast(
    tmp_path, budget, clock, monkeypatch, is_encrypted
):
    monkeypatch.setattr(chunk_pieces, "machine_budget", lambda: MachineBudget(1, 256 * MIB))
    budget.limit(0, PLACE_BYTES)
    with ExitStack() as stack:
        zapfs = server_with_object(stack, tmp_path, "coded", is_encrypted=is_encrypted)
        for start, length in ((70_001, 2 * MIB), (7 * MIB - 5, 70_000), (len(DATA) - 100_001, 100_001)):
            selection = ReadSelection(span=lambda _, span=(start, length): span)
            pieces = list(zapfs.objects.get(zapfs.call(), ObjectRef("bucket", b"k"), selection).pieces)
            assert b"".join(pieces) == DATA[start : start + length]
            assert max(map(len, pieces[:60])) == 16 * KIB
            assert len(pieces) < 100


def test_downloads_from_a_minio_volume_share_the_budget(budget, clock):
    def read(start, length):
        for offset in range(start, start + length, MIB):
            yield DATA[offset : min(offset + MIB, start + length)]

    check_budget(lambda *span: byte_streams.read_in_blocks(read, *span), clock)


def test_download_without_a_place_waits_and_is_then_refused_but_small_ranges_are_served(tmp_path, budget):
    budget.limit(SHARED_BYTES, PLACE_BYTES)
    with ExitStack() as stack:
        zapfs = server_with_object(stack, tmp_path, "copies")
        with closing(start_read(zapfs, b"k")):
            waiting = gevent.spawn(zapfs.get, b"k")
            until(lambda: budget.places.waiting == 1)
            assert zapfs.get(b"k", (5, 64 * KIB)) == DATA[5 : 5 + 64 * KIB]
            budget.places.wait_seconds_max = 0.01
            with pytest.raises(Overloaded):
                zapfs.get(b"k")
        assert waiting.get() == DATA
        assert budget.places.waiting == 0


def test_client_that_slows_down_loses_the_share_of_fast_ones():
    budget = DownloadBudget(SHARED_BYTES, 100 * PLACE_BYTES)
    download, *_ = (budget.begin(4 * MIB) for _ in range(100))
    download.record(2 * MIB, 0.001)
    assert download.allowance() == 4 * MIB
    download.record(2 * MIB, 2.0)
    assert (download.allowance(), budget.fast.held) == (SMALLEST_PIECE_BYTES, 0)
