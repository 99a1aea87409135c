"""Measures the incomplete multipart uploads of all buckets, and aborts those that have expired.

Every node with the database does both. They need no lease, because each abort checks its evidence again in its own
transaction. Manual: docs/reference/garbage-collection.md.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from app.core import limits
from app.core.errors import Corrupt, Missing
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.model import BucketId
from app.core.s3.incomplete_uploads import (
    ACTIVE_UPLOADS,
    EXPIRY_NOTE,
    EXPIRY_NOTE_DOCUMENT,
    MARK_LIFETIME_MS,
    IncompleteUpload,
    UploadSpace,
)
from app.core.s3.lifecycle import DAY_MS, LifecycleEvaluator, enabled_rules
from app.core.sizes import rounded_size
from app.core.trusted_date import EstimatedPeriod, TrustedDate, latest_write_ms
from app.ports.metadata import MetadataStore
from app.services.background.clock_guard import estimated_periods
from app.services.background.pauses import read_pause
from app.services.context import ClockAndIds
from app.services.lookups import all_buckets, configured_buckets, read_note

_PAGE_UPLOADS: Final = 50  # each has up to 10,000 parts
_CHEAP_ROWS: Final = 5_000  # of uploads and parts; up to this many are measured again for each space report
_START_MS_MAX: Final = 300_000  # other processes of a new store may create its declared buckets this much earlier
_LIFECYCLE: Final = "lifecycle"


class ExpirySettings(NamedTuple):
    """The options of the expiry."""

    expiry_s: int | None  # 0 for never; None for the store's default
    minio_expiry_s: int  # the default of a store with EXPIRY_NOTE
    clock_jump_ms: Callable[[], int]  # see ClockGuard.jump_ms
    pause: Callable[[int], object]  # called after that many rows were read
    expired: Callable[[IncompleteUpload], object]  # called after each abort


def record_minio_store(store: MetadataStore, started_ms: int) -> None:
    """Turn on the default expiry, in a database that got its id from this process. One of the first release had no id,
    so it must also have no bucket from before `started_ms`, the start of the process. Raises StoreError."""
    if all(bucket.created_ms >= started_ms - _START_MS_MAX for bucket in all_buckets(store)):
        store.note_put(EXPIRY_NOTE, EXPIRY_NOTE_DOCUMENT)


class AbandonedUploads:
    """All methods raise StoreError. `conditions`: as of the last measurement. `expired`: the number of aborts."""

    def __init__(self, store: MetadataStore, sources: ClockAndIds, settings: ExpirySettings) -> None:
        self._store = store
        self._sources = sources
        self._settings = settings
        self._rows = 0  # that the last measurement read
        self._space = UploadSpace()
        self.conditions: list[Condition] = []
        self.expired = 0

    def expiry_s(self) -> int:
        """The expiry in force, 0 for none."""
        if self._settings.expiry_s is not None:
            return self._settings.expiry_s
        is_on = read_note(self._store, EXPIRY_NOTE, lambda document: document == EXPIRY_NOTE_DOCUMENT, False)
        return self._settings.minio_expiry_s if is_on else 0

    def run(self) -> None:
        """Abort the uploads that have expired, and measure the others."""
        self._remove_dead_marks()
        self._measure(may_abort=True)

    def space(self) -> UploadSpace:
        """A new measurement if that is cheap, otherwise that of the last `run`. Writes nothing."""
        if self._rows <= _CHEAP_ROWS:
            self._measure(may_abort=False)
        return self._space

    def _measure(self, *, may_abort: bool) -> None:
        expiry_ms = self.expiry_s() * 1000
        periods = estimated_periods(self._store)
        rules = _AbortRules(self._store)
        totals = Counter[str]()
        forgotten = Counter[BucketId]()  # bytes that nothing is going to remove
        rows = 0
        for page in self._pages():
            date = self._sources.date()
            for upload in page:
                rows += 1 + upload.parts
                idle_ms = _idle_ms(upload.used_ms, date, periods)
                if may_abort and 0 < expiry_ms <= idle_ms and not upload.is_internal and self._abort(upload):
                    continue
                totals.update(uploads=1, bytes=upload.bytes)
                if idle_ms >= DAY_MS and not upload.is_internal:
                    totals.update(abandoned_uploads=1, abandoned_bytes=upload.bytes)
                    if upload.bytes and not expiry_ms and not rules.covers(upload):
                        forgotten[upload.bucket_id] += upload.bytes
        self._rows = rows
        self._space = UploadSpace(**totals)
        self.conditions = [self._condition(forgotten)] if forgotten else []

    def _pages(self) -> Iterator[list[IncompleteUpload]]:
        after = b""
        while page := self._store.uploads_walk(after, _PAGE_UPLOADS):
            yield page
            after = page[-1].upload_id
            self._settings.pause(sum(1 + upload.parts for upload in page))

    def _abort(self, upload: IncompleteUpload) -> bool:
        """Whether the upload is gone."""
        if self._is_paused():  # checked after the clock was read
            return False
        try:
            is_aborted = self._store.upload_expire(upload)
        except Missing:
            return True
        if is_aborted:
            self.expired += 1
            self._settings.expired(upload)
        return is_aborted

    def _is_paused(self) -> bool:
        """As lifecycle rules are."""
        pause = read_pause(self._store)
        return bool(self._settings.clock_jump_ms()) or (pause is not None and pause.lifecycle)

    def _remove_dead_marks(self) -> None:
        """Those of processes that ended without removing them."""
        date = self._sources.date()
        if marks := self._store.tasks_due(ACTIVE_UPLOADS, date.now_ms - MARK_LIFETIME_MS, limits.SWEEP_ROWS):
            periods = estimated_periods(self._store)
            dead = [mark.task_id for mark in marks if _idle_ms(mark.due_ms, date, periods) >= MARK_LIFETIME_MS]
            if dead and not self._is_paused():
                self._store.tasks_done(ACTIVE_UPLOADS, dead)

    def _condition(self, sizes: Mapping[BucketId, int]) -> Condition:
        largest = max(sizes, key=sizes.__getitem__)
        before = (int.from_bytes(largest) - 1).to_bytes(len(largest))
        names = [name for bucket_id, name, _ in self._store.buckets_objects(before, 1) if bucket_id == largest]
        where = f"; the bucket {names[0]} has {rounded_size(sizes[largest])} of it" if names else ""
        total = rounded_size(sum(sizes.values()))
        return codes.ABANDONED_UPLOADS(f"multipart uploads without a new part for a day occupy {total}{where}")


def _idle_ms(stamp_ms: int, date: TrustedDate, periods: Sequence[EstimatedPeriod]) -> int:
    """The time that has certainly passed since a stamp; negative while the date is in doubt."""
    return date.reached_since(stamp_ms) - latest_write_ms(stamp_ms, periods)


class _AbortRules:
    """The lifecycle rules that abort uploads. They are read when they are first needed."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._by_bucket: dict[BucketId, LifecycleEvaluator] | None = None

    def covers(self, upload: IncompleteUpload) -> bool:
        """Whether a rule of its bucket will abort it."""
        if self._by_bucket is None:
            self._by_bucket = {}
            for bucket in configured_buckets(self._store, _LIFECYCLE):
                with suppress(Corrupt):  # such rules abort nothing, and the lifecycle sweep reports them
                    rules = [rule for rule in enabled_rules(bucket.configs[_LIFECYCLE]) if rule.abort_days is not None]
                    self._by_bucket[bucket.bucket_id] = LifecycleEvaluator(rules)
        evaluator = self._by_bucket.get(upload.bucket_id)
        return evaluator is not None and evaluator.next_abort(upload.key, upload.initiated_ms) is not None
