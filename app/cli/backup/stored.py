"""`zapfs backup list`, `verify` and `restore`: they read a destination directly, and need no running server."""

import argparse
import os
import tempfile
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import NamedTuple

from app.backup.procedures.key_check import key_problems
from app.backup.procedures.published_holds import PublishedHolds
from app.backup.procedures.restore import unfinished_backup
from app.backup.procedures.restore_source import RestoreRequest
from app.backup.rules.manifests import BackupManifest
from app.backup.rules.progress import Progress
from app.backup.rules.pruning import backups_before_losses
from app.backup.stores import contents, inventory
from app.backup.stores.blocks import BlockStore
from app.backup.stores.catalog import Catalog
from app.backup.stores.repository import MARKER, BackupListing, Repository
from app.backup.stores.turnover_file import read_turnover
from app.cli.backup import damage, keyless, recovery, restore
from app.cli.backup.reports import shown_progress
from app.cli.hints import DESTINATION_OPTIONS, hint
from app.cli.output import format_json, format_table, print_error, print_line, print_lines
from app.config.settings import Settings
from app.core.errors import Corrupt, Missing
from app.operations.clock import now_ms, trusted_date
from app.operations.node.data_dir import CannotStart
from app.runtime.process import act_as_owner
from app.runtime.tasks import ThreadPool

_THREADS = 2
_DAMAGED = "damage was found"


def run(given: argparse.Namespace, settings: Settings) -> int:
    """Returns the exit code. Raises CannotStart, StoreError, OSError, ValueError, sqlite3.Error."""
    if given.verb == "recovery-file":
        return recovery.write(given, settings)
    with closing(ThreadPool(_THREADS)) as offload:
        opened = recovery.open_destination(given, settings, offload)
        destination, repository = opened.destination, opened.repository
        listing = repository.list_backups()
        damage.show_unreadable(repository, listing)
        if given.verb == "list":
            return _list(repository, listing, as_json=given.json)
        if given.verb == "restore":
            return _restore(given, settings, opened, listing, offload)
        if destination.directory:
            act_as_owner(Path(destination.directory, MARKER))  # the server must be able to read records of damage
        chosen = [_named(listing, given.name, given)] if given.name else listing.backups
        if given.name:  # another manifest that cannot be read is no failure
            listing = listing._replace(unreadable=[])
        return _verify(opened, chosen, listing, opened.keys or recovery.own_keys(settings), offload)


def _named(listing: BackupListing[BackupManifest], name: str, given: argparse.Namespace) -> BackupManifest:
    for backup in listing.backups:
        if backup.name == name:
            return backup
    command = hint("backup list", given, DESTINATION_OPTIONS, destination=given.destination)
    raise Missing(f"there is no backup {name}; {command} shows the names")


def _before_losses(repository: Repository) -> dict[str, str]:
    """The backups that precede the loss of data or a key, each with an explanation. That needs the key."""
    try:
        turnover = None if repository.is_locked else read_turnover(repository)
    except Corrupt as error:
        print_error(f"warning: {error}")
        return {}
    incidents = [incident for incident in turnover.incidents if not incident.is_regular] if turnover else []
    return backups_before_losses(incidents, trusted_date())


def _known_as_damaged(repository: Repository) -> set[str]:
    return {*repository.damage_report().names, *inventory.lacking_backups(repository.files)}


def _list(repository: Repository, listing: BackupListing[BackupManifest], *, as_json: bool) -> int:
    external = partial(PublishedHolds(repository).of, now_ms=now_ms())
    notes, damaged = _before_losses(repository), _known_as_damaged(repository)
    notes |= {each.name: _DAMAGED for each in listing.backups if each.is_complete and each.name in damaged}
    rows = [
        {
            "name": backup.name,
            "created_ms": backup.created_ms,
            "complete": backup.is_complete and backup.name not in damaged and not external(backup).may_be_lost,
            "metadata_only": backup.metadata_only,
            "objects": backup.database.objects,
            "object_bytes": backup.database.object_bytes,
            "written_bytes": backup.counts.written_bytes,
            "master_keys": list(backup.master_keys),
            "encrypted": bool(repository.key_id),
            "external_data": external(backup).text,
            "note": notes.get(backup.name, ""),
        }
        for backup in listing.backups
    ]
    print_lines([format_json({"backups": rows})] if as_json else format_table(rows))
    if repository.damage_report().document:
        print_error("warning: damage was found since the last backup; `zapfs backup verify` shows which ones have it")
    return int(bool(listing.unreadable))


class _Findings(NamedTuple):
    """The result of a verification, by backup. `problems`: "" for none. `lacking`: why the keys are not sufficient.
    `report(names)` leaves the damage at the destination. `others`: the backups that were not chosen, and have it."""

    problems: dict[str, str]
    lacking: dict[str, str]
    report: Callable[[Sequence[str]], object]
    others: Sequence[str] = ()


