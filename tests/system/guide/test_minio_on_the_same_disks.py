"""A MinIO with four drives behind nginx is migrated onto its own disks, by the commands of docs/guide/minio.md."""

import hashlib
import os
import shutil
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from itertools import cycle
from pathlib import Path

import pytest
from botocore.config import Config

from app.core.limits import KIB, MIB
from tests.support.guide.chapters import Chapter
from tests.support.guide.installations import ServerTerminal
from tests.support.guide.minio_chapter import GALLERY, MIGRATION, TAKEOVER
from tests.support.guide.terminal import Terminal
from tests.support.minio.minio_server import ALIAS, ROOT_KEYS, MinioServer, mc_program
from tests.support.proxies import plain_nginx
from tests.support.server import sdk_client
from tests.support.storage.loop_disk import LoopDisk
from tests.support.waiting import wait_until

DISK_BYTES = 256 * MIB
BUCKETS = ("photos", "backups", "logs", "videos")
QUOTA = 1 << 30
NO_RETRIES = Config(retries={"total_max_attempts": 1})


@pytest.fixture
def drives(tmp_path) -> Iterator[list[Path]]:
    with ExitStack() as stack:
        yield [stack.enter_context(closing(LoopDisk(tmp_path / "disks" / name, DISK_BYTES))).path for name in "abcd"]


@pytest.fixture
def minio(tmp_path, drives) -> Iterator[MinioServer]:
    server = MinioServer(tmp_path / "minio")
    server.arguments = [str(tmp_path / "disks/{a...d}")]
    for drive in drives:
        (drive / "lost+found").rmdir()
    with server:
        server.mc("admin", "user", "add", ALIAS, GALLERY.access_key, GALLERY.secret_key)
        server.mc("admin", "policy", "attach", ALIAS, "readwrite", "--user", GALLERY.access_key)
        yield server


def filled_percent(drive: Path) -> float:
    usage = shutil.disk_usage(drive)
    return 100 * usage.used / usage.total


def fill(minio: MinioServer, drive: Path) -> dict[str, dict[tuple[str, str], str]]:
    """Fill the drives to 60 %. Returns the MD5 of each key and version ID, by bucket."""
    s3, stored = minio.client(), {bucket: {} for bucket in BUCKETS}
    for bucket in BUCKETS:
        s3.create_bucket(Bucket=bucket)
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        minio.mc("quota", "set", f"{ALIAS}/{bucket}", "--size", str(QUOTA))
    while filled_percent(drive) < 60:
        for bucket, versions in stored.items():
            key, data = f"object-{len(versions) // 2}", os.urandom(4 * MIB)
            versions[key, s3.put_object(Bucket=bucket, Key=key, Body=data)["VersionId"]] = hashlib.md5(data).hexdigest()
    return stored


def md5_at(s3, bucket: str, key: str, version: str) -> str:
    return hashlib.md5(s3.get_object(Bucket=bucket, Key=key, VersionId=version)["Body"].read()).hexdigest()


@contextmanager
def uploading(*clients) -> Iterator[None]:
    """Each client keeps replacing an object in its bucket `live`. Any error fails the test."""
    done = threading.Event()

    def upload() -> int:
        for count, s3 in enumerate(cycle(clients)):
            if done.wait(0.5):
                return count
            s3.put_object(Bucket="live", Key="object", Body=os.urandom(20 * KIB))
        raise AssertionError

    for s3 in clients:
        s3.create_bucket(Bucket="live")
    with ThreadPoolExecutor(1) as pool:
        uploads = pool.submit(upload)
        try:
            yield
        finally:
            done.set()
        assert uploads.result() > len(clients)


def start_zapfs(tmp_path: Path, chapter: Chapter) -> ServerTerminal:
    """The default reserve would take the whole of such a small disk."""
    shell = ServerTerminal(tmp_path / "root", tmp_path / "unused", 'disk_reserve_bytes = "8MiB"')
    shell.replacements["/disks"] = str(tmp_path / "disks")
    chapter.run("shared-devices", shell)
    shell.systemctl("start")
    return shell


