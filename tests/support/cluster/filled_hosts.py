"""Hosts whose devices report the fill that their places give them, with a leader that marks hosts out."""

import os
from collections import Counter
from types import SimpleNamespace

from app.core.cluster.commands import PutProfile, RegisterNode
from app.core.placement.cluster_map import OUT, DeviceReport, NodeReport, RedundancyCounts
from app.services.cluster.admin import ClusterStatus
from app.services.cluster.control_plane import HeartbeatRegistry, SilentNodeMonitor
from tests.support.cluster.zones import ZonedState

OUT_AFTER_S = 60
TB = 1 << 40


class FilledHosts(ZonedState):
    """A host is given by the sizes of its disks, in TB. `used`: bytes by device. `counts`, `work`: of each host."""

    def __init__(self, *hosts, profile=None, percent=0, groups=128):
        super().__init__(groups=groups)
        if profile:
            self.apply(PutProfile, profile)
        for sizes in hosts:
            self.register_disks(f"a{len(self.placement.nodes) + 1}", *sizes)
        self.add("").fill(percent)
        self.counts, self.work, self.now_s = RedundancyCounts(full=1), (), 0.0
        self.elect()

    def register_disks(self, host, *sizes):
        disks = {f"{self.placement.numbered + at:032x}": int(size * TB) for at, size in enumerate(sizes)}
        self.apply(RegisterNode, host, f"{host}:8081", "default", disks, 1)

    def fill(self, percent):
        """Of the usable space."""
        places = Counter(number for homes in self.placement.current.maps[self.standard.width] for number in homes)
        per_place = min(self.placement.devices[number].capacity_bytes / count for number, count in places.items())
        self.used = {number: int(count * per_place * percent / 100) for number, count in places.items()}

    def elect(self):
        """The new leader has no heartbeats."""
        self.heartbeats = HeartbeatRegistry(lambda: int(self.now_s * 1000), lambda: self.now_s)
        self.monitor = SilentNodeMonitor(
            self.heartbeats, lambda: self.placement, self.submit, lambda: os.urandom(16), OUT_AFTER_S
        )
        self.monitor.step(leads=True)
        health = SimpleNamespace(health=lambda: {one.node_id: one for one in self.heartbeats.health()})
        self.status = ClusterStatus(self, health, lambda: int(self.now_s * 1000))

    def beat(self, *down):
        for host in self.placement.nodes.keys() - down:
            sizes = {number: self.placement.devices[number].capacity_bytes for number in self.numbers_of(host)}
            devices = tuple(DeviceReport(n, "up", size, size - self.used.get(n, 0), 1) for n, size in sizes.items())
            ledger, epoch = {str(self.standard.number): self.counts}, self.placement.current.epoch
            self.heartbeats.record(NodeReport(host, "file", 0, epoch, "", devices, ledger, self.work))
        self.status.observe()

    def outage(self, *down):
        """Returns the leader's log."""
        lines = []
        for _ in range(3):
            self.now_s += OUT_AFTER_S
            self.beat(*down)
            lines += self.monitor.step(leads=True)
        return lines

    def marked_out(self):
        return {device.node_id for device in self.placement.devices.values() if device.state == OUT}

    def conditions(self, code, *down):
        self.beat(*down)
        return [one for one in self.status.conditions() if one.code == code]
