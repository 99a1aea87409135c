"""A cluster on one machine is planned once: secrets and ports stay, and no other user may read them."""

import json
import os
import tomllib
from pathlib import Path

import pytest

from app.cli import main
from app.cli.serve.local_cluster import (
    ClusterPlan,
    ClusterSize,
    PlanOptions,
    claim_directory,
    settings_of_environment,
    write_plan,
)
from app.cli.serve.role_plan import FILE_HOST, GATEWAY, MANAGER
from app.config import settings as config_settings
from app.operations.node.data_dir import CannotStart
from tests.support.ports import own_ports

SMALL = ClusterSize(managers=3, gateways=2, hosts=2, devices=2)


def plan(root: Path, shape: ClusterSize = SMALL, **wishes: object) -> ClusterPlan:
    root.mkdir(exist_ok=True)
    return write_plan(root, shape, PlanOptions(**{"database": True, "usual_ports": False} | wishes))  # type: ignore[arg-type]


def test_every_members_file_is_taken_by_the_command_that_reads_it(tmp_path: Path) -> None:
    made = plan(tmp_path)
    assert [member.kind for member in made.members] == [MANAGER] * 3 + [FILE_HOST] * 2 + [GATEWAY] * 2
    for member in made.members:
        settings = config_settings.resolve_settings({}, {}, member.config)
        assert settings.node_id == member.node_id
        assert len(settings.cluster_secret) == 32
        assert member.config.stat().st_mode & 0o777 == 0o600
    first, second, _ = made.of_kind(MANAGER)
    assert config_settings.resolve_settings({}, {}, first.config).bootstrap
    assert config_settings.resolve_settings({}, {}, second.config).join_manager == first.settings["grpc_bind"]
    assert len(config_settings.resolve_settings({}, {}, made.of_kind(FILE_HOST)[0].config).devices) == 2
    assert not config_settings.resolve_settings({}, {}, made.of_kind(FILE_HOST)[0].config).iam_master_key


def test_no_two_members_share_a_port(tmp_path: Path) -> None:
    made = plan(tmp_path)
    binds = [value for one in made.members for name, value in one.settings.items() if name.endswith("_bind")]
    assert len(binds) == len(set(binds)) == 3 * 3 + 2 * 2 + 2 * 2


def test_ports_are_chosen_from_the_given_range(tmp_path: Path) -> None:
    assert set(plan(tmp_path / "wide", ports=own_ports()).kept["ports"].values()) <= set(own_ports())
    with pytest.raises(CannotStart, match="too few ports are free"):
        plan(tmp_path / "narrow", ports=own_ports()[:3])


@pytest.mark.parametrize("text", ["20000", "9-1", "0-10", "1-65536", "a-b"])
def test_an_invalid_port_range_is_rejected(text: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["cluster", "--dir", str(tmp_path), "--port-range", text])
    assert "is not a range of ports" in capsys.readouterr().err


def test_existing_plan_is_kept_and_can_be_extended(tmp_path: Path) -> None:
    before = plan(tmp_path)
    after = plan(tmp_path, ClusterSize(managers=3, gateways=2, hosts=3, devices=2))
    kept = {member.node_id: member.settings for member in after.members}
    assert all(kept[member.node_id] == member.settings for member in before.members)
    assert "file-3" in kept
    assert json.loads((tmp_path / "cluster.json").read_text())["access_key"] == before.access_key
    assert (tmp_path / "cluster.json").stat().st_mode & 0o777 == 0o600


def test_members_can_advertise_proxy_address(tmp_path: Path) -> None:
    made = plan(tmp_path, advertised="127.0.1.1", extra={FILE_HOST: {"scrub_days": 1}})
    host = tomllib.loads(made.of_kind(FILE_HOST)[0].config.read_text())
    assert host["advertise"] == host["blob_bind"].replace("127.0.0.1", "127.0.1.1")
    assert all(address.startswith("127.0.1.1:") for address in host["managers"])
    assert host["scrub_days"] == 1


def test_several_gateways_need_a_database_server(tmp_path: Path) -> None:
    with pytest.raises(CannotStart, match="require a shared database"):
        plan(tmp_path, database=False)
    assert "metadata_url" not in plan(tmp_path, ClusterSize(gateways=1), database=False).of_kind(GATEWAY)[0].settings


def test_foreign_or_busy_directory_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "theirs").mkdir()
    (tmp_path / "theirs" / "file").touch()
    with pytest.raises(CannotStart, match="not a cluster directory"):
        claim_directory(tmp_path / "theirs")
    lock = claim_directory(tmp_path / "ours")
    with pytest.raises(CannotStart, match="in use"):
        claim_directory(tmp_path / "ours")
    os.close(lock)


def test_gateways_get_the_buckets_of_the_environment(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    environment = {"ZAPFS_BUCKETS": "one, two", "ZAPFS_REGION": "eu", "ZAPFS_SECRET_KEY": "of a client"}
    made = plan(tmp_path, extra=settings_of_environment(environment))
    for member in made.members:
        buckets = config_settings.resolve_settings({}, {}, member.config).buckets
        assert buckets == (("one", "two") if member.kind == GATEWAY else ())
    assert capsys.readouterr().err.endswith("to its nodes: ZAPFS_REGION\n")
    with pytest.raises(config_settings.SettingsError, match="is not a bucket name"):
        settings_of_environment({"ZAPFS_BUCKETS": "Bad"})
