"""A server, or machines with several disks, whose layout an operator and outages change while data is still moving.

Uploads and rewrites run the real chunk store. See healing_world.py for the rest.
"""

import math
from dataclasses import replace
from types import SimpleNamespace

from app.adapters.storage.codecs import Zstd, codec_for
from app.core.cluster.commands import PutProfile, RaiseFormats, ReplaceDevices, SetDeviceState
from app.core.cluster.state import FORMATS
from app.core.errors import StoreError
from app.core.limits import CHUNK_BYTES_MAX
from app.core.placement.cluster_map import (
    DRAINING,
    IN,
    OUT,
    STANDARD,
    DeviceReport,
    NodeHealth,
    NodeReport,
    blob_id_of,
    erasure_coded_profile,
    replicated_profile,
)
from app.core.placement.local_disks import NODE_ID, profile_for_disks
from app.ports.storage import DEVICE_DOWN, DEVICE_UP
from app.services.cluster.admin import ClusterStatus
from app.services.healing.redundancy import is_write_in_progress
from app.services.placement.fragments import PlacementDeps
from app.services.placement.store import ClusterChunkStore
from tests.model.healing_margins import check_at_least, failures_survived, survived_at_home, weaker
from tests.model.healing_members import Inline
from tests.model.healing_world import World

OTHER = "OTHER"  # a second storage class
PROFILES = ((1, 1), (1, 2), (2, 1), (2, 2), (3, 2), (4, 2), (5, 4))  # data and parity; with one, copies


