"""Before a restore, the playbooks inspect and rename the tables of every shard."""

import runpy
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from app.adapters.metadata import mysql
from app.config.settings import Settings
from tests.support.server import ROOT

SCRIPT = runpy.run_path(str(ROOT / "ansible/roles/backup/files/set_aside.py"))
TABLES = ("note", "write_position", "obj_version")


class Vtgate:
    """A cursor that starts on the first shard. `shards`: whether each has objects, or None if it has no tables."""

    connection = SimpleNamespace(is_vitess=True)

    def __init__(self, shards):
        self.renamed = []
        self._shards = shards
        self._shard = "-80"
        self._rows = []

    def execute(self, statement, values=None):
        if statement == "SHOW VITESS_SHARDS":
            self._rows = [("other/0",), *((f"zapfs/{shard}",) for shard in self._shards)]
        elif statement == "SHOW TABLES":
            self._rows = [] if self._shards[self._shard] is None else list(zip(TABLES))
        elif statement.startswith("USE "):
            self._shard = statement.removeprefix("USE `zapfs:").removesuffix("`")
        elif statement.startswith("RENAME TABLE "):
            self.renamed.append(self._shard)
        else:
            self._rows = [(self._shards[self._shard],)]

    def fetchall(self):
        return self._rows


def run_step(name, vtgate, monkeypatch, directory):
    (directory / "cluster").touch()
    monkeypatch.setenv("ZAPFS_CONFIG", "metadata.toml")
    monkeypatch.setattr(mysql, "cursor", lambda _: nullcontext(vtgate))
    monkeypatch.setitem(SCRIPT[name].__globals__, "unfinished_backup", lambda _: None)
    return SCRIPT[name](Settings(data_dir=directory, metadata_url="mysql://zapfs:secret@vtgate:15306/zapfs"))


@pytest.mark.parametrize(
    ("shards", "state"),
    [
        ({"-80": False, "80-": False}, "unused"),
        ({"-80": False, "80-": True}, "used"),
        ({"-80": None, "80-": True}, "used"),
        ({"-80": False, "80-": None}, "unknown"),
        ({}, "unknown"),
    ],
)
def test_a_keyspace_is_unused_only_if_every_shard_is(shards, state, monkeypatch, tmp_path):
    assert run_step("inspect", Vtgate(shards), monkeypatch, tmp_path) == state


def test_the_tables_of_every_shard_are_renamed(monkeypatch, tmp_path):
    vtgate = Vtgate({"-80": False, "80-c0": None, "c0-": False})
    assert "set_aside_" in run_step("rename_tables", vtgate, monkeypatch, tmp_path)
    assert vtgate.renamed == ["-80", "c0-"]
