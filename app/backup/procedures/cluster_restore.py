"""Restores a backup into an installation that has a control state and devices, but no objects in its database.

That is a newly installed cluster, or the original after the loss of its database. Nothing is deleted from the devices.
`restoring/` of the node's data directory has the progress, and the same command resumes. See docs/internals/backup.md.
"""

import json
import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from app.adapters.cluster.backups import size_in_command
from app.adapters.metadata.verified import ACCEPT_NOTE, ID_NOTE
from app.backup.procedures import offline
from app.backup.procedures.chunk_restore import ChunkRestore
from app.backup.procedures.offline import ObjectList
from app.backup.procedures.restore import PLAN, give_to_owner, read_plan
from app.backup.procedures.restore_source import (
    LOST_OBJECTS,
    OpenBackup,
    RestoreRequest,
    open_backup,
    profile_command,
    without_object_data,
)
from app.backup.procedures.revived_keys import KEYS_FILE, active_secrets, report_keys
from app.backup.procedures.rollback_harm import Rollback, database_harm
from app.backup.procedures.target_database import TargetDatabase
from app.backup.stores.chunk_map import ChunkMap
from app.core.cluster import ClusterState
from app.core.cluster.database import wrong_database_reason
from app.core.cluster.merging import merged_keys
from app.core.harm import Harm, summarize
from app.core.placement.cluster_map import IN, STANDARD
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.operations.database.gateway_database import RememberedMark
from app.operations.node import credentials, data_dir
from app.operations.node.credentials import root_account, sealer_of
from app.operations.node.data_dir import RESTORING, CannotStart, DataDir
from app.operations.options import NodeOptions
from app.ports.cluster import Cluster
from app.ports.storage import ChunkStore
from app.runtime.durable_files import make_directory, write_durably
from app.runtime.presence import exists, matching
from app.runtime.tasks import ThreadPool
from app.services.cluster.state_import import import_refusal, import_state


class ClusterRestoreReport(NamedTuple):
    """The result of a restore. `is_in_place`: the installation is the one that was backed up.
    `harm`: what the older database exposes."""

    lost: ObjectList
    is_in_place: bool
    harm: tuple[Harm, ...]


class RestoreSite(NamedTuple):
    """The target of a restore. `serving()`: the gateways that are using a database."""

    cluster: Cluster
    chunks: ChunkStore
    serving: Callable[[], Sequence[str]]


def restore_into(
    settings: NodeOptions, request: RestoreRequest, site: RestoreSite, offload: ThreadPool
) -> ClusterRestoreReport:
    """Raises CannotStart, CommandRefused, MigrationError, StoreError, OSError, sqlite3.Error."""
    cluster, chunks = site.cluster, site.chunks
    directory, target = DataDir(settings.data_dir), TargetDatabase(settings, request)
    keys = credentials.master_keys(settings, directory, create=False)
    if problem := credentials.undecryptable(cluster.state(), keys):
        raise CannotStart(f"the master key of these settings is not that of the managers: {problem}")
    target.require_unused()
    with _workspace(settings) as work, open_backup(settings, request, work, offload) as backup:
        is_known = _root_id(cluster.state()) == _root_id(backup.state)
        is_in_place = is_known and (
            backup.state.cluster_id == cluster.state().cluster_id or not settings.cluster_secret
        )
        _require_target(settings, backup, cluster.state(), is_in_place=is_in_place)
        remedy = "disable it first, or restore into a new cluster with other root credentials"
        backup.require_new_keys(active_secrets(cluster.state(), sealer_of(keys)), remedy)
        if not is_known:
            _require_new_cluster(settings, backup, cluster.state(), target)
        else:
            _require_no_other_database(settings, site, target)
        backup.fetch_database()
        _begin_plan(settings, backup, cluster.state())
        target.claim()
        if not is_known:
            commands = credentials.command_submitter(cluster, CLOCK_AND_IDS)
            import_state(commands, backup.state_for(sealer_of(keys)), size_in_command, _restore_id(backup))
        elif cluster.state().imported != _restore_id(backup):
            request.say("the present accounts, keys and policies are kept")
        _define_classes(backup, cluster)
        report = _restore_chunks(backup, cluster.state(), chunks, directory.root, is_in_place=is_in_place)
        database_id = cluster.state().database_id or os.urandom(16).hex()
        notes = {ID_NOTE: database_id.encode(), ACCEPT_NOTE: b""}
        backup.finish_database(sealer_of(keys), notes, is_new=not is_in_place)
        target.install(backup.database)
        give_to_owner(directory.root, matching(directory.root, "metadata") + matching(directory.root, "set-aside"))
        if cluster.state().imported == _restore_id(backup):
            request.report(report_keys(backup.state, cluster.state(), directory.root / KEYS_FILE))
            give_to_owner(directory.root, [directory.root / KEYS_FILE])
    return report


