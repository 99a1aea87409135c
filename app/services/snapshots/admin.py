"""Takes, lists, locks and deletes snapshots. The caller checks permissions. Manual: docs/reference/snapshots.md"""

from collections.abc import Callable

from app.core.cluster import ClusterState
from app.core.errors import CommandRefused, Missing, S3Error
from app.core.model import Bucket, iso_time
from app.core.partitions import beside
from app.core.snapshot_model import (
    ORIGIN_MANUAL,
    ORIGIN_RESTORE,
    ORIGIN_SCHEDULE,
    SNAPSHOTS_MAX,
    BucketMigrating,
    Snapshot,
    SnapshotExists,
    SnapshotLocked,
    TooManySnapshots,
)
from app.core.snapshot_rules import check_name
from app.core.trusted_date import TrustedDate
from app.ports.metadata import MetadataStore
from app.services.context import ClockAndIds
from app.services.snapshots.gate import require_upgraded
from app.services.snapshots.schedules import schedules_of


class Snapshots:
    """Creates, locks and deletes bucket snapshots.

    `jump_ms`: the unconfirmed jump of the clock; see ClockGuard. Every change is durable on
    return. All methods raise CommandRefused and StoreError.
    """

    def __init__(
        self,
        store: MetadataStore,
        state: Callable[[], ClusterState],
        sources: ClockAndIds,
        jump_ms: Callable[[], int],
    ) -> None:
        self._store = store
        self._state = state
        self._sources = sources
        self._jump_ms = jump_ms
        self.date = sources.date

    def create(
        self, bucket: Bucket, name: str, keep_ms: int = 0, lock_ms: int = 0, origin: str = ORIGIN_MANUAL
    ) -> Snapshot:
        """Take a snapshot that expires after `keep_ms` and is locked for `lock_ms`; 0 for neither. Also raises
        NoSuchBucket."""
        if origin != ORIGIN_SCHEDULE:
            check_name(name)
            self._leave_room_for_schedules(bucket)
        require_upgraded(self._store, self._state())
        needs_clock = lock_ms or (keep_ms and origin != ORIGIN_RESTORE)  # a late expiry is better than no restore
        date = self._trusted_date() if needs_clock else self.date()
        until_ms = lock_ms and date.lock_start_ms + lock_ms
        expires_ms = keep_ms and date.lock_start_ms + keep_ms
        new = Snapshot(
            bucket.bucket_id,
            bucket.name,
            beside(self._sources.new_id(), bucket.bucket_id),
            name,
            date.now_ms,
            until_ms,
            expires_ms,
            origin,
        )
        try:
            return self._store.snapshot_take(new)
        except Missing:
            raise S3Error("NoSuchBucket", fields={"BucketName": bucket.name}) from None
        except SnapshotExists:
            text = f"The bucket {bucket.name} already has a snapshot named {name}. Choose another name."
            raise CommandRefused("EntityAlreadyExists", text) from None
        except TooManySnapshots:
            text = f"The bucket {bucket.name} has {SNAPSHOTS_MAX} snapshots, which is the limit. Delete some first."
            raise CommandRefused("LimitExceeded", text) from None
        except BucketMigrating:
            text = f"The bucket {bucket.name} is being migrated, so a snapshot would be incomplete. Finish that first."
            raise CommandRefused("InvalidBucketState", text) from None

    def of_bucket(self, bucket: Bucket) -> list[Snapshot]:
        """Oldest first."""
        return self._store.snapshots_list(bucket.bucket_id)

    def find(self, bucket: Bucket, name: str) -> Snapshot:
        """Raises CommandRefused NoSuchEntity."""
        try:
            return self._store.snapshot_get(bucket.bucket_id, name)
        except Missing:
            raise no_such_entity(bucket.name, name) from None

    def lock(self, bucket: Bucket, name: str, lock_ms: int) -> Snapshot:
        """Lock a snapshot for `lock_ms` from now, unless that would shorten its lock."""
        snapshot = self.find(bucket, name)
        try:
            return self._store.snapshot_lock(snapshot, self._trusted_date().lock_start_ms + lock_ms)
        except Missing:
            raise no_such_entity(bucket.name, name) from None
        except SnapshotLocked:
            raise self._locked(bucket, name, "A lock can only be extended.") from None

    def delete(self, bucket: Bucket, name: str) -> None:
        """Garbage collection then releases the data that only this snapshot held."""
        snapshot = self.find(bucket, name)
        date = self.date()
        if 0 < snapshot.locked_until_ms <= date.now_ms:
            date = self._trusted_date()
        try:
            self._store.snapshot_delete(snapshot, date.reached_since(snapshot.created_ms))
        except Missing:
            raise no_such_entity(bucket.name, name) from None
        except SnapshotLocked:
            if snapshot.locked_until_ms <= date.now_ms:
                raise self._locked(bucket, name, f"Its lock cannot end yet: {date.delay_advice}.") from None
            raise self._locked(bucket, name, "It cannot be deleted before then.") from None

    def _locked(self, bucket: Bucket, name: str, consequence: str) -> CommandRefused:
        until = iso_time(self.find(bucket, name).locked_until_ms)
        return CommandRefused("SnapshotLocked", f"The snapshot {name} is locked until {until}. {consequence}")

    def _trusted_date(self) -> TrustedDate:
        """A wrong clock would end locks early, or set new ones that last for years."""
        date = self.date()
        if jump_ms := self._jump_ms():
            date = TrustedDate(date.now_ms, is_trusted=False, jump_ms=jump_ms)
        if not date.is_trusted:
            raise CommandRefused("ClockJumped", f"Locks and expiry dates cannot be set or checked: {date.doubt}.")
        return date

    def _leave_room_for_schedules(self, bucket: Bucket) -> None:
        """A flood of other snapshots must not stop the scheduled ones."""
        reserved = sum(each.kept for each in schedules_of(bucket))
        if (
            reserved
            and sum(each.origin != ORIGIN_SCHEDULE for each in self.of_bucket(bucket)) + reserved >= SNAPSHOTS_MAX
        ):
            raise CommandRefused(
                "LimitExceeded",
                f"A bucket has at most {SNAPSHOTS_MAX} snapshots, and the schedules of {bucket.name} need {reserved} "
                "of them. Delete some other snapshots first.",
            )


def no_such_entity(bucket: str, name: str) -> CommandRefused:
    """The error of the admin API for an unknown snapshot."""
    text = f"The bucket {bucket} has no snapshot named {name[:128]}. See zapfs admin snapshot list {bucket}."
    return CommandRefused("NoSuchEntity", text)
