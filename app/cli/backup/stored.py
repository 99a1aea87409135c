"""`zapfs backup list`, `verify` and `restore`: they read a destination directly, and need no running server."""

import argparse
import json
import os
import tempfile
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path

from app.adapters.backup import contents, inventory
from app.adapters.backup.blocks import BlockStore
from app.adapters.backup.catalog import Catalog
from app.adapters.backup.repository import MARKER, BackupListing, Repository
from app.adapters.cluster.local import StateFileFollower
from app.adapters.kms.local import Sealer
from app.cli.backup import keyless
from app.cli.backup.reports import object_lines, shown_progress, tier_lines
from app.cli.output import format_table, format_time, print_error, print_line, print_lines
from app.config.settings import Settings
from app.core.backup.destination import parse_destination
from app.core.backup.manifests import BackupManifest
from app.core.errors import Missing, StoreError
from app.core.typed_text import decode_text
from app.operations.backup import destination_keys, destinations, master_keys, restore, stored_checkpoints
from app.operations.clock import now_ms
from app.operations.node import credentials
from app.operations.node.data_dir import CannotStart, DataDir
from app.operations.remotes import remote_clients
from app.ports.remotes import Remotes
from app.runtime.process import act_as_owner
from app.runtime.tasks import ThreadPool
from app.services.backup.isolation import ISOLATED

_THREADS = 2


def run(given: argparse.Namespace, settings: Settings) -> int:
    """Returns the exit code. Raises CannotStart, StoreError, OSError, ValueError, sqlite3.Error."""
    text = settings.server_backup_to if given.destination is None else given.destination
    if not text:
        raise ValueError("specify a destination, or set server_backup_to")
    destination = parse_destination(text, str(Path.cwd()))
    authorities = decode_text(Path(given.ca_file).read_bytes()) if given.ca_file else ""
    with closing(ThreadPool(_THREADS)) as offload:
        repository = destinations.open_repository(
            destination, settings, lambda: _remotes(settings), offload.call, authorities, print_error
        )
        if repository.owner() is None:
            raise Missing(f"{repository.name} has no backups: check the name, and that its disk is mounted")
        keys = master_keys.read_key_file(given.master_key_file) if given.master_key_file else ()
        destination_keys.unlock_with_keys(repository, [*keys, *master_keys.available_keys(settings)])
        if keys or given.verb == "restore":
            repository.require_unlocked()
        for path in repository.damaged_markers:
            print_error(f"{repository.name}/{path} is missing or damaged; its other copy is used")
        listing = repository.list_backups()
        for line in listing.unreadable:
            print_error(line)
        if given.verb == "list":
            return _list(listing, as_json=given.json)
        if given.verb == "restore":
            return _restore(given, settings, repository, listing, offload)
        if destination.directory:
            act_as_owner(Path(destination.directory, MARKER))  # the server must be able to read records of damage
        chosen = [_named(listing, given.name)] if given.name else listing.backups
        return _verify(repository, chosen, 0 if given.name else len(listing.unreadable), offload)


def _remotes(settings: Settings) -> Remotes:
    settings = replace(settings, data_dir=stored_checkpoints.database_directory(settings))
    directory = DataDir(settings.data_dir)
    if not directory.cluster.exists():
        raise CannotStart(
            f"remotes are defined in a server's data directory, and {directory.root} has none. Specify the bucket by "
            "its URL instead, and set ZAPFS_BACKUP_ACCESS_KEY and ZAPFS_BACKUP_SECRET_KEY"
        )
    keys = credentials.master_keys(settings, directory, create=False)
    return remote_clients(StateFileFollower(directory.cluster), Sealer(keys[0], os.urandom, keys[1:]))


def _named(listing: BackupListing[BackupManifest], name: str) -> BackupManifest:
    for backup in listing.backups:
        if backup.name == name:
            return backup
    raise Missing(f"there is no backup {name}; `zapfs backup list` shows the names")


