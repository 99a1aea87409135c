"""What is known about an installation, as far as it decides the next steps. See next_steps.py."""

from dataclasses import dataclass
from enum import Enum, auto


class InstallationKind(Enum):
    """Each kind has its own commands."""

    ONE_DISK = auto()  # a server that stores objects in its data directory
    SERVER = auto()
    NODES = auto()  # a cluster of `zapfs node`
    ROLES = auto()  # a cluster of separate roles


class HostState(Enum):
    RUNNING = auto()  # one of its roles responds, although another may not
    SILENT = auto()
    RESTARTING = auto()
    JOINING = auto()
    LOST = auto()  # the cluster has continued without it, so it must not be started


@dataclass(frozen=True, slots=True)
class HostFacts:
    """A machine of `zapfs node`, or a file host among separate roles. `roles`: the subjects of its conditions.

    `is_missing`: its devices are unreachable. `is_out`: they were marked out for that reason."""

    name: str
    state: HostState
    roles: tuple[str, ...] = ()
    is_missing: bool = False
    is_out: bool = False


@dataclass(frozen=True, slots=True)
class DiskFacts:
    """A device of a reachable host. `name`: the subject of its conditions, which on a server is its path.

    `is_out`: it was marked out because it is down. `is_small`: it limits the space or the redundancy. `has_errors`:
    it had damaged data, or was down, lately. `blocks_move`: it is full, and a move needs space on it.
    `lacks_room`: a rebuild needs more space on it, now or after a failure.
    `own_step`: the next step from its host, which has examined its directory."""

    name: str
    number: int = 0
    host: str = ""
    is_down: bool = False
    is_out: bool = False
    is_full: bool = False
    is_small: bool = False
    is_draining: bool = False
    has_errors: bool = False
    blocks_move: bool = False
    lacks_room: bool = False
    own_step: str = ""


@dataclass(frozen=True, slots=True)
class Outage:
    """What a manager of `zapfs node` has found by its probes. The tuples name voting machines.

    `absent`: no role responds. `survivor`: the only one that does, without a leader. Of the database: `unreachable`
    members, `emptied` ones that have lost their copy, the `addresses` of both, and a `holder` of an intact copy."""

    has_leader: bool
    absent: tuple[str, ...] = ()
    survivor: str = ""
    is_database_stopped: bool = False
    restarts_by_itself: bool = False
    unreachable: tuple[str, ...] = ()
    emptied: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    holder: str = ""


@dataclass(frozen=True, slots=True)
class Facts:
    """The defaults describe a healthy installation."""

    installation: InstallationKind
    hosts: tuple[HostFacts, ...] = ()
    disks: tuple[DiskFacts, ...] = ()
    new_disks: tuple[int, ...] = ()  # registered and working, but not in use yet
    is_moving: bool = False
    is_growing: bool = False  # the move is to disks that were added
    can_cancel: bool = False  # cancelling the move would make room on the disks that block it
    is_drain_damaged: bool = False  # a drain has left fragments behind, on a host with irreparable data
    is_repair_paused: bool = False
    is_rebalance_paused: bool = False
    waits_for_space: bool = False  # a rebuild, repair or move does
    full_classes: tuple[str, ...] = ()  # storage classes other than STANDARD whose uploads lack space
    copying_members: tuple[str, ...] = ()  # of the database, which send or receive a full copy
    outage: Outage | None = None
