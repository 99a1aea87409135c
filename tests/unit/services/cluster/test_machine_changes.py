"""Growth to high availability, and the replacement, removal and restart of machines."""

import random
import re
from dataclasses import replace
from unittest.mock import Mock

import pytest

from app.adapters.cluster.state_file import StateCodec
from app.cli.admin import node_commands
from app.cli.admin.node_commands import format_machines
from app.cli.admin.spec import ServerUnavailable
from app.core.cluster.commands import PutConversion, PutProfile, PutRoster, RegisterNode
from app.core.cluster.machines import ANNOUNCED, RESIGNING, VOTING, Machine, Roster
from app.core.errors import CommandRefused
from app.core.health import codes
from app.core.health.verdict import Verdict
from app.core.placement.cluster_map import Conversion
from app.operations.node.data_dir import CannotStart
from tests.support.cluster.simulated_machines import SimulatedCluster
from tests.support.console_cluster import ConsoleCluster


@pytest.fixture
def three():
    return SimulatedCluster().grow()


def voters(cluster):
    return "".join(sorted(machine.name for machine in cluster.roster.machines if machine.vote == VOTING))


def device_states(cluster):
    return {device.node_id: device.state for device in cluster.placement.devices.values()}


def assert_highly_available(cluster):
    listing = cluster.status.listing()
    assert (listing["summary"], listing["waiting_for"]) == ("any one machine may fail", "")
    assert {row["state"] for row in listing["machines"]} == {"up"}
    assert cluster.state().managers.keys() == {machine.manager for machine in cluster.roster.voters}
    assert len(cluster.roster.voters) == 3
    assert set(device_states(cluster).values()) == {"in"}


def test_two_machines_keep_one_voter_and_the_status_names_it():
    cluster = SimulatedCluster().grow("b")
    assert voters(cluster) == "a"
    assert device_states(cluster) == {"file-a": "in", "file-b": "waiting"}
    status = cluster.status.summary()["machines"]
    assert (status["highly_available"], status["must_not_fail"]) == (False, ["a"])
    assert status["summary"].startswith(
        "a must not fail: only one machine has the database and a manager (join 1 more)"
    )


def test_third_machine_makes_the_cluster_highly_available_and_converts_objects(three):
    assert_highly_available(three)
    assert (three.standard.width, three.placement.automatic) == (3, True)
    assert StateCodec().decode(StateCodec().encode(three.state())) == three.state()


def test_unconverted_objects_prevent_high_availability_and_the_loss_of_their_devices():
    cluster = SimulatedCluster()
    cluster.converts = False
    assert "still being copied" in cluster.grow().status.listing()["summary"]
    cluster.stop("a")
    cluster.join("a", cluster.token(replaces="a"))
    cluster.run()
    assert cluster.placement.devices[1].state == "in"
    assert "the former devices of a are not given up yet" in cluster.status.listing()["waiting_for"]


def test_first_profile_is_left_to_the_operator_once_it_is_chosen_again(three):
    (number,) = three.roster.former_profiles
    three.apply(PutProfile, three.placement.profiles[number])
    three.step_leader()
    assert (three.standard.number, three.roster.former_profiles) == (number, ())


def test_profile_of_a_server_that_tolerates_no_host_failure_is_replaced():
    cluster = SimulatedCluster(devices=3)
    cluster.changes.put_profile("STANDARD", {"data": 2, "parity": 1})
    assert_highly_available(cluster.grow())
    assert cluster.standard.text == "3 copies"


def test_machine_that_joined_but_never_started_gets_no_vote():
    cluster = SimulatedCluster().grow("b")
    cluster.join("c")
    cluster.stop("c")
    cluster.run()
    assert len(cluster.roster.voters) == 1
    assert cluster.status.listing()["must_not_fail"] == ["a"]


def test_voters_are_chosen_from_different_zones():
    cluster = SimulatedCluster()
    for name, zone in zip("bcd", ("default", "two", "three"), strict=True):
        cluster.join(name, zone=zone)
    cluster.run()
    assert voters(cluster) == "acd"


def test_status_names_the_survivors_of_a_failure(three):
    three.stop("b")
    listing = three.status.listing()
    assert listing["must_not_fail"] == ["a", "c"]
    assert [row["state"] for row in listing["machines"]] == ["up", "down", "up"]


def test_machine_without_a_working_disk_may_fail(three):
    three.machines["c"].device_ids = []
    three.heartbeats()
    listing = three.status.listing()
    assert listing["summary"] == "a, b must not fail: too few devices would remain for uploads"


