"""Disks of a single machine, in the layout: taken into use, replaced, removed, and out for a while."""

import itertools
import os
import re
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from app.adapters.cluster.local import StateFileWriter
from app.api.admin.disks import ChangedDisks, disk_endpoints
from app.cli import main
from app.cli.admin.client import AdminClient
from app.core.cluster.commands import GroupsMoved, PutProfile, RaiseFormats
from app.core.cluster.state import FORMATS
from app.core.errors import CommandRefused, Conflict, Unavailable
from app.core.metadata_copies import CURRENT, MetadataCopies, Standby
from app.core.placement.cluster_map import (
    DRAINING,
    IN,
    OUT,
    DeviceReport,
    NodeHealth,
    NodeReport,
    RedundancyCounts,
    erasure_coded_profile,
    replicated_profile,
)
from app.core.placement.local_disks import profile_for_disks
from app.operations.node import credentials
from app.operations.storage.known_devices import REMOVED, relocated
from app.ports.storage import DEVICE_DOWN, DEVICE_UP, DeviceHealth, PreparedDisk
from app.services.cluster.changes import ClusterChanges, DeviceSelection
from app.services.cluster.disks import DiskChanges, DiskWatch
from app.services.cluster.rehearsal import Rehearsal
from app.services.context import ClockAndIds

SIZE = 1 << 40


class Bay:
    """DiskDirectories in memory. `broken`: device ids that do not work."""

    def __init__(self) -> None:
        self.at: dict[str, str] = {}
        self.mounted: dict[str, str] = {}
        self.broken: set[str] = set()
        self.unmounted: set[str] = set()

    def known(self) -> Mapping[str, str]:
        return self.at

    def prepare(self, path: str, cluster_id: str) -> PreparedDisk:
        return PreparedDisk(self.mounted.setdefault(path, os.urandom(16).hex()), self.size(path))

    def check_new(self, paths: Sequence[str]) -> None:
        if self.unmounted.intersection(paths):
            raise Conflict("mount it first")

    def sharing_warnings(self, paths: Sequence[str]) -> list[str]:
        return [f"{path} shares a disk" for path in paths if os.path.dirname(path) in self.at]

    def identify(self, path: str) -> str:
        return self.mounted.get(path, "")

    def size(self, path: str) -> int:
        """A path can end with the size, as in /disks/a@3."""
        return int(SIZE * float(path.partition("@")[2] or 1))

    def use(self, disks: Mapping[str, str]) -> None:
        self.at |= disks

    def forget(self, path: str) -> None:
        del self.at[path]

    def health(self, device_id: str) -> DeviceHealth:
        there = device_id in self.at.values() and device_id not in self.broken
        return DeviceHealth(DEVICE_UP if there else DEVICE_DOWN)

    def lose(self, path: str) -> None:
        """The disk at this path breaks; a new, empty one takes its place."""
        self.broken.add(self.at[path])
        self.mounted[path] = os.urandom(16).hex()


class Machine:
    """A control state in a file, and the disks."""

    def __init__(self, directory: Path, disks: int) -> None:
        self.writer = StateFileWriter(directory, create=True)
        ids = iter(range(1, 1 << 20))
        self.commands = credentials.command_submitter(
            self.writer, ClockAndIds(lambda: 1_000, lambda: next(ids).to_bytes(16))
        )
        self.bay = Bay()
        self.changes = DiskChanges(self.commands, self.bay)
        self.changes.add([f"/disks/{letter}" for letter in "abcdefghijkl"[:disks]])

    def states(self) -> dict[str, str]:
        """The state of each disk that is known by a path."""
        devices = {one.device_id: one.state for one in self.writer.state().placement.devices.values()}
        return {path: devices[device_id] for path, device_id in self.bay.at.items()}

    def redundancy(self) -> str:
        profile = self.writer.state().placement.profile_for("STANDARD")
        assert profile is not None
        return profile.text

    def number(self, path: str) -> int:
        device_id = self.bay.at[path]
        return next(n for n, one in self.writer.state().placement.devices.items() if one.device_id == device_id)

    def report(self, **fragments: int) -> NodeReport:
        """What each disk holds, by the last letter of its path; nothing by default."""
        devices = [
            DeviceReport(self.number(path), DEVICE_UP, SIZE, SIZE, fragments.get(path[-1], 0)) for path in self.bay.at
        ]
        return NodeReport("server", "file", 1_000, devices=tuple(devices))

    def settle(self) -> None:
        """Report all groups as moved, until no transition is left."""
        while (placement := self.writer.state().placement).previous is not None:
            for width, groups in placement.pending.items():
                epoch, moved = placement.current.epoch, tuple(groups)
                self.commands.submit(lambda one, w=width, e=epoch, m=moved: GroupsMoved(one, e, w, m))


