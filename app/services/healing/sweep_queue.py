"""Chooses the placement groups that a node compares and repairs next. See sweep.py."""

from collections.abc import Callable, Container, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final

from app.core import limits
from app.core.cluster.commands import GroupsMoved
from app.core.errors import Unavailable
from app.core.placement.cluster_map import (
    REBALANCE,
    Placement,
)
from app.services.healing.group_walk import GroupWalk
from app.services.healing.ledger import GroupSignature, GroupState, RedundancyReport, group_signature
from app.services.healing.redundancy import (
    ClusterDeps,
    ClusterView,
    GroupKey,
    TimeDeps,
)
from app.services.healing.sweep import GroupSweeper

_PAUSE_MS_PER_BLOB: Final = 1  # between walks that find no room; several times what a walk takes


@dataclass(slots=True)
class _RunningWalk:
    """A walk in progress. It is dropped when the group's signature changes, or when another node leads the group."""

    key: GroupKey
    signature: GroupSignature
    steps: Iterator[None]


class SweepQueue:
    """Chooses the groups that this node sweeps next. `compare` and `repair` may run at once, each in one greenlet, on
    different groups or on the same one."""

    def __init__(self, cluster: ClusterDeps, clocks: TimeDeps, sweeper: GroupSweeper) -> None:
        self._cluster = cluster
        self._clocks = clocks
        self._sweeper = sweeper
        self._comparing: _RunningWalk | None = None
        self._repairing: _RunningWalk | None = None
        self._led_by: tuple[Placement, frozenset[int], frozenset[int], frozenset[int]] | None = None
        self._moves: dict[str, int] = {}
        self._changed: list[GroupKey] = []  # the last one is compared next
        self.ledger = RedundancyReport()

    def compare(self) -> bool:
        """Compare one page of blobs; False when no group is due."""
        return self._step(self._next_to_compare, repairs=False)

    def _next_to_compare(self, view: ClusterView, ledger: RedundancyReport, at_ms: int) -> GroupKey | None:
        """First the groups whose signature changed, then the one that has been due longest. After a start, all have
        changed, so they are listed once instead of searched for each."""
        while self._changed:
            key = self._changed.pop()
            if key in ledger.groups and not ledger.is_current(view, key):
                return key
        due = _due_for_comparison(view, ledger, at_ms)
        ordered = sorted(due, key=lambda key: (due[key].due_ms, key), reverse=True)
        self._changed = [key for key in ordered if not ledger.is_current(view, key)]
        return next(reversed(self._changed or ordered), None)

    def repair(self, reserved: Container[GroupKey]) -> bool:
        """Repair one page of blobs, not in the `reserved` groups; False when no group is due."""
        if self._repairing is not None and self._repairing.key in reserved:
            self._repairing = None
        self._note_moves()
        return self._step(partial(next_to_repair, reserved=reserved, has_room=self._sweeper.has_room), repairs=True)

    def _note_moves(self) -> None:
        """Nodes move fragments in disk order. While they make progress, a sweep would only add seeks."""
        moves = {
            node_id: work.done
            for node_id, health in self._cluster.health().items()
            for work in (health.report.work if health.report is not None else ())
            if work.kind == REBALANCE and work.waiting >= limits.BULK_FRAGMENTS_MIN
        }
        if any(done > self._moves.get(node_id, done) for node_id, done in moves.items()):
            for state in self.ledger.groups.values():
                state.moves_ms = self._clocks.monotonic_ms()
        self._moves = moves

    def report_complete_groups(self) -> None:
        """Report groups that completed the current epoch to the managers. Those not accepted now are reported again
        by the next call."""
        view = self._cluster.view()
        if view.placement.previous is None:
            return
        complete: dict[int, list[int]] = {}
        for key, state in self.ledger.groups.items():
            if state.is_complete and view.is_pending(key) and state.signature == group_signature(view, key):
                complete.setdefault(key[0], []).append(key[1])
        for width, groups in complete.items():
            first = tuple(sorted(groups)[: limits.HEAL_MOVED_MAX])
            command_id = self._clocks.sources.new_id().hex()
            try:
                self._cluster.submit(GroupsMoved(command_id, view.placement.current.epoch, width, first))
            except Unavailable:
                return

    def update_led_groups(self, view: ClusterView, at_ms: int) -> None:
        """Determine the groups that this node leads, when the placement changed, or the devices that are up,
        have room or are its own."""
        inputs = view.placement, view.up, view.with_room, view.own
        if self._led_by is None or self._led_by[0] is not inputs[0] or self._led_by[1:] != inputs[1:]:
            self.ledger.set_led_groups(view, view.groups_led(), at_ms)
            self._led_by = inputs

    def _step(self, choose: Callable[[ClusterView, RedundancyReport, int], GroupKey | None], *, repairs: bool) -> bool:
        """Handle one page, of the running walk or of the next group's. False when no group is due."""
        view, at_ms = self._cluster.view(), self._clocks.monotonic_ms()
        self.update_led_groups(view, at_ms)
        if not repairs and view.is_cluster_empty():
            self.ledger.mark_empty_compared(view, at_ms)
        walk = self._repairing if repairs else self._comparing
        if walk is None or walk.key not in self.ledger.groups or group_signature(view, walk.key) != walk.signature:
            key = choose(view, self.ledger, at_ms)
            if key is None:
                walk = None
            else:
                state = self.ledger.groups[key]
                if not repairs and not state.has_digests(view, key, at_ms):
                    self._sweeper.comparer.prefetch(view, _due_for_comparison(view, self.ledger, at_ms))
                date_ms = self._clocks.sources.now_ms()
                steps = self._sweeper.walk(GroupWalk(view, key, (date_ms, at_ms), state, repairs))
                walk = _RunningWalk(key, group_signature(view, key), steps)
        if walk is not None and next(walk.steps, _END) is _END:
            walk, has_more = None, True
        else:
            has_more = walk is not None
        if repairs:
            self._repairing = walk
        else:
            self._comparing = walk
        return has_more


