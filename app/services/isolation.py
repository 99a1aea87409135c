"""Keeps a server that was restored from a backup from acting as the original, until an operator promotes it.

A restored copy has the original's remotes and queues. Unisolated, it would delete objects at tiers that the original
needs, replicate deletions, repeat notifications, and prune the original's backups.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from app.core.cluster.commands import ConfirmRestore
from app.core.cluster.database import ISOLATED_COPY
from app.core.cluster.database import ISOLATION_NOTE as ISOLATION_NOTE
from app.core.cluster.remotes import Remote
from app.core.errors import Unavailable
from app.ports.cluster import Cluster
from app.ports.metadata import MetadataStore
from app.ports.remotes import NO_HEADERS, RemoteRefusal, Remotes, RemoteStore
from app.services.lookups import has_note

ISOLATED: Final = (
    "this server was restored from a backup or a file copy and is isolated: it does not write to tiers, replication "
    "targets, notification targets or backup destinations. If it replaces the original, run "
    "`zapfs backup promote`"
)
_READS: Final = ("get_", "head_", "list_", "restore_object")


def is_isolated(store: MetadataStore) -> bool:
    """Raises StoreError."""
    return has_note(store, ISOLATION_NOTE)


def isolate_copy(store: MetadataStore, cluster: Cluster) -> None:
    """For a server on SQLite; other databases are isolated when they are accepted. Raises StoreError."""
    # The state is read twice, because a promotion may finish while the database is read.
    if cluster.state().origin.is_copy and not is_isolated(store) and cluster.state().origin.is_copy:
        store.note_put(ISOLATION_NOTE, ISOLATED_COPY)


def confirm_restore(cluster: Cluster, command_id: str) -> None:
    """The first step of a promotion: the control state is no longer a copy. Raises StoreError."""
    state = cluster.state()
    if state.origin.is_copy and (outcome := cluster.submit(ConfirmRestore(command_id, state.restored))).error:
        raise Unavailable(outcome.message)


class IsolatedRemotes:
    """app.ports.remotes.Remotes that only read while the server is isolated."""

    def __init__(self, remotes: Remotes, store: MetadataStore) -> None:
        self._remotes = remotes
        self._is_isolated = partial(is_isolated, store)

    def get(self, name: str) -> RemoteStore:
        """See Remotes."""
        return _GuardedRemote(self._remotes.get(name), self._is_isolated)

    def of(self, remote: Remote) -> RemoteStore:
        """See Remotes."""
        return _GuardedRemote(self._remotes.of(remote), self._is_isolated)


class _GuardedRemote:
    """app.ports.remotes.RemoteStore."""

    def __init__(self, store: RemoteStore, is_isolated: Callable[[], bool]) -> None:
        self.remote = store.remote
        self._store = store
        self._is_isolated = is_isolated

    def call(self, operation: str, headers: Mapping[str, str] = NO_HEADERS, /, **parameters: Any) -> dict[str, Any]:
        if not operation.startswith(_READS) and self._is_isolated():
            # Unavailable keeps the task queued. Its cause shows the tier worker that reads still work.
            raise Unavailable(ISOLATED) from RemoteRefusal("Isolated", 503, "")
        return self._store.call(operation, headers, **parameters)

    def open(self, **parameters: str) -> dict[str, Any]:
        return self._store.open(**parameters)
