"""Confirms reads of the replicated database, which can see commits that are only on the writer's disk.

A confirmed commit confirms everything that its server showed before, unless that server has restarted in between. So
the server is identified before the reads, and again with a commit after them. Manual: docs/internals/metadata.md.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from gevent.lock import Semaphore

from app.adapters.metadata.database import Database, SqlSession
from app.core.callbacks import do_nothing
from app.core.errors import Unavailable

_ServerRun = tuple[object, ...]
_SERVER_RUN: Final = "SELECT @@wsrep_node_address, @@hostname, @@port, UUID_SHORT() >> 24"  # the time of its start


class ConfirmedReads:
    """Confirmations that arrive during a commit share the next one."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._turn = Semaphore()
        self._commits_begun = 0
        self._last_commit = 0
        self._last_run: _ServerRun | None = None

    def begin(self, caller_commits: bool) -> Callable[[], None]:
        """See MetadataStore.begin_reads."""
        run = self._database.read(_server_run)
        if run is None:
            return do_nothing
        find_run = partial(self._database.read, _server_run) if caller_commits else self._commit
        return lambda: _require_same(run, find_run())

    def _commit(self) -> _ServerRun | None:
        begun_before = self._commits_begun
        with self._turn:
            if self._last_commit <= begun_before:
                self._commits_begun += 1
                self._last_run = self._database.change(_server_run)
                self._last_commit = self._commits_begun
            return self._last_run


def _require_same(before: _ServerRun, after: _ServerRun | None) -> None:
    if before != after:
        raise Unavailable("the metadata database restarted or changed its writer during a read; try again")


def _server_run(db: SqlSession) -> _ServerRun | None:
    """None unless the server is a member of ZapFS's replicated database."""
    is_member = db.connection.is_supervised  # type: ignore[attr-defined]
    return tuple(db.execute(_SERVER_RUN).fetchone()) if is_member else None
