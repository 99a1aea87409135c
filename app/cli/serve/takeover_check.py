"""`zapfs server --check-takeover`: finds out whether a MinIO volume can be taken over. It only reads the volume."""

import os
import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

from app.adapters.cluster.local import StateFileWriter
from app.adapters.kms.local import Sealer
from app.adapters.minio_volume.drive import MinioDrive
from app.adapters.minio_volume.survey import Findings, VolumeSurvey
from app.cli.output import format_size, print_error, print_line
from app.cli.serve.takeover import ONLINE, destination_problems, needed_bytes, scan
from app.config.settings import Settings
from app.config.volume import MINIO_INDEX, minio_volume
from app.core.callbacks import do_nothing
from app.core.errors import CommandRefused, StoreError
from app.operations.clock import CLOCK_AND_IDS
from app.operations.node.data_dir import CannotStart, DataDir, create_directories
from app.operations.storage import stores
from app.runtime.minio_drives import MINIO_SYSTEM
from roles.control.control_plane import prepare_control_state
from roles.jobs.takeover import TakeoverDeps, begin, remark_lines


def run(settings: Settings) -> int:
    """Returns 0 if a start with these settings would take the volume over, else 1."""
    volume = minio_volume(settings)
    if volume is None or not os.path.lexists(volume / MINIO_SYSTEM):
        print_error(
            f"{volume or settings.data_dir} has no {MINIO_SYSTEM}; name MinIO's volume in --data-dir, or in "
            "--minio-takeover-from if the copy goes to another directory"
        )
        return 1
    problems = Findings(lambda line: print_line(f"refused: {line}"))
    omissions = Findings(lambda line: print_line(f"left behind: {line}"))
    try:
        with tempfile.TemporaryDirectory(prefix="zapfs-takeover-") as scratch:
            index = Path(scratch, MINIO_INDEX)
            survey = VolumeSurvey(MinioDrive(volume), settings.root_secret_key, problems, omissions)
            scan(survey, index, "")
            for line in destination_problems(settings, volume, survey):
                problems.add(line)
            trial = replace(settings, data_dir=Path(scratch), minio_takeover_from=volume, metadata_url="", devices=())
            for line in _rehearse(replace(trial, restore_from=None), survey, index):
                print_line(line)
    except (CannotStart, StoreError, OSError, sqlite3.Error) as error:
        print_error(f"the check did not finish: {error}")
        return 1
    print_line(
        f"{len(survey.buckets)} buckets, {survey.versions} versions, {format_size(survey.size)}; the copy needs "
        f"{format_size(needed_bytes(settings, survey))} in {settings.data_dir}"
    )
    if problems.count:
        print_error(f"{volume} cannot be taken over. Fix the refusals ({problems.count}), or {ONLINE}")
        return 1
    print_line(f"{volume} can be taken over")
    return 0


def _rehearse(settings: Settings, survey: VolumeSurvey, index: Path) -> Iterator[str]:
    """Create the users and buckets in an empty data directory. Yields the remarks; refusals go to the survey."""
    directory = DataDir(settings.data_dir)
    create_directories(directory)
    sealer = Sealer(os.urandom(32), os.urandom, ())
    root = prepare_control_state(directory, sealer, CLOCK_AND_IDS, settings, do_nothing)
    stores.migrate_metadata(settings)
    if settings.root_keys is None:
        yield "note: the root credentials are not set; some service accounts are valid only with MinIO's"
    with closing(stores.open_metadata(settings)) as store, closing(StateFileWriter(directory.cluster)) as cluster:
        try:
            takeover = begin(settings, TakeoverDeps(store, cluster, sealer, root.access_key), survey, index)
        except CommandRefused as error:
            for line in error.message.splitlines():
                survey.problems.add(line)
            return
    printed = survey.omissions.lines()
    for line in remark_lines(takeover):
        if line.partition(": ")[2] not in printed:
            yield f"note: {line}"
