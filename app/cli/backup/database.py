"""`zapfs database backup`, `backups`, `verify` and `restore`. They need no running gateway or manager.

Exit codes: 0 done, 1 refused or failed, 2 wrong arguments. Manual: docs/reference/partial-backups.md.
"""

import argparse
import json
import os
import socket
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from app.adapters.kms.local import Sealer
from app.adapters.metadata.mysql_restore import DatabaseInUse
from app.adapters.remotes import RemoteClients
from app.backup.procedures import database_backups, destinations
from app.backup.procedures.database_backups import DatabaseBackupDeps, DatabaseBackups
from app.backup.procedures.database_move import move_database
from app.backup.procedures.master_keys import with_keys_loaded
from app.backup.rules.database_backups import DatabaseManifest
from app.backup.stores.database_archive import DatabaseArchive, list_database_backups
from app.backup.stores.repository import MARKER, BackupListing, Repository
from app.cli.backup import damage
from app.cli.backup.reports import shown_progress
from app.cli.output import (
    format_harm,
    format_json,
    format_size,
    format_table,
    format_time,
    print_error,
    print_line,
    print_lines,
)
from app.config.settings import Settings
from app.core.backup_destination import BackupDestination, parse_destination
from app.core.errors import Corrupt, Missing, StoreError
from app.core.limits import BACKUP_LOCK_SECONDS
from app.operations.clock import now_ms
from app.operations.database import gateway_database
from app.operations.node import credentials, data_dir
from app.operations.node.data_dir import CannotStart, DataDir
from app.operations.remotes import CLOCKS
from app.operations.storage import stores
from app.runtime import pem_files
from app.runtime.process import act_as_owner
from app.runtime.tasks import ThreadPool
from app.services.database_harm import older_database_harm
from migrations.run import MigrationError


def run(given: argparse.Namespace, settings: Settings) -> int:
    """Returns the exit code; unless it is 0, stderr has the reason."""
    try:
        destination = _destination(given, settings)
    except ValueError as error:
        print_error(f"invalid arguments: {error}")
        return 2
    verb = {"backup": _back_up, "backups": _list, "verify": _verify, "restore": _restore}[given.verb]
    try:
        with closing(ThreadPool(1)) as offload:
            return verb(given, settings, destination, offload)
    except (CannotStart, MigrationError, StoreError, pem_files.PemError) as error:
        print_error(str(error))
    except OSError as error:
        print_error(f"{error.filename or settings.data_dir}: {error.strerror or error}")
    return 1


def _destination(given: argparse.Namespace, settings: Settings) -> BackupDestination:
    if given.verb in ("backup", "restore") and not settings.metadata_url:
        raise ValueError(
            "metadata_url is not set; pass a gateway's --config. For the SQLite database of `zapfs server`, see "
            "`zapfs backup --help`"
        )
    if given.destination is None and not settings.database_backup_to:
        raise ValueError(f"specify {'--to' if given.verb == 'backup' else '--from'}, or set database_backup_to")
    text = settings.database_backup_to if given.destination is None else given.destination
    return parse_destination(text, str(Path.cwd()))


def _back_up(given: argparse.Namespace, settings: Settings, destination: BackupDestination, offload: ThreadPool) -> int:
    sealer, state = _sealer(settings), gateway_database.saved_state(settings)
    expected = gateway_database.RememberedMark(settings).expected(state)
    if destination.directory and str(destination) == settings.database_backup_to:
        act_as_owner(settings.data_dir / data_dir.MARKER)  # the gateways must be able to read and delete the files
    remotes = RemoteClients(lambda: state, sealer.unseal, CLOCKS)
    holder = f"{socket.gethostname()} (process {os.getpid()})"
    with closing(stores.open_metadata(settings)) as store:
        deps = DatabaseBackupDeps(store, sealer, remotes, offload.call, lambda: expected, holder, print_error)
        backups = DatabaseBackups(settings, deps)
        with backups.leased(BACKUP_LOCK_SECONDS, lambda: print_error("waiting for another backup to finish")):
            manifest = backups.back_up(destination)
    size = format_size(manifest.stored_bytes)
    line = f"backup {manifest.name} is stored at {destination} and verified: {manifest.versions} versions, {size}"
    print_lines([format_json(_row(manifest)) if given.json else line])
    return 0


def _list(given: argparse.Namespace, settings: Settings, destination: BackupDestination, offload: ThreadPool) -> int:
    _, listing = _open(given, settings, destination, offload)
    rows = [_row(backup) for backup in listing.backups]
    print_lines([format_json({"backups": rows})] if given.json else format_table(rows))
    return int(bool(listing.unreadable))


def _verify(given: argparse.Namespace, settings: Settings, destination: BackupDestination, offload: ThreadPool) -> int:
    repository, listing = _open(given, settings, destination, offload)
    archive = DatabaseArchive(repository.files, _sealer(settings), offload.call)
    damaged, unverified = 0 if given.name else len(listing.unreadable), 0
    names = []
    for backup in _chosen(repository, listing, given.name):
        try:
            archive.verify(backup)
            print_lines([f"{backup.name}: intact"])
        except Corrupt as error:
            is_damaged = archive.exists(backup.name)
            names += [backup.name] if is_damaged else []
            damaged += is_damaged
            unverified += not is_damaged
            print_lines([f"{backup.name}: {error if is_damaged else 'deleted during the verification'}"])
        except StoreError as error:
            unverified += 1
            print_lines([f"{backup.name}: not verified: {error}"])
    if damaged or unverified:
        print_error(f"damaged backups: {damaged}, not verified: {unverified}")
    if damaged:
        if destination.directory:
            act_as_owner(Path(destination.directory, MARKER))  # the gateways must be able to read the report
        repository.report_damage(names, now_ms())
    return int(bool(damaged or unverified))


