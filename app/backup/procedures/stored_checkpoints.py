"""Finds and verifies the checkpoints of a server, whether it is running or not."""

from pathlib import Path
from typing import NamedTuple

from app.backup.stores import checkpoints
from app.backup.stores.checkpoints import Checkpoint
from app.core.errors import Corrupt, StoreError
from app.core.limits import DEVICE_CALL_SECONDS_MAX
from app.operations.node import server_places
from app.operations.node.data_dir import CannotStart
from app.operations.options import NodeOptions
from app.operations.storage.known_devices import KnownDevices
from app.runtime.presence import exists
from app.runtime.side_thread import call_within


class FoundCheckpoints(NamedTuple):
    """The checkpoints found on a server's disks.

    `checkpoints`: newest first. `problems`: a line for each directory that could not be read.
    """

    checkpoints: list[Checkpoint]
    problems: list[str]


def database_directory(settings: NodeOptions) -> Path:
    """The data directory of the last run, which is on a device after a failover; the configured one if that is lost."""
    try:
        return server_places.with_database(settings).data_dir
    except (CannotStart, StoreError, OSError):
        return settings.data_dir


def known_devices(settings: NodeOptions) -> dict[str, str]:
    """Device id by path, as far as the data directory still has them."""
    try:
        return KnownDevices(database_directory(settings)).read()
    except (StoreError, AttributeError):
        return {}


def find_checkpoints(settings: NodeOptions) -> FoundCheckpoints:
    """Search the data directory, the devices of the settings, and those that the data directory names."""
    roots = [settings.data_dir, *map(Path, settings.devices), *map(Path, known_devices(settings))]
    folders, problems = [], []
    for root in dict.fromkeys(roots):
        try:
            folders.append(call_within(DEVICE_CALL_SECONDS_MAX, checkpoints.read_folder, root))
            problems += folders[-1].unreadable
        except OSError as error:
            problems.append(f"{root / checkpoints.FOLDER} cannot be read: {error.strerror or error}")
    return FoundCheckpoints(checkpoints.group_copies(folders), problems)


def copy_problems(checkpoint: Checkpoint) -> list[str]:
    """Verify every copy; a line for each damaged one. One that a running server deleted meanwhile is not damaged."""
    problems = []
    for directory in checkpoint.copies:
        try:
            checkpoints.verify_copy(directory, checkpoint.manifest)
        except (Corrupt, OSError) as error:
            if exists(directory):
                problems.append(str(error))
    return problems
