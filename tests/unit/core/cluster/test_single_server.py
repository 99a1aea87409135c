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
from app.core.cluster.state import FORMATS, SERVER_FORMATS
from tests.support.server import ROOT
from tests.support.stopped_server import Machine


@pytest.fixture
def server(tmp_path, monkeypatch) -> ClusterState:
    """With devices. It records the same level as release 0.5.0 did."""
    machine = Machine(tmp_path, monkeypatch, "ab")
    machine.start()
    with closing(StateFileFollower(machine.directory.cluster)) as follower:
        return follower.state()


def test_server_writes_every_format_until_it_is_converted_to_a_cluster(server):
    assert (server.formats, server.written_formats) == (SERVER_FORMATS, FORMATS)
    converted, _ = apply(server, PutManagerAddress("id", "manager-1", "10.0.0.1:8050"))
    assert [converted.all_nodes_read(level) for level in (SERVER_FORMATS, FORMATS)] == [True, False]

    backups = BackupFormat(Sealer(os.urandom(32), os.urandom))
    restored = backups.decode(backups.encode(converted, 0))
    assert replace(restored, formats=0).all_nodes_read(FORMATS)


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
