"""The settings, files and secrets that all machines of `zapfs node` share. Manual: docs/internals/nodes.md.

Names of classes and fields are part of stored formats.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final

_RELOADED_FILES: Final = ("tls_certificates-", "tls_keys-")


@dataclass(frozen=True, slots=True)
class SettingValues:
    """What an operator has published."""

    values: Mapping[str, str] = field(default_factory=dict, repr=False)  # JSON, by the setting's name
    files: Mapping[str, bytes] = field(default_factory=dict, repr=False)  # that the values name, by SETTING-NUMBER


@dataclass(frozen=True, slots=True)
class ClusterSecrets:
    """Each secret in use, followed by those that are only accepted. Empty for one that was never rotated."""

    master_key: tuple[str, ...] = field(default=(), repr=False)
    cluster_secret: tuple[str, ...] = field(default=(), repr=False)
    database_password: tuple[str, ...] = field(default=(), repr=False)
    database_secret: tuple[str, ...] = field(default=(), repr=False)
    rotating: tuple[str, ...] = ()  # the names of the fields above whose rotation has not ended
    is_switched: bool = False  # the new ones are in use


@dataclass(frozen=True, slots=True)
class SharedSettings:
    """One version. `version` and `base` are as in SealedSettings."""

    version: int = 0
    base: int = 0
    current: SettingValues = SettingValues()
    earlier: SettingValues = SettingValues()  # for an undo
    secrets: ClusterSecrets = ClusterSecrets()
    rotated: tuple[str, ...] = ()  # the secrets whose rotation ends with this version

    def needs_restart_for(self, other: "SharedSettings") -> bool:
        """False if at most the certificates differ, which running roles read again."""
        return _read_at_start(self) != _read_at_start(other)


NOTHING_SHARED: Final = SharedSettings()


def begin_rotation(secrets: ClusterSecrets, in_use: ClusterSecrets, new: Mapping[str, str]) -> ClusterSecrets:
    """The first of three steps, in which all machines begin to accept the `new` secrets. Machines at adjacent steps
    accept each other, so each step must reach all of them before the next."""
    extended = {name: (*getattr(in_use, name), secret) for name, secret in new.items()}
    return _with_secrets(replace(secrets, rotating=tuple(new), is_switched=False), extended)


def continue_rotation(secrets: ClusterSecrets) -> ClusterSecrets:
    """The second step uses the new secrets, and the third stops accepting the old ones."""
    rotating = {name: getattr(secrets, name) for name in secrets.rotating}
    if secrets.is_switched:
        newest = {name: both[:1] for name, both in rotating.items()}
        return _with_secrets(replace(secrets, rotating=(), is_switched=False), newest)
    switched = {name: (both[-1], *both[:-1]) for name, both in rotating.items()}
    return _with_secrets(replace(secrets, is_switched=True), switched)


def changed_secrets(before: ClusterSecrets, after: ClusterSecrets) -> dict[str, tuple[str, ...]]:
    """The new values of those that differ, by name."""
    names = ("master_key", "cluster_secret", "database_password", "database_secret")
    return {name: value for name in names if (value := getattr(after, name)) and value != getattr(before, name)}


def _with_secrets(secrets: ClusterSecrets, changes: Mapping[str, tuple[str, ...]]) -> ClusterSecrets:
    return replace(secrets, **changes)  # type: ignore[arg-type]


def _read_at_start(shared: SharedSettings) -> object:
    files = {name: content for name, content in shared.current.files.items() if not name.startswith(_RELOADED_FILES)}
    return shared.current.values, files, shared.secrets
