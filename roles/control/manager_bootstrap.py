"""Bootstraps a new cluster, or joins a manager to an existing one.

Every step can be repeated after a crash; a marker file beside the log says that the manager is still joining.
"""

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from time import monotonic, sleep
from typing import Final

from app.adapters import node_tls
from app.adapters.cluster import state_file
from app.adapters.cluster.client import Channels, ClientIdentity, ManagerAccess, ManagerClient
from app.adapters.cluster.listed_managers import ask_managers, distinct
from app.adapters.cluster.local import StateFileFollower
from app.adapters.kms.local import Sealer
from app.adapters.raft import RaftConfig, StartMode
from app.adapters.raft.log import LOG_NAME
from app.config.settings import Settings
from app.core.cluster import ClusterState, Command, Outcome
from app.core.cluster.commands import FoundCluster, RaiseFormats
from app.core.cluster.machines import RAFT_PORT
from app.core.cluster.state import FORMATS, ZONES
from app.core.errors import Corrupt, Missing, Unavailable
from app.core.limits import CONTROL_TRY_SECONDS_MAX
from app.core.placement.cluster_map import DEFAULT_GROUP_COUNT
from app.operations.clock import CLOCK_AND_IDS, new_id
from app.operations.node import credentials
from app.operations.node.data_dir import CannotStart, DataDir, InvalidSetting
from app.operations.node.node_directory import NodeDirectory
from app.ports.cluster import Cluster
from app.proto import control
from app.proto import control_pb2 as pb
from app.runtime.durable_files import delete_durably, make_directory, write_durably
from app.runtime.presence import exists
from app.services.cluster.control_plane import ControlPlane, ManagerMember
from app.services.cluster.manager_succession import predecessors
from app.services.kms import KmsKeys
from roles.control import control_plane
from roles.control.root_keys import RootKeys
from roles.node.inherited_config import InheritedConfig

_CHECK_SECONDS: Final = 0.02
_JOINING: Final = "joining"
"""Suffix of the marker file: this manager asked to join and has no confirmation yet."""


def own_member(settings: Settings) -> ManagerMember:
    """The addresses of this manager: its binds, or `advertise` and the same host with Raft's port. Raises
    InvalidSetting."""
    if not settings.node_id:
        raise InvalidSetting("node_id is required: set it to the permanent name of this manager in the cluster")
    if not settings.cluster_secret:
        raise InvalidSetting(
            "cluster_secret is required: set it to 32 bytes in base64, the same on every node of the cluster"
        )
    if settings.bootstrap and settings.join_manager:
        raise InvalidSetting(
            "bootstrap and join_manager: set only one of them; a manager either bootstraps a cluster or joins one"
        )
    if not settings.advertise:
        return ManagerMember(settings.node_id, str(settings.grpc_bind), str(settings.raft_bind))
    host = settings.advertise.rpartition(":")[0]
    return ManagerMember(settings.node_id, settings.advertise, f"{host}:{settings.raft_bind.port}")


def raft_config(settings: Settings, member: ManagerMember) -> RaftConfig:
    """How to open the log. When this manager joins, a running one is asked for the others. Raises CannotStart."""
    if not exists(settings.raft_dir / LOG_NAME):
        _check_listed_managers(settings)
    make_directory(settings.raft_dir, 0o700, parents=True)
    start = StartMode.RESUME
    peers: Mapping[str, str] = {}
    if settings.bootstrap:
        start, peers = StartMode.BOOTSTRAP, {member.node_id: member.raft_address}
    elif settings.join_manager and (exists(_joining_marker(settings)) or not any(settings.raft_dir.iterdir())):
        start, peers = StartMode.JOIN, _raft_addresses(settings)
        write_durably(_joining_marker(settings), b"")
    return RaftConfig(
        node_id=member.node_id,
        bind=str(settings.raft_bind),
        directory=settings.raft_dir,
        secret=settings.cluster_secret,
        secondary_secret=settings.cluster_secret_secondary,
        peers=peers,
        advertise=member.raft_address,
        start=start,
        election_ms=settings.raft_election_ms,
        locate=partial(_address_in_roster, settings.node_dir),
    )


