"""A `zapfs server` whose disks are absent, return in turns, or are replaced."""

import itertools
import json
import os
import re
import shutil
import sqlite3
from contextlib import closing
from dataclasses import replace
from unittest.mock import Mock

import pytest

from app.adapters.cluster.local import StateFileWriter
from app.adapters.standby import records
from app.adapters.standby.witness import read_evidence
from app.cli import database_commands
from app.cli.output import format_health
from app.core.cluster import Limits, Scope, SetLimits
from app.core.errors import Corrupt
from app.core.garbage_collection import Pause
from app.core.health.verdict import judge
from app.core.placement.shared_disks import Backing
from app.operations.database import absent_disks, state_files
from app.operations.node.data_dir import CannotStart, InvalidSetting
from app.runtime import physical_disks
from app.services.background.pauses import add_pause, end_pause
from roles.storage import absent_disks as role
from tests.scale.checkpoints import source_of
from tests.support.stopped_server import Machine, contents

WARNING = "they have newer changes"


@pytest.fixture
def shared(tmp_path, monkeypatch) -> Machine:
    """Four disks, running. The data directory is on `a`, and the standbys are on `b` and `c`."""
    machine = Machine(tmp_path, monkeypatch, "abcd", data_on="a")
    machine.start()
    machine.put("one")
    machine.set_limit(1)
    assert machine.standbys() == ["b", "c"]
    return machine


@pytest.fixture
def five(tmp_path, monkeypatch) -> Machine:
    machine = Machine(tmp_path, monkeypatch, "abcd")
    machine.start()
    machine.put("one")
    machine.set_limit(1)
    return machine


def is_in_doubt(machine: Machine) -> bool:
    pause = machine.pause()
    assert ("database_may_be_outdated" in machine.codes()) == (pause is not None and pause.lifecycle)
    return pause is not None


def fail_over_and_start_on_the_other_half(machine: Machine) -> str:
    machine.lose("a", "b")
    machine.start(failed=machine.directory.root)
    machine.put("two")
    machine.set_limit(2)
    machine.stop()
    machine.bring_back("a", "b")
    machine.lose("c", "d")
    return machine.start()


def test_a_start_on_the_outdated_half_warns_and_pauses_garbage_collection(shared):
    assert WARNING in fail_over_and_start_on_the_other_half(shared)
    assert (shared.names(), shared.limit()) == (["one"], 1)
    shared.work()
    assert is_in_doubt(shared)


@pytest.mark.parametrize(("disk", "names", "limit"), [("c", ["one", "two"], 2), ("data", ["one", "three"], 5)])
def test_the_refusal_names_both_histories_and_either_can_be_accepted(shared, disk, names, limit):
    fail_over_and_start_on_the_other_half(shared)
    shared.put("three")
    shared.set_limit(3, 4, 5)
    shared.stop()
    shared.bring_back("c", "d")
    with pytest.raises(InvalidSetting, match="changed separately") as refusal:
        shared.start()
    sources = re.findall(r"accept --from (\S+)`", str(refusal.value))
    assert sorted(sources) == [str(shared.place(each).root) for each in ("c", "data")]
    assert shared.accept(shared.place(disk).root) == 0
    shared.start()
    assert (shared.names(), shared.limit(), shared.codes()) == (names, limit, ["data_dir_shares_disk"])


def test_disks_that_return_with_newer_changes_are_reported_and_left_as_they_are(shared):
    fail_over_and_start_on_the_other_half(shared)
    shared.put(*"uvwxyz")
    shared.bring_back("c", "d")
    before = {disk: contents(shared.root / disk) for disk in "cd"}
    shared.work()
    assert "database_diverged" in shared.codes()
    assert shared.pause() is not None
    shared.stop()
    assert {disk: contents(shared.root / disk) for disk in "cd"} == before


def test_newer_changes_that_return_after_the_doubt_has_ended_pause_garbage_collection(shared, monkeypatch):
    fail_over_and_start_on_the_other_half(shared)
    steps = []
    running = Mock(config=Mock(settings=shared.in_use), run_job=lambda name, seconds, step: steps.append(step))

    def after_a_step_of_the_same_process():
        with monkeypatch.context() as patch:
            patch.setattr(role, "start", Mock())
            shared.work()
        steps[0]()
        return shared.pause()

    with shared.store() as store:
        role.start(running, store)
        shared.replace_disk("d")
        assert after_a_step_of_the_same_process() is None
        shared.bring_back("c")
        assert after_a_step_of_the_same_process().lifecycle
        assert "database_diverged" in shared.codes()
        end_pause(store)  # `gc resume`
        assert after_a_step_of_the_same_process() is None