@pytest.fixture
def machine_with(tmp_path):
    """Makes a machine with a number of disks."""
    with ExitStack() as writers:

        def make(disks: int) -> Machine:
            machine = Machine(tmp_path, disks)
            writers.callback(machine.writer.close)
            return machine

        yield make


@pytest.mark.parametrize(
    ("disks", "kept_as", "losses"),
    [
        (1, "1 copy", 0),
        (2, "2 copies", 1),
        (3, "2 copies", 1),
        (4, "2+2", 2),
        (6, "4+2", 2),
        (8, "6+2", 2),
        (9, "6+3", 3),
        (12, "8+3", 3),
    ],
)
def test_the_default_follows_the_number_of_disks(machine_with, disks, kept_as, losses):
    machine = machine_with(disks)
    assert machine.redundancy() == kept_as
    profile = profile_for_disks(disks)
    assert profile.width - profile.needed == losses
    assert set(machine.states().values()) == {IN}


def test_a_new_disk_changes_the_default_but_not_an_operator_s_choice(machine_with):
    machine = machine_with(4)
    machine.changes.add(["/disks/new"])
    assert machine.redundancy() == "3+2"
    ClusterChanges(machine.commands, None).put_profile("STANDARD", {"copies": 3})
    machine.settle()
    machine.changes.add(["/disks/newer"])
    assert machine.redundancy() == "3 copies"


@pytest.mark.parametrize(
    ("sizes", "profiles"),
    [
        ((1, 1, 2, 4, 4, 4, 4, 4), ["2+2", "2+2", "2+2", "3+2", "4+2"]),
        ((1, 3, 3, 3, 3, 3), ["2+2", "2+2", "3+2"]),
        ((3, 3, 3, 3, 1), ["2+2", "2+2"]),
        ((1, 1, 1, 1, 0.99, 1, 1, 1, 0.98), ["2+2", "3+2", "4+2", "5+2", "6+2", "6+3"]),
    ],
)
def test_added_disk_widens_the_default_only_if_more_data_fits(machine_with, sizes, profiles):
    machine, paths = machine_with(0), [f"/disks/{number}@{size}" for number, size in enumerate(sizes)]
    found = []
    for added in (paths[:4], *([path] for path in paths[4:])):
        machine.changes.add(added)
        machine.settle()
        found.append(machine.redundancy())
    assert found == profiles


@pytest.mark.parametrize(("disks", "size", "kept_as"), [(1, 0.1, "2 copies"), (3, 0.3, "2 copies"), (3, 1, "2+2")])
def test_added_disk_raises_the_redundancy_unless_that_costs_space(machine_with, disks, size, kept_as):
    machine = machine_with(disks)
    machine.changes.add([f"/disks/new@{size}"])
    assert machine.redundancy() == kept_as


def test_narrow_profile_that_an_operator_chose_for_equal_disks_stays(machine_with):
    machine = machine_with(6)
    ClusterChanges(machine.commands, None).put_profile("STANDARD", {"data": 2, "parity": 2})
    machine.changes.add(["/disks/new"])
    assert machine.redundancy() == "2+2"


def test_cancelled_addition_says_that_its_objects_survive_fewer_failures(machine_with):
    machine = machine_with(4)
    machine.commands.submit(lambda command_id: RaiseFormats(command_id, FORMATS))
    machine.settle()
    machine.changes.add(["/disks/new"])
    effects = ClusterChanges(machine.commands, SimpleNamespace(health=dict), wide=False).cancel()["effects"]
    assert effects[-1].startswith("objects stored as 3+2 survive 1 instead of 2 disk failures until you run")
    assert "profile STANDARD 2+2" in effects[-1]


def test_default_profile_follows_the_disks_through_the_commands_of_a_cluster_too(machine_with):
    machine = machine_with(4)
    machine.commands.submit(lambda command_id: RaiseFormats(command_id, FORMATS))
    machine.settle()
    changes = ClusterChanges(machine.commands, SimpleNamespace(health=dict), wide=False)
    machine.changes.add(["/disks/e", "/disks/f"])
    drained = changes.drain(DeviceSelection((1,)))
    assert "new objects of STANDARD are stored as 3+2 instead of 4+2" in drained["effects"]
    changes.cancel()
    assert machine.redundancy() == "2+2"


