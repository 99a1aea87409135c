"""`zapfs server` with two disks: the disk with the database is lost while it runs, and everything is there."""

import os
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from tests.support.server import Server, temporary_directory
from tests.support.waiting import wait_until

FAILOVER_SECONDS_MAX = 60


@pytest.fixture
def second() -> Iterator[Path]:
    """A directory on another file system than the server's data directory."""
    with tempfile.TemporaryDirectory(dir="/dev/shm", prefix="zapfs-second-") as directory:
        yield Path(directory)


def put(client, key: str) -> None:
    """Store a small object, as a client that repeats what was not acknowledged."""
    deadline = time.monotonic() + FAILOVER_SECONDS_MAX
    while True:
        try:
            client.put_object(Bucket="first", Key=key, Body=key.encode())
            return
        except (BotoCoreError, ClientError):
            assert time.monotonic() < deadline
            time.sleep(0.2)


def test_a_server_fails_over_when_the_disk_of_its_database_is_lost(second: Path) -> None:
    with temporary_directory() as home:
        server = Server(home / "data", workers=1, dev=True, arguments=["--devices", f"{second}/b,{second}/c"])
        with server:
            client = server.client()
            client.create_bucket(Bucket="first")
            large = os.urandom(1 << 20)
            client.put_object(Bucket="first", Key="large", Body=large)
            alice = server.create_account("alice")
            for number in range(20):
                put(client, f"before-{number}")
            (home / "data").rename(home / "lost")
            put(client, "after-0")  # perhaps before the server notices
            deadline = time.monotonic() + FAILOVER_SECONDS_MAX
            while f"failing over to the standby in {second}/b/server" not in server.log_path.read_text():
                assert time.monotonic() < deadline
                time.sleep(0.1)
            for number in range(1, 20):
                put(client, f"after-{number}")
            found = {each["Key"] for each in client.list_objects_v2(Bucket="first")["Contents"]}
            assert found == {"large", *(f"{when}-{number}" for when in ("before", "after") for number in range(20))}
            assert client.get_object(Bucket="first", Key="large")["Body"].read() == large
            assert client.get_object(Bucket="first", Key="before-7")["Body"].read() == b"before-7"
            assert server.client(alice).list_buckets()["Buckets"] == []
            server.stop()


def test_garbage_collection_is_paused_until_the_absent_half_of_the_disks_is_back(second: Path) -> None:
    with temporary_directory() as home:
        (second / "disk").mkdir()
        devices = ["--devices", f"{home}/a,{second}/disk/b"]
        with Server(home / "data", workers=1, dev=True, arguments=devices) as server:
            wait_until(lambda: "give the data directory a disk of its own" in server.admin("status"))
            server.client().create_bucket(Bucket="first")
            put(server.client(), "key")
            server.stop()
            (second / "disk").rename(second / "absent")
            server.start()
            assert "they have newer changes" in server.log_path.read_text()
            assert server.client().get_object(Bucket="first", Key="key")["Body"].read() == b"key"
            warnings = ("disks that may have newer changes", "garbage collection is paused")
            wait_until(lambda: all(each in server.admin_get("/ready")[1] for each in warnings))
            (second / "absent").rename(second / "disk")
            wait_until(lambda: not any(each in server.admin_get("/ready")[1] for each in warnings))
