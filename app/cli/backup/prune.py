"""`zapfs backup prune --recovery-file`, for a machine whose key may delete where that of the server may not."""

import argparse
import os
import socket
import tempfile
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Final

from app.backup.procedures.pruning import PruneRules
from app.backup.rules.manifests import BackupManifest
from app.backup.rules.recovery_file import RecoveryFile
from app.backup.stores import contents
from app.backup.stores.blocks import BlockStore
from app.backup.stores.catalog import Catalog
from app.backup.stores.damage import reporting_damage
from app.backup.stores.repository import MARKER, DestinationLock, Repository
from app.cli.backup import recovery
from app.cli.backup.reports import shown_progress
from app.cli.output import format_harm, format_json, format_size, print_error, print_lines
from app.config.settings import Settings
from app.core.harm import DELETED, Harm, parse_kinds
from app.operations.clock import now_ms, trusted_date
from app.operations.node.data_dir import CannotStart
from app.runtime.process import act_as_owner
from app.runtime.tasks import ThreadPool

_RETENTION_SETTINGS: Final = (
    "server_backup_keep",
    "server_backup_keep_days",
    "server_backup_keep_weeks",
    "server_backup_min_age_s",
)


def run(given: argparse.Namespace, settings: Settings) -> int:
    """Returns the exit code. Raises CannotStart, StoreError, OSError, ValueError, sqlite3.Error."""
    if not given.recovery_file:
        raise ValueError("--dry-run and --allow need --recovery-file")
    is_allowed = DELETED in parse_kinds(given.allow or ())
    with closing(ThreadPool(2)) as offload:
        opened = recovery.open_destination(given, settings, offload)
        assert opened.file is not None
        repository = opened.repository
        settings = _with_retention(settings, opened.file)
        rules = PruneRules.read(repository, settings, trusted_date())
        backups, unreadable = repository.list_backups()
        if unreadable and given.dry_run:
            raise CannotStart(f"nothing would be pruned: {unreadable[0]}")
        spared = tuple(f"{name}: {reason}" for name, reason in rules.spared(backups).items())
        if given.dry_run:
            expired = _expired(backups, _without_protection(rules) if is_allowed else rules)
            _preview(expired, spared, is_allowed=is_allowed, as_json=given.json)
            return 0
        if opened.destination.directory:
            act_as_owner(Path(opened.destination.directory, MARKER))  # the server must be able to read new packs
        result = _prune(repository, settings, offload, is_allowed=is_allowed)
    lines = [f"pruned {result['pruned_backups']} backups, {format_size(result['freed_bytes'])} freed"]
    if result["retained_bytes"]:
        lines.append(f"{format_size(result['retained_bytes'])} remain in the bucket as old versions")
    print_lines([format_json(result)] if given.json else lines)
    for line in () if is_allowed else spared:
        print_error(f"kept {line}")
    return 0


def _preview(expired: Sequence[str], spared: tuple[str, ...], *, is_allowed: bool, as_json: bool) -> None:
    protected = Harm(DELETED, "expired backups that are still protected", len(spared), spared, allowed=is_allowed)
    harm = [protected.to_json()] if spared else []
    if as_json:
        print_lines([format_json({"backups": expired, "harm": harm})])
    else:
        print_lines([f"would prune {len(expired)} backups", *(f"  {name}" for name in expired), *format_harm(harm)])


def _with_retention(settings: Settings, file: RecoveryFile) -> Settings:
    """The settings of the installation that the file was written for. Those of this machine may be defaults."""
    values = {}
    for name in _RETENTION_SETTINGS:
        value = file.settings.get(name, getattr(settings, name) if name == "server_backup_min_age_s" else None)
        if type(value) is not int or value < 0:
            raise CannotStart(
                f"the table [settings] of the recovery file has no whole number for {name}. Add it, or write the file "
                "again with `zapfs backup recovery-file`"
            )
        values[name] = value
    return replace(settings, **values)  # type: ignore[arg-type]  # all four are integers


def _without_protection(rules: PruneRules) -> PruneRules:
    return rules._replace(min_age_ms=0, incidents=())


def _expired(backups: Sequence[BackupManifest], rules: PruneRules) -> list[str]:
    kept = rules.kept(backups)
    return [backup.name for backup in backups if backup.name not in kept]


def _prune(repository: Repository, settings: Settings, offload: ThreadPool, *, is_allowed: bool) -> dict[str, int]:
    if not repository.may_delete():
        raise CannotStart(
            f"this key may not delete at {repository.name}. Set ZAPFS_BACKUP_ACCESS_KEY and ZAPFS_BACKUP_SECRET_KEY to "
            "one that may"
        )
    holder = f"zapfs backup prune on {socket.gethostname()} (process {os.getpid()})"
    lock = DestinationLock(repository.files, holder, os.urandom(16).hex(), now_ms)
    with (
        tempfile.TemporaryDirectory(prefix="zapfs-prune-") as directory,
        lock.held(),
        closing(Catalog(Path(directory, "catalog.db"))) as catalog,
        closing(BlockStore(repository.files, catalog, offload.call, os.urandom)) as blocks,
        reporting_damage(repository, blocks, now_ms),
        shown_progress("prune") as progress,
    ):
        rules = PruneRules.read(repository, settings, trusted_date())  # under the lock, so that no backup can follow
        blocks.before_write = lock.renew
        progress.begin("reading the destination")
        blocks.load(progress)
        progress.begin("pruning")
        kept = (_without_protection(rules) if is_allowed else rules).kept
        pruned = contents.prune_backups(repository, blocks, lock, kept, progress)
    return {
        "pruned_backups": pruned.backups,
        "freed_bytes": pruned.freed_bytes,
        "retained_bytes": blocks.retained_bytes,
    }
