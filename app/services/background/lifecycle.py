"""Applies lifecycle rules: expiration, transitions and aborted uploads, bucket by bucket in bounded steps.

Gateways share the buckets by leases. After each step the position in the bucket is stored, so an interrupted pass
continues there. An action checks again in its own transaction that the version is unchanged and not locked, so that
repeating a step is harmless. The rules themselves are in app/core/s3/lifecycle.py. See docs/internals/background.md.
"""

from collections import deque
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import partial
from heapq import merge
from itertools import islice
from operator import attrgetter
from typing import Any, Final, NamedTuple, TypeVar
from zlib import crc32

from gevent import Greenlet
from gevent.pool import Pool

from app.core import limits
from app.core.callbacks import always_false, always_zero, do_nothing
from app.core.errors import Conflict, Missing, S3Error, StoreError, Unavailable, describe_error
from app.core.foreign_text import quoted
from app.core.model import (
    FOR_GOOD,
    NOT_REPLICATED,
    Attributes,
    Bucket,
    Task,
    Upload,
    Version,
    Versioning,
)
from app.core.s3 import lifecycle, object_lock
from app.core.s3.lifecycle import DAY_MS, LIFECYCLE_GRAMMAR, DueAction, LifecycleClock, LifecycleEvaluator, VersionFacts
from app.core.s3.listing import end_of_prefix
from app.core.s3.replication import LOCAL_ONLY, active_rules, is_unreplicated
from app.core.s3.tiers import MOVE_QUEUE, RESTORE_QUEUE, TierTask
from app.core.s3.versions import (
    MIGRATION_CONFIG,
    ScannedVersion,
    ScanPosition,
    describe_versions,
    least_seq,
    version_ref_of,
)
from app.core.trusted_date import EstimatedPeriod, TrustedDate, latest_write_ms
from app.ports.metadata import (
    AbortUpload,
    Announce,
    DeleteCurrent,
    DeleteVersion,
    MetadataStore,
    VersionCheck,
)
from app.services.background.clock_guard import estimated_periods
from app.services.background.lifecycle_pass import (
    CONFIG_KIND,
    PHASE_VERSIONS,
    LifecycleFailure,
    LifecyclePass,
    forget_other_buckets,
    status_of,
)
from app.services.background.pauses import read_pause
from app.services.background.rewriting import LARGE_VERSION_BYTES, RewriteUnfinished
from app.services.backoff import Backoff
from app.services.context import ClockAndIds
from app.services.leases import Lease
from app.services.lookups import IdleGate, configured_buckets
from app.services.replication.resync import awaits_replication
from app.services.storage.storage_classes import NO_PROFILES, ProfileSelector


def _is_ruled(bucket: Bucket) -> bool:
    """Whether its rules act. Those of a bucket that moves in wait until the move is finished."""
    return CONFIG_KIND in bucket.configs and MIGRATION_CONFIG not in bucket.configs


RewriteChunks = Callable[[Bucket, Version, str], None]
"""(bucket, version, storage class): store the version's chunks with the profile of that class; durable on return.
May raise RewriteUnfinished for a version above LARGE_VERSION_BYTES."""


def is_unchanged(checked: Version, found: Version) -> bool:
    """Whether a version is still the one that the rules were applied to: the same commit, nothing appended, and the
    same tags."""
    return _rule_inputs(found) == _rule_inputs(checked)


def _rule_inputs(version: Version) -> tuple[object, ...]:
    """Everything that rules depend on, except the storage class: a transition may change it just before an
    expiration."""
    commit = version.seq, version.version_id, version.ref_id
    return *commit, version.part_count, version.size, version.modified_ms, dict(version.attributes.tags)


