"""Runs in the guest, and uses a real server with two devices."""

from collections.abc import Sequence
from pathlib import Path

import app
from app.core.limits import MIB
from tests.support.payloads import noise
from tests.support.server import Server
from tests.support.waiting import wait_until
from tests.support.wire.connection import Answer

SECONDS_MAX = 600.0  # emulation takes 10 to 30 times as long
_PROMPT_COLLECTION = {"ZAPFS_GC_GRACE_S": "0", "ZAPFS_GC_INTERVAL_S": "1"}


def _started(directory: str, **environment: str) -> Server:
    arguments = ["--devices", f"{directory}/a,{directory}/b"]
    tree = Path(app.__file__).parents[1]
    server = Server(
        Path(directory, "data"), workers=1, dev=True, arguments=arguments, environment=environment, cwd=tree
    )
    return server.start(SECONDS_MAX)


def _request(server: Server, method: str, target: str, body: bytes) -> Answer:
    with server.raw().connect(SECONDS_MAX) as connection:
        return server.raw().on(connection, method, target, body)


def _call(server: Server, status: int, method: str, target: str, body: bytes = b"") -> bytes:
    response = _request(server, method, target, body)
    assert response.status == status, f"{method} {target}: {response}\n{server.log_tail()}"
    return response.body


def survive_kill(directory: str, sizes: Sequence[int]) -> list[int]:
    """The sizes of the objects that are intact after SIGKILL."""
    with _started(directory) as server:
        _call(server, 200, "PUT", "/bucket")
        for size in sizes:
            _call(server, 200, "PUT", f"/bucket/{size}", noise(size, size))
            assert _call(server, 200, "GET", f"/bucket/{size}") == noise(size, size)
        server.kill()
        server.start(SECONDS_MAX)
        intact = [size for size in sizes if _call(server, 200, "GET", f"/bucket/{size}") == noise(size, size)]
        server.stop()
        checked = server.fsck()
        assert checked.returncode == 0, checked.stdout + checked.stderr
        return intact


def fill_up(directory: str) -> int:
    """Upload until the dataset is full, delete everything, and upload again. Returns the MiB that it took at first."""
    with _started(directory, ZAPFS_DISK_RESERVE_BYTES=str(32 * MIB), **_PROMPT_COLLECTION) as server:
        _call(server, 200, "PUT", "/bucket")
        stored = 0
        while (status := _upload(server, stored)) == 200:
            stored += 1
        assert status == 507, server.log_tail()
        for number in range(stored):
            assert _call(server, 200, "GET", f"/bucket/{number}") == noise(4 * MIB, number)
        for number in range(stored):
            _call(server, 204, "DELETE", f"/bucket/{number}")
        wait_until(lambda: _upload(server, stored) == 200, 120, describe=server.log_tail, interval_s=1)
        return 4 * stored


def _upload(server: Server, number: int) -> int:
    return _request(server, "PUT", f"/bucket/{number}", noise(4 * MIB, number)).status
