"""The buckets of a follower: their settings, the snapshots that precede deletions, and those that the primary deleted.

Whatever the primary sends, an object that was current here for SNAPSHOT_MS stays readable for KEPT_MS.
"""

from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import Final

from app.core import limits
from app.core.callbacks import do_nothing
from app.core.errors import Conflict, Missing
from app.core.model import Bucket, BucketId, Version
from app.core.s3.object_lock import COMPLIANCE, active_lock
from app.core.s3.retired_buckets import retired
from app.core.site_changes import MARK_CONFIG, RETIRED_CONFIG, RETIRED_MARK, BucketMark
from app.core.snapshot_model import ORIGIN_FOLLOWER
from app.core.trusted_date import TrustedDate
from app.ports.sites import KeyWrite
from app.services.background.pauses import read_pause
from app.services.lookups import configured_buckets
from app.services.snapshots.admin import Snapshots
from app.sites.local_site import LocalSite
from app.sites.messages import FollowedBucket

KEPT_MS: Final = 48 * 3_600_000
SNAPSHOT_MS: Final = 900_000
_HOUR_MS: Final = 3_600_000
_SNAPSHOTS_PER_HOUR: Final = 4  # without waiting for SNAPSHOT_MS; a bucket then has fewer than 400
_LOCKED_REST_SECONDS: Final = 3_600.0  # between two walks over a retired bucket, whose locks may last for years


class BucketCopies:
    """Methods raise StoreError and CommandRefused. `mark`: of the copier."""

    def __init__(self, local: LocalSite, snapshots: Snapshots, mark: BucketMark) -> None:
        self._local = local
        self._store = local.store
        self._rows = local.rows
        self._snapshots = snapshots
        self._mark = mark

    def follow(self, bucket_id: BucketId, theirs: FollowedBucket | None) -> tuple[Bucket | None, Bucket | None]:
        """Give a bucket the primary's settings, or retire it. Returns it before and after, None where it is absent."""
        ours = self._rows.bucket(bucket_id)
        if ours is not None and RETIRED_CONFIG in ours.configs:
            ours = None
        if theirs is None:
            if ours is not None:
                self._retire(ours)
            return ours, None
        wanted = replace(theirs.bucket, configs={**theirs.bucket.configs, MARK_CONFIG: self._mark.encode()})
        if ours is None:
            with suppress(Missing):
                if (rival := self._store.bucket_get(wanted.name)).bucket_id != bucket_id:
                    self._retire(rival)  # the primary has deleted it, and has used its name again
        if wanted != ours or (theirs.named is not None and theirs.named != self._rows.named_configs(bucket_id)):
            self._rows.bucket_put(wanted, theirs.named, self._mark)
        return ours, wanted

    def _retire(self, bucket: Bucket) -> None:
        kept_ms = KEPT_MS if self._store.bucket_usage(bucket.bucket_id).objects else 0
        prefix = f"deleted-{self._local.new_name()[:6]}"
        self._rows.bucket_put(retired(bucket, prefix, self._snapshots.date(), kept_ms), [], self._mark)

    def preserve(self, bucket: Bucket, keys: Collection[bytes]) -> None:
        """Take a locked snapshot, if one is due, before the current objects of these keys are changed."""
        now_ms = self._local.now_ms()
        own = [each for each in self._snapshots.of_bucket(bucket) if each.origin == ORIGIN_FOLLOWER]
        since_ms = self._local.site.since_ms  # earlier snapshots lack what this site wrote as the primary
        first_ms = max(now_ms - _HOUR_MS, since_ms if since_ms <= now_ms else 0)
        recent = [each for each in own if first_ms <= each.created_ms <= now_ms]
        if recent and now_ms - recent[-1].created_ms < SNAPSHOT_MS:
            if len(recent) >= _SNAPSHOTS_PER_HOUR:
                return
            if all(self._store.current_before(bucket.bucket_id, key, recent[-1].number) for key in keys):
                return
        name = f"follower-{datetime.fromtimestamp(now_ms // 1000, UTC):%Y%m%d-%H%M%S}"
        if same := sum(each.name.startswith(name) for each in own):
            name += f"-{same + 1}"
        self._snapshots.create(bucket, name, KEPT_MS + SNAPSHOT_MS, KEPT_MS + SNAPSHOT_MS, ORIGIN_FOLLOWER)


def is_compliance_locked(version: Version, date: TrustedDate) -> bool:
    """By this site's clock. Any other lock can be lifted at the primary just before a deletion."""
    return version.attributes.lock.mode == COMPLIANCE and active_lock(version, date).mode == COMPLIANCE


class RetiredBuckets:
    """Removes retired buckets whose time has come, whatever the role of the site is by then."""

    def __init__(self, local: LocalSite) -> None:
        self._local = local
        self._store = local.store
        self._after: dict[BucketId, tuple[bytes, int | None]] = {}
        self._due_s: dict[BucketId, float] = {}

    def remove_step(self) -> bool:
        """Returns whether more is due. Raises StoreError."""
        date = self._local.commands.date()
        has_more = False
        for bucket in configured_buckets(self._store, RETIRED_CONFIG):
            since_ms, until_ms = map(int, bucket.configs[RETIRED_CONFIG].split())
            if bucket.bucket_id not in self._after and self._local.monotonic() < self._due_s.get(bucket.bucket_id, 0):
                continue
            if date.is_trusted and until_ms <= date.reached_since(since_ms) and read_pause(self._store) is None:
                has_more |= self._empty(bucket.bucket_id, date)
        return has_more

    def _empty(self, bucket_id: BucketId, date: TrustedDate) -> bool:
        key, seq = self._after.pop(bucket_id, (b"", None))
        page = self._store.versions_scan(bucket_id, key, seq, None, limits.SWEEP_ROWS)
        removed: dict[bytes, list[int]] = {}
        for version in reversed(page):
            if is_compliance_locked(version, date):
                self._due_s[bucket_id] = self._local.monotonic() + _LOCKED_REST_SECONDS
            else:
                removed.setdefault(version.key, []).append(version.seq)
        if removed:
            writes = [KeyWrite(key, removed=seqs) for key, seqs in removed.items()]
            self._local.rows.write(bucket_id, RETIRED_MARK, writes, do_nothing)
        if page:
            self._after[bucket_id] = page[-1].key, page[-1].seq
            return True
        for upload in self._store.uploads_scan(bucket_id, b"", b"", None, limits.SWEEP_ROWS):
            with suppress(Missing):
                self._store.upload_abort(upload.upload_id)
        with suppress(Conflict, Missing):  # snapshots or locked versions keep it
            self._local.rows.retired_delete(bucket_id)
        return False
