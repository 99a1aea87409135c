"""A server or a cluster whose disks have sizes. The real code places, marks out, repairs and reports.

The largest chunk is declared to be as small as one fragment, so a disk is full if it has no room for that.
New blobs go to the groups in turn: a few hundred are then spread as evenly as millions are by chance. See
healing_world.py for the rest.
"""

import math
import sys
from collections import Counter
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from operator import itemgetter
from types import SimpleNamespace
from unittest.mock import patch

from app.core import limits
from app.core.cluster.commands import PutProfile, RaiseFormats, RegisterNode
from app.core.cluster.machines import VOTING, Machine, MachineReport, Roster
from app.core.cluster.state import FORMATS
from app.core.errors import StoreError
from app.core.health import codes
from app.core.health.verdict import judge
from app.core.limits import HEAL_WRITE_IN_PROGRESS_SECONDS
from app.core.metadata_copies import CURRENT, MetadataCopies, Standby
from app.core.placement.cluster_map import (
    GROUP_ID_RANGE,
    IN,
    STANDARD,
    DeviceReport,
    NodeRelease,
    NodeReport,
    blob_id_of,
)
from app.core.placement.local_disks import NODE_ID
from app.ports.storage import DEVICE_DOWN, DEVICE_UP, ChunkStoreStats, DeviceHealth, PreparedDisk
from app.services.cluster.admin import ClusterStatus
from app.services.cluster.changes import ClusterChanges
from app.services.cluster.control_plane import HeartbeatRegistry, SilentNodeMonitor
from app.services.cluster.disk_status import DiskStatus
from app.services.cluster.disks import DiskChanges, DiskWatch
from app.services.cluster.rehearsal import Rehearsal
from app.services.context import ClockAndIds, CommandSubmitter
from tests.model.healing_changes import ChangingWorld
from tests.model.healing_device import WorldDevice
from tests.model.healing_members import Member
from tests.model.space_count import DeletionCheck

SERVER, NODES, ROLES = "server", "zapfs node", "separate roles"
OUT_AFTER_S = 900
FRAGMENT_BYTES = 840  # a multiple of every number of data fragments
ADDRESS = "127.0.0.1:1"
OF_THE_DATABASE = (codes.DATABASE_UNKNOWN.code, codes.SINGLE_POINT_OF_FAILURE.code)  # the model has no gateways
TURNS = ("repair_queue", "compare", "repair", "rebalance")


@contextmanager
def small_chunks():
    """A SpaceWorld is used within this context."""
    with ExitStack() as stack:
        for name, module in list(sys.modules.items()):
            if name.startswith(("app.core.", "app.services.cluster.")) and hasattr(module, "CHUNK_BYTES_MAX"):
                stack.enter_context(patch.object(module, "CHUNK_BYTES_MAX", FRAGMENT_BYTES))
        yield


class SizedDevice(WorldDevice):
    """A disk with room for `size` fragments."""

    def __init__(self, world, number, size):
        super().__init__(number, world.before, lambda: world.now_s)
        self.size, self.bytes_total, self.received = size, size * FRAGMENT_BYTES, 0

    def put(self, name, data):
        super().put(name, data)
        self.received += 1

    @property
    def bytes_free(self):
        return max(0, self.bytes_total - sum(map(len, map(itemgetter(1), self.held_by_id.values()))))

    def stats(self):
        free = self.bytes_free
        return ChunkStoreStats(len(self.held_by_id), *[self.bytes_total - free] * 2, free, 1)


