"""Verifies the node's files of the control state periodically, and rewrites them from memory when they are damaged."""

from collections.abc import Callable

from app.core import limits
from roles.node.process import WorkerProcess


def start_verification(running: WorkerProcess, repair: Callable[[], bool]) -> None:
    """Schedule the periodic verification of the control state files.

    `repair`: that of the process's StateFileWriter or StateFileMirror.
    """

    def step() -> None:
        if repair():
            reason = "the files of the control state were damaged, deleted or replaced; they were rewritten from memory"
            running.log.write("error", "control state repaired", reason=reason)

    running.run_every("state files", limits.STATE_FILES_CHECK_SECONDS, step)
