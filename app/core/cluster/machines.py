"""The machines that `zapfs node` runs, as the control state records them. Manual: docs/internals/nodes.md.

Names of classes and fields are part of stored formats.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from app.core.typed_json import OMITTED_IF_DEFAULT

GRPC_PORT: Final = 8050
RAFT_PORT: Final = 8051
ADMIN_PORT: Final = 8060
BLOB_PORT: Final = 8081
S3_PORT: Final = 8082
GATEWAY_OPS_PORT: Final = 8085
FILE_OPS_PORT: Final = 8086
DATABASE_PORT: Final = 8306  # not 3306, on which Debian starts a MariaDB when its package is installed

NAME_PATTERN: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,38}[a-z0-9])?")
VOTING_NODES: Final = 3
MACHINES_MAX: Final = 255  # as many as file hosts
TOKENS_MAX: Final = 512  # used ones included, which are kept for a day after they expire
_FORMER_NODES_MAX: Final = 128
TOKEN_SECONDS: Final = 3_600
TOKEN_SECONDS_MAX: Final = 86_400
ALONE_REASON: Final = "the cluster has continued without its other voting nodes"
"""Why garbage collection is paused after `zapfs node continue-alone`."""
LOST_KEY: Final = "lost-"

ANNOUNCED: Final = "announced"
"""In the list of database members, but not started before all running members have saved that list."""
VOTING: Final = "voting"
RESIGNING: Final = "resigning"
"""Still in that list, but its member is stopped, so that it has no unique writes when it leaves the list."""


@dataclass(frozen=True, slots=True)
class Machine:
    """One machine. A replacement keeps `name` and `file_host`."""

    name: str
    address: str  # an IP address
    zone: str
    public_key: str  # identifies the installation; hex
    number: int = 0  # the roster's revision at which it joined
    is_full: bool = True  # otherwise it only stores data, and has no master key
    devices: int = 0  # their number when it joined
    file_host: str = ""  # the node ID
    vote: str = ""  # ANNOUNCED, VOTING, RESIGNING, or "" without a manager and a database member
    is_new: bool = True  # its devices have not been added yet
    is_leaving: bool = False
    former_devices: tuple[int, ...] = ()  # the numbers of those of the machine that it replaced, until they are removed

    @property
    def manager(self) -> str:
        """The node ID of its manager. Raft never accepts a name again."""
        return f"manager-{self.name}-{self.number}"

    @property
    def is_lost(self) -> bool:
        """Whether the cluster has continued without it. It then has no key, and can only be replaced or removed."""
        return self.public_key.startswith(LOST_KEY)

    @property
    def gateway(self) -> str:
        return f"gateway-{self.name}"

    @property
    def database(self) -> str:
        """The name of its database member."""
        return self.at(DATABASE_PORT)

    def at(self, port: int) -> str:
        """HOST:PORT."""
        return f"[{self.address}]:{port}" if ":" in self.address else f"{self.address}:{port}"


@dataclass(frozen=True, slots=True)
class Move:
    """A new address that an operator has given to a machine."""

    public_key: str
    old: str
    new: str


@dataclass(frozen=True, slots=True)
class JoinToken:
    """Any node can change the control state, so only the terms in `sealed` decide what a token grants."""

    token_id: str
    sealed: bytes  # under the master key; empty once it is revoked
    expires_ms: int
    used_by: str = ""  # the public key of the only machine that may repeat its join


@dataclass(frozen=True, slots=True)
class Restarts:
    """Machines restart one at a time."""

    queue: tuple[str, ...] = ()
    allow_downtime: bool = False
    turn: str = ""  # a machine's name
    turn_number: int = 0
    keeps_place: bool = field(default=False, metadata=OMITTED_IF_DEFAULT)  # in the queue, after this turn

    @property
    def is_whole_turn(self) -> bool:
        """Whether the machine restarts all its roles. Otherwise it restarts only its gateway."""
        return self.turn in self.queue and not self.keeps_place


@dataclass(frozen=True, slots=True)
class SealedSettings:
    """One version of the shared settings. Only the sealed parts are authentic; the rest orders the restarts."""

    version: int = 0
    base: int = 0  # the newest version that needed a restart
    full: bytes = b""  # SharedSettings, under the master key
    storage: bytes = b""  # those of storage-only machines, under the cluster secret
    allow_downtime: bool = False


NO_SETTINGS: Final = SealedSettings()


@dataclass(frozen=True, slots=True)
class Roster:
    """The machines of a cluster. Revision 0 means that `zapfs node` does not run this cluster."""

    revision: int = 0
    machines: tuple[Machine, ...] = ()
    tokens: tuple[JoinToken, ...] = ()
    former_managers: tuple[str, ...] = ()  # of machines that were replaced or removed, until they have left Raft
    former_nodes: tuple[str, ...] = ()  # their most recent gateways and file hosts, which are not reported as down
    restarts: Restarts = Restarts()
    is_spread: bool = False  # the objects from before the third file host have been scheduled for conversion
    former_profiles: tuple[int, ...] = ()  # the numbers of those objects' profiles
    waiting_for: str = ""  # why the next step cannot be taken
    settings: SealedSettings = field(default=NO_SETTINGS, metadata=OMITTED_IF_DEFAULT)  # in force
    proposed: SealedSettings = field(default=NO_SETTINGS, metadata=OMITTED_IF_DEFAULT)  # until one machine has served

    @property
    def newest_settings(self) -> SealedSettings:
        return self.proposed if self.proposed.version else self.settings

    def settings_for(self, name: str) -> SealedSettings:
        """Those with which a machine starts now. A proposal is only for the machine whose turn it is."""
        return self.newest_settings if self.restarts.turn == name else self.settings

    @property
    def voters(self) -> list[Machine]:
        """The machines in the list of database members."""
        return [machine for machine in self.machines if machine.vote]

    @property
    def members(self) -> tuple[str, ...]:
        """The list of database members."""
        return tuple(machine.database for machine in self.voters)

    def named(self, name: str) -> Machine | None:
        return next((machine for machine in self.machines if machine.name == name), None)

    def with_key(self, public_key: str) -> Machine | None:
        return next((machine for machine in self.machines if machine.public_key == public_key), None)

    def address_of(self, public_key: str) -> str:
        """Empty for an unknown machine."""
        machine = self.with_key(public_key)
        return machine.address if machine else ""

    def with_machines(self, *changed: Machine) -> "Roster":
        """With machines added, or in place of those of the same names."""
        by_name = {machine.name: machine for machine in (*self.machines, *changed)}
        nodes = {name for machine in changed for name in (machine.gateway, machine.file_host)}
        former = tuple(name for name in self.former_nodes if name not in nodes)
        return replace(self, machines=tuple(by_name.values()), former_nodes=former)

    def moved(self, moves: Iterable[Move]) -> "Roster":
        """With the new address of each machine that still has its old one."""
        new = {(move.public_key, move.old): move.new for move in moves}
        machines = (replace(one, address=new.get((one.public_key, one.address), one.address)) for one in self.machines)
        return replace(self, machines=tuple(machines))

    def without(self, machine: Machine) -> "Roster":
        """Without a machine, whose manager is then removed and whose restart is cancelled."""
        restarts = replace(
            self.restarts,
            queue=tuple(name for name in self.restarts.queue if name != machine.name),
            turn="" if self.restarts.turn == machine.name else self.restarts.turn,
        )
        return replace(
            self,
            machines=tuple(other for other in self.machines if other.name != machine.name),
            former_managers=(*self.former_managers, machine.manager) if machine.vote else self.former_managers,
            former_nodes=(*self.former_nodes, machine.gateway, machine.file_host)[-_FORMER_NODES_MAX:],
            restarts=restarts,
        )


NO_ROSTER: Final = Roster()


@dataclass(frozen=True, slots=True)
class MachineReport:
    """What a machine has applied. It changes rarely."""

    number: int = 0  # as in Machine
    release: str = ""
    members: tuple[str, ...] = ()  # the list of database members that it has saved durably
    gateway_members: tuple[str, ...] = ()  # the list with which its gateway was started
    turn_number: int = 0  # of its last finished restart
    settings: Mapping[str, str] = field(default_factory=dict)  # digests of those that must agree, unless default
    problem: str = ""  # why a role is not running, or a requested restart does not begin
    settings_version: int = field(default=0, metadata=OMITTED_IF_DEFAULT)  # of the shared settings in use
    settings_base: int = field(default=0, metadata=OMITTED_IF_DEFAULT)  # as in SealedSettings
    overrides: tuple[str, ...] = field(
        default=(), metadata=OMITTED_IF_DEFAULT
    )  # shared settings that it sets otherwise
