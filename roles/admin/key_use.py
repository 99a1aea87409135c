"""Records when access keys were last used."""

from collections.abc import Callable

from app.operations.clock import now_ms
from app.operations.node.data_dir import DataDir
from app.runtime.telemetry.key_use import KeyUse, read_key_use
from roles.node.process import WorkerProcess

_SECONDS = 1.0


def start(running: WorkerProcess) -> Callable[[str, int], None]:
    """What to call with the long-term access key of each verified request, and the time in ms since the epoch."""
    use = KeyUse(DataDir(running.config.settings.data_dir).key_use)
    running.run_every("key use", _SECONDS, lambda: use.flush(now_ms()))
    running.at_end(lambda: use.flush(now_ms()))
    return use.note


def last_used(running: WorkerProcess) -> Callable[[str], int | None]:
    """Reports when an access key was last used at this node, in ms since the epoch; None if unknown."""
    path = DataDir(running.config.settings.data_dir).key_use
    return lambda access_key: running.offload.call(read_key_use, path).get(access_key)
