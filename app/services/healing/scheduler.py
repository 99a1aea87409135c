"""Runs the kinds of healing on one file host, each in a periodic task, and reports their progress in heartbeats.

A run is bounded in pages, and its rate in bytes a second. It may be killed at any time, and repeated here and on other
nodes at once. See docs/internals/cluster.md.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final

from app.core import limits
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.model import BlobId
from app.core.placement.cluster_map import REBALANCE, REPAIR, SCRUB, HealingProgress, RedundancyCounts, blob_id_of
from app.runtime.tasks import Throttle, run_concurrently
from app.services.healing.incomplete import IncompleteBlobs
from app.services.healing.rebalance import Rebalancer
from app.services.healing.rebuild import BulkRebuild
from app.services.healing.redundancy import LOST, ClusterDeps, DataDeps, DeviceErrors, HealingCounters, TimeDeps
from app.services.healing.repair import FragmentRepairer
from app.services.healing.reserve import ReservingWriter
from app.services.healing.scrub import Scrubber, ScrubSettings
from app.services.healing.scrub_targets import RedundantDevice
from app.services.healing.sweep import GroupSweeper
from app.services.healing.sweep_queue import SweepQueue


@dataclass(frozen=True, slots=True)
class HealingDefaults:
    """Settings of this file host, used where the cluster's settings (Placement.healing) have none: the most bytes a
    second for each kind of healing (0 = no limit), the days of a scrub period, and whether the daily window for
    scrubs is open now."""

    bytes_per_s: int
    scrub_days: int
    is_scrub_time: Callable[[], bool] = lambda: True


_FAILED_BYTES_SECONDS: Final = 25  # a failed attempt is part of two measurements of a throttle's rate at most


class HealingScheduler:
    """The healing of one file host. Changed settings take effect at once. The methods `*_turn` raise no StoreError."""

    def __init__(self, cluster: ClusterDeps, data: DataDeps, clocks: TimeDeps, settings: HealingDefaults) -> None:
        self._cluster = cluster
        self._settings = settings
        self._clocks = clocks
        self._errors = DeviceErrors()
        self._repair = HealingCounters()
        self._repair_throttle = self._make_throttle(clocks, REPAIR)
        self._rebalance_throttle = self._make_throttle(clocks, REBALANCE)
        self._retry_ms = 0
        self._reported: dict[str, tuple[int, int, float]] = {}  # by kind: done, errors, and until when the rate is 0
        writer = ReservingWriter(cluster, data.device, clocks.monotonic)
        repairer = self._repairer = FragmentRepairer(
            data, writer, self._repair_throttle, self._errors, self._repair, clocks
        )
        self._incomplete = IncompleteBlobs()
        self._sweeper = GroupSweeper(data, repairer, self._incomplete, clocks)
        self._sweeps = SweepQueue(cluster, clocks, self._sweeper)
        self._rebalancer = Rebalancer(cluster, data, writer, clocks, self._rebalance_throttle, self._errors)
        self._rebuild = BulkRebuild(data, writer, clocks, self._repair_throttle, self._repair, self._sweeps.ledger)
        self._unchecked = self._rebuild.suspects
        self._unchecked.extend(repairer.damaged)  # from before this start; each is checked again at once
        self._scrubber = Scrubber(partial(self._scrub_targets, data), data.cursor, clocks, self._scrub_settings)

    def _scrub_targets(self, data: DataDeps) -> dict[str, RedundantDevice]:
        view = self._cluster.view()
        return {
            view.placement.devices[number].device_id: RedundantDevice(view, number, data.device, self._repairer)
            for number in view.own_active
        }

    def _make_throttle(self, clocks: TimeDeps, kind: str) -> Throttle:
        def bytes_per_s() -> int:
            return self._cluster.placement().heal_settings(kind).bytes_per_s or self._settings.bytes_per_s

        return Throttle(bytes_per_s, clocks.monotonic, clocks.pause)

    def _scrub_settings(self) -> ScrubSettings:
        settings = self._cluster.placement().heal_settings(SCRUB)
        return ScrubSettings(
            settings.days or self._settings.scrub_days,
            settings.bytes_per_s or self._settings.bytes_per_s,
            settings.asked_ms,
            self._settings.is_scrub_time() and (not self._rebuild.reserved or self._is_paused(REPAIR)),
        )

    def _is_paused(self, kind: str) -> bool:
        return self._cluster.placement().heal_settings(kind).paused

    def repair_queue_turn(self) -> int:
        """Repair blobs that were reported as incomplete or damaged; returns their number. To be called every second."""
        if discarded := self._cluster.repair_queue.take_discarded():
            self._forget(discarded)
        view, reported = self._cluster.view(), self._cluster.repair_queue.take(limits.REPAIR_QUEUE_TAKEN_MAX)
        now_ms = self._clocks.sources.now_ms()
        if self._is_paused(REPAIR):
            run_concurrently(partial(self._sweeper.postpone_blob, view, blob_id, now_ms) for blob_id in reported)
            self._repairer.save_damage()  # the scrub may have found some
            return 0
        self._incomplete.queue_rechecks(view, now_ms, self._clocks.monotonic_ms(), self._sweeps.ledger.last_sweep)
        again = self._incomplete.take_due(view.up, limits.REPAIR_QUEUE_TAKEN_MAX)
        blobs = list(dict.fromkeys([*reported, *again, *self._damaged()]))
        run_concurrently(partial(self._check, blob_id) for blob_id in blobs)
        self._repairer.save_damage()
        return len(blobs)

    def _forget(self, discarded: Sequence[BlobId]) -> None:
        """Stop counting the remains of failed uploads."""
        view = self._cluster.view()
        for blob_id in discarded:
            self._sweeper.note_discarded(blob_id)
            self._incomplete.forget(blob_id)
            self._repairer.forget_damage(blob_id)
        groups = self._sweeps.ledger.groups
        keys = groups.keys() & set(map(view.group_key_of, discarded))
        self._sweeps.ledger.recount([key for key in keys if groups[key].counts.not_full], self._clocks.monotonic_ms())

    def _damaged(self) -> list[BlobId]:
        """Every HEAL_RETRY_SECONDS, a few of the blobs that could not be repaired: their other fragments may be
        readable again. Only a few, since each attempt reads all fragments of a blob."""
        if self._unchecked:
            return [self._unchecked.popleft() for _ in range(min(len(self._unchecked), limits.HEAL_AT_ONCE))]
        at_ms = self._clocks.monotonic_ms()
        if at_ms < self._retry_ms:
            return []
        self._retry_ms = at_ms + limits.HEAL_RETRY_SECONDS * 1000
        return list(islice(self._repairer.damaged, limits.HEAL_AT_ONCE))

    def _check(self, blob_id: BlobId) -> None:
        view, now_ms = self._cluster.view(), self._clocks.sources.now_ms()
        is_finished = self._sweeper.check_blob(view, blob_id, now_ms)
        self._incomplete.note_check(view)
        if not is_finished:
            at_ms = self._clocks.monotonic_ms()
            self._sweeps.ledger.schedule_retry(view.group_key_of(blob_id), at_ms)
            self._incomplete.schedule_recheck(blob_id, now_ms, at_ms)

    def compare_turn(self) -> int:
        """Continue to compare groups; returns the pages handled. Cheap when nothing changed."""
        return self._turn(None, self._sweeps.compare)

    def repair_turn(self) -> int:
        """Continue to repair groups, and report groups that completed a new epoch; returns the pages handled."""
        pages = self._turn(REPAIR, self._repair_step)
        self._sweeps.report_complete_groups()
        return pages

    def _repair_step(self) -> bool:
        view = self._cluster.view()
        self._sweeps.update_led_groups(view, self._clocks.monotonic_ms())
        is_rebuilding = self._rebuild.step(view)
        return self._sweeps.repair(self._rebuild.reserved) or is_rebuilding

    def rebalance_turn(self) -> int:
        """Continue to move misplaced fragments from this node's devices to their homes; returns the pages handled."""
        return self._turn(REBALANCE, self._rebalancer.step)

    def scrub_turn(self) -> int:
        """Continue to verify this node's fragments; returns the steps made."""
        return self._turn(SCRUB, self._scrubber.step)

    def _turn(self, kind: str | None, step: Callable[[], bool]) -> int:
        for pages in range(limits.HEAL_PAGES_MAX):
            if (kind is not None and self._is_paused(kind)) or not step():
                return pages
        return limits.HEAL_PAGES_MAX

    def ledger(self) -> Mapping[str, RedundancyCounts]:
        """For heartbeats: blobs by redundancy and profile, in the groups that this node leads. `verified_ms`: see
        Scrubber.verified_ms."""
        view = self._cluster.view()
        self._sweeps.update_led_groups(view, self._clocks.monotonic_ms())
        young = self._incomplete.uncounted(view, self._clocks.sources.now_ms(), self._sweeps.ledger.last_sweep)
        return self._sweeps.ledger.reports(view, self._repairer.damaged, young, self._scrubber.verified_ms())

    def reopened(self) -> Mapping[int, int]:
        """See ClusterView."""
        return self._cluster.view().reopened

    def irreparable(self) -> tuple[str, ...]:
        """For heartbeats: blobs that are lost to damage. Many take turns, each for several heartbeats."""
        damaged = {blob_id for blob_id, level in self._repairer.damaged.items() if level == LOST}
        lost = sorted(damaged.union(map(blob_id_of, self._rebalancer.blocking_drains())))
        turns = max(1, -(-len(lost) // limits.DAMAGED_REPORTED_MAX))
        turn = int(self._clocks.monotonic() // limits.CENSUS_SECONDS) % turns
        return tuple(blob_id.hex() for blob_id in lost[turn::turns])

    def work(self) -> tuple[HealingProgress, ...]:
        """For heartbeats: the progress of each kind of healing. `waiting`: for repair the blobs that are not full, for
        rebalance misplaced fragments, for scrub fragments to verify."""
        rebalance, scrub = self._rebalancer.counters, self._scrubber.counters
        return (
            HealingProgress(
                "repair",
                self._repair.done,
                self._sweeps.ledger.not_full,
                self._rate(REPAIR, self._repair, self._repair_throttle),
                self._repair.errors,
            ),
            HealingProgress(
                REBALANCE,
                rebalance.done,
                rebalance.waiting,
                self._rate(REBALANCE, rebalance, self._rebalance_throttle),
                rebalance.errors,
            ),
            HealingProgress(SCRUB, scrub.done, self._scrubber.waiting(), self._scrubber.throttle.rate, scrub.errors),
        )

    def _rate(self, kind: str, counters: HealingCounters, throttle: Throttle) -> int:
        """0 while attempts only fail. Their bytes would make work that lacks space seem to proceed."""
        now_s = self._clocks.monotonic()
        done, errors, failing_until_s = self._reported.get(kind, (0, 0, now_s))
        if counters.done > done:
            failing_until_s = now_s
        elif counters.errors > errors:
            failing_until_s = now_s + _FAILED_BYTES_SECONDS
        self._reported[kind] = counters.done, counters.errors, failing_until_s
        rate = throttle.rate  # read in any case, which begins its next measurement
        return 0 if now_s < failing_until_s else rate

    def conditions(self, node: str) -> list[Condition]:
        """Those of the scrub, and drains that damage holds up. `node`: "" on a single server."""
        found = self._scrubber.conditions(node)
        if count := len(self._rebalancer.blocking_drains()):
            drain = f"the drain of {node}" if node else "the removal of a disk"
            message = f"{drain} cannot finish, because {count} damaged fragment{'s' * (count > 1)} cannot be rebuilt"
            give_up = "cluster remove-devices NUMBER" if node else "disk remove PATH"
            remedy = (
                "delete the object versions that `zapfs admin loss list` shows (also with --acknowledged) and wait for "
                f"garbage collection, or give up the device with `zapfs admin {give_up} --lost`"
            )
            found.append(codes.MOVE_BLOCKED(message, subject=f"{node} devices".strip(), remedy=remedy))
        return found

    def device_errors(self, number: int) -> int:
        """The number of fragments found damaged or unreadable on a device since its scrub pass began."""
        return self._errors.counts.get(number, 0)

    def is_failing(self, number: int) -> bool:
        """Whether a device has more than HEAL_DEVICE_ERRORS_MAX errors, and is to be reported as failing."""
        return self.device_errors(number) > limits.HEAL_DEVICE_ERRORS_MAX
