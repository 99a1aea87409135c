"""Disks that shut down and are mounted again, on real loop devices. Needs root."""

import pytest

from tests.chaos.accidents.sandbox import run_in_sandbox
from tests.chaos.reconnection import (
    FILE_HOST,
    FILE_SYSTEMS,
    SERVER,
    reconnect_under_load,
    start_beside_failed_disks,
    unmount_from_idle_server,
)


@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
@pytest.mark.parametrize("kind", [SERVER, pytest.param(FILE_HOST, marks=pytest.mark.cluster)])
def test_three_disks_return_in_turn_with_their_indexes_and_no_read_fails(tmp_path, kind, file_system):
    assert len(run_in_sandbox(reconnect_under_load, tmp_path, kind, file_system)) == 3


@pytest.mark.parametrize(("file_system", "has_committer"), [("ext4", False), ("xfs", True)])
def test_every_process_of_an_idle_server_releases_a_failed_disk(tmp_path, file_system, has_committer):
    assert run_in_sandbox(unmount_from_idle_server, tmp_path, file_system, has_committer) == "unmounted"


@pytest.mark.parametrize("kind", [SERVER, pytest.param(FILE_HOST, marks=pytest.mark.cluster)])
def test_a_failed_xfs_that_stays_mounted_prevents_neither_a_start_nor_a_failover(tmp_path, kind):
    assert run_in_sandbox(start_beside_failed_disks, tmp_path, kind, "xfs") == "served"
