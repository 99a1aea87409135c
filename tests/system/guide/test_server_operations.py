"""The guide's chapters about health, backups, upgrades and recovery do on a server what they say."""

import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.guide.chapters import Chapter
from tests.support.guide.installations import ServerTerminal, settings_blocks
from tests.support.server import temporary_directory
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(1200)

CAT = os.urandom(120_000)


@pytest.fixture
def backup_disk() -> Iterator[Path]:
    """On another file system than the data directory and the devices."""
    with temporary_directory("/var/tmp") as directory:
        yield directory


@pytest.fixture
def devices() -> Iterator[str]:
    """The setting for two devices, on another file system than the data directory."""
    with temporary_directory("/dev/shm") as directory:
        yield f'devices = ["{directory}/a", "{directory}/b"]'


def start_with_photos(shell: ServerTerminal) -> None:
    shell.systemctl("start")
    shell.server.client().create_bucket(Bucket="photos")
    shell.server.client().put_object(Bucket="photos", Key="2026/cat.jpg", Body=CAT)


def stored_cat(shell: ServerTerminal) -> bytes:
    return shell.server.client().get_object(Bucket="photos", Key="2026/cat.jpg")["Body"].read()


def test_health_chapter_shows_a_condition_the_metrics_and_a_failure(tmp_path, backup_disk):
    shell, chapter = ServerTerminal(tmp_path, backup_disk), Chapter("health.md")
    with closing(shell.server):
        start_with_photos(shell)
        shell.await_verdict("healthy")
        for name in ("check", "condition", "resolve", "silence", "token-server"):
            chapter.run(name, shell)
        shell("! aws s3 ls s3://fotos")
        wait_until(lambda: "fotos" in shell(chapter.steps["failures"].script), interval_s=1)
        chapter.run("failures", shell)
    chapter.assert_all_ran(except_for=("token-cluster",))


def back_up(shell: ServerTerminal) -> None:
    chapter = Chapter("backup.md")
    for name in ("snapshot", "mistake", "undo", "snapshot-schedule", "directory"):
        chapter.run(name, shell)
    assert stored_cat(shell) == CAT
    shell.add_settings(settings_blocks("backup.md")[0])
    chapter.run("schedule-server", shell)
    shell.await_jobs("backup", "drill")
    for name in ("status", "create", "recovery-file", "drill", "verify", "find"):
        chapter.run(name, shell)
    shell("aws s3 rm s3://photos/2026/cat.jpg")
    for name in ("restore-object", "restore-file"):
        chapter.run(name, shell)
    assert stored_cat(shell) == shell.path("cat.jpg").read_bytes() == CAT
    chapter.assert_all_ran(except_for=("secret", "schedule-cluster"))


def upgrade(shell: ServerTerminal) -> None:
    chapter = Chapter("upgrade.md")
    shell.await_verdict("healthy")
    for name in ("before", "backup", "verify", "finalize"):
        chapter.run(name, shell)
    chapter.assert_all_ran(except_for=("server", "packages", "restart", "back"))


def test_server_is_backed_up_and_restored_onto_other_disks(tmp_path, backup_disk, devices):
    old, chapter = ServerTerminal(tmp_path / "old", backup_disk, devices), Chapter("recover.md")
    with closing(old.server):
        start_with_photos(old)
        back_up(old)
        upgrade(old)
        old("aws s3 rm --recursive s3://photos")
        old.replacements["20270102T024236Z-2"] = chapter.run("list", old).splitlines()[1].split()[0]
        for name in ("preview", "objects"):
            chapter.run(name, old)
        assert stored_cat(old) == CAT
        old.server.stop()

    new = ServerTerminal(tmp_path / "new", backup_disk, settings_blocks("backup.md")[0])
    old.path("recovery.toml").rename(new.path("recovery.toml"))
    with closing(new.server):
        for name in ("restore-server", "start", "fsck", "promote"):
            chapter.run(name, new)
        assert stored_cat(new) == CAT
        new.await_jobs("backup")
        chapter.run("update-file", new)
        new.await_verdict("healthy")
        chapter.run("finish", new)
    chapter.assert_all_ran(except_for=("restore-cluster", "settings"))