class ChangingWorld(World):
    """The disks in `offline` do not respond, but have their data. `room`: the most fragments that a disk can hold."""

    groups = 16

    def __init__(self, seed, is_server):
        self.is_server = is_server
        self.offline = set()
        self.room = {}
        self._counted = set()
        super().__init__(seed, calm=False)

    def found_at_random(self):
        self.command(RaiseFormats("", FORMATS))
        self.zones = 1 if self.is_server else self.random.choice((1, 1, 2, 3, 8))
        if self.is_server:
            disks = self.random.randint(2, 12)
            self.command(PutProfile("", profile_for_disks(disks)))
            self.set_state(IN, *[self.add_device(NODE_ID) for _ in range(disks)])
        else:
            self.set_state(IN, *[number for _ in range(self.random.randint(3, 8)) for number in self._new_machine()])
            if self.random.random() < 0.6:
                self.define_profile(STANDARD)
        self.define_profile(OTHER)

    def _new_machine(self):
        node_id = f"node-{len(self.members) + 1}"
        return [self.add_device(node_id) for _ in range(self.random.choice((1, 2, 2, 3, 4)))]

    def zone(self, node_id, number):
        return f"zone-{sum(node_id.encode()) % self.zones}"

    def report(self, node_id):
        numbers = [number for number, device in self.truth.devices.items() if device.node_id == node_id]
        devices = tuple(
            DeviceReport(
                number,
                DEVICE_DOWN if number in self.offline | self.dead else DEVICE_UP,
                1 << 40,
                0 if self.is_full(number) else CHUNK_BYTES_MAX,
                1 + len(self.devices[number].held_by_id),
            )
            for number in numbers
        )
        return NodeReport(node_id, "file", self.now_ms(), self.truth.current.epoch, devices=devices)

    def is_full(self, number):
        return len(self.devices[number].held_by_id) >= self.room.get(number, math.inf)

    def is_silent(self, number):
        return number in self.offline or super().is_silent(number)

    def answers(self, number):
        return number not in self.offline and super().answers(number)

    def inside(self, node_id=None):
        return [n for n, one in self.truth.devices.items() if one.state == IN and node_id in (None, one.node_id)]

    # what clients do

    def chunk_store(self):
        """That of a gateway on a machine that is up."""
        gateway = self.random.choice([member for member in self.members.values() if member.up])
        return ClusterChunkStore(
            PlacementDeps(
                lambda: self.truth,
                lambda number: self.reach(gateway, number),
                codec_for,
                Zstd(),
                _Reporter(self),
                Inline(),
                lambda: 0.0,
                is_node_up=self.answers,
                devices_up=(lambda: sum(map(self.answers, self.inside()))) if self.is_server else None,
                hedge_s_min=math.inf,
            )
        )

    def write(self):
        """An upload may be weaker than its layout because devices are down, but never because they are full."""
        blob, chunks = self.made(self.truth.profile_for(self.random.choice((STANDARD, OTHER)))), self.chunk_store()
        blob_id, homes = blob.name.blob_id, self.truth.homes(blob.name.blob_id)
        try:
            with self.undisturbed():
                chunks.put(blob.name, memoryview(blob.chunk))
                chunks.close()
        except StoreError:
            self.gone[blob_id] = blob
            return
        self.live[blob_id] = blob
        if all(map(self.answers, homes)) and len({self.node_of(number) for number in self.inside()}) > 2:
            machines, _, _ = survived_at_home(self.truth, blob.profile, homes)
            zones = min(self.promised(self.truth, blob.profile)[2], 1)
            check_at_least(self.survived(blob), (min(machines, 1), 0, zones), f"an upload of {blob.profile.text}")

    def collect_orphans(self):
        """Including the blobs of rewrites that failed."""
        for device in (device for number, device in self.devices.items() if self.answers(number)):
            device.held_by_id = {one: held for one, held in device.held_by_id.items() if blob_id_of(one) in self.live}

    def survived(self, blob):
        return failures_survived(self.truth, blob.profile, self.floors.places().get(blob.name.blob_id, ()))

    @staticmethod
    def promised(placement, profile):
        """What every blob of a profile survives at its homes."""
        return weaker(*(survived_at_home(placement, profile, homes) for homes in placement.current.maps[profile.width]))

    # what the status says

    def compare_all(self):
        """From now on, the status must be right about the blobs that are old enough to be counted."""
        self.hear()
        with self.undisturbed():
            for member in self.members.values():
                while member.up and member.healing.compare_turn():
                    pass
        self._counted = {blob_id for blob_id in self.live if not is_write_in_progress(blob_id, self.now_ms() - 60_000)}

    def check_status(self):
        self.hear()
        health = {
            node_id: NodeHealth(node_id, member.up, 0, replace(self.report(node_id), ledger=member.healing.ledger()))
            for node_id, member in self.members.items()
        }
        status = ClusterStatus(SimpleNamespace(state=lambda: self.state), SimpleNamespace(health=lambda: health), int)
        shown, zones = status.redundancy(), status.zones()["may_fail"]["data_reads"]
        places = self.floors.places()
        for blob_id in self._counted & self.live.keys():
            responding = [place for place in places[blob_id] if self.answers(place[1])]
            found = failures_survived(self.truth, self.live[blob_id].profile, responding)
            claimed = shown["data_hosts_may_fail"], shown["devices_may_fail"], zones or 0
            check_at_least(found, claimed, "contrary to the status, a blob")

    # what an operator does

    def define_profile(self, storage_class=None):
        fitting = [(data, parity) for data, parity in PROFILES if data + parity <= len(self.inside())]
        data, parity = self.random.choice(fitting or PROFILES[:1])
        name = storage_class or self.random.choice((STANDARD, OTHER))
        coded = erasure_coded_profile(0, name, data, parity)
        self.command(PutProfile("", coded if data > 1 else replicated_profile(0, name, 1 + parity)))

    def add(self):
        """A machine, a disk, or a disk in each machine."""
        hosts = sorted({self.truth.devices[number].node_id for number in self.inside()})
        if len(self.devices) >= (14 if self.is_server else 32):
            return
        if not self.is_server and len(hosts) < 8 and self.random.random() < 0.3:
            self.set_state(IN, *self._new_machine())
        else:
            self.set_state(IN, *map(self.add_device, self.random.choice((hosts, [self.random.choice(hosts)]))))

    def _some_disks(self):
        """One that is in, or all of a machine; nothing if too few would remain."""
        number = self.random.choice(self.inside())
        is_machine = not self.is_server and self.random.random() < 0.5
        chosen = self.inside(self.truth.devices[number].node_id) if is_machine else [number]
        return chosen if any(self.answers(other) for other in self.inside() if other not in chosen) else []

    def _may_fail(self, numbers):
        return bool(numbers) and self.may_lose([*numbers, *(n for n in self.devices if not self.answers(n))])

    def _destroy(self, numbers):
        for number in numbers:
            self.devices[number].held_by_id.clear()
            self.dead.add(number)

    def drain(self):
        if numbers := self._some_disks():
            self.set_state(DRAINING, *numbers)

    def remove(self):
        if self._may_fail(numbers := self._some_disks()):
            self._destroy(numbers)
            self.set_state(OUT, *numbers)

    def replace(self):
        """A disk that has failed, or one that still works."""
        old = self.random.choice(self.inside())
        new = (self.add_device(self.truth.devices[old].node_id),)
        has_failed = self.random.random() < 0.5 and self._may_fail([old])
        self._destroy([old] * has_failed)
        assert not self.command(ReplaceDevices("", new, *(((), (old,)) if has_failed else ((old,), ())))).error

    def cancel(self):
        added, draining = (tuple(n for n, one in self.truth.devices.items() if one.undo == to) for to in (IN, DRAINING))
        if added or set(self.inside()) > set(draining) > set():
            assert not self.command(ReplaceDevices("", added, draining, ())).error

    # what fails

    def interrupt(self):
        """A disk or a machine stops responding."""
        numbers = self._some_disks()
        member = self.node_of(numbers[0]) if numbers else None
        if len(numbers) > 1 and self._may_fail([n for n in self.devices if self.node_of(n) is member]):
            member.up = False
            member.start()
        elif self._may_fail(numbers[:1]):
            self.offline.add(numbers[0])

    def mark_out(self):
        """As after `node_out_after_s`, whether or not that gains anything."""
        silent = [number for number in self.inside() if not self.answers(number)]
        if len(silent) < len(self.inside()) and self._may_fail(silent):
            assert not self.command(SetDeviceState("", tuple(silent), OUT, silent=True)).error

    def come_back(self):
        self.offline.clear()
        for member in self.members.values():
            member.up = True
        if silent := [number for number, device in self.truth.devices.items() if device.silent]:
            self.set_state(IN, *silent)

    def fill(self):
        """Some disks have little or no room from now on, and the others have enough."""
        numbers = {*self._some_disks(), *self._some_disks()} if self.random.random() < 0.7 else ()
        self.room = {n: len(self.devices[n].held_by_id) + self.random.choice((0, 0, 2)) for n in sorted(numbers)}


class _Reporter:
    """app.ports.storage.RepairQueue: the first machine of a group that is up gets the report."""

    def __init__(self, world):
        self._world = world

    def report(self, blob_ids, why):
        world = self._world
        for blob_id in blob_ids:
            members = [member for member in map(world.node_of, world.truth.homes(blob_id)) if member.up]
            for member in members if why == "discarded" else members[:1]:
                (member.suspects.discarded if why == "discarded" else member.suspects.blobs).append(blob_id)
