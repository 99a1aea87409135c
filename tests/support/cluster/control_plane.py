"""Starts the control plane of a server in a directory."""

import itertools
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

from app.adapters.cluster.backups import BackupFormat
from app.adapters.cluster.local import StateFileFollower
from app.adapters.kms.local import Sealer
from app.config.settings import Settings
from app.core.cluster import ClusterState
from app.operations.node.credentials import RootCredentials
from app.operations.node.data_dir import DataDir
from app.services.context import ClockAndIds
from roles.control import control_plane

ROOT = RootCredentials("AKROOTROOTROOTROOT", "a-secret-of-the-operator")
OTHER = RootCredentials("AKOTHEROTHER", "another-secret")
SEALER = Sealer(bytes(32), os.urandom)
NOW_MS = 1_800_000_000_000


def start(root: Path, given: RootCredentials | None = ROOT, **options: Any) -> ClusterState:
    """The control state after a start whose settings name these credentials."""
    begin(root, given, **options)
    return StateFileFollower(DataDir(root).cluster).state()


def begin(
    root: Path, given: RootCredentials | None = ROOT, say: Callable[[str], object] = print, **options: Any
) -> RootCredentials:
    """What such a start takes for root's credentials."""
    numbers = itertools.count()
    sources = ClockAndIds(lambda: NOW_MS, lambda: os.urandom(8) + next(numbers).to_bytes(8, "big"))
    pair = {} if given is None else {"root_access_key": given.access_key, "root_secret_key": given.secret_key}
    directory = DataDir(root)
    directory.secrets.mkdir(parents=True, exist_ok=True)
    return control_plane.prepare_control_state(
        directory, SEALER, sources, Settings(region="here-1", **pair, **options), say
    )


def backed_up(root: Path) -> Path:
    """A backup of a server with root's credentials."""
    document = root / "control.backup"
    document.write_bytes(BackupFormat(SEALER).encode(start(root / "lost"), 1))
    return document