class SpaceWorld(ChangingWorld):
    """An installation. `hosts`: the size of each machine's disks, in fragments. `profile`: None for the default."""

    def __init__(self, seed, kind, hosts, profile=None, zones=1, groups=32):
        self.kind, self.zones, self.groups, self._plan = kind, zones, groups, (hosts, profile)
        self._uploads, self._reports, self.log = 0, {}, []
        self.unlisted = set()  # devices that their host no longer has, and omits from its reports
        self.commands_of_operator = CommandSubmitter(
            SimpleNamespace(state=lambda: self.state, submit=self.command),
            ClockAndIds(self.now_ms, self.fresh_id),
            SimpleNamespace(random=bytes),
        )
        self.disks = Directories(self)
        super().__init__(seed, kind == SERVER)
        self.calm, self.floors = True, DeletionCheck(self)
        self.start_manager()
        self.settle()

    def found_at_random(self):
        hosts, profile = self._plan
        self.registry = HeartbeatRegistry(self.now_ms, lambda: self.now_s, lambda: self.truth)
        self.command(RaiseFormats("", FORMATS))
        if profile:
            self.command(PutProfile("", profile))
        if self.is_server:
            self.members[NODE_ID] = Member(self, NODE_ID)
            self.server_changes().add([self.disks.mount(size, later=n) for n, size in enumerate(hosts[0])])
        else:
            self.set_state(IN, *[number for sizes in hosts for number in self.join(sizes)])
        # No fragment may exceed the CHUNK_BYTES_MAX of `small_chunks`, and the default profile depends on the zones.
        self.chunk_bytes = FRAGMENT_BYTES * self.truth.profile_for(STANDARD).needed

    def start_manager(self):
        """The process that marks devices out and computes the status; also as after an election."""
        cluster = self.commands_of_operator.cluster
        copies = MetadataCopies("/data", tuple(Standby(f"/{number}", CURRENT) for number in range(3)))
        self.status = ClusterStatus(cluster, self, self.now_ms, copies=(lambda: copies) if self.is_server else None)
        self.status.verdict = lambda: judge(self.conditions())
        if self.is_server:
            self.status.disk_paths = self.disks.known
            watch = DiskWatch(self.commands_of_operator, self.disks, lambda: self.now_s, OUT_AFTER_S, self.health)
            self._watch = lambda: watch.step() + self.server_changes().finish_removals(self.report(NODE_ID))
        else:
            monitor = SilentNodeMonitor(self.registry, lambda: self.truth, self.command, self.fresh_id, OUT_AFTER_S)
            monitor.step(True)
            self._watch = lambda: monitor.step(True)

    # machines and disks

    def join(self, sizes):
        """A new machine; returns the numbers of its disks, which wait."""
        node_id = f"node-{len(self.members) + 1}"
        self.members[node_id] = Member(self, node_id)
        if self.kind == NODES:
            number = len(self.members)
            machine = Machine(node_id, f"10.0.0.{number}", "", f"{number:064x}", number, file_host=node_id)
            machines = (*self.state.roster.machines, replace(machine, is_new=False, vote=VOTING * (number < 4)))
            roster = Roster(number, machines, is_spread=number > 2)
            reports = {one.name: MachineReport(one.number) for one in machines}
            self.state = replace(self.state, roster=roster, machine_reports=reports)
        return [self.attach(node_id, size) for size in sizes]

    def attach(self, node_id, size):
        """A new disk in a machine of a cluster; it waits."""
        number = self.truth.numbered + 1
        device = self.devices[number] = SizedDevice(self, number, size)
        disks, zone = {device.device_id: device.bytes_total}, f"zone-{int(node_id[5:]) % self.zones}"
        assert not self.command(RegisterNode("", node_id, ADDRESS, zone, disks, self.now_ms())).error
        return number

    def is_full(self, number):
        return self.devices[number].bytes_free < FRAGMENT_BYTES

    def counts(self, device):
        return device.number in self.truth.devices and super().counts(device)

    def is_silent(self, number):
        return number not in self.truth.devices or super().is_silent(number)

    def node_of(self, number):
        known = self.truth.devices.get(number)
        return self.members[known.node_id] if known else SimpleNamespace(up=False)

    def check_moved(self, command):
        """Any number of machines may be marked out here, so a group can be complete without its unreadable blobs."""

    def check_delete(self, device, fragment):
        if blob_id_of(fragment) in self.live and fragment in device.held_by_id:
            self.floors.check_deletion(device.number, fragment)

    # heartbeats, and what the operator is shown

    def report(self, node_id):
        return self._reports.get(node_id)

    def health(self):
        return {node.node_id: node for node in self.registry.health()}

    def beat(self):
        """Every machine that is up sends a heartbeat, and gets the reply."""
        self.hear()
        for node_id, member in self.members.items():
            if member.up:
                numbers = [n for n, one in self.truth.devices.items() if one.node_id == node_id]
                own = tuple(self._device_report(n) for n in numbers if n not in self.unlisted)
                ledger, work, epoch = member.healing.ledger(), member.healing.work(), self.truth.current.epoch
                found = tuple(member.healing.conditions("" if self.is_server else node_id))
                address = self.truth.nodes[node_id].address if node_id in self.truth.nodes else ADDRESS
                report = NodeReport(node_id, "file", self.now_ms(), epoch, address, own, ledger, work, conditions=found)
                self._reports[node_id] = report
                self.registry.record(report, NodeRelease("0.7.0", FORMATS))
        self.hear()

    def _device_report(self, number):
        device = self.devices[number]
        if number in self.offline | self.dead:
            return DeviceReport(number, DEVICE_DOWN, 0, 0, 0)
        return DeviceReport(number, DEVICE_UP, device.bytes_total, device.bytes_free, len(device.held_by_id))

    def conditions(self):
        if self.is_server:
            return [*DiskStatus(self.status, self.disks).conditions(), *self.report(NODE_ID).conditions]
        return [one for one in self.status.conditions() if one.code not in OF_THE_DATABASE]

    def cluster_changes(self):
        return ClusterChanges(self.commands_of_operator, self, wide=not self.is_server)

    def server_changes(self):
        return DiskChanges(self.commands_of_operator, self.disks, health=self.health)

    def rehearsal(self):
        return Rehearsal(self.commands_of_operator, self, wide=not self.is_server)

    # time

    def wait(self, seconds):
        """Time passes, but no node repairs. The groups that were due long before its end have been compared."""
        self.now_s += seconds
        self.beat()
        if seconds > HEAL_WRITE_IN_PROGRESS_SECONDS:
            self.compare_all()
            self.beat()
        self.log += self._watch()
        self.beat()
        self.status.observe()

    def work(self, seconds=20, turns=TURNS):
        """One turn of each kind of healing on every node; returns whether anything has changed."""
        before = self._progress()
        self.wait(seconds)
        self.heal(list(self.members.values()), turns)
        self.beat()
        return self._progress() != before

    def _progress(self):
        return self.state.version, [(one.received, len(one.held_by_id)) for one in self.devices.values()]

    def settle(self, *, is_patient=False):
        """Heal until nothing more happens for a minute, or with `is_patient` for longer than any pause of healing."""
        pauses = (20, 40, *[limits.HEAL_SWEEP_SECONDS // 2] * 3 * is_patient)
        for _ in range(60):
            if not any(map(self.work, pauses)):
                return
        raise AssertionError("background work does not end")

    # clients

    def upload(self, objects):
        """Upload this many objects of one chunk, or until one is refused; returns the ids of those that are stored."""
        chunks, stored = self.chunk_store(), []
        while len(stored) < objects:
            blob = self._in_next_group(self.made(self.truth.profile_for(STANDARD)))
            try:
                with patch.object(limits, "CHUNK_BYTES_MAX", self.chunk_bytes):
                    chunks.put(blob.name, memoryview(blob.chunk))
            except StoreError:
                break
            self.live[blob.name.blob_id] = blob
            stored.append(blob.name.blob_id)
        chunks.close()
        return stored

    def _in_next_group(self, blob):
        self._uploads += 1
        first = self._uploads % self.groups * GROUP_ID_RANGE // self.groups
        blob.name = replace(blob.name, blob_id=first.to_bytes(2, "big") + blob.name.blob_id[2:])
        return blob

    def uploadable(self, objects):
        """How many of this many objects are accepted. None of them stays."""
        before = {number: (dict(device.held_by_id), device.received) for number, device in self.devices.items()}
        reported = {member: list(member.suspects.blobs) for member in self.members.values()}
        uploads, stored = self._uploads, self.upload(objects)
        self._uploads = uploads
        for blob_id in stored:
            del self.live[blob_id]
        for number, device in self.devices.items():
            device.held_by_id, device.received = before[number]
        for member, blobs in reported.items():
            member.suspects.blobs = blobs
        return len(stored)

    def objects_in(self, size):
        """The number of objects in this many bytes."""
        return size / self.chunk_bytes

    def fill_to(self, percent):
        """Of the usable space. From 100, until an upload is refused."""
        wanted = self.objects_in(self.status.capacity()["bytes_usable"]) * percent // 100 - len(self.live)
        self.upload(math.inf if percent >= 100 else wanted)

    def received(self):
        return Counter({number: device.received for number, device in self.devices.items()})


class Directories:
    """app.ports.storage.DiskDirectories of the server."""

    def __init__(self, world):
        self._world, self._known, self._mounted = world, {}, {}

    def mount(self, size, path=None, later=0):
        """An empty disk, which is registered next or `later`; returns its path."""
        world = self._world
        number = world.truth.numbered + 1 + later
        world.devices[number] = SizedDevice(world, number, size)
        path = path or f"/disk{number}"
        self._mounted[path] = world.devices[number]
        return path

    def path_of(self, number):
        return next(path for path, device_id in self._known.items() if int(device_id, 16) == number)

    def known(self):
        return self._known

    def prepare(self, path, cluster_id):
        return PreparedDisk(self._mounted[path].device_id, self.size(path))

    def check_new(self, paths):
        """Every path is a disk of its own."""

    def sharing_warnings(self, paths):
        return []

    def identify(self, path):
        device_id = self._mounted[path].device_id
        return device_id if device_id in self._known.values() and self.health(device_id).status == DEVICE_UP else ""

    def size(self, path):
        return self._mounted[path].bytes_total

    def use(self, disks):
        self._known |= disks

    def forget(self, path):
        del self._known[path]

    def health(self, device_id):
        world = self._world
        return DeviceHealth(DEVICE_DOWN if int(device_id, 16) in world.offline | world.dead else DEVICE_UP)
