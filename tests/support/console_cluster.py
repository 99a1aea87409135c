"""A cluster of any size behind the console's pages, without its processes.

Control state and heartbeats are real values, and the endpoints are those of a manager.
"""

import itertools
import os
import time
from collections.abc import Mapping
from pathlib import Path

from flask import Flask

from app.adapters.cluster.local import StateFileWriter
from app.api.admin.app import AdminApi, AdminAuthenticator, admin_application
from app.api.admin.cluster import cluster_endpoints, manager_endpoints
from app.api.admin.machines import machine_endpoints
from app.api.admin.probes import Probes
from app.api.admin.site import site_endpoints
from app.api.console.context import ConsoleParts, SessionKey
from app.api.console.site import Authenticators, add_console
from app.core.cluster import AccessKey, Account, Outcome, PutRoot
from app.core.cluster.commands import FoundCluster, GroupsMoved, PutManagerAddress, RegisterNode
from app.core.cluster.site_status import SiteStatus
from app.core.placement.cluster_map import (
    IN,
    DeviceReport,
    HealingProgress,
    NodeHealth,
    NodeRelease,
    NodeReport,
    RedundancyCounts,
)
from app.core.placement.database_report import DatabaseReport
from app.operations.node import credentials
from app.ports.cluster import ManagerNode, QuorumStatus
from app.ports.nodes import ConsoleNodes
from app.services.auth.authentication import Credential, CredentialStore
from app.services.auth.viewers import ViewerSeal
from app.services.cluster.admin import ClusterStatus
from app.services.cluster.changes import ClusterChanges, DeviceSelection
from app.services.cluster.control_plane import ManagerMembership
from app.services.cluster.machines.status import MachineStatus
from app.services.cluster.machines.view import MachinesView
from app.services.cluster.rehearsal import Rehearsal
from app.services.context import ClockAndIds

ACCESS, SECRET = "AKROOTROOTROOTROOT", "a-secret-of-the-operator"
TIB = 1 << 40
RELEASE = NodeRelease("0.2.0", 1)


def now_ms() -> int:
    return int(time.time() * 1000)


class SignedIn(CredentialStore):
    """Takes every session for root's."""

    def lookup(self, access_key: str, token: str = "") -> Credential | None:
        return super().lookup(access_key)


