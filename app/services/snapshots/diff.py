"""The keys that differ between a snapshot and another one, or the live bucket."""

from app.core.errors import CommandRefused
from app.core.model import Bucket
from app.core.s3.listing import end_of_prefix
from app.core.snapshot_model import REWRITTEN, DiffPage, Snapshot, SnapshotDeleted
from app.ports.snapshots import SnapshotStore
from app.runtime.tasks import take_turn
from app.services.auth.authorization import Authorizer
from app.services.context import RequestContext


class SnapshotDiff:
    """Shows a caller only the keys that it may list today."""

    def __init__(self, store: SnapshotStore, guard: Authorizer) -> None:
        self._store = store
        self._guard = guard

    def page(
        self,
        call: RequestContext,
        bucket: Bucket,
        between: tuple[Snapshot, Snapshot | None],
        prefix: bytes,
        start: bytes,
        limit: int,
    ) -> DiffPage:
        """The differences from the key `start` on. An object that was written again without a change, as by a restore,
        is no difference. `next_start` can be a key that the caller must not see. Raises CommandRefused, StoreError."""
        try:
            page = self._store.snapshot_diff(*between, max(start, prefix), end_of_prefix(prefix), limit)
        except SnapshotDeleted:
            raise CommandRefused("NoSuchEntity", "A snapshot was deleted during the comparison.") from None
        take_turn(len(page.entries))
        changed = (entry for entry in page.entries if entry.change != REWRITTEN)
        return page._replace(
            entries=[entry for entry in changed if self._guard.may_list_key(call, bucket, entry.key, prefix)]
        )
