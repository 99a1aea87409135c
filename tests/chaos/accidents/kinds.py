"""The kinds of files that ZapFS stores, by their paths in a data directory or on a device."""

import re
from pathlib import Path
from typing import NamedTuple

_SERVER = {
    "database": r"metadata/zapfs\.db",
    "database log": r"metadata/(zapfs\.db-wal|\w+\.log)",
    "log index": r"metadata/zapfs\.db-shm",
    "page checksums": r"metadata/zapfs\.db\.sums",
    "database side file": r"metadata/zapfs\.db\.(link|copy|namespace|commit|checkpoint|migrate)|metadata/scrub\.json",
    "position": r"position|cluster/database\.json",
    "server record": r"server\.json(\.spare)?",
    "control state": r"cluster/state",
    "control journal": r"cluster/state\.journal",
    "previous control state": r"cluster/state(\.previous|-[\w-]+\.replaced)",
    "master key": r"secrets/master\.key",
    "root history": r"secrets/root\.history",
    "marker": r"zapfs\.json",
    "device list": r"devices\.json",
    "lock": r"lock|cluster/writer\.lock|raft/lock",
}
_DATA_DIRECTORY = {
    "raft journal": r"raft/(journal|snapshot)",
    "raft vote": r"raft/(vote|incarnation)",
    "progress": r"scrub|moved|suspects(/.+)?|redundancy\.json",
    "statistics": (
        r"crashes\.log|key-use\.json|known-gateways\.json|traces/\d+"
        r"|history/(activity-\d+|buckets/[\w-]+|changes\.log)"
    ),
    "runtime file": r"(run|backup-cache|overflow)/.+|recovery-receipt\.json|minio-index\.db",
}
_DEVICE = {
    "segment": r"segments/[0-9a-f]{16}\.seg",
    "index": r"index/(data|recent)\.mdb",
    "device marker": r"device\.json",
    "device state": r"state|journal|pending/[0-9a-f]{16}",
    "position": r"position",
    "lock": r"lock|upkeep|journal\.lock|index/(lock\.mdb|recent\.mdb-lock|crashes-checked|confirmed|recent\.spare)",
}
_CHECKPOINT = r"(server/)?checkpoints/.+"
_FOLDERS = {
    "metadata folder": r"metadata",
    "control folder": r"cluster|raft",
    "secrets folder": r"secrets",
    "standby folder": r"server",
    "device folder": r"(chunks/device-0/)?(segments|index|pending)",
}
_PATTERNS = [
    *_SERVER.items(),
    *((f"standby {kind}", f"server/({pattern})") for kind, pattern in _SERVER.items()),
    *_DATA_DIRECTORY.items(),
    *((kind, f"(chunks/device-0/)?({pattern})") for kind, pattern in _DEVICE.items()),
    ("checkpoint", _CHECKPOINT),
]
_TEMPORARY = re.compile(r".*\.(tmp|new)")  # exists for an instant, until it is renamed

WHOLE_DIRECTORY = "whole directory"
SQL_DATABASE = "SQL database"
FOLDERS = frozenset({*_FOLDERS, WHOLE_DIRECTORY})
KINDS = tuple(sorted({*(kind for kind, _ in _PATTERNS), *FOLDERS, SQL_DATABASE}))
WEIGHTS = {
    SQL_DATABASE: 20,
    "database": 6,
    "database log": 5,
    "segment": 4,
    "standby database": 3,
    "standby database log": 3,
    "index": 3,
    "control state": 2,
    "control journal": 2,
    "metadata folder": 2,
    WHOLE_DIRECTORY: 2,
}
"""How much more often than the others a seed picks these kinds."""


class Stored(NamedTuple):
    """A file or folder. `root`: its data directory or device."""

    kind: str
    root: Path
    path: Path


def kind_of(name: str) -> str:
    """The kind of a file by its path below a root. Raises AssertionError for an unknown one."""
    for kind, pattern in _PATTERNS:
        if re.fullmatch(pattern, name):
            return kind
    raise AssertionError(f"ZapFS stores an unknown kind of file, {name}: add it to {__file__}")


def discover(root: Path) -> list[Stored]:
    """Every regular file below a root, and the folders that an operator would handle as a whole."""
    found = [Stored(WHOLE_DIRECTORY, root, root)]
    for path in sorted(root.rglob("*")):
        name = str(path.relative_to(root))
        if path.is_dir() and any(path.iterdir()):
            found += [Stored(kind, root, path) for kind, pattern in _FOLDERS.items() if re.fullmatch(pattern, name)]
        elif path.is_file() and not path.is_symlink() and not _TEMPORARY.fullmatch(name):
            found.append(Stored(kind_of(name), root, path))
    return found
