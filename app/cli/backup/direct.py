"""The forms of `zapfs backup list` and `restore` that read objects from a destination without a server.

Functions raise CannotStart, StoreError, OSError, ValueError and sqlite3.Error. Manual:
docs/reference/backup.md
"""

import argparse
import os
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

from app.adapters.kms.services import ConfiguredKeyServices
from app.backup.procedures import master_keys
from app.backup.procedures.direct_reading import DirectBackups, open_directly
from app.backup.procedures.extraction import FAILED, UNCHANGED, WRITTEN, Extraction
from app.backup.rules.ports import StoredBackup
from app.backup.rules.progress import Progress
from app.backup.services.access import ContentsQuery, bucket_page, object_page
from app.backup.services.selection import SelectedObjects, advice_on_other_backups
from app.backup.stores import contents
from app.backup.stores.output_directory import OutputDirectory
from app.backup.stores.repository import BackupListing
from app.backup.stores.snapshot import object_name
from app.cli.backup import damage, recovery
from app.cli.backup.reports import shown_progress
from app.cli.output import format_size, format_time, print_error, print_line
from app.config.settings import Settings
from app.core import limits
from app.core.errors import Missing, S3Error
from app.core.model import Bucket, Version
from app.core.s3.versions import parse_version_id, version_text
from app.operations.node.credentials import sealer_of
from app.runtime.presence import is_dir
from app.runtime.tasks import ThreadPool
from app.services.jobs.sources import SelectedRange
from app.services.kms import Keyring
from app.services.storage.encryption import ObjectEncryption
from roles.control.key_services import configured_services

_THREADS: Final = 2


@contextmanager
def _opened(
    given: argparse.Namespace, settings: Settings, progress: Progress
) -> Iterator[tuple[recovery.OpenedDestination, DirectBackups]]:
    with closing(ThreadPool(_THREADS)) as offload:
        opened = recovery.open_destination(given, settings, offload)
        with open_directly(opened.repository, offload, progress, partial(damage.report, opened.repository)) as backups:
            damage.show_unreadable(opened.repository, BackupListing(backups.manifests(), backups.unreadable))
            yield opened, backups


@contextmanager
def listing(given: argparse.Namespace, settings: Settings) -> Iterator[Callable[[dict[str, Any]], Any]]:
    """A function that responds like the admin API's listing of a backup's contents."""
    with _opened(given, settings, Progress()) as (_, backups):
        yield partial(_contents, backups)


def _contents(backups: DirectBackups, body: dict[str, Any]) -> dict[str, Any]:
    query = ContentsQuery(**body)
    backup = backups.backup(query.name)
    if query.bucket:
        page = object_page(backup.store, _bucket(backups, backup, query.bucket), query)
    else:
        page = bucket_page(backup.store, "", query)
    names = [manifest.name for manifest in backups.manifests()]
    return {"name": backup.manifest.name, "created_ms": backup.manifest.created_ms, "backups": names, **page}


def restore(given: argparse.Namespace, settings: Settings) -> int:
    """Write the selected objects to files. Returns the exit code."""
    selected = _selection(given)
    root = Path(given.to_directory) if given.to_directory else Path(given.to_file).parent
    with shown_progress("restore") as progress, _opened(given, settings, progress) as (opened, backups):
        if opened.destination.directory and root.resolve().is_relative_to(Path(opened.destination.directory).resolve()):
            raise ValueError(f"{root} is inside the backup destination")
        backup = backups.backup(given.name or "")
        saved = _bucket(backups, backup, given.bucket, selected)
        _require_objects(backups, backup, saved, selected)
        sealing = _sealing(backups, backup, [*opened.keys, *recovery.own_keys(settings)], settings)
        progress.begin("writing files")
        with closing(OutputDirectory(root, os.urandom)) as directory:
            objects = _with_paths(backup, saved, selected, given.to_file)
            extraction = Extraction(backup, backups.blocks, sealing, directory, progress)
            report = partial(_report, saved, selected)
            counts = extraction.run(objects, partial(report, "not written"), partial(report, "warning"))
    manifest = backup.manifest
    print_line(
        f"backup {manifest.name} of {format_time(manifest.created_ms)}: {counts[WRITTEN]} objects "
        f"({format_size(progress.done_bytes)}) written to {given.to_file or root}, {counts[UNCHANGED]} already there, "
        f"{counts[FAILED]} failed"
    )
    if counts[FAILED]:
        print_error("the restore is incomplete. With --key and --to-file, an object can be written under another name")
    return int(bool(counts[FAILED]))