class StorageClassTransitions:
    """Moves versions to another storage class. `classes`: the possible targets. `rewrite`: None when all classes are
    stored the same way. `profiles`: knows which classes are tiers."""

    def __init__(
        self,
        store: MetadataStore,
        classes: Container[str],
        rewrite: RewriteChunks | None = None,
        profiles: ProfileSelector = NO_PROFILES,
    ) -> None:
        self._store = store
        self._classes = classes
        self._rewrite = rewrite
        self._profiles = profiles

    def knows(self, storage_class: str) -> bool:
        """Whether objects can be moved to the class."""
        return storage_class in self._classes

    def queue(self, version: Version, storage_class: str, now_ms: int) -> bool:
        """Queue the way of a version to a tier, or from one, which changes its class when the bytes have arrived. False
        when neither class is a tier. Raises Conflict, Missing."""
        if self._profiles.tier(storage_class) is not None:
            self._store.tasks_add(MOVE_QUEUE + storage_class, [TierTask.of(version, storage_class).queued(now_ms)])
            return True
        if version.attributes.tier is None:
            return False

        def amend(found: Version) -> Attributes:
            tier = found.attributes.tier
            if not is_unchanged(version, found) or tier is None or tier.restoring == FOR_GOOD:
                raise Conflict("the version changed concurrently, or is leaving its tier already")
            return replace(found.attributes, tier=tier._replace(restoring=FOR_GOOD))

        def announce(changed: Version) -> dict[str, Sequence[Task]]:
            task = TierTask.of(changed, storage_class).queued(now_ms)
            return {RESTORE_QUEUE + changed.attributes.storage_class: [task]}

        if version.attributes.tier.restoring or self._profiles.tier(version.attributes.storage_class) is None:
            self._store.tier_repair(version, now_ms)
        self._store.tier_amend(version, amend, announce)
        return True

    def move(self, bucket: Bucket, version: Version, storage_class: str, announce: Announce | None = None) -> Version:
        """Move a version; returns it with its new class. The change and its event are durable on return. Raises
        Conflict when the version changed meanwhile, Missing when it was deleted or the class does not exist."""
        if not self.knows(storage_class):
            raise Missing(f"no storage class {storage_class}")
        if self._rewrite is not None:
            self._rewrite(bucket, version, storage_class)

        def amend(found: Version) -> Attributes:
            has_moved = found.attributes.storage_class != version.attributes.storage_class
            if has_moved or found.attributes.tier is not None or not is_unchanged(version, found):
                raise Conflict("the version changed concurrently")
            return replace(found.attributes, storage_class=storage_class)

        return self._store.version_amend(bucket.bucket_id, version.key, version_ref_of(version), amend, announce)


OUTCOME_ACTED: Final = "acted"
OUTCOME_KEPT: Final = "kept"
"""The action was skipped, because the version is locked, has changed, or is not replicated yet."""
OUTCOME_MOVING: Final = "moving"
"""The version is queued for its way to a tier, or from one."""

AnnouncementMaker = Callable[[Bucket, str, int], Announce | None]
"""(bucket, event name, time in ms): the notification tasks of an event, None when no rule of the bucket wants it."""


class LifecycleActions:
    """Performs the actions that are due. Conflict and Missing mean OUTCOME_KEPT; any other StoreError is raised."""

    def __init__(
        self,
        store: MetadataStore,
        sources: ClockAndIds,
        transitions: StorageClassTransitions,
        make_announcement: AnnouncementMaker,
    ) -> None:
        self._store = store
        self._sources = sources
        self._transitions = transitions
        self._make_announcement = make_announcement

    def knows_class(self, storage_class: str) -> bool:
        """Whether objects can be moved to the class."""
        return self._transitions.knows(storage_class)

    def apply(self, bucket: Bucket, version: Version, action: DueAction) -> str:
        """Perform one action; returns OUTCOME_ACTED, then it is durable, OUTCOME_MOVING or OUTCOME_KEPT. A
        transition may raise RewriteUnfinished."""
        if action.kind != lifecycle.TRANSITION:
            return self.delete(bucket, [(version, action)])[0]
        now_ms = self._sources.now_ms()
        announce = self._make_announcement(bucket, "LifecycleTransition", now_ms)
        try:
            if self._transitions.queue(version, action.storage_class, now_ms):
                return OUTCOME_MOVING
            self._transitions.move(bucket, version, action.storage_class, announce)
        except (Conflict, Missing, S3Error):
            return OUTCOME_KEPT
        return OUTCOME_ACTED

    def delete(self, bucket: Bucket, batch: Sequence[tuple[Version, DueAction]]) -> list[str]:
        """Perform actions that delete versions, in one transaction; returns the outcome of each."""
        return self._delete_many(
            bucket,
            [
                self._current_delete(bucket, version)
                if action.kind == lifecycle.EXPIRE
                else self._version_delete(bucket, version, action.kind == lifecycle.EXPIRE_NONCURRENT)
                for version, action in batch
            ],
        )

    def abort(self, bucket: Bucket, uploads: Sequence[Upload]) -> list[str]:
        """Abort uploads in one transaction; returns the outcome of each."""
        return self._delete_many(bucket, [AbortUpload(upload.upload_id) for upload in uploads])

    def _delete_many(self, bucket: Bucket, batch: Sequence[DeleteCurrent | DeleteVersion | AbortUpload]) -> list[str]:
        outcomes = []
        for refusal in self._store.delete_many(bucket.bucket_id, batch):
            if refusal is not None and not isinstance(refusal, Conflict | Missing | S3Error):
                raise refusal
            outcomes.append(OUTCOME_ACTED if refusal is None else OUTCOME_KEPT)
        return outcomes

    def _current_delete(self, bucket: Bucket, version: Version) -> DeleteCurrent:
        now_ms = self._sources.date().now_ms
        version_id = self._sources.new_id()
        marker = Version(
            bucket_id=bucket.bucket_id,
            key=version.key,
            version_id=version_id,
            seq=least_seq(bucket, now_ms, version_id),
            ref_id=self._sources.new_id(),
            size=0,
            etag="",
            modified_ms=now_ms,
            owner=bucket.owner,
            attributes=Attributes(replication=LOCAL_ONLY if active_rules(bucket) else NOT_REPLICATED),
            delete_marker=True,
        )
        unlocked = None if bucket.versioning is Versioning.OFF else self._unlocked()
        announce = self._make_announcement(bucket, "LifecycleExpiration:DeleteMarkerCreated", now_ms)
        return DeleteCurrent(marker, _check_unchanged(bucket, version), unlocked, announce)

    def _version_delete(self, bucket: Bucket, version: Version, noncurrent: bool) -> DeleteVersion:
        """Delete one version permanently. With `noncurrent` the store checks that it is still noncurrent: it is the
        current one again when the versions after it were deleted meanwhile."""
        now_ms = self._sources.now_ms()
        unchanged, unlocked = _check_unchanged(bucket, version), self._unlocked()

        def check(found: Version | None) -> None:
            unchanged(found)
            unlocked(found)

        announce = self._make_announcement(bucket, "LifecycleExpiration:Delete", now_ms)
        return DeleteVersion(version.key, version_ref_of(version), check, announce, noncurrent)

    def _unlocked(self) -> VersionCheck:
        date = self._sources.date()

        def check(found: Version | None) -> None:
            if found is not None:
                object_lock.check_removal(found, date, False)

        return check