def _restore(given: argparse.Namespace, settings: Settings, destination: BackupDestination, offload: ThreadPool) -> int:
    try:
        database_backups.require_unused_database(settings)
    except DatabaseInUse:
        if not given.if_empty:
            raise
        print_lines([json.dumps({"restored": False}) if given.json else "the database has buckets; nothing to restore"])
        return 0
    repository, listing = _open(given, settings, destination, offload)
    if listing.unreadable and not given.name:
        raise Corrupt("the newest backup is unknown because a manifest cannot be read; specify the name of a backup")
    manifest = _chosen(repository, listing, given.name)[0]
    archive = DatabaseArchive(repository.files, _sealer(settings), offload.call)
    with _reporting_damage(repository, archive, manifest.name):
        database_backups.restore_database(settings, archive, manifest)
    with closing(stores.open_metadata(settings)) as store:
        harm = [each.to_json() for each in older_database_harm(store)]
    lines = [
        f"restored backup {manifest.name} of {format_time(manifest.created_ms)}: {manifest.versions} versions",
        *format_harm(harm),
        "The gateways accept this database automatically, unless one of them still serves another database.",
        "Garbage collection and lifecycle rules are paused.",
        "Run `zapfs fsck` on a gateway, then `zapfs admin gc resume`.",
    ]
    print_lines([format_json({"restored": True, **_row(manifest), "harm": harm})] if given.json else lines)
    return 0


@contextmanager
def _reporting_damage(repository: Repository, archive: DatabaseArchive, name: str) -> Iterator[None]:
    try:
        yield
    except Corrupt as error:
        if archive.exists(name):
            with damage.recording(repository):
                repository.report_damage([name], now_ms())
        raise Corrupt(f"{error}. `zapfs database verify` shows which backups are intact") from error


def _open(
    given: argparse.Namespace, settings: Settings, destination: BackupDestination, offload: ThreadPool
) -> tuple[Repository, BackupListing[DatabaseManifest]]:
    def remotes() -> RemoteClients:
        state = gateway_database.saved_state(settings)
        if not state.remotes:
            raise CannotStart(
                f"{settings.data_dir} has no control state with remotes. Specify the bucket by its URL instead, and "
                "set ZAPFS_BACKUP_ACCESS_KEY and ZAPFS_BACKUP_SECRET_KEY"
            )
        return RemoteClients(lambda: state, _sealer(settings).unseal, CLOCKS)

    authorities = pem_files.read_file(given.ca_file, pem_files.parse_further_authorities) if given.ca_file else ""
    repository = destinations.open_repository(destination, settings, remotes, offload.call, authorities, print_error)
    listing = list_database_backups(repository.files)
    if not listing.backups and not listing.unreadable and repository.owner() is None:
        raise Missing(f"{repository.name} has no database backups: check the name, and that its disk is mounted")
    for line in listing.unreadable:
        print_error(line)
    return repository, listing


def _chosen(
    repository: Repository, listing: BackupListing[DatabaseManifest], name: str | None
) -> Sequence[DatabaseManifest]:
    chosen = [backup for backup in listing.backups if name in (None, backup.name)]
    if not chosen and name is not None:
        raise Missing(f"{repository.name} has no backup {name}; `zapfs database backups` shows the names")
    if not chosen and not listing.unreadable:
        raise Missing(f"{repository.name} has no finished database backup")
    return chosen


def _sealer(settings: Settings) -> Sealer:
    keys = credentials.master_keys(settings, DataDir(settings.data_dir), create=False)
    return Sealer(keys[0], os.urandom, keys[1:])


def _row(backup: DatabaseManifest) -> dict[str, Any]:
    return {
        "name": backup.name,
        "created_ms": backup.created_ms,
        "versions": backup.versions,
        "stored_bytes": backup.stored_bytes,
        "schema": backup.schema,
        "master_key": backup.master_key,
    }


def move_from_sqlite(settings: Settings) -> int:
    """Run `zapfs migrate --from-sqlite`. Returns the exit code."""
    if not settings.metadata_url:
        print_error("set metadata_url or ZAPFS_METADATA_URL to the empty database that receives the rows")
        return 2
    try:
        settings = with_keys_loaded(settings)
        act_as_owner(settings.data_dir / data_dir.MARKER)
        with shown_progress("migrate") as progress:
            summary = move_database(settings, progress)
    except (CannotStart, MigrationError, StoreError) as error:
        print_error(str(error))
        return 1
    except (OSError, sqlite3.Error) as error:
        print_error(f"{settings.data_dir}: {error}")
        return 1
    print_line(f"moved {summary.objects} objects to {stores.database_address(settings)}, and compared every row")
    print_line(
        f"Set metadata_url, and start the server or the gateways. {DataDir(settings.data_dir).database} is kept."
    )
    if summary.damage:
        print_error(f"the database is {summary.damage}")
    return int(bool(summary.damage))