@contextmanager
def _workspace(settings: NodeOptions) -> Iterator[Path]:
    """The directory stays after a failure, once it has progress."""
    work = settings.data_dir / RESTORING
    make_directory(work, 0o700)
    lock = data_dir.take_lock(work)
    try:
        yield work
        (work / PLAN).unlink()
    finally:
        if not exists(work / PLAN):
            shutil.rmtree(work, ignore_errors=True)
        os.close(lock)


def _root_id(state: ClusterState) -> str:
    root = root_account(state)
    return "" if root is None else root.canonical_id


def _restore_id(backup: OpenBackup) -> str:
    return backup.request.manifest.database.digest[:32]


def _require_target(settings: NodeOptions, backup: OpenBackup, state: ClusterState, *, is_in_place: bool) -> None:
    if not (is_in_place or settings.cluster_secret):
        raise CannotStart(f"{settings.data_dir} belongs to another server: a restore needs empty directories")
    if backup.request.manifest.metadata_only and not is_in_place:
        raise without_object_data(backup.request.manifest)
    if not is_in_place and state.imported not in ("", _restore_id(backup)):
        lacks_keys = merged_keys(state.kms_keys, backup.state.kms_keys.values()) != dict(state.kms_keys)
        if state.origin.is_copy or lacks_keys:
            raise CannotStart(
                "nothing was restored, because this cluster has the accounts and keys of another backup. Select that "
                "backup with --name, or install a new cluster"
            )
    if settings.cluster_secret and not state.placement.profiles:
        raise CannotStart("the cluster has no devices yet: run `zapfs admin cluster add-devices --waiting`")


def _require_new_cluster(
    settings: NodeOptions, backup: OpenBackup, state: ClusterState, target: TargetDatabase
) -> None:
    """Only the cluster's own database can prove that nothing depends on the accounts that an import replaces."""
    if reason := import_refusal(state, _restore_id(backup)):
        raise CannotStart(f"nothing was restored, because {reason}")
    if not (
        _is_current(settings, state, target) and target.has_partitions_of(RememberedMark(settings).expected(state))
    ):
        raise CannotStart(
            "nothing was restored: the backup is from another installation, and this cluster may have objects in "
            "another database than the configured one. Restore into a newly installed cluster"
        )


def _require_no_other_database(settings: NodeOptions, site: RestoreSite, target: TargetDatabase) -> None:
    """Its garbage collection would delete data that this restore has found."""
    if not _is_current(settings, site.cluster.state(), target) and (names := site.serving()):
        raise CannotStart(
            f"nothing was restored, because another database is in use by {', '.join(names)}. To replace it, stop "
            "those gateways first. To recover objects, use --bucket; for a drill, install a separate cluster"
        )


def _is_current(settings: NodeOptions, state: ClusterState, target: TargetDatabase) -> bool:
    return not wrong_database_reason(target.mark(), RememberedMark(settings).expected(state))


def _begin_plan(settings: NodeOptions, backup: OpenBackup, state: ClusterState) -> None:
    work = backup.database.parent
    plan = {"backup": backup.request.manifest.name, "database": _restore_id(backup), "cluster": state.cluster_id}
    if read_plan(settings) != plan:
        for stale in matching(work, "chunks.db*"):
            stale.unlink()
        write_durably(work / PLAN, json.dumps(plan).encode())


def _define_classes(backup: OpenBackup, cluster: Cluster) -> None:
    """The classes that the cluster has, STANDARD among them, keep their profiles."""
    original, placement = backup.state.placement, cluster.state().placement
    devices = sum(device.state == IN for device in placement.devices.values())
    for name, number in original.classes.items():
        if name not in placement.classes and (default := placement.profile_for(STANDARD)):
            command = profile_command(original.profiles[number], devices, default, backup.request.say)
            credentials.command_submitter(cluster, CLOCK_AND_IDS).submit(command)


def _restore_chunks(
    backup: OpenBackup, state: ClusterState, chunks: ChunkStore, root: Path, *, is_in_place: bool
) -> ClusterRestoreReport:
    work = backup.database.parent
    with closing(ChunkMap(work / "chunks.db")) as moved:
        copying = ChunkRestore(backup, moved, chunks, state.placement)
        copying.resume_on_shared_devices()
        copying.run(is_in_place=is_in_place)
        backup.request.progress.begin("updating the database")
        damaged = backup.request.manifest.database.damaged_objects
        lost = offline.write_object_list(moved.lost_objects(backup.database, damaged), root / LOST_OBJECTS)
        harm: tuple[Harm, ...] = ()
        if state.imported != _restore_id(backup):
            rollback = Rollback(work / "none", backup.database, state, moved.is_lost, now_ms())
            harm = summarize(database_harm(rollback), ())
        moved.rewrite(backup.database)
    return ClusterRestoreReport(lost, is_in_place, harm)
