"""A backup of lost managers in new ones: their nodes are recognised, and a partial restore is never visible."""

import itertools
import os
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from app.adapters.cluster import state_file
from app.adapters.cluster.backups import BackupFormat, size_in_command
from app.adapters.cluster.client import RemoteCluster
from app.adapters.cluster.local import StateFileMirror
from app.adapters.kms.local import Sealer
from app.core.cluster import (
    AccessKey,
    ClusterState,
    CreateAccount,
    CreateKmsKey,
    Group,
    KmsKey,
    Limits,
    ManagedPolicy,
    PolicyVersion,
    PutRoot,
    Role,
    Scope,
    SetLimits,
    User,
    apply,
)
from app.core.cluster.commands import BindDatabase, FoundCluster, PutRemote, PutTier, RegisterNode, SetDeviceState
from app.core.cluster.remotes import RateWindow, Remote, Tier
from app.core.cluster.restore_transitions import RESTORED_VERSION_STEP
from app.core.errors import CommandRefused, Unavailable
from app.core.limits import CONTROL_COMMAND_BYTES_MAX
from app.core.placement.cluster_map import IN
from app.services.cluster.backups import BackupCodec, Backups, begin_restore_command, split_into_pieces
from app.services.context import ClockAndIds, CommandSubmitter, CredentialGenerator
from tests.support.cluster.control_states import account
from tests.support.cluster.grpc_manager import Manager, follower
from tests.support.waiting import eventually

LOST, FRESH, DATABASE = "ab" * 16, "cd" * 16, "ef" * 16
numbers = itertools.count(1)


def lost_state(users: int = 3) -> ClusterState:
    """What managers knew: people, keys, limits, and devices in the middle of a transition."""
    people = {
        f"u{number}": User(
            f"u{number}", f"AIDA{number}", 5, keys=(AccessKey(f"AKU{number}", b"sealed"),), inline={"p": "x" * 2_000}
        )
        for number in range(users)
    }
    policy = ManagedPolicy("own", "ANPA1", 8, (PolicyVersion("v1", "{}", 9),))
    owner = account(
        1,
        users=people,
        groups={"g": Group("g", "AGPA1", 6)},
        roles={"r": Role("r", "AROA1", 7, "{}")},
        policies={"own": policy},
        disabled=True,
    )
    state = ClusterState()
    commands = [
        FoundCluster("f", LOST, 16),
        PutRoot("r", account(9)),
        CreateAccount("a", owner),
        CreateKmsKey("k", KmsKey("k1", "arn:k1", 5, (b"\x00", b"\x01"), ("alias/a",))),
        SetLimits("l", Scope("account", owner.name), Limits(bytes=5)),
        PutRemote("p", Remote("site-b", "https://b", "x", "AK", b"\x00", 5, rates=(RateWindow(1, 2, 3),)), new=True),
        PutTier("t", Tier("GLACIER", "site-b", "cold", "a/", archive=True, created_ms=6)),
        BindDatabase("d", DATABASE),
        RegisterNode("n1", "file-1", "127.0.0.1:1", "z", {"01" * 16: 1 << 30, "02" * 16: 1 << 30}, 5),
        SetDeviceState("i", (1, 2), IN),
        RegisterNode("n2", "file-2", "127.0.0.1:2", "z", {"03" * 16: 1 << 30}, 6),
        SetDeviceState("j", (3,), IN),
    ]
    for command in commands:
        state, outcome = apply(state, command)
        assert not outcome.error, outcome
    assert state.placement.previous is not None
    assert state.placement.pending
    return state


def desk(cluster: RemoteCluster) -> CommandSubmitter:
    sources = ClockAndIds(lambda: 1_800_000_000_000, lambda: next(numbers).to_bytes(16, "big"))
    return CommandSubmitter(cluster, sources, CredentialGenerator(lambda: "AK", lambda: "secret", os.urandom))


def backups(cluster: RemoteCluster, unopened: str = "") -> Backups:
    form = BackupFormat(Sealer(bytes(32), os.urandom))
    return Backups(desk(cluster), BackupCodec(form.encode, form.decode, size_in_command), lambda _: unopened)


def backup_of(state: ClusterState) -> bytes:
    return BackupFormat(Sealer(bytes(32), os.urandom)).encode(state, 1)


def contents(state: ClusterState) -> ClusterState:
    """A state without what belongs to its managers."""
    return replace(state, version=0, outcomes={}, managers={}, restored="")


@pytest.fixture
def manager():
    """Of a cluster that was founded and nothing else."""
    made = Manager()
    for command in (FoundCluster("f", FRESH, 16), PutRoot("r", account(7))):
        made.authority.submit(command)
    yield made
    made.stop()


