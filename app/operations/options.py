"""The options that operations read. Each has the name and meaning of a setting (docs/settings.md).

They are protocols, so roles and commands pass their settings, and an operation can read only those listed here.
"""

from dataclasses import Field
from pathlib import Path
from typing import Any, ClassVar, Protocol, TypeVar


class StorageOptions(Protocol):
    """The locations of a node's database and object data."""

    __dataclass_fields__: ClassVar[dict[str, Field[Any]]]  # a failover or a restore replaces `data_dir`

    @property
    def data_dir(self) -> Path: ...
    @property
    def devices(self) -> tuple[str, ...]: ...
    @property
    def dev(self) -> bool: ...
    @property
    def node_id(self) -> str: ...
    @property
    def compression(self) -> str: ...
    @property
    def disk_reserve_bytes(self) -> int: ...
    @property
    def metadata_url(self) -> str: ...
    @property
    def metadata_connections(self) -> int: ...


class NodeOptions(StorageOptions, Protocol):
    """Adds the options that are needed to open a node's control state."""

    @property
    def iam_master_key(self) -> bytes: ...
    @property
    def iam_master_key_file(self) -> Path | None: ...
    @property
    def iam_master_keys_decrypt_only(self) -> tuple[bytes, ...]: ...
    @property
    def root_keys(self) -> tuple[str, str] | None: ...
    @property
    def restore_from(self) -> Path | None: ...


class DestinationOptions(NodeOptions, Protocol):
    """Adds the credentials of a backup destination."""

    @property
    def backup_access_key(self) -> str: ...
    @property
    def backup_secret_key(self) -> str: ...
    @property
    def region(self) -> str: ...


class ServerBackupOptions(DestinationOptions, Protocol):
    """Adds the schedules and retention of server backups and metadata checkpoints."""

    @property
    def server_backup_to(self) -> str: ...
    @property
    def server_backup_interval_s(self) -> int: ...
    @property
    def server_backup_keep(self) -> int: ...
    @property
    def server_backup_keep_days(self) -> int: ...
    @property
    def server_backup_keep_weeks(self) -> int: ...
    @property
    def server_backup_bytes_per_s(self) -> int: ...
    @property
    def checkpoint_interval_s(self) -> int: ...
    @property
    def checkpoint_space_percent(self) -> int: ...


class DatabaseBackupOptions(DestinationOptions, Protocol):
    """Adds the schedule and retention of database backups."""

    @property
    def database_backup_to(self) -> str: ...
    @property
    def database_backup_interval_s(self) -> int: ...
    @property
    def database_backup_keep(self) -> int: ...
    @property
    def database_backup_keep_days(self) -> int: ...


SameOptions = TypeVar("SameOptions", bound=NodeOptions)
