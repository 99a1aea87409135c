"""What a start warns of: network file systems, and disks with less room than the reserve."""

import os
from pathlib import Path

from app.cli.serve import disk_checks


def test_a_network_file_system_is_warned_of_with_the_reason(tmp_path: Path, monkeypatch, capsys) -> None:
    mounts = tmp_path / "mounts"
    monkeypatch.setattr("app.runtime.mounts.MOUNTS", mounts)
    mounts.write_text(f"/dev/sda1 / ext4 rw 0 0\nfiler:/ {tmp_path} nfs4 rw 0 0\n")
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
