"""Verifies every byte of some devices within the scrub period: in disk order, all at once, during a daily window.

Progress is stored in a document on disk, so a restart continues the pass. scrub_targets.py handles the damage that is
found. See docs/internals/cluster.md.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from typing import Any, Final, Protocol

from app.core import limits
from app.core.errors import StoreError
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.model import BlobId
from app.ports.storage import BlobName, ChunkStoreStats, DiskPosition, ScrubPage
from app.runtime.tasks import Throttle
from app.services.healing.bulk import run_all
from app.services.healing.redundancy import CLOCK_SKEW_MS_MAX, CursorStore, HealingCounters, TimeDeps

DAY_MS: Final = 86_400_000
_EAGER: Final = 2  # a pass begins after half of the period, so that one that was delayed still ends in time
_STEP_SECONDS: Final = 1.0  # then a change of the settings takes effect
_FORECAST_DAYS_MIN: Final = 2  # of a pass, before its rate predicts its end
_NEW_DEVICE_BYTES_MAX: Final = 1 << 30  # a first pass over so little does not wait for the window


class ScrubTarget(Protocol):
    """A device to scrub. `damaged_max`: how many of its damaged fragments are remembered."""

    damaged_max: int

    def stats(self) -> ChunkStoreStats:
        """Raises StoreError."""

    def scrub(self, start: DiskPosition, bytes_max: int) -> ScrubPage:
        """Raises StoreError."""

    def resolve(self, name: BlobName) -> bool:
        """Handle a fragment that was not read intact; False if it remains damaged, or if that is unknown."""

    def still_damaged(self, fragment_ids: Sequence[BlobId]) -> list[BlobId]:
        """Try again to resolve fragments; returns those that remain."""


@dataclass(slots=True)
class ScrubProgress:
    """The progress of one device, in the form that is stored on disk.

    `under_way`: a pass is running, and continues at `position`. `begun_ms`: the start of this or of the last pass.
    `verified_ms`, `ended_ms`: the start and the end of the last completed pass. `done`: fragments verified in the pass.
    `broken`: ids, as hex, of damaged or unreadable fragments that could not be replaced yet."""

    position: tuple[int, ...] = ()
    begun_ms: int = 0
    verified_ms: int = 0
    ended_ms: int = 0
    under_way: bool = False
    done: int = 0
    broken: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ScrubSettings:
    """The schedule and rate of the scrub.

    `days`: the period within which every byte is verified, at least 1. `bytes_per_s`: the highest rate of all devices
    together, 0 = no limit. `asked_ms`: when an operator requested a scrub; passes that began earlier start again.
    `may_run`: passes that were not requested may read now.
    """

    days: int
    bytes_per_s: int = 0
    asked_ms: int = 0
    may_run: bool = True


class Scrubber:
    """Scrubs the devices of one node. `targets` returns them by device id."""

    def __init__(
        self,
        targets: Callable[[], Mapping[str, ScrubTarget]],
        cursor: CursorStore,
        clocks: TimeDeps,
        settings: Callable[[], ScrubSettings],
    ) -> None:
        self._targets = targets
        self._cursor = cursor
        self._clocks = clocks
        self._settings = settings
        self._progress = _load_progress(cursor.load())
        self._saved, self._saved_s = self._milestones(), clocks.monotonic()
        self._retry_ms = 0
        self._held_until_ms: dict[str, int] = {}  # when to try devices again that did not respond
        self.throttle = Throttle(lambda: settings().bytes_per_s, clocks.monotonic, clocks.pause)
        self.counters = HealingCounters()

    def step(self) -> bool:
        """Scrub each device that is due for about a second; False when none is. Known damage is tried again first."""
        targets = self._targets()
        self._retry(targets)
        due = [partial(self._scrub, key, target) for key, target in targets.items() if self._is_due(key, target)]
        run_all(due)
        now_s = self._clocks.monotonic()
        if self._milestones() != self._saved or (due and now_s - self._saved_s >= limits.PROGRESS_SAVE_SECONDS):
            self._cursor.store(json.dumps({key: asdict(each) for key, each in self._progress.items()}).encode())
            self._saved, self._saved_s = self._milestones(), now_s
        return bool(due)

    def verified_ms(self) -> int:
        """The time since which every byte on the devices was verified; 0 when some never were."""
        return min((self._progress_of(key).verified_ms for key in self._targets()), default=0)

    def waiting(self) -> int:
        """About how many fragments the running passes still have to verify."""
        return sum(self._waiting(self._progress_of(key), target) for key, target in self._targets().items())

    def damaged(self) -> int:
        """The number of known damaged fragments that could not be replaced."""
        return sum(len(self._progress_of(key).broken) for key in self._targets())

    def conditions(self, node: str) -> list[Condition]:
        """Report passes that will not end within a period of the previous one. `node`: "" on a single server."""
        late = sum(self._is_late(self._progress_of(key), target) for key, target in self._targets().items())
        disks = f"{late} disk{'s' * (late > 1)}{node and ' of ' + node}"
        message = f"the scrub will not verify {disks} within {self._settings().days} days"
        return [codes.SCRUB_LATE(message, subject=node)] if late else []

    def _is_late(self, progress: ScrubProgress, target: ScrubTarget) -> bool:
        now_ms, waiting = self._clocks.sources.now_ms(), self._waiting(progress, target)
        left_ms = (progress.ended_ms or progress.begun_ms) + self._settings().days * DAY_MS - now_ms
        days = (now_ms - progress.begun_ms) // DAY_MS  # each of them had a whole window
        is_too_slow = days >= _FORECAST_DAYS_MIN and waiting * days * DAY_MS > progress.done * left_ms
        return bool(waiting) and (left_ms < 0 or is_too_slow)

    def _waiting(self, progress: ScrubProgress, target: ScrubTarget) -> int:
        stats = _stats(target) if progress.under_way else None
        return max(1, stats.blobs - progress.done) if stats is not None and stats.blobs else 0

    def _progress_of(self, key: str) -> ScrubProgress:
        return self._progress.setdefault(key, ScrubProgress())

    def _milestones(self) -> object:
        """The part of the progress that is stored as soon as it changes."""
        return [(each.begun_ms, each.under_way, each.broken) for each in self._progress.values()]

    def _is_due(self, key: str, target: ScrubTarget) -> bool:
        """Begin a pass if it is time; returns whether the device is to be read now."""
        progress, settings, now_ms = self._progress_of(key), self._settings(), self._clocks.sources.now_ms()
        if progress.begun_ms > now_ms + CLOCK_SKEW_MS_MAX:
            progress = self._progress[key] = ScrubProgress(broken=progress.broken)
        is_old = not progress.under_way and now_ms - progress.begun_ms >= settings.days * DAY_MS // _EAGER
        if is_old or progress.begun_ms < settings.asked_ms <= now_ms:
            progress.under_way, progress.begun_ms, progress.position, progress.done = True, now_ms, (), 0
        if not progress.under_way or self._clocks.monotonic_ms() < self._held_until_ms.get(key, 0):
            return False
        if settings.may_run or settings.asked_ms > progress.verified_ms:
            return True
        stats = None if progress.verified_ms else _stats(target)
        return stats is not None and stats.bytes_live <= _NEW_DEVICE_BYTES_MAX

    def _scrub(self, key: str, target: ScrubTarget) -> None:
        progress, until_s = self._progress[key], self._clocks.monotonic() + _STEP_SECONDS
        while progress.under_way and self._clocks.monotonic() < until_s:
            try:
                page = target.scrub(DiskPosition(*progress.position), self.throttle.step_bytes(limits.BULK_BYTES_MAX))
            except StoreError:
                self.counters.errors += 1
                self._held_until_ms[key] = self._clocks.monotonic_ms() + limits.HEAL_RETRY_SECONDS * 1000
                return
            self._record(progress, target, page)
            self.throttle.spend(page.bytes_read)

    def _record(self, progress: ScrubProgress, target: ScrubTarget, page: ScrubPage) -> None:
        if page.damaged or progress.broken:
            found = [name.blob_id.hex() for name in page.damaged if not target.resolve(name)]
            judged = {*found, *(each.name.blob_id.hex() for each in page.intact)}
            progress.broken = (*(one for one in progress.broken if one not in judged), *found)[-target.damaged_max :]
        count = len(page.intact) + len(page.damaged)
        progress.done += count
        self.counters.done += count
        self.counters.errors += len(page.damaged)
        progress.position = tuple(page.next or ())
        if page.next is None:
            progress.under_way, progress.verified_ms = False, progress.begun_ms
            progress.ended_ms = self._clocks.sources.now_ms()

    def _retry(self, targets: Mapping[str, ScrubTarget]) -> None:
        at_ms = self._clocks.monotonic_ms()
        if at_ms < self._retry_ms:
            return
        self._retry_ms = at_ms + limits.HEAL_RETRY_SECONDS * 1000
        for key, target in targets.items():
            progress = self._progress_of(key)
            if progress.broken:
                left = target.still_damaged([bytes.fromhex(one) for one in progress.broken])
                progress.broken = tuple(one.hex() for one in left)


def _stats(target: ScrubTarget) -> ChunkStoreStats | None:
    """None for a device that is down, which is a condition of its own."""
    try:
        return target.stats()
    except StoreError:
        return None


def _load_progress(document: bytes) -> dict[str, ScrubProgress]:
    """The stored progress by device id; none when the document is damaged: then every pass starts again."""
    try:
        return {key: _parse_progress(value) for key, value in json.loads(document or b"{}").items()}
    except (ValueError, TypeError, AttributeError, KeyError):
        return {}


def _parse_progress(stored: Mapping[str, Any]) -> ScrubProgress:
    """After an upgrade from 0.3.0 or earlier a new pass begins, which gives the segments their tables of contents."""
    broken, verified_ms = tuple(bytes.fromhex(one).hex() for one in stored["broken"]), int(stored["verified_ms"])
    if "position" not in stored:
        return ScrubProgress(verified_ms=verified_ms, broken=broken)
    position = tuple(DiskPosition(*map(int, stored["position"])))
    begun_ms, ended_ms, done = (int(stored[name]) for name in ("begun_ms", "ended_ms", "done"))
    return ScrubProgress(position, begun_ms, verified_ms, ended_ms, bool(stored["under_way"]), done, broken)
