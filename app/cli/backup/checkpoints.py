"""`zapfs checkpoint list`, `verify` and `restore`: they read the server's disks directly."""

import argparse
import os
from collections.abc import Sequence
from contextlib import closing

from app.backup.procedures import master_keys, stored_checkpoints
from app.backup.procedures.checkpoint_restore import (
    CheckpointRestoreReport,
    CheckpointRestoreRequest,
    restore_checkpoint,
    restore_control_state,
)
from app.backup.stores.checkpoints import MASTER_KEY, Checkpoint
from app.cli.backup.reports import object_lines, shown_progress, tier_lines
from app.cli.hints import DISK_OPTIONS, LOCAL_OPTIONS, hint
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
from app.core.errors import Missing
from app.core.harm import UNREADABLE, Harm, consent_flag, parse_kinds
from app.operations.node.data_dir import CannotStart
from app.runtime.durable_files import make_directory
from app.runtime.presence import exists, matching
from app.runtime.process import act_as_owner
from app.runtime.tasks import ThreadPool

_THREADS = 2
_COLUMNS = ("name", "created_ms", "objects", "bytes", "copies", "master_keys", "key_included", "complete")


def run(given: argparse.Namespace, settings: Settings) -> int:
    """Returns the exit code. Raises CannotStart, CommandRefused, StoreError, OSError, sqlite3.Error."""
    found, problems = stored_checkpoints.find_checkpoints(settings)
    for line in problems:
        print_error(line)
    if given.verb == "list":
        _list(found, as_json=given.json)
        return int(bool(problems))
    if not found:
        raise Missing(
            f"no checkpoints were found in {settings.data_dir} or on the devices; specify --data-dir and --devices"
        )
    chosen = [each for each in found if given.name in (None, each.manifest.name)]
    if not chosen:
        command = hint("checkpoint list", given, DISK_OPTIONS)
        raise Missing(f"there is no checkpoint {given.name}; {command} shows the names")
    if given.verb == "verify":
        return _verify(chosen, given) or int(bool(problems) and not given.name)
    return restore(
        given, settings, chosen, master_keys.read_key_file(given.master_key_file) if given.master_key_file else ()
    )


def _list(found: Sequence[Checkpoint], *, as_json: bool) -> None:
    rows = [
        {
            "name": manifest.name,
            "created_ms": manifest.created_ms,
            "database_id": manifest.database.database_id,
            "objects": manifest.database.objects,
            "bytes": manifest.stored_bytes,
            "copies": len(copies),
            "directories": [str(directory) for directory in copies],
            "master_keys": list(manifest.master_keys),
            "key_included": MASTER_KEY in manifest.files,
            "complete": not manifest.database.damaged_objects,
        }
        for manifest, copies in found
    ]
    columns = (*_COLUMNS, "database_id") if len({row["database_id"] for row in rows}) > 1 else _COLUMNS
    print_lines([format_json({"checkpoints": rows})] if as_json else format_table(rows, columns))


def _verify(chosen: Sequence[Checkpoint], given: argparse.Namespace) -> int:
    damaged = 0
    for checkpoint in chosen:
        problems, copies = stored_checkpoints.copy_problems(checkpoint), len(checkpoint.copies)
        print_line(f"{checkpoint.manifest.name}: {copies - len(problems)} of {copies} copies intact")
        print_lines(f"  {line}" for line in (*problems, checkpoint.manifest.database.damage) if line)
        damaged += len(problems)
    if damaged:
        command = hint("checkpoint create", given, LOCAL_OPTIONS)
        print_error(f"damaged copies were found: check their disks, and run {command}")
    return int(bool(damaged) or any(each.manifest.database.damaged_objects for each in chosen))


def restore(given: argparse.Namespace, settings: Settings, chosen: Sequence[Checkpoint], keys: Sequence[bytes]) -> int:
    """Restore the first intact checkpoint. Returns and raises as `run`."""
    if len({each.manifest.database.database_id for each in chosen}) > 1:
        command = hint("checkpoint list", given, DISK_OPTIONS)
        raise CannotStart(f"the checkpoints belong to different databases; specify one from {command}")
    allow, harms = parse_kinds(given.allow or ()), list[Harm]()

    def show_harm(found: Sequence[Harm]) -> None:
        harms.extend(found)
        print_lines(format_harm(each.to_json() for each in found))

    settings = master_keys.with_keys_loaded(settings)
    owner = chosen[0].copies[0].stat()
    if not exists(settings.data_dir):
        make_directory(settings.data_dir, 0o700, parents=True)
    if os.geteuid() == 0 and settings.data_dir.stat().st_uid == 0 and not matching(settings.data_dir, "[!l]*"):
        os.chown(settings.data_dir, owner.st_uid, owner.st_gid)  # a new directory, or a new disk with lost+found
    act_as_owner(settings.data_dir)
    with closing(ThreadPool(_THREADS)) as offload, shown_progress("restore") as progress:
        request = CheckpointRestoreRequest(
            chosen, keys, given.with_control_state, given.dry_run, progress, print_line, allow, show_harm
        )
        if given.keep_database:
            print_line(_kept_database_line(restore_control_state(settings, request), given))
            return int(bool(consent_flag(harms)))
        report = restore_checkpoint(settings, request, offload)
    print_lines(_report_lines(report, given))
    has_losses = report.has_losses or any(each.kind == UNREADABLE for each in harms)
    if has_losses:
        print_error(
            "not everything can be recovered" if given.dry_run else "restored, but not everything was recovered"
        )
    return int(has_losses or bool(consent_flag(harms)))


def _kept_database_line(has_new_state: bool, given: argparse.Namespace) -> str:
    what = "the master key and the control state" if has_new_state else "the master key"
    if given.dry_run:
        return f"would restore {what}, and keep the database"
    command = hint("database accept", given, DISK_OPTIONS)
    step = f"Run {command}, and start the server" if has_new_state else "Start the server"
    return f"restored {what}; the database is unchanged. {step}."


def _report_lines(report: CheckpointRestoreReport, given: argparse.Namespace) -> list[str]:
    manifest, is_done = report.checkpoint.manifest, report.set_aside is not None
    lines = [
        f"{'restored' if is_done else 'would restore'} checkpoint {manifest.name} of "
        f"{format_time(manifest.created_ms)}: {manifest.database.objects} objects",
        *tier_lines(manifest.database.tiered_objects),
    ]
    for title, objects in (("objects whose data is gone", report.lost), ("objects written since", report.newer)):
        if objects is None:
            lines.append(f"{title}: unknown, because the replaced database cannot be read")
        else:
            lines += object_lines(title, objects.count, objects.first, objects.file if is_done else None)
    lines.append(
        f"newer data that belongs to no object: {report.unnamed_chunks} chunks, {format_size(report.unnamed_bytes)} "
        "on disk"
    )
    if report.lost.count and report.has_tiers:
        lines.append(
            "An object that moved to a tier after the checkpoint is reported as gone. The tier holds its only copy, "
            "which `zapfs fsck` lists as an orphan. Do not delete those orphans."
        )
    if is_done:
        lines += [
            f"The replaced files are in {report.set_aside}.",
            "Garbage collection and lifecycle rules are paused. Start the server, run "
            f"{hint('fsck', given, LOCAL_OPTIONS)}, and then {hint('admin gc resume', given, LOCAL_OPTIONS)}.",
        ]
    return lines
