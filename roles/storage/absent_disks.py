"""Reports the doubt of a `zapfs server` about absent disks, and resumes garbage collection when it has ended.

Manual: docs/internals/standbys.md.
"""

from functools import partial
from typing import Final

from app.core.garbage_collection import Pause
from app.operations.clock import now_ms
from app.operations.database import absent_disks
from app.ports.metadata import MetadataStore
from app.services.background.pauses import add_pause, end_pause_for_disks
from roles.node.components import Component
from roles.node.process import WorkerProcess

_CHECK_SECONDS: Final = 2.0


def start(running: WorkerProcess, store: MetadataStore) -> Component:
    """Only a start pauses garbage collection for absent disks. One of them can return with newer changes after that
    pause has ended. Their data must stay until an operator has chosen a history, so a new pause begins, once."""
    directory = running.config.settings.data_dir
    is_waiting, paused_for = True, ""

    def step() -> None:
        nonlocal is_waiting, paused_for
        if (reason := absent_disks.divergence(directory)) and reason != paused_for:
            add_pause(store, Pause(reason, now_ms(), lifecycle=True))
        paused_for = reason
        if is_waiting and absent_disks.is_settled(directory):
            if end_pause_for_disks(store):
                running.log.write("info", "garbage collection resumed", reason="an absent disk is back or was replaced")
            is_waiting = False

    running.run_job("absent disks", _CHECK_SECONDS, step)
    return Component("database copies", conditions=partial(absent_disks.conditions, directory))
