"""The suspects' desks: bounded, reported by many, taken once."""

from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

from app.adapters.storage.file_host_client import NodeIdentity, UnknownRoute
from app.adapters.storage.remote_device import DeviceDirectory
from app.adapters.storage.repair_queue import FileRepairQueue, RemoteRepairQueue
from app.core.errors import Unavailable
from app.core.limits import REPAIR_QUEUE_MAX
from app.core.placement.cluster_map import Node, fragment_id, replicated_profile
from app.ports.storage import DISCARDED
from app.runtime.tasks import ThreadPool
from tests.support.storage.file_host import KEY, hosting, now_ms
from tests.support.storage.memory_cluster import placed_name, placement_of


def blob(number: int) -> bytes:
    return placed_name(9, number).blob_id


def test_reported_suspects_are_taken_once_oldest_first(tmp_path: Path) -> None:
    one, other, keeper = (FileRepairQueue(tmp_path / "suspects") for _ in range(3))
    one.report([blob(1), blob(2)], "missing")
    other.report([fragment_id(blob(1), 3), blob(3)], "corrupt")
    assert keeper.take(2) == [blob(1), blob(2)]
    one.report([blob(4)], "missing")
    assert keeper.take(10) == [blob(3), blob(4)]
    assert keeper.take(10) == []


def test_the_file_is_bounded_and_the_newest_are_kept(tmp_path: Path) -> None:
    desk = FileRepairQueue(tmp_path / "suspects")
    batch = [blob(number) for number in range(1000)]
    for _ in range(3 * REPAIR_QUEUE_MAX // 1000):
        desk.report(batch, "missing")
    desk.report([blob(5000)], "missing")
    assert sum(path.stat().st_size for path in tmp_path.iterdir()) <= (REPAIR_QUEUE_MAX + 2000) * 16
    assert desk.take(5000)[-1] == blob(5000)


def test_reporting_suspect_never_raises(tmp_path: Path) -> None:
    FileRepairQueue(tmp_path / "no" / "such" / "directory").report([blob(1)], "missing")


def test_gateway_reports_suspect_to_first_reachable_home(tmp_path: Path) -> None:
    offload = ThreadPool(1)
    with hosting(tmp_path / "device") as env:
        placement = placement_of(replicated_profile(9, "S", 2), 2)
        first, second = placement.homes(blob(1))
        down = "127.0.0.1:1"
        nodes = {f"n{first}": Node(f"n{first}", down, "z", 0), f"n{second}": Node(f"n{second}", env.address, "z", 0)}
        placement = replace(placement, nodes=nodes)
        hosts = DeviceDirectory(lambda: placement, NodeIdentity(KEY, "gw", now_ms, lambda: 0.0), offload)
        desk = RemoteRepairQueue(lambda: placement, hosts)
        desk.report([blob(1), fragment_id(blob(1), 1)], "corrupt")
        desk.send_waiting()
        assert env.desk.reports == [(blob(1), "corrupt")]
        assert not hosts.is_node_up(first)
        assert hosts.is_node_up(second)
        hosts.close()
    offload.close()


def test_discarded_blobs_are_kept_apart_from_suspects(tmp_path: Path) -> None:
    reporter, keeper = (FileRepairQueue(tmp_path / "suspects") for _ in range(2))
    reporter.report([blob(1)], DISCARDED)
    reporter.report([blob(2)], "partial")
    assert (keeper.take(10), keeper.take_discarded(), keeper.take_discarded()) == ([blob(2)], [blob(1)], [])


def test_discarded_blobs_reach_every_home_once_it_responds_and_an_older_one_is_not_asked_again(tmp_path: Path) -> None:
    placement = placement_of(replicated_profile(9, "S", 3), 3)
    placement = replace(placement, nodes={f"n{n}": Node(f"n{n}", f"host{n}", "z", 0) for n in (1, 2, 3)})
    errors = {"host1": [None], "host2": [Unavailable("down"), None], "host3": [UnknownRoute("404")]}
    clients = {address: Mock(call=Mock(side_effect=outcomes)) for address, outcomes in errors.items()}
    desk = RemoteRepairQueue(lambda: placement, Mock(client_for=clients.get))
    desk.on_queued = Mock()
    desk.report([blob(1)], DISCARDED)
    desk.on_queued.assert_called_once()
    were_empty = []
    for _ in range(3):
        were_empty.append(desk.is_empty())
        desk.send_waiting()
    assert were_empty == [False, False, True]
    assert [client.call.call_count for client in clients.values()] == [1, 2, 1]

    with closing(ThreadPool(1)) as offload, hosting(tmp_path / "device") as env:
        with closing(
            DeviceDirectory(lambda: placement, NodeIdentity(KEY, "gw", now_ms, lambda: 0.0), offload)
        ) as hosts:
            hosts.client_for(env.address).call(*clients["host2"].call.call_args.args)
        assert env.desk.reports == [(blob(1), DISCARDED)]
