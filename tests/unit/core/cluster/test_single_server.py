"""Which control states have no node of an older release."""

import os
import re
from contextlib import closing
from dataclasses import replace

import pytest

from app.adapters.cluster.backups import BackupFormat
from app.adapters.cluster.local import StateFileFollower
from app.adapters.kms.local import Sealer
from app.core.cluster import ClusterState, apply
from app.core.cluster.commands import PutManagerAddress
from app.core.cluster.state import FORMATS, ROLLBACK_FORMATS, SERVER_FORMATS
from tests.support.server import ROOT
from tests.support.stopped_server import Machine


@pytest.fixture
def server(tmp_path, monkeypatch) -> ClusterState:
    """A new one with devices."""
    machine = Machine(tmp_path, monkeypatch, "ab")
    machine.start()
    with closing(StateFileFollower(machine.directory.cluster)) as follower:
        return follower.state()


def test_new_server_is_finalized_and_has_the_layout_of_a_server(server):
    assert (server.written_formats, server.placement.zoning) == (FORMATS, "")


def test_upgraded_server_writes_every_format_of_the_previous_release_until_it_is_converted_to_a_cluster(server):
    upgraded = replace(server, formats=SERVER_FORMATS)
    assert upgraded.written_formats == ROLLBACK_FORMATS
    converted, _ = apply(upgraded, PutManagerAddress("id", "manager-1", "10.0.0.1:8050"))
    assert [converted.all_nodes_read(level) for level in (SERVER_FORMATS, ROLLBACK_FORMATS)] == [True, False]

    backups = BackupFormat(Sealer(os.urandom(32), os.urandom))
    restored = backups.decode(backups.encode(converted, 0))
    assert replace(restored, formats=0).all_nodes_read(ROLLBACK_FORMATS)


def test_only_the_layout_and_the_upgrade_compare_format_levels():
    """A feature asks `all_nodes_read`. The recorded level of a server with devices is not the newest."""
    comparing = {
        str(path.relative_to(ROOT))
        for folder in ("app", "roles")
        for path in (ROOT / folder).rglob("*.py")
        if re.search(r"(state(\(\))?\.formats|written_formats) [<>]", path.read_text())
    }
    assert comparing == {
        "app/adapters/cluster/state_file.py",
        "app/adapters/cluster/state_machine.py",
        "app/core/cluster/layout_transitions.py",
        "app/core/cluster/state.py",
        "app/services/cluster/disks.py",
        "app/services/cluster/rollout.py",
        "roles/file.py",
        "roles/manager_admin.py",
    }