def _check_unchanged(bucket: Bucket, checked: Version) -> Callable[[Version | None], None]:
    def check(found: Version | None) -> None:
        if found is None or not is_unchanged(checked, found) or is_unreplicated(bucket, found):
            raise Conflict("the version changed concurrently")

    return check


LEASE: Final = "lifecycle"
LEASE_MS: Final = 60_000
_SHARES: Final = 64  # leases that divide the buckets; a lease for each would leave a row for every deleted bucket
MINIMUM_SIZE_CONFIG_KIND: Final = "lifecycle-minimum"
MINIMUM_SIZE_VARIES: Final = b"varies_by_storage_class"
"""TransitionDefaultMinimumObjectSize, stored beside the rules when it is not the default."""
_OUTCOME_FAILED: Final = "failed"
_STEP_MS: Final = 3_000  # after which a step begins no further action
_TURN_MS: Final = 10_000  # after which a turn begins no further step
_FIRST_STEPS: Final = 2  # of a bucket in a round; a small bucket needs one for each phase
_IDLE_BUCKETS_PER_STEP: Final = 20  # checking that these have no work takes about as long as a step
_DRY_RUN_SECONDS: Final = 45  # the command waits 60 s for the response
_ERROR_CHARS_MAX: Final = 1_000
T = TypeVar("T")
_Due = TypeVar("_Due", bound=tuple[Version | Upload, object])


class PlannedAction(NamedTuple):
    """An action that a pass would perform now."""

    action: DueAction
    key: bytes
    seq: int
    size: int


class PlannedPage(NamedTuple):
    """The lifecycle actions due for one page of rows.

    `checked`: versions, or uploads in progress, that the rules were applied to.
    """

    checked: int
    actions: tuple[PlannedAction, ...]


def _keeps_locked(version: Version, action: DueAction, date: TrustedDate) -> bool:
    """Whether the action would be skipped because the version is locked."""
    if action.kind != lifecycle.EXPIRE_NONCURRENT:
        return False
    try:
        object_lock.check_removal(version, date, False)
    except S3Error:
        return True
    return False


def _with_latest_dates(facts: VersionFacts, periods: Sequence[EstimatedPeriod]) -> VersionFacts:
    replaced_ms = facts.noncurrent_since_ms and latest_write_ms(facts.noncurrent_since_ms, periods)
    return facts._replace(since_ms=latest_write_ms(facts.since_ms, periods), noncurrent_since_ms=replaced_ms)


def _next_abort(evaluator: LifecycleEvaluator, upload: Upload, periods: Sequence[EstimatedPeriod]) -> DueAction | None:
    return evaluator.next_abort(upload.key, latest_write_ms(upload.initiated_ms, periods))


def _scan_prefixes(
    prefixes: Sequence[bytes], key: bytes, scan: Callable[[bytes, bytes | None, int], Sequence[T]]
) -> list[T]:
    """The rows of one step that have these prefixes, from `key` on. `scan` gets the start, the stop and a limit."""
    rows: list[T] = []
    for prefix in prefixes:
        stop = end_of_prefix(prefix)
        if len(rows) < limits.SWEEP_STEP_ROWS and (stop is None or key < stop):
            rows += scan(max(key, prefix), stop, limits.SWEEP_STEP_ROWS - len(rows))
    return rows


def _needs_several_steps(version: Version, action: DueAction) -> bool:
    is_large_transition = action.kind == lifecycle.TRANSITION and version.size > LARGE_VERSION_BYTES
    return is_large_transition or action.kind == lifecycle.EXPIRE_ALL


