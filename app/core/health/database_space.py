"""The levels of free space on a database's disk at which it warns and rejects uploads. All values are bytes."""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.limits import DISK_RESERVE_BYTES, GIB, MIB

MEMBER_DISK_TABLE: Final = "zapfs_member.disk"
"""A member's supervisor publishes its free space in this table, which is in memory and is not replicated."""
MEMBER_ZONE_VIEW: Final = "zapfs_member.zone"
"""And its zone in this view, which it creates at each start."""
ALONE_TABLE: Final = "zapfs_member.alone"
"""Has a row, with the time of its beginning, while the member acknowledges commits without a second disk."""
CLUSTER_PREFIX: Final = "zapfs-"  # of Galera's cluster name under a supervisor; the branch follows
MEMBER_BALLAST_BYTES: Final = 64 * MIB  # InnoDB extends its system tablespace by this much
FULL_SYMPTOM: Final = "disk_full"
"""Why a member is excluded for lack of space."""


def sqlite_floor(disk_reserve_bytes: int) -> int:
    """Below the reserve of a device on the same disk, which should become full first."""
    return min(disk_reserve_bytes, DISK_RESERVE_BYTES) // 2


def ballast_size(disk_reserve_bytes: int) -> int:
    """Well below the floor, so that uploads cannot consume a ballast that was released."""
    return sqlite_floor(disk_reserve_bytes) // 4


def member_floor(disk_bytes: int) -> int:
    """Larger than for SQLite, because gateways learn the free space some seconds late."""
    return min(max(disk_bytes // 20, 128 * MIB), GIB)


class DatabaseSpace(NamedTuple):
    """The disk of a database. `floor`: the free space that is kept for deletions."""

    free: int
    total: int
    floor: int

    @property
    def is_full(self) -> bool:
        return self.free < max(self.floor, MIB)

    @property
    def ample(self) -> int:
        """The free space with which a member can start, take its ballast, and still not be full."""
        return self.floor * 5 // 2

    @property
    def is_ample(self) -> bool:
        return self.free >= self.ample

    def conditions(self, name: str, subject: str = "") -> Iterator[Condition]:
        """Report a full or nearly full disk. `name`: its directory or database member."""
        if self.is_full:
            message = f"the disk of {name} is full, so uploads are rejected"
            yield codes.DATABASE_DISK_FULL(message, subject=subject, remedy="free some space on it")
        elif self.free < max(min(self.total // 10, 20 * GIB), self.ample):
            message = f"the disk of {name} is nearly full, and the database needs space to grow"
            yield codes.DATABASE_DISK_NEARLY_FULL(message, subject=subject)


def member_space(free: int, total: int) -> DatabaseSpace:
    """The disk of a member of the replicated database."""
    return DatabaseSpace(free, total, member_floor(total))


MemberDisks = Mapping[str, DatabaseSpace | None]
"""By the address of each member that publishes its space; None if that is out of date."""


def has_ample_majority(disks: MemberDisks, size: int) -> bool:
    """Whether enough of `size` members have the space to continue without the others."""
    return 2 * sum(disk is not None and disk.is_ample for disk in disks.values()) > size


def member_conditions(disks: MemberDisks, *, rejects_uploads: bool) -> Iterator[Condition]:
    """Report the members whose disks are full, nearly full or unknown."""
    for address, disk in disks.items():
        if disk is None:
            message = f"the free space of database member {address} is unknown"
            yield codes.DATABASE_DISK_UNKNOWN(message, subject=address)
        elif disk.is_full and not rejects_uploads:
            message = f"the disk of database member {address} is full, so the member is about to be excluded"
            yield codes.DATABASE_MEMBER_FULL(message, subject=address)
        else:
            yield from disk.conditions(f"database member {address}", address)