def run_with_crashes(cluster, dice, rounds=60):
    """Machines and the leader take steps in any order, and the leader crashes after random commands."""
    for _ in range(rounds):
        cluster.commands_left = dice.choice((None, 1, 2))
        cluster.step_leader()
        cluster.commands_left = None
        cluster.step_machine(dice.choice(list(cluster.machines)))
        started = [machine for machine in cluster.roster.voters if machine.vote == VOTING]
        if all(machine.vote != ANNOUNCED for machine in cluster.roster.voters):
            lists = {cluster.machines[machine.name].roster.members for machine in started}
            assert len(lists) == 1, "a member may run before the others have saved the list that contains it"
        assert len(cluster.roster.voters) in (1, 3)
    cluster.run()


@pytest.mark.parametrize("seed", range(4))
def test_growth_replacement_and_removal_finish_despite_crashes(seed):
    dice = random.Random(seed)
    cluster = SimulatedCluster()
    for name in "bc":
        cluster.join(name)
    run_with_crashes(cluster, dice)
    assert_highly_available(cluster)
    lost = dice.choice("bc")
    cluster.stop(lost)
    cluster.join(lost, cluster.token(replaces=lost))
    run_with_crashes(cluster, dice)
    assert_highly_available(cluster)
    cluster.grow("d").coordinator.remove("a")
    run_with_crashes(cluster, dice)
    assert_highly_available(cluster)
    assert voters(cluster) == "bcd"


@pytest.mark.parametrize("address", ["10.0.0.1", "10.0.0.9"])
def test_replacement_takes_the_place_of_the_first_machine(three, address):
    three.stop("a")
    three.join("a", three.token(replaces="a"), address=address)
    three.run()
    assert_highly_available(three)
    assert three.placement.nodes["file-a"].address == f"{address}:8081"
    assert {machine.gateway_members for machine in three.machines.values() if machine.is_up} == {three.roster.members}
    three.machines["former a"].is_up = True
    three.step_machine("former a")
    assert three.machines["former a"].record is None


def test_devices_of_a_replaced_machine_with_several_fragments_are_removed_once_rebuilt():
    cluster = SimulatedCluster(devices=2)
    for name in "bc":
        cluster.join(name, devices=2)
    cluster.run()
    cluster.changes.put_profile("STANDARD", {"data": 2, "parity": 2})
    cluster.run()
    cluster.stop("b")
    cluster.join("b", cluster.token(replaces="b"), devices=2)
    former = set(cluster.roster.named("b").former_devices)
    cluster.step_machine("b")
    assert {number for number, device in cluster.placement.devices.items() if device.silent} == former != set()
    assert not any("unreachable for too long" in condition.message for condition in cluster.cluster_status.conditions())
    cluster.run()
    assert not former & cluster.placement.devices.keys()
    assert_highly_available(cluster)


@pytest.fixture
def replaced():
    """b was replaced after a change from three copies to erasure coding."""
    cluster = SimulatedCluster(devices=4)
    for name in "bc":
        cluster.join(name, devices=4)
    cluster.run()
    cluster.changes.put_profile("STANDARD", {"data": 5, "parity": 4})
    cluster.run()
    cluster.stop("b")
    cluster.join("b", cluster.token(replaces="b"), devices=4)
    cluster.run()
    return cluster


def end_conversion(cluster, storage_class="STANDARD", **result):
    number = max(each.number for each in cluster.placement.conversions) + 1
    cluster.apply(PutConversion, Conversion(storage_class, number))
    cluster.apply(PutConversion, Conversion(storage_class, number, finished=True, **result))


def fail_in_another_class(cluster):
    cluster.changes.put_profile("OTHER", {"data": 5, "parity": 4})
    end_conversion(cluster, "OTHER", failed=1, problem="unreadable")


@pytest.mark.parametrize(
    "event",
    [
        lambda cluster: None,
        lambda cluster: setattr(cluster, "counts", replace(cluster.counts, unswept=1)),
        lambda cluster: end_conversion(cluster, problem="it was cancelled"),
        fail_in_another_class,
    ],
    ids=["none", "pending sweep", "cancelled conversion", "failure in another class"],
)
def test_giving_up_devices_is_not_advised_while_only_a_former_profile_keeps_them(replaced, event):
    event(replaced)
    replaced.run()
    assert "shows the former profiles as retired; no action is required" in replaced.roster.waiting_for
    assert "--lost" not in replaced.roster.waiting_for