class _Transitions:
    """The concurrent transitions of one step. Those of one key run in order."""

    def __init__(self, at_once: int) -> None:
        self._pool = Pool(at_once)
        self._started: list[tuple[str, Greenlet]] = []
        self._key: bytes | None = None  # of the last one

    def start(self, key: bytes, rule_id: str, transition: Callable[[], str]) -> None:
        """Waits until there is room."""
        if key == self._key:
            self._started[-1][1].join()
        self._key = key
        self._started.append((rule_id, self._pool.spawn(transition)))

    def wait(self) -> None:
        self._pool.join()

    def outcomes(self) -> list[tuple[str, str]]:
        """Wait for all; returns the rule and the outcome of each. Raises what one of them has raised."""
        self.wait()
        return [(rule_id, greenlet.get()) for rule_id, greenlet in self._started]

    def close(self) -> None:
        self._pool.kill()


@dataclass(slots=True)
class _Round:
    """One check of every bucket with rules, in order of name. It takes several turns if many have work."""

    due_ms: int  # the earliest next pass of the buckets without work
    after: str = ""  # the last bucket that was checked
    seen: set[str] = field(default_factory=set)  # bucket ids, in hexadecimal
    not_due: int = 0
    unfinished: deque[Bucket] = field(default_factory=deque)
    is_listing_complete: bool = True


@dataclass(frozen=True, slots=True)
class LifecycleSettings:
    """The options of the lifecycle sweep.

    `holder`: the name of this process in the lease. `pause(rows)`: called after that many rows were checked or
    deleted, limits the rate of the sweep. `move_bytes_min`: see app.core.s3.lifecycle.LifecycleEvaluator.
    `clock_jump_ms()`: see ClockGuard.jump_ms. `failed`: called with the reason when a step of a bucket fails.
    """

    holder: str
    clock: LifecycleClock
    move_bytes_min: int
    pause: Callable[[int], object]
    clock_jump_ms: Callable[[], int] = always_zero
    failed: Callable[[str], object] = do_nothing
    transitions_at_once: int = limits.HEAL_AT_ONCE  # each with a chunk in memory