def test_a_failover_to_a_current_standby_has_no_doubt(shared):
    shared.lose("a", "b")
    assert WARNING not in shared.start(failed=shared.directory.root)
    assert not is_in_doubt(shared)


def test_a_failover_to_a_standby_that_had_been_dropped_has_a_doubt(shared):
    shared.lose("c", "d")
    shared.put("two")
    shared.bring_back("c", "d")
    shared.lose("a", "b")
    assert WARNING in shared.start(failed=shared.directory.root)
    assert (shared.names(), is_in_doubt(shared)) == (["one"], True)


def test_a_change_of_only_the_control_state_on_the_other_half_is_noticed(shared):
    shared.lose("c", "d")
    shared.set_limit(2)
    shared.stop()
    shared.bring_back("c", "d")
    shared.lose("a", "b")
    shared.start()
    shared.set_limit(3, 4)
    shared.bring_back("a", "b")
    with pytest.raises(InvalidSetting, match="changed separately"):
        shared.start()
    assert shared.accept(shared.place("data").root) == 0
    shared.start()
    assert shared.limit() == 2


def test_a_disk_whose_witness_may_lag_does_not_end_the_doubt(shared):
    shared.lose("c", "d")
    shared.put("two")  # the server is killed before the witness reaches `b`
    shared.bring_back("c", "d")
    shared.lose("a", "b")
    shared.start()
    shared.bring_back("b")
    shared.work()
    assert is_in_doubt(shared)
    assert WARNING in shared.start()


@pytest.mark.parametrize("lost", list(itertools.combinations("abcd", 2)), ids="+".join)
def test_any_two_of_four_disks_may_be_lost(shared, lost):
    shared.lose(*lost)
    assert WARNING in shared.start()
    assert (shared.names(), shared.limit(), is_in_doubt(shared)) == (["one"], 1, True)


@pytest.mark.parametrize(
    ("devices", "data_on", "lost", "has_doubt"),
    [
        ("a", "data", ["data"], True),
        ("ab", "a", "a", True),
        ("ab", "a", "b", True),
        ("ab", "data", ["data"], False),
        ("ab", "data", "a", False),
        ("abc", "a", "b", False),
        ("abc", "a", "bc", True),  # earlier releases start with only `a`,
        ("abc", "a", "a", True),  # so it may have newer changes
        ("abc", "data", ["data", "b"], True),
        ("abcd", "a", "a", False),
        ("abcd", "data", ["data", "a"], False),
    ],
)
def test_a_start_has_a_doubt_if_the_absent_disks_could_have_run_alone(
    tmp_path, monkeypatch, devices, data_on, lost, has_doubt
):
    machine = Machine(tmp_path, monkeypatch, devices, data_on)
    machine.run("one")
    machine.lose(*lost)
    assert (WARNING in machine.start()) == has_doubt == is_in_doubt(machine)
    assert machine.names() == ["one"]


def test_directories_on_one_file_system_cause_neither_doubt_nor_advice(tmp_path, monkeypatch):
    machine = Machine(tmp_path, monkeypatch, "abcd")
    monkeypatch.setattr(physical_disks, "backing_of", lambda path: Backing(frozenset({"sda"}), "8:1"))
    machine.run("one")
    machine.lose(*"abc")
    machine.start()
    assert (machine.pause(), machine.codes()) == (None, [])


def test_disks_are_counted_correctly_after_the_kernel_has_renamed_them(shared, monkeypatch):
    shared.lose("a", "b")
    backing_of, renamed = physical_disks.backing_of, {shared.place("c").root: "a", shared.place("d").root: "b"}
    monkeypatch.setattr(physical_disks, "backing_of", lambda path: backing_of(path.parents[1] / renamed.get(path, "x")))
    assert WARNING in shared.start()


def test_a_record_of_an_earlier_release_is_counted_by_the_disks_that_are_present(shared):
    for name in ("data", *"abcd"):
        found = records.read_record(shared.place(name).root)
        places = {place: replace(one, disk="") for place, one in found.record.places.items()}
        records.write_record(shared.place(name).root, found.place, replace(found.record, places=places))
    shared.lose("c", "d")
    assert WARNING in shared.start()
    assert json.loads((shared.directory.root / records.RECORD_FILE).read_text())["format"] == 2


