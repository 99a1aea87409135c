"""Before a restore, the playbooks inspect and rename the tables of every shard."""

import runpy
from contextlib import nullcontext

import pytest

from app.adapters.metadata import mysql
from app.config.settings import Settings
from app.core.partitions import parse_shards
from app.operations.storage import stores
from tests.support.server import ROOT

SCRIPT = runpy.run_path(str(ROOT / "ansible/roles/backup/files/set_aside.py"))
TABLES = ("note", "write_position", "obj_version")


class ShardCursor:
    """A cursor of one shard. `has_objects`: None if the shard has no tables."""

    def __init__(self, has_objects):
        self.is_renamed = False
        self._has_objects = has_objects
        self._rows = []

    def execute(self, statement, values=None):
        if statement == "SHOW TABLES":
            self._rows = [] if self._has_objects is None else list(zip(TABLES))
        elif statement.startswith("RENAME TABLE "):
            self.is_renamed = True
        else:
            self._rows = [(self._has_objects,)]

    def fetchall(self):
        return self._rows


def run_step(name, cursors, monkeypatch, directory):
    """Run a step of the script on two shards with these cursors."""
    settings = Settings(data_dir=directory, metadata_url="mysql://zapfs:secret@vtgate:15306/zapfs")
    (directory / "cluster").touch()
    monkeypatch.setenv("ZAPFS_CONFIG", "metadata.toml")
    monkeypatch.setattr(mysql, "list_shards", lambda _: parse_shards(["-80", "80-"]))
    by_address = dict(zip(stores.shard_addresses(settings), cursors, strict=True))
    monkeypatch.setattr(mysql, "cursor", lambda address: nullcontext(by_address[address]))
    monkeypatch.setitem(SCRIPT[name].__globals__, "unfinished_backup", lambda _: None)
    return SCRIPT[name](settings)


@pytest.mark.parametrize(
    ("shards", "state"),
    [((False, False), "unused"), ((False, True), "used"), ((None, True), "used"), ((False, None), "unknown")],
)
def test_a_keyspace_is_unused_only_if_every_shard_is(shards, state, monkeypatch, tmp_path):
    assert run_step("inspect", map(ShardCursor, shards), monkeypatch, tmp_path) == state


@pytest.mark.parametrize("first", [False, None])
def test_the_tables_of_every_shard_are_renamed(first, monkeypatch, tmp_path):
    cursors = [ShardCursor(first), ShardCursor(False)]
    assert "set_aside_" in run_step("rename_tables", cursors, monkeypatch, tmp_path)
    assert [cursor.is_renamed for cursor in cursors] == [first is not None, True]
