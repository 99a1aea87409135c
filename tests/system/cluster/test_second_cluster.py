"""The services of a reinstalled machine exit instead of forming a second cluster."""

import base64
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from app.cli.serve.supervisor import EXIT_NO_RESTART
from tests.support.cluster.manager_processes import MASTER_KEY, SECRET, managers
from tests.support.ports import free_port
from tests.support.server import ROOT, ZAPFS, clean_environment
from tests.support.waiting import SECONDS_MAX


@pytest.fixture(scope="module")
def addresses(tmp_path_factory) -> Iterator[str]:
    """The managers of two clusters with one secret."""
    with managers(tmp_path_factory.mktemp("one"), 1) as first, managers(tmp_path_factory.mktemp("two"), 1) as second:
        yield f"{first.all['manager-1'].address},{second.all['manager-1'].address}"


def refusal(root: Path, addresses: str, binds: list[str], *arguments: str) -> str:
    command = [*ZAPFS, *arguments, "--node-id", "new", "--data-dir", str(root / "data"), "--managers", addresses]
    command += [f"--{bind}-bind=127.0.0.1:{free_port()}" for bind in binds]
    environment = clean_environment(
        ZAPFS_CLUSTER_SECRET=base64.b64encode(SECRET).decode(),
        ZAPFS_IAM_MASTER_KEY=base64.b64encode(MASTER_KEY).decode(),
    )
    done = subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=SECONDS_MAX, check=False
    )
    assert done.returncode == EXIT_NO_RESTART, done.stderr
    return done.stderr


def test_manager_refuses_to_bootstrap_beside_an_existing_cluster(addresses, tmp_path):
    arguments = ("manager", "--bootstrap", "--raft-dir", str(tmp_path / "raft"))
    assert "a cluster exists already" in refusal(tmp_path, addresses, ["grpc", "raft", "admin"], *arguments)


def test_new_file_host_exits_if_its_managers_disagree(addresses, tmp_path):
    arguments = ("file", "--workers", "1", "--devices", str(tmp_path / "device"))
    assert "belong to different clusters" in refusal(tmp_path, addresses, ["blob", "ops"], *arguments)
    assert list((tmp_path / "data" / "cluster").iterdir()) == []
