"""The roles of one machine and their settings, from the roster and the operator's settings."""

import hmac
import json
from base64 import b64decode
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from app.cli.node.shared import open_version
from app.cli.serve.role_plan import DATABASE, FILE_HOST, GATEWAY, MANAGER, ClusterWiring, Member
from app.config.declaration import DATABASE_MEMBER, SERVER
from app.config.recorded import shared_settings
from app.config.settings import SETTINGS, Settings, plain_value
from app.core.cluster import machines
from app.core.cluster.machines import RESIGNING, VOTING, Machine, Roster, SealedSettings
from app.core.cluster.shared_settings import SharedSettings
from app.operations.node.credentials import node_master_keys
from app.operations.node.data_dir import InvalidSetting
from app.operations.node.node_directory import NodeDirectory, NodeRecord
from app.runtime.presence import exists
from app.runtime.processors import machine_budget

ROLE_NAMES: Final = {DATABASE: "database", MANAGER: "manager", FILE_HOST: "file", GATEWAY: "gateway"}
"""Of each role's directory and settings file, in the order of their start."""
PORTS: Final[Mapping[str, Mapping[str, int]]] = {
    DATABASE: {"advertise": machines.DATABASE_PORT},
    MANAGER: {"grpc_bind": machines.GRPC_PORT, "raft_bind": machines.RAFT_PORT, "admin_bind": machines.ADMIN_PORT},
    FILE_HOST: {"blob_bind": machines.BLOB_PORT, "ops_bind": machines.FILE_OPS_PORT},
    GATEWAY: {"s3_bind": machines.S3_PORT, "ops_bind": machines.GATEWAY_OPS_PORT},
}
_OVERRIDABLE: Final = ("cluster_secret", "devices", "s3_bind", "zone")
_FORBIDDEN: Final = (
    *("admin_bind", "advertise", "bootstrap", "database_bind", "database_members", "database_migration_password"),
    *("dev", "join_manager", "managers", "metadata_url", "node_dir", "node_id", "ops_bind"),
)
_OF_MACHINE: Final = (
    *("blob_bind", "data_dir", "database_dir", "devices", "grpc_bind", "index_dir", "initialize"),
    *("metadata_verify_members", "node_tls", "raft_bind", "raft_dir", "replace_devices", "zone"),
)
_ROTATED: Final = ("cluster_secret", "database_password", "database_secret", "iam_master_key")  # prefixes


def why_not_shared(name: str, value: Any) -> str:
    """Empty if all machines can have this parsed value."""
    if name in _FORBIDDEN:
        return "`zapfs node` determines this setting itself"
    if name.startswith(_ROTATED):
        return "change this secret with `zapfs node rotate`"
    if name in _OF_MACHINE or (name == "s3_bind" and value.host not in ("0.0.0.0", "::")):  # noqa: S104 -- compared
        return "this setting belongs to one machine; put it into its node.toml"
    if set(SETTINGS[name].metadata["roles"]) == {SERVER}:
        return "only a single server has this setting"
    return ""


def check_settings(settings: Settings) -> None:
    """Raises InvalidSetting for settings that only separate roles can have."""
    if given := [name for name in _FORBIDDEN if getattr(settings, name) != SETTINGS[name].default]:
        raise InvalidSetting(f"remove the settings that `zapfs node` determines itself: {', '.join(given)}")