_END = object()


def _due_for_comparison(view: ClusterView, ledger: RedundancyReport, at_ms: int) -> dict[GroupKey, GroupState]:
    return {
        key: state
        for key, state in ledger.groups.items()
        if not ledger.is_current(view, key)
        or (not state.has_work and state.due_ms <= at_ms)
        or 0 < state.recount_ms <= at_ms
        or (state.doubts.awaited and not state.doubts.awaited <= view.behind)
    }


def _awaits_room(state: GroupState, at_ms: int, has_room: Callable[[int], bool], pause_ms_max: int) -> bool:
    """Without room, the pauses between walks double. The walks find handoffs, and count what others have moved."""
    pause_ms = min(state.due_ms - state.awaited_ms, pause_ms_max)
    return bool(state.awaited) and at_ms < state.due_ms + pause_ms and not any(map(has_room, state.awaited))


def next_to_repair(
    view: ClusterView,
    ledger: RedundancyReport,
    at_ms: int,
    reserved: Container[GroupKey],
    has_room: Callable[[int], bool],
) -> GroupKey | None:
    """The group to repair next: first those with the weakest blobs, then those that have to complete a new epoch,
    then the one that has waited longest."""
    best: tuple[tuple[bool, float, bool, int], GroupKey] | None = None
    pause_ms_max = limits.HEAL_SWEEP_SECONDS * 1000 + ledger.not_full * _PAUSE_MS_PER_BLOB
    for key, state in list(ledger.groups.items()):  # `has_room` may wait for a device
        if state.due_ms > at_ms or _awaits_room(state, at_ms, has_room, pause_ms_max):
            continue
        pending = view.is_pending(key) and not state.is_complete
        if not (state.has_work or pending) or key not in ledger.groups or not ledger.is_current(view, key):
            continue
        is_being_moved = state.moves_ms and at_ms < state.moves_ms + limits.HEAL_RETRY_SECONDS * 1000
        if key in reserved or (is_being_moved and not state.lacks_fragments):
            continue
        rank = (not state.is_urgent, state.disks_survived, not pending, state.due_ms), key
        best = rank if best is None or rank < best else best
    return None if best is None else best[1]
