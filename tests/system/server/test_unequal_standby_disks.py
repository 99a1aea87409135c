"""A server on small file systems of the sizes 1, 1, 5 and 10 keeps its standbys while they fill up. Needs root."""

import contextlib
import json
import os
import re
import signal
import subprocess
from pathlib import Path

import pytest

from app.adapters.standby.link import commits_stopped
from app.core.limits import KIB, MIB
from app.operations.node.data_dir import DataDir
from app.runtime.disk_space import free_bytes
from tests.support.server import Server
from tests.support.waiting import wait_until

SIZES = {"a": 1, "b": 1, "c": 5, "d": 10}
UNIT_MIB = 400  # a small disk has room for a standby while it is empty
RESERVE = 48 * MIB


@pytest.fixture
def server(tmp_path):
    with contextlib.ExitStack() as stack:
        for name, size in SIZES.items():
            (tmp_path / name).mkdir()
            subprocess.run(
                ["mount", "-t", "tmpfs", "-o", f"size={size * UNIT_MIB}m", name, tmp_path / name], check=True
            )
            stack.callback(subprocess.run, ["umount", "-l", tmp_path / name], check=True)
        devices = ",".join(str(tmp_path / name / "zapfs") for name in SIZES)
        arguments = ["--devices", devices, "--disk-reserve-bytes", str(RESERVE)]
        made = stack.enter_context(Server(tmp_path / "data", workers=1, dev=True, arguments=arguments))
        made.client().create_bucket(Bucket="first")
        assert standbys(made) == "ab"
        yield made


def standbys(server):
    record = json.loads((server.data_dir / "server.json").read_text())
    return "".join(sorted(Path(record["places"][place]["path"]).parents[1].name for place in record["standbys"]))


def has_remains(root):
    return any(root.glob("[ab]/zapfs/server/metadata*")) or any(root.glob("[ab]/zapfs/server/secrets"))


def test_standbys_leave_the_small_disks_before_uploads_fill_them(server, tmp_path):
    client, stored = server.client(), 0
    while free_bytes(tmp_path / "a") > RESERVE + 48 * MIB:
        client.put_object(Bucket="first", Key=f"large-{stored}", Body=os.urandom(16 * MIB))
        stored += 1
    wait_until(lambda: standbys(server) == "cd" and not has_remains(tmp_path), describe=server.log_tail)
    for name in "ab":
        take_the_rest(tmp_path / name)
    for number in range(20):
        client.put_object(Bucket="first", Key=f"small-{number}", Body=os.urandom(16 * KIB))
    assert stored > 20
    assert (standbys(server), "standby dropped" in server.log_path.read_text()) == ("cd", False)


def take_the_rest(disk):
    with (disk / "others").open("wb", buffering=0) as others, contextlib.suppress(OSError):
        while others.write(bytes(MIB)):
            pass


def test_standbys_that_are_dropped_on_disks_without_a_free_byte_are_replaced_and_deleted(server, tmp_path):
    client, keeper = server.client(), keeper_of(server)
    suspend(server, keeper)  # or it would move them in time
    try:
        for name in "ab":
            take_the_rest(tmp_path / name)
        keys = []
        while standbys(server):
            keys.append(f"small-{len(keys)}")
            client.put_object(Bucket="first", Key=keys[-1], Body=os.urandom(16 * KIB))
        assert (free_bytes(tmp_path / "a"), free_bytes(tmp_path / "b")) == (0, 0)
    finally:
        os.kill(keeper, signal.SIGCONT)
    wait_until(lambda: standbys(server) == "cd" and not has_remains(tmp_path), describe=server.log_tail)
    server.kill()
    server.data_dir.rename(tmp_path / "lost")
    server.start()
    assert sorted(one["Key"] for one in server.client().list_objects_v2(Bucket="first")["Contents"]) == sorted(keys)


def suspend(server, pid):
    """At a moment when the process does not hold the commit lock."""
    with commits_stopped(DataDir(server.data_dir).database):
        os.kill(pid, signal.SIGSTOP)
        wait_until(lambda: is_suspended(pid))


def is_suspended(pid):
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # a thread has just ended
        return all("State:\tT" in one.read_text() for one in Path(f"/proc/{pid}/task").glob("*/status"))
    return False


def keeper_of(server):
    def started():
        return re.search(r'copy keeper started.*?"pid": ?(\d+)', server.log_path.read_text())

    wait_until(started, describe=server.log_tail)
    return int(started()[1])
