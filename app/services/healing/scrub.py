"""Verifies every byte on this node's devices within the scrub period, one device after the other.

Progress is stored in a document on disk, so a restart continues the pass. A damaged fragment is replaced at once by one
rebuilt from others; when too few others are readable it is kept and tried again. A device with more than
HEAL_DEVICE_ERRORS_MAX errors in one pass counts as failing. See docs/internals/cluster.md.
"""

import json
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass
from typing import Any, Final

from app.core import limits
from app.core.errors import Corrupt, Missing, StoreError
from app.core.model import BlobId
from app.core.placement.cluster_map import blob_id_of, fragment_index, profile_number_of
from app.ports.storage import BlobName, ChunkStoreStats
from app.runtime.tasks import Throttle
from app.services.healing.redundancy import (
    CLOCK_SKEW_MS_MAX,
    ClusterDeps,
    ClusterView,
    DataDeps,
    FragmentLocations,
    HealingCounters,
    TimeDeps,
    every_fragment,
    find_blob,
    query_device,
)
from app.services.healing.repair import FragmentRepairer

_FIRST: Final = b"\x00\x00"
DAY_MS: Final = 86_400_000
_EAGER: Final = 2  # a pass is planned for half of the period, so that one that was delayed still ends in time


@dataclass(slots=True)
class ScrubProgress:
    """The progress of one device, in the form that is stored on disk.

    `under_way`: a pass is running. `after`: the id verified last in it, as hex, "" between passes. `begun_ms`: the
    start of this or of the last pass. `verified_ms`: the start of the last completed pass; every byte was verified
    since. `done`: fragments verified in the pass. `broken`: ids, as hex, of damaged or unreadable fragments that
    could not be replaced yet."""

    after: str = ""
    begun_ms: int = 0
    verified_ms: int = 0
    under_way: bool = False
    done: int = 0
    broken: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ScrubSettings:
    """The schedule and rate of the scrub.

    `days`: the period within which every byte is verified, at least 1. `bytes_per_s`: the highest rate, 0 = no
    limit. `asked_ms`: when an operator requested a scrub; passes that began earlier start again.
    """

    days: int
    bytes_per_s: int = 0
    asked_ms: int = 0


