"""Shared settings, new addresses and the last survivor, as the managers see them."""

import os
from dataclasses import replace
from types import SimpleNamespace

import pytest

from app.adapters.cluster.sealed_settings import seal_settings
from app.core.cluster.commands import PutRoster
from app.core.cluster.lone_survivor import with_only_voter
from app.core.cluster.machines import ALONE_REASON, NO_ROSTER, Move, SealedSettings
from app.core.cluster.shared_settings import ClusterSecrets, SharedSettings, begin_rotation, continue_rotation
from app.core.errors import CommandRefused
from app.core.health import codes
from app.core.health.next_steps import with_next_steps
from app.core.placement.cluster_map import STANDARD
from app.operations.node import credentials
from app.operations.node.credentials import sealer_of
from app.operations.node.data_dir import CannotStart
from app.services.cluster.node_steps import with_node_steps, with_own_steps
from app.services.context import ClockAndIds
from roles.admin.shared_settings import SettingsDesk, rotation_conditions
from tests.support.cluster.simulated_machines import MASTER_KEY, SimulatedCluster

CLUSTER_SECRET = b"c" * 32


@pytest.fixture
def three():
    return SimulatedCluster().grow()


def publish(cluster, shared, key=MASTER_KEY):
    commands = credentials.command_submitter(cluster, ClockAndIds(cluster.now_ms, lambda: os.urandom(16)))
    settings = SimpleNamespace(cluster_secret=CLUSTER_SECRET, cluster_secret_secondary=b"")
    full, storage = (seal_settings(sealer_of([one]), shared) for one in (key, CLUSTER_SECRET))
    SettingsDesk(commands, cluster.view, cluster.sealer, settings).publish(SealedSettings(full=full, storage=storage))


def versions(cluster):
    return [machine.shared.version for machine in cluster.machines.values()]


def restarts(cluster):
    return [machine.restarts for machine in cluster.machines.values()]


def test_machines_apply_a_change_one_at_a_time(three):
    publish(three, SharedSettings(1, 1))
    seen = []
    for _ in range(20):
        three.run(1)
        seen.append((sum(versions(three)), three.roster.settings.version))
    assert list(dict.fromkeys(seen)) == [(0, 0), (1, 0), (1, 1), (2, 1), (3, 1)]
    assert restarts(three) == [1, 1, 1]


def test_renewed_certificate_is_in_force_at_once(three):
    publish(three, SharedSettings(1, 1))
    three.run(20)
    publish(three, SharedSettings(2, 1))
    three.run(1)
    assert (versions(three), restarts(three)) == ([2, 2, 2], [1, 1, 1])


def test_bad_change_stops_at_the_first_machine_and_an_undo_restarts_only_that_one(three):
    three.machines["a"].failing_version = 1
    publish(three, SharedSettings(1, 1))
    three.run(20)
    assert (versions(three), three.roster.settings_for("b").version) == ([1, 0, 0], 0)
    publish(three, SharedSettings(2, 0))
    three.run(20)
    assert (versions(three), restarts(three), three.roster.restarts.queue) == ([2, 2, 2], [2, 0, 0], ())


def test_voting_nodes_do_not_restart_while_one_is_down(three):
    three.stop("c")
    publish(three, SharedSettings(1, 1))
    three.run(20)
    assert versions(three) == [0, 0, 0]
    assert "a cannot restart yet" in three.roster.waiting_for


def test_request_without_the_master_key_and_a_repeated_request_are_refused(three):
    with pytest.raises(CommandRefused, match="Only `zapfs node configure`"):
        publish(three, SharedSettings(1, 1), CLUSTER_SECRET)
    publish(three, SharedSettings(1, 1))
    publish(three, SharedSettings(2, 2))
    with pytest.raises(CommandRefused, match="have just been changed"):
        publish(three, SharedSettings(1, 1))


def test_rotation_revokes_the_tokens(three):
    token = three.token()
    publish(three, SharedSettings(1, 1, secrets=ClusterSecrets(rotating=("cluster_secret",))))
    with pytest.raises(CannotStart, match="revoked"):
        three.join("d", token)


def test_managers_and_gateways_follow_a_new_address(three):
    machine = three.roster.named("c")
    moved = three.roster.moved([Move(machine.public_key, machine.address, "fd00::3")])
    three.stop("c")
    three.apply(PutRoster, replace(moved, revision=moved.revision + 1))
    three.run(1)
    assert three.state().managers[machine.manager] == "[fd00::3]:8050"
    three.machines["c"].is_up = True
    three.run(20)
    assert three.status.listing()["highly_available"]
    assert all("[fd00::3]:8306" in machine.gateway_members for machine in three.machines.values())


