"""A restore keeps what stored data depends on, whether a newer state appears before it or afterwards."""

import os
from dataclasses import replace
from functools import partial

import pytest

from app.adapters.cluster import replaced_states, state_file
from app.adapters.cluster.backups import size_in_command
from app.adapters.cluster.local import StateFileMirror
from app.backup.procedures.rollback_harm import control_state_harm
from app.core.cluster import AccessKey, Account, ClusterState, Holder, KmsKey, User, apply, commands
from app.core.cluster.state import DELETED, DISABLED, FORMATS, INCARNATIONS
from app.core.errors import CommandRefused
from app.core.harm import consent_flag
from app.core.health.silences import Silence
from app.core.placement.cluster_map import IN, DeviceReport, NodeHealth, NodeReport, erasure_coded_profile
from app.operations.clock import CLOCK_AND_IDS
from app.operations.node.credentials import command_submitter
from app.ports.cluster import Survivors
from app.services.cluster.backups import BackupCodec, Backups
from app.services.cluster.control_plane import is_recovery_evident
from app.services.cluster.survivors import contribution, replaced_state_conditions
from app.services.iam.iam import DryRunCluster
from roles.file import is_own_incarnation

ALICE = commands.Who("root", "user", "alice")


def after(state, *changes):
    """Commands and states pass through their stored formats."""
    for command in changes:
        document = state_file.encode_command(replace(command, command_id=os.urandom(8).hex()))
        state, outcome = apply(state, state_file.decode_command(document))
        assert not outcome.error, outcome
    return state_file.StateCodec().decode(state_file.StateCodec().encode(state))


def founded(digit):
    manager = commands.PutManagerAddress("", "manager", "manager:1")
    return after(ClusterState(), commands.FoundCluster("", digit * 32, 16), commands.RaiseFormats("", FORMATS), manager)


def host(number):
    return commands.RegisterNode("", f"file-{number}", f"host-{number}:1", "z", {str(number) * 32: 1 << 30}, 1)


def master_key_of(sealed):
    return sealed[:1].decode()


USER = User("alice", "AIDA", 1, keys=(AccessKey("AK", b"m"),), inline={"read": '"Allow"'})
BACKUP = after(
    founded("a"),
    commands.PutRoot("", Account("1", "c", "root", "", 1, users={"alice": USER})),
    commands.CreateKmsKey("", KmsKey("old", "arn:old", 1, (b"m0",))),
    *map(host, (1, 2, 3)),
    commands.SetDeviceState("", (1, 2, 3), IN),
    commands.PutSilence("", Silence("gc_paused", "", "planned", 1, 2)),
)
NEWER = after(
    BACKUP,
    commands.RotateKmsKey("", "old", 1, b"m1"),
    commands.CreateKmsKey("", KmsKey("new", "arn:new", 2, (b"m0",), ("alias/new",))),
    commands.PutProfile("", erasure_coded_profile(0, "STANDARD", 2, 2)),
    host(4),
    commands.SetDeviceState("", (4,), IN),
)


def restored(backup, *survivors, allow=()):
    cluster, codec = DryRunCluster(founded("b")), BackupCodec(None, lambda _: backup, size_in_command, master_key_of)
    offers = [Survivors(state, {f"node-{number}": state.version}) for number, state in enumerate(survivors)]
    backups = Backups(command_submitter(cluster, CLOCK_AND_IDS), codec, lambda _: "", survivors=lambda: offers)
    backups.restore(backup and b"document", allow)
    return after(founded("b"), *cluster.commands)


def merged(state, replaced):
    state = after(state, contribution(state, replaced, master_key_of))
    assert contribution(state, replaced, master_key_of) is None
    return state


def warnings(state, replaced):
    return " ".join(one.message for one in replaced_state_conditions(state, replaced, "file", master_key_of))


@pytest.mark.parametrize(
    "recover",
    [partial(restored, None, BACKUP, NEWER), partial(restored, BACKUP, NEWER), lambda: merged(restored(BACKUP), NEWER)],
    ids=["without a backup", "known before", "appears later"],
)
def test_newer_keys_profiles_and_layout_are_kept(recover):
    state = recover()
    assert (state.kms_keys, state.kms_aliases, state.silences) == (NEWER.kms_keys, NEWER.kms_aliases, NEWER.silences)
    assert replace(state.placement, reserved=0) == NEWER.placement
    assert (len(state.origin.awaited), warnings(state, NEWER)) == (4, "")
    assert contribution(state, BACKUP, master_key_of) is None


