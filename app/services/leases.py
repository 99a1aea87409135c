"""Leases in the metadata database, which let one node at a time do a kind of background work."""

from collections.abc import Callable

from app.ports.metadata import MetadataStore


class Lease:
    """One holder's handle of a lease. Every method that uses the database raises StoreError.

    A lease prevents duplicate work. It is not a lock: a process that stalls for `ttl_ms` continues without it.
    """

    def __init__(self, store: MetadataStore, name: str, holder: str, now_ms: Callable[[], int], ttl_ms: int) -> None:
        self._store = store
        self._name = name
        self._holder = holder
        self._now_ms = now_ms
        self._ttl_ms = ttl_ms
        self._until_ms = 0

    @property
    def is_held(self) -> bool:
        """Whether the last renewal is still valid. Does not use the database."""
        return self._now_ms() < self._until_ms

    def take(self) -> bool:
        """Take or renew the lease for its full duration. False while another holder has it."""
        now_ms = self._now_ms()
        is_taken = self._store.lease_take(self._name, self._holder, now_ms, self._ttl_ms)
        self._until_ms = now_ms + self._ttl_ms if is_taken else 0
        return is_taken

    def hold(self) -> bool:
        """Ensure that at least half of the duration remains. For frequent callers, since each renewal is a commit."""
        return self._now_ms() + self._ttl_ms // 2 < self._until_ms or self.take()

    def release(self) -> bool:
        """Let other nodes take the lease at once. False if another holder has it."""
        self._until_ms = 0  # first, because a commit that reports an error may have succeeded
        return self._store.lease_take(self._name, self._holder, self._now_ms(), 0)