@pytest.mark.parametrize("how", ["returns", "returns before a start", "is replaced"])
def test_the_pause_ends_when_one_of_the_disks(shared, how):
    shared.lose("a", "d")
    shared.start()
    shared.put("two")
    assert WARNING in shared.start()
    shared.work()
    assert is_in_doubt(shared)
    shared.replace_disk("d") if how == "is replaced" else shared.bring_back("d")
    if how == "returns before a start":
        assert WARNING not in shared.start()
    shared.work()
    assert not is_in_doubt(shared)
    assert len(shared.standbys()) == 2


def test_a_later_start_wins_over_a_half_that_only_dropped_its_standbys(shared):
    shared.lose("c", "d")
    for _ in range(5):
        records.change_record(shared.directory.root, lambda record: replace(record, standbys=record.standbys[:1]))
    shared.bring_back("c", "d")
    shared.lose("a", "b")
    shared.run("two")
    shared.bring_back("a", "b")
    assert WARNING not in shared.start()
    assert shared.names() == ["one", "two"]


def test_the_refusal_after_an_interrupted_start_on_the_outdated_half_names_the_complete_copy(shared, monkeypatch):
    shared.lose("c", "d")
    shared.put("two")
    shared.bring_back("c", "d")
    shared.lose("a", "b")
    with monkeypatch.context() as patch:
        patch.setattr("app.cli.serve.server.publish_start", Mock(side_effect=CannotStart("interrupted")))
        with pytest.raises(CannotStart, match="interrupted"):
            shared.start()
    shared.bring_back("a", "b")
    with pytest.raises(InvalidSetting, match=f"--from {shared.root / 'data'}` uses a copy with all known changes"):
        shared.start()


@pytest.mark.parametrize("when", ["before", "after"])
def test_the_return_of_a_disk_does_not_end_the_pause_of_an_operator(shared, when):
    shared.lose("c", "d")
    if when == "after":
        shared.start()
    with shared.store() as store:
        add_pause(store, Pause("copying the disks", 1))
    shared.start()
    shared.bring_back("c", "d")
    shared.work()
    assert shared.pause() == Pause("copying the disks", 1, lifecycle=True)


def test_the_return_of_a_disk_does_not_end_the_pause_for_a_failed_integrity_check(shared):
    shared.lose("c", "d")
    shared.start()
    with source_of(shared) as source, pytest.raises(Corrupt), source._reporting_damage():
        raise Corrupt("a page is damaged")
    shared.bring_back("c", "d")
    shared.work()
    assert "integrity check" in shared.pause().reason


def test_a_start_on_a_full_disk_does_not_claim_a_pause(shared, monkeypatch):
    full = sqlite3.OperationalError("database or disk is full")
    full.sqlite_errorcode = sqlite3.SQLITE_FULL
    monkeypatch.setattr("app.operations.database.database_run.write_lineage", Mock(side_effect=full))
    shared.lose("c", "d")
    assert "too full to pause" in shared.start()
    assert (shared.pause(), shared.codes()[0]) == (None, "database_may_be_outdated")


def test_the_status_advises_a_disk_of_its_own_for_the_data_directory(shared):
    lines = format_health({"health": judge(absent_disks.conditions(shared.directory.root)).as_json()}, 12)
    assert lines[:2] == [
        "health      healthy (data_dir_shares_disk)",
        f"advice      the data directory is on the same disk as {shared.root / 'a'}",
    ]
    assert "a disk of its own" in lines[2]
    shared.data_on = "data"
    shared.start()
    assert shared.codes() == []


