"""`zapfs backup recovery-file`, and the option `--recovery-file` of the commands that read a destination.

Functions raise CannotStart, StoreError, OSError and ValueError.
"""

import argparse
import os
import stat
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.cluster.local import StateFileFollower
from app.adapters.kms.local import Sealer
from app.backup.procedures import destination_keys, destinations, master_keys, stored_checkpoints
from app.backup.procedures.destinations import BucketLogin
from app.backup.procedures.key_check import backups_without_key
from app.backup.procedures.recovery_files import RecoverySource, leave_receipt
from app.backup.rules.recovery_file import RecoveryFile
from app.backup.stores.repository import Repository
from app.cli.backup import damage
from app.cli.hints import LOCAL_OPTIONS, hint
from app.cli.output import print_error, print_line
from app.config.recorded import recorded_settings, schedule_settings
from app.config.settings import Settings
from app.core.backup_destination import BackupDestination, parse_destination
from app.core.errors import Corrupt, DestinationOutage, Missing, Unavailable, UntrustedCertificate
from app.core.limits import MIB
from app.core.model import iso_time
from app.core.typed_text import parse_time_ms
from app.operations.node import credentials
from app.operations.node.data_dir import CannotStart, DataDir
from app.operations.node.node_directory import NodeDirectory
from app.operations.remotes import remote_clients
from app.ports.remotes import Remotes
from app.runtime import pem_files
from app.runtime.durable_files import write_durably
from app.runtime.presence import exists, is_file
from app.runtime.tasks import ThreadPool

_FILE_BYTES_MAX: Final = MIB


class OpenedDestination(NamedTuple):
    """A destination that a command reads. `keys`: the master keys that the operator gave besides the configured ones.
    `file`: the recovery file, if one was given. `login`: for a URL. `shortfall`: why `keys` and `file`
    alone would not have opened it."""

    destination: BackupDestination
    repository: Repository
    keys: tuple[bytes, ...]
    file: RecoveryFile | None
    login: BucketLogin | None
    shortfall: str


def open_destination(given: argparse.Namespace, settings: Settings, offload: ThreadPool) -> OpenedDestination:
    """Open the destination of a command, and unlock it if a key is available. A key that was specified must fit."""
    file = _read(given.recovery_file) if given.recovery_file else None
    destination = _destination(given, file.destination if file else settings.server_backup_to)
    access = replace(file or RecoveryFile(""), destination=str(destination))
    if given.ca_file:
        access = replace(access, authorities=pem_files.read_file(given.ca_file, pem_files.parse_further_authorities))
    # The key in the file is the server's, which may lack the permission to delete.
    if getattr(given, "backup_access_key", None) or (given.verb == "prune" and settings.backup_access_key):
        access = replace(access, access_key="")
    if getattr(given, "backup_region", None):
        access = replace(access, region="")
    keys = (*access.master_keys, *(master_keys.read_key_file(given.master_key_file) if given.master_key_file else ()))
    tried = access
    access, repository = _open_with_any_key(access, settings, offload, _as_of_ms(given))
    shortfall = "the access key in the recovery file is refused" if access != tried and not given.destination else ""
    if not destination_keys.unlock_with_keys(repository, keys):
        shortfall = "only a master key of this node opens the destination" if keys else ""
        destination_keys.unlock_with_keys(repository, own_keys(settings))
    if keys or given.verb == "restore":
        repository.require_unlocked()
    for path in repository.damaged_markers:
        print_error(f"{repository.name}/{path} is missing or damaged; its other copy is used")
    login = BucketLogin.of(_with_access(access, settings), access.authorities) if destination.url else None
    return OpenedDestination(destination, repository, keys, file, login, shortfall)


def given_master_keys(given: argparse.Namespace) -> tuple[bytes, ...]:
    """The keys of --recovery-file and --master-key-file."""
    recovered = _read(given.recovery_file).master_keys if given.recovery_file else ()
    return (*recovered, *(master_keys.read_key_file(given.master_key_file) if given.master_key_file else ()))


def own_keys(settings: Settings) -> list[bytes]:
    """The master keys of this node, if it has any."""
    return master_keys.available_keys(_in_use(settings))


