"""Garbage collection: chunks that nothing refers to are deleted after a grace period.

The order of a run: deleted snapshots are swept; expired write intents are removed; references of deleted versions are
released; chunks without references lose their row, and their blobs are queued; queued blobs are deleted when their
grace period is over; blobs that no row names go to the quarantine. One process collects at a time, but on a
sharded database every gateway releases rows, each on another shard. Any step may be interrupted and repeated.
See docs/internals/storage.md.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from time import monotonic

from gevent.lock import Semaphore

from app.core import limits
from app.core.callbacks import always_false
from app.core.errors import CommandRefused, StoreError
from app.core.foreign_text import inert
from app.core.garbage_collection import PROMOTION_PAUSE, RESTORE_PAUSE, RESTORED_DATABASE, Pause
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.health.verdict import joined, line_of
from app.core.model import FoundBlob, GcCounts
from app.core.trusted_date import CONFIRM_DATE, CONFIRM_JUMP_AHEAD, UNKNOWN_CAUSES, GapCauses, describe_jump
from app.ports.metadata import MetadataStore
from app.ports.storage import ChunkStore, ChunkStoreStats, ReadTracker
from app.services.background.blob_removal import BlobRemover
from app.services.background.clock_guard import ClockGuard
from app.services.background.counting import RowCounter
from app.services.background.device_queues import DeviceQueues
from app.services.background.holds import HeldData, HoldKeeper, held_data
from app.services.background.low_space import LowSpaceCheck
from app.services.background.orphan_scan import OrphanScan
from app.services.background.pauses import add_pause, end_pause, read_pause
from app.services.background.quarantine import Quarantine, Warn
from app.services.background.shared_release import SharedRelease
from app.services.context import ClockAndIds
from app.services.leases import Lease
from app.services.placement.former_disk import layout_of

LEASE = "gc"
_LEASE_MS = 60_000


@dataclass(frozen=True, slots=True)
class GcSettings:
    """The options of garbage collection.

    `holder`: the name of this process in the lease. `grace_ms`: how long unreferenced blobs are kept.
    `quarantine_ms`: the same for blobs that only look orphaned. `is_window()`: idle disks may be woken.
    """

    holder: str
    grace_ms: int
    quarantine_ms: int
    clock: ClockGuard
    warn: Warn
    is_window: Callable[[], bool] = always_false


@dataclass(frozen=True, slots=True)
class GcReport:
    """The result of one run: rows and blobs handled, bytes returned to the file system, and seconds taken.

    `ran`: False when another process has the lease. `blobs_in_use`: blobs that could not be deleted yet. `more`: the
    run ended at its limit, and the next one has work. `paused`: nothing was deleted. `references_dropped`: always 0,
    kept for programs that read it."""

    ran: bool = False
    intents_expired: int = 0
    references_released: int = 0
    blobs_removed: int = 0
    blobs_in_use: int = 0
    orphans_queued: int = 0
    references_dropped: int = 0
    bytes_reclaimed: int = 0
    seconds: float = 0.0
    more: bool = False
    paused: bool = False
    orphans_quarantined: int = 0
    blobs_withdrawn: int = 0


@dataclass(frozen=True, slots=True)
class GcSafety:
    """What holds deletions back. `paused`: nothing is deleted. `too_many_orphans`: no quarantined blob is deleted.
    `clock_jump_s`: the same, and lifecycle rules do not act; negative if the clock went back.
    `references_without_owner`: found by this process."""

    paused: bool
    pause_reason: str
    paused_since_ms: int
    lifecycle_paused: bool
    too_many_orphans: bool
    clock_jump_s: int
    quarantined_blobs: int
    quarantined_bytes: int
    references_without_owner: int
    expiry_delay_s: int = 0  # the longest one, by downtime and steps of the clock
    awaits_disks: bool = False  # as in Pause

    def conditions(self) -> Iterator[Condition]:
        """Report each pause, with the command that ends it."""
        if self.paused:
            message = f"garbage collection is paused ({inert(self.pause_reason)})"
            yield codes.GC_PAUSED(message, remedy=self._pause_remedy())
        if self.too_many_orphans:
            yield codes.TOO_MANY_ORPHANS(
                f"{self.quarantined_blobs} stored blobs are missing from the database and are not deleted",
                remedy="restore the right database, or if this is the right one, run `zapfs admin gc resume --orphans`",
            )
        if self.clock_jump_s:
            jump = describe_jump(self.clock_jump_s * 1000)
            remedy = CONFIRM_JUMP_AHEAD if self.clock_jump_s > 0 else CONFIRM_DATE
            yield codes.CLOCK_JUMPED(f"{jump}, so nothing expires, and locks are not set or ended", remedy=remedy)

    def _pause_remedy(self) -> str:
        if self.awaits_disks:
            return (
                "follow the next step for the database, because a resumed collection deletes data that the other disks "
                "may need. Only if those are lost for good, run `zapfs admin gc resume`"
            )
        first = ""
        if self.pause_reason in (RESTORE_PAUSE, RESTORED_DATABASE):
            first = "first run `zapfs fsck`, and review the lifecycle rules; "
        elif self.pause_reason == PROMOTION_PAUSE:
            first = "first review the lifecycle rules, which came from the other site; "
        return f"{first}to resume it, run `zapfs admin gc resume`"


@dataclass(frozen=True, slots=True)
class GcStatus:
    """Rows that wait for collection, the last run of this process, the contents of the chunk store, and pauses."""

    waiting: GcCounts
    last: GcReport
    chunks: ChunkStoreStats
    safety: GcSafety
    warnings: list[str]
    held: HeldData


class GarbageCollector:
    """Collects the garbage of one metadata store and its chunk store. `reads`: knows the oldest read in progress,
    which may need blobs released since it began."""

    def __init__(
        self, store: MetadataStore, chunks: ChunkStore, reads: ReadTracker, sources: ClockAndIds, settings: GcSettings
    ) -> None:
        self._store = store
        self._chunks = chunks
        self._sources = sources
        self._lease = Lease(store, LEASE, settings.holder, sources.now_ms, _LEASE_MS)
        self._grace_ms = settings.grace_ms
        self._settings = settings
        self.counting = RowCounter(store)
        self._quarantine = Quarantine(store, chunks, lambda: self.counting.rows().chunks, settings.warn)
        self.holds = HoldKeeper(store, chunks, reads, sources.now_ms, settings.grace_ms, settings.warn)
        layout = layout_of(chunks)
        queues = DeviceQueues(store, layout, sources.now_ms, self._may_delete, settings.warn) if layout else None
        self._remover = BlobRemover(store, chunks, queues, self.holds, self._may_delete, sources.now_ms)
        self._releases = SharedRelease(store, sources.now_ms, settings.grace_ms)
        self._space = LowSpaceCheck(store, chunks, sources.now_ms, settings.grace_ms)
        self._warned: list[str] = []
        self._scan = OrphanScan(store, chunks, settings.warn, settings.is_window)
        self._scanning = Semaphore()  # an operator's run may overlap the periodic one
        self._last = GcReport()
        self._has_more = False
        self._has_run = False
        self._failure: StoreError | None = None  # the first of the present run

    def run(self, steps_max: int = 64, hurry: bool = False) -> GcReport:
        """Run every stage with at most `steps_max` steps.

        `hurry`: delete queued blobs before their grace period is over, except those that reads in progress may need.
        That also happens while a device is short of space. It shortens no quarantine, and ends no pause or hold.
        Raises the StoreError of a failed shard, deletion or orphan scan after all other work is done.
        """
        begun, self._has_more = monotonic(), False
        self._has_run = True
        now_ms = self._sources.now_ms()
        safety = self.safety()
        self._log_pauses(safety)
        self._failure = None
        if not self._lease.take():
            return self._help_release(steps_max, safety)
        report = GcReport(ran=True, paused=safety.paused)
        if not safety.paused:
            report = self._delete(report, steps_max, now_ms, hurry)
        if not safety.clock_jump_s:
            with self._stage():  # a quarantine that cannot grow on a full disk must not keep it full
                report = self._collect_orphans(report, steps_max, now_ms, hurry)
        report = replace(
            report,
            bytes_reclaimed=self._run_until_done(steps_max, self._chunks.maintain)
            + self._run_until_done(steps_max, self._store.shrink_step),
            seconds=monotonic() - begun,
            more=self._has_more,
        )
        if not safety.paused:
            with self._stage():
                report = replace(report, more=self._end_holds(report, safety) or report.more)
        self._last = report
        return self._unless_failed(report)

    @contextmanager
    def _stage(self) -> Iterator[None]:
        """A stage that fails, as on a shard that is down, does not stop the others. The run raises its error."""
        try:
            yield
        except StoreError as error:
            self._failure = self._failure or error

    def _unless_failed(self, report: GcReport) -> GcReport:
        if self._failure is not None:
            raise self._failure
        return report

    def _delete(self, report: GcReport, steps_max: int, now_ms: int, hurry: bool) -> GcReport:
        """Release rows, and delete the blobs that are due."""
        with self._stage():
            self._run_until_done(steps_max, self.holds.release_step)
        shards = self._store.by_shard()
        if len(shards) == 1:
            report = self._release(self._store, report, steps_max, now_ms)
            self._releases.ask_for_help(is_behind=report.references_released >= steps_max * limits.SWEEP_ROWS)
        else:
            report = self._release_shards(report, steps_max, now_ms)
        for store in shards.values():
            with self._stage():
                report = self._withdraw(store, report, steps_max, now_ms)
        with self._stage():
            hurry = hurry or self._space.is_low()
        with self._stage():
            removal = self._remover.run(self.holds.due_ms(hurry), steps_max)
            report = replace(report, blobs_removed=removal.removed, blobs_in_use=removal.kept)
            self._failure = self._failure or removal.failure
            self._has_more |= removal.has_more
        return report

    def is_urgent(self) -> bool:
        """Whether the next run should begin now, because it can free space that is needed. Raises StoreError."""
        return (self._lease.is_held or not self._has_run) and not self._last.paused and self._space.is_low()

    def _end_holds(self, report: GcReport, safety: GcSafety) -> bool:
        """Last in a run, when other garbage has freed its space. Returns whether deletions have become due."""
        if not (report.more and report.blobs_removed):
            self.holds.end_for_space()
        if not safety.clock_jump_s:
            clock = self._settings.clock
            self.holds.end_overdue(clock.read_clock().uptime_ms, clock.date())
        return bool(self.holds.release_step())

    def status(self) -> GcStatus:
        """The status; takes the same time however much is stored."""
        safety, held = self.safety(), held_data(self._store)
        warnings = [line_of(each) for each in (*safety.conditions(), *held.conditions())]
        return GcStatus(self.counting.rows(), self._last, self._chunks.stats(), safety, warnings, held)

    def safety(self) -> GcSafety:
        """The pauses in force, and the size of the quarantine. Raises StoreError."""
        pause, jump_ms, held = read_pause(self._store), self._settings.clock.jump_ms(), self._quarantine.summary()
        reason, since_ms, lifecycle, awaits_disks = pause or Pause("", 0)
        date = self._settings.clock.date()
        late_ms = sum(late.span_ms for late in date.late_starts if not late.is_step_back)
        return GcSafety(
            paused=pause is not None,
            pause_reason=reason,
            paused_since_ms=since_ms,
            lifecycle_paused=lifecycle or bool(jump_ms),
            too_many_orphans=held.too_many,
            clock_jump_s=jump_ms // 1000,
            quarantined_blobs=held.blobs,
            quarantined_bytes=held.stored_bytes,
            references_without_owner=self._scan.references_without_owner,
            expiry_delay_s=max(date.delay_ms, late_ms) // 1000,
            awaits_disks=awaits_disks,
        )

    def conditions(self) -> Iterator[Condition]:
        """Report the pauses, and a hold that ended early. Raises StoreError."""
        found = [*self.safety().conditions(), *held_data(self._store).conditions()]
        return iter([*found, *self._settings.clock.date().lag_conditions()])

    def pause(self, reason: str, *, lifecycle: bool = False) -> None:
        """Pause on all nodes. A batch of deletions that has begun is finished. Raises StoreError."""
        add_pause(self._store, Pause(reason, self._sources.now_ms(), lifecycle))

    def resume(self, *, orphans: bool = False, clock: bool = False, causes: GapCauses = UNKNOWN_CAUSES) -> None:
        """End the pause. `orphans`, `clock`: also confirm the quarantined blobs, or the date. A cause implies `clock`.

        Raises CommandRefused when an automatic pause remains, and StoreError.
        """
        if clock or any(causes):
            if self._settings.clock.jump_ms():
                self._quarantine.restart(self._sources.now_ms())
            self._settings.clock.confirm(causes)
        if orphans and not self._settings.clock.jump_ms():  # a wrong date would confirm future orphans too
            self._quarantine.confirm(self._sources.now_ms())
        end_pause(self._store)
        remaining = joined(self.safety().conditions())
        if remaining:
            raise CommandRefused("StillPaused", remaining)

    def _log_pauses(self, safety: GcSafety) -> None:
        """Log when a pause begins, and after a restart."""
        active = list(safety.conditions())
        for condition in active:
            if condition.code not in self._warned:
                self._settings.warn("garbage collection paused", 1, line_of(condition))
        self._warned = [condition.code for condition in active]

    def _release(self, store: MetadataStore, report: GcReport, steps_max: int, now_ms: int) -> GcReport:
        """Release the references of deleted snapshots, expired intents and deleted versions."""
        rows = limits.SWEEP_ROWS
        self._run_until_done(steps_max, lambda: store.snapshot_sweep_step(rows))
        expired = self._run_until_done(steps_max, lambda: store.intents_expire_step(now_ms, rows))
        released = self._run_until_done(
            steps_max, lambda: store.outbox_step(self._sources.now_ms(), self._grace_ms, rows)
        )
        return replace(
            report,
            intents_expired=report.intents_expired + expired,
            references_released=report.references_released + released,
        )

    def _release_shards(self, report: GcReport, steps_max: int, now_ms: int) -> GcReport:
        """As `_release`, on each shard with work that no other gateway is doing. A shard's lease is held only for that
        time, so the gateways share the shards without knowing of each other."""
        for shard, store in self._store.by_shard().items():
            lease = Lease(store, f"{LEASE}/{shard.name}", self._settings.holder, self._sources.now_ms, _LEASE_MS)
            with self._stage():
                waiting = store.gc_counts(1)
                if (waiting.intents or waiting.outbox or store.snapshot_sweep_step(limits.SWEEP_ROWS)) and lease.take():
                    report = self._release(store, report, steps_max, now_ms)
                    lease.release()
        return report

    def _withdraw(self, store: MetadataStore, report: GcReport, steps_max: int, now_ms: int) -> GcReport:
        withdrawn = self._run_until_done(steps_max, lambda: store.blobs_withdraw_step(now_ms, limits.SWEEP_ROWS))
        if withdrawn:
            reason = "the database does not prove that they are garbage; the orphan scan checks them"
            self._settings.warn("queued blobs not deleted", withdrawn, reason)
        return replace(report, blobs_withdrawn=report.blobs_withdrawn + withdrawn)

    def _may_delete(self) -> bool:
        """The database is read, so this also fails once it was replaced by an older one."""
        return read_pause(self._store) is None and self._lease.hold()

    def _help_release(self, steps_max: int, safety: GcSafety) -> GcReport:
        """The run of a gateway that does not have the lease."""
        if safety.paused:
            return GcReport(paused=True)
        if len(self._store.by_shard()) == 1:
            report = GcReport(references_released=self._run_until_done(steps_max, self._releases.helping_step))
        else:
            report = self._release_shards(GcReport(), steps_max, self._sources.now_ms())
        return self._unless_failed(replace(report, more=self._has_more))

    def _collect_orphans(self, report: GcReport, steps_max: int, now_ms: int, hurry: bool) -> GcReport:
        """Continue the orphan scan, and queue the blobs whose quarantine is over."""
        pages: list[tuple[int, list[FoundBlob]]] = []

        def admit(blobs: list[FoundBlob]) -> int:
            pages.append(self._quarantine.admit(blobs, now_ms))
            return pages[-1][0]

        with self._scanning:
            has_advanced = self._scan.run(now_ms, admit, hurry=hurry)
        duration_ms = self._settings.clock.date().extended_ms(self._settings.quarantine_ms)
        if not (has_advanced or hurry or self._quarantine.is_due(now_ms, duration_ms)):
            return report
        incomplete = [blob for _, blobs in pages for blob in blobs]
        report = replace(report, orphans_quarantined=sum(count for count, _ in pages))
        if self._quarantine.assess().too_many or report.paused:
            return report
        queued = self._queue_orphans(incomplete, now_ms) + self._run_until_done(
            steps_max,
            lambda: self._queue_orphans(self._quarantine.expired(now_ms, duration_ms), now_ms),
        )
        if queued:
            self._settings.warn("orphaned blobs queued for deletion", queued, "")
            self._quarantine.assess()
        return replace(report, orphans_queued=queued)

    def _queue_orphans(self, blobs: list[FoundBlob], now_ms: int) -> int:
        """Move blobs from the quarantine to the queue, unless they are in use again. Returns how many were queued."""
        if not blobs:
            return 0
        # After a jump of the clock these may be blobs of writes in progress. While blobs are queued, writes that use
        # them cannot commit. So they stay queued for longer than any write may take, also with `hurry`.
        queued = self._store.blobs_queue_orphans(blobs, now_ms + self._grace_ms + limits.ATTEMPT_SECONDS_MAX * 1000)
        self._store.quarantine_remove([blob.blob_id for blob in blobs])
        return queued

    def _run_until_done(self, steps_max: int, step: Callable[[], int]) -> int:
        total = 0
        for _ in range(steps_max):
            done = step()
            total += done
            if not done:
                return total
        self._has_more = True
        return total