def preview_all(shell: ServerTerminal, chapter: Chapter, proxy: str) -> None:
    shell.replacements["https://minio.example.com:9000"] = proxy
    shell.replacements["--access-key admin"] = f"--access-key {ROOT_KEYS.access_key}"
    chapter.run("shared-preview", lambda script: Terminal.__call__(shell, script, typed=ROOT_KEYS.secret_key))
    (shell.home / ".bin/mc").symlink_to(mc_program())
    shell(f"mc alias set minio {proxy} {ROOT_KEYS.access_key} {ROOT_KEYS.secret_key}")


def move_bucket(shell: ServerTerminal, chapter: Chapter, bucket: str) -> None:
    def run(script: str) -> str:
        return shell(script.replace("photos", bucket)).replace(bucket, "photos")

    wait_until(lambda: "warning:" not in chapter.run("bucket-preview", run), interval_s=1)
    assert "MinIO does not list objects below another object" in chapter.run("bucket-copy", run)
    chapter.run("bucket-finish", run)
    chapter.run("bucket-delete", run)


def empty_trash(drives: list[Path]) -> None:
    """As MinIO does after five minutes. No setting shortens its first interval."""
    for drive in drives:
        for entry in list((drive / ".minio.sys/tmp/.trash").iterdir()):
            shutil.rmtree(entry, ignore_errors=True)


def test_disks_that_are_60_percent_full_are_migrated_bucket_by_bucket(tmp_path, drives, minio):
    chapter, stored = Chapter("minio.md"), fill(minio, drives[0])
    shell = start_zapfs(tmp_path, chapter)
    with closing(shell.server), plain_nginx(minio.endpoint, tmp_path / "nginx") as proxy:
        keys = {"aws_access_key_id": GALLERY.access_key, "aws_secret_access_key": GALLERY.secret_key}
        old = sdk_client("s3", endpoint_url=proxy, region_name="us-east-1", config=NO_RETRIES, **keys)
        assert old.list_buckets()["ResponseMetadata"]["HTTPHeaders"]["server"].startswith("nginx")
        preview_all(shell, chapter, proxy)
        with uploading(old, shell.server.client(config=NO_RETRIES)):
            for bucket in BUCKETS:
                move_bucket(shell, chapter, bucket)
                empty_trash(drives)
        assert [each["Name"] for each in old.list_buckets()["Buckets"]] == ["live"]

        minio.stop()
        for drive in drives:
            shutil.rmtree(drive / ".minio.sys")
        new = shell.server.client(GALLERY, config=NO_RETRIES)
        for bucket, versions in stored.items():
            listed = [(each["Key"], each["VersionId"]) for each in new.list_object_versions(Bucket=bucket)["Versions"]]
            assert {place: md5_at(new, bucket, *place) for place in listed} == versions
            assert shell.json(f"zapfs admin limit show bucket {bucket}")["bytes"] == QUOTA
    chapter.assert_all_ran(except_for=TAKEOVER + MIGRATION)


def test_clients_keep_working_if_all_buckets_are_migrated_despite_the_warning(tmp_path, drives, minio):
    chapter, stored = Chapter("minio.md"), fill(minio, drives[0])
    shell = start_zapfs(tmp_path, chapter)
    with closing(shell.server), plain_nginx(minio.endpoint, tmp_path / "nginx") as proxy:
        preview_all(shell, chapter, proxy)
        new, buckets = shell.server.client(config=NO_RETRIES), " ".join(f"--bucket {name}" for name in BUCKETS)
        with uploading(minio.client(config=NO_RETRIES), new):
            output = shell(f"zapfs admin migrate run minio --from minio {buckets} # exits with 1")
            for text in ("warning: the buckets hold", "waits for free space", "do not delete this bucket's objects"):
                assert text in output
            for bucket, versions in stored.items():
                assert {place: md5_at(new, bucket, *place) for place in versions} == versions
            new.put_object(Bucket="live", Key="large", Body=os.urandom(4 * MIB))
        wait_until(lambda: "migration_stalled" in shell.execute("zapfs admin check").stdout, interval_s=1)
