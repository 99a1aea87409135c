"""`zapfs backup restore` of a whole backup. The settings say whether the target is a server or a cluster."""

import argparse
import os
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from app.adapters.cluster.local import StateFileWriter
from app.adapters.metadata.verified import ACCEPT_NOTE
from app.backup.procedures import offline, restore
from app.backup.procedures.backup_checkpoint import as_checkpoint
from app.backup.procedures.cluster_restore import RestoreSite, restore_into
from app.backup.procedures.offline import ObjectList
from app.backup.procedures.restore_source import RestoreRequest
from app.cli.backup import checkpoints
from app.cli.backup.reports import object_lines, shown_progress, tier_lines
from app.cli.hints import LOCAL_OPTIONS, hint
from app.cli.output import format_harm, format_time, print_error, print_line, print_lines
from app.config.settings import Settings
from app.core.cluster.shared_settings import SettingValues
from app.core.errors import WrongDatabase
from app.core.harm import UNREADABLE
from app.operations.clock import now_ms
from app.operations.node import data_dir, shared_files
from app.operations.node.data_dir import CannotStart, DataDir, DataDirInUse
from app.operations.storage import stores
from app.operations.storage.disk_preparation import recover_storage
from app.runtime.tasks import ThreadPool
from app.services.cluster.serving_gateways import ServingGateways
from app.services.lookups import has_note, read_note

_ACCEPTANCE_SECONDS: Final = 60
_PAUSED: Final = (
    "Garbage collection and lifecycle rules are paused. Review the lifecycle rules, which were restored from the "
    "backup."
)
_COPY: Final = (
    "This copy is isolated: it does not write to tiers, replication targets, notification targets or backup "
    "destinations.",
    "If this is a rehearsal, do not promote the copy: it would delete data that the original needs.",
)


def run(given: argparse.Namespace, settings: Settings, request: RestoreRequest, offload: ThreadPool) -> int:
    """Returns the exit code. Raises CannotStart, CommandRefused, MigrationError, StoreError, OSError, sqlite3.Error."""
    owner = data_dir.read_owner(settings.data_dir)
    if request.manifest.metadata_only and not (owner or settings.cluster_secret or settings.metadata_url):
        if given.disable_keys:
            raise ValueError("--disable-keys does not apply to a metadata-only backup, which keeps the present keys")
        with as_checkpoint(settings, request, offload) as checkpoint:
            options = argparse.Namespace(**vars(given), with_control_state=False, keep_database=False)
            return checkpoints.restore(options, settings, [checkpoint], request.keys)
    if given.dry_run or given.allow:
        raise ValueError("--dry-run and --allow need --bucket; a whole backup is restored only into an empty database")
    request = request._replace(declared_buckets=settings.buckets, disables_keys=given.disable_keys, show=print_line)
    key_lines: list[str] = []
    if settings.node_dir:
        request = request._replace(found_settings=lambda shared: key_lines.append(_export_settings(settings, shared)))
    with shown_progress("restore") as progress:
        request = request._replace(progress=progress, report=key_lines.extend)
        if owner or settings.cluster_secret or (settings.metadata_url and owner is not None):
            return _restore_into_installation(given, settings, request, offload, key_lines)
        lost = restore.restore_backup(settings, request, offload)
    start = f"Start the server with data_dir {settings.data_dir}{' and these devices' if settings.devices else ''}."
    return _report(request, lost, [*key_lines, start, *_next_steps(given, is_in_place=False)])


def _next_steps(given: argparse.Namespace, *, is_in_place: bool) -> list[str]:
    promote = hint("backup promote", given, LOCAL_OPTIONS)
    if is_in_place:
        return [_PAUSED, f"To end the pause, run {promote} or {hint('admin gc resume', given, LOCAL_OPTIONS)}."]
    return [
        _PAUSED,
        *_COPY,
        f"Only if the original is permanently lost or stopped, run {promote}, which also ends the pause.",
    ]


def _export_settings(settings: Settings, shared: SettingValues) -> str:
    """They are not applied, because a copy must not write to the backups and targets of its original."""
    file = shared_files.export(shared, settings.data_dir / "restored-settings")
    return f"After a promotion, apply the shared settings of the original with `zapfs node configure {file}`."


