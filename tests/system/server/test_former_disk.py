"""A server with one disk gets four, and then no longer needs the first."""

import json
import re
import shutil
from contextlib import ExitStack
from dataclasses import replace

import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from app.cli.node.checks import server_problems
from tests.chaos.accidents.sandbox import call, mount_tmpfs
from tests.chaos.upgrade import releases
from tests.support.disk_server import read, server_with
from tests.support.storage.former_disk import payload_with_digest_ending
from tests.support.waiting import wait_until

DEVICES = [f"{name}/zapfs" for name in "abcd"]
OBJECTS = {f"digest-{last_byte}": payload_with_digest_ending(last_byte) for last_byte in (0, 1, 2, 3, 200)}
FORMER_DISK = "chunks/device-0"
LEFT_BY_0_6_0 = "digest-1"


def status(server):
    return json.loads(server.admin("status", "--json"))


def convert(server):
    """Store the objects on one disk, and start the server with its devices until it reports the end of the move."""
    with replace(server, arguments=()) as single:
        client = single.client()
        client.create_bucket(Bucket="bucket")
        for key, body in OBJECTS.items():
            client.put_object(Bucket="bucket", Key=key, Body=body)
        single.stop()
    with server:
        wait_for_full_redundancy(server)
        server.stop()


def wait_for_full_redundancy(server):
    def is_full():
        found = status(server)
        return (found["redundancy"], found["disks_may_fail"], found.get("converting")) == ("full", 2, None)

    wait_until(is_full, describe=lambda: f"{status(server)}\n{server.log_tail()}", interval_s=0.5)


def fail_back(server):
    """Restart once the data directory has a standby, unless it has the database already."""

    def place():
        lines = server.admin("status").splitlines()
        return next((line.split()[0] for line in lines if re.search(rf" {server.data_dir}( \(current\))?$", line)), "")

    if wait_until(place, describe=lambda: server.admin("status"), interval_s=0.5) != "database":
        server.stop()
        server.start()


@pytest.fixture
def server(tmp_path):
    """Not started. Each device is on a file system of its own, so that the database gets standbys."""
    with ExitStack() as mounts:
        for device in DEVICES:
            mount_tmpfs((tmp_path / device).parent)
            mounts.callback(call, "umount", "--lazy", (tmp_path / device).parent)
        yield server_with(tmp_path, *DEVICES)


@pytest.fixture
def old(server, tmp_path):
    """The same server with the program of 0.6.0, the last release that leaves chunks behind."""
    return replace(server, zapfs=releases.unpack(releases.COMMITS["0.6.0"], tmp_path / "release"))


def test_every_object_is_readable_without_the_first_disk_once_the_status_is_full(server):
    convert(server)
    shutil.rmtree(server.data_dir)
    with server:
        assert read(server, "bucket", OBJECTS) == OBJECTS


def test_upgraded_server_finishes_the_move_and_can_become_a_node(server, old, tmp_path):
    convert(old)
    former, devices = server.data_dir / FORMER_DISK, [str(tmp_path / name) for name in DEVICES]
    assert "keeps object data" in " ".join(server_problems(server.data_dir, devices))
    with server:
        wait_for_full_redundancy(server)
        wait_until(lambda: not list((former / "segments").iterdir()), describe=server.log_tail)
        server.stop()
        server.start()
        assert not former.exists()
        assert read(server, "bucket", OBJECTS) == OBJECTS
        server.stop()
    assert list(server_problems(server.data_dir, devices)) == []
    with old:  # after a rollback
        assert read(old, "bucket", OBJECTS) == OBJECTS
        old.stop()
    assert old.fsck().returncode == 0


@pytest.mark.parametrize("is_mounted_again", [True, False], ids=["mounted again", "copied to a new disk"])
def test_objects_left_on_a_discarded_disk_are_reported_and_return_with_it(server, old, tmp_path, is_mounted_again):
    convert(old)
    discarded = server.data_dir.rename(tmp_path / "discarded")
    server.data_dir.mkdir()
    with server:
        wait_until(lambda: LEFT_BY_0_6_0 in server.admin("loss", "list"), describe=lambda: server.admin("status"))
        assert status(server)["redundancy"] == "lost"
        client = server.client(config=Config(retries={"total_max_attempts": 1}))
        with pytest.raises(ClientError, match="the data is lost"):
            client.get_object(Bucket="bucket", Key=LEFT_BY_0_6_0)
        if is_mounted_again:
            server.stop()
            shutil.rmtree(server.data_dir)
            discarded.rename(server.data_dir)
        else:
            fail_back(server)
            server.stop()
            shutil.copytree(discarded / FORMER_DISK, server.data_dir / FORMER_DISK)
        server.start()
        fail_back(server)
        wait_for_full_redundancy(server)
        server.stop()
        shutil.rmtree(server.data_dir)
        server.start()
        assert read(server, "bucket", OBJECTS) == OBJECTS