def test_a_lost_profile_number_is_assigned_only_on_request():
    state = after(restored(BACKUP), commands.PutProfile("", erasure_coded_profile(0, "STANDARD", 2, 1)))
    lost = NEWER.placement.profile_for("STANDARD")
    assert after(state, commands.PutProfile("", lost)).placement.profiles[lost.number] == lost
    placement = merged(state, NEWER).placement
    assert (placement.profiles[lost.number], placement.profile_for("STANDARD").parity) == (lost, 1)
    assert lost.width in placement.current.maps


def test_a_device_that_registered_since_the_restore_is_renumbered():
    devices = merged(after(restored(BACKUP), host(5)), NEWER).placement.devices
    assert (devices[4].node_id, devices[5].node_id) == ("file-4", "file-5")


def test_keys_that_cannot_be_merged_are_reported():
    rotated = merged(after(restored(BACKUP), commands.RotateKmsKey("", "old", 1, b"m-other")), NEWER)
    assert "lacks KMS key old" in warnings(rotated, NEWER)
    resealed = after(BACKUP, commands.RotateKmsKey("", "old", 1, b"unknown master key"))
    assert "lacks KMS key old" in warnings(merged(restored(BACKUP), resealed), resealed)


def test_the_state_of_a_drill_is_never_merged():
    assert contribution(restored(BACKUP), restored(NEWER), master_key_of) is None


@pytest.mark.parametrize(
    "restriction",
    [
        commands.RemoveKey("", Holder("root", "alice"), "AK"),
        commands.SetKeyActive("", Holder("root", "alice"), "AK", active=False),
        commands.SetDisabled("", Holder("root", "alice"), disabled=True),
        commands.DeleteInline("", ALICE, "read"),
        commands.PutInline("", ALICE, "never", '"Deny"'),
        commands.SetKmsKeyState("", "old", DISABLED),
    ],
    ids=lambda command: type(command).__name__,
)
def test_undoing_a_known_restriction_needs_consent(restriction):
    newer = after(BACKUP, restriction)
    assert consent_flag(control_state_harm(newer, BACKUP)) == "--allow unrestricted"  # of a checkpoint
    with pytest.raises(CommandRefused, match="--allow unrestricted"):
        restored(BACKUP, newer)
    assert warnings(restored(BACKUP, newer, allow=["unrestricted"]), newer) == ""


def test_a_revocation_that_appears_later_is_reported_until_it_is_repeated():
    revoke = commands.RemoveKey("", Holder("root", "alice"), "AK")
    state, newer = restored(BACKUP), after(BACKUP, revoke)
    assert "work again: AK of root/alice" in warnings(state, newer)
    assert warnings(after(state, revoke), newer) == ""


@pytest.mark.parametrize(("offers", "reason"), [((), "No node"), ((BACKUP, founded("c")), "several clusters")])
def test_a_recovery_from_nodes_needs_exactly_one_cluster(offers, reason):
    with pytest.raises(CommandRefused, match=reason):
        restored(None, *offers)


@pytest.mark.parametrize(("hosts", "port", "is_evident"), [((1, 2), 1, True), ((1,), 1, False), ((1, 2, 3), 2, False)])
def test_only_half_of_the_original_devices_confirm_a_recovery(hosts, port, is_evident):
    reports = [
        NodeReport(f"file-{n}", "file", 0, 1, f"host-{n}:{port}", (DeviceReport(n, "up", 0, 0, 0),)) for n in hosts
    ]
    assert (
        is_recovery_evident(restored(BACKUP), [NodeHealth(one.node_id, True, 0, one) for one in reports]) == is_evident
    )


def test_file_hosts_obey_earlier_releases_only_during_an_upgrade():
    assert is_own_incarnation(replace(restored(BACKUP), formats=INCARNATIONS - 1), "")
    assert not is_own_incarnation(BACKUP, "")
    assert not is_own_incarnation(restored(BACKUP), "first")


def test_a_replaced_state_is_set_aside_and_loses_destroyed_keys(tmp_path):
    mirror, state = StateFileMirror(tmp_path), restored(BACKUP)
    mirror.start(pytest.fail)
    mirror.save(NEWER)
    mirror.save(state)
    mirror.close()
    (path,) = replaced_states.paths_in(tmp_path)
    assert replaced_states.load(path, state) == NEWER
    destruction = commands.ScheduleKmsKeyDestruction("", "old", 5), commands.DestroyKmsKey("", "old", 5)
    replaced_states.load(path, after(state, commands.ConfirmRestore("", state.restored), *destruction))
    key = state_file.load(path).kms_keys["old"]
    assert (key.state, key.versions) == (DELETED, ())