class ConsoleCluster:
    """A simulated cluster with a console.

    `flask`: the console, where root is signed in. Every host has `disks` disks. `second_site`: the status
    that the API reports.
    """

    def __init__(self, directory: Path, hosts: int, disks: int, zones: int = 1) -> None:
        self.writer = StateFileWriter(directory, create=True)
        self.nodes: dict[str, NodeHealth] = {}
        self.second_site = SiteStatus()
        self.manager_ids = ["manager-1", "manager-2", "manager-10"]
        root = Account("000000000001", "a" * 64, "root", "", 1, (AccessKey(ACCESS, b"sealed"),), root=True)
        for command in (PutRoot("root", root), FoundCluster("found", "c" * 32, 64)):
            assert self.writer.submit(command) == Outcome()
        for name in self.manager_ids:
            assert self.writer.submit(PutManagerAddress(name, name, f"{name}:8050")) == Outcome()
        numbers = itertools.count()
        sources = ClockAndIds(now_ms, lambda: next(numbers).to_bytes(16, "big"))
        submitter = credentials.command_submitter(self.writer, sources)
        self.changes = ClusterChanges(submitter, self)
        self.status = ClusterStatus(self.writer, self, now_ms, lambda: dict.fromkeys(self.manager_ids, RELEASE))
        for number in range(1, hosts + 1):
            name = f"file-{number}"
            devices = {os.urandom(16).hex(): 16 * TIB for _ in range(disks)}
            zone = f"rack-{number % zones + 1}"
            self.writer.submit(RegisterNode(name, name, f"10.0.1.{number}:8081", zone, devices, 1))
            self.beat(name)
        self.flask = self._console(submitter, sources)

    def add_all(self) -> None:
        """Take all devices into use, and complete the transition."""
        self.changes.add(DeviceSelection(waiting=True))
        self.settle()

    def settle(self) -> None:
        while (placement := self.writer.state().placement).pending:
            width, groups = next(iter(placement.pending.items()))
            self.writer.submit(GroupsMoved(os.urandom(8).hex(), placement.current.epoch, width, tuple(groups)))
        for name in placement.nodes:
            self.beat(name)

    # --- heartbeats

    def health(self) -> Mapping[str, NodeHealth]:
        return self.nodes

    def send_heartbeat(self, report: NodeReport) -> None:
        self.nodes[report.node_id] = NodeHealth(report.node_id, True, now_ms(), report, RELEASE)

    def beat(self, name: str, ledger: RedundancyCounts | None = None, down: tuple[int, ...] = ()) -> None:
        """A heartbeat of a host. `down`: numbers of disks that do not work."""
        placement = self.writer.state().placement
        devices = tuple(
            DeviceReport(
                n,
                "down" if n in down else "up",
                16 * TIB,
                (30 + n * 7 % 60) * 16 * TIB // 100,
                90_000 if device.state == IN else 0,
            )
            for n, device in placement.devices.items()
            if device.node_id == name
        )
        reported = {str(number): ledger or RedundancyCounts(full=41_000) for number in placement.profiles}
        waiting = 0 if ledger is None else ledger.reduced
        work = (HealingProgress("repair", 9, waiting, 50 << 20), HealingProgress("scrub", 5, 8, 8 << 20))
        self.send_heartbeat(NodeReport(name, "file", 1, placement.current.epoch, "", devices, reported, work))

    def gateway(self, replicas: int, unready: str = "", observed: DatabaseReport | None = None) -> None:
        """A heartbeat of the only gateway."""
        reported = {
            "unready": unready,
            "database": "db:3306/zapfs",
            "database_replicas": replicas,
            "database_report": observed,
        }
        self.send_heartbeat(NodeReport("gateway-1", "metadata", 1, address="10.0.2.1:8082", **reported))

    def silence(self, name: str) -> None:
        self.nodes[name] = NodeHealth(name, False, now_ms() - 60_000, self.nodes[name].report, RELEASE)

    # --- managers

    def manager_releases(self) -> dict[str, NodeRelease]:
        return dict.fromkeys(self.manager_ids, RELEASE)

    def managers(self) -> QuorumStatus:
        nodes = tuple(ManagerNode(name, f"{name}:8050", f"{name}:8051") for name in self.manager_ids)
        return QuorumStatus(self.manager_ids[0], self.manager_ids[0], 1, 1, 0, nodes, "c" * 32)

    def remove_manager(self, node_id: str) -> QuorumStatus:
        self.manager_ids.remove(node_id)
        return self.managers()

    # --- the console

    def _machines_view(self) -> MachinesView:
        return MachinesView(self.writer.state(), self.nodes, self.manager_releases())

    def _console(self, submitter, sources: ClockAndIds) -> Flask:
        store = SignedIn(self.writer, lambda key, sealed: SECRET)
        machines = MachineStatus(self._machines_view, self.status, now_ms)
        self.status.machines = machines.summary
        endpoints = [
            *cluster_endpoints(self.status, self.changes, Rehearsal(submitter, self)),
            *manager_endpoints(ManagerMembership(self)),
            *machine_endpoints(machines, None),
            *site_endpoints(None, lambda: self.second_site),
        ]
        gate = AdminAuthenticator(self.writer, store, sources)
        flask = admin_application(gate, AdminApi(Probes(str, lambda: (b"", "")), endpoints), _raise)
        caller = store.lookup(ACCESS).caller

        class Cookies:
            def read(self, value: str) -> SessionKey:
                return SessionKey(ACCESS, SECRET, "session", "csrf")

        parts = ConsoleParts(
            admin=flask.wsgi_app,
            may=lambda *_: True,
            http=None,
            nodes=ConsoleNodes(lambda: None),
            s3_client=None,
            secret_of=lambda _: SECRET,
            s3_url=str,
            viewers=ViewerSeal(bytes, bytes, now_ms),
            now_ms=now_ms,
            region="us-east-1",
            cluster=True,
        )
        add_console(flask, parts, Authenticators(Cookies(), lambda *_: caller, None), _raise)
        return flask


def _raise(error: BaseException) -> None:
    raise error
