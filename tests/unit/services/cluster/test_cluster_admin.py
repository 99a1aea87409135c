"""Administering a cluster's devices, profiles and healing: `zapfs admin cluster …` against the face, over HTTP."""

import itertools
import json
import os
import re
import threading
import time
from collections.abc import Iterator, Mapping
from dataclasses import replace
from types import SimpleNamespace

import pytest
from werkzeug.serving import make_server

from app.adapters.cluster.local import StateFileWriter
from app.api.admin import cluster
from app.api.admin.app import AdminApi, AdminAuthenticator, admin_application
from app.api.admin.probes import Probes
from app.cli import main
from app.cli.output import format_disks, format_size
from app.core.cluster import AccessKey, Account, Outcome, PutRoot
from app.core.cluster.commands import (
    FoundCluster,
    GroupsMoved,
    PutManagerAddress,
    RaiseFormats,
    RegisterNode,
    SetDeviceState,
)
from app.core.cluster.state import DEVICE_REPLACEMENT
from app.core.health.verdict import joined
from app.core.placement.cluster_map import (
    DRAINING,
    OUT,
    DeviceReport,
    HealingProgress,
    NodeHealth,
    NodeReport,
    RedundancyCounts,
    replicated_profile,
)
from app.operations.node import credentials
from app.services.auth.authentication import CredentialStore
from app.services.cluster.admin import ClusterStatus
from app.services.cluster.changes import ClusterChanges
from app.services.cluster.disk_status import DiskStatus
from app.services.cluster.moves import blocked_moves
from app.services.cluster.rehearsal import Rehearsal
from app.services.context import ClockAndIds
from tests.support.storage.memory_cluster import placement_of

ACCESS, SECRET = "AKROOTROOTROOTROOT", "a-secret-of-the-operator"
TIB = 1 << 40


class Heard:
    """Heartbeats, as a test has them come."""

    def __init__(self) -> None:
        self.nodes: dict[str, NodeHealth] = {}

    def send_heartbeat(self, report: NodeReport) -> None:
        self.nodes[report.node_id] = NodeHealth(report.node_id, up=True, seen_ms=1_000, report=report)

    def health(self) -> Mapping[str, NodeHealth]:
        return self.nodes

    def silence(self, node_id: str) -> None:
        self.nodes[node_id] = NodeHealth(node_id, up=False, seen_ms=1_000, report=self.nodes[node_id].report)