class LifecycleSweeper:
    """Sweeps all buckets with lifecycle rules. Failures of single versions are counted, and tried again by the next
    pass.

    `outcomes`: the number of actions by outcome (acted, kept, failed) since the process began."""

    def __init__(
        self, store: MetadataStore, sources: ClockAndIds, actions: LifecycleActions, settings: LifecycleSettings
    ) -> None:
        self._store = store
        self._sources = sources
        self._actions = actions
        self._settings = settings
        self._gate = IdleGate(store)
        self._round = _Round(0)
        self._lease = Lease(store, LEASE, settings.holder, sources.now_ms, LEASE_MS)
        self._shares = [
            Lease(store, f"{LEASE}/{at}", settings.holder, sources.now_ms, LEASE_MS) for at in range(_SHARES)
        ]
        self.outcomes: dict[str, int] = {}
        self._has_more = False
        self._backoff = Backoff(sources.now_ms, limits.BACKOFF_MS_FIRST, limits.BUCKET_BACKOFF_MS_MAX)
        self._failure: LifecycleFailure | None = None  # the last one of the current step

    def turn(self) -> bool:
        """As `run`; returns whether the next turn has work."""
        self.run()
        return self._has_more

    def run(self, steps_max: int = limits.SWEEP_STEPS_MAX) -> int:
        """One turn of about `steps_max` steps; returns their number. Every bucket gets its first steps before the rest
        is shared among those with more work. Buckets that another process is working on are skipped."""
        now_ms = self._sources.now_ms()
        self._has_more = False
        if self._is_paused() or self._gate.is_idle(now_ms):
            return 0
        is_new_round = not self._round.after
        if is_new_round:
            self._round = _Round(self._next_ms(now_ms))
        steps = self._continue_round(steps_max, now_ms + _TURN_MS)
        if self._round.after:
            self._has_more = True
            return steps
        extra = self._round.not_due // _IDLE_BUCKETS_PER_STEP
        steps += self._continue_passes(steps_max + extra - steps, self._sources.now_ms() + _TURN_MS)
        self._has_more = bool(self._round.unfinished)
        if is_new_round and not self._has_more and self._round.is_listing_complete and self._lease.hold():
            forget_other_buckets(self._store, self._round.seen)
            if self._round.not_due == len(self._round.seen):
                self._gate.rest(self._round.due_ms)
        return steps

    def _continue_round(self, steps_max: int, until_ms: int) -> int:
        """Continue the round; returns the number of steps. `after` is "" once the round is complete."""
        steps = 0
        for bucket in self._buckets_with_rules(self._round.after):
            if steps and (steps >= steps_max or self._sources.now_ms() >= until_ms):
                return steps
            self._round.seen.add(bucket.bucket_id.hex())
            steps += self._advance(bucket, min(_FIRST_STEPS, steps_max - steps))
            self._round.after = bucket.name
        self._round.after = ""
        return steps

    def _continue_passes(self, steps_max: int, until_ms: int) -> int:
        """Give the unfinished passes one step each in turn; returns the number of steps."""
        steps = 0
        while self._round.unfinished and steps < steps_max and self._sources.now_ms() < until_ms:
            steps += self._advance(self._reload(self._round.unfinished.popleft()), 1)
        return steps

    def _advance(self, bucket: Bucket | None, steps_max: int) -> int:
        """Take steps of one bucket, and note if its pass needs more; returns their number."""
        steps = 0
        while bucket is not None and (more := self._try_step(bucket)) is not None:
            steps += 1
            if more and steps >= steps_max:
                self._round.unfinished.append(bucket)
            bucket = self._reload(bucket) if more and steps < steps_max else None
        return steps

    def dry_run(
        self, bucket: Bucket, limit: int, is_late: Callable[[], bool] = always_false
    ) -> Iterator[PlannedAction]:
        """The actions that a pass would perform now, at most `limit`, or those found until `is_late()`. Nothing is
        changed. Raises Corrupt for rules that cannot be read."""

        def actions() -> Iterator[PlannedAction]:
            for page in self.plan(bucket):
                yield from page.actions
                self.yield_to_others()
                if is_late():
                    return

        return islice(actions(), max(limit, 0))

    def plan(self, bucket: Bucket) -> Iterator[PlannedPage]:
        """What a pass would do now, page by page. Nothing is changed. Raises Corrupt for rules that cannot be read."""
        evaluator = self._evaluator(bucket)
        now_ms = self._sources.date().now_ms
        date = TrustedDate.exact(now_ms)  # a preview shows what a confirmation of the date would delete
        periods = estimated_periods(self._store)
        place, ended = ScanPosition(), False
        expiring: dict[bytes, DueAction] = {}  # the last key that loses all versions

        def actions(facts: VersionFacts) -> Sequence[DueAction]:
            if facts.key in expiring:
                return (expiring[facts.key],)
            due = evaluator.due_actions(facts, now_ms)
            if due and due[0].kind == lifecycle.EXPIRE_ALL:
                if bucket.object_lock:
                    return ()
                expiring.clear()
                expiring[facts.key] = due[0]._replace(kind=lifecycle.EXPIRE_NONCURRENT)
            return due

        while not ended:
            found, ended = self._page(bucket, evaluator, place, periods)
            yield PlannedPage(
                len(found),
                tuple(
                    PlannedAction(action, each.version.key, each.version.seq, each.version.size)
                    for each in found
                    for action in actions(each.facts)
                    if not _keeps_locked(each.version, action, date)
                    and not awaits_replication(self._store, bucket, each.version)
                ),
            )
            place = found[-1].place if found else place
        key, after, ended = b"", b"", not evaluator.upload_prefixes()
        while not ended:
            page = self._upload_page(bucket, evaluator, key, after)
            due = ((upload, _next_abort(evaluator, upload, periods)) for upload in page)
            yield PlannedPage(
                len(page),
                tuple(
                    PlannedAction(action, upload.key, 0, 0)
                    for upload, action in due
                    if action is not None and action.due_ms <= now_ms
                ),
            )
            ended = len(page) < limits.SWEEP_STEP_ROWS
            key, after = (page[-1].key, page[-1].upload_id) if page else (key, after)

    def deadline(self, seconds: int) -> Callable[[], bool]:
        """A function that returns whether this time has passed."""
        until_ms = self._sources.now_ms() + seconds * 1000
        return lambda: self._sources.now_ms() >= until_ms

    def yield_to_others(self) -> None:
        """Let other work of this process continue, without limiting the rate."""
        self._settings.pause(0)

    def knows_class(self, storage_class: str) -> bool:
        """Whether rules can move objects to the class."""
        return self._actions.knows_class(storage_class)

    def status(self, bucket: Bucket) -> Mapping[str, Any]:
        """The state of the bucket's passes, as JSON values: see `status_of`."""
        return status_of(self._store, bucket)

    def _buckets_with_rules(self, after: str) -> Iterator[Bucket]:
        """Buckets with lifecycle rules, ordered by name, from the first after `after`. A shard that fails is reported,
        and the others continue."""
        shards = self._store.by_shard().values()
        if len(shards) == 1:
            return filter(_is_ruled, configured_buckets(self._store, CONFIG_KIND, after))
        return merge(*(self._of_shard(store, after) for store in shards), key=attrgetter("name"))

    def _of_shard(self, store: MetadataStore, after: str) -> Iterator[Bucket]:
        try:
            yield from filter(_is_ruled, configured_buckets(store, CONFIG_KIND, after))
        except StoreError as error:
            self._round.is_listing_complete = False
            self._settings.failed(describe_error(error))

    def _reload(self, ruled: Bucket) -> Bucket | None:
        """The newest state of a bucket; None when it or its rules were deleted, which ends its pass."""
        try:
            bucket = self._store.bucket_get(ruled.name)
        except Missing:
            return None
        return bucket if bucket.bucket_id == ruled.bucket_id and _is_ruled(bucket) else None

    def _is_paused(self) -> bool:
        pause = read_pause(self._store)
        return bool(self._settings.clock_jump_ms()) or (pause is not None and pause.lifecycle)

    def _evaluator(self, bucket: Bucket) -> LifecycleEvaluator:
        rules = lifecycle.enabled_rules(bucket.configs[CONFIG_KIND])
        varies = bucket.configs.get(MINIMUM_SIZE_CONFIG_KIND) == MINIMUM_SIZE_VARIES
        return LifecycleEvaluator(rules, self._settings.clock, self._settings.move_bytes_min, varies)

    def _try_step(self, bucket: Bucket) -> bool | None:
        """As `_step`. A bucket whose step raises is reported and backs off, and the sweep continues with the next."""
        if self._backoff.is_waiting(bucket.bucket_id):
            return None
        self._failure = None
        try:
            more = self._step(bucket)
        except Exception as error:  # noqa: BLE001 -- the other buckets continue
            self._backoff.fail(bucket.bucket_id)
            self._settings.failed(f"{bucket.name}: {describe_error(error)}")
            return None
        self._backoff.succeed(bucket.bucket_id)
        self._report_failure(bucket)
        return more

    def _report_failure(self, bucket: Bucket) -> None:
        if self._failure is not None:
            self._settings.failed(f"{bucket.name}: {self._failure.error}; key {quoted(self._failure.key)}")

    def _step(self, bucket: Bucket) -> bool | None:
        """Take one step of the bucket's pass. False when that ended the pass, None when there is nothing to do."""
        if not self._claim(bucket):
            return None
        begun_ms = self._sources.now_ms()
        date = self._sources.date()
        state = LifecyclePass.read(self._store, bucket)  # again, because the previous holder may have advanced it
        evaluator = self._evaluator(bucket)  # raises Corrupt: nothing is deleted by rules that cannot be read
        if not state.resume(bucket, begun_ms):
            return None
        if self._is_paused() or not date.is_trusted:  # after the clock was read: `date` alone decides what is due
            return None
        act = self._versions if state.phase == PHASE_VERSIONS else self._uploads
        rows, ended = act(bucket, evaluator, state, date)
        if self._failure is not None:
            self._failure.record(self._store, bucket, state)
        if ended:
            state.next_phase(begun_ms, self._next_pass_ms(bucket, state, begun_ms))
        state.write(self._store, bucket)
        self._settings.pause(rows)
        return state.under_way

    def _claim(self, bucket: Bucket) -> bool:
        """Whether the bucket has work, and this process has the lease for it."""
        state = LifecyclePass.read(self._store, bucket)
        if not state.resume(bucket, self._sources.now_ms()):
            self._round.not_due += 1
            self._round.due_ms = min(self._round.due_ms, state.next_ms)
            return False
        return self._shares[crc32(bucket.bucket_id) % _SHARES].hold()

    def _next_pass_ms(self, bucket: Bucket, state: LifecyclePass, now_ms: int) -> int:
        """The daily pass, or an earlier one that retries failed actions."""
        if not state.has_failures:
            return self._next_ms(now_ms)
        return min(self._next_ms(now_ms), state.retry_ms(LifecycleFailure.read(self._store, bucket).passes, now_ms))

    def _next_ms(self, now_ms: int) -> int:
        """When the daily pass begins: at midnight UTC by the measured time, since actions become due only then; at once
        when days are shortened for tests."""
        if self._settings.clock.day_ms:
            return 0
        return now_ms + DAY_MS - (now_ms - self._sources.date().unmeasured_ms) % DAY_MS

    def _page(
        self, bucket: Bucket, evaluator: LifecycleEvaluator, place: ScanPosition, periods: Sequence[EstimatedPeriod]
    ) -> tuple[list[ScannedVersion], bool]:
        """The next versions that a rule can affect, and whether they are the last."""

        def scan(start: bytes, stop: bytes | None, limit: int) -> list[Version]:
            after_seq = place.seq if start == place.key else None
            return self._store.versions_scan(bucket.bucket_id, start, after_seq, stop, limit)

        rows = _scan_prefixes(evaluator.version_prefixes(), place.key, scan)
        ended = len(rows) < limits.SWEEP_STEP_ROWS
        found = describe_versions(rows, place, ended, bucket.versioning is not Versioning.OFF)
        if periods:
            found = [scanned._replace(facts=_with_latest_dates(scanned.facts, periods)) for scanned in found]
        return found, ended

    def _upload_page(self, bucket: Bucket, evaluator: LifecycleEvaluator, key: bytes, after: bytes) -> list[Upload]:
        """The next uploads that a rule can abort."""

        def scan(start: bytes, stop: bytes | None, limit: int) -> list[Upload]:
            return self._store.uploads_scan(bucket.bucket_id, start, after if start == key else b"", stop, limit)

        return _scan_prefixes(evaluator.upload_prefixes(), key, scan)

    def _versions(
        self, bucket: Bucket, evaluator: LifecycleEvaluator, state: LifecyclePass, date: TrustedDate
    ) -> tuple[int, bool]:
        """Apply the rules to a page, or to as much of it as _STEP_MS allows. Returns the number of rows that the pace
        has not counted yet, and whether the phase has ended."""
        found, ended = self._page(bucket, evaluator, state.place, estimated_periods(self._store))
        until_ms = self._sources.now_ms() + _STEP_MS
        deletes: list[tuple[Version, DueAction]] = []
        emptied = None  # the key whose versions were just deleted
        with closing(_Transitions(self._settings.transitions_at_once)) as transitions:
            for each in found:
                reached_ms = date.reached_since(evaluator.counted_from_ms(each.facts, date.now_ms))
                actions = () if each.version.key == emptied else evaluator.due_actions(each.facts, reached_ms)
                if actions and each is not found[0] and self._sources.now_ms() >= until_ms:
                    ended = False
                    break
                if actions and _needs_several_steps(each.version, actions[0]):
                    transitions.wait()
                    outcome = self._continue_action(bucket, each.version, actions[0])
                    if outcome is None:
                        ended = False  # the next step continues with this version
                        break
                    state.count(actions[0].rule_id, "matched")
                    state.count(actions[0].rule_id, outcome)
                    if actions[0].kind == lifecycle.EXPIRE_ALL and outcome == OUTCOME_ACTED:
                        emptied = each.version.key
                    actions = actions[1:]
                for action in actions:
                    state.count(action.rule_id, "matched")
                    if awaits_replication(self._store, bucket, each.version):
                        state.count(action.rule_id, self._count_outcome(OUTCOME_KEPT))
                    elif action.kind == lifecycle.TRANSITION:
                        move = partial(self._run_transition, bucket, each.version, action)
                        transitions.start(each.version.key, action.rule_id, move)
                    else:
                        deletes.append((each.version, action))
                state.note_due(self._due_next(evaluator, each.facts, reached_ms))
                state.place = each.place
            for rule_id, moved in transitions.outcomes():
                state.count(rule_id, moved)
        for (_, action), deleted in self._run_in_batches(partial(self._actions.delete, bucket), deletes):
            state.count(action.rule_id, deleted)
        return len(found) - len(deletes), ended

    def _continue_action(self, bucket: Bucket, version: Version, action: DueAction) -> str | None:
        """Do a part of an action that may need several steps. Returns the outcome, or None if more remains."""
        if action.kind == lifecycle.EXPIRE_ALL:
            return self._expire_all_versions(bucket, version, action)
        if awaits_replication(self._store, bucket, version):
            return self._count_outcome(OUTCOME_KEPT)
        try:
            return self._run_transition(bucket, version, action)
        except RewriteUnfinished:
            return None

    def _expire_all_versions(self, bucket: Bucket, current: Version, action: DueAction) -> str | None:
        """Delete a page of the versions older than `current`, and `current` itself once none is left: otherwise an old
        version would become current. Returns the outcome, or None if more versions remain."""
        if bucket.object_lock or awaits_replication(self._store, bucket, current):
            return self._count_outcome(OUTCOME_KEPT)
        stop, delete = current.key + b"\0", partial(self._actions.delete, bucket)
        rows = self._store.versions_scan(bucket.bucket_id, current.key, None, stop, limits.SWEEP_STEP_ROWS)
        if not rows or not is_unchanged(current, rows[0]):
            return self._count_outcome(OUTCOME_KEPT)
        noncurrent = action._replace(kind=lifecycle.EXPIRE_NONCURRENT)
        older = [(row, noncurrent) for row in rows[1:] if not awaits_replication(self._store, bucket, row)]
        outcomes = {outcome for _, outcome in self._run_in_batches(delete, older)}
        if _OUTCOME_FAILED in outcomes:
            return _OUTCOME_FAILED
        if OUTCOME_KEPT in outcomes or len(older) < len(rows) - 1:
            return OUTCOME_KEPT
        if len(rows) == limits.SWEEP_STEP_ROWS:
            return None
        ((_, outcome),) = self._run_in_batches(delete, [(current, action)])
        return outcome

    def _due_next(self, evaluator: LifecycleEvaluator, facts: VersionFacts, now_ms: int) -> int | None:
        """When the next action for this version becomes due; None when there is none."""
        return min((due_ms for due_ms in evaluator.due_times(facts) if due_ms > now_ms), default=None)

    def _uploads(
        self, bucket: Bucket, evaluator: LifecycleEvaluator, state: LifecyclePass, date: TrustedDate
    ) -> tuple[int, bool]:
        key, after = state.upload_place
        page = self._upload_page(bucket, evaluator, key, after)
        periods = estimated_periods(self._store)
        due = []
        for upload in page:
            action = _next_abort(evaluator, upload, periods)
            if action is not None and action.due_ms <= date.reached_since(upload.initiated_ms):
                state.count(action.rule_id, "matched")
                due.append((upload, action.rule_id))
            elif action is not None:
                state.note_due(action.due_ms)
            state.upload_place = upload.key, upload.upload_id
        abort = lambda batch: self._actions.abort(bucket, [upload for upload, _ in batch])  # noqa: E731
        for (_, rule_id), outcome in self._run_in_batches(abort, due):
            state.count(rule_id, outcome)
        return len(page) - len(due), len(page) < limits.SWEEP_STEP_ROWS

    def _run_transition(self, bucket: Bucket, version: Version, action: DueAction) -> str:
        try:
            return self._count_outcome(self._actions.apply(bucket, version, action))
        except StoreError as error:
            self._note_failure(version.key, error)
            return self._count_outcome(_OUTCOME_FAILED)

    def _note_failure(self, key: bytes, error: StoreError) -> None:
        """The pass continues, and a later one tries again."""
        reason = describe_error(error)[:_ERROR_CHARS_MAX]
        self._failure = LifecycleFailure(key.decode("utf-8", "replace"), reason, self._sources.now_ms())

    def _run_in_batches(
        self, act: Callable[[Sequence[_Due]], list[str]], due: Sequence[_Due]
    ) -> Iterator[tuple[_Due, str]]:
        """Each entry of `due` with its outcome. Batches of EXPIRE_AT_ONCE share a transaction; commits of clients come
        between them."""
        for start in range(0, len(due), limits.EXPIRE_AT_ONCE):
            batch = due[start : start + limits.EXPIRE_AT_ONCE]
            for entry, outcome in zip(batch, self._run_batch(act, batch), strict=True):
                yield entry, self._count_outcome(outcome)
            self._settings.pause(len(batch))

    def _run_batch(self, act: Callable[[Sequence[_Due]], list[str]], batch: Sequence[_Due]) -> list[str]:
        """The outcome of each entry. A batch that fails is repeated entry by entry, so that one does not stop the
        others."""
        try:
            return act(batch)
        except StoreError as error:
            if len(batch) > 1 and not isinstance(error, Unavailable):
                return [self._run_batch(act, [entry])[0] for entry in batch]
            self._note_failure(batch[0][0].key, error)
            return [_OUTCOME_FAILED] * len(batch)

    def _count_outcome(self, outcome: str) -> str:
        self.outcomes[outcome] = self.outcomes.get(outcome, 0) + 1
        return outcome


