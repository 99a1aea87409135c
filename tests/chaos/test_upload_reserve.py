"""A real server whose disks are too full for a rebuild keeps accepting uploads, and added disks restore its health."""

import json
import os
import subprocess
from contextlib import ExitStack

import pytest

from tests.support.disk_server import server_with
from tests.support.waiting import wait_until

pytestmark = pytest.mark.system

MIB = 1 << 20
OBJECTS = 280  # of 1 MiB; their two copies fit on three disks, but not on two


def test_rebuild_that_does_not_fit_stops_before_uploads_and_ends_with_a_new_disk(tmp_path):
    with ExitStack() as stack:
        for name in "abcd":
            (tmp_path / name).mkdir()
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=256m", "disk", tmp_path / name], check=True)
            stack.callback(subprocess.run, ["umount", "--lazy", tmp_path / name], check=True)
        disks = (f"{name}/zapfs" for name in "abc")
        server = stack.enter_context(server_with(tmp_path, *disks, ZAPFS_DISK_RESERVE_BYTES=str(4 * MIB)))
        s3 = server.client()
        s3.create_bucket(Bucket="bucket")
        for number in range(OBJECTS):
            s3.put_object(Bucket="bucket", Key=str(number), Body=os.urandom(MIB))

        def status():
            return json.loads(server.admin("status", "--json"))

        def codes():
            return {one["code"] for one in status()["health"]["conditions"]}

        wait_until(lambda: "no_room_to_rebuild" in codes(), 60, describe=status, interval_s=2)
        server.admin("disk", "remove", str(tmp_path / "c/zapfs"), "--lost")
        wait_until(lambda: "rebuild_waits_for_space" in codes(), 180, describe=status, interval_s=2)
        assert "writes_unavailable" not in codes(), status()
        for number in range(4):
            s3.put_object(Bucket="bucket", Key=f"later-{number}", Body=os.urandom(MIB))
        (tmp_path / "d/zapfs").mkdir()
        server.admin("disk", "add", str(tmp_path / "d/zapfs"))
        wait_until(lambda: status()["redundancy"] == "full", 300, describe=status, interval_s=2)
        assert "rebuild_waits_for_space" not in codes()
