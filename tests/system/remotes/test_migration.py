"""Buckets that move in from another ZapFS and from `rclone serve s3`, as an operator and clients see it."""

import os
import re
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError

from tests.support.bucket_contents import stacks
from tests.support.ports import free_port
from tests.support.server import Server
from tests.support.shell import PROGRAMS
from tests.support.waiting import eventually

KEY = "Ümläute & <Klammern>/1 +%.txt"
PUBLIC = (
    '{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":"*","Action":"s3:GetObject",'
    '"Resource":"arn:aws:s3:::old-versions/*"}]}'
)


@pytest.fixture(scope="module")
def target(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server(tmp_path_factory.mktemp("target") / "data", dev=True) as started:
        yield started


def add_remote(target: Server, name: str, url: str, access_key: str, secret_key: str) -> None:
    file = target.data_dir.parent / f"{name}.secret"
    file.write_text(secret_key)
    target.admin("remote", "add", name, url, "--access-key", access_key, "--secret-key-file", str(file))


def is_copied(target: Server, name: str) -> bool:
    """Whether every bucket has been passed over, with nothing left."""
    output = target.admin_get("/metrics")[1]
    wanted = (f'zapfs_migration_{what}{{migration="{name}"}} 0.0' for what in ("buckets_waiting", "failed_keys"))
    return all(line in output for line in wanted)


def finish(target: Server, name: str) -> None:
    target.admin("migrate", "finish", name)
    assert eventually(lambda: f'migration="{name}"' not in target.admin_get("/metrics")[1]), target.log_tail()
    assert f"{name}: finished" in target.admin("migrate", "status", name)


def test_versions_locks_and_settings_move_in_while_clients_work_and_the_server_dies(
    server: Server, s3: Any, target: Server
) -> None:
    name, until = "old-versions", datetime.now(UTC).replace(microsecond=0) + timedelta(hours=1)
    s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    s3.delete_public_access_block(Bucket=name)
    s3.put_bucket_policy(Bucket=name, Policy=PUBLIC)
    s3.put_bucket_tagging(Bucket=name, Tagging={"TagSet": [{"Key": "team", "Value": "ü"}]})
    for number in range(60):
        s3.put_object(Bucket=name, Key=f"k/{number:02}", Body=b"%d" % number, Metadata={"n": str(number)})
    s3.put_object(Bucket=name, Key=KEY, Body=b"first", Tagging="a=b")
    s3.delete_object(Bucket=name, Key=KEY)
    s3.put_object(Bucket=name, Key=KEY, Body=b"second", ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=until)
    before = stacks(s3, name)
    keys = server.credentials
    add_remote(target, "site-a", server.endpoint, keys.access_key, keys.secret_key)
    start = "migrate", "start", "from-a", "--from", "site-a", "--bucket", name
    assert "allows public access" in target.admin(*start, "--dry-run")
    target.admin(*start, "--paused")
    here = target.client()
    assert stacks(here, name) == before
    assert here.get_object(Bucket=name, Key=KEY)["Body"].read() == b"second"
    here.put_object(Bucket=name, Key="k/00", Body=b"mine")
    here.delete_object(Bucket=name, Key="k/01")
    with pytest.raises(ClientError, match="PreconditionFailed"):
        here.put_object(Bucket=name, Key="k/02", Body=b"", IfNoneMatch="*")
    target.admin("migrate", "resume", "from-a")
    target.kill()
    here = target.start().client()
    assert eventually(lambda: is_copied(target, "from-a")), target.log_tail()
    report = target.admin("migrate", "verify", "from-a")
    assert "Everything was migrated." in report, report
    assert re.search("1 removed|2 written", report)
    finish(target, "from-a")
    s3.put_object(Bucket=name, Key="late", Body=b"nobody sees this")
    own = [row for row in stacks(here, name) if row[3] in {row[3] for row in before}]
    assert [row[3:] for row in own] == [row[3:] for row in before]
    assert "late" not in {row[0] for row in stacks(here, name)}
    assert here.get_object(Bucket=name, Key="k/00")["Body"].read() == b"mine"
    assert here.get_bucket_tagging(Bucket=name)["TagSet"] == [{"Key": "team", "Value": "ü"}]
    assert here.get_object_retention(Bucket=name, Key=KEY)["Retention"]["RetainUntilDate"] == until


@pytest.fixture
def rclone(tmp_path: Path) -> Iterator[str]:
    """The URL of `rclone serve s3` on the folders below `files`."""
    (tmp_path / "files").mkdir()
    address = f"127.0.0.1:{free_port()}"
    command = [str(PROGRAMS / "rclone"), "serve", "s3", "--addr", address, "--auth-key", "key,secret-key"]
    with (tmp_path / "rclone.log").open("wb") as log:
        serving = subprocess.Popen([*command, str(tmp_path / "files")], stdout=log, stderr=log)
    yield f"http://{address}"
    serving.kill()
    serving.wait()


def test_files_behind_rclone_move_in_and_the_bucket_has_no_versions(
    rclone: str, tmp_path: Path, target: Server
) -> None:
    files = tmp_path / "files" / "old-files"
    (files / "deep er").mkdir(parents=True)
    for name, size in (("z", 10), ("deep er/ü.txt", 3_000_000), ("a", 0), ("gone", 5)):
        (files / name).write_bytes(os.urandom(size))
    os.utime(files / "z", (1, 1))
    assert eventually(lambda: b"Starting s3 server" in (tmp_path / "rclone.log").read_bytes())
    add_remote(target, "files", rclone, "key", "secret-key")
    target.admin("migrate", "start", "from-files", "--from", "files", "--paused")
    here = target.client()
    assert [each["Key"] for each in here.list_objects_v2(Bucket="old-files")["Contents"]] == [
        "a",
        "deep er/ü.txt",
        "gone",
        "z",
    ]
    here.delete_object(Bucket="old-files", Key="gone")
    target.admin("migrate", "resume", "from-files")
    assert eventually(lambda: is_copied(target, "from-files")), target.log_tail()
    (files / "a").write_bytes(b"changed")
    finish(target, "from-files")
    for name in ("a", "deep er/ü.txt", "z"):
        assert here.get_object(Bucket="old-files", Key=name)["Body"].read() == (files / name).read_bytes()
    listed = here.list_object_versions(Bucket="old-files")
    assert [each["Key"] for each in listed["Versions"]] == ["a", "deep er/ü.txt", "z"]
    assert "DeleteMarkers" not in listed
    assert "Status" not in here.get_bucket_versioning(Bucket="old-files")
