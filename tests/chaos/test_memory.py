"""Bodies stream: a worker's memory does not follow the size of what passes through it."""

from pathlib import Path

from tests.chaos.memory import MIB, grow
from tests.support.server import Server

IDLE_BYTES_MAX = 101 * MIB  # the largest is the process of the admin API and the console; S3 workers take 64
ONE_UPLOAD_BYTES_MAX = 96 * MIB  # two chunk buffers of 8 MiB, what sockets and threads hold, and the allocator's slack


def test_half_a_gibibyte_passes_without_growing_the_worker(tmp_path: Path) -> None:
    with Server(tmp_path / "data", workers=1, dev=True) as server:
        growth = grow(server, 512 * MIB)
        assert growth.idle_bytes <= IDLE_BYTES_MAX, growth
        assert growth.peak_bytes - growth.idle_bytes <= ONE_UPLOAD_BYTES_MAX, growth
        server.stop()