def _list(listing: BackupListing[BackupManifest], *, as_json: bool) -> int:
    rows = [
        {
            "name": backup.name,
            "created_ms": backup.created_ms,
            "complete": backup.is_complete,
            "objects": backup.database.objects,
            "object_bytes": backup.database.object_bytes,
            "written_bytes": backup.counts.written_bytes,
            "master_keys": list(backup.master_keys),
        }
        for backup in listing.backups
    ]
    print_lines([json.dumps({"backups": rows}, indent=1)] if as_json else format_table(rows))
    return int(bool(listing.unreadable))


def _verify(repository: Repository, backups: Sequence[BackupManifest], unreadable: int, offload: ThreadPool) -> int:
    """Verify backups and return the exit status. `unreadable`: the number of manifests that cannot be read."""
    if not backups and not unreadable:
        raise Missing(f"{repository.name} has no finished backup")
    problems, record_damage = _find_problems(repository, backups, offload)
    intact = "intact (checksums only)" if repository.is_locked else "intact"
    print_lines(f"{each.name}: {problems[each.name] or each.database.damage or intact}" for each in backups)
    damaged = unreadable + len(repository.damaged_markers) + sum(map(bool, problems.values()))
    if not damaged:
        return int(any(each.database.damaged_objects for each in backups))
    try:
        record_damage()
        repository.report_damage(damaged, now_ms())
        print_error(
            "damage was found. The next backup replaces the damaged data if the server still has it. Verify again "
            "after that backup"
        )
    except StoreError as error:
        print_error(f"damage was found, and could not be recorded for the next backup to repair: {error}")
    return 1


def _find_problems(
    repository: Repository, backups: Sequence[BackupManifest], offload: ThreadPool
) -> tuple[dict[str, str], Callable[[], None]]:
    """The problem of each backup, and a function that records the damage at the destination."""
    if repository.is_locked:
        problems, packs = keyless.verify_checksums(repository, backups, offload)
        return problems, partial(inventory.report_packs, repository.files, packs)
    with (
        tempfile.TemporaryDirectory(prefix="zapfs-verify-") as directory,
        closing(Catalog(Path(directory, "catalog.db"))) as catalog,
    ):
        blocks = BlockStore(repository.files, catalog, offload.call, os.urandom)
        with shown_progress("verify") as progress:
            progress.begin("reading the destination")
            blocks.load(progress)
            problems = contents.verify_backups(blocks, backups, progress)
    return problems, blocks.record_damage


def _restore(
    given: argparse.Namespace,
    settings: Settings,
    repository: Repository,
    listing: BackupListing[BackupManifest],
    offload: ThreadPool,
) -> int:
    name = given.name or restore.unfinished_backup(settings)
    if not name and listing.unreadable:
        raise CannotStart("the newest backup is unknown because a manifest cannot be read: choose one with --name")
    manifest = _named(listing, name) if name else next((each for each in listing.backups if each.is_complete), None)
    if manifest is None:
        raise Missing(f"{repository.name} has no complete backup; an incomplete one can be chosen with --name")
    if not name and manifest != listing.backups[0]:
        print_error(f"{listing.backups[0].name} is newer but incomplete; --name restores it")
    keys = master_keys.read_key_file(given.master_key_file) if given.master_key_file else ()
    with shown_progress("restore") as progress:
        request = restore.RestoreRequest(repository, manifest, keys, progress, print_error)
        lost = restore.restore_backup(settings, request, offload)
    summary = manifest.database
    print_line(f"restored backup {manifest.name} of {format_time(manifest.created_ms)}: {summary.objects} objects")
    print_lines(tier_lines(summary.tiered_objects))
    print_line(f"Start the server with data_dir {settings.data_dir}{' and these devices' if settings.devices else ''}.")
    print_line(f"Note: {ISOLATED}.")
    print_line(
        "Garbage collection and lifecycle rules are paused. Review the lifecycle rules, which were restored from the "
        "backup. To end the pause, run `zapfs backup promote` or `zapfs admin gc resume`."
    )
    if lost.count:
        print_lines(object_lines("objects whose data is missing from the backup", lost.count, lost.first, lost.file))
        print_error("the restore is incomplete")
    return int(bool(lost.count))
