"""What the devices and the database report about disk space. Sizes are bytes."""

from dataclasses import dataclass
from typing import Final, NamedTuple

from app.core.model import BlobId

GRACE_PERIOD: Final = "grace_period"
BACKLOG: Final = "backlog"
PAUSED: Final = "paused"
DEVICE: Final = "device"
COMPACTION: Final = "compaction"
QUARANTINE: Final = "quarantine"
READ: Final = "read"
RUNNING_BACKUP: Final = "running_backup"
RETAINED_BACKUP: Final = "retained_backup"
OLDER_GATEWAY: Final = "older_gateway"
HOLDS: Final = (READ, RUNNING_BACKUP, RETAINED_BACKUP, OLDER_GATEWAY)
REASONS: Final = (GRACE_PERIOD, BACKLOG, PAUSED, DEVICE, COMPACTION, QUARANTINE, *HOLDS)
"""Why deleted data still occupies space. The names are public."""


class FileSystemSpace(NamedTuple):
    """A file system as `df` shows it. Directories with the same `name` share their used space, and those with the same
    `pool` their free space. Both are unique across machines."""

    name: str
    pool: str
    used_bytes: int
    free_bytes: int


class DeviceBlocks(NamedTuple):
    """The blocks that a device occupies. File hosts send the fields by name, so they cannot be renamed."""

    file_system: FileSystemSpace
    payload_bytes: int = 0  # of the fragments in its index
    overhead_bytes: int = 0  # record headers, padding, tables of contents and preallocation
    dead_bytes: int = 0  # deleted records that only compaction can free
    unexplained_bytes: int = 0  # any other blocks in the directory of its segments
    metadata_bytes: int = 0  # its index and a standby of the database
    external_metadata_bytes: int = 0  # an index on another file system

    @property
    def total_bytes(self) -> int:
        """On its own file system."""
        return self.payload_bytes + self.overhead_bytes + self.dead_bytes + self.unexplained_bytes + self.metadata_bytes


class MetadataSpace(NamedTuple):
    """A part of the metadata. `file_system`: its name; "" for a database server."""

    file_system: str
    bytes: int


class LiveData(NamedTuple):
    """The chunks in the database, after compression: one copy of them, and all copies or fragments."""

    data_bytes: int = 0
    stored_bytes: int = 0
    estimated: bool = False


class LiveSample(NamedTuple):
    """Some live chunks: their length, and their size as in LiveData. `is_exact`: they represent all others."""

    chunk_bytes: int = 0
    data_bytes: int = 0
    stored_bytes: float = 0
    is_exact: bool = True

    def scaled_to(self, chunk_bytes: int) -> LiveData:
        """Extrapolate to chunks of this length."""
        if not self.chunk_bytes:
            return LiveData(chunk_bytes, chunk_bytes, estimated=chunk_bytes > 0)
        factor = chunk_bytes / self.chunk_bytes
        return LiveData(round(self.data_bytes * factor), round(self.stored_bytes * factor), not self.is_exact)


class QueuedBlobs(NamedTuple):
    """A range of the deletion queue. `blobs`: counted up to a limit. `first_ms`, `last_ms`: the extreme due times."""

    blobs: int = 0
    first_ms: int = 0
    last_ms: int = 0
    sample: tuple[BlobId, ...] = ()


class ReleaseSample(NamedTuple):
    """Some deleted objects whose chunks are not released yet, and the length of the chunks that only they need."""

    objects: int = 0
    chunk_bytes: int = 0


@dataclass(frozen=True, slots=True)
class PendingSpace:
    """Deleted data that still occupies space. The admin API sends the fields by name."""

    reason: str  # one of REASONS
    bytes: int  # including redundancy
    since_ms: int = 0  # 0 if unknown
    holder: str = ""  # the device, backup destination or gateway
    estimated: bool = False
    counted: bool = True  # False if it is on an unreachable device, and so in none of the totals