def test_a_profile_wider_than_the_disks_is_refused(machine_with):
    machine = machine_with(4)
    changes = ClusterChanges(machine.commands, None, wide=False)
    with pytest.raises(CommandRefused, match=r"6\+2 needs 8 disks, and there are 4"):
        changes.put_profile("STANDARD", {"data": 6, "parity": 2})
    changes.put_profile("STANDARD", {"data": 3, "parity": 1})


def test_a_disk_that_works_is_not_replaced_and_a_broken_one_is(machine_with):
    machine = machine_with(4)
    with pytest.raises(CommandRefused, match="is still working"):
        machine.changes.replace("/disks/b")
    old = machine.number("/disks/b")
    machine.bay.lose("/disks/b")
    epoch = machine.writer.state().placement.current.epoch
    machine.changes.replace("/disks/b")
    placement = machine.writer.state().placement
    assert placement.current.epoch == epoch + 1
    assert machine.states()["/disks/b"] == IN
    assert placement.devices[old].state == OUT
    assert machine.redundancy() == "2+2"
    machine.settle()
    assert machine.changes.finish_removals(machine.report()) != []
    assert old not in machine.writer.state().placement.devices
    assert "/disks/b" in machine.bay.at


def during_next_preparation(bay, event):
    def prepare(path, cluster_id):
        del bay.prepare
        event()
        return bay.prepare(path, cluster_id)

    bay.prepare = prepare


def test_a_replacement_is_refused_if_other_disks_fail_during_the_preparation(machine_with):
    machine = machine_with(4)
    bay = machine.bay
    bay.lose("/disks/b")
    others = {bay.at["/disks/c"], bay.at["/disks/d"]}
    before = machine.writer.state(), dict(bay.at)
    during_next_preparation(bay, lambda: bay.broken.update(others))
    with pytest.raises(CommandRefused, match="would become unreadable"):
        machine.changes.replace("/disks/b")
    assert (machine.writer.state(), bay.at) == before
    bay.broken -= others
    machine.changes.replace("/disks/b")
    assert bay.at["/disks/b"] == bay.mounted["/disks/b"]


@pytest.mark.parametrize(
    ("command", "arguments"), [("add", {"paths": ["/disks/new"]}), ("replace", {"path": "/disks/b", "lost": True})]
)
def test_a_slow_preparation_blocks_only_commands_for_the_same_path(machine_with, command, arguments):
    machine = machine_with(4)
    machine.bay.lose("/disks/b")
    change = partial(getattr(machine.changes, command), **arguments)

    def repeat():
        for _ in range(2):
            with pytest.raises(Conflict, match="still preparing"):
                change()
        machine.changes.add(["/disks/other"])

    during_next_preparation(machine.bay, repeat)
    change()
    assert len(machine.writer.state().placement.devices) == 6


@pytest.mark.parametrize(("command", "argument"), [("add", ["/disks/new"]), ("replace", "/disks/b")])
def test_a_disk_that_is_unmounted_during_its_preparation_is_not_used(machine_with, command, argument):
    machine = machine_with(4)
    machine.bay.lose("/disks/b")
    before = machine.writer.state(), dict(machine.bay.at)
    during_next_preparation(machine.bay, lambda: machine.bay.unmounted.update(("/disks/new", "/disks/b")))
    with pytest.raises(Conflict, match="mount it first"):
        getattr(machine.changes, command)(argument)
    assert (machine.writer.state(), machine.bay.at) == before


@pytest.mark.parametrize(("has_returned", "message"), [(True, "is the old disk"), (False, "another process")])
def test_a_locked_disk_is_reported_as_the_old_disk_if_that_has_returned(machine_with, has_returned, message):
    machine = machine_with(4)
    bay = machine.bay
    bay.lose("/disks/b")
    before = machine.writer.state(), dict(bay.at)

    def fail_to_lock():
        if has_returned:
            bay.mounted["/disks/b"] = bay.at["/disks/b"]
        raise Unavailable("another process uses /disks/b")

    during_next_preparation(bay, fail_to_lock)
    with pytest.raises((CommandRefused, Unavailable), match=message):
        machine.changes.replace("/disks/b")
    assert (machine.writer.state(), bay.at) == before