class Rig:
    """A control state in a file, heartbeats, the face on a port, and the command."""

    def __init__(
        self, writer: StateFileWriter, endpoint: str, heard: Heard, capsys: pytest.CaptureFixture[str], clock: list[int]
    ) -> None:
        self.status = ClusterStatus(writer, heard, lambda: clock[0])
        self.clock = clock
        self.writer = writer
        self.heard = heard
        self._endpoint = endpoint
        self._capsys = capsys

    def __call__(self, *words: str) -> str:
        code = main(["admin", "cluster", *words, "--endpoint", self._endpoint])
        reported = self._capsys.readouterr()
        assert code == 0, reported.err
        self.warnings = reported.err
        return reported.out

    def refused(self, *words: str) -> str:
        assert main(["admin", "cluster", *words, "--endpoint", self._endpoint]) in (1, 2)
        return self._capsys.readouterr().err

    def json(self, *words: str) -> dict[str, object]:
        found: dict[str, object] = json.loads(self(*words, "--json"))
        return found

    def beat(
        self, node: int, ledger: RedundancyCounts | None = None, work: tuple[HealingProgress, ...] = (), strays: int = 0
    ) -> None:
        placement = self.writer.state().placement
        devices = tuple(
            DeviceReport(device.number, "up", TIB, TIB // 4, strays if device.state == DRAINING else 1_000)
            for device in placement.devices.values()
            if device.node_id == f"file-{node}"
        )
        reported = {str(number): ledger or RedundancyCounts(full=10) for number in placement.profiles}
        epoch = placement.current.epoch
        self.heard.send_heartbeat(NodeReport(f"file-{node}", "file", 1_000, epoch, "", devices, reported, work))

    def register(self, *nodes: int) -> None:
        for node in nodes:
            devices = {f"{node * 10 + one:032x}": TIB for one in range(2)}
            command = RegisterNode(f"r{node}", f"file-{node}", f"10.0.0.{node}:8081", f"rack-{node}", devices, 1)
            assert self.writer.submit(command) == Outcome()
            self.beat(node)

    def settle(self) -> None:
        """Report every group moved, and let every node report the epoch that is current then."""
        while (placement := self.writer.state().placement).pending:
            width, groups = next(iter(placement.pending.items()))
            moved = GroupsMoved(os.urandom(8).hex(), placement.current.epoch, width, tuple(groups))
            assert self.writer.submit(moved) == Outcome()
        for node_id, health in list(self.heard.nodes.items()):
            if health.up:
                self.beat(int(node_id.removeprefix("file-")))


@pytest.fixture
def rig(tmp_path, monkeypatch, capsys) -> Iterator[Rig]:
    writer, heard, numbers = StateFileWriter(tmp_path, create=True), Heard(), itertools.count()
    root = Account("000000000001", "a" * 64, "root", "", 1, (AccessKey(ACCESS, b"sealed"),), root=True)
    for command in (PutRoot("root", root), FoundCluster("found", "c" * 32, 64)):
        assert writer.submit(command) == Outcome()
    clock = [4_000]
    sources = ClockAndIds(lambda: clock[0], lambda: next(numbers).to_bytes(16, "big"))
    gate = AdminAuthenticator(
        writer,
        CredentialStore(writer, lambda key, sealed: SECRET),
        ClockAndIds(lambda: int(time.time() * 1000), sources.new_id),
    )
    status = ClusterStatus(writer, heard, sources.now_ms)
    submitter = credentials.command_submitter(writer, sources)
    changes = ClusterChanges(submitter, heard)
    bugs: list[BaseException] = []
    endpoints = cluster.cluster_endpoints(status, changes, Rehearsal(submitter, heard))
    face = AdminApi(Probes(str, lambda: (b"", "text/plain")), endpoints)
    flask = admin_application(gate, face, bugs.append)
    server = make_server("127.0.0.1", 0, flask)
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    for name, value in (("ACCESS_KEY", ACCESS), ("SECRET_KEY", SECRET)):
        monkeypatch.setenv(f"ZAPFS_ROOT_{name}", value)
    try:
        yield Rig(writer, f"http://127.0.0.1:{server.port}", heard, capsys, clock)
    finally:
        server.shutdown()
        thread.join()
        server.server_close()
        writer.close()
    assert not bugs


def test_waiting_devices_are_added_and_the_cluster_is_healed_when_every_node_says_so(rig):
    rig.register(1, 2, 3)
    assert rig.json("status")["not_healed_because"] == ["no device has been added yet"]
    assert rig("add", "--waiting") == "added: 1, 2, 3, 4, 5, 6\n"
    assert "node file-1 has not reported epoch 1 yet" in rig("status")
    rig.settle()
    reported = rig.json("status")
    assert (reported["healed"], reported["epoch"], reported["transition"]) == (True, 1, None)
    assert reported["nodes"] == {"file-1": "up", "file-2": "up", "file-3": "up"}
    assert reported["devices"]["filled_percent"] == 75
    (profile,) = reported["profiles"]
    assert (profile["redundancy"], profile["full"], profile["in_force"]) == ("3 copies", 30, True)
    shown = rig("status")
    assert "healed      yes" in shown
    assert "redundancy  full; no host may fail (object data alone survives the loss of 2)" in shown
    assert "6 in; 75 % of 6.0 TiB used" in shown


def test_adding_waiting_devices_is_idempotent_and_skips_drained_ones(rig):
    rig.register(1, 2)
    assert "no device or node file-3" in rig.refused("add-devices", "--waiting", "file-2", "file-3")
    assert rig("add-devices", "--waiting", "file-2") == "added: 3, 4\n"
    assert rig("add-devices", "--waiting") == "added: 1, 2\n"
    rig.settle()
    rig("drain-devices", "1", "--force")
    assert rig("add-devices", "--waiting", "file-1", "file-2") == "nothing changed\n"
    assert rig("add-devices", "--waiting") == "nothing changed\n"
    assert rig.json("status")["devices"]["draining"] == 1
    assert "the selection contains no device that is waiting or draining or out" in rig.refused("add-devices", "file-2")


@pytest.mark.parametrize("is_converting", [True, False])
def test_no_redundancy_is_claimed_while_objects_are_in_the_data_directory(rig, is_converting):
    rig.register(1, 2, 3)
    rig("add-devices", "--waiting")
    rig.settle()
    rig.status.is_converting = lambda: is_converting
    disks = DiskStatus(rig.status, SimpleNamespace(known=dict)).summary()
    assert rig.status.summary()["healed"] != is_converting
    assert (disks["redundancy"], disks["data_disks_may_fail"] > 0) == (
        ("unknown", False) if is_converting else ("full", True)
    )
    assert ("being moved" in joined(rig.status.conditions())) == is_converting
    assert ("have not moved" in format_disks({**disks, "metadata": None})[1]) == is_converting


def test_nothing_short_unswept_moving_or_down_is_called_healed(rig):
    rig.register(1, 2, 3)
    rig("add", "--waiting")
    rig.settle()
    for level in ("reduced", "critical", "lost", "unswept"):
        rig.beat(2, RedundancyCounts(full=5, **{level: 3}))
        what = "groups" if level == "unswept" else "blobs"
        assert rig.json("status")["not_healed_because"] == [f"profile 1: 3 {what} {level}"]
    rig.settle()
    assert rig.json("status")["healed"]
    rig.heard.silence("file-3")
    assert rig.json("status")["not_healed_because"] == ["node file-3 is down"]
    # By now, other nodes report the groups that a failed node led.
    assert rig.json("status")["profiles"][0]["full"] == 20
    rig.settle()
    rig("drain", "1", "--force")
    assert "a transition is in progress" in rig.json("status")["not_healed_because"]


def test_full_device_that_only_exchanges_fragments_blocks_the_move():
    before = placement_of(replicated_profile(1, "STANDARD", 2), 2)
    after = placement_of(before.profiles[1], 2, turn=1)
    moving = replace(after, previous=before.current, pending={2: frozenset(range(after.groups))})
    reports = {number: DeviceReport(number, "up", TIB * number, TIB * (number - 1) + 1_000, 1) for number in (1, 2)}
    reports[2] = replace(reports[2], bytes_free=TIB * 3 // 2)
    health = {
        f"n{n}": NodeHealth(f"n{n}", True, 0, NodeReport(f"n{n}", "file", 0, devices=(reports[n],))) for n in reports
    }
    assert [one.subject for one in blocked_moves(moving, health, reports, {})] == ["n1/device-1"]


def test_a_node_a_new_leader_has_not_heard_of_is_unknown_and_not_called_down(rig):
    rig.register(1, 2)
    rig("add", "--waiting")
    rig.settle()
    rig.heard.nodes.clear()
    rig.beat(1)
    reported = rig.json("status")
    assert reported["nodes"] == {"file-1": "up", "file-2": "unknown"}
    assert reported["not_healed_because"] == ["node file-2 is unknown"]
    assert "1 up, 0 down, 1 unknown: file-2" in rig("status")
    assert {one["node_id"]: one["status"] for one in rig.json("devices")["devices"]}["file-2"] == "unknown"
    rig.heard.silence("file-1")
    assert rig.json("status")["nodes"] == {"file-1": "down", "file-2": "unknown"}
    assert [one["up"] for one in rig.json("nodes")["nodes"]] == [False, None]


def test_a_node_is_drained_and_then_removed_with_its_devices(rig):
    rig.register(1, 2, 3, 4)
    rig("add", "file-1", "file-2", "file-3", "7", "8")
    rig.settle()
    assert "device 7 is in service: drain it first, or declare it lost" in rig.refused("remove", "file-4")
    assert rig("drain", "file-4", "--force").startswith("draining: 7, 8\nnote: the data does not fit")
    assert "epoch 1 to 2" in rig("status")
    assert "device 7 is draining: wait until it is drained" in rig.refused("remove", "file-4")
    rig.settle()
    rig.beat(4, strays=3)
    assert "device 7 still has 3 fragments: wait until they are moved, or" in rig.refused("remove", "file-4")
    rig.heard.silence("file-4")
    assert "device 7 still has 3 fragments: start file-4 and wait" in rig.refused("remove", "file-4")
    rig.beat(4)
    rig.heard.silence("file-4")
    assert rig("remove", "file-4") == "removed: 7, 8\n"
    assert [one["node_id"] for one in rig.json("devices")["devices"]] == [f"file-{n}" for n in (1, 1, 2, 2, 3, 3)]


def test_drained_node_without_a_report_is_not_removed_while_chunks_are_unreadable(rig):
    rig.register(1, 2, 3, 4)
    rig("add", "--waiting")
    rig.settle()
    rig("drain", "file-4", "--force")
    rig.settle()
    del rig.heard.nodes["file-4"]
    rig.beat(1, RedundancyCounts(critical=1, unreadable=1))
    assert "may exist only on devices that are down" in rig.refused("remove", "file-4")
    rig.beat(1)
    assert rig("remove", "file-4") == "removed: 7, 8\n"


def test_a_lost_node_s_devices_go_out_at_once_and_are_forgotten_when_the_transition_has_ended(rig):
    rig.register(1, 2, 3, 4)
    rig("add", "--waiting")
    rig.settle()
    rig.heard.silence("file-2")
    reported = rig("remove", "file-2")
    assert reported.startswith("out: 3, 4\n")
    assert "after the transition" in reported
    assert {one["number"]: one["state"] for one in rig.json("devices")["devices"]}[3] == "out"
    rig.settle()
    assert rig("remove", "3", "4") == "removed: 3, 4\n"
    assert rig("remove", "5", "--lost").startswith("out: 5\n")


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["add"], "specify at least one device (by number) or node"),
        (["add", "--waiting", "node=7"], "There is no device or node 7."),
        (["add", "99"], "NoSuchEntity: There is no device or node 99."),
        (["drain", "file-9"], "There is no device or node file-9."),
        (["drain", "1"], "device 1 is waiting and cannot become draining"),
        (["profile", "STANDARD", "1+1"], "erasure coding needs 2 or more data fragments"),
        (["profile", "STANDARD", "three"], "invalid arguments"),
        (["scrub", "--pause", "--resume"], "cannot be combined"),
        (["scrub", "--days", "9" * 300], "the scrub period at most 3650 days"),
        (["repair", "--rate", "fast"], "must be a size, such as 4096, 64KiB"),
    ],
)
def test_invalid_change_is_rejected_in_one_line(rig, words, said):
    rig.register(1)
    reported = rig.refused(*words)
    assert said in reported
    assert reported.count("\n") == 1


