"""Passes the findings of `zapfs fsck`, which cannot write to the database, to the node that uses the data directory.

The census takes over the suspects. Other unreadable objects, and those in tiers, are also counted, and are reported
until a later check finds none.
"""

import json
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from app.core.health import codes
from app.core.health.conditions import Condition
from app.runtime.durable_files import delete_durably, write_shared
from app.runtime.presence import exists
from app.services.census.suspects import Suspect

_FILE: Final = "unreadable.json"
_SUSPECTS_FILE: Final = "unreadable-suspects.json"


def record(data_dir: Path, others: int, suspects: Sequence[Suspect], now_ms: int) -> None:
    """Store the result of a complete check. Raises OSError."""
    if suspects:
        write_shared(data_dir / _SUSPECTS_FILE, json.dumps([one.as_json() for one in suspects]).encode())
    if others:
        write_shared(data_dir / _FILE, json.dumps({"objects": others, "checked_ms": now_ms}).encode())
    else:
        acknowledge(data_dir)


def hand_over(data_dir: Path, queue: Callable[[Sequence[Suspect]], None]) -> bool:
    """Pass the suspects to `queue`, then delete them. Returns whether there were any. Raises OSError."""
    path = data_dir / _SUSPECTS_FILE
    if not exists(path):
        return False
    try:
        suspects = [Suspect.from_json(one) for one in json.loads(path.read_bytes())]
    except (ValueError, TypeError, LookupError):
        path.replace(data_dir / _FILE)  # damaged, but it still shows that there were findings
    else:
        queue(suspects)
        path.unlink()
    return True


def acknowledge(data_dir: Path) -> None:
    """Stop reporting the objects that were only counted. Raises OSError."""
    if exists(data_dir / _FILE):
        delete_durably(data_dir / _FILE)


def conditions(data_dir: Path) -> list[Condition]:
    """Report the unreadable objects that were only counted."""
    path, found = data_dir / _FILE, "unreadable objects"
    if not exists(path):
        return []
    with suppress(OSError, ValueError, TypeError, KeyError, OverflowError):  # the file's presence is the finding
        result = json.loads(path.read_bytes())
        checked = datetime.fromtimestamp(result["checked_ms"] / 1000, UTC)
        found = f"{int(result['objects'])} {found} at {checked:%Y-%m-%d %H:%M} UTC"
    remedy = "run it again with all disks and tiers online, and recover those that it lists"
    return [codes.OBJECTS_UNREADABLE(f"the last `zapfs fsck` found {found}", subject="fsck", remedy=remedy)]
