"""The shared settings on one machine: how they combine with its own, and how it adopts a version."""

import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from app.adapters.cluster.sealed_settings import open_settings
from app.cli.node.arguments import DEFAULT_CONFIG, DEFAULT_DIRECTORY
from app.config.settings import (
    CONFIG_VARIABLE,
    DEFAULT_DATA_DIR,
    Settings,
    SettingsError,
    plain_value,
    resolve_settings,
)
from app.core.cluster.machines import SealedSettings
from app.core.cluster.shared_settings import NOTHING_SHARED, SettingValues, SharedSettings, changed_secrets
from app.core.errors import Corrupt
from app.operations.node.credentials import sealer_of
from app.operations.node.node_directory import NodeDirectory, NodeRecord
from app.operations.node.shared_files import expanded, write_files
from app.runtime.durable_files import write_durably
from app.runtime.presence import exists


@dataclass(frozen=True, slots=True)
class SettingsSource:
    """The machine's own settings: its flags, its environment and --config. Methods raise SettingsError."""

    flags: Mapping[str, str]
    config: Path | None

    def read(self) -> Settings:
        """Together with the shared settings in use. Also raises OSError and Corrupt."""
        try:
            root = self.over(NOTHING_SHARED.current, Path()).data_dir
        except SettingsError:  # a shared setting may be what an own one requires
            root = Path(self.flags.get("data_dir", DEFAULT_DIRECTORY)).absolute()
        directory = NodeDirectory(root)
        shared = directory.read_record().shared if exists(directory.record_file) else NOTHING_SHARED
        return self.over(shared.current, directory.shared_files)

    def hidden_devices(self, settings: Settings) -> tuple[str, ...]:
        """The directories of the setting `devices` that --devices omits. `settings`: the result of `read`."""
        if "devices" not in self.flags:
            return ()
        without_flag = replace(self, flags={name: value for name, value in self.flags.items() if name != "devices"})
        try:
            return tuple(str(device) for device in without_flag.read().devices if device not in settings.devices)
        except SettingsError:  # the flag corrects it
            return ()

    def over(self, shared: SettingValues, files: Path) -> Settings:
        """Together with these shared settings, whose files are in the directory `files`."""
        has_default = not os.environ.get(CONFIG_VARIABLE) and exists(DEFAULT_CONFIG)
        config = self.config or (DEFAULT_CONFIG if has_default else None)
        settings = resolve_settings(self.flags, os.environ, config, shared=expanded(shared, files))
        is_default = settings.data_dir == DEFAULT_DATA_DIR.absolute() and "data_dir" not in self.flags
        return replace(settings, data_dir=DEFAULT_DIRECTORY) if is_default else settings


def overridden(settings: Settings, shared: SettingValues) -> tuple[str, ...]:
    """The names of the shared settings to which a machine's own settings give another value."""
    values = expanded(shared, NodeDirectory(settings.data_dir).shared_files)
    return tuple(sorted(name for name, value in values.items() if plain_value(getattr(settings, name)) != value))


def open_version(record: NodeRecord, sealed: SealedSettings, keys: Iterable[bytes]) -> SharedSettings:
    """Decrypt a version with the master keys, or the cluster secrets of a storage-only machine. Raises Corrupt."""
    if sealed.version == record.shared.version:
        return record.shared
    if not sealed.version:
        return NOTHING_SHARED
    try:
        shared = open_settings(sealer_of(list(keys)), sealed.full if record.database_secret else sealed.storage)
    except Corrupt as error:
        advice = "If you have changed a key by hand, run `zapfs node configure` on a machine that uses these settings"
        raise Corrupt(f"{error}. {advice}") from error
    if shared.version != sealed.version:
        raise Corrupt(f"version {shared.version} of the shared settings is recorded as version {sealed.version}")
    return shared


def with_version(record: NodeRecord, shared: SharedSettings) -> NodeRecord:
    """The record of a machine that uses this version."""
    changed = changed_secrets(record.shared.secrets, shared.secrets)
    return replace(
        record,
        shared=shared,
        cluster_secret=changed.get("cluster_secret", [record.cluster_secret])[0],
        database_password=changed.get("database_password", [record.database_password])[0],
        database_secret=changed.get("database_secret", [record.database_secret])[0],
    )


def adopt(directory: NodeDirectory, shared: SharedSettings) -> None:
    """Make a version the one in use. The record is written last, so this can be repeated. Raises OSError, Corrupt."""
    record = directory.read_record()
    write_files(shared.current, directory.shared_files)
    if keys := changed_secrets(record.shared.secrets, shared.secrets).get("master_key"):
        _replace_master_keys(directory, keys)
    directory.write_record(with_version(record, shared))
    for path in directory.shared_files.glob("*"):
        if path.name not in shared.current.files:
            path.unlink()


def _replace_master_keys(directory: NodeDirectory, keys: tuple[str, ...]) -> None:
    if removed := [key for key in directory.master_key_file.read_text().split() if key not in keys]:
        with suppress(FileNotFoundError):
            removed += directory.retired_keys_file.read_text().split()
        write_durably(directory.retired_keys_file, _lines(dict.fromkeys(removed)))
    write_durably(directory.master_key_file, _lines(keys))


def _lines(keys: Iterable[str]) -> bytes:
    return "".join(f"{key}\n" for key in keys).encode()
