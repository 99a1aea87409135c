"""A burst of uploads on a server whose four disks are slow, and slow clients with and without it. Needs root."""

import re
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing

from tests.support.payloads import MIB, noise
from tests.support.server import Server
from tests.support.slow_uploads import SlowUploads
from tests.support.storage.loop_disk import LoopDisk
from tests.support.throttles import write_limit
from tests.support.waiting import wait_until

PARTS = 24
DISK_BYTES_PER_S = 4_000_000
SLOW_CLIENTS = 6
TRICKLING = 40  # too slow to add noticeably to what three other clients send
CROWD = 80  # their chunks exceed the buffers of both workers, and their rates the initial window


def test_a_burst_on_slow_disks_waits_and_fails_nothing(tmp_path):
    old, pattern = noise(100 * 1024, 1), noise(8 * MIB - 1, 2)
    with ExitStack() as stack:
        disks = [stack.enter_context(closing(LoopDisk(tmp_path / f"disk{n}", 1024 * MIB))).path for n in range(4)]
        devices = ",".join(str(disk / "zapfs") for disk in disks)
        server = stack.enter_context(Server(tmp_path / "data", dev=True, arguments=["--devices", devices]))
        client = server.raw()
        assert [client.call("PUT", "/burst").status, client.call("PUT", "/burst/old", old).status] == [200, 200]

        def put(number):
            with client.connect(120.0) as connection:
                return client.on(connection, "PUT", f"/burst/{number}", bytes([number]) + pattern).status

        stack.enter_context(write_limit(server.pids(), disks, DISK_BYTES_PER_S))
        slow = stack.enter_context(SlowUploads(client, "/burst/slow"))
        for _ in range(SLOW_CLIENTS):
            slow.begin(2 * MIB, 20 * 1024)
        pool = stack.enter_context(ThreadPoolExecutor(PARTS))
        uploads = [pool.submit(put, number) for number in range(PARTS)]
        seen, limits = Counter(), set()
        while wait(uploads, 0.5).not_done:
            seen["read", client.call("GET", "/burst/old").body == old] += 1
            seen["small upload", client.call("PUT", "/burst/small", b"small").status == 200] += 1
            seen["ready", server.admin_get("/ready")[0] == 200] += 1
            metrics = server.admin_get("/metrics")[1]
            limits.update(
                re.findall(r'^zapfs_requests_waiting\{kind="upload",resource="(\w+)"\} [1-9]', metrics, re.MULTILINE)
            )

        assert [upload.result() for upload in uploads] == [200] * PARTS
        assert slow.finish() == {200: SLOW_CLIENTS}
        assert set(seen) == {("read", True), ("small upload", True), ("ready", True)}, seen
        assert limits, "no upload was seen waiting"
        assert not re.search("standby dropped|did not return|failing over", server.log_path.read_text())
        assert client.call("GET", f"/burst/{PARTS - 1}").body == bytes([PARTS - 1]) + pattern


def test_slow_clients_of_an_idle_server_all_begin_and_fast_ones_pass_them(tmp_path):
    """A chunk of the slow clients needs more than a minute, so whatever waits for one is refused."""
    with Server(tmp_path / "data", dev=True) as server, SlowUploads(server.raw(), "/mixed/slow") as slow:
        client = server.raw()
        assert client.call("PUT", "/mixed").status == 200
        for count, rate in ((3, 120 * 1024), (TRICKLING, 1024), (CROWD, 120 * 1024)):
            expected = len(slow.waits_s) + count
            for _ in range(count):
                slow.begin(16 * MIB, rate)
            wait_until(lambda expected=expected: len(slow.waits_s) == expected or slow.results)
            assert not slow.results

        for number in range(8):
            with client.connect(120.0) as connection:
                assert client.on(connection, "PUT", f"/mixed/{number}", noise(9 * MIB, number)).status == 200
        assert not slow.results
