"""An upgrade is finalized on request, or after seven measured days in which no older release ran, unless it is held."""

import json
from contextlib import closing
from dataclasses import replace

import pytest

from app.adapters.cluster.backups import size_in_command
from app.adapters.cluster.local import StateFileWriter
from app.adapters.cluster.state_file import load
from app.adapters.cluster.state_journal import read_recovered_state
from app.core.cluster import Account, ClusterState, apply
from app.core.cluster.commands import (
    FoundCluster,
    PutManagerAddress,
    PutProfile,
    RaiseFormats,
    RegisterNode,
    SetDeviceState,
)
from app.core.cluster.state import FINALIZED, ROLLBACK_FORMATS, SERVER_FORMATS
from app.core.errors import CommandRefused, Unavailable
from app.core.garbage_collection import Pause
from app.core.placement.cluster_map import IN, NodeHealth, NodeRelease
from app.core.placement.local_disks import NODE_ID, profile_for_disks
from app.core.s3.lifecycle import DAY_MS
from app.core.trusted_date import Gap, TrustedDate
from app.operations.clock import CLOCK_AND_IDS
from app.operations.node import data_dir
from app.operations.node.credentials import command_submitter
from app.services.background.pauses import add_pause, end_pause
from app.services.background.upgrade import Upgrade
from app.services.cluster.backups import BackupCodec, Backups
from app.services.cluster.rollout import finalize, nodes_below
from app.services.cluster.state_import import import_state
from app.services.iam.iam import DryRunCluster
from tests.support.restarts import restarting_after

START_MS = 1_800_000_000_000
OLD = NodeRelease("0.6.0", ROLLBACK_FORMATS)
NEW = NodeRelease("0.7.0", FINALIZED)


class Installation:
    def __init__(self, store):
        self.store = store
        self.cluster = DryRunCluster(ClusterState())
        self.older = {}
        self.date = TrustedDate.exact(START_MS)
        self.start()

    def start(self):
        started_ms, commands = self.date.now_ms, command_submitter(self.cluster, CLOCK_AND_IDS)
        self.upgrade = Upgrade(
            commands, self.store, lambda: self.older, lambda: self.date, lambda: self.date.now_ms - started_ms
        )
        self.upgrade.step()

    def after(self, days):
        """Whether it is finalized then."""
        self.date = self.date._replace(now_ms=self.date.now_ms + int(days * DAY_MS))
        self.upgrade.step()
        return self.cluster.state().formats == FINALIZED

    def message(self):
        return "".join(condition.message for condition in self.upgrade.conditions())


@pytest.fixture
def upgraded(zapfs):
    return Installation(zapfs.store)


def test_upgrade_is_finalized_after_seven_days(upgraded):
    assert upgraded.upgrade.status().finalizes_ms == START_MS + 7 * DAY_MS
    assert not upgraded.after(6.9)
    assert upgraded.message().endswith("by itself at 2027-01-22T08:00:00Z")
    assert upgraded.after(0.2)
    assert (upgraded.upgrade.status().finalized, upgraded.message()) == (True, "")


def test_hold_prevents_the_automatic_finalization_and_its_end_begins_the_days_again(upgraded):
    upgraded.upgrade.hold()
    assert not upgraded.after(30)
    assert "on hold" in upgraded.message()
    upgraded.upgrade.resume()
    assert not upgraded.after(0)
    assert not upgraded.after(6.9)
    upgraded.upgrade.resume()  # there is no hold
    assert upgraded.after(0.2)


def test_command_finalizes_during_a_hold_and_a_later_hold_is_refused(upgraded):
    upgraded.upgrade.hold()
    upgraded.upgrade.finalize()
    assert upgraded.cluster.state().formats == FINALIZED
    with pytest.raises(CommandRefused, match="only a restore"):
        upgraded.upgrade.hold()