def test_unknown_compression_error_lists_choices(capsys):
    with pytest.raises(SystemExit) as ended:
        main(["admin", "cluster", "profile", "STANDARD", "3", "--compression", "gzip"])
    assert ended.value.code == 2
    assert re.search(r"--compression: .*'gzip' .*\bzstd\b.*\bnone\b", capsys.readouterr().err)


def warnings_of(rig):
    """The rig's disks are 75 % full, so that none could be rebuilt."""
    return [one for one in rig.json("status")["warnings"] if "could not rebuild its data" not in one]


def test_change_that_reduces_redundancy_of_new_objects_warns(rig):
    rig.register(1, 2, 3, 4, 5, 6)
    assert rig("add", "--waiting").splitlines()[1:] == []
    rig.settle()
    assert warnings_of(rig) == []
    said = "new objects of STANDARD are stored as 3 copies instead of 4+2"
    assert rig("drain", "file-2", "--force").splitlines()[:2] == ["draining: 3, 4", f"note: {said}"]
    assert warnings_of(rig) == [f"{said}, with 5 hosts in service"]
    assert f"warning     {said}" in rig("status")
    rig.settle()
    assert rig("add", "file-2").splitlines()[1] == "note: new objects of STANDARD are stored as 4+2 instead of 3 copies"
    assert warnings_of(rig) == []