def _restore_into_installation(
    given: argparse.Namespace,
    settings: Settings,
    request: RestoreRequest,
    offload: ThreadPool,
    key_lines: Sequence[str],
) -> int:
    """The restore adds to `key_lines`."""
    is_cluster = bool(settings.cluster_secret or data_dir.read_owner(settings.data_dir))
    with (_running_cluster if is_cluster else _stopped_server)(settings, offload) as site:
        report = restore_into(settings, request, site, offload)
    lines = [*key_lines, *format_harm(each.to_json() for each in report.harm)]
    with data_dir.inspect_data_dir(settings.data_dir) as is_stopped:
        lines += [f"Start the {'gateway' if is_cluster else 'server'}."] if is_stopped else []
    code = _report(request, report.lost, [*lines, *_next_steps(given, is_in_place=report.is_in_place)])
    if not is_stopped:
        _await_acceptance(settings)
    return code or int(any(each.kind == UNREADABLE for each in report.harm))


@contextmanager
def _running_cluster(settings: Settings, offload: ThreadPool) -> Iterator[RestoreSite]:
    from app.adapters.cluster.client import RemoteCluster  # a server does not need gRPC
    from app.cli.maintenance import open_cluster_chunks
    from roles.control.cluster_client import manager_access

    owner, found = f"gateway {settings.node_id}", data_dir.read_owner(settings.data_dir)
    if not (settings.cluster_secret and settings.node_id and settings.managers) or found not in (None, owner):
        raise CannotStart("to restore a cluster, run this command on a gateway, with the --config of that gateway")
    with ExitStack() as stack:
        if found is None or not settings.metadata_url:
            try:
                stack.callback(os.close, data_dir.claim(settings.data_dir, "", now_ms(), owner))
            except DataDirInUse as error:
                raise CannotStart("this gateway uses SQLite: stop it, then repeat the command") from error
            restore.give_to_owner(
                settings.data_dir, [settings.data_dir / data_dir.MARKER, settings.data_dir / data_dir.LOCK]
            )
        cluster = stack.enter_context(
            closing(RemoteCluster(manager_access(settings, settings.managers), time.monotonic))
        )
        cluster.start()
        if not cluster.wait_known():
            raise CannotStart(f"no manager responds at {', '.join(settings.managers)}: start or recover them first")
        cluster.read_barrier()
        chunks = stack.enter_context(open_cluster_chunks(settings, cluster.state, offload))
        yield RestoreSite(
            cluster, chunks, partial(_serving, ServingGateways("", "", cluster.fetch_health, time.monotonic))
        )


def _serving(gateways: ServingGateways) -> Sequence[str]:
    """Heartbeats show the loss of a database only after some seconds."""
    while (found := gateways.observe()) is not None:
        if found.is_settled:
            return found.serving
        time.sleep(1)
    raise CannotStart("the managers do not respond; repeat the command when they have a leader")


@contextmanager
def _stopped_server(settings: Settings, offload: ThreadPool) -> Iterator[RestoreSite]:
    with ExitStack() as stack:
        stack.callback(os.close, data_dir.take_lock(settings.data_dir))
        stack.callback(restore.give_to_owner, settings.data_dir, [settings.data_dir, *map(Path, settings.devices)])
        recover_storage(settings)
        cluster = stack.enter_context(closing(StateFileWriter(DataDir(settings.data_dir).cluster)))
        yield RestoreSite(
            cluster, stack.enter_context(offline.open_chunks(settings, cluster.state(), offload)), lambda: ()
        )


def _await_acceptance(settings: Settings) -> None:
    """Return when a gateway serves the restored database. Raises WrongDatabase."""
    deadline = time.monotonic() + _ACCEPTANCE_SECONDS
    with closing(stores.open_metadata(settings)) as store:
        while has_note(store, ACCEPT_NOTE):
            if time.monotonic() > deadline or read_note(store, ACCEPT_NOTE, bool, False):
                raise WrongDatabase("the gateways have not accepted the restored database; their /ready shows why")
            time.sleep(0.2)


def _report(request: RestoreRequest, lost: ObjectList, lines: list[str]) -> int:
    manifest, summary = request.manifest, request.manifest.database
    print_line(f"restored backup {manifest.name} of {format_time(manifest.created_ms)}: {summary.objects} objects")
    print_lines([*tier_lines(summary.tiered_objects), *lines])
    if lost.count:
        print_lines(object_lines("objects whose data is missing from the backup", lost.count, lost.first, lost.file))
        print_error("the restore is incomplete")
    return int(bool(lost.count))
