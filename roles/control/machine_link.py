"""Connects `zapfs node` to the managers through the process of a role, so that the node needs no connection itself."""

from dataclasses import replace

from app.adapters.cluster.client import RemoteCluster
from app.config.settings import Settings
from app.core.cluster import ClusterState
from app.core.cluster.commands import PutMachineReport, PutRoster
from app.core.cluster.database_clients import requires_certificate
from app.core.cluster.machines import NO_ROSTER
from app.core.cluster.state import MACHINES
from app.operations.clock import new_id
from app.operations.node.node_directory import NodeDirectory, write_received_roster
from app.runtime.durable_files import write_shared
from app.runtime.presence import exists


class MachineLink:
    """Passes the roster to the node, and the node's report and new addresses to the managers."""

    def __init__(self, settings: Settings, cluster: RemoteCluster) -> None:
        assert settings.node_dir is not None
        self._settings = settings
        self._cluster = cluster
        self._directory = NodeDirectory(settings.node_dir)
        self._public_key = self._directory.read_record().public_key
        self._passed = NO_ROSTER

    def step(self) -> None:
        """A refused command is repeated by the next step. Raises StoreError, OSError."""
        state = self._cluster.state()
        is_founded = state.cluster_id and state.kms_keys and state.all_nodes_read(MACHINES)
        if self._settings.bootstrap and is_founded and not state.roster.revision:
            self._cluster.submit(PutRoster(new_id().hex(), self._directory.read_roster()))
            state = self._cluster.state()
        if (moved := state.roster.moved(self._directory.read_moves())) != state.roster:
            self._cluster.submit(PutRoster(new_id().hex(), replace(moved, revision=moved.revision + 1)))
            state = self._cluster.state()
        if state.roster.revision != self._passed.revision:
            write_received_roster(self._settings.data_dir, state.roster)
            self._passed = state.roster
        machine = state.roster.with_key(self._public_key)
        report = self._directory.read_report()
        if machine and state.machine_reports.get(machine.name) != report:
            self._cluster.submit(PutMachineReport(new_id().hex(), machine.name, report))
        if machine and machine.is_full and self._cluster.is_current():  # a saved state may predate an upgrade
            self._pass_requirement(state)

    def _pass_requirement(self, state: ClusterState) -> None:
        """To the database member, which may have to start without the managers."""
        path = self._directory.certificate_required_file
        is_required = requires_certificate(state.roster, state.machine_reports)
        if is_required is None or is_required == exists(path):
            return
        if is_required:
            write_shared(path, b"")
        else:
            path.unlink(missing_ok=True)
