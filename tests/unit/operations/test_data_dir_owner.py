"""A data directory belongs to one member of a cluster, or to a server of one machine."""

import os
from pathlib import Path

import pytest

from app.operations.node import data_dir
from app.operations.node.data_dir import CannotStart


def claimed(root: Path, owner: str, cluster_id: str = "") -> None:
    """As at the start and the end of a process."""
    os.close(data_dir.claim(root, cluster_id, 1, owner))


@pytest.mark.parametrize("other", ["manager m1", "file host file-2", "gateway file-1", ""])
def test_a_directory_is_not_taken_for_another_members(tmp_path: Path, other: str) -> None:
    claimed(tmp_path, "file host file-1")
    with pytest.raises(CannotStart, match="belongs to file host file-1, not to"):
        claimed(tmp_path, other)
    claimed(tmp_path, "file host file-1")


def test_server_directory_is_rejected_for_cluster_node(tmp_path: Path) -> None:
    claimed(tmp_path, "", "ab" * 16)
    with pytest.raises(CannotStart, match="belongs to a `zapfs server`, not to manager m1"):
        claimed(tmp_path, "manager m1")
    claimed(tmp_path, "", "cd" * 16)


@pytest.mark.parametrize("is_alive", [True, False])
def test_a_lock_that_outlives_its_server_is_explained(tmp_path: Path, monkeypatch, is_alive: bool) -> None:
    monkeypatch.setattr(data_dir, "_LEFTOVER_SECONDS", 0)
    with os.fdopen(data_dir.take_lock(tmp_path)):
        (tmp_path / data_dir.LOCK).write_text(str(os.getpid() if is_alive else 1 << 30))
        with pytest.raises(CannotStart, match="in use by another server") as refused:
            data_dir.take_lock(tmp_path)
    assert ("waits for a disk" in str(refused.value)) != is_alive
