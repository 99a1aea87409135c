"""Where a manager sits: its required settings, and where others reach it."""

import base64

import pytest

from app.adapters import raft
from app.config.settings import resolve_settings
from app.operations.node.data_dir import InvalidSetting
from app.services.cluster.control_plane import ManagerMember
from roles.control import manager_bootstrap

SECRET = {"ZAPFS_CLUSTER_SECRET": base64.b64encode(bytes(32)).decode()}


@pytest.mark.parametrize(
    ("flags", "environ", "reason"),
    [
        ({}, SECRET, "node_id is required"),
        ({"node_id": "m1"}, {}, "cluster_secret is required"),
        ({"node_id": "m1", "bootstrap": "true", "join": "h:1"}, SECRET, "bootstraps a cluster or joins one"),
    ],
)
def test_manager_with_missing_or_conflicting_options_does_not_start(flags, environ, reason):
    with pytest.raises(InvalidSetting, match=reason):
        manager_bootstrap.own_member(resolve_settings(flags, environ))


def test_a_manager_is_reached_at_its_binds_or_at_the_host_it_advertises():
    flags = {"node_id": "m1", "grpc_bind": "127.0.0.1:7050", "raft_bind": "127.0.0.1:7051"}
    assert manager_bootstrap.own_member(resolve_settings(flags, SECRET)) == ManagerMember(
        "m1", "127.0.0.1:7050", "127.0.0.1:7051"
    )
    flags["advertise"] = "m1.example:9050"
    assert manager_bootstrap.own_member(resolve_settings(flags, SECRET)) == ManagerMember(
        "m1", "m1.example:9050", "m1.example:7051"
    )


def test_manager_with_existing_log_ignores_join_option(tmp_path):
    directory = tmp_path / "raft"
    directory.mkdir()
    (directory / "journal").write_bytes(b"")
    settings = resolve_settings({"node_id": "m2", "join": "127.0.0.1:1", "raft_dir": str(directory)}, SECRET)
    config = manager_bootstrap.raft_config(settings, manager_bootstrap.own_member(settings))
    assert (config.start, dict(config.peers)) == (raft.StartMode.RESUME, {})
