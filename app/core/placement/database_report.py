"""What a gateway observes of its database and of the backups, as a part of its heartbeat."""

from dataclasses import dataclass
from typing import Final

SYNCED: Final = "synced"
JOINING: Final = "joining"
DONOR: Final = "donor"
PARTITIONED: Final = "partitioned"
UNREACHABLE: Final = "unreachable"
UNUSABLE: Final = "unusable"
UNKNOWN: Final = "unknown"
EXCLUDED: Final = "excluded"
MEMBER_STATES: Final = (SYNCED, JOINING, DONOR, PARTITIONED, UNREACHABLE, UNUSABLE, UNKNOWN, EXCLUDED)

UP: Final = "up"
REFUSED: Final = "refused"

GALERA: Final = "Galera"
GROUP_REPLICATION: Final = "Group Replication"


@dataclass(frozen=True, slots=True)
class DatabaseMember:
    """One database server. `host`: its own host name, "" if unknown. `votes`: it counts towards the size of the quorum.
    `lag`: transactions that it has received but not applied; None if unknown. `detail`: the reason for its state.
    `zone`: as set on its supervisor, "" otherwise."""

    address: str
    state: str
    host: str = ""
    is_writer: bool = False
    votes: bool = False
    lag: int | None = None
    detail: str = ""
    zone: str = ""
    symptom: str = ""  # why it is EXCLUDED
    machine: str = ""  # its IP address while it is EXCLUDED, unless another member has that address too
    version: str = ""  # of a Galera member that has responded; since 0.6.0


def describe_copy(percent: int) -> str:
    """The progress of a member that joins."""
    return f"it has received {percent} % of the database" if percent else "it is waiting for its copy to begin"


@dataclass(frozen=True, slots=True)
class BackupReport:
    """The status of database backups, as a gateway reports it.

    `destination`: "" without a schedule. `last_ms`: when the newest verified backup began; 0 for none, and None
    while that is unknown. `error`: of the last attempt. `host`: the host name, if the backup is on a local disk.
    """

    destination: str = ""
    interval_s: int = 0
    last_ms: int | None = None
    error: str = ""
    host: str = ""


@dataclass(frozen=True, slots=True)
class BucketObjects:
    """The number of objects in a bucket, as in its usage."""

    name: str
    objects: int


@dataclass(frozen=True, slots=True)
class ShardSize:
    """One measurement of a shard."""

    bytes: int  # of its tables and indexes, as the database estimates them
    buckets: int
    objects: int
    largest: tuple[BucketObjects, ...]  # the buckets with the most objects, in descending order
    measured_ms: int


@dataclass(frozen=True, slots=True)
class ShardReport:
    """One shard of a sharded database."""

    name: str
    state: str  # UP, UNREACHABLE, REFUSED (empty, older or swapped), or UNKNOWN before its first check
    detail: str = ""  # why it is not UP; can contain an address and a user name
    size: ShardSize | None = None  # the last measurement, also while it is not UP
    host: str = ""  # of its primary; "" if unknown
    replicas: int | None = None  # its hosts that may fail; None if unknown


@dataclass(frozen=True, slots=True)
class DatabaseReport:
    """The status of the database, as a gateway reports it.

    `replication`: GALERA, GROUP_REPLICATION, or "" for neither. `members`: none without a recent observation.
    `shards`: none unless there are several; `members` are then those of the shard with the fewest replicas.
    """

    replication: str = ""
    members: tuple[DatabaseMember, ...] = ()
    backup: BackupReport = BackupReport()
    shards: tuple[ShardReport, ...] = ()
