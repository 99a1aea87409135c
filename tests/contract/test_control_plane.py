"""The gRPC control plane from both ends: followers miss nothing; whoever must not speak hears one clear line why."""

import asyncio
import itertools
import threading
from contextlib import aclosing
from dataclasses import replace
from unittest.mock import Mock

import grpc
import pytest

from app.adapters import node_tls
from app.adapters.cluster import state_file
from app.adapters.cluster.client import Channels, ClientIdentity, ManagerClient, StateFollower
from app.adapters.cluster.local import StateFileFollower, StateFileMirror
from app.core import limits
from app.core.cluster import CreateAccount, DeleteAccount
from app.core.cluster.commands import FoundCluster, PutManagerAddress, RaiseFormats
from app.core.cluster.machines import Roster
from app.core.cluster.state import FORMATS
from app.core.errors import Conflict, Unavailable
from app.core.placement.cluster_map import DeviceReport, NodeReport
from app.ports.cluster import ManagerNode
from app.proto import control
from app.proto import control_pb2 as pb
from app.services.cluster.control_plane import ManagerMember
from tests.support.cluster.control_states import account
from tests.support.cluster.grpc_manager import SECRET, Manager, follower
from tests.support.waiting import eventually

pytestmark = pytest.mark.system

CLUSTER = "ab" * 16
numbers = itertools.count(1)


@pytest.fixture
def manager():
    made = Manager()
    yield made
    made.stop()


@pytest.fixture
def client(manager):
    made = follower(manager)
    made.start()
    assert made.wait_known(10)
    yield made
    made.close()


def create(number: int) -> CreateAccount:
    return CreateAccount(f"c{next(numbers)}", account(number))


# --- following


def test_a_follower_gets_every_version_in_order_also_across_a_lost_manager(manager, client):
    seen: list[int] = []
    watcher = follower(manager)
    watcher.start(lambda state, _: seen.append(state.version))
    assert watcher.wait_known(10)
    client.submit(create(0))
    assert eventually(lambda: watcher.state().version == 1)  # comes as a document, which may have later versions too
    for number in range(1, 5):
        client.submit(create(number))
    assert eventually(lambda: watcher.state().version == 5)
    manager.stop()
    for number in range(5, 10):
        manager.authority.submit(create(number))
    manager.start()
    assert eventually(lambda: watcher.state().version == 10)
    assert eventually(lambda: seen[-10:] == list(range(1, 11))), seen
    watcher.close()


def test_a_follower_too_far_behind_gets_the_whole_state(manager, client):
    for number in range(limits.CONTROL_DELTAS_KEPT + 5):
        manager.authority.submit(
            create(number) if number % 2 == 0 else DeleteAccount(f"d{number}", f"account-{number - 1}")
        )
    kept = client.state()
    late = follower(manager)
    late.start()
    assert eventually(lambda: late.state() == manager.book.state())
    assert eventually(lambda: client.state() == manager.book.state())
    assert kept.version < late.state().version
    late.close()