@pytest.mark.parametrize("is_automatic", [True, False])
def test_last_survivor_accepts_uploads_and_two_replacements(three, is_automatic):
    if not is_automatic:
        three.changes.put_profile(STANDARD, {"copies": 3})
    before = three.state()
    three.stop("b", "c")
    three.replace_state(with_only_voter(before, three.roster.named("a")))
    assert three.state().version > before.version + 1_000_000
    assert [machine.name for machine in three.roster.machines if machine.is_lost] == ["b", "c"]
    assert three.roster.with_key(three.machines["b"].public_key) is None
    assert three.placement.profile_for(STANDARD).quorum == 1
    assert [device.silent for device in three.placement.devices.values()] == [False, True, True]
    three.run()
    steps = {one.subject: one.remedy for one in three.cluster_status.verdict().conditions if one.code == "host_down"}
    assert steps["file-b"].startswith("run `zapfs node token --replace b`")
    remedies = {one.code: one.remedy for one in three.cluster_status.verdict().conditions}
    assert remedies["layout_degraded"].endswith("to replace b and c")
    assert "(replace b and c with `zapfs node token --replace NAME`)" in three.status.listing()["summary"]
    for name in "bc":
        three.join(name, three.token(replaces=name))
        for _ in range(15):
            three.run(1)
            assert "--lost" not in three.roster.waiting_for
    three.run(30)
    assert three.status.listing()["summary"] == "any one machine may fail", three.roster.waiting_for
    assert three.placement.profile_for(STANDARD).width == 3


def remedies(cluster, conditions):
    advised = with_next_steps(with_node_steps(conditions, cluster.state()), cluster.cluster_status.facts())
    return [one.remedy for one in advised]


def test_next_steps_name_the_machine_and_the_commands_of_a_node(three):
    three.stop("c")
    three.run()
    roles = {"host_down", "gateway_down", "manager_down"}
    down = [one for one in three.cluster_status.verdict().problems if one.code in roles]
    assert {one.code for one in down} == roles
    assert all(one.remedy.startswith("start the machine c") and "--replace c`" in one.remedy for one in down)
    general = [codes.NO_BACKUP(), codes.CERTIFICATE_EXPIRING()]
    assert all("`zapfs node configure" in one.remedy for one in with_node_steps(general, three.state()))
    assert list(with_node_steps(general, replace(three.state(), roster=NO_ROSTER))) == general


def test_next_steps_say_to_wait_during_a_restart_and_to_check_before_collection_resumes(three):
    restarting = replace(three.roster, restarts=replace(three.roster.restarts, turn="c"))
    found = [codes.GATEWAY_DOWN(subject="gateway-c"), codes.GC_PAUSED(ALONE_REASON, remedy="resume it")]
    three.replace_state(replace(three.state(), roster=restarting))
    restart, pause = remedies(three, found)
    assert restart.startswith("wait for the restart of c")
    assert "`zapfs fsck`; then" in pause
    assert remedies(three, [codes.REDUNDANCY_CRITICAL()]) == [restart]


def test_giving_up_former_devices_is_advised_once_nothing_else_can_make_them_unnecessary(three):
    three.changes.put_profile("SINGLE", {"copies": 1})
    three.stop("b", "c")
    three.replace_state(with_only_voter(three.state(), three.roster.named("a")))
    for name in "bc":
        three.run()
        three.join(name, three.token(replaces=name))
    three.run(60)
    assert "run `zapfs admin cluster remove-devices 2 --lost`" in three.roster.waiting_for


@pytest.mark.parametrize("queued", ["c", "ac"])
def test_restarts_that_wait_for_a_lost_machine_continue_after_its_replacement(three, queued):
    three.stop("b")
    three.coordinator.restart(list(queued), allow_downtime=False)
    three.run()
    assert "cannot restart yet" in three.roster.waiting_for
    three.join("b", three.token(replaces="b"))
    three.run(40)
    assert (three.roster.restarts.queue, three.status.listing()["summary"]) == ((), "any one machine may fail")
    assert [three.machines[name].restarts for name in "abc"] == [queued.count(name) for name in "abc"]


def test_next_steps_do_not_advise_starting_a_machine_that_joins_or_copies_the_database(three):
    three.stop("b")
    three.join("b", three.token(replaces="b"))
    found = [codes.HOST_DOWN(subject="file-b"), codes.DATABASE_MEMBER_DOWN(subject=three.roster.named("c").database)]
    joining, copying = remedies(three, found)
    assert joining.startswith("wait until b has joined")
    assert copying.startswith("run `zapfs database members`")
    (layout,) = remedies(three, [codes.LAYOUT_DEGRADED()])
    assert layout.startswith("wait until b has joined")


def test_own_conditions_of_a_node_name_its_commands():
    found = [codes.CERTIFICATE_EXPIRING(), codes.CERTIFICATE_EXPIRED(remedy="set the clock"), codes.CHECK_FAILED()]
    expiring, *others = with_own_steps(found)
    assert "`zapfs node configure FILE`" in expiring.remedy
    assert others == found[1:]


def test_shared_settings_that_cannot_be_decrypted_are_reported(three):
    publish(three, SharedSettings(version=1, base=1))
    (found,) = rotation_conditions(sealer_of([b"x" * 32]), three.roster.newest_settings)
    assert (found.code, found.subject) == ("check_failed", "shared settings")


def test_rotation_is_reported_until_its_last_step(three):
    def messages():
        return [one.message for one in rotation_conditions(three.sealer, three.roster.newest_settings)]

    assert messages() == []
    secrets = begin_rotation(ClusterSecrets(), ClusterSecrets(database_password=("old",)), {"database_password": "new"})
    for version in (1, 2):
        publish(three, SharedSettings(version=version, base=version, secrets=secrets))
        three.run(60)
        assert messages() == ["the rotation of database_password has not ended, so the old secrets are still accepted"]
        secrets = continue_rotation(secrets)
    publish(three, SharedSettings(version=3, base=3, secrets=secrets))
    assert messages() == []