def report_differences(file: RecoveryFile | None, settings: Settings, *, has_new_destination: bool) -> None:
    """Name the recorded settings that the target lacks. Their values may contain passwords."""
    recorded = file.settings if file else {}
    source = "the table [settings] of the recovery file"
    if settings.node_dir is not None:
        source += ", unless the restore ends with a `zapfs node configure` command for them"
    if names := [name for name, value in recorded_settings(settings).items() if recorded.get(name, value) != value]:
        print_error(
            f"warning: these settings differ from those of the original: {', '.join(names)}. Stored data may depend "
            f"on them; copy them from {source}"
        )
    schedule = schedule_settings(settings)
    if has_new_destination and settings.server_backup_to:
        del schedule["server_backup_to"]
    if names := [name for name, value in schedule.items() if recorded.get(name, value) != value]:
        print_error(
            f"warning: these backup settings differ from those of the original: {', '.join(names)}. To continue its "
            f"schedule and retention after a promotion, copy them from {source}"
        )


def write(given: argparse.Namespace, settings: Settings) -> int:
    """Write or update a recovery file. Returns the exit code."""
    settings, path = _in_use(settings), given.file.resolve()
    name, directory = str(_destination(given, settings.server_backup_to)), DataDir(settings.data_dir)
    if not exists(directory.cluster):
        raise CannotStart(f"{directory.root} is not the data directory of a server or gateway: specify its --config")
    if name.startswith("/") and path.is_relative_to(Path(name).resolve()):
        raise CannotStart(f"{path} is inside the destination, whose keys it contains: choose another place")
    keys = credentials.master_keys(settings, directory, create=False)
    sealer = Sealer(keys[0], os.urandom, keys[1:])
    source = RecoverySource(settings, recorded_settings(settings), StateFileFollower(directory.cluster).state, sealer)
    file = _with_earlier_keys(replace(source.describe(name), master_keys=(*keys, *_retired_keys(settings, keys))), path)
    with closing(ThreadPool(1)) as offload:
        repository = _open(file, settings, offload)
        file = replace(file, encrypted=bool(repository.key_id))
        lacking = _backups_without_key(repository, file, given, offload)
    file = replace(file, settings={**file.settings, **schedule_settings(settings)})
    write_durably(path, file.encode(), suffix=f".{os.getpid()}.tmp")
    if _read(path).encode() != file.encode():
        raise CannotStart(f"{path} differs from what was written; use another disk")
    print_line(f"wrote {path}, and verified that it opens {file.destination}")
    print_line("It contains secrets. Keep it in a safe place, apart from this installation and from the backups.")
    leave_receipt(source, name, file, lacking)
    if lacking:
        print_error(
            f"the file lacks a previous master key of these older backups: {', '.join(lacking)}. Repeat the command "
            "with the previous recovery file as FILE, or with that key in ZAPFS_IAM_MASTER_KEYS_DECRYPT_ONLY. If the "
            "key is lost, repeat it after these backups were pruned"
        )
    return int(bool(lacking))


def _retired_keys(settings: Settings, in_use: tuple[bytes, ...]) -> list[bytes]:
    """Those that `zapfs node rotate` has replaced, and that older backups need. Raises CannotStart, OSError."""
    if settings.node_dir is None or not exists(path := NodeDirectory(settings.node_dir).retired_keys_file):
        return []
    try:
        lines = path.read_text().split()
        return [key for line in lines for key in credentials.parse_master_keys(line, path) if key not in in_use]
    except ValueError as error:
        raise CannotStart(str(error)) from None


def _with_earlier_keys(file: RecoveryFile, path: Path) -> RecoveryFile:
    if not exists(path) or (is_file(path) and not path.stat().st_size):
        return file
    if not is_file(path):
        raise CannotStart(f"{path} is not a regular file: specify the name of the file to write")
    try:
        earlier = _read(path)
    except CannotStart as error:
        raise CannotStart(f"{error}. It was not overwritten; choose another name") from None
    if earlier.destination != file.destination:
        raise CannotStart(f"{path} is needed for the backups at {earlier.destination}; choose another name")
    keys = tuple(dict.fromkeys((*file.master_keys, *earlier.master_keys)))
    return replace(file, master_keys=keys, encrypted=earlier.encrypted)


def _backups_without_key(
    repository: Repository, file: RecoveryFile, given: argparse.Namespace, offload: ThreadPool
) -> list[str]:
    """The names of older backups that the file cannot restore. Raises CannotStart if that applies to the newest."""
    keys = file.master_keys
    is_unlocked = destination_keys.unlock_with_keys(repository, keys)
    listing = repository.list_backups()
    damage.show_unreadable(repository, listing)
    lacking = [each.name for each in listing.backups]
    if is_unlocked:
        lacking = backups_without_key(
            repository, listing.backups, keys, offload.call, partial(damage.report, repository)
        )
    if not is_unlocked or (lacking and lacking[0] == listing.backups[0].name):
        name = f" ({lacking[0]})" if lacking else ""
        raise CannotStart(
            f"the master keys of this node do not open the newest backup at {repository.name}{name}. Run "
            f"{hint('backup create', given, LOCAL_OPTIONS, destination=given.destination)}, then repeat this command"
        )
    return lacking


