"""The space that segments of the default size take on real file systems, according to `df`. Needs root."""

import shutil
from contextlib import closing

import pytest

from app.ports.storage import DiskPosition
from app.runtime import disk_space
from app.runtime.durable_files import sync_file_system
from tests.chaos.upgrade import releases
from tests.support.payloads import MIB, noise
from tests.support.server import Server
from tests.support.storage.chunk_stores import device_at, drop_contents, name_of, opened
from tests.support.storage.loop_disk import LoopDisk
from tests.support.waiting import wait_until

DISK_BYTES = 2048 * MIB
OBJECT = noise(28 * MIB, 1)
OBJECTS = 10  # more than one segment
STORED = OBJECTS * len(OBJECT)


def used(disk):
    sync_file_system(disk.path)
    return shutil.disk_usage(disk.path).used


def body(number):
    """Rotated, so that no chunk is deduplicated."""
    return OBJECT[number:] + OBJECT[:number]


def growth_by_uploads(server, disk):
    """Upload the objects and stop the server, which seals its last segment."""
    with server:
        assert server.raw().call("PUT", "/space").status == 200
        before = used(disk)
        for number in range(OBJECTS):
            assert server.raw().call("PUT", f"/space/{number}", body(number)).status == 200
        during = used(disk)
        server.stop()
    return during - before


def segment_bytes(directory):
    return sum(path.stat().st_blocks * 512 for path in directory.rglob("*.seg"))


def waste_as_much_as_xfs_can(directory):
    """XFS allocates up to a file's size beyond its end. How much depends on the file's extents, which vary by run."""
    for path in directory.rglob("*.seg"):
        size = path.stat().st_size
        with path.open("r+b") as segment:
            assert disk_space.reserve(segment.fileno(), size, size)
    assert segment_bytes(directory) >= STORED * 2


@pytest.mark.parametrize("kind", ["ext4", "xfs", "btrfs"])
def test_segments_take_one_byte_for_each_byte_of_data(tmp_path, kind):
    with closing(LoopDisk(tmp_path / "disk", DISK_BYTES, kind)) as disk:
        growth = growth_by_uploads(Server(disk.path, workers=1, dev=True), disk)
        assert STORED < growth < STORED + 40 * MIB  # the open segment is allocated 32 MiB ahead
        assert segment_bytes(disk.path) < STORED * 1.01


def test_space_that_release_0_4_0_wasted_returns_on_a_full_xfs(tmp_path):
    released = releases.unpack("da679f99", tmp_path / "release")
    with closing(LoopDisk(tmp_path / "disk", DISK_BYTES, "xfs")) as disk:
        growth_by_uploads(Server(disk.path, workers=1, dev=True, zapfs=released), disk)
        waste_as_much_as_xfs_can(disk.path)
        disk.fill()
        arguments = ["--gc-interval-s", "1", "--disk-reserve-bytes", str(64 * MIB)]
        with Server(disk.path, workers=1, dev=True, arguments=arguments) as server:
            wait_until(lambda: server.raw().call("PUT", "/space/new", noise(MIB, 2)).status == 200, interval_s=0.2)
            assert segment_bytes(disk.path) < STORED + 40 * MIB
            assert all(server.raw().call("GET", f"/space/{number}").body == body(number) for number in range(OBJECTS))


def test_scrub_adds_tables_of_contents_without_wasting_space_on_xfs(tmp_path):
    with closing(LoopDisk(tmp_path / "disk", 512 * MIB, "xfs")) as disk:
        device = device_at(disk.path / "device")
        with opened(device) as store:
            for number in range(16):
                store.put(name_of(number), memoryview(OBJECT)[:MIB])
        drop_contents(device)
        [segment] = device.segments.iterdir()
        before = segment.stat()
        with opened(device) as store:
            assert store.scrub(DiskPosition(), 32 * MIB).next is None
        assert segment.stat().st_size > before.st_size
        assert segment.stat().st_blocks < before.st_blocks * 1.01