def _selection(given: argparse.Namespace) -> SelectedObjects:
    keys = tuple(given.key or ())
    prefixes = tuple(given.prefix or (() if keys else ("",)))
    if (given.version_id or given.to_file) and (len(keys) != 1 or prefixes or given.versions):
        option = "--to-file" if given.to_file else "--version-id"
        raise ValueError(f"{option} requires exactly one --key, and neither --prefix nor --versions")
    if given.to_file and (given.to_file.endswith("/") or is_dir(Path(given.to_file))):
        raise ValueError(f"{given.to_file} is a directory; use --to-directory")
    try:
        parse_version_id(given.version_id or "null")
    except S3Error:
        raise ValueError("--version-id is not a version ID; `zapfs backup list --versions` shows them") from None
    return SelectedObjects(keys, prefixes, given.versions, given.version_id or "")


def _bucket(backups: DirectBackups, backup: StoredBackup, name: str, selected: SelectedObjects | None = None) -> Bucket:
    try:
        return backup.store.bucket_get(name)
    except Missing:
        has_it = partial(_has_objects, name, selected or SelectedObjects(), selected.ranges if selected else [])
        advice = advice_on_other_backups(backups, backup.manifest.name, has_it)
        raise Missing(f"the backup {backup.manifest.name} does not contain the bucket {name}. {advice}") from None


def _require_objects(backups: DirectBackups, backup: StoredBackup, saved: Bucket, selected: SelectedObjects) -> None:
    for keys in selected.ranges:
        has_it = partial(_has_objects, saved.name, selected, [keys])
        if not has_it(backup):
            advice = advice_on_other_backups(backups, backup.manifest.name, has_it)
            raise Missing(f"the backup {backup.manifest.name} does not contain {selected.describe(keys)}. {advice}")


def _has_objects(bucket: str, selected: SelectedObjects, ranges: list[SelectedRange], backup: StoredBackup) -> bool:
    try:
        saved = backup.store.bucket_get(bucket)
    except Missing:
        return False
    return all(next(selected.objects(backup.store, saved, keys, page_size=4), None) for keys in ranges)


def _sealing(backups: DirectBackups, backup: StoredBackup, keys: list[bytes], settings: Settings) -> ObjectEncryption:
    """The keys of SSE-S3 and SSE-KMS are in the control state of the backup."""
    document = contents.read_small_file(backups.blocks, backup.manifest.control_blocks)
    state, used = master_keys.decrypt_state(document, keys, backup.manifest.master_keys)
    services = ConfiguredKeyServices(
        configured_services(settings), time.monotonic, lambda event, reason: print_error(f"{event}: {reason}")
    )
    return ObjectEncryption(Keyring(lambda: state, sealer_of(used).open_material, services=services), os.urandom)


def _with_paths(
    backup: StoredBackup, saved: Bucket, selected: SelectedObjects, to_file: str | None
) -> Iterator[tuple[Version, bytes]]:
    """With --versions, the name of a noncurrent version ends with its ID."""
    for keys in selected.ranges:
        for version in selected.objects(backup.store, saved, keys, limits.LIST_KEYS_MAX):
            if to_file:
                yield version, os.fsencode(Path(to_file).name)
            elif selected.versions and not _is_current(backup, version) and not _is_folder(version):
                yield version, version.key + b"@" + version_text(version).encode()
            else:
                yield version, version.key


def _is_current(backup: StoredBackup, version: Version) -> bool:
    return backup.store.versions_scan(version.bucket_id, version.key, None, None, 1)[0].seq == version.seq


def _is_folder(version: Version) -> bool:
    return version.key.endswith(b"/") and not version.size


def _report(saved: Bucket, selected: SelectedObjects, label: str, version: Version, reason: str) -> None:
    suffix = f" ({version_text(version)})" if selected.names_versions else ""
    print_error(f"{label}: {object_name(saved.name, version.key)}{suffix}: {reason}")