def test_an_empty_mount_point_does_not_replace_a_disk(machine_with):
    machine = machine_with(4)
    machine.bay.lose("/disks/b")
    machine.bay.unmounted.add("/disks/b")
    before = machine.writer.state()
    with pytest.raises(Conflict, match="mount it first"):
        machine.changes.replace("/disks/b")
    assert machine.writer.state() is before


def test_a_removed_disk_is_forgotten_when_it_is_empty(machine_with):
    machine = machine_with(5)
    machine.changes.remove("/disks/e")
    assert machine.states()["/disks/e"] == DRAINING
    assert machine.redundancy() == "2+2"
    assert machine.changes.finish_removals(machine.report()) == []  # groups are still moving
    machine.settle()
    assert machine.changes.finish_removals(machine.report(e=3)) == []
    assert machine.changes.finish_removals(machine.report()) == ["disk /disks/e is no longer used"]
    assert "/disks/e" not in machine.bay.at


def test_the_last_disk_that_works_stays(machine_with):
    machine = machine_with(2)
    machine.bay.lose("/disks/a")
    for lost in (False, True):
        with pytest.raises(CommandRefused, match="the last working disk: add another one first"):
            machine.changes.remove("/disks/b", lost)


def test_an_unknown_path_names_the_disks(machine_with):
    with pytest.raises(CommandRefused, match="its disks are: /disks/a, /disks/b"):
        machine_with(2).changes.remove("/disks/z")


def test_disk_down_for_long_is_marked_out_and_readmitted_automatically(machine_with):
    machine, clock = machine_with(3), [0.0]
    watch = DiskWatch(machine.commands, machine.bay, lambda: clock[0], 900)
    broken = machine.bay.at["/disks/a"]
    machine.bay.broken.add(broken)
    assert watch.step() == []
    clock[0] = 899.0
    assert watch.step() == ["disk /disks/a is down"]
    clock[0] = 900.0
    assert watch.step() == ["disk /disks/a has been down for 900 s: its data is being rebuilt on the other disks"]
    assert machine.states()["/disks/a"] == OUT
    assert watch.step() == []
    machine.bay.broken.clear()
    assert watch.step() == ["disk /disks/a is available again"]
    assert machine.states()["/disks/a"] == IN