class LifecycleStatus:
    """What operators see of lifecycle rules. Raises S3Error NoSuchBucket, and Corrupt for rules that cannot be read."""

    def __init__(self, store: MetadataStore, lifecycle: LifecycleSweeper) -> None:
        self._store = store
        self._lifecycle = lifecycle

    def status(self, name: str) -> Mapping[str, Any]:
        """Every rule of a bucket with its counts (matched, acted, moving, kept, failed), and the times of passes."""
        bucket = self._bucket(name)
        status = dict(self._lifecycle.status(bucket))
        counts = status.pop("rules")
        rules = (
            LIFECYCLE_GRAMMAR.parse_stored(bucket.configs[CONFIG_KIND]).nodes("Rule")
            if CONFIG_KIND in bucket.configs
            else []
        )
        zero = {"matched": 0, "acted": 0, "moving": 0, "kept": 0, "failed": 0}
        shown = [
            {"id": rule.text("ID"), "status": rule.text("Status"), **zero, **counts.get(rule.text("ID"), {})}
            for rule in rules
        ]
        return {"bucket": bucket.name, **status, "rules": shown}

    def dry_run(self, name: str) -> Mapping[str, Any]:
        """The actions that a pass would perform now, at most DRY_RUN_MAX; `truncated` when there may be more."""
        bucket = self._bucket(name)
        planned = []
        is_late = self._lifecycle.deadline(_DRY_RUN_SECONDS)
        if CONFIG_KIND in bucket.configs:
            planned = list(self._lifecycle.dry_run(bucket, limits.DRY_RUN_MAX + 1, is_late))
        shown = [
            {
                "action": each.action.kind,
                "rule": each.action.rule_id,
                "key": each.key.decode("utf-8", "replace"),
                "size": each.size,
                "due_ms": each.action.due_ms,
                "storage_class": each.action.storage_class,
            }
            for each in planned[: limits.DRY_RUN_MAX]
        ]
        is_truncated = len(planned) > limits.DRY_RUN_MAX or is_late()
        return {"bucket": bucket.name, "actions": shown, "truncated": is_truncated}

    def _bucket(self, name: str) -> Bucket:
        """Raises S3Error NoSuchBucket."""
        try:
            return self._store.bucket_get(name)
        except Missing:
            raise S3Error("NoSuchBucket") from None
