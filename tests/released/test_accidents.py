"""Accidents before the first start of this release, on data that may have neither witnesses nor page checksums."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from app.operations.node.data_dir import InvalidSetting
from tests.released.stores import RELEASES, unpack
from tests.support.stopped_server import Machine

pytestmark = pytest.mark.system

DAMAGE = {
    "deleted": lambda path: path.unlink(),
    "emptied": lambda path: path.write_bytes(b""),
    "zeroed": lambda path: path.write_bytes(path.read_bytes()[:8192] + bytes(path.stat().st_size - 8192)),
}


def versions(database: Path) -> int:
    with closing(sqlite3.connect(f"file:{database}?immutable=1", uri=True)) as db:
        return db.execute("SELECT count(*) FROM obj_version").fetchone()[0]


@pytest.mark.parametrize("how", DAMAGE)
@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_one_disk_without_its_database_is_refused_until_the_file_is_back(tmp_path, monkeypatch, release, how):
    unpack(release / "data.tar.xz", tmp_path)
    machine = Machine(tmp_path, monkeypatch)
    database = machine.place("data").database
    right, count = database.read_bytes(), versions(database)
    DAMAGE[how](database)
    for _ in range(2):
        with pytest.raises(InvalidSetting, match=r"the database .* is (missing|empty|damaged)"):
            machine.start()
    database.write_bytes(right)
    machine.start()
    assert versions(database) == count > 0


@pytest.mark.parametrize("how", [*DAMAGE, "intact"])
def test_four_disks_keep_their_objects_and_gain_a_second_standby(tmp_path, monkeypatch, how):
    unpack(Path(__file__).parent / "87e6b5d/disks.tar.xz", tmp_path)
    machine = Machine(tmp_path / "disks", monkeypatch, [f"disk{number}" for number in range(1, 5)])
    database = machine.place("data").database
    count = versions(database)
    DAMAGE.get(how, bool)(database)
    assert ("failing over" in machine.start()) == (how != "intact")
    assert versions(machine.directory.database) == count > 0
    assert len(machine.standbys()) == 2
    assert bool(list(tmp_path.glob("**/set-aside/*/metadata"))) == (how != "intact")
