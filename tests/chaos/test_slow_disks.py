"""Pre-written space on real file systems: where it is used, and the cache flushes that it saves. Needs root."""

import itertools
import os
import statistics
from contextlib import ExitStack, closing
from unittest.mock import patch

import pytest

from app.adapters.storage import segment_format, segments
from app.core import limits
from app.runtime.prewritten import SyncHistory
from tests.bench.latency.disk import simulated_disk
from tests.bench.layouts import servers
from tests.support.payloads import MIB, noise
from tests.support.storage.chunk_stores import device_at, name_of, opened, payload_of, recovered_blobs, segment_files
from tests.support.storage.loop_disk import LoopDisk


def clock_with_steps_of(seconds):
    return itertools.count(0, seconds).__next__


@pytest.mark.parametrize(
    ("kind", "sync_s", "is_prewritten"),
    [("ext4", 0.008, True), ("xfs", 0.008, True), ("ext4", 0.0, False), ("btrfs", 0.008, False)],
)
def test_segments_are_prewritten_only_on_slow_disks_without_copy_on_write(tmp_path, kind, sync_s, is_prewritten):
    blobs = {name_of(number).blob_id: payload_of(number, 9000) for number in range(1, 13)}
    with closing(LoopDisk(tmp_path / "disk", 1024 * MIB, kind)) as disk:
        device = device_at(disk.path / "device", step_bytes=8 * MIB, clock=clock_with_steps_of(sync_s))
        with opened(device) as store:
            for number, data in enumerate(blobs.values(), 1):
                store.put(name_of(number), memoryview(data))
            with segment_files(device)[0].open("rb") as segment:
                assert (os.lseek(segment.fileno(), 0, os.SEEK_HOLE) > MIB) == is_prewritten
        assert segment_files(device)[0].stat().st_size < MIB
        assert recovered_blobs(device)[1] == blobs


def test_a_log_is_extended_only_at_its_end_and_not_on_a_nearly_full_disk(tmp_path):
    history = SyncHistory(clock_with_steps_of(0.008))
    for _ in range(limits.PREWRITE_SLOW_SYNCS):
        with history.timing():
            pass
    with closing(LoopDisk(tmp_path / "disk", 1024 * MIB)) as disk, (disk.path / "log").open("wb", 0) as log:
        log.write(b"frames")
        disk.fill()
        assert not history.extend_log(log.fileno(), 6)
        disk.empty()
        assert [history.extend_log(log.fileno(), end) for end in (5, 6, 7)] == [False, True, False]
        assert (disk.path / "log").read_bytes() == b"frames" + bytes(limits.PREWRITE_BYTES)


def test_a_lone_put_on_four_slow_disks_takes_at_most_nine_flushes(tmp_path):
    mounts, bodies = [tmp_path / f"disk-{n}" for n in range(4)], [noise(100 * 1024, n) for n in range(120)]
    with ExitStack() as stack:
        disks = [stack.enter_context(simulated_disk(mount)) for mount in mounts]
        client = stack.enter_context(servers.zapfs(servers.Site(servers.DISKS, tmp_path, mounts))).raw()
        assert client.call("PUT", "/slow").status == 200
        for disk in disks:
            disk.delay(servers.SLOW_DISKS.flush_s)
        flushes = []
        with client.connect(60.0) as link:
            for number, body in enumerate(bodies):
                assert client.on(link, "PUT", f"/slow/{number}", body).status == 200
                flushes.append(sum(disk.syncs for disk in disks))
        # Periodic work adds about six flushes per second, so the mean would depend on the speed of the machine.
        assert statistics.median(after - before for before, after in itertools.pairwise(flushes[-101:])) <= 9
        assert [client.call("GET", f"/slow/{number}").body for number in range(120)] == bodies


@pytest.mark.parametrize("kind", ["ext4", "xfs"])
def test_a_recovery_skips_unused_space_with_few_reads_and_finds_the_records_after_it(tmp_path, kind):
    with closing(LoopDisk(tmp_path / "disk", 1024 * MIB, kind)) as disk:
        head = segment_format.SegmentHead(1, bytes(segment_format.KEY_BYTES), ())
        record = segment_format.RecordHead(name_of(1), 1, 1, False, bytes(8))
        offsets = [2 * segment_format.PAGE, limits.PREWRITE_BYTES, 32 * MIB]
        with (disk.path / "segment").open("wb", buffering=0) as file:
            os.posix_fallocate(file.fileno(), 0, 64 * MIB)
            file.write(bytes(limits.PREWRITE_BYTES))
            for offset in offsets:
                os.pwrite(file.fileno(), segment_format.encode_record_head(head, offset, record), offset)
        disk.remount()
        with (disk.path / "segment").open("rb") as file, patch("os.pread", wraps=os.pread) as pread:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
            before = disk.counts()
            assert list(segments.walk_records(file.fileno(), head, 64 * MIB)) == [(at, record) for at in offsets]
        assert disk.counts().since(before).reads < 32
        assert pread.call_count < 2 * limits.PREWRITE_BYTES // segment_format.PAGE
