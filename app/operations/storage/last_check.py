"""Records that `zapfs fsck` found unreadable objects; the server reports them until a later check finds none."""

import json
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from app.core.health import codes
from app.core.health.conditions import Condition
from app.runtime.durable_files import write_shared

_FILE: Final = "unreadable.json"


def record(data_dir: Path, unreadable: int, now_ms: int) -> None:
    """Store the result of a complete check. Raises OSError."""
    path = data_dir / _FILE
    if unreadable:
        write_shared(path, json.dumps({"objects": unreadable, "checked_ms": now_ms}).encode())
    elif path.exists():
        path.unlink()


def conditions(data_dir: Path) -> list[Condition]:
    """Report the unreadable objects that the last check found."""
    path, found = data_dir / _FILE, "unreadable objects"
    if not path.exists():
        return []
    with suppress(OSError, ValueError, TypeError, KeyError, OverflowError):  # the file's presence is the finding
        result = json.loads(path.read_bytes())
        checked = datetime.fromtimestamp(result["checked_ms"] / 1000, UTC)
        found = f"{int(result['objects'])} {found} at {checked:%Y-%m-%d %H:%M} UTC"
    remedy = "run it again with all disks online, and recover those that it lists"
    return [codes.OBJECTS_UNREADABLE(f"the last `zapfs fsck` found {found}", remedy=remedy)]