def _read(path: Path) -> RecoveryFile:
    """A file that others can read is accepted: during a recovery it may be on a medium without file modes."""
    with open(os.dup(0) if str(path) == "-" else path, "rb") as opened:
        content, mode = opened.read(_FILE_BYTES_MAX + 1), os.fstat(opened.fileno()).st_mode
    if len(content) > _FILE_BYTES_MAX:
        raise CannotStart(f"{path} is too large to be a recovery file")
    try:
        file = RecoveryFile.decode(content)
    except ValueError as error:
        raise CannotStart(f"{path} {error}") from None
    if stat.S_ISREG(mode) and mode & 0o004:
        print_error(f"warning: {path} can be read by other users; run chmod 600 on it")
    return file


def _destination(given: argparse.Namespace, default: str) -> BackupDestination:
    if not (text := default if given.destination is None else given.destination):
        raise ValueError("specify a destination, or set server_backup_to")
    return parse_destination(text, str(Path.cwd()))


def _with_access(file: RecoveryFile, settings: Settings) -> Settings:
    access = replace(settings, backup_region=file.region or settings.backup_region)
    if file.access_key:
        access = replace(access, backup_access_key=file.access_key, backup_secret_key=file.secret_key)
    return access


def _as_of_ms(given: argparse.Namespace) -> int | None:
    text = getattr(given, "as_of", None)
    try:
        return None if text is None else parse_time_ms(text)
    except ValueError as error:
        raise ValueError(f"--as-of {error}") from None


def _open_with_any_key(
    file: RecoveryFile, settings: Settings, offload: ThreadPool, as_of_ms: int | None
) -> tuple[RecoveryFile, Repository]:
    """The configured access key is tried second, because it may belong to another destination than the file's."""
    try:
        return file, _open(file, settings, offload, as_of_ms)
    except Unavailable as error:
        was_not_asked = isinstance(error, DestinationOutage | UntrustedCertificate)
        if was_not_asked or not (file.access_key and parse_destination(file.destination).url):
            raise
        configured = settings.backup_access_key, settings.backup_secret_key
        if not all(configured) or configured == (file.access_key, file.secret_key):
            raise Unavailable(
                f"{error}. If the access key in the recovery file was replaced, set ZAPFS_BACKUP_ACCESS_KEY and "
                "ZAPFS_BACKUP_SECRET_KEY"
            ) from error
        print_error(f"the access key in the recovery file was refused ({error}); using backup_access_key instead")
    file = replace(file, access_key="")
    return file, _open(file, settings, offload, as_of_ms)


def _open(file: RecoveryFile, settings: Settings, offload: ThreadPool, as_of_ms: int | None = None) -> Repository:
    access = _with_access(file, settings)
    destination = parse_destination(file.destination)._replace(as_of_ms=as_of_ms)
    remotes = partial(_remotes, settings)
    repository = destinations.open_repository(destination, access, remotes, offload.call, file.authorities, print_error)
    earlier = "" if destination.directory else ". --as-of TIME reads a versioned bucket as it was before any damage"
    try:
        owner = repository.owner()
    except Corrupt as error:
        raise type(error)(f"{error}{earlier}") from error
    if owner is None and as_of_ms is not None:
        raise Missing(f"{repository.name} had no backups at {iso_time(as_of_ms)}, or has not retained their versions")
    if owner is None:
        raise Missing(f"{repository.name} has no backups: check the name, and that its disk is mounted{earlier}")
    if file.encrypted:
        repository.require_encrypted()
    return repository


def _in_use(settings: Settings) -> Settings:
    return replace(settings, data_dir=stored_checkpoints.database_directory(settings))


def _remotes(settings: Settings) -> Remotes:
    settings = _in_use(settings)
    directory = DataDir(settings.data_dir)
    if not exists(directory.cluster):
        raise CannotStart(
            f"remotes are defined in a server's data directory, and {directory.root} has none. Specify the bucket by "
            "its URL instead, and set ZAPFS_BACKUP_ACCESS_KEY and ZAPFS_BACKUP_SECRET_KEY"
        )
    keys = credentials.master_keys(settings, directory, create=False)
    return remote_clients(StateFileFollower(directory.cluster), Sealer(keys[0], os.urandom, keys[1:]))
