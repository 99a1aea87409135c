"""A new node asks all of its listed managers, and no manager bootstraps beside an existing cluster."""

import base64
import itertools
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from app.adapters.cluster.client import ManagerAccess
from app.adapters.cluster.listed_managers import ManagedClusters, ask_managers
from app.adapters.cluster.local import StateFileWriter
from app.adapters.raft import StartMode
from app.config.settings import resolve_settings
from app.core.callbacks import do_nothing
from app.core.cluster.commands import FoundCluster, PutManagerAddress
from app.core.errors import Conflict
from app.operations.node.data_dir import DataDir, InvalidSetting, create_directories, why_stopped
from roles.control import manager_bootstrap
from roles.control.manager_agreement import ManagerAgreement
from tests.support.cluster.grpc_manager import SECRET, Manager, follower
from tests.support.ports import free_port
from tests.support.waiting import wait_until

REAL, SECOND = "a" * 32, "b" * 32
StartManager = Callable[[str], str]


@pytest.fixture
def start() -> Iterator[StartManager]:
    """Starts a manager of a cluster, "" for none yet, and returns its address."""
    managers: list[Manager] = []

    def start_manager(cluster_id: str) -> str:
        managers.append(Manager(f"manager-{len(managers)}"))
        if cluster_id:
            managers[-1].authority.submit(FoundCluster("found", cluster_id, 16))
        return managers[-1].address

    yield start_manager
    for manager in managers:
        manager.stop()


@pytest.fixture
def directory(tmp_path: Path) -> DataDir:
    create_directories(DataDir(tmp_path))
    return DataDir(tmp_path)


def unreachable() -> str:
    return f"127.0.0.1:{free_port()}"


def start_mode(root: Path, **flags: str) -> StartMode:
    flags = {"node_id": "new", "data_dir": str(root), "raft_dir": str(root / "raft"), **flags}
    settings = resolve_settings(flags, {"ZAPFS_CLUSTER_SECRET": base64.b64encode(SECRET).decode()})
    return manager_bootstrap.raft_config(settings, manager_bootstrap.own_member(settings)).start


def agreement(directory: DataDir, *cluster_ids: str) -> ManagerAgreement:
    """For a node whose managers respond with these ids; "" is no response."""
    found = ManagedClusters({f"m{number}:1": name for number, name in enumerate(cluster_ids) if name})
    return ManagerAgreement(directory, len(cluster_ids), lambda: found, do_nothing)


def test_bootstrap_is_refused_if_a_listed_manager_has_a_cluster(start, tmp_path):
    existing = start(REAL)
    with pytest.raises(InvalidSetting, match=f"exists already: {existing} manages cluster {REAL}.*join_manager"):
        start_mode(tmp_path, bootstrap="true", managers=f"{unreachable()},{existing}")
    assert not (tmp_path / "raft").exists()


def test_bootstrap_is_refused_if_a_manager_in_the_saved_state_has_a_cluster(start, directory):
    with closing(StateFileWriter(directory.cluster, create=True)) as saved:
        saved.submit_all([FoundCluster("1", REAL, 16), PutManagerAddress("2", "other", start(REAL))])
    with pytest.raises(InvalidSetting, match="exists already"):
        start_mode(directory.root, bootstrap="true")


def test_first_start_bootstraps_beside_managers_that_are_down_or_waiting(start, tmp_path):
    assert start_mode(tmp_path, bootstrap="true", managers=f"{unreachable()},{start('')}") is StartMode.BOOTSTRAP


def test_manager_with_a_log_starts_with_the_bootstrap_setting(start, tmp_path):
    (tmp_path / "raft").mkdir()
    (tmp_path / "raft" / "journal").touch()
    assert start_mode(tmp_path, bootstrap="true", managers=start(REAL)) is StartMode.BOOTSTRAP


def test_manager_joins_only_if_its_listed_managers_agree(start, tmp_path):
    real = start(REAL)
    with pytest.raises(InvalidSetting, match="different clusters"):
        start_mode(tmp_path, join_manager=start(SECOND), managers=real)
    assert start_mode(tmp_path, join_manager=start(REAL), managers=real) is StartMode.JOIN


def test_new_node_accepts_no_state_from_managers_that_disagree(start, directory):
    addresses = [start(SECOND), start(REAL), unreachable()]
    ask = partial(ask_managers, ManagerAccess(addresses, "node", SECRET))
    states: list[object] = []
    troubles: list[str] = []
    with closing(follower(*addresses)) as cluster:
        admit = ManagerAgreement(directory, 3, ask, do_nothing).admit
        cluster.start(lambda state, _: states.append(state), troubles.append, admit=admit)
        wait_until(lambda: len(troubles) >= 3)
        assert (states, cluster.state().cluster_id) == ([], "")
    assert f"{addresses[0]} manages cluster {SECOND}, {addresses[1]} manages cluster {REAL}" in why_stopped(directory)


def test_node_that_heard_a_minority_joins_and_stops_when_it_finds_out_even_after_a_restart(directory):
    agreement(directory, SECOND, "", "").admit(SECOND)
    agreement(directory, SECOND, "", "").recheck(SECOND)
    assert why_stopped(directory) == ""
    with pytest.raises(Conflict):
        agreement(directory, SECOND, REAL, "").recheck(SECOND)
    assert f"This node has joined {SECOND}" in why_stopped(directory)


def test_node_that_a_majority_has_confirmed_only_warns(directory):
    agreement(directory, REAL, "", "").admit(REAL)
    agreement(directory, REAL, REAL, "").recheck(REAL)
    later = agreement(directory, SECOND, REAL, REAL)
    later.recheck(REAL)
    later.watch()
    assert why_stopped(directory) == ""
    assert [condition.code for condition in later.conditions()] == ["managers_disagree"]


def test_new_managers_that_await_a_restore_stop_no_node(directory):
    agreement(directory, REAL, "", "").admit(REAL)
    agreement(directory, SECOND, SECOND, "").recheck(REAL)
    assert why_stopped(directory) == ""


def test_managers_that_apply_a_restore_one_after_another_do_not_disagree(directory):
    during = ManagedClusters({"m1:1": REAL, "m2:1": SECOND})
    responses = itertools.chain([during], itertools.repeat(ManagedClusters({"m1:1": REAL, "m2:1": REAL})))
    ManagerAgreement(directory, 2, responses.__next__, do_nothing).admit(REAL)
    assert why_stopped(directory) == ""