@pytest.fixture
def admin(manager):
    made = follower(manager)
    made.start()
    assert eventually(lambda: made.state().cluster_id == FRESH)
    yield made
    made.close()


def test_restore_recovers_state_of_lost_managers_and_their_followers(
    manager: Manager, admin: RemoteCluster, tmp_path: Path
) -> None:
    lost = lost_state()
    mirror = StateFileMirror(tmp_path)
    mirror.start(lambda error: None)
    mirror.save(admin.state())
    # A gateway of the lost managers, which saw more than the backup has: it knows its cluster and waits.
    gateway = follower(manager, cluster_id=LOST, node_id="gateway")
    gateway.start(kept=replace(lost, version=lost.version + 500))
    result = backups(admin).restore(backup_of(lost))
    assert (result.cluster_id, result.accounts, result.users, result.devices, result.version) == (
        LOST,
        2,
        3,
        3,
        RESTORED_VERSION_STEP,
    )
    for state in (manager.book.state(), admin.state()):
        assert contents(state) == contents(lost)
    assert eventually(lambda: gateway.state() == manager.book.state())
    mirror.save(admin.state())
    mirror.close()
    with closing(StateFileMirror(tmp_path)) as restarted:
        kept = restarted.load()
    assert kept == admin.state()
    # Now the cluster is somebody's: members of other clusters are rejected, and it continues by deltas.
    again = follower(manager, cluster_id=LOST)
    again.start(kept=kept)
    assert not admin.submit(CreateAccount("later", account(3))).error
    assert eventually(lambda: again.state() == manager.book.state() == gateway.state())
    for one in (gateway, again):
        one.close()


@pytest.mark.parametrize("lead", [-1, 0, 25])
def test_a_follower_drops_the_state_of_an_earlier_restore_of_the_same_backup(
    manager: Manager, admin: RemoteCluster, lead: int
) -> None:
    backups(admin).restore(backup_of(lost_state()))
    earlier, _ = apply(admin.state(), CreateAccount("lost", account(4)))
    assert not admin.submit(CreateAccount("later", account(3))).error
    gateway = follower(manager, cluster_id=LOST, node_id="gateway")
    gateway.start(kept=replace(earlier, restored="0" * 32, version=admin.state().version + lead))
    try:
        assert eventually(lambda: gateway.state() == manager.book.state(), 30)
    finally:
        gateway.close()


def test_disconnected_follower_follows_restore_of_its_empty_cluster(manager: Manager, admin: RemoteCluster) -> None:
    kept = admin.state()
    backups(admin).restore(backup_of(lost_state()))
    away = follower(manager, cluster_id=FRESH, node_id="away")
    away.start(kept=kept)
    assert eventually(lambda: away.state() == manager.book.state())
    away.close()


def test_restore_uses_bounded_commands_and_is_visible_only_at_end(manager: Manager, admin: RemoteCluster) -> None:
    lost = lost_state(users=1_200)
    pieces = split_into_pieces(lost, size_in_command)
    assert len(pieces) > 5
    assert max(len(state_file.encode_command(one)) for one in pieces) < CONTROL_COMMAND_BYTES_MAX
    begun = begin_restore_command(lost, "1" * 32)
    assert not admin.submit(replace(begun, command_id="begin")).error
    for number, piece in enumerate(pieces[:3]):
        assert not admin.submit(replace(piece, command_id=f"p{number}", restore_id="1" * 32)).error
    half = manager.book.state()
    assert set(half.accounts) == {"account-7"}
    assert half.cluster_id == FRESH
    assert (
        state_file.StateCodec().decode(state_file.StateCodec().encode(half)) == half
    )  # managers may change in the middle of it
    backups(admin).restore(backup_of(lost))  # what was cut short is recreated
    assert contents(manager.book.state()) == contents(lost)


@pytest.mark.parametrize("unopened", ["", "the secret of AKU1 does not open"])
def test_unusable_backup_changes_nothing(manager: Manager, admin: RemoteCluster, unopened: str) -> None:
    before = manager.book.state()
    alone = replace(lost_state(), cluster_id="")
    document = backup_of(lost_state() if unopened else alone)
    with pytest.raises(CommandRefused, match=unopened or "from a single server") as caught:
        backups(admin, unopened).restore(document)
    assert caught.value.status == 400
    assert manager.book.state() is before


def test_a_running_gateway_cannot_bind_a_manager_that_is_not_bootstrapped_yet() -> None:
    manager = Manager()
    gateway = follower(manager, cluster_id=LOST)
    try:
        with pytest.raises(Unavailable, match="does not belong to a cluster yet"):
            gateway.submit(BindDatabase("early", DATABASE))
        assert manager.book.state().version == 0
    finally:
        gateway.close()
        manager.stop()