def _address_in_roster(node_dir: Path | None, node_id: str) -> str | None:
    """After a move of most machines, the log can get their addresses only once they have reached each other. Raises
    OSError and ValueError."""
    try:
        machines = NodeDirectory(node_dir).read_roster().machines if node_dir else ()
    except Corrupt as error:
        raise ValueError(str(error)) from error
    return next((machine.at(RAFT_PORT) for machine in machines if machine.manager == node_id), None)


def _check_listed_managers(settings: Settings) -> None:
    """For a manager without a log. One that does not respond is no obstacle: at a first start, none does. Raises
    InvalidSetting."""
    addresses = [settings.join_manager, *settings.managers]
    if settings.bootstrap:
        addresses += _remembered_managers(settings)
    elif len(distinct(addresses)) < 2:
        return
    access = ManagerAccess(addresses, settings.node_id, settings.cluster_secret, "", settings.cluster_secret_secondary)
    found = ask_managers(access)
    if settings.bootstrap and found.by_address:
        raise InvalidSetting(
            f"bootstrap: a cluster exists already: {found}. To join it, remove bootstrap, set join_manager to "
            f"{next(iter(found.by_address))}, and choose a new node_id. To replace it by a restore, stop its managers "
            "first"
        )
    if found.disagree:
        raise InvalidSetting(
            f"the listed managers belong to different clusters: {found}. Stop the manager that was bootstrapped by "
            "mistake, or correct the settings join_manager and managers"
        )


def _remembered_managers(settings: Settings) -> list[str]:
    """The data directory may have survived the disk of the log."""
    try:
        return list(StateFileFollower(DataDir(settings.data_dir).cluster).state().managers.values())
    except (Missing, Corrupt):
        return []
    except Unavailable as error:
        raise CannotStart(f"bootstrap: {error}") from error


def _raft_addresses(settings: Settings) -> Mapping[str, str]:
    """Raft addresses of the present managers, by node id."""
    managers = _manager_client(settings, [settings.join_manager])
    try:
        reply = managers.call(control.STATUS, pb.StatusRequest())
    except Unavailable as error:
        raise CannotStart(f"join_manager: {error}") from error
    finally:
        managers.close()
    return {
        one.node_id: one.raft_address for one in reply.members if one.raft_address and one.node_id != settings.node_id
    }


def _manager_client(settings: Settings, addresses: list[str]) -> ManagerClient:
    channels = Channels(
        node_tls.create_identity(settings.cluster_secret, settings.node_id, settings.cluster_secret_secondary)
    )
    return ManagerClient(addresses, ClientIdentity(settings.node_id), channels, monotonic)


def _joining_marker(settings: Settings) -> Path:
    return settings.raft_dir.with_name(settings.raft_dir.name + "." + _JOINING)


