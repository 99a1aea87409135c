"""What the simulated disk and network count, and when packets arrive."""

import struct

from tests.bench.latency import disk, hard_disk
from tests.bench.latency.network import Network


def test_disk_counts_flushes_and_requests_that_do_not_continue_the_last(tmp_path):
    with (tmp_path / "image").open("w+b") as image:
        one = disk.Disk(image.fileno())
        for offset in (0, 4, 100, 104):
            one.reply(disk.WRITE, memoryview(struct.pack("<8xQI20x", offset, 4) + b"data"))
        one.reply(disk.FSYNC, memoryview(bytes(16)))
        assert one.reply(disk.READ, memoryview(struct.pack("<8xQI20x", 2, 4))) == b"tada"
    assert (one.syncs, one.seeks) == (1, 2)


def test_hard_disk_seeks_once_for_a_sequential_read_in_unequal_requests():
    drive, offset, seconds = hard_disk.Drive(), 1 << 30, 0.0
    for size in [1 << 20, 256 << 10] * 6:
        seconds += drive.read(offset, size)
        offset += size
    assert round((seconds - (offset - (1 << 30)) / hard_disk.BYTES_PER_S) / hard_disk.SEEK_S) == 1


def packet(source: int, target: int, data: bytes = b"") -> bytes:
    return b"\x45" + bytes(19) + struct.pack("!HH8xB7x", source, target, 5 << 4) + data


def test_network_counts_one_round_trip_for_a_request_and_its_response():
    network = Network([80])
    for each in ((999, 80, b"a"), (80, 999), (999, 80, b"b"), (80, 998, b"other")):
        network.admit(packet(*each), 0.0)
    assert network.round_trips == 0
    for each in ((80, 999, b"c"), (999, 80), (80, 999, b"d")):
        network.admit(packet(*each), 0.0)
    assert network.round_trips == 1


def test_network_delays_the_slow_host_more_and_keeps_the_order_of_a_connection():
    network = Network([80, 81])
    network.delay(1.0, 30.0, [81])
    assert [network.admit(packet(*ends), 0.0) for ends in ((999, 80), (999, 81), (81, 999))] == [0.5, 15.5, 15.5]
    network.delay(0)
    assert network.admit(packet(999, 81), 1.0) == 15.5
