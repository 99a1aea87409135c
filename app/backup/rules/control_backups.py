"""The names of scheduled control state backups, which are a stored format, and which of them are kept."""

import re
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Final, NamedTuple

from app.backup.rules.retention import Retention, retained
from app.core.model import iso_basic

NAME_PREFIX: Final = "zapfs-control-"
_NAME: Final = re.compile(NAME_PREFIX + r"(\d{8}T\d{6}Z)-v(\d{1,20})\.backup")


class KeptBackup(NamedTuple):
    """A backup at a target."""

    name: str
    bytes: int
    made_ms: int  # from its name, which has seconds


class TargetStatus(NamedTuple):
    """The state of a target."""

    target: str
    last_ms: int  # when its newest backup was made, 0 for none
    failures: int  # since this process began
    reason: str  # why the last attempt failed, "" if it succeeded
    kept: tuple[KeptBackup, ...]  # newest first


def backup_name(version: int, now_ms: int) -> str:
    """The file name of a backup, such as zapfs-control-20261123T041500Z-v17.backup. Sorted names are sorted by time."""
    return f"{NAME_PREFIX}{iso_basic(now_ms // 1000)}-v{version}.backup"


def backups_among(files: Iterable[tuple[str, int]]) -> tuple[KeptBackup, ...]:
    """The backups among files, which are given by name and size. Newest first."""
    found = []
    for name, size in files:
        if match := _NAME.fullmatch(name):
            made = datetime.strptime(match[1], "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC)
            found.append(KeptBackup(name, size, int(made.timestamp()) * 1000))
    return tuple(sorted(found, key=lambda backup: (backup.made_ms, backup.name), reverse=True))


def made_until(backups: Sequence[KeptBackup], now_ms: int) -> list[KeptBackup]:
    """A backup with a later date was made under a wrong clock. It is kept, but displaces no other."""
    return [backup for backup in backups if backup.made_ms <= now_ms]


def expired_backups(backups: Sequence[KeptBackup], retention: Retention) -> list[KeptBackup]:
    """Those of `backups`, given newest first, that are not kept."""
    kept = retained([backup.made_ms for backup in backups], retention)
    return [backup for index, backup in enumerate(backups) if index not in kept]
