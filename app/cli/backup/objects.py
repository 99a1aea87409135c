"""The forms of `zapfs backup list` and `restore` that concern single objects.

A running installation executes them, unless the command has the keys or writes files (direct.py).
"""

import argparse
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final

from app.cli.admin import client as admin
from app.cli.admin.client import AdminClient, RequestRefused, ServerUnavailable
from app.cli.admin.job_commands import JOB_COMMANDS
from app.cli.backup.arguments import OBJECT_OPTIONS
from app.cli.hints import CONNECTION_OPTIONS, hint
from app.cli.output import EXIT_INTERRUPTED, format_json, format_table, format_time, print_error, print_lines
from app.config.settings import Settings
from app.core.backup_destination import parse_destination
from app.core.errors import Overloaded

_PATH: Final = "/v1/server-backups"
_COLUMNS: Final = ("key", "size_bytes", "modified_ms")
_NOT_FOR_REPAIR: Final = ("name", "to_bucket", "versions", "version_id", "allow")
_KEY_FILES: Final = ("master_key_file", "recovery_file")
_ONLY_FOR_SERVER: Final = ("to_bucket", "repair", "no_wait", "dry_run", "allow", "json", "endpoint", "profile")
Contents = Callable[[dict[str, Any]], Any]


def run(given: argparse.Namespace, settings: Settings) -> int:
    """Returns the exit code. Raises CannotStart, StoreError, OSError, ValueError, sqlite3.Error."""
    _check(vars(given))
    if _is_direct(vars(given)):
        return _run_directly(given, settings)
    named = given.destination is not None
    body = {"destination": str(parse_destination(given.destination, str(Path.cwd()))) if named else ""}
    body["bucket"] = given.bucket or ""
    try:
        client = admin.connect(given, settings)
        if given.verb == "list":
            return _list(partial(_post, client, "contents"), given, body)
        return _restore(client, given, body)
    except RequestRefused as error:
        print_error(str(error))
        return 3 if isinstance(error, ServerUnavailable) else 1
    except KeyboardInterrupt as interrupt:
        command = hint("admin job list", given, CONNECTION_OPTIONS)
        print_error(str(interrupt) or f"interrupted; {command} shows whether a job was started")
        return EXIT_INTERRUPTED


def _is_direct(given: dict[str, Any]) -> bool:
    options = (*_KEY_FILES, "as_of") if given["verb"] == "list" else ("to_directory", "to_file")
    return any(given.get(name) for name in options)


def _run_directly(given: argparse.Namespace, settings: Settings) -> int:
    from app.cli.backup import direct

    if given.verb == "restore":
        return direct.restore(given, settings)
    with direct.listing(given, settings) as contents:
        return _list(contents, given, {"destination": "", "bucket": given.bucket or ""})


def _check(given: dict[str, Any]) -> None:
    """An empty value is rejected, because an unset shell variable would select more than intended."""
    for name in (*OBJECT_OPTIONS, "name"):
        if given.get(name) == "" or (isinstance(given.get(name), list) and "" in given[name]):
            raise ValueError(f"--{name.replace('_', '-')} must not be empty")
    if not (given["bucket"] or given.get("lists_buckets") or given.get("repair")):
        raise ValueError(f"these options require --bucket or {'--buckets' if given['verb'] == 'list' else '--repair'}")
    _refuse(given, ("disable_keys",), "when only objects are restored")
    if not _is_direct(given):
        _refuse(given, ("as_of",), "for a restore into a running installation; add --to-directory")
    if given.get("repair"):
        _refuse(given, (*_KEY_FILES, *_NOT_FOR_REPAIR, "to_directory", "to_file"), "with --repair")
    elif given.get("to_directory"):
        _refuse(given, (*_ONLY_FOR_SERVER, "to_file"), "with --to-directory")
    elif given.get("to_file"):
        _refuse(given, _ONLY_FOR_SERVER, "with --to-file")
    elif _is_direct(given):
        _refuse(given, ("endpoint", "profile"), "when the command reads the destination itself")
    else:
        _refuse(given, _KEY_FILES, "with --bucket, unless --to-directory or --to-file is specified")


def _refuse(given: dict[str, Any], names: tuple[str, ...], context: str) -> None:
    for name in names:
        if given.get(name):
            raise ValueError(f"--{name.replace('_', '-')} cannot be used {context}")


def _post(client: AdminClient, verb: str, body: dict[str, Any]) -> Any:
    """The first access to a large destination takes longer than a request may."""
    while True:
        try:
            return client.request("POST", f"{_PATH}/{verb}", body)
        except ServerUnavailable as error:
            if error.code != Overloaded.__name__:
                raise
            print_error(f"waiting: {error}")
            time.sleep(1)


def _pages(contents: Contents, body: dict[str, Any]) -> Iterator[Any]:
    yield (page := contents(body))
    while page["next"]:
        yield (page := contents(body | {"name": page["name"], "after": page["next"]}))


def _list(contents: Contents, given: argparse.Namespace, body: dict[str, Any]) -> int:
    body |= {"name": given.name or "", "prefix": given.prefix or "", "versions": given.versions}
    kind = "objects" if given.bucket else "buckets"
    if given.json:
        pages = list(_pages(contents, body))
        print_lines([format_json(pages[-1] | {kind: [row for page in pages for row in page[kind]]})])
        return 0
    columns = (*_COLUMNS, "version_id", "delete_marker") if given.versions else _COLUMNS
    for number, page in enumerate(_pages(contents, body)):
        lines = format_table(page[kind], columns if given.bucket else ())
        print_lines(lines[1:] if number else [f"backup {page['name']} of {format_time(page['created_ms'])}", *lines])
    return 0


def _restore(client: AdminClient, given: argparse.Namespace, body: dict[str, Any]) -> int:
    body |= {"keys": given.key or [], "prefixes": given.prefix or [], "dry_run": given.dry_run}
    if not given.repair:
        body |= {"name": given.name or "", "target_bucket": given.to_bucket or "", "allow": given.allow or []}
        body |= {"versions": given.versions, "version_id": given.version_id or ""}
    job, waiting = _post(client, "repair" if given.repair else "restore", body), JOB_COMMANDS["wait"]
    if not given.no_wait:
        job = admin.final_response(client, waiting, job)
    assert waiting.shown is not None
    print_lines([format_json(job)] if given.json else [*waiting.shown(job), *_notes(job)])
    if reason := waiting.failure(job):
        raise RequestRefused(reason)
    return 0


def _notes(job: Any) -> Iterator[str]:
    if job["snapshot"]:
        yield f"the source is the backup {job['snapshot']}"
        if job["counts"].get("restored") and not (job["undo_snapshot"] or job["dry_run"]):
            yield (
                f"the bucket {job['target_bucket']} was created private; its policy, ACLs, and its lifecycle, "
                "replication and notification rules were not restored"
            )
    elif job["state"] == "succeeded" and not job["total"]:
        yield "no loss is known; with --bucket, every object of that bucket is checked"
    if job["counts"].get("unchecked"):
        yield "data in a tier, and small objects with customer-provided keys, cannot be checked or repaired"