def test_node_that_went_back_begins_the_days_again(upgraded):
    upgraded.older = {"file-1": OLD}
    assert not upgraded.after(8)
    with pytest.raises(CommandRefused, match=r"file-1 runs release 0\.6\.0"):
        upgraded.upgrade.finalize()
    upgraded.older = {}
    assert not upgraded.after(1)
    assert not upgraded.after(6.9)
    assert upgraded.after(0.2)


def test_node_of_unknown_release_delays_the_finalization_without_beginning_the_days_again(upgraded):
    upgraded.older = {"manager-2": None}
    assert not upgraded.after(8)
    with pytest.raises(CommandRefused, match="manager-2 has not reported its release"):
        upgraded.upgrade.finalize()
    assert upgraded.message().endswith("at 2027-01-22T08:00:00Z, or once every node has reported its release")
    upgraded.older = {}
    assert upgraded.after(0)


def test_service_that_was_stopped_beyond_the_due_time_leaves_an_hour_for_a_hold(upgraded):
    upgraded.date = TrustedDate.exact(START_MS + 9 * DAY_MS)
    upgraded.start()
    assert upgraded.upgrade.status().finalizes_ms == START_MS + 9 * DAY_MS + 3_600_000
    assert not upgraded.after(0.04)
    assert upgraded.after(0.01)


def test_downtime_does_not_count(upgraded):
    upgraded.date = upgraded.date._replace(gaps=(Gap(START_MS + 10 * DAY_MS, 9 * DAY_MS),))
    assert not upgraded.after(10)
    assert upgraded.upgrade.status().finalizes_ms == START_MS + 16 * DAY_MS
    assert upgraded.after(6)


def test_date_in_doubt_finalizes_nothing(upgraded):
    upgraded.date = upgraded.date._replace(is_trusted=False)
    assert not upgraded.after(400)
    assert upgraded.upgrade.status().finalizes_ms is None


@pytest.mark.parametrize(("lifecycle", "has_ended"), [(False, False), (True, False), (True, True)])
def test_restore_begins_the_days_again(upgraded, lifecycle, has_ended):
    add_pause(upgraded.store, Pause("checkpoint 1 was restored", START_MS + 20 * DAY_MS, lifecycle))
    if has_ended:
        end_pause(upgraded.store)
    assert not upgraded.after(21)
    assert upgraded.after(7)


def test_hold_promises_nothing_while_another_gateway_may_be_finalizing(upgraded):
    upgraded.date = TrustedDate.exact(START_MS + 7 * DAY_MS)
    with pytest.raises(CommandRefused, match="may be in progress"):
        upgraded.upgrade.hold()
    assert not upgraded.after(1)
    upgraded.upgrade.hold()


def test_hold_that_cannot_be_read_is_not_taken_for_absent(upgraded, monkeypatch):
    def fail(_name):
        raise Unavailable("the database does not respond")

    monkeypatch.setattr(upgraded.store, "note_get", fail)
    with pytest.raises(Unavailable):
        upgraded.after(8)
    assert not upgraded.cluster.state().is_finalized


def applied(*commands):
    state = ClusterState()
    for number, command in enumerate(commands):
        state, outcome = apply(state, replace(command, command_id=str(number)))
        assert not outcome.error, outcome
    return state


FOUND = FoundCluster("", "ab" * 16, 16)
DISKS = (
    RegisterNode("", NODE_ID, "local", "default", {digit * 32: 2**40 * int(digit) for digit in "1234"}, 1),
    PutProfile("", profile_for_disks(4)),
    SetDeviceState("", (1, 2, 3, 4), IN),
)


@pytest.mark.parametrize("position", range(5))
def test_layout_of_a_server_is_the_same_whenever_it_is_finalized(position):
    commands = [FOUND, RaiseFormats("", SERVER_FORMATS), *DISKS]
    earlier = applied(*commands)
    commands.insert(position and position + 1, RaiseFormats("", FINALIZED))
    assert (earlier.written_formats, applied(*commands).written_formats) == (ROLLBACK_FORMATS, FINALIZED)
    assert applied(*commands).placement == earlier.placement


