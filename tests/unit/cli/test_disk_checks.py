"""What a start warns of: network file systems, and disks with less room than the reserve."""

import os
from pathlib import Path

import pytest

from app.cli.serve import disk_checks

MOUNTS = """\
22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw
40 22 0:40 / /srv rw,relatime shared:9 master:1 - nfs4 filer:/srv rw,vers=4.2
41 40 8:17 / /srv/local rw,relatime - xfs /dev/sdb1 rw
42 22 0:42 / /my\\040share rw - cifs //filer/share rw
43 22 0:43 / /twice rw - nfs filer:/twice rw
44 43 8:33 / /twice rw - ext4 /dev/sdc1 rw
"""


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        ("/", "ext4"),
        ("/srvs/data", "ext4"),
        ("/srv", "nfs4"),
        ("/srv/zapfs/data", "nfs4"),
        ("/srv/local/data", "xfs"),
        ("/my share/data", "cifs"),
        ("/twice/data", "ext4"),
    ],
)
def test_a_path_lies_on_what_was_mounted_last_and_deepest(path: str, kind: str) -> None:
    assert disk_checks.file_system_type(Path(path), MOUNTS) == kind


def test_a_network_file_system_is_warned_of_with_the_reason(tmp_path: Path, monkeypatch, capsys) -> None:
    mounts = tmp_path / "mountinfo"
    monkeypatch.setattr(disk_checks, "_MOUNTS", mounts)
    mounts.write_text(f"22 1 0:1 / / rw - ext4 /dev/sda1 rw\n23 22 0:2 / {tmp_path} rw - nfs4 filer:/ rw\n")
    disk_checks.warn_about_disks([tmp_path / "data" / "to be made", Path("/")])
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith(
        f"zapfs: {tmp_path / 'data' / 'to be made'} is on a network file system (nfs4), which can corrupt its databases"
    )


def test_a_full_disk_is_named_after_an_error(tmp_path: Path, monkeypatch) -> None:
    assert disk_checks.full_disk_hint(tmp_path) == ""
    monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result((4096, 4096, 9, 9, 9, 9, 9, 9, 0, 255)))
    assert "the disk is full" in disk_checks.full_disk_hint(Path("/"))


def test_less_room_than_the_reserve_is_warned_of(tmp_path: Path, capsys) -> None:
    room = os.statvfs(tmp_path)
    disk_checks.warn_about_disks([tmp_path], room.f_bavail * room.f_frsize // 2)
    assert capsys.readouterr().err == ""
    disk_checks.warn_about_disks([tmp_path], room.f_blocks * room.f_frsize * 2)
    assert "uploads are rejected until you free some space" in capsys.readouterr().err