def overdue(machine, *letters, percent=0, ledger=()):
    """What is logged once these disks have been down for long. `percent`: the fill of the others."""
    machine.settle()
    machine.bay.broken.update(machine.bay.at[f"/disks/{letter}"] for letter in letters)
    working = [machine.number(path) for path, disk in machine.bay.at.items() if disk not in machine.bay.broken]

    def health():
        reports = tuple(DeviceReport(n, DEVICE_UP, SIZE, SIZE * (100 - fill[0]) // 100, 1) for n in working)
        report = NodeReport("server", "file", 0, devices=reports, ledger=dict(ledger))
        return {"server": NodeHealth("server", True, 0, report)}

    clock, fill = itertools.count(0, 900), [percent]
    watch = DiskWatch(machine.commands, machine.bay, clock.__next__, 900, health)
    return [line for line in watch.step() + watch.step() if "has been down" in line], watch, fill


@pytest.mark.parametrize(
    ("disks", "down", "is_rebuilt"),
    [
        *((2, "a", False), (3, "a", True), (4, "b", False), (4, "ab", True), (4, "abc", False), (6, "b", False)),
        *((6, "bc", True), (11, "a", False), (11, "ab", False), (11, "abc", True), (12, "a", True)),
    ],
)
def test_disks_are_marked_out_only_if_objects_then_survive_more_failures(machine_with, disks, down, is_rebuilt):
    machine = machine_with(disks)
    lines, watch, _ = overdue(machine, *down)
    outcome = "is being rebuilt" if is_rebuilt else "not rebuilt, because objects would survive no more failures"
    assert [outcome in line for line in lines] == [True] * len(down)
    assert list(machine.states().values()).count(OUT) == len(down) * is_rebuilt
    assert watch.step() == []


def test_disk_is_marked_out_once_the_rebuild_leaves_room_for_uploads(machine_with):
    machine = machine_with(3)
    (line,), watch, fill = overdue(machine, "a", percent=62)
    assert re.search(r"not rebuilt, because disk /disks/[bc] would be 9\d % full", line)
    assert (watch.step(), machine.states()["/disks/a"]) == ([], IN)
    fill[0] = 55
    assert (len(watch.step()), machine.states()["/disks/a"]) == (1, OUT)


@pytest.mark.parametrize("chunks", [0, 1])
def test_disk_is_marked_out_for_another_class_only_if_that_has_chunks(machine_with, chunks):
    machine = machine_with(4)
    machine.commands.submit(lambda command_id: PutProfile(command_id, replicated_profile(0, "SCRATCH", 2)))
    number = machine.writer.state().placement.classes["SCRATCH"]
    overdue(machine, "a", ledger={str(number): RedundancyCounts(reduced=chunks)})
    assert machine.states()["/disks/a"] == (OUT if chunks else IN)


def test_disk_is_marked_out_once_another_one_was_added(machine_with):
    machine = machine_with(4)
    machine.commands.submit(
        lambda command_id: PutProfile(command_id, erasure_coded_profile(0, "STANDARD", 2, 2, "zstd"))
    )
    _, watch, _ = overdue(machine, "a")
    machine.changes.add(["/disks/e"])
    assert (len(watch.step()), machine.states()["/disks/a"]) == (1, OUT)


def test_each_short_outage_of_a_disk_is_logged_once(machine_with):
    machine = machine_with(3)
    watch = DiskWatch(machine.commands, machine.bay, lambda: 0.0, 900)
    for _ in range(2):
        machine.bay.broken.add(machine.bay.at["/disks/a"])
        assert watch.step() + watch.step() + watch.step() == ["disk /disks/a is down"]
        machine.bay.broken.clear()
        assert watch.step() + watch.step() == ["disk /disks/a is available again"]


def test_disk_is_not_marked_out_while_its_recovery_advances(machine_with, monkeypatch):
    machine = machine_with(3)
    watch = DiskWatch(machine.commands, machine.bay, iter([0.0, 9_000.0, 9_899.0, 9_900.0]).__next__, 900)
    machine.bay.broken.add(machine.bay.at["/disks/a"])
    health = machine.bay.health
    with monkeypatch.context() as patched:
        patched.setattr(machine.bay, "health", lambda disk: DeviceHealth(health(disk).status, recovering=True))
        assert watch.step() + watch.step() == ["disk /disks/a is down"]
    assert [len(watch.step()), len(watch.step())] == [0, 1]


def test_disk_that_was_marked_out_is_removed_only_with_lost(machine_with):
    machine = machine_with(3)
    watch = DiskWatch(machine.commands, machine.bay, iter([0.0, 900.0, 901.0]).__next__, 900)
    machine.bay.broken.add(machine.bay.at["/disks/a"])
    assert watch.step() + watch.step()
    with pytest.raises(CommandRefused, match="--lost --dry-run"):
        machine.changes.remove("/disks/a")
    machine.changes.remove("/disks/a", lost=True)
    machine.bay.broken.clear()
    assert (watch.step(), machine.states()["/disks/a"]) == ([], OUT)


def test_no_disk_goes_out_while_no_other_one_works(machine_with):
    machine, clock = machine_with(2), [0.0]
    watch = DiskWatch(machine.commands, machine.bay, lambda: clock[0], 1)
    machine.bay.broken.update(machine.bay.at.values())
    watch.step()
    clock[0] = 1e6
    assert sorted(watch.step()) == ["disk /disks/a is down", "disk /disks/b is down"]
    assert set(machine.states().values()) == {IN}


def test_dry_run_reports_effect_of_disk_change_and_changes_nothing(machine_with) -> None:
    machine = machine_with(4)
    state, known = machine.writer.state(), dict(machine.bay.at)
    reports = tuple(DeviceReport(number, "up", SIZE, SIZE // 2, 10) for number in state.placement.devices)
    health = {"server": NodeHealth("server", True, 1, NodeReport("server", "file", 1, devices=reports))}

    class Own:
        health = staticmethod(lambda: health)

    rehearse = partial(Rehearsal(machine.commands, Own(), wide=False).disks, machine.bay)
    removed = rehearse(lambda disks: disks.remove("/disks/a"))
    assert removed["effects"][0] == "new objects of STANDARD are stored as 2 copies instead of 2+2"
    assert (removed["space"]["filled_percent"], removed["space"]["filled_percent_after"]) == (50, 66)
    added = rehearse(lambda disks: disks.add(["/disks/x"]))
    assert added["redundancy"][0]["kept_as_after"] == "3+2"
    assert added["space"]["bytes_to_move"] == 4 * SIZE // 2 // 5
    with pytest.raises(CommandRefused, match="is already a disk of this server"):
        rehearse(lambda disks: disks.add(["/disks/a"]))
    assert (machine.writer.state(), machine.bay.at) == (state, known)


def test_dry_run_warns_of_a_directory_on_a_disk_in_use(machine_with):
    machine = machine_with(4)
    health = {"server": NodeHealth("server", True, 1, machine.report())}
    rehearsal = Rehearsal(machine.commands, SimpleNamespace(health=lambda: health), wide=False)
    result = rehearsal.disks(machine.bay, lambda disks: disks.add(["/disks/a/second"]))
    assert result["warnings"] == result["effects"][:1] == ["/disks/a/second shares a disk"]


@pytest.mark.parametrize(("disks", "size", "effect"), [(1, 0.1, "reduces the"), (1, 1, "adds no"), (4, 1, "")])
def test_disk_add_warns_of_less_usable_space_before_it_adds_the_disk(machine_with, monkeypatch, disks, size, effect):
    machine, path, warned = machine_with(disks), f"/disks/new@{size}", []
    machine.settle()
    health = {"server": NodeHealth("server", True, 1, machine.report())}
    rehearse = partial(
        Rehearsal(machine.commands, SimpleNamespace(health=lambda: health), wide=False).disks, machine.bay
    )
    endpoints = {one.path: one for one in disk_endpoints(dict, ChangedDisks(machine.changes, rehearse, list))}

    def request(_client, _method, target, content):
        endpoint = endpoints[target.removeprefix("/v1")]
        return endpoint.handler(SimpleNamespace(body=endpoint.body(**content))).root

    monkeypatch.setattr(AdminClient, "request", request)
    monkeypatch.setattr("app.cli.admin.client.print_error", lambda text: warned.append((text, path in machine.bay.at)))
    assert main(["admin", "disk", "add", path, "--dev", "--json"]) == 0
    assert machine.states()[path] == IN
    assert len(warned) == bool(effect)
    for text, was_added in warned:
        assert re.fullmatch(f"warning: this change {effect} usable space: .* The limit is .*disk {path}", text)
        assert not was_added


def test_replace_and_add_refuse_a_disk_of_the_server_itself(machine_with):
    machine = machine_with(4)
    bay, before = machine.bay, machine.states()
    bay.broken |= {bay.at["/disks/a"], bay.at["/disks/b"]}
    bay.mounted |= {"/disks/a": bay.at["/disks/b"], "/disks/e": bay.at["/disks/c"]}
    with pytest.raises(CommandRefused, match="this server's disk from /disks/b"):
        machine.changes.replace("/disks/a")
    with pytest.raises(CommandRefused, match="this server's disk from /disks/c"):
        machine.changes.add(["/disks/e"])
    assert machine.states() == before


def test_remove_refuses_the_disk_of_the_database_and_waits_for_a_standby(machine_with):
    machine = machine_with(4)
    copies = [MetadataCopies("/disks/a/server", (Standby("/disks/b/server", CURRENT),))]
    changes = DiskChanges(machine.commands, machine.bay, copies=lambda: copies[-1])
    with pytest.raises(CommandRefused, match="has held the database"):
        changes.remove("/disks/a")
    changes.remove("/disks/b")
    machine.settle()
    assert changes.finish_removals(machine.report()) == []
    copies.append(MetadataCopies("/disks/a/server", (Standby("/disks/c/server", CURRENT),)))
    assert changes.finish_removals(machine.report()) == ["disk /disks/b is no longer used"]


@pytest.mark.parametrize(
    ("found", "expected"),
    [("123", "123"), ("231", "231"), ("2--", "213"), ("-12", "312"), ("113", "123"), ("9-3", "123"), ("33-", "321")],
)
def test_disks_are_identified_by_id_and_none_is_forgotten(found, expected):
    known = {"a": "1", "b": "2", "c": "3", "d": REMOVED}
    markers = {path: device_id.strip("-") for path, device_id in zip("abc", found, strict=True)}
    assert relocated(known, markers) == dict(zip("abc", expected, strict=True)) | {"d": REMOVED}


@pytest.mark.parametrize("lost", [True, False])
def test_disk_that_is_being_removed_can_be_added_again(machine_with, lost):
    machine = machine_with(4)
    machine.changes.remove("/disks/a", lost)
    machine.changes.add(["/disks/a"])
    assert (set(machine.states().values()), machine.redundancy()) == ({"in"}, "2+2")
