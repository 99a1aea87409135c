"""A server that repeats all kinds of work does not accumulate file descriptors."""

import os
import re
import tempfile
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest

from app.adapters.standby.link import COMPLETE, read_link
from app.operations.database import standbys
from app.operations.node.data_dir import DataDir
from tests.support.backup.backups import server_at, zapfs
from tests.support.server import Server
from tests.support.waiting import eventually, wait_until

pytestmark = pytest.mark.timeout(900)
WARM_UP_ROUNDS = 1  # pools and lazily opened files reach their size
ROUNDS = 3


def descriptors(server: Server) -> Counter[tuple[int, str]]:
    """By process and kind of file. Segments are not counted: each is open from its first use, up to a limit."""
    found = Counter()
    for pid in server.permanent_pids():
        for link in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(FileNotFoundError):
                target = os.readlink(link)
                if "/segments/" not in target or target.endswith("(deleted)"):
                    found[pid, re.sub(r"\[\d+\]|^/.*?(?=$| \(deleted\))", "", target) or "file"] += 1
    return found


def replace_standby(server: Server) -> None:
    directory = DataDir(server.data_dir)

    def complete() -> list[int]:
        return [each.attempt for each in read_link(directory.database).standbys if each.phase == COMPLETE]

    before = wait_until(complete)
    standbys.end_standby(directory, before[0])
    wait_until(lambda: len(complete()) == len(before), 120, describe=server.log_tail)


def work(server: Server, number: int) -> None:
    bucket = f"round-{number}"
    s3 = server.client()
    s3.create_bucket(Bucket=bucket)
    for size in (100, 70_000, 3_000_000):
        s3.put_object(Bucket=bucket, Key=str(size), Body=os.urandom(size))
        assert len(s3.get_object(Bucket=bucket, Key=str(size))["Body"].read()) == size
    s3.close()
    server.admin("snapshot", "create", bucket, "first")
    server.admin("job", "copy", bucket, "--object", "70000", "--to-prefix", "copies/")
    server.admin("job", "delete", bucket, "--prefix", "copies/")
    zapfs(server, "checkpoint", "create", "--dev")
    for verb in ("create", "drill", "prune"):
        zapfs(server, "backup", verb, "--dev")
    server.admin("snapshot", "delete", bucket, "first")
    server.admin("gc", "run")
    replace_standby(server)


def test_no_process_of_a_server_leaks_descriptors(tmp_path):
    (tmp_path / "backups").mkdir()
    with (
        tempfile.TemporaryDirectory(dir="/dev/shm", prefix="zapfs-second-") as second,  # a standby needs another disk
        server_at(
            tmp_path,
            "data",
            0,
            "--devices",
            ",".join(f"{second}/{name}" for name in "abcd"),
            environment={"ZAPFS_SERVER_BACKUP_TO": str(tmp_path / "backups")},
        ) as server,
    ):
        for number in range(WARM_UP_ROUNDS):
            work(server, number)
        before = descriptors(server)
        for number in range(WARM_UP_ROUNDS, WARM_UP_ROUNDS + ROUNDS):
            work(server, number)

        def leaks() -> dict[tuple[int, str], int]:
            """A leak grows in every round."""
            return {kind: growth for kind, growth in (descriptors(server) - before).items() if growth >= ROUNDS}

        assert eventually(lambda: not leaks()), leaks()
        assert {pid for pid, _ in before} == set(server.permanent_pids())
