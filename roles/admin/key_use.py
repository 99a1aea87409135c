"""Records when access keys were last used."""

from collections.abc import Callable
from http.client import HTTPConnection

from app.adapters.kms.local import Sealer
from app.core.errors import S3Error, Unavailable
from app.core.limits import RELAY_CONTACT_SECONDS_MAX, RELAY_VIEW_SECONDS_MAX
from app.operations.clock import now_ms
from app.operations.node.data_dir import DataDir
from app.ports.nodes import GATEWAY, AdminNode
from app.runtime.local_http import connect_locally
from app.runtime.telemetry.key_use import KeyUse, read_key_use
from roles.control.sealing import relay_cipher, viewer_seal
from roles.node import inherited_config, tls
from roles.node.process import WorkerProcess

PROCEDURE = "key use"
"""With it, a worker asks its agent for the last use of a key on any node."""
_SECONDS = 1.0


def start(running: WorkerProcess) -> Callable[[str, int], None]:
    """What to call with the long-term access key of each verified request, and the time in ms since the epoch."""
    use = KeyUse(DataDir(running.config.settings.data_dir).key_use)
    running.run_flush("key use", _SECONDS, lambda: use.flush(now_ms()), use)
    running.at_end(lambda: use.flush(now_ms()))
    return use.note


def last_used_here(running: WorkerProcess) -> Callable[[str], int | None]:
    """Reports when an access key was last used at this node, in ms since the epoch; None if no use is recorded."""
    path = DataDir(running.config.settings.data_dir).key_use
    return lambda access_key: running.offload.call(read_key_use, path).get(access_key)


def last_used(running: WorkerProcess, sealer: Sealer) -> Callable[[str], int | None]:
    """For S3 workers: as `last_used_here`, for the whole installation. Raises S3Error if a node does not respond."""
    config, settings = running.config, running.config.settings
    if config.role != inherited_config.GATEWAY:
        return last_used_here(running)

    def connect(_: AdminNode, seconds: float) -> HTTPConnection:
        address = settings.ops_bind.local_host, config.admin_port
        return connect_locally(address, seconds, encrypted=tls.is_encrypted(settings, tls.OPERATIONS))

    def ask_agent(access_key: str) -> int | None:
        from app.api.admin.routing.relay import Relay, Timeouts  # most workers never need it

        relay = Relay(relay_cipher(sealer), viewer_seal(sealer), connect, lambda: 0)
        timeouts = Timeouts(RELAY_CONTACT_SECONDS_MAX, 2 * RELAY_VIEW_SECONDS_MAX)
        try:
            last_ms: int | None = relay.call(AdminNode(settings.node_id, GATEWAY), PROCEDURE, access_key, timeouts)
        except Unavailable as error:
            raise S3Error("ServiceUnavailable", f"The last use of this key is unknown: {error}.") from error
        return last_ms

    return ask_agent