@dataclass(frozen=True, slots=True)
class MachinePlan:
    """What one machine runs. `settings`: the operator's, which apply to each role that reads them."""

    settings: Settings
    record: NodeRecord
    roster: Roster
    machine: Machine

    @property
    def directory(self) -> NodeDirectory:
        return NodeDirectory(self.settings.data_dir)

    def data_dir(self, kind: str) -> Path:
        return self.directory.root / ROLE_NAMES[kind]

    def config(self, kind: str) -> Path:
        return self.directory.root / f"{ROLE_NAMES[kind]}.toml"

    def roles(self) -> dict[str, Member]:
        """By kind, in the order of their start."""
        machine = self.machine
        is_planned = {
            DATABASE: machine.vote == VOTING,
            MANAGER: machine.vote in (VOTING, RESIGNING),
            FILE_HOST: bool(self.record.devices or self.settings.devices),
            GATEWAY: machine.is_full,
        }
        names = {DATABASE: "database", MANAGER: machine.manager, FILE_HOST: machine.file_host, GATEWAY: machine.gateway}
        return {
            kind: Member(kind, names[kind], self.config(kind), self._settings(kind, names[kind]))
            for kind in ROLE_NAMES
            if is_planned[kind]
        }

    def master_keys(self) -> tuple[bytes, ...]:
        """Of a full machine. Raises CannotStart."""
        has_key = self.settings.iam_master_key or self.settings.iam_master_key_file
        file = self.directory.master_key_file
        return node_master_keys(self.settings if has_key else replace(self.settings, iam_master_key_file=file))

    def cluster_secrets(self) -> tuple[bytes, bytes]:
        """The one in use, and the secondary one, which is empty outside a rotation."""
        rotated = b64decode("".join(self.record.shared.secrets.cluster_secret[1:]))
        secret = self.settings.cluster_secret or b64decode(self.record.cluster_secret)
        return secret, self.settings.cluster_secret_secondary or rotated

    def open_settings(self, sealed: SealedSettings) -> SharedSettings:
        """Raises CannotStart, Corrupt."""
        return open_version(self.record, sealed, self.master_keys() if self.machine.is_full else self.cluster_secrets())

    @property
    def pending_version(self) -> int:
        """That of the shared settings which a start would adopt now; 0 for none. It is never an older one."""
        version = self.roster.settings_for(self.machine.name).version
        return version if version > self.record.shared.version else 0

    @property
    def lacks_settings(self) -> bool:
        """Whether it has missed a change of the settings in force, other than a renewal of certificates."""
        return self.roster.settings.base > self.record.shared.version

    def pending_settings(self) -> SharedSettings | None:
        """Raises CannotStart, Corrupt."""
        return self.open_settings(self.roster.settings_for(self.machine.name)) if self.pending_version else None

    def setting_digests(self) -> dict[str, str]:
        """Of the settings that must agree. Their values may contain passwords, and file hosts can read the report."""
        if not self.machine.is_full:
            return {}
        key = self.record.database_secret.encode()
        return {
            name: hmac.digest(key, json.dumps([name, value]).encode(), "sha256")[:8].hex()
            for name, value in shared_settings(self.settings).items()
        }

    def _settings(self, kind: str, node_id: str) -> dict[str, Any]:
        own = self._operator_settings(kind)
        has_key = self.settings.iam_master_key or self.settings.iam_master_key_file
        wiring = ClusterWiring(
            self.record.cluster_secret,
            {} if has_key else {"iam_master_key_file": str(self.directory.master_key_file)},
            self.record.database_password,
            [voter.at(machines.GRPC_PORT) for voter in self.roster.voters],
            self.roster.members,
        )
        defaults = {"workers": machine_budget().node_file_workers} if kind == FILE_HOST else {}
        return {
            **defaults,
            **own,
            **wiring.settings(kind, node_id, self.data_dir(kind)),
            **{name: self.machine.at(port) for name, port in PORTS[kind].items()},
            "node_dir": str(self.directory.root),
            "zone": self.machine.zone,
            **self._role_settings(kind),
            **self._secondary_secrets(kind),
            **{name: value for name, value in own.items() if name in _OVERRIDABLE},
        }

    def _secondary_secrets(self, kind: str) -> dict[str, str]:
        secrets = self.record.shared.secrets
        pairs = {"cluster_secret_secondary": secrets.cluster_secret}
        if kind in (DATABASE, GATEWAY):
            pairs["database_secret_secondary"] = secrets.database_secret
        if kind == DATABASE:
            pairs["database_password_secondary"] = secrets.database_password
        return {name: pair[1] for name, pair in pairs.items() if len(pair) > 1}

    def _operator_settings(self, kind: str) -> dict[str, Any]:
        role = DATABASE_MEMBER if kind == DATABASE else kind
        return {
            name: plain_value(getattr(self.settings, name))
            for name, setting in SETTINGS.items()
            if role in setting.metadata["roles"] and getattr(self.settings, name) != setting.default
        }

    def _role_settings(self, kind: str) -> dict[str, Any]:
        if kind == DATABASE:
            # Nothing could refill the empty directory of an only member, so it must not become a new database.
            is_only_copy = len(self.roster.voters) == 1 and bool(self.record.migrated_by)
            return {"database_secret": self.record.database_secret, "initialize": not is_only_copy}
        if kind == FILE_HOST:
            return {"devices": list(self.record.devices), "node_tls": "require", "replace_devices": True}
        if kind == GATEWAY:
            return {
                "node_tls": "require",
                "metadata_verify_members": True,
                "database_secret": self.record.database_secret,
            }
        if self.record.is_founding:
            return {"bootstrap": True}
        others = [voter for voter in self.roster.voters if voter.vote == VOTING and voter.name != self.machine.name]
        oldest = min(others, key=lambda voter: voter.number, default=None)
        return {"join_manager": oldest.at(machines.GRPC_PORT)} if oldest else {}


def read_plan(settings: Settings) -> MachinePlan:
    """The plan of a machine that belongs to a cluster. Raises InvalidSetting, OSError, Corrupt."""
    directory = NodeDirectory(settings.data_dir)
    if not exists(directory.record_file):
        raise InvalidSetting(
            f"this machine belongs to no cluster, because {directory.record_file} does not exist. If its disk is not "
            "mounted, mount it. Otherwise run `zapfs node join`, or `zapfs node init` for a new cluster"
        )
    record = directory.read_record()
    roster = directory.read_roster()
    machine = roster.with_key(record.public_key)
    if machine is None:
        raise InvalidSetting(
            "this machine was removed from its cluster, or replaced. Keep its disks until `zapfs fsck` on the cluster "
            f"lists no unreadable objects. Then, to join again, delete {directory.root} and the contents of its "
            "devices, and run `zapfs node join` with a new token"
        )
    return MachinePlan(settings, record, roster, machine)
