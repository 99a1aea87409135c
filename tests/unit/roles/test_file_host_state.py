"""What a worker of a file host knows of the cluster: as much as its node."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

from app.adapters.cluster.local import StateFileWriter
from app.config.settings import resolve_settings
from app.core.cluster.commands import FoundCluster, PutProfile, RegisterNode, SetDeviceState
from app.core.limits import CLUSTER_POLL_SECONDS
from app.core.placement.cluster_map import IN, OUT, STANDARD, replicated_profile
from app.operations.node.data_dir import DataDir
from roles.file import _ClusterStateWaiter

FIRST, SECOND = "1" * 32, "2" * 32


def register(writer: StateFileWriter, number: int, *devices: str) -> None:
    capacities = dict.fromkeys(devices, 10**12)
    command = RegisterNode(f"{number:032x}", f"host-{number}", f"127.0.0.1:{number}", "zone", capacities, number)
    assert not writer.submit(command).error


def start_worker(tmp_path: Path) -> tuple[StateFileWriter, _ClusterStateWaiter]:
    directory = DataDir(tmp_path).cluster
    directory.mkdir(parents=True)
    writer = StateFileWriter(directory, create=True)
    assert not writer.submit(FoundCluster("f" * 32, "c" * 32, 16)).error
    assert not writer.submit(PutProfile("e" * 32, replicated_profile(0, STANDARD, 1))).error
    register(writer, 1, FIRST)
    assert not writer.submit(SetDeviceState("d" * 32, (1,), IN)).error
    running: Any = SimpleNamespace(
        config=SimpleNamespace(settings=resolve_settings({"data_dir": str(tmp_path)}, {})),
        offload=SimpleNamespace(call=lambda function, *args: function(*args)),
    )
    begun: list[str] = []
    state = _ClusterStateWaiter(running, begun.append)
    state.step()
    assert [recent().cluster_id for recent in begun] == ["c" * 32]
    assert writer.state().placement.current.epoch
    return writer, state


def test_a_request_reads_a_state_that_the_idle_worker_has_not_polled(tmp_path: Path, monkeypatch) -> None:
    writer, state = start_worker(tmp_path)
    monkeypatch.setattr("roles.file.monotonic", lambda: 0.0)
    assert state.is_known()
    assert not state.is_out(FIRST)
    register(writer, 2, SECOND)
    assert not writer.submit(SetDeviceState("b" * 32, (2,), IN)).error
    assert not writer.submit(SetDeviceState("a" * 32, (1,), OUT)).error
    monkeypatch.setattr("roles.file.monotonic", lambda: CLUSTER_POLL_SECONDS)
    assert state.is_out(FIRST)
    writer.close()


def test_a_device_of_which_the_node_has_just_heard_is_not_refused(tmp_path: Path) -> None:
    writer, state = start_worker(tmp_path)
    assert not state.is_out(FIRST)
    assert state.is_out(SECOND)
    register(writer, 2, SECOND)
    assert not state.is_out(SECOND)
    writer.close()