def test_profile_too_wide_for_remaining_hosts_causes_warning(rig):
    rig.register(1, 2, 3)
    rig("add", "--waiting")
    rig("profile", "STANDARD", "2+1")
    rig.settle()
    assert warnings_of(rig) == []
    reported = rig("drain", "file-3", "--force").splitlines()[1]
    assert reported == "note: new objects of STANDARD survive the loss of no host instead of 1"
    (warning,) = warnings_of(rig)
    assert warning == "STANDARD (2+1) does not survive the loss of one host: with 2 hosts it needs another profile"
    rig.settle()
    rig("profile", "STANDARD", "4+1")
    rig("remove", "file-2", "--lost")
    assert (
        "STANDARD (4+1) cannot accept writes: the write quorum is 5 devices, but only 2 are in service"
        in warnings_of(rig)
    )


def test_metrics_match_cluster_status(rig):
    rig.register(1, 2, 3)
    rig("add", "--waiting")
    rig.settle()
    rig.beat(2, RedundancyCounts(full=5, reduced=2, unswept=3), (HealingProgress("repair", 5, 40, 1_000, 1),))
    rig.heard.silence("file-3")
    found = {name: value for name, (_, value) in rig.status.gauges().items()}
    standard = ("storage_class", "STANDARD"), ("profile", "3 copies")
    assert found["zapfs_cluster_healed"] == 0
    assert found["zapfs_cluster_chunks"] == {
        (*standard, ("redundancy", level)): count
        for level, count in {"full": 15, "reduced": 2, "critical": 0, "lost": 0}.items()
    }
    assert found["zapfs_cluster_groups_to_compare"] == 3
    assert found["zapfs_cluster_nodes"] == {
        (("status", "up"),): 2,
        (("status", "down"),): 1,
        (("status", "unknown"),): 0,
    }
    assert found["zapfs_cluster_devices"][("state", "in"), ("status", "down")] == 2
    assert found["zapfs_cluster_host_losses_survived"] == {standard: 2}
    assert found["zapfs_cluster_healing_waiting"][("kind", "repair"),] == 40
    assert (found["zapfs_cluster_size_bytes"], found["zapfs_cluster_free_bytes"]) == (6 * TIB, 6 * TIB // 4)


def test_a_storage_class_is_defined_and_shown(rig):
    rig.register(1, 2, 3)
    rig("add", "--waiting")
    assert rig("profile", "STANDARD", "4+2", "--compression", "zstd", "--inline", "4KiB") == ("cluster profile: done\n")
    rig("profile", "REDUCED_REDUNDANCY", "2")
    rows = rig.json("profiles")["profiles"]
    assert [(one["redundancy"], one["in_force"], one["inline_bytes"]) for one in rows] == [
        ("3 copies", False, 16_384),
        ("4+2", True, 4_096),
        ("2 copies", True, 16_384),
    ]
    assert rig("profiles").splitlines()[2].split()[:5] == ["2", "STANDARD", "yes", "no", "4+2"]


def test_profile_that_stops_uploads_is_accepted_with_a_warning(rig):
    rig.register(1)
    rig("add", "--waiting")
    shortfall = "STANDARD (4+2) cannot accept writes: the write quorum is 5 devices, but only 2 are in service"
    assert f"note: {shortfall}" in rig("profile", "STANDARD", "4+2", "--dry-run")
    assert rig("profile", "STANDARD", "4+2") == "cluster profile: done\n"
    assert f"warning: {shortfall}. Next step: " in rig.warnings
    rig("profile", "STANDARD_IA", "2")
    assert not rig.warnings
    assert "cannot accept writes" not in rig("profile", "STANDARD", "2", "--dry-run")


def test_healing_is_throttled_paused_and_requested_keeping_omitted_options(rig):
    assert rig("repair", "--rate", "32MiB") == "repair: running, 32.0 MiB/s on each host\n"
    assert rig("repair", "--pause") == "repair: paused, 32.0 MiB/s on each host\n"
    assert rig("repair", "--resume", "--rate", "0") == "repair: running, limited by the settings of each host\n"
    rig("scrub", "--days", "7", "--now")
    settings = rig.writer.state().placement.heal_settings("scrub")
    assert (settings.days, settings.asked_ms) == (7, 4_000)


def test_running_work_reports_rate_and_eta(rig):
    rig.register(1, 2)
    rig.beat(1, work=(HealingProgress("repair", 5, 40, 1 << 30),))
    rig.beat(2, work=(HealingProgress("repair", 7, 0, 1 << 30, 1), HealingProgress("scrub", 1, 1)))
    repair, rebalance, scrub = rig.json("status")["work"]
    assert (repair["done"], repair["waiting"], repair["bytes_per_s"], repair["errors"]) == (12, 40, 2 << 30, 1)
    assert repair["eta_s"] == 40 * (4 * TIB * 3 // 4 // 4_000) // (2 << 30)
    assert (rebalance["eta_s"], scrub["eta_s"]) == (0, None)
    assert "2.0 GiB/s" in rig("status")


def test_transition_reports_eta_at_current_rate(rig):
    rig.register(1, 2, 3, 4)
    rig("add", "file-1", "file-2", "file-3")
    rig("add", "file-4")
    pending = sorted(rig.writer.state().placement.pending[3])
    assert rig.json("status")["transition"]["eta_s"] is None
    assert "ETA ?" in rig("status")
    quarter = len(pending) // 4
    assert rig.writer.submit(GroupsMoved("quarter", 2, 3, tuple(pending[:quarter]))) == Outcome()
    rig.clock[0] += 60_000
    reported = rig.json("status")["transition"]
    assert (reported["from_epoch"], reported["to_epoch"], reported["groups_pending"]) == (1, 2, len(pending) - quarter)
    assert reported["eta_s"] == (len(pending) - quarter) * 60 // quarter


def test_full_maps_are_returned_only_to_root(rig, monkeypatch):
    rig.register(1, 2, 3)
    rig("add", "--waiting")
    maps = rig.json("layout")["maps"]
    assert maps == {"3": [list(homes) for homes in rig.writer.state().placement.current.maps[3]]}
    assert rig("layout").splitlines()[3].split() == ["3", "0", ",".join(map(str, maps["3"][0])), "yes"]
    nodes = rig("nodes").splitlines()
    assert nodes[1].split() == ["file-1", "file", "yes", "3", "10.0.0.1:8081", "rack-1", "0", "1,2", "0.1.0", "-"]
    monkeypatch.setenv("ZAPFS_ROOT_SECRET_KEY", "another-secret-of-nobody")
    assert "SignatureDoesNotMatch" in rig.refused("layout")


def test_amounts_are_written_for_people():
    assert [format_size(one) for one in (None, 5, 2_048, 3 << 40)] == ["-", "5 B", "2.0 KiB", "3.0 TiB"]


def test_dry_run_reports_effect_and_changes_nothing(rig):
    rig.register(1, 2, 3)
    rig("add", "--waiting")
    rig.settle()
    before = rig.writer.state()
    reported = rig.json("drain", "file-3", "--dry-run", "--force")
    assert reported["draining"] == [5, 6]
    assert reported["effects"] == [
        "new objects of STANDARD are stored as 2 copies instead of 3 copies",
        "new objects of STANDARD survive the loss of 1 host instead of 2",
        "the data does not fit: device 1 of file-1 would be 112 % full",
    ]
    new, stored = reported["redundancy"]
    assert (new["kept_as"], new["kept_as_after"], new["hosts_may_fail_after"]) == ("3 copies", "2 copies", 1)
    assert (stored["kept_as_after"], stored["hosts_may_fail"], stored["hosts_may_fail_after"]) == ("3 copies", 2, 1)
    assert (reported["space"]["filled_percent"], reported["space"]["filled_percent_after"]) == (75, 112)
    assert reported["space"]["bytes_to_move"] == 2 * (TIB - TIB // 4)
    assert "3 copies -> 2 copies" in rig("drain", "file-3", "--dry-run", "--force")
    assert rig.writer.state() is before


def test_dry_run_rejects_same_requests_as_real_change(rig):
    rig.register(1, 2)
    rig("add", "--waiting")
    rig.settle()
    assert "drain it first" in rig.refused("remove", "1", "--dry-run")
    assert "at least one device must remain in service" in rig.refused("drain", "file-1", "file-2", "--dry-run")


def test_devices_that_may_have_the_last_pieces_stay_until_they_are_given_up(rig):
    rig.register(1, 2, 3)
    rig("add", "--waiting")
    rig.settle()
    rig.heard.silence("file-3")
    rig.beat(1, RedundancyCounts(full=10, lost=2))
    assert "2 chunks cannot be read and may exist only on devices that are down" in rig.refused("remove", "file-3")
    assert "note: some objects are unreadable" in rig("remove", "file-3", "--lost", "--dry-run")
    assert rig("remove", "file-3", "--lost").startswith("out: 5, 6\n")


def test_the_status_says_since_when_and_until_when_the_redundancy_is_reduced(rig):
    rig.register(1, 2, 3)
    rig("add", "--waiting")
    rig.settle()

    def reported() -> dict[str, object]:
        rig.status.observe()
        return rig.status.redundancy()

    full = reported()
    assert (full["level"], full["since_ms"], full["data_hosts_may_fail"]) == ("full", 0, 2)
    rig.clock[0] = 10_000
    rig.heard.silence("file-3")
    rig.beat(1, RedundancyCounts(full=60, reduced=40))
    reduced = reported()
    assert (reduced["level"], reduced["since_ms"], reduced["data_hosts_may_fail"]) == ("reduced", 10_000, 1)
    rig.beat(1, RedundancyCounts(full=60, reduced=30))
    assert (reported()["restored_percent"], reported()["done_ms"]) == (None, None), (
        "nothing is restored to a host that is down"
    )
    rig.beat(3)
    rig.beat(1, RedundancyCounts(full=60, reduced=40))
    reported()
    rig.clock[0] = 40_000
    rig.beat(1, RedundancyCounts(full=90, reduced=10))
    after = reported()
    assert (after["since_ms"], after["restored_percent"], after["done_ms"]) == (10_000, 75, 50_000)
    assert (
        after["profiles"][0] | {"level": "reduced", "kept_as": "3 copies", "since_ms": 10_000} == after["profiles"][0]
    )
    report = rig.heard.nodes["file-3"].report
    devices = tuple(replace(one, bytes_free=0) for one in report.devices)
    work = HealingProgress("repair", done=0, waiting=10, bytes_per_s=1 << 20, errors=70)
    rig.heard.send_heartbeat(replace(report, devices=devices, work=(work,)))
    assert rig.status.summary()["work"][0]["eta_s"] is None
    assert (reported()["restored_percent"], reported()["done_ms"]) == (None, None), "nothing is restored to a full disk"
    rig.beat(3)
    assert reported()["restored_percent"] is not None
    rig("repair", "--pause")
    assert reported()["done_ms"] is None
    rig.heard.silence("file-2")
    rig.heard.silence("file-3")
    assert reported()["level"] == "critical"
    rig.heard.silence("file-1")
    assert reported()["level"] == "lost"


@pytest.mark.parametrize(
    ("ledger", "expected"),
    [
        (RedundancyCounts(full=9), ("full", 2, True)),
        (RedundancyCounts(full=9, unswept=1), ("unknown", 0, False)),
        (RedundancyCounts(reduced=1), ("reduced", 1, True)),  # as release 0.2.0 reports it
        (RedundancyCounts(reduced=1, hosts_survived=2, disks_survived=2), ("reduced", 2, True)),  # only misplaced
        (RedundancyCounts(critical=1), ("critical", 0, True)),
        (RedundancyCounts(critical=1, unreadable=1), ("lost", 0, True)),
    ],
)
def test_hosts_that_may_fail_follow_the_fragments_that_exist(rig, ledger, expected):
    rig.register(1, 2, 3)
    rig("add", "--waiting")
    rig.settle()
    rig.beat(2, ledger)
    reported = rig.status.redundancy()
    assert (reported["level"], reported["data_hosts_may_fail"], reported["may_fail_known"]) == expected


@pytest.mark.parametrize(
    ("managers", "replicas", "hosts", "risk"),
    [
        (3, 2, 2, ""),
        (3, 1, 1, ""),
        (3, 0, 0, "the database has no synchronous replica"),
        (1, 2, 0, "there is only one"),
    ],
)
def test_hosts_that_may_fail_include_the_database_and_the_managers(rig, managers, replicas, hosts, risk):
    rig.register(1, 2, 3)
    rig("add", "--waiting")
    rig.settle()
    for number in range(managers):
        assert (
            rig.writer.submit(PutManagerAddress(f"m{number}", f"manager-{number}", f"10.0.1.{number}:8050"))
            == Outcome()
        )
    for name in ("gateway-1", "gateway-2"):
        rig.heard.send_heartbeat(NodeReport(name, "metadata", 1, database="db:3306/z", database_replicas=replicas))
    assert rig.json("status")["redundancy"]["hosts_may_fail"] == hosts
    assert rig.status.gauges()["zapfs_host_losses_survived"][1] == hosts
    assert (f"risk        {risk}" in rig("status")) == bool(risk)


def test_a_host_that_a_new_leader_never_hears_of_counts_as_down(rig):
    rig.register(1, 2, 3)
    rig("add", "--waiting")
    rig.settle()
    del rig.heard.nodes["file-3"]
    levels = []
    for passed_ms in (0, 9_000, 9_000):
        rig.clock[0] += passed_ms
        rig.status.observe()
        levels.append(rig.status.redundancy()["level"])
    assert levels == ["unknown", "unknown", "reduced"]


def test_hosts_that_a_new_leader_never_hears_of_are_not_expected_to_take_uploads(rig):
    rig.register(1, 2, 3)
    rig("add", "--waiting")
    rig.settle()
    rig.heard.nodes.clear()
    found = []
    for passed_ms in (0, 9_000, 9_000):
        rig.clock[0] += passed_ms
        rig.status.observe()
        found += [one.code for one in rig.status.conditions() if one.code.startswith("writes_")]
    assert found == ["writes_unconfirmed", "writes_unconfirmed", "writes_unavailable"]


@pytest.mark.parametrize(("formats", "epochs"), [(DEVICE_REPLACEMENT - 1, 2), (DEVICE_REPLACEMENT, 1)])
def test_failed_device_is_replaced_in_one_epoch_once_all_nodes_know_that_command(rig, formats, epochs):
    rig.writer.submit(RaiseFormats("formats", formats))
    rig.register(1, 2, 3)
    rig("add", "--waiting")
    rig.settle()
    rig.register(4)
    rig.heard.silence("file-1")
    before = rig.writer.state().placement.current.epoch
    reported = rig("replace-devices", "1", "--by", "7")
    assert "out: 1" in reported
    assert rig.writer.state().placement.current.epoch == before + epochs
    assert "with `remove-devices`" in reported
    rig.settle()
    assert "removed: 1" in rig("remove-devices", "1")


@pytest.mark.parametrize(("is_current", "status", "outcome"), [(True, "down", "out"), (False, "unknown", "draining")])
def test_a_device_that_its_host_no_longer_has_is_not_drained(rig, is_current, status, outcome):
    rig.register(1, 2, 3)
    rig("add", "--waiting")
    rig.settle()
    rig.register(4)
    report = rig.heard.nodes["file-1"].report
    rig.heard.send_heartbeat(replace(report, devices=report.devices[1:], epoch=report.epoch if is_current else 0))
    assert rig("devices").splitlines()[1].split()[:4] == ["1", "file-1", "in", status]
    assert f"{outcome}: 1" in rig("replace-devices", "1", "--by", "7")


@pytest.mark.parametrize("formats", [DEVICE_REPLACEMENT - 1, DEVICE_REPLACEMENT])
def test_a_device_is_replaced_in_one_transition(rig, formats):
    rig.writer.submit(RaiseFormats("formats", formats))
    rig.register(1, 2, 3)
    rig("add", "--waiting")
    rig.settle()
    rig.register(4)
    assert rig.json("replace-devices", "file-2", "--by", "7", "--by", "8", "--dry-run")["effects"] == []
    assert rig("replace-devices", "file-2", "--by", "7", "--by", "8").startswith("added: 7, 8\ndraining: 3, 4\n")
    assert {one.state for one in rig.writer.state().placement.devices.values()} == {"in", "draining"}
    rig.heard.silence("file-1")
    assert "out: 1" in rig("replace-devices", "1", "--by", "3"), "a device that is down is given up"
    assert "cannot replace itself" in rig.refused("replace-devices", "5", "--by", "5")
    assert "--by needs the number" in rig.refused("replace-devices", "5")


def lose_hosts(rig: Rig, profile: str, *down: int) -> None:
    rig.register(1, 2, 3, 4)
    rig("add", "--waiting")
    rig("profile", "STANDARD", profile)
    rig.settle()
    for node in down:
        rig.heard.silence(f"file-{node}")


def test_hosts_with_all_copies_of_a_group_are_given_up_only_with_lost(rig):
    lose_hosts(rig, "2", 2, 3)
    rig.register(5)
    before = rig.writer.state()
    for words in (["remove", "file-2", "file-3"], ["remove", "file-2"], ["replace-devices", "file-2", "--by", "9"]):
        assert "may be lost" in rig.refused(*words)
        assert "--lost" in rig.refused(*words, "--dry-run")
        assert "may be lost" in rig(*words, "--lost", "--dry-run")
        assert "may be lost" in rig.json(*words, "--lost", "--dry-run")["risk_of_loss"]
    assert rig.writer.state() is before
    assert "out: 3, 4" in rig("replace-devices", "file-2", "--by", "9", "--lost")


def test_host_is_not_removed_while_it_is_the_source_of_a_rebuild(rig):
    lose_hosts(rig, "2", 2)
    rig("remove", "file-2")
    rig.heard.silence("file-3")
    assert "may be lost" in rig.refused("remove", "file-3")


@pytest.mark.parametrize("down", [(2,), (2, 3)])
def test_hosts_that_were_marked_out_automatically_are_removed_only_within_the_redundancy(rig, down):
    lose_hosts(rig, "2", *down)
    numbers = tuple(2 * node - one for node in down for one in (0, 1))
    assert rig.writer.submit(SetDeviceState("silent", numbers, OUT, silent=True)) == Outcome()
    rig.settle()
    if len(down) == 1:
        assert "removed: 3, 4" in rig("remove", "file-2")
    else:
        assert "may be lost" in rig.refused("remove", "file-2")


def test_removal_beyond_the_write_quorum_waits_for_the_sweep(rig):
    lose_hosts(rig, "3", 2, 3)
    rig.beat(1, RedundancyCounts(full=10, unswept=1))
    refusal = rig.refused("remove", "file-2")
    assert "not known yet" in refusal
    assert "--lost" not in refusal
    rig.beat(1, RedundancyCounts(critical=10, unreadable=1))
    assert "cannot be read" in rig.refused("remove", "file-2")
    rig.beat(1, RedundancyCounts(critical=10))
    assert "out: 3, 4" in rig("remove", "file-2")


@pytest.mark.parametrize("level", ["reduced", "critical"])
def test_next_step_is_to_wait_while_data_only_moves_to_new_devices(rig, level):
    def remedy():
        for node in (1, 2, 3, 4):
            if rig.heard.nodes[f"file-{node}"].up:
                rig.beat(node, RedundancyCounts(**{level: 5}))
        (found,) = [one for one in rig.status.conditions() if one.code == f"redundancy_{level}"]
        return found.remedy

    rig.register(1, 2, 3)
    rig("add", "--waiting")
    rig.settle()
    rig.register(4)
    rig("add", "--waiting")
    assert remedy().startswith("wait, and do not stop")
    rig("repair", "--pause")
    assert remedy().startswith("run `zapfs admin cluster repair --resume`")
    rig("repair", "--resume")
    rig.heard.silence("file-1")
    assert remedy().startswith("start the host file-1")
    rig.beat(1)
    rig.settle()
    assert "until the repair has finished" in remedy()


def test_addition_without_more_usable_space_is_announced_before_it_is_made(rig, monkeypatch):
    for number in (1, 2, 3):
        rig.register(number)
    rig("add", "--waiting")
    assert not rig.warnings
    rig.writer.submit(RegisterNode("larger", "file-1", "10.0.0.1:8081", "a", {"e" * 32: TIB}, 1))
    seen = []
    monkeypatch.setattr(
        "app.cli.admin.client.print_error",
        lambda text: seen.append((text, rig.writer.state().placement.devices[7].state)),
    )
    assert "added: 7" in rig("add", "--waiting")
    ((text, state),) = seen
    assert (text.startswith("warning: this change adds no usable space: "), state) == (True, "waiting")
