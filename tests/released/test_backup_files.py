"""The objects in the backups of earlier releases can be written to files without a server."""

import hashlib

import pytest

from tests.released.stores import RELEASES, Stored, backup_keys, unpack
from tests.support.backup.backups import zapfs
from tests.support.server import Server

BACKUPS = [
    Stored(release, archive)
    for release in RELEASES
    for archive in ("backup", "cluster-backup", "nodes-backup")
    if (release / f"{archive}.tar.xz").exists()
]


@pytest.mark.system
@pytest.mark.parametrize("stored", BACKUPS, ids=Stored.name)
def test_files_are_written_from_older_backups(stored, tmp_path):
    unpack(stored.release / f"{stored.archive}.tar.xz", tmp_path)
    backup = tmp_path / stored.archive
    options = "--bucket", "plain", "--to-directory", tmp_path / "plain"
    zapfs(
        Server(tmp_path / "absent", dev=True),
        "backup",
        "restore",
        backup / "destination",
        *backup_keys(backup),
        *options,
    )
    expected = {name: digest for name, digest in stored.expected()["objects"].items() if name.startswith("plain/")}
    assert expected
    assert {name: hashlib.sha256((tmp_path / name).read_bytes()).hexdigest() for name in expected} == expected
