"""Keeps the node's files in step with the control state: rewrites damaged ones, and marks a finalized upgrade."""

from collections.abc import Callable

from gevent.lock import Semaphore

from app.core import limits
from app.core.callbacks import do_nothing
from app.core.errors import Unavailable
from app.operations.node import data_dir
from app.ports.cluster import Cluster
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


def start_marking(
    running: WorkerProcess, cluster: Cluster, copy: Callable[[], object] = do_nothing
) -> Callable[[], None]:
    """Mark the data directory once the upgrade is finalized. `copy`: brings the marker to a server's standbys.

    Returns the step, which raises Unavailable."""
    root, turn, is_marked = running.config.settings.data_dir, Semaphore(), False

    def step() -> None:
        nonlocal is_marked
        with turn:
            if cluster.state().is_finalized and not is_marked:
                try:
                    running.offload.call(data_dir.mark_finalized, root)
                except (data_dir.CannotStart, OSError, ValueError) as error:
                    raise Unavailable(f"the upgrade is finalized, but {root} is not marked yet: {error}") from error
                running.offload.call(copy)
                is_marked = True

    running.run_job("finalization", limits.HEARTBEAT_SECONDS, step).run_now()
    return step
