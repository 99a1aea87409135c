"""`zapfs node join --dry-run` against simulated managers."""

import os
from unittest.mock import MagicMock

import pytest

from app.cli import main
from app.cli.node import checks, enrolment, setup
from app.cli.node.join_client import JoinClient
from app.config.settings import resolve_settings
from app.core.cluster.joins import JoinSecrets
from app.core.limits import GIB
from app.core.placement.cluster_map import STANDARD
from tests.support.cluster.simulated_machines import RELEASE, SimulatedCluster


@pytest.fixture
def cluster(monkeypatch):
    """The checks of the machine itself pass, and its disk has 1 GiB."""
    made = SimulatedCluster().grow()
    monkeypatch.setattr(enrolment, "JoinClient", lambda *given: JoinClient(*given, made.post))
    monkeypatch.setattr(enrolment, "port_check", MagicMock(s3_port=lambda *_: 0, connection_problems=lambda *_: ()))
    monkeypatch.setattr(enrolment, "disk_size", lambda _: GIB)
    monkeypatch.setattr(enrolment, "version", lambda _: RELEASE)
    monkeypatch.setattr(checks, "machine_problems", lambda *_, **__: [])
    monkeypatch.setattr(setup, "resolve_address", str)
    monkeypatch.setattr(checks, "clock_warning", str)
    monkeypatch.setattr("os.umask", lambda mask: mask)
    for name in [name for name in os.environ if name.startswith("ZAPFS_")]:
        monkeypatch.delenv(name)
    return made


def dry_run(tmp_path, token, name="d"):
    paths = ("--data-dir", str(tmp_path / "node"), "--devices", str(tmp_path / "disk"))
    machine = ("--name", name, "--address", "10.0.0.14", "--foreground")
    return main(["node", "join", token.encode(), "--dry-run", *machine, *paths])


def test_dry_run_warns_and_changes_neither_the_machine_nor_the_cluster(cluster, tmp_path, capsys):
    cluster.changes.put_profile(STANDARD, {"data": 2, "parity": 2})
    token = cluster.token(secrets=JoinSecrets("cluster"))
    before = cluster.state()
    assert dry_run(tmp_path, token) == 0
    printed = capsys.readouterr()
    assert printed.out == "dry run: nothing was changed. This machine can join\n"
    assert "warning: this change reduces the usable space" in printed.err
    assert (list(tmp_path.iterdir()), cluster.state()) == ([], before)
    cluster.join("d", token)


def test_dry_run_fails_where_the_join_would(cluster, tmp_path, capsys):
    assert dry_run(tmp_path, cluster.token(secrets=JoinSecrets("cluster")), name="b") != 0
    printed = capsys.readouterr()
    assert (printed.out, "already" in printed.err) == ("", True), printed.err


def test_dry_run_on_a_machine_of_a_cluster_does_not_say_that_it_can_join(cluster, tmp_path, capsys):
    flags = {"data_dir": str(tmp_path / "node"), "devices": str(tmp_path / "disk")}
    enrolment.found_cluster(resolve_settings(flags, {}), "d", "10.0.0.14", None)
    assert dry_run(tmp_path, cluster.token()) == 2
    printed = capsys.readouterr()
    assert (printed.out, "has already joined, as d" in printed.err) == ("", True), printed.err
