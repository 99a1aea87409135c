"""A burst of uploads on a server whose four disks are slow. Needs root."""

import re
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing

from tests.support.payloads import MIB, noise
from tests.support.server import Server
from tests.support.storage.loop_disk import LoopDisk
from tests.support.throttles import write_limit

PARTS = 24
DISK_BYTES_PER_S = 4_000_000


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
        assert set(seen) == {("read", True), ("small upload", True), ("ready", True)}, seen
        assert limits, "no upload was seen waiting"
        assert not re.search("standby dropped|did not return|failing over", server.log_path.read_text())
        assert client.call("GET", f"/burst/{PARTS - 1}").body == bytes([PARTS - 1]) + pattern