def test_only_a_gateway_that_is_down_does_not_count_as_older():
    placement = applied(FOUND, RegisterNode("", "file-1", "10.0.0.1:1", "r1", {"f" * 32: 2**40}, 1)).placement
    nodes = {"file-1": False, "gateway-1": False, "gateway-2": True}
    health = {name: NodeHealth(name, up, 1, None, OLD) for name, up in nodes.items()}
    found = nodes_below(FINALIZED, placement, health, {"manager-1": NEW, "manager-2": None})
    assert found == {"file-1": OLD, "gateway-2": OLD, "manager-2": None}


def restore(state, formats, **options):
    cluster = DryRunCluster(state)
    contents = ClusterState(cluster_id=state.cluster_id, formats=formats)
    codec = BackupCodec(None, lambda _: contents, size_in_command)
    Backups(command_submitter(cluster, CLOCK_AND_IDS), codec, lambda _: "").restore(b"", **options)
    return cluster.state()


CLUSTER = (FOUND, PutManagerAddress("", "manager-1", "10.0.0.1:1"), RaiseFormats("", ROLLBACK_FORMATS))


@pytest.mark.parametrize("commands", [(), CLUSTER], ids=["server", "cluster"])
def test_installation_that_can_go_back_refuses_a_finalized_backup(commands):
    with pytest.raises(CommandRefused, match="zapfs admin upgrade --finalize"):
        restore(applied(*commands), FINALIZED, dry_run=True)
    assert not restore(applied(*commands), ROLLBACK_FORMATS).is_finalized
    assert restore(applied(*commands, RaiseFormats("", FINALIZED)), FINALIZED).restored


def test_cluster_that_can_go_back_imports_no_finalized_backup():
    cluster = DryRunCluster(replace(applied(*CLUSTER), accounts={"root": Account("root", "1", "c", "", 1, root=True)}))
    with pytest.raises(CommandRefused, match="zapfs admin upgrade --finalize"):
        import_state(command_submitter(cluster, CLOCK_AND_IDS), ClusterState(formats=FINALIZED), size_in_command, "1")


def test_finalization_reaches_the_document_whose_level_older_releases_check(tmp_path):
    with closing(StateFileWriter(tmp_path, create=True)) as writer:
        finalize(command_submitter(writer, CLOCK_AND_IDS))
        assert [load(tmp_path / name).formats for name in ("state", "state.previous")] == [FINALIZED, FINALIZED]


def test_finalization_fails_as_a_whole_if_the_document_cannot_be_written(tmp_path):
    with closing(StateFileWriter(tmp_path, create=True)) as writer:
        (tmp_path / "state.tmp").mkdir()
        with pytest.raises(Unavailable):
            finalize(command_submitter(writer, CLOCK_AND_IDS))
        assert (writer.state().formats, read_recovered_state(tmp_path).formats) == (0, 0)


def test_marker_keeps_its_fields_when_it_is_finalized(tmp_path):
    data_dir.create_marker(tmp_path, "id", 5, "manager a")
    before = json.loads((tmp_path / data_dir.MARKER).read_bytes())
    assert (before["version"], data_dir.is_marked_finalized(tmp_path)) == (2, False)
    data_dir.mark_finalized(tmp_path)
    assert json.loads((tmp_path / data_dir.MARKER).read_bytes()) == before | {"version": 3}
    with data_dir.inspect_data_dir(tmp_path) as is_stopped:
        assert is_stopped


def test_start_keeps_the_sign_that_no_earlier_release_has_run(tmp_path):
    directory = data_dir.DataDir(tmp_path)
    data_dir.create_directories(directory)
    assert not directory.same_release.exists()
    directory.same_release.touch()
    data_dir.create_directories(directory)
    assert directory.same_release.exists()


def test_an_unconfirmed_hold_is_not_acknowledged(upgraded):
    upgraded.upgrade.hold()
    with restarting_after(upgraded.store, "note_get"), pytest.raises(Unavailable, match="restarted"):
        upgraded.upgrade.hold()
