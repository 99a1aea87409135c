"""The settings files of a cluster's roles, as `zapfs cluster` and `zapfs node` generate them."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from app.runtime.durable_files import write_durably
from app.runtime.presence import exists

MANAGER: Final = "manager"
GATEWAY: Final = "metadata"
FILE_HOST: Final = "file"
DATABASE: Final = "database serve"
BINDS: Final[Mapping[str, tuple[str, ...]]] = {
    MANAGER: ("grpc_bind", "raft_bind", "admin_bind"),
    FILE_HOST: ("blob_bind", "ops_bind"),
    GATEWAY: ("s3_bind", "ops_bind"),
}
"""Role -> its binds; other nodes use the first."""


@dataclass(frozen=True, slots=True)
class Member:
    """One node. `kind`: its role, which is the zapfs command that runs it. `settings`: all its settings, secrets
    included, as written to `config`."""

    kind: str
    node_id: str
    config: Path
    settings: Mapping[str, Any] = field(repr=False)

    def bind(self, name: str) -> tuple[str, int]:
        """Host and port of one of its binds."""
        host, _, port = str(self.settings[name]).rpartition(":")
        return host, int(port)

    @property
    def ready_at(self) -> tuple[str, int]:
        """The address of /ready."""
        return self.bind("admin_bind" if self.kind == MANAGER else "ops_bind")

    def write(self) -> None:
        """Write the settings file. JSON strings, numbers, booleans and lists of strings are valid TOML. Raises
        OSError."""
        lines = (f"{name} = {json.dumps(value, ensure_ascii=False)}\n" for name, value in self.settings.items())
        content = "".join(lines).encode()
        if not exists(self.config) or self.config.read_bytes() != content:  # a start must work on a full disk
            write_durably(self.config, content)


@dataclass(frozen=True, slots=True)
class ClusterWiring:
    """What connects the roles of one cluster."""

    cluster_secret: str = field(repr=False)
    master_key: Mapping[str, str] = field(repr=False)  # the setting that supplies it
    database_password: str = field(repr=False)
    managers: Sequence[str]  # their control addresses
    databases: Sequence[str]  # HOST:PORT of each server; none for SQLite

    def settings(self, kind: str, node_id: str, data_dir: Path) -> dict[str, Any]:
        """The settings that a role needs to find and authenticate the others. A file host gets no other secret than
        that of the cluster."""
        settings: dict[str, Any] = {"data_dir": str(data_dir), "cluster_secret": self.cluster_secret}
        if kind == DATABASE:
            return settings | {"database_members": list(self.databases), "database_password": self.database_password}
        settings |= {"node_id": node_id, "managers": list(self.managers)}
        if kind != FILE_HOST:
            settings |= self.master_key
        if kind == MANAGER:
            settings["raft_dir"] = str(data_dir / "raft")
        if kind == GATEWAY and self.databases:
            settings["metadata_url"] = f"mysql://zapfs:{self.database_password}@{','.join(self.databases)}/zapfs"
        return settings