def _verify(
    opened: recovery.OpenedDestination,
    backups: Sequence[BackupManifest],
    listing: BackupListing[BackupManifest],
    keys: Sequence[bytes],
    offload: ThreadPool,
) -> int:
    """Verify some backups of a listing, and return the exit status. `keys`: those specified, or else the node's. Only
    specified keys must suffice, because after a rotation the old key is rightly only in the recovery file."""
    repository, unreadable = opened.repository, listing.unreadable
    if not backups and not unreadable:
        raise Missing(f"{repository.name} has no finished backup")
    problems, lacking, report, others = _examine(opened, backups, listing.backups, keys, offload)
    intact = "intact (checksums only)" if repository.is_locked else "intact"
    external = partial(PublishedHolds(repository).of, now_ms=now_ms())
    for each in backups:
        problem = problems[each.name] or each.database.damage or external(each).problem
        if not problem and each.name in lacking:
            reason = lacking[each.name]
            problem = f"not restorable, because {reason}" if opened.keys else f"intact ({reason})"
        print_line(f"{each.name}: {problem or intact}")
    if lacking and not opened.keys:
        print_error(
            f"warning: the master keys of this node cannot restore {', '.join(lacking)}. Check that the recovery file "
            "can, with `zapfs backup verify --recovery-file FILE`"
        )
    elif lacking:
        print_error(
            f"the specified keys cannot restore {', '.join(lacking)}. Update the file with `zapfs backup recovery-file`"
        )
    if unreadable or repository.damaged_markers or any(problems.values()):
        report([name for name, problem in problems.items() if problem] + list(others))
        return 1
    # Only the newest one counts, because each metadata-only backup releases the data of its predecessor.
    is_lost = external(backups[0]).may_be_lost or any(each.database.damaged_objects for each in backups)
    return int(is_lost or bool(lacking and opened.keys))


def _examine(
    opened: recovery.OpenedDestination,
    backups: Sequence[BackupManifest],
    listed: Sequence[BackupManifest],
    keys: Sequence[bytes],
    offload: ThreadPool,
) -> _Findings:
    repository = opened.repository
    if repository.is_locked:
        problems, packs = keyless.verify_checksums(repository, backups, offload)
        return _Findings(problems, {}, partial(_report_packs, repository, packs))
    with (
        tempfile.TemporaryDirectory(prefix="zapfs-verify-") as directory,
        closing(Catalog(Path(directory, "catalog.db"))) as catalog,
    ):
        blocks = BlockStore(repository.files, catalog, offload.call, os.urandom)
        with shown_progress("verify") as progress:
            progress.begin("reading the destination")
            blocks.load(progress)
            problems = contents.verify_backups(blocks, backups, progress)
            lacking = key_problems(blocks, backups, keys) if keys else {}
            unread = [each for each in listed if each.name not in problems and any(problems.values())]
            others = contents.all_affected(blocks, [], unread, progress)
    if opened.shortfall:
        lacking = dict.fromkeys(problems, opened.shortfall) | lacking
    return _Findings(problems, lacking, partial(damage.report, repository, blocks), others)


def _report_packs(repository: Repository, packs: Sequence[str], names: Sequence[str]) -> None:
    with damage.recording(repository):
        inventory.report_packs(repository.files, packs)
        repository.report_damage(names, now_ms(), packs)


def _refuse_empty_backup(manifest: BackupManifest, backups: Sequence[BackupManifest], *, is_named: bool) -> None:
    """A backup that was chosen by name is restored for its accounts and buckets, as is one without an alternative."""
    other = next((backup for backup in backups if backup.database.objects), None)
    text = f"backup {manifest.name} has no objects"
    if other is not None:
        text += f"; the newest backup with objects is {other.name}, which has {other.database.objects}"
        if not is_named:
            raise Missing(f"nothing was restored: {text}. Choose a backup with --name")
    print_error(f"warning: {text}")


def _restore(
    given: argparse.Namespace,
    settings: Settings,
    opened: recovery.OpenedDestination,
    listing: BackupListing[BackupManifest],
    offload: ThreadPool,
) -> int:
    repository, keys = opened.repository, opened.keys
    name = given.name or ""
    if not name and (unfinished := unfinished_backup(settings)) in {each.name for each in listing.backups}:
        name = unfinished
        print_error(f"resuming the interrupted restore of backup {name}")
    if not name and listing.unreadable:
        raise CannotStart("the newest backup is unknown because a manifest cannot be read: choose one with --name")
    newest_complete = next((each for each in listing.backups if each.is_complete), None)
    manifest = _named(listing, name, given) if name else newest_complete
    if manifest is None:
        raise Missing(f"{repository.name} has no complete backup; an incomplete one can be chosen with --name")
    if not manifest.database.objects:
        _refuse_empty_backup(manifest, listing.backups, is_named=bool(name))
    if not name and manifest != listing.backups[0]:
        print_error(f"{listing.backups[0].name} is newer but incomplete; --name restores it")
    elif manifest != listing.backups[0]:
        print_error(f"warning: newer backups exist, up to {listing.backups[0].name}; later backups can displace them")
    if manifest.is_complete and manifest.name in _known_as_damaged(repository):
        print_error(f"warning: damage was found in backup {manifest.name}; --name restores another one")
    earlier = {backup.name for backup in listing.backups if backup.sequence < manifest.sequence}
    for kept, note in _before_losses(repository).items():
        if kept in earlier:
            print_error(f"warning: backup {kept} may be the better choice for --name: {note}")
    if problem := PublishedHolds(repository).of(manifest, now_ms()).problem:
        print_error(f"warning: backup {manifest.name} is {problem}. Run `zapfs fsck` after the restore")
    recovery.report_differences(opened.file, settings, has_new_destination=given.disable_keys)
    request = RestoreRequest(repository, manifest, keys, Progress(), print_error, login=opened.login)
    request = request._replace(on_damage=partial(damage.report, repository), listed=listing.backups)
    code = restore.run(given, settings, request, offload)
    if problem and manifest.database.tiered_objects:  # the restore has checked all other data
        print_error("tiered data may have been deleted since this backup; `zapfs fsck` lists the affected objects")
        return 1
    return code
