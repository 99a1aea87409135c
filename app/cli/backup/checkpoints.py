"""`zapfs checkpoint list`, `verify` and `restore`: they read the server's disks directly."""

import argparse
import json
from collections.abc import Sequence

from app.adapters.backup.checkpoints import MASTER_KEY, Checkpoint
from app.cli.output import format_table, print_error, print_line, print_lines
from app.config.settings import Settings
from app.core.errors import Missing
from roles.backup import stored_checkpoints

_THREADS = 2
_COLUMNS = ("name", "created_ms", "objects", "bytes", "copies", "master_keys", "key_included")


def run(given: argparse.Namespace, settings: Settings) -> int:
    """Returns the exit code. Raises CannotStart, StoreError, OSError, sqlite3.Error."""
    found, problems = stored_checkpoints.find_checkpoints(settings)
    for line in problems:
        print_error(line)
    if given.verb == "list":
        _list(found, as_json=given.json)
        return int(bool(problems))
    if not found:
        raise Missing(f"no checkpoints were found in {settings.data_dir} or on devices: give --data-dir and --devices")
    chosen = [each for each in found if given.name in (None, each.manifest.name)]
    if not chosen:
        raise Missing(f"there is no checkpoint {given.name}; `zapfs checkpoint list` shows the names")
    return _verify(chosen) or int(bool(problems) and not given.name)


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
        }
        for manifest, copies in found
    ]
    columns = (*_COLUMNS, "database_id") if len({row["database_id"] for row in rows}) > 1 else _COLUMNS
    print_lines([json.dumps({"checkpoints": rows}, indent=1)] if as_json else format_table(rows, columns))


def _verify(chosen: Sequence[Checkpoint]) -> int:
    damaged = 0
    for checkpoint in chosen:
        problems, copies = stored_checkpoints.copy_problems(checkpoint), len(checkpoint.copies)
        print_line(f"{checkpoint.manifest.name}: {copies - len(problems)} of {copies} copies intact")
        print_lines(f"  {line}" for line in problems)
        damaged += len(problems)
    if damaged:
        print_error("damaged copies were found: check their disks, and run `zapfs checkpoint create`")
    return int(bool(damaged))