def test_a_state_larger_than_a_message_comes_in_pieces(manager, client):
    text = "x" * 60_000
    for number in range(2 * limits.CONTROL_PIECE_BYTES // len(text)):
        manager.authority.submit(CreateAccount(f"big{number}", account(number, display_name=text)))
    late = follower(manager)
    late.start()
    assert eventually(lambda: late.state() == manager.book.state())
    late.close()


def test_follower_starts_from_saved_state_and_requests_only_changes(manager, client, tmp_path):
    mirror = StateFileMirror(tmp_path)
    assert mirror.load() is None
    mirror.start(lambda error: None)
    for number in range(3):
        client.submit(create(number))
    mirror.save(client.state())
    mirror.close()
    assert StateFileFollower(tmp_path).state() == client.state()
    kept = StateFileMirror(tmp_path).load()
    client.submit(create(3))
    seen: list[int] = []
    again = follower(manager)
    again.start(lambda state, _: seen.append(state.version), kept=kept)
    assert again.state().version == 3
    assert eventually(lambda: again.state().version == 4)
    assert eventually(lambda: seen == [4]), seen
    again.close()


def test_a_follower_ahead_of_restored_managers_does_not_mix_its_history_with_theirs(manager):
    lost = Manager("manager-1")
    for number in range(3):
        lost.authority.submit(create(number))
    kept = lost.book.state()
    lost.stop()
    manager.authority.submit(create(11))
    client, lines = follower(manager), list[str]()
    client.start(on_trouble=lines.append, kept=kept)
    assert eventually(lambda: bool(lines))  # it looks for another manager, one that is not behind
    assert client.state() == kept
    assert not client.is_current()
    for number in range(12, 16):
        manager.authority.submit(create(number))
    assert eventually(lambda: client.state() == manager.book.state())
    assert eventually(client.is_current)
    client.close()


def test_manager_error_is_logged_once_until_reconnection(manager):
    client, lines = follower(manager, "127.0.0.1:1", "127.0.0.1:2"), list[str]()
    manager.stop()
    client.start(on_trouble=lines.append)
    assert eventually(lambda: len(lines) == 3)
    assert not client.wait_known(4 * limits.CONTROL_RETRY_SECONDS_MAX)  # several more rounds of the three
    assert len(lines) == 3
    manager.start()
    assert eventually(client.is_current)
    manager.stop()
    assert eventually(lambda: len(lines) >= 4)
    client.close()
    manager.start()


def test_stalled_follower_is_unconfirmed_until_next_message(manager):
    channels = Channels(node_tls.create_identity(SECRET, "n"))
    managers = ManagerClient([manager.address], ClientIdentity("n", ""), channels, lambda: 0.0)
    now_s = [0.0]
    following = StateFollower(managers, channels, lambda: now_s[0])
    following._take_event(pb.WatchEvent(pulse=pb.Pulse(version=0, led=True)))
    assert following.is_current
    now_s[0] += limits.HEARTBEAT_SECONDS_MAX + 1
    assert not following.is_current
    following._take_event(pb.WatchEvent(pulse=pb.Pulse(version=0, led=True)))
    assert following.is_current
    managers.close()


@pytest.mark.parametrize(("leader", "version", "checks"), [("manager-1", 0, 5), ("", 0, 3), ("manager-1", 7, 3)])
def test_only_repeated_confirmations_are_left_out(manager, monkeypatch, leader, version, checks):
    """Three pulses need five checks, but three if the manager has no leader or is behind the node."""
    monkeypatch.setattr("app.api.internal.control.CONTROL_PULSE_SECONDS", 0.01)
    manager.log.leader = leader
    pulse = Mock(wraps=manager.service._pulse)
    monkeypatch.setattr(manager.service, "_pulse", pulse)
    header = control.header_message("", "n")

    async def read_pulses():
        async with aclosing(manager.service._watch(pb.WatchRequest(header=header, version=version), None)) as events:
            return [(await anext(events)).pulse.led for _ in range(3)]

    assert asyncio.run_coroutine_threadsafe(read_pulses(), manager._loop).result(30) == [bool(leader)] * 3
    assert pulse.call_count == checks


def test_manager_without_leader_is_abandoned_for_one_with_leader(manager):
    cut_off = Manager("manager-2")
    cut_off.log.leader = ""
    both = follower(cut_off, manager)
    both.start()
    manager.authority.submit(create(1))
    assert eventually(lambda: both.is_current() and both.state().version == 1)
    both.close()
    cut_off.stop()


def test_fifty_followers_all_get_the_newest_state(manager, client):
    followers = [follower(manager, node_id=f"n{number}") for number in range(50)]
    for one in followers:
        one.start()
    assert all(one.wait_known(20) for one in followers)
    for number in range(20):
        client.submit(create(number))
    assert eventually(lambda: all(one.state().version == 20 for one in followers))
    for one in followers:
        one.close()


# --- proposing


def test_proposal_with_lost_response_is_retried_and_applied_once(manager, client):
    manager.log.lost = 2
    assert not client.submit(create(1)).error
    assert manager.book.state().version == 1


def test_a_proposal_goes_to_the_leader_that_the_others_name(manager):
    second = Manager("manager-2", book=manager.book)
    second.log.leader = "manager-1"
    manager.authority.add(_member(manager))
    client = follower(second)  # it knows only the one that does not lead
    client.start()
    assert not client.submit(create(1)).error
    client.send_heartbeat(NodeReport("node-1", "file", 1, devices=(DeviceReport(1, "up", 2, 1, 0),)))
    assert client.health()["node-1"].report.devices[0].bytes_total == 2
    client.close()
    second.stop()


def test_barrier_delivers_previously_acknowledged_changes(manager, client):
    manager.authority.submit(create(1))
    client.read_barrier()
    assert client.state().version == 1


def test_managers_are_added_and_removed_in_idempotent_steps(manager, client):
    node = ManagerNode("manager-2", "127.0.0.1:7", "127.0.0.1:8")
    client.add_manager(ManagerNode("manager-1", manager.address, "127.0.0.1:1"))
    for _ in range(2):
        assert node in client.add_manager(node).nodes
    for _ in range(2):
        assert [one.node_id for one in client.remove_manager("manager-2").nodes] == ["manager-1"]
    assert set(manager.book.state().managers) == {"manager-1"}


# --- refusals


def refused(client) -> str:
    with pytest.raises(Unavailable) as caught:
        client.managers()
    client.close()
    assert "\n" not in str(caught.value)
    return str(caught.value)


def test_a_wrong_secret_is_refused_with_one_line(manager):
    assert "cluster_secret differs" in refused(follower(manager, secret=bytes(32)))


def test_a_node_of_another_cluster_is_refused_and_takes_nothing(manager):
    manager.authority.submit(FoundCluster("f", CLUSTER, 16))
    stranger = follower(manager, cluster_id="cd" * 16)
    lines: list[str] = []
    stranger.start(on_trouble=lines.append)
    assert eventually(lambda: bool(lines))
    assert stranger.state().version == 0
    assert f"belongs to cluster {'cd' * 16}, but manager-1 belongs to {CLUSTER}" in refused(stranger)


def test_another_protocol_is_refused_with_one_line(manager):
    channels = Channels(node_tls.create_identity(SECRET, "old"))
    request = pb.StatusRequest(header=pb.Header(protocol=99, node_id="old"))
    with pytest.raises(grpc.RpcError) as caught:
        channels.call(manager.address, control.STATUS, request, 5)
    assert caught.value.code() is grpc.StatusCode.FAILED_PRECONDITION
    assert caught.value.details() == "old uses control protocol 99, but manager-1 uses 1: run the same release on both"
    channels.close()


def test_node_too_old_for_cluster_format_is_rejected_with_remedy(manager, client):
    client.submit(RaiseFormats("f", FORMATS))
    client.submit(create(1))
    channels = Channels(node_tls.create_identity(SECRET, "old"))
    request = pb.StatusRequest(header=pb.Header(protocol=1, node_id="old"))
    with pytest.raises(grpc.RpcError) as caught:
        channels.call(manager.address, control.STATUS, request, 5)
    assert caught.value.code() is grpc.StatusCode.FAILED_PRECONDITION
    assert "old runs a release before ZapFS 0.2.0" in caught.value.details()
    assert "start it with the release of the other nodes" in caught.value.details()
    channels.close()


def test_nodes_and_managers_report_their_releases(manager, client):
    assert not client.was_leader("manager-1")
    client.send_heartbeat(NodeReport("node-1", "file", 1))
    assert client.health()["node-1"].release == control.own_release()
    client.submit(PutManagerAddress("m", "manager-1", manager.address))
    client.submit(PutManagerAddress("n", "manager-2", "127.0.0.1:1"))
    assert client.manager_releases() == {"manager-1": control.own_release(), "manager-2": None}
    assert [client.was_leader(name) for name in ("manager-1", "manager-2")] == [True, False]


def test_a_manager_of_another_protocol_or_cluster_is_not_believed():
    managers = ManagerClient((), _whoami(CLUSTER), Channels(node_tls.create_identity(SECRET, "n")), lambda: 0.0)
    with pytest.raises(Unavailable, match="control protocol 2"):
        managers.check_header(pb.Header(protocol=2, cluster_id=CLUSTER, node_id="m"))
    with pytest.raises(Unavailable, match="manages cluster"):
        managers.check_header(pb.Header(protocol=1, cluster_id="cd" * 16, node_id="m"))
    managers.check_header(pb.Header(protocol=1, cluster_id=CLUSTER, node_id="m"))
    managers.close()


def test_an_oversized_command_is_refused_at_both_ends(manager, client):
    large = CreateAccount("large", account(1, display_name="x" * limits.CONTROL_COMMAND_BYTES_MAX))
    with pytest.raises(Unavailable, match="the limit is"):
        client.submit(large)
    channels = Channels(node_tls.create_identity(SECRET, "n"))
    for size, code in (
        (limits.CONTROL_COMMAND_BYTES_MAX + 1, "INVALID_ARGUMENT"),
        (2**23, "RESOURCE_EXHAUSTED"),
    ):
        request = pb.ProposeRequest(header=pb.Header(protocol=1), command=bytes(size))
        with pytest.raises(grpc.RpcError) as caught:
            channels.call(manager.address, control.PROPOSE, request, 5)
        assert caught.value.code().name == code
    channels.close()
    assert manager.book.state().version == 0


def test_a_node_cannot_speak_for_another(manager, client):
    with pytest.raises(Unavailable, match="node-1 reports for file-9"):
        client.send_heartbeat(NodeReport("file-9", "file", 1))
    assert client.health() == {}


def test_follower_continues_after_failing_to_apply_state(manager, client):
    taken: list[int] = []

    def take(state, _) -> None:
        taken.append(state.version)
        if len(taken) == 1:
            raise KeyError("a bug")

    clumsy = follower(manager)
    clumsy.start(take)
    client.submit(create(1))
    client.submit(create(2))
    assert eventually(lambda: bool(taken) and taken[-1] == 2)
    clumsy.close()


def test_invalid_command_is_not_appended_to_log(manager):
    channels = Channels(node_tls.create_identity(SECRET, "n"))
    with pytest.raises(grpc.RpcError) as caught:
        channels.call(
            manager.address, control.PROPOSE, pb.ProposeRequest(header=pb.Header(protocol=1), command=b"?"), 5
        )
    assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT
    channels.close()


def test_a_state_of_another_cluster_does_not_replace_the_kept_one(tmp_path, manager, client):
    client.submit(FoundCluster("f", CLUSTER, 16))
    mirror = StateFileMirror(tmp_path)
    mirror.save(client.state())
    other = Manager("manager-9")
    other.authority.submit(FoundCluster("f", "cd" * 16, 16))
    with pytest.raises(Conflict, match="belongs to cluster"):
        mirror.save(other.book.state())
    other.stop()


def test_no_more_calls_wait_than_a_manager_has_threads_for(manager):
    held = threading.Event()
    manager.log.propose = lambda entry, timeout_s: held.wait(10) and b'[1,"",""]'
    channels = Channels(node_tls.create_identity(SECRET, "n"))
    codes: list[str] = []

    def propose(number: int) -> None:
        command = service_command(number)
        try:
            channels.call(manager.address, control.PROPOSE, command, 10)
        except grpc.RpcError as error:
            codes.append(error.code().name)
            held.set()

    threads = [threading.Thread(target=propose, args=(n,)) for n in range(limits.CONTROL_WAITING_MAX + 1)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert codes == ["UNAVAILABLE"]
    channels.close()


def service_command(number: int) -> pb.ProposeRequest:
    return pb.ProposeRequest(header=pb.Header(protocol=1), command=state_file.encode_command(create(number)))


def _member(manager: Manager):
    return ManagerMember(manager.desk.node_id, manager.address, "127.0.0.1:1")


def _whoami(cluster_id: str):
    return ClientIdentity("n", cluster_id)


def test_a_follower_that_cannot_read_a_delta_asks_for_everything(manager, client):
    """As one of an earlier release does, when a new kind of command was used."""
    manager.authority.submit(create(1))
    assert eventually(lambda: client.state().version == 1)
    since = manager.book.entries_since
    manager.book.entries_since = lambda version: [(2, b'{"form":9}')] if version == 1 else since(version)
    manager.authority.submit(create(2))
    assert eventually(lambda: client.state() == manager.book.state())


def test_a_command_whose_id_would_fill_the_state_reaches_no_log(manager, client):
    with pytest.raises(Unavailable, match="a command id must have at most 64 characters"):
        client.submit(FoundCluster("f" * 100_000, CLUSTER, 16))
    assert manager.book.state().version == 0


def test_a_manager_is_unreachable_if_another_one_responds_at_its_address(manager, client):
    for name in ("manager-1", "predecessor"):
        client.submit(PutManagerAddress(name, name, manager.address))
    releases = client.manager_releases()
    assert [name for name in releases if releases[name] is not None] == ["manager-1"]


def test_node_of_a_removed_machine_is_not_reported_as_down(manager, client, monkeypatch):
    for name in ("file-a", "file-b"):
        manager.heartbeats.record(NodeReport(name, "file", 1))
    down = [replace(node, up=False) for node in manager.heartbeats.health()]
    monkeypatch.setattr(manager.heartbeats, "health", lambda: down)
    state = replace(manager.book.state(), roster=Roster(1, former_nodes=("file-b",)))
    monkeypatch.setattr(manager.book, "state", lambda: state)
    client.send_heartbeat(NodeReport("node-1", "file", 1))
    assert list(client.health()) == ["file-a"]
