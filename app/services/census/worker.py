"""Schedules the census: failed reads first, then known losses, passes over everything, and spot checks.

Sweeps start from the fragments on the devices, so they cannot see a chunk without any. The census starts from the
database. While nothing changes, it neither commits nor uses a disk. See docs/internals/census.md.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from app.core import limits
from app.core.cluster import ClusterState
from app.core.device_queues import TOTAL_NOTE
from app.core.health.census_report import CensusReport
from app.core.model import BlobId, ReferencedBlob
from app.core.placement.cluster_map import profile_number_of
from app.services.background.device_queues import queue_totals
from app.services.background.pauses import last_deletion_pause_ms
from app.services.census.chunk_probe import DAMAGED
from app.services.census.passes import CHUNKS, IDLE, NOTE, PassState
from app.services.census.recorder import LossRecorder
from app.services.census.register import ACKNOWLEDGED, REPORTED_QUEUES, UNREADABLE
from app.services.census.suspects import Suspect
from app.services.cluster.census_exchange import DeviceEvidence
from app.services.lookups import read_note

_SPOT_CHECKS: Final = 12  # after a start or a write: a minute, which is less than disks wait before they spin down
_REREAD_SECONDS: Final = 3_600
_OVERDUE_PERIODS: Final = 4
_UNREACHABLE: Final = "some data is not on any device that responds"


@dataclass(frozen=True, slots=True)
class CensusDeps:
    """When the census works.

    `period_ms` is the time between two scheduled passes. Only a node that `is_responsible` checks; the others read
    its results. Two that check at once merely repeat work."""

    state: Callable[[], ClusterState]
    is_responsible: Callable[[], bool]
    is_scrub_time: Callable[[], bool]
    monotonic: Callable[[], float]
    period_ms: int


class Census:
    """The census of one agent process."""

    def __init__(self, recorder: LossRecorder, deps: CensusDeps) -> None:
        self._recorder = recorder
        self._store = recorder.store
        self._deps = deps
        self._pass, self._stored = PassState(), b""
        self._evidence = DeviceEvidence(None, None)
        self._positions: dict[str, bytes] = {}
        self._due_s: dict[str, float] = {}
        self._blocked: set[str] = set()  # the activities that wait for a device
        self._requested: set[str] = set()  # what the next review of lost chunks must do
        self._reviewing: set[str] = set()
        self._spot_checks = 0
        self._report = CensusReport(unconfirmed="the check has not begun yet")
        self._reported_s = deps.monotonic()

    def report(self) -> CensusReport:
        """The last result; never blocks. An old one confirms nothing, but its losses remain."""
        age_s = self._deps.monotonic() - self._reported_s
        if age_s <= limits.CENSUS_AGE_SECONDS_MAX:
            return self._report
        return replace(self._report, unconfirmed=f"the check has had no result for {age_s:.0f} s")

    @property
    def is_urgent(self) -> bool:
        """Whether an operator is waiting for the result."""
        return bool(self._report.unconfirmed or self._report.loss)

    def read_again(self) -> None:
        """Read the damaged chunks again, because they may have been repaired."""
        self._requested |= {"look up", "read"}

    def step(self, evidence: DeviceEvidence) -> bool:
        """Work for about CENSUS_STEP_SECONDS; returns whether more is due. Raises StoreError."""
        stored = read_note(self._store, NOTE, bytes, b"")
        if stored != self._stored:
            self._pass, self._stored = PassState.decode(stored), stored
        has_more = False
        if self._deps.is_responsible():
            self._observe(evidence)
            until_s = self._deps.monotonic() + limits.CENSUS_STEP_SECONDS
            while (has_more := self._work()) and self._deps.monotonic() < until_s:
                pass
            self._save()
        else:
            self._blocked.clear()
            self._pass = PassState.decode(stored)  # a restored note is out of date before the responsible node notices
            self._pass.observe_restores(self._deps.state(), last_deletion_pause_ms(self._store))
        self._publish()
        return has_more

    def recount(self) -> None:
        """Update the result after an acknowledgement. Raises StoreError."""
        unreadable, acknowledged = map(self._recorder.register.count, (UNREADABLE, ACKNOWLEDGED))
        self._report = replace(self._report, unreadable=unreadable, acknowledged=acknowledged)

    def _publish(self) -> None:
        register, current = self._recorder.register, self._pass
        running = f"{current.reason}; {current.progress()}" if current.reason else ""
        is_open = current.expects_loss or current.is_sampling
        losses, deletions = self._store.prefixes_in_use(REPORTED_QUEUES, (TOTAL_NOTE,))  # usually the only query
        self._report = CensusReport(
            register.count(UNREADABLE) if losses else 0,
            register.count(ACKNOWLEDGED) if losses else 0,
            bool(losses) and register.is_identifying(),
            _UNREACHABLE if self._blocked else (running if is_open else "") or self._overdue(),
            current.basis,
            current.swept_lost,
            current.ended_ms,
            running,
            tuple(sorted(queue_totals(self._store))) if deletions else (),
        )
        self._reported_s = self._deps.monotonic()

    def _overdue(self) -> str:
        age_ms = self._recorder.now_ms() - self._pass.ended_ms
        is_overdue = self._pass.ended_ms and age_ms > _OVERDUE_PERIODS * self._deps.period_ms
        return f"the last complete check ended {age_ms // 86_400_000} days ago" if is_overdue else ""

    def _observe(self, evidence: DeviceEvidence) -> None:
        before = self._evidence
        self._pass.observe(self._deps.state())
        self._pass.observe_restores(self._deps.state(), last_deletion_pause_ms(self._store))
        self._pass.observe_sweeps(evidence.swept_lost, is_complete=evidence.is_swept)
        self._recorder.walk = self._pass.walk + 1
        if evidence.up != before.up:
            self._due_s.clear()
        if evidence.up != before.up or (self._deps.is_scrub_time() and self._is_due("read")):
            self.read_again()
            self._postpone("read", _REREAD_SECONDS)
        if evidence[:2] != before[:2]:
            self._spot_checks = _SPOT_CHECKS
            self._requested.add("look up")
        verified = [one for one in evidence.damaged if one in before.damaged or self._verify_blob(one)]
        self._evidence = evidence._replace(damaged=verified)
        self._set_blocked("damaged", len(verified) < len(evidence.damaged))

    def _verify_blob(self, blob_id: BlobId) -> bool:
        chunk_id = self._recorder.chunks.chunk_of(blob_id)
        return chunk_id is None or self._recorder.verify(Suspect(chunk_id))

    def _save(self) -> None:
        document, stored = self._pass.encode(), PassState.decode(self._stored)
        has_only_moved = replace(self._pass, position=stored.position, checked=stored.checked) == stored
        if document != self._stored and (self._is_due("save") or not has_only_moved):
            self._store.note_put(NOTE, document)
            self._stored = document
            self._postpone("save", limits.PROGRESS_SAVE_SECONDS)

    def _work(self) -> bool:
        self._recorder.walk = self._pass.walk + 1
        more = [self._verify_suspects(), self._review()]
        self._spot_check()
        self._begin_if_due()
        return self._advance() or any(more)

    def _verify_suspects(self) -> bool:
        if not self._is_due("suspects"):
            return False
        after = self._positions.get("suspects", b"")
        self._positions["suspects"], is_undecided = self._recorder.verify_suspects(after)
        if is_undecided or not (after or self._positions["suspects"]):
            self._set_blocked("suspects", is_undecided)
        if is_undecided:
            self._postpone("suspects")
        return bool(self._positions["suspects"]) and not is_undecided

    def _review(self) -> bool:
        """Continues at once only while losses are being resolved."""
        if not self._is_due("review"):
            return False
        after = self._positions.get(CHUNKS, b"")
        if not after:
            self._reviewing |= self._requested
            self._requested = set()
        self._positions[CHUNKS], has_resolved = self._recorder.review_chunks(
            after, looks_up="look up" in self._reviewing, reads="read" in self._reviewing
        )
        if not self._positions[CHUNKS]:
            self._reviewing = set()
        for queue in (UNREADABLE, ACKNOWLEDGED):
            self._positions[queue], more = self._recorder.review_versions(queue, self._positions.get(queue, b""))
            has_resolved |= more
        if not has_resolved:
            self._postpone("review")
        return has_resolved

    def _spot_check(self) -> None:
        """Look up the next chunks while the disks are in use anyway. This finds a device with outdated contents."""
        if self._spot_checks <= 0 or not self._is_due("spot"):
            return
        after = self._positions.get("spot", b"")
        rows = self._store.chunks_walk(after, limits.CENSUS_ROWS)
        is_decided = self._recorder.look_up_chunks(rows, is_thorough=not after)
        self._set_blocked("spot", not is_decided)
        self._postpone("spot")
        if is_decided:
            self._positions["spot"] = rows[-1].chunk_id if len(rows) == limits.CENSUS_ROWS else b""
            self._spot_checks -= 1

    def _begin_if_due(self) -> None:
        current, age_ms = self._pass, self._recorder.now_ms() - self._pass.ended_ms
        if self._recorder.has_found_absent and not current.expects_loss:
            current.begin("data is missing", expects_loss=True)
        elif current.phase == IDLE and self._recorder.register.is_identifying():
            current.begin_walk()
        elif current.phase == IDLE and not 0 <= age_ms < self._deps.period_ms and self._may_run():
            current.begin("", expects_loss=False)
        self._recorder.has_found_absent = False

    def _may_run(self) -> bool:
        return self._deps.is_scrub_time() or bool(self._overdue())

    def _advance(self) -> bool:
        current = self._pass
        if current.phase == IDLE or not (current.reason or self._may_run() or self._recorder.register.is_identifying()):
            self._blocked.discard("pass")
            return False
        if current.phase == CHUNKS:
            return self._check_chunks()
        holders = self._store.holders_walk(current.cursor, limits.SWEEP_ROWS)
        self._recorder.check_versions([holder.version for holder in holders])
        if holders:
            current.position = [one.hex() if isinstance(one, bytes) else one for one in holders[-1].cursor]
            current.checked += len(holders)
        else:
            self._recorder.register.end_walk(current.walk)
            current.end(self._recorder.now_ms())
        return True

    def _check_chunks(self) -> bool:
        current = self._pass
        rows = self._store.chunks_walk(bytes.fromhex(current.position or ""), limits.CENSUS_ROWS)
        is_decided = self._recorder.look_up_chunks(rows, is_thorough=current.expects_loss or current.is_sampling)
        self._set_blocked("pass", not is_decided)
        if not is_decided:
            return False
        if current.expects_loss and self._deps.state().restored:
            self._read_each_profile(rows)
        if len(rows) == limits.CENSUS_ROWS:
            current.position, current.checked = rows[-1].chunk_id.hex(), current.checked + len(rows)
        else:
            current.begin_walk()
        return True

    def _read_each_profile(self, rows: Sequence[ReferencedBlob]) -> None:
        """After a restore, the number of a lost profile can belong to another one. Only a read shows that."""
        confirmed = set()
        for row in rows:
            number = profile_number_of(row.blob_id)
            if number not in confirmed and self._recorder.read_chunk(row) != DAMAGED:
                confirmed.add(number)

    def _set_blocked(self, activity: str, is_blocked: bool) -> None:
        (self._blocked.add if is_blocked else self._blocked.discard)(activity)

    def _is_due(self, activity: str) -> bool:
        return self._deps.monotonic() >= self._due_s.get(activity, float("-inf"))

    def _postpone(self, activity: str, seconds: float = limits.CENSUS_SECONDS) -> None:
        self._due_s[activity] = self._deps.monotonic() + seconds
