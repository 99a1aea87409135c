"""Finds out whether the commits of the local server wait for other members, without writing anything."""

from typing import Final

import pymysql

from app.adapters.galera.configuration import LocalAccess
from app.adapters.galera.server import AdministratorSession

_SESSION: Final = "SET SESSION wsrep_on = ON, wsrep_sync_wait = 1"
_CAUSAL_READ: Final = "SELECT 1, 1"
_PAUSED: Final = "SHOW GLOBAL STATUS LIKE 'wsrep_flow_control_paused_ns'"


class CommitProbe:
    """A commit waits until every member has received it, and during flow control. A causal read has the first of these
    waits too, and the server counts the second. Uses a session of its own. Not thread-safe."""

    def __init__(self, local: LocalAccess) -> None:
        self._session = AdministratorSession(local)
        self._paused_ns: int | None = None

    def wait_for_members(self) -> float | None:
        """Block as a commit would. Returns the seconds of flow control since the last call, and None if the server
        cannot commit at all."""
        try:
            self._session.query(_SESSION)
            self._session.query(_CAUSAL_READ)
            paused_ns = sum(int(value) for _, value in self._session.query(_PAUSED))
        except (pymysql.MySQLError, OSError):  # it has no majority, or has not responded in time
            return None
        earlier_ns = paused_ns if self._paused_ns is None else self._paused_ns
        self._paused_ns = paused_ns
        return max(paused_ns - earlier_ns, 0) / 1e9

    def close(self) -> None:
        """The next call opens another session."""
        self._session.close()
        self._paused_ns = None
