"""Reports the doubt of a `zapfs server` about absent disks, and resumes garbage collection when it has ended.

Manual: docs/internals/standbys.md.
"""

from functools import partial
from typing import Final

from app.operations.database import absent_disks
from app.ports.metadata import MetadataStore
from app.services.background.pauses import end_pause_for_disks
from roles.node.components import Component
from roles.node.process import WorkerProcess

_CHECK_SECONDS: Final = 2.0


def start(running: WorkerProcess, store: MetadataStore) -> Component:
    """Only a start pauses garbage collection for absent disks, so the task stops reading once that pause is over."""
    directory = running.config.settings.data_dir
    is_waiting = True

    def step() -> None:
        nonlocal is_waiting
        if is_waiting and absent_disks.is_settled(directory):
            if end_pause_for_disks(store):
                running.log.write("info", "garbage collection resumed", reason="an absent disk is back or was replaced")
            is_waiting = False

    running.run_job("absent disks", _CHECK_SECONDS, step)
    return Component("database copies", conditions=partial(absent_disks.conditions, directory))