def test_giving_up_devices_is_advised_if_their_objects_could_not_be_converted(replaced):
    end_conversion(replaced, failed=1, problem="unreadable")
    replaced.run()
    assert "Mount the old disks in b, or to give them up" in replaced.roster.waiting_for


def test_another_machine_that_is_down_is_named_before_giving_up_devices(replaced):
    replaced.stop("c")
    replaced.run()
    assert re.search("First bring back the devices of c that are down.*--lost", replaced.roster.waiting_for)


def test_disks_that_were_moved_into_the_replacement_stay_in_service(three):
    three.stop("b")
    three.join("b", three.token(replaces="b"))
    three.machines["b"].device_ids = three.machines["former b"].device_ids
    before = three.placement.devices
    three.run()
    assert (three.placement.devices, three.roster.named("b").former_devices) == (before, ())


def test_problem_of_a_machine_is_listed_while_it_is_up(three):
    three.machines["b"].problem = "file-b has exited"
    three.run(1)
    assert "b: file-b has exited" in format_machines(three.status.listing())
    three.stop("b")
    assert "b: file-b has exited" not in format_machines(three.status.listing())


@pytest.mark.parametrize(
    ("stopped", "fields", "cause"),
    [
        ("", {}, "b is still running"),
        ("bc", {}, "no majority"),
        ("b", {"devices": 0}, "needs at least as many"),
        ("b", {"address": "10.0.0.1"}, "is the address of a"),
    ],
)
def test_unsafe_replacement_is_refused(three, stopped, fields, cause):
    token, before = three.token(replaces="b"), three.roster.machines
    three.stop(*stopped)
    with pytest.raises(CannotStart, match=cause):
        three.join("b", token, **fields)
    assert three.roster.machines == before


def test_voting_node_is_not_removed_without_a_successor(three):
    with pytest.raises(CommandRefused, match="no other running machine can take over"):
        three.coordinator.remove("c")
    assert set(device_states(three).values()) == {"in"}


def test_only_voting_node_is_not_removed():
    cluster = SimulatedCluster().grow("b")
    with pytest.raises(CommandRefused, match="once three other machines have joined"):
        cluster.coordinator.remove("a")


def test_resigning_member_returns_if_the_others_lose_their_majority(three):
    three.grow("d").coordinator.remove("a")
    while three.roster.named("a").vote != RESIGNING:
        three.run(1)
    three.stop("b")
    three.run()
    assert voters(three) == "abc"


def test_lost_machine_without_a_vote_is_removed(three):
    three.grow("d").stop("d")
    three.coordinator.remove("d")
    three.run()
    assert_highly_available(three)
    assert three.roster.named("d") is None


def test_removed_machine_cannot_register_its_devices_or_be_replaced(three):
    token = three.grow("d").token(replaces="d")
    three.stop("d")
    three.coordinator.remove("d")
    three.run()
    devices = dict.fromkeys(three.machines["d"].device_ids, 1 << 40)
    outcome = three.submit(RegisterNode("returning", "file-d", "10.0.0.4:8081", "default", devices, 1))
    assert "was removed from the cluster" in outcome.message
    with pytest.raises(CannotStart, match="has since been removed"):
        three.join("d", token)
    assert_highly_available(three.grow("d"))


def test_listing_shows_a_device_that_is_down(three):
    three.machines["b"].device_ids = []
    three.heartbeats()
    assert re.search(r"^b .* degraded .* 2 \(down\)", "\n".join(format_machines(three.status.listing())), re.MULTILINE)


def test_waiting_for_a_removal_includes_the_successor_of_its_vote(three, monkeypatch):
    three.grow("d").stop("c")
    monkeypatch.setattr(node_commands.time, "sleep", lambda _: three.run(1))

    def send(method, _path, content):
        return three.status.listing() if method == "GET" else three.coordinator.remove(content["name"])

    assert node_commands.NODE_COMMANDS["remove"].runs(send, {"machine": "c", "wait": True, "json": False}) == 0
    assert voters(three) == "abd"
    assert three.view().is_synced(three.roster.named("d"))


def test_cancelled_drain_cancels_the_removal(three):
    three.grow("d").coordinator.remove("d")
    three.changes.cancel()
    three.run()
    assert not three.roster.named("d").is_leaving


