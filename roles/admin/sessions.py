"""Opens session tokens in the processes that serve the admin API and the console."""

from functools import partial

import gevent

from app.adapters.kms.local import SessionTokens
from app.core.limits import COMMAND_SEEN_POLL_SECONDS, COMMAND_SEEN_SECONDS_MAX
from app.operations.clock import trusted_now_ms
from app.ports.cluster import Cluster
from app.services.auth.authentication import SessionTokenReader


def session_reader(cluster: Cluster, tokens: SessionTokens) -> SessionTokenReader:
    """A first sign-in creates its user through another process, so this one may have to wait for that change."""
    return SessionTokenReader(tokens.open, trusted_now_ms, partial(wait_for_version, cluster))


def wait_for_version(cluster: Cluster, version: int) -> None:
    """Wait at most COMMAND_SEEN_SECONDS_MAX for this version of the control state."""
    for _ in range(int(COMMAND_SEEN_SECONDS_MAX / COMMAND_SEEN_POLL_SECONDS)):
        if cluster.state().version >= version:
            return
        gevent.sleep(COMMAND_SEEN_POLL_SECONDS)
