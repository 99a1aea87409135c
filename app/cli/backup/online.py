"""The verbs of `zapfs backup` and `zapfs checkpoint` that a running server carries out."""

import argparse
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from app.cli.admin import client as admin
from app.cli.admin.client import AdminClient, RequestRefused, ServerUnavailable
from app.cli.backup import promote, site
from app.cli.backup.reports import CLUSTER_REFUSALS, shown_progress, tier_lines
from app.cli.backup.status import attention_lines, backup_status, print_status
from app.cli.hints import CONNECTION_OPTIONS, LOCAL_OPTIONS, hint
from app.cli.output import (
    EXIT_INTERRUPTED,
    format_fields,
    format_json,
    format_size,
    format_time,
    print_error,
    print_lines,
)
from app.config.settings import Settings
from app.core.backup_destination import parse_destination
from app.core.error_details import FILE_HOST

_PATHS: Final = {"backup": "/v1/server-backups", "checkpoint": "/v1/checkpoints"}
_POLL_SECONDS_MIN: Final = 0.05
_POLL_SECONDS_MAX: Final = 1.0
Job = Mapping[str, Any]


def run(given: argparse.Namespace, settings: Settings) -> int:
    """Returns the exit code. Raises CannotStart, OSError, ValueError."""
    path = _PATHS[given.command]
    try:
        client = admin.connect(given, settings)
        if given.verb == "status":
            status = backup_status(client) if given.command == "backup" else client.request("GET", path)
            print_status(status, as_json=given.json)
            return 0
        if given.verb == "follow":
            return site.follow(client, given)
        if given.verb == "promote" and site.is_read_only(site.site_status(client)):
            return site.promote(client, given)
        if given.verb == "promote":
            return promote.run(client, given)
        if given.verb == "cancel":
            client.request("POST", f"{path}/cancel")
            print_lines(["{}" if given.json else "no backup or prune is running now"])
            return 0
        return _run_job(client, path, given)
    except RequestRefused as error:
        is_unsupported = error.code == "NoSuchPath" and error.detail != FILE_HOST
        print_error(CLUSTER_REFUSALS[given.command] if is_unsupported else str(error))
        return 3 if isinstance(error, ServerUnavailable) else 1


def _run_job(client: AdminClient, path: str, given: argparse.Namespace) -> int:
    body: dict[str, Any] | None = None
    if given.command == "backup":
        named = given.destination is not None
        body = {"destination": str(parse_destination(given.destination, str(Path.cwd()))) if named else ""}
        body |= {"initialize": given.initialize} if given.verb == "create" else {}
    job: Job = client.request("POST", path + ("" if given.verb == "create" else f"/{given.verb}"), body)
    status = hint(f"{given.command} status", given, CONNECTION_OPTIONS)
    if given.no_wait:
        print_lines([format_json(job) if given.json else f"started; {status} shows the progress"])
        return 0
    try:
        job = _wait(client, path, job)
    except KeyboardInterrupt:
        print_error(f"stopped waiting; the {job['kind']} continues, and {status} shows its progress")
        return EXIT_INTERRUPTED
    except RequestRefused as error:
        if error.code != "AccessDenied":
            raise
        print_error(
            f"the {job['kind']} was started, but its result is unknown because this user cannot read its status. "
            f"Allow the action below, or use --no-wait."
        )
        print_error(str(error))
        return 1
    print_lines([format_json(job)] if given.json else _result_lines(job, given))
    for line in attention_lines(job):
        print_error(line)
    if migrations := job["result"].get("unfinished_migrations"):
        print_error(
            f"the backup lacks the objects that the migration {', '.join(migrations)} had not copied yet. Keep the "
            "source until the migration has finished, and then repeat the backup"
        )
    if job["error"]:
        print_error(job["error"])
    return 1 if job["error"] or migrations else 0


def _wait(client: AdminClient, path: str, job: Job) -> Job:
    """The finished job. Raises RequestRefused."""
    pause_s, job_id, kind = _POLL_SECONDS_MIN, job["job_id"], job["kind"]
    with shown_progress(kind) as progress:
        while job["state"] == "running":
            if (phase := job.get("waiting") or job["phase"]) != progress.phase:
                progress.begin(phase, job["total_bytes"])
            progress.advance(job["done_bytes"] - progress.done_bytes)
            time.sleep(pause_s)
            pause_s = min(pause_s * 1.5, _POLL_SECONDS_MAX)
            found = [each for each in client.request("GET", path)["jobs"] if each["job_id"] == job_id]
            if not found:
                raise ServerUnavailable(f"the server was restarted during the {kind}; repeat the command")
            job = found[0]
    return job


def _recovery_file_hint(given: argparse.Namespace, destination: str) -> str:
    """That command reads the server's files, so it cannot use an endpoint."""
    command = hint("backup recovery-file FILE", given, LOCAL_OPTIONS, destination=destination)
    return f"{command} on the server or a gateway" if given.endpoint or given.profile else command


def _result_lines(job: Job, given: argparse.Namespace) -> list[str]:
    result, lines = job["result"], []
    if job["kind"] == "checkpoint":
        return format_fields(result)
    if job["kind"] == "drill" and not job["error"]:
        sample = f"{result['restored_objects']} objects ({format_size(result['restored_bytes'])})"
        lines.append(
            f"drill of backup {result['backup']} passed: restored the database, the control state and {sample}"
        )
    if result.get("skipped_objects"):
        lines.append(f"skipped {result['skipped_objects']} objects that are archived or whose KMS key is disabled")
    if "name" in result:
        lines += [
            f"backup {result['name']} at {job['destination']}: {result['objects']} objects",
            f"metadata only; {format_size(result['written_bytes'])} written. A restore needs the original devices"
            if result.get("metadata_only")
            else f"copied {result['copied_chunks']} of {result['chunks']} chunks "
            f"({format_size(result['copied_bytes'])} of "
            f"{format_size(result['chunk_bytes'])}); {format_size(result['written_bytes'])} written, database included",
            *tier_lines(result["tiered_objects"]),
            f"A restore needs master key {', '.join(result['master_keys'])}, which is not in the backup but in "
            f"{result['master_key_location']}. If you have no current recovery file, save the key and the settings "
            f"with {_recovery_file_hint(given, job['destination'])}.",
        ]
    if "pruned_backups" in result:
        lines.append(f"pruned {result['pruned_backups']} backups, {format_size(result['freed_bytes'])} freed")
    if result.get("protected_backups"):
        lines.append(
            f"kept {result['protected_backups']} more, which are recent or precede the loss of data or of a KMS key"
        )
    if result.get("locked_until_ms"):
        lines.append(f"Object Lock protects all backups until {format_time(result['locked_until_ms'])}")
    if result.get("retained_bytes"):
        lines.append(f"{format_size(result['retained_bytes'])} remain in the bucket as old versions")
    return lines