class Scrubber:
    """Scrubs the devices of one node, first the one whose last completed pass began longest ago."""

    def __init__(
        self,
        cluster: ClusterDeps,
        data: DataDeps,
        clocks: TimeDeps,
        repairer: FragmentRepairer,
        settings: Callable[[], ScrubSettings],
    ) -> None:
        self._cluster = cluster
        self._data = data
        self._sources = clocks.sources
        self._clocks = clocks
        self._repairer = repairer
        self._errors = repairer.errors
        self._settings = settings
        self._progress: dict[str, ScrubProgress] = _load_progress(data.cursor.load())
        self._bytes_per_s = limits.SCRUB_BYTES_PER_S_MIN
        self._retry_ms = 0
        self._held_until_ms: dict[int, int] = {}  # when to try devices again that did not respond
        self.throttle = Throttle(lambda: self._bytes_per_s, clocks.monotonic, clocks.pause)
        self.counters = HealingCounters()

    def step(self) -> bool:
        """Verify one page of fragments; False when no pass is due. Damaged fragments are tried again first."""
        self._retry()
        view = self._cluster.view()
        number = self._next(view)
        if number is not None:
            self._step(view, number)
        return number is not None

    def verified_ms(self) -> int:
        """The time since which every byte on this node's devices was verified; 0 when some never were."""
        view = self._cluster.view()
        return min((self._progress_of(view, number).verified_ms for number in view.own_active), default=0)

    def waiting(self) -> int:
        """About how many fragments the running passes still have to verify."""
        view = self._cluster.view()
        passes = [(number, self._progress_of(view, number)) for number in view.own_active]
        return sum(max(0, self._stats(n).blobs - progress.done) for n, progress in passes if progress.under_way)

    def _set_rate(self, view: ClusterView) -> None:
        """Set the rate that completes the pass in time, within the operator's limit; the limit itself when the operator
        requested a scrub. When the limit is too low, `verified_ms` becomes older than the period."""
        settings = self._settings()
        held = sum(self._stats(number).bytes_live for number in view.own_active)
        needed = max(limits.SCRUB_BYTES_PER_S_MIN, held * _EAGER * 1000 // (settings.days * DAY_MS))
        if settings.asked_ms > self.verified_ms():
            self._bytes_per_s = settings.bytes_per_s
        else:
            self._bytes_per_s = min(needed, settings.bytes_per_s) if settings.bytes_per_s else needed

    def _stats(self, number: int) -> ChunkStoreStats:
        try:
            return self._data.device(number).stats()
        except StoreError as error:
            self._errors.note(number, error)
            return ChunkStoreStats(0, 0, 0, 0, 0)

    def _progress_of(self, view: ClusterView, number: int) -> ScrubProgress:
        device = view.placement.devices.get(number)
        return self._progress.setdefault(device.device_id if device else str(number), ScrubProgress())

    def _next(self, view: ClusterView) -> int | None:
        """The device to scrub next: of those whose pass is running or due, the one verified longest ago."""
        settings, now_ms, at_ms = self._settings(), self._sources.now_ms(), self._clocks.monotonic_ms()
        due: list[tuple[int, int]] = []
        for number in view.own_active:
            if at_ms < self._held_until_ms.get(number, 0):
                continue
            progress = self._progress_of(view, number)
            if progress.begun_ms > now_ms + CLOCK_SKEW_MS_MAX:
                progress.under_way, progress.begun_ms, progress.verified_ms = False, 0, 0
            if progress.under_way and progress.begun_ms < settings.asked_ms:
                progress.under_way = False
            old = now_ms - progress.begun_ms >= settings.days * DAY_MS // _EAGER
            if progress.under_way or old or progress.begun_ms < settings.asked_ms:
                due.append((progress.verified_ms, number))
        return min(due)[1] if due else None

    def _step(self, view: ClusterView, number: int) -> None:
        progress = self._progress_of(view, number)
        if not progress.under_way:
            progress.under_way, progress.begun_ms, progress.after = True, self._sources.now_ms(), ""
            progress.done = 0
            self._errors.forgive(number)
        self._set_rate(view)
        after = bytes.fromhex(progress.after)
        try:
            page = self._data.device(number).list_fragments(_FIRST, None, after, limits.SCRUB_PAGE_NAMES)
        except StoreError as error:
            self._failed(number, error)
            self._held_until_ms[number] = self._clocks.monotonic_ms() + limits.HEAL_RETRY_SECONDS * 1000
            return
        progress.done += len(page)
        self._verify(view, number, page)
        if len(page) < limits.SCRUB_PAGE_NAMES:
            progress.under_way, progress.verified_ms, progress.after = False, progress.begun_ms, ""
        else:
            progress.after = page[-1].blob_id.hex()
        self._save()

    def _retry(self) -> None:
        """Try again to replace damaged fragments: others of their blobs may be readable by now."""
        view, at_ms = self._cluster.view(), self._clocks.monotonic_ms()
        if at_ms < self._retry_ms:
            return
        self._retry_ms = at_ms + limits.HEAL_RETRY_SECONDS * 1000
        for number in view.own_active:
            progress = self._progress_of(view, number)
            broken, progress.broken = progress.broken, ()
            for fragment in map(bytes.fromhex, broken):
                try:
                    page = self._data.device(number).list_fragments(fragment, None, b"", 1)
                except StoreError as error:
                    self._failed(number, error)
                    self._note_broken(view, number, fragment)
                else:
                    self._verify(view, number, [name for name in page if name.blob_id == fragment])
            if broken != progress.broken:
                self._save()

    def _verify(self, view: ClusterView, number: int, names: list[BlobName]) -> None:
        for name in names:
            self.counters.done += 1
            try:
                self.throttle.spend(self._data.device(number).verify(name.blob_id))
            except Missing:
                pass  # deleted meanwhile
            except Corrupt as error:
                self._failed(number, error)
                if not self._replace_damaged(view, number, name):
                    self._note_broken(view, number, name.blob_id)
            except StoreError as error:
                self._failed(number, error)
                self._note_broken(view, number, name.blob_id)

    def _replace_damaged(self, view: ClusterView, number: int, name: BlobName) -> bool:
        """Find the blob's other fragments, and replace the damaged one by a copy or by one rebuilt from them."""
        profile = view.placement.profiles.get(profile_number_of(name.blob_id))
        if profile is None:
            return False
        homes = {*view.placement.homes(name.blob_id), *view.placement.former_homes(name.blob_id)} & view.up
        batch = find_blob(self._data.device, sorted(homes), name.blob_id)
        known = FragmentLocations(BlobName(blob_id_of(name.blob_id), name.chunk_id, name.ref_id))
        blob = batch.blobs[0] if batch.blobs else known
        if blob.distinct_fragments <= profile.needed:
            for other in view.handoff_candidates(name.blob_id, homes):
                query_device(self._data.device, other, every_fragment([blob], profile.width))
        return self._repairer.replace_damaged(view, profile, blob, (fragment_index(name.blob_id), number))

    def _note_broken(self, view: ClusterView, number: int, fragment: BlobId) -> None:
        """Remember a fragment that could not be replaced, at most HEAL_DEVICE_ERRORS_MAX per device: with more the
        device is failing, and the next pass finds them again."""
        progress = self._progress_of(view, number)
        progress.broken = (*progress.broken, fragment.hex())[-limits.HEAL_DEVICE_ERRORS_MAX :]

    def _failed(self, number: int, error: StoreError) -> None:
        self._errors.note(number, error)
        self.counters.errors += 1

    def _save(self) -> None:
        self._data.cursor.store(json.dumps({key: asdict(each) for key, each in self._progress.items()}).encode())


def _load_progress(document: bytes) -> dict[str, ScrubProgress]:
    """The stored progress by device id; none when the document is damaged: then every pass starts again."""
    try:
        found: Mapping[str, Any] = json.loads(document or b"{}")
        return {key: ScrubProgress(**{**value, "broken": tuple(value["broken"])}) for key, value in found.items()}
    except (ValueError, TypeError, AttributeError, KeyError):
        return {}