@pytest.mark.parametrize("work", ["start", "migrate", "erase keys", "repair"])
def test_each_standby_has_every_acknowledged_change_after_every_sync(five, monkeypatch, work):
    five.set_limit(2, 3, 4)
    standbys, found = [five.place(disk).root for disk in five.standbys()], set()

    def observed(sync):
        def call(fd):
            sync(fd)
            witness = max(read_evidence(five.place(disk).root).control.position for disk in "abcd")
            found.update((five.limit(each), state_files.read_state(each).version >= witness) for each in standbys)

        return call

    if work == "migrate":  # the last change was not acknowledged
        with closing(StateFileWriter(five.directory.cluster)) as writer:
            writer.submit(SetLimits("id-5", Scope("all"), Limits(objects=5)))
    with monkeypatch.context() as patch:
        for name in ("fsync", "fdatasync"):
            patch.setattr(os, name, observed(getattr(os, name)))
        if work == "start":
            five.start()
        elif work == "migrate":
            database_commands.migrate_server(five.settings)
        else:
            with five.control_writer() as writer:
                if work == "repair":
                    (five.directory.cluster / "state.journal").unlink()
                    assert writer.repair()
                else:
                    writer._files._erased_keys = -1
    assert found - {(5, True)} == {(4, True)}


def test_an_older_control_state_is_noticed_after_an_interrupted_start(five, monkeypatch):
    older = five.save("data/cluster")
    five.set_limit(2, 3, 4)
    with monkeypatch.context() as patch:
        patch.setattr("app.cli.serve.server.publish_start", Mock(side_effect=CannotStart("interrupted")))
        with pytest.raises(CannotStart, match="interrupted"):
            five.start()
    five.put_back("data/cluster", older)
    assert "restored it from" in five.start()
    assert five.limit() == 4


def test_a_standby_gets_a_new_master_key_before_the_control_state(five, monkeypatch):
    key = five.directory.secrets / "master.key"
    key.write_bytes(key.read_bytes() + b"\n")
    replaced, rename = [], os.replace

    def noted(old, new, **folders):
        rename(old, new, **folders)
        if folders.get("dst_dir_fd") is not None:
            replaced.append(str(new))

    monkeypatch.setattr(os, "replace", noted)
    five.start()
    assert replaced.index("master.key") < replaced.index("state.journal")


def test_accept_takes_the_newer_control_state_of_the_standby_with_its_master_key(five, capsys):
    five.lose("data")
    five.start()
    five.put("two")
    five.set_limit(2)
    five.stop()
    five.bring_back("data")
    five.lose(*"acd")
    (five.root / "data/secrets/master.key").write_text("an earlier key")
    with pytest.raises(CannotStart, match=f"accept --from {five.place('b').root}"):
        five.start()
    assert five.accept(five.place("b").root) == 0
    assert f"is that of {five.place('b').root}" in capsys.readouterr().out
    five.start()
    assert (five.names(), five.limit()) == (["one", "two"], 2)


def test_accept_of_an_outdated_standby_keeps_the_current_control_state(five):
    five.lose("a")
    five.put("two")
    five.set_limit(2)
    five.stop()
    five.bring_back("a")
    five.lose("b")
    shutil.rmtree(five.root / "data/metadata")
    assert five.accept(five.place("a").root) == 0
    five.start()
    assert (five.names(), five.limit()) == (["one"], 2)


def test_accept_reports_lost_changes_and_leaves_the_mount_point_of_the_data_directory_empty(five, capsys):
    five.lose("a")
    five.set_limit(2)
    five.stop()
    five.bring_back("a")
    five.lose("data", "b")
    (five.root / "data").mkdir()
    assert five.accept(five.place("a").root) == 0
    assert "deleted access keys may work again" in capsys.readouterr().out
    five.run("two")
    assert not list((five.root / "data").iterdir())
    five.bring_back("data", "b")
    five.start()
    assert (five.names(), five.limit()) == (["one", "two"], 1)


@pytest.mark.parametrize("restarts_at_once", [True, False])
def test_a_replaced_disk_can_be_added_again_before_its_replacement(five, restarts_at_once):
    five.lose("d")
    five.replace_disk("d")
    five.work()
    five.add_old_disk("d", "e")
    five.start() if restarts_at_once else five.work()
    own = [records.read_record(five.place(disk).root) for disk in "de"]
    assert [each.record.path_of(each.place) for each in own] == [five.place(disk).root for disk in "de"]
    five.start()
    assert five.names() == ["one"]


def test_the_data_directory_can_be_moved_to_a_disk_of_its_own(shared):
    shared.stop()
    (shared.root / "data").rename(shared.root / "ssd")
    shared.settings = replace(shared.settings, data_dir=shared.root / "ssd")
    assert "warning" not in shared.start()
    assert (shared.directory.root.name, shared.names(), shared.codes()) == ("ssd", ["one"], [])