class ManagerBootstrap:
    """Joins this manager to its cluster, or creates a new one, in steps that can be repeated after a crash."""

    def __init__(
        self, config: InheritedConfig, member: ManagerMember, authority: ControlPlane, say: Callable[[str], object]
    ) -> None:
        """Set up the bootstrap. `say` gets a line for each thing created, generated secrets included."""
        self._config = config
        self._say = say
        self._member = member
        self._authority = authority
        self._sealer = Sealer(config.master_keys[0], os.urandom, config.master_keys[1:])
        self._done = False

    def step(self) -> None:
        """Call it about every second. Raises StoreError while it has to wait."""
        if self._done:
            return
        settings = self._config.settings
        if exists(_joining_marker(settings)):
            self._join()
            delete_durably(_joining_marker(settings))
        if settings.bootstrap and self._authority.is_leader(self._member.node_id):
            self._found_cluster()
        elif not self._authority.addresses():
            raise Unavailable("the cluster is not bootstrapped yet")
        else:
            self._update_root()
            self._remove_predecessors()
        self._done = True

    def _join(self) -> None:
        """Ask the leader to add this manager."""
        member = pb.Member(
            node_id=self._member.node_id,
            grpc_address=self._member.grpc_address,
            raft_address=self._member.raft_address,
        )
        with self._managers() as managers:
            managers.call(control.CHANGE_MEMBERS, pb.ChangeRequest(add=member))

    def _remove_predecessors(self) -> None:
        """Another member with this manager's address cannot be running, because the log has arrived there."""
        for node_id in predecessors(self._member.node_id, self._authority.status().members):
            with self._managers() as managers:
                managers.call(control.CHANGE_MEMBERS, pb.ChangeRequest(remove=node_id))
            self._say(f"removed the manager {node_id}, which {self._member.node_id} has replaced at its address")

    @contextmanager
    def _managers(self) -> Iterator[ManagerClient]:
        """A client that finds the leader."""
        settings = self._config.settings
        first = [settings.join_manager] if settings.join_manager else []
        managers = _manager_client(settings, [*first, *self._authority.addresses().values()])
        try:
            yield managers
        finally:
            managers.close()

    def _found_cluster(self) -> None:
        """Create what a new cluster does not have yet: an id, its first manager, the root account, encryption keys."""
        self._authority.read_barrier()
        cluster = _LeaderCluster(self._authority)
        if not cluster.state().cluster_id:
            cluster.submit(FoundCluster(new_id().hex(), os.urandom(16).hex(), DEFAULT_GROUP_COUNT))
        if not cluster.state().accounts:
            for level in (ZONES, FORMATS):  # there is no older node; the first level selects a cluster's layout
                cluster.submit(RaiseFormats(new_id().hex(), level))
        self._authority.add(self._member)
        settings = self._config.settings
        self._install_root_keys(cluster)
        KmsKeys(
            credentials.command_submitter(cluster, CLOCK_AND_IDS), self._sealer.seal_material, settings.region
        ).ensure()
        control_plane.apply_seed(cluster, self._sealer, CLOCK_AND_IDS, settings, self._say)

    def _update_root(self) -> None:
        """Apply root credentials that are new in the settings. Any manager can do this, not only the leader."""
        with self._managers() as managers:
            newest = managers.call(control.READ_BARRIER, pb.BarrierRequest()).version
            if self._authority.state().version < newest:
                raise Unavailable("this manager has not received the complete control state yet")
            self._install_root_keys(_FollowerCluster(self._authority, managers))

    def _install_root_keys(self, cluster: Cluster) -> None:
        settings = self._config.settings
        keys = RootKeys(settings, DataDir(settings.data_dir), self._sealer, CLOCK_AND_IDS)
        root = keys.install(cluster, self._say, begins=settings.bootstrap)
        for line in credentials.credential_lines(root) if root.generated_now else ():
            self._say(line)


class _LeaderCluster:
    """The Cluster port on the manager that leads."""

    def __init__(self, authority: ControlPlane) -> None:
        self._authority = authority

    def state(self) -> ClusterState:
        return self._authority.state()

    def submit(self, command: Command) -> Outcome:
        return self._authority.submit(command)

    def close(self) -> None:
        """Nothing to close."""


class _FollowerCluster(_LeaderCluster):
    """The Cluster port on a manager that does not lead: commands go to the leader."""

    def __init__(self, authority: ControlPlane, managers: ManagerClient) -> None:
        super().__init__(authority)
        self._managers = managers

    def submit(self, command: Command) -> Outcome:
        """Returns when this manager has the change."""
        reply = self._managers.call(control.PROPOSE, pb.ProposeRequest(command=state_file.encode_command(command)))
        deadline = monotonic() + CONTROL_TRY_SECONDS_MAX
        while self.state().version < reply.version:
            if monotonic() > deadline:
                raise Unavailable("the change was committed, but this manager did not receive it in time")
            sleep(_CHECK_SECONDS)
        return Outcome(reply.error, reply.message)
