"""`zapfs migrate --delete-minio-files`: frees the space of a volume that was taken over, after verifying the copy."""

import multiprocessing
import sqlite3
import sys
from contextlib import closing

from app.adapters.minio_volume.drive import MinioDrive
from app.adapters.minio_volume.index import VolumeIndex, is_current
from app.adapters.minio_volume.metadata import Unreadable
from app.adapters.minio_volume.removal import BEING_DELETED, remove_minio_files
from app.adapters.minio_volume.survey import VolumeSurvey
from app.cli import maintenance
from app.cli.output import print_error, print_line
from app.config.settings import Settings
from app.config.volume import MINIO_INDEX, minio_volume
from app.core.errors import StoreError
from app.core.foreign_text import Verbatim
from app.core.s3.migration import TAKEOVER, Migration
from app.operations.node import server_places
from app.operations.node.data_dir import MARKER, CannotStart, DataDir, inspect_data_dir
from app.operations.storage import stores
from app.ports.metadata import MetadataStore
from app.runtime.presence import exists
from app.runtime.process import act_as_owner
from app.services.bucket_migration.worker import FORCED, read_progress
from roles.jobs.takeover import LEFT_BEHIND, SESSIONS, begun_takeover, changes_in_minio, remark_lines


def delete(settings: Settings, *, force: bool) -> int:
    """Returns the exit code. `force`: also if something was not taken over."""
    volume = minio_volume(settings)
    drive = MinioDrive(volume or settings.data_dir.parent)
    try:
        if volume is None or not any(
            map(exists, (drive.system, volume / BEING_DELETED, settings.data_dir / MINIO_INDEX))
        ):
            raise CannotStart(
                f"there are no files of MinIO beside {settings.data_dir}; name the volume in --data-dir, or in "
                "--minio-takeover-from if it is elsewhere"
            )
        _verify(settings, drive, force=force)
    except (CannotStart, StoreError, OSError) as error:
        print_error(f"nothing was deleted: {error}")
        return 1
    try:
        with closing(VolumeIndex(settings.data_dir / MINIO_INDEX)) as index:
            kept = remove_minio_files(drive, index)
        (settings.data_dir / MINIO_INDEX).unlink(missing_ok=True)
    except (OSError, Unreadable, sqlite3.Error) as error:
        print_error(f"not all files were deleted: {error}. Fix the cause, and repeat this command")
        return 1
    print_line(
        f"MinIO's files in {drive.root} were deleted" + (f"; other files remain in {', '.join(kept)}" if kept else "")
    )
    return 0


def _verify(settings: Settings, drive: MinioDrive, *, force: bool) -> None:
    activity = drive.activity()
    # The check acts as the owner of the data directory, who may not be allowed to delete MinIO's files.
    check = multiprocessing.get_context("fork").Process(target=lambda: sys.exit(_check_copy(settings, drive, force)))
    check.start()
    check.join()
    if check.exitcode:
        raise CannotStart("the check failed for the reasons above")
    if drive.server_pid() or drive.activity() != activity:
        raise CannotStart(f"MinIO is using {drive.root}")


def _check_copy(settings: Settings, drive: MinioDrive, force: bool) -> int:
    try:
        survey = VolumeSurvey(drive).run() if exists(drive.system) else None
        activity, in_use = drive.activity(), server_places.with_database(settings)
        act_as_owner(in_use.data_dir / MARKER)
        with inspect_data_dir(in_use.data_dir) as alone:
            if not (in_use.metadata_url or exists(DataDir(in_use.data_dir).database)):
                raise CannotStart("the database is missing; see `zapfs database status`")
            with closing(stores.read_metadata(in_use, is_in_use=not alone)) as store:
                _require_complete(store, survey, force=force)
        if not (survey or force or exists(drive.root / BEING_DELETED)):
            raise CannotStart(
                f"{drive.system} is missing, so the files cannot be compared with the copy. Check that {drive.root} is "
                "the volume, and pass --force to delete the objects that still have the versions that were taken over"
            )
        if survey and not is_current(settings.data_dir / MINIO_INDEX, activity):  # MinIO may be in another container
            raise CannotStart("MinIO may have run since ZapFS last started; stop it, and restart ZapFS first")
    except (CannotStart, StoreError, OSError, sqlite3.Error) as error:
        print_error(str(error))
        return 1
    return maintenance.fsck(settings)


def _require_complete(store: MetadataStore, survey: VolumeSurvey | None, *, force: bool) -> None:
    """Raises CannotStart. `survey`: None without .minio.sys."""
    takeover = begun_takeover(store)
    if takeover is None or takeover.state != "finished":
        raise CannotStart(f"the takeover has not finished; see `zapfs admin migrate status {TAKEOVER}`")
    if survey is None:
        return
    if changes := [*map(str, changes_in_minio(store, survey).since_accepted), *survey.problems.lines()]:
        heading = "MinIO's data has changed since the takeover began; a start of ZapFS shows how to continue"
        raise CannotStart(Verbatim.of_lines([heading, *(f"  {change}" for change in changes)]))
    left = [*survey.omissions.lines(), *_given_up(store, takeover)]  # a rollback may have added omissions
    lines = dict.fromkeys([*remark_lines(takeover), *(LEFT_BEHIND + line for line in left)])
    for line in lines:
        print_error(f"takeover: {line}")
    if not force and any(
        line.startswith(LEFT_BEHIND) and not line.startswith(LEFT_BEHIND + SESSIONS) for line in lines
    ):
        raise CannotStart("the takeover is incomplete; pass --force to delete MinIO's files nevertheless")


def _given_up(store: MetadataStore, takeover: Migration) -> list[str]:
    """The losses that an operator has accepted. `forced` describes only the last `migrate finish`."""
    lines = ["it was finished with --force"] if takeover.forced else []
    for bucket in takeover.buckets:
        progress = read_progress(store, takeover.name, bucket)
        if progress.problem.startswith(FORCED):
            lines += [f"{bucket}: {progress.problem}", *(f"{bucket}/{key}: {why}" for key, _, why in progress.failures)]
    return lines