def test_machines_restart_one_at_a_time_and_wait_while_another_is_down(three):
    three.coordinator.restart("abc", allow_downtime=False)
    three.stop("c")
    three.run()
    assert [machine.restarts for machine in three.machines.values()] == [0, 0, 0]
    assert three.roster.waiting_for.startswith("a cannot restart yet")
    three.machines["c"].is_up = True
    seen = set()
    for _ in range(12):
        three.run(1)
        seen.add(tuple(machine.restarts for machine in three.machines.values()))
    assert seen == {(0, 0, 0), (1, 0, 0), (1, 1, 0), (1, 1, 1)}
    assert three.roster.restarts.queue == ()


def test_restart_ends_only_when_the_database_member_is_synced(three):
    three.coordinator.restart(["b"], allow_downtime=False)
    three.step_leader()
    three.step_machine("b")
    three.stop("b")
    three.step_leader()
    assert three.status.listing()["waiting_for"].startswith("the database member of b is not synced yet")
    three.machines["b"].is_up = True
    three.run()
    assert three.status.listing()["restarting"] == []


def test_waiting_for_a_restart_connects_again_when_its_node_does_not_respond(three, monkeypatch, capsys):
    monkeypatch.setattr(node_commands.time, "sleep", lambda _: three.run(1))
    three.coordinator.restart(["b"], allow_downtime=False)
    former = Mock(side_effect=[ServerUnavailable("it uses TLS")])
    given = {"machine": [], "all": False, "cancel": False, "wait": True, "json": False}
    node_commands.NODE_COMMANDS["restart"].runs(
        former, given | {"reconnect": lambda: lambda *_: three.status.listing()}
    )
    assert three.machines["b"].restarts == 1
    assert "waiting for a response: it uses TLS" in capsys.readouterr().err


def test_next_steps_after_a_restart_repeat_the_options(three, capsys):
    listing = three.status.listing()
    paused = codes.REPAIR_PAUSED(remedy="run `zapfs admin check`")
    listing["health"] = Verdict("warning", ready=True, readable=True, writable=True, conditions=(paused,)).as_json()
    given = {"machine": [], "all": False, "cancel": False, "wait": True, "json": False, "data_dir": "/srv/node"}
    node_commands.NODE_COMMANDS["restart"].runs(lambda *_: listing, given)
    assert "`zapfs admin check --data-dir /srv/node`" in capsys.readouterr().out


def test_restart_of_the_only_voting_node_needs_consent():
    cluster = SimulatedCluster()
    with pytest.raises(CommandRefused, match="--allow-downtime"):
        cluster.coordinator.restart("a", allow_downtime=False)
    cluster.coordinator.restart("a", allow_downtime=True)
    cluster.run()
    assert cluster.machines["a"].restarts == 1


def test_differing_setting_is_reported_with_its_machines(three):
    three.machines["b"].settings = {"region": "0123"}
    three.run(1)
    (condition,) = three.status.conditions()
    assert (condition.code, condition.message) == (
        "settings_differ",
        "the setting region has 2 different values: a, c; b",
    )


def test_setting_that_only_a_later_release_reports_is_compared_after_the_upgrade(three):
    for name, digest in ("a", "0123"), ("b", "0123"), ("c", "4567"):
        assert three.status.listing()["differing_settings"] == {}
        three.machines[name].release, three.machines[name].settings = "9.0.0", {"metrics_token": digest}
        three.run(1)
    assert three.status.listing()["differing_settings"] == {"metrics_token": [["a", "b"], ["c"]]}


def test_console_shows_each_machine_with_its_zone_roles_and_disks(tmp_path):
    cluster = ConsoleCluster(tmp_path, hosts=1, disks=2)
    client = cluster.flask.test_client()
    client.set_cookie("zapfs-console", "signed in")
    assert 'id="machines"' not in client.get("/console/machines").text
    machine = Machine("first", "10.0.1.1", "default", "key", 1, file_host="file-1", vote=VOTING)
    cluster.writer.submit(PutRoster("roster", Roster(1, (machine,))))
    table = client.get("/console/machines").text.partition('id="machines-summary"')[2].partition("</table>")[0]
    cluster.writer.close()
    for text in ("first must not fail", "<td>rack-1</td>", "gateway (not ready), file host", 'hosts/file-1">1, 2<'):
        assert text in table


def test_stop_check_accepts_the_name_of_a_machine(three):
    assert three.stop_check().resolve(["b"]) == {
        "file-b",
        "gateway-b",
        "10.0.0.2:8306",
        three.roster.named("b").manager,
    }
