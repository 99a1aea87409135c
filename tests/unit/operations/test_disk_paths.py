"""Directories that must not become disks of a server."""

import errno
import os
from pathlib import Path

import pytest

from app.core.errors import Conflict
from app.operations.storage.disk_paths import candidates, check_new_disks
from app.runtime.mounts import mounted_disks
from app.runtime.physical_disks import added_sharing, backing_of, sharing_warnings

TABLE = """\
# comment /disks/c
UUID=1 / ext4 defaults 0 1
UUID=2 {point} xfs noatime,nofail 0 0
UUID=3 none swap sw 0 0
"""


def directories(root: Path, *names: str) -> list[Path]:
    found = [root / name for name in names]
    for path in found:
        path.mkdir(parents=True, exist_ok=True)
    return found


@pytest.fixture
def table(tmp_path: Path) -> Path:
    file = tmp_path / "fstab"
    file.write_text(TABLE.format(point=str(tmp_path / "my\\040disk")))
    return file


def test_separate_directories_are_taken_also_new_ones(tmp_path, table):
    known = directories(tmp_path, "a")
    check_new_disks([*directories(tmp_path, "b"), tmp_path / "new"], known, table)


@pytest.mark.parametrize(
    ("names", "words"),
    [
        (("a", "link"), "are the same directory"),
        (("a", "a/deeper"), "is inside"),
        (("a/deeper", "a"), "is inside"),
        (("a", "file"), "is not a directory"),
        (("a", "server"), "set it as data_dir"),
        (("a", "my disk/zapfs"), "is not mounted: mount .*my disk first"),
        (("a", "my disk"), "is not mounted"),
    ],
)
def test_paths_that_share_a_disk_or_are_not_disks_are_rejected(tmp_path, table, names, words):
    directories(tmp_path, "a/deeper", "my disk")
    (tmp_path / "link").symlink_to(tmp_path / "a")
    (tmp_path / "file").write_text("")
    (tmp_path / "server").mkdir()
    (tmp_path / "server/zapfs.json").write_text("{}")
    with pytest.raises(Conflict, match=words):
        check_new_disks([tmp_path / name for name in names], [], table)


def test_a_path_on_the_system_s_own_file_system_is_a_missing_mount_if_another_disk_is_elsewhere(table):
    with pytest.raises(Conflict, match="/usr/lib is on the root file system, but /proc is on a separate one"):
        check_new_disks([Path("/usr/lib")], [Path("/proc")], table)


def test_directories_that_are_lost_together_are_named(tmp_path):
    one, other = directories(tmp_path, "a", "b")
    (line,) = sharing_warnings({path: backing_of(path) for path in (one, other, Path("/proc"))})
    assert line.endswith(f"would be lost together: {one}, {other}")


def test_new_directory_is_named_only_if_it_shares_a_disk_itself(tmp_path):
    present = directories(tmp_path, "a", "b")
    assert added_sharing(present, [Path("/proc")]) == []
    (line,) = added_sharing(present, [tmp_path / "not yet created"])
    assert line.startswith("3 devices share the disk or pool")


def test_mounted_disks_without_one_of_the_servers_are_offered(tmp_path: Path) -> None:
    mounts = tmp_path / "mounts"
    for name in ("a", "new disk", "read-only"):
        (tmp_path / name).mkdir()
    mounts.write_text(
        f"/dev/sda {tmp_path}/a ext4 rw 0 0\n"
        f"/dev/sdb {tmp_path}/new\\040disk xfs rw,noatime 0 0\n"
        f"/dev/sdc {tmp_path}/read-only xfs ro 0 0\n"
        f"tmpfs {tmp_path} tmpfs rw 0 0\n"
        "/dev/sdd / ext4 rw 0 0\n"
    )
    assert mounted_disks(mounts) == [tmp_path / "a", tmp_path / "new disk"]
    assert candidates([tmp_path / "a" / "zapfs"], mounts) == [], "all of these are one file system"


def test_a_known_disk_that_fails_every_access_is_no_obstacle(tmp_path, monkeypatch):
    failed, working, new = directories(tmp_path, "failed", "working", "new")
    (table := tmp_path / "mounts").write_text(f"/dev/sdx {failed} xfs rw 0 0\n")
    real_stat = os.stat

    def stat(path, **options):
        if path == failed:
            raise OSError(errno.EIO, "Input/output error")
        return real_stat(path, **options)

    monkeypatch.setattr(os, "stat", stat)
    check_new_disks([new], [failed, working])
    assert candidates([failed, working], table) == []
    with pytest.raises(OSError, match="Input/output error"):
        check_new_disks([failed], [working])
