"""Persists the time at which redundancy became reduced, so that a restart does not reset it."""

import json
from contextlib import suppress
from typing import Final

from app.operations.clock import now_ms
from app.operations.node.data_dir import tolerating_full_disk
from app.runtime.durable_files import write_durably
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.cluster.redundancy_history import RedundancyHistory, Spells
from roles.node.process import WorkerProcess

_FILE: Final = "redundancy.json"


def open_history(running: WorkerProcess) -> RedundancyHistory:
    """The history that the last process on this data directory wrote; a new one if it cannot be read."""
    path = running.config.settings.data_dir / _FILE
    spells: Spells = {}
    with (
        warn_on_error("history of redundancy lost", OSError, ValueError, TypeError, AttributeError, path=str(path)),
        suppress(FileNotFoundError),
    ):
        found = json.loads(path.read_bytes())
        spells = {
            str(subject): [int(since_ms), int(most), int(at_ms)] for subject, (since_ms, most, at_ms) in found.items()
        }

    def keep(current: Spells) -> None:
        with tolerating_full_disk():
            running.offload.call(write_durably, path, json.dumps(current).encode())

    return RedundancyHistory(now_ms, spells, keep)
