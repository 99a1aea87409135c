"""The committer of a gateway: the object writes of its workers share the transactions of one MySQL store."""

import math
from collections.abc import Callable
from pathlib import Path

from app.adapters.metadata.committer import messages
from app.adapters.metadata.committer.server import CommitServer, Job
from app.adapters.metadata.mysql import MysqlStore


class GatewayCommitter(CommitServer):
    """See CommitServer. It closes `store`."""

    def __init__(
        self, store: MysqlStore, path: Path, count: Callable[[str], object], report_bug: Callable[[Exception], object]
    ) -> None:
        self._store = store
        self._running = 0
        super().__init__(path, count, report_bug)

    def _commit(self, job: Job) -> object:
        """A request that overlaps another one keeps its worker sending."""
        has_company = bool(self._running)
        self._running += 1
        try:
            operation = messages.OPERATIONS[job.request.operation]
            return self._store.write_for_worker(operation, job.request.arguments, job.require_worker)
        finally:
            self._running -= 1
            if has_company or self._running:
                job.saved_seconds = math.inf

    def _close_database(self) -> None:
        self._store.close()
