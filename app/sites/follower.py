"""The passes of a follower over the primary's queue, and its progress. proven_time.py says what they prove."""

from collections import defaultdict
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from gevent.lock import Semaphore

from app.backup.services.content_repair import ContentRepair
from app.core import limits
from app.core.cluster.site import Site
from app.core.errors import CommandRefused, Missing, StoreError, Unavailable
from app.core.foreign_text import inert, quoted
from app.core.model import Bucket, BucketId
from app.core.site_changes import UNKNOWN_MS, QueuedChange
from app.ports.sites import KeyState, Place
from app.services.snapshots.admin import Snapshots
from app.sites import messages
from app.sites.bucket_copies import BucketCopies
from app.sites.comparisons import AUDIT, AUDIT_CHANGE_MS, Comparisons, oldest_comparison_ms, request_comparison
from app.sites.copier import KEY_ERRORS, REQUEST_ID, KeyCopier, KeyCopierDeps
from app.sites.identities import IdentityCopier
from app.sites.link import LinkRefused
from app.sites.local_site import LocalSite
from app.sites.messages import ChangesPage, PassCursor
from app.sites.primary_objects import MeteredLink
from app.sites.proven_time import TRACKED_MAX, ProvenTime
from app.sites.repairs import LossRepairs

AUDIT_MS: Final = 7 * 86_400_000  # between two comparisons of all buckets
_LEFT_MAX: Final = 10_000  # keys that a pass may leave while comparisons queue further ones
_BUSY_CHANGES: Final = 250  # after a pass with so many, the next begins at once
_CHANGE_BYTES: Final = 300  # in a page, besides inline data
_WASTED_BYTES_PER_S: Final = 128 * limits.KIB  # of the link, for changes that wait for their next attempt
_PAUSE_SECONDS: Final = (1.0, 30.0)  # a shorter pause is omitted, and only a slow pass gets a longer one
_PAUSE_PASSES: Final = 4  # the length of that longer pause
_SAVE_SECONDS: Final = 10.0  # while a pass waits for large objects


@dataclass(slots=True)
class _Pass:
    """What one pass has seen so far."""

    began_ms: int
    began_s: float
    slower_ms: int = 0  # its beginning by the slower clock of the two sites; 0 if it proves nothing
    oldest_left_ms: int = AUDIT
    applied: int = 0
    wasted_bytes: int = 0
    left: set[Place] = field(default_factory=set)
    left_ids: list[bytes] = field(default_factory=list)


class Follower:
    """The work of one copier. It ends when the site's mark changes. Methods raise StoreError and CommandRefused.

    `drained_s`: the monotonic time before which the primary had nothing that is not here.
    """

    def __init__(
        self, local: LocalSite, site: Site, deps: KeyCopierDeps, snapshots: Snapshots, public_keys: Collection[str] = ()
    ) -> None:
        assert site.mark is not None
        self.site = site
        self.progress = local.progress(site)
        self.drained_s = float("-inf")
        self.link = local.link(site, lambda: self.progress.turn)
        self.identities = IdentityCopier(local, public_keys, partial(deps.locked.rewrap, site.mark))
        self._local = local
        self._store = local.store
        self._metered = MeteredLink(self.link, lambda: local.site.bytes_per_s)
        self._buckets = BucketCopies(local, snapshots, site.mark)
        self.copier = KeyCopier(deps, self._metered, self._buckets, site.mark, self._note_kept)
        self.repairs = LossRepairs(local, self._metered, ContentRepair(deps.here, deps.reader, deps.builder))
        self._time = ProvenTime(self.progress.complete_ms)
        self._suspects: dict[Place, str] = {}
        self._comparisons = Comparisons(
            local.store, self._metered, self._buckets, self.copier.failures, self._suspects.__setitem__
        )
        self._confirmed: list[bytes] = []
        self._confirmed_queue = ""
        self._transferred: set[bytes] = set()  # changes that were applied in the background
        self._has_leftovers = True
        self._paused_until_s = float("-inf")
        self._saved_s = float("-inf")
        self._saving = Semaphore()

    def step(self) -> bool:
        """One pass, and some comparing. Returns whether more work is waiting."""
        try:
            self._time.check_clock(self._local.now_ms(), self._local.monotonic())
            self._update(complete_ms=self._time.complete_ms)
            if self._local.monotonic() < self._paused_until_s:
                return False
            current = self._run_pass()
            self._back_off(current)
            self._abort_leftovers(current)
            if abs(self._local.now_ms() - (self.progress.audit_ms or self.site.since_ms)) > AUDIT_MS:
                request_comparison(self._store, AUDIT)
            queued = self._comparisons.step(self._begin_comparing_all) if len(current.left) < _LEFT_MAX else 0
        except (StoreError, CommandRefused) as error:
            reason = inert(getattr(error, "message", str(error)))
            self._update(problem=reason, is_refused=isinstance(error, LinkRefused))
            raise
        finally:
            self._save()
        if queued or current.applied >= _BUSY_CHANGES:
            return True
        is_stuck = bool(current.left or self._comparisons.failing)
        return not is_stuck and oldest_comparison_ms(self._store) not in (None, AUDIT)

    def note(self, **fields: Any) -> None:
        """Change the progress from another task. It is stored even while a pass waits."""
        before = self.progress
        self._update(**fields)
        is_news = self.progress._replace(contact_ms=before.contact_ms) != before
        if is_news or self._local.monotonic() - self._saved_s > _SAVE_SECONDS:
            self._save()

    def _update(self, **fields: Any) -> None:
        self.progress = self.progress._replace(was_complete=not self.progress.is_first_copy, **fields)

    def _save(self) -> None:
        with self._saving:
            if self._local.site.mark == self.site.mark:  # otherwise the note is of another copier by now
                self._saved_s = self._local.monotonic()
                self._local.save_progress(self.progress)

    def _back_off(self, current: _Pass) -> None:
        """Every pass gets all queued changes with their inline data, even those that cannot be applied now."""
        now_s = self._local.monotonic()
        shortest_s, longest_s = _PAUSE_SECONDS
        pause_s = current.wasted_bytes / _WASTED_BYTES_PER_S
        if pause_s >= shortest_s:
            self._paused_until_s = now_s + min(pause_s, max(longest_s, _PAUSE_PASSES * (now_s - current.began_s)))

    # --- a pass

    def _run_pass(self) -> _Pass:
        if self.progress.era != self._local.era:  # a restored shard may lack what the note of the first one claims
            request_comparison(self._store, UNKNOWN_MS)
            self._update(era=self._local.era, complete_ms=0)
            self._time = ProvenTime(0)
        current = _Pass(self._local.now_ms(), self._local.monotonic())
        cursor = PassCursor()
        while True:
            fields = self._metered.call("changes", cursor, self._confirmed_queue, self._confirmed)
            page = messages.from_fields(ChangesPage, fields)
            is_first = not cursor.queue
            cursor = PassCursor(*page.cursor)
            if is_first and cursor.began_ms:
                self._read_clocks(current, cursor.began_ms)
            self._confirmed = []
            self._confirmed_queue = cursor.queue
            if cursor.queue != self.progress.queue:
                self.copier.close()  # a transfer that ended after the comparison could bring back a deleted object
                self._transferred.clear()
            if page.has_gap or cursor.queue != self.progress.queue:
                request_comparison(self._store, UNKNOWN_MS)
            try:
                self._apply(page, current)
            finally:
                # Only now, so that a backup of this site never has a turn without its changes.
                self._update(turn=page.turn, queue=cursor.queue, contact_ms=self._local.now_ms())
            if page.is_last:
                self._end_pass(current, current.slower_ms if cursor.began_ms else 0)
                return current
            self._save()

    def _read_clocks(self, current: _Pass, primary_ms: int) -> None:
        """The primary has read its clock between the beginning of the pass and now."""
        current.slower_ms = min(current.began_ms, primary_ms)
        self._time.begin_pass(current.slower_ms, current.began_s)
        nearest_ms = max(current.began_ms, min(primary_ms, self._local.now_ms()))
        self._update(complete_ms=self._time.complete_ms, clock_ms=primary_ms - nearest_ms)

    def _apply(self, page: ChangesPage, current: _Pass) -> None:
        """Users and bucket settings come first, so that no object arrives before the policy that protects it."""
        self.identities.ensure(self.link, self.site, page.identities)
        if not self._local.site.identities:
            raise Unavailable("the primary cannot send its users and keys, because it has no quorum")
        changes = defaultdict[BucketId, list[QueuedChange]](list)
        for change in map(QueuedChange._make, page.changes):
            changes[change.bucket_id].append(change)
        states = defaultdict[BucketId, list[KeyState]](list)
        for state in map(messages.key_state_of, page.keys):
            states[state.bucket_id].append(state)
        for bucket_id, settings in page.buckets:
            done = self._apply_to_bucket(bucket_id, settings, changes[bucket_id], states[bucket_id])
            for change in changes[bucket_id]:
                place = bucket_id, change.key
                if change.made_ms != AUDIT_CHANGE_MS:
                    self._suspects.pop(place, None)  # it was on its way when the audit saw it
                if change.key in done or change.change_id in self._transferred:
                    self._transferred.discard(change.change_id)
                    self._confirmed.append(change.change_id)
                    current.applied += 1
                else:
                    current.oldest_left_ms = min(current.oldest_left_ms, change.made_ms)
                    current.left.add(place if b"" in done else (bucket_id, b""))
                    if len(current.left_ids) <= TRACKED_MAX:
                        current.left_ids.append(change.change_id)
            current.wasted_bytes += sum(
                _CHANGE_BYTES + sum(len(first.inline or b"") for _, first in state.versions if first)
                for state in states[bucket_id]
                if b"" not in done or self.copier.failures.is_waiting(state[:2])
            )

    def _apply_to_bucket(
        self, bucket_id: BucketId, settings: Any, changes: Sequence[QueuedChange], states: Sequence[KeyState]
    ) -> set[bytes]:
        """The keys that are done. The empty one stands for the settings."""
        theirs = messages.settings_of(settings)
        try:
            before, bucket = self._buckets.follow(bucket_id, theirs)
        except KEY_ERRORS as error:
            self.copier.failures.fail((bucket_id, b""), theirs.bucket.name if theirs else bucket_id.hex(), error)
            return set()
        self.copier.failures.succeed((bucket_id, b""))
        if bucket is None:
            return {b"", *(change.key for change in changes)}
        if any(not change.key and change.made_ms == UNKNOWN_MS for change in changes):
            created_ms = min(bucket.created_ms, self._time.new_changes_ms)
            request_comparison(self._store, created_ms if before is None else UNKNOWN_MS, bucket_id)
        arrived = partial(self._note_transferred, changes)
        return {b"", *self.copier.copy(bucket, states, arrived, is_first_copy=self.progress.is_first_copy)}

    def _note_transferred(self, changes: Sequence[QueuedChange], key: bytes) -> None:
        """They are confirmed when they are read again, even if the key has newer changes by then."""
        self._transferred.update(change.change_id for change in changes if change.key == key)

    def _end_pass(self, current: _Pass, began_ms: int) -> None:
        comparing_ms = oldest_comparison_ms(self._store)
        is_behind = comparing_ms not in (None, AUDIT)
        held_ms = min(current.oldest_left_ms, AUDIT if comparing_ms is None else comparing_ms)
        self._time.end_pass(began_ms, current.left_ids, held_ms, is_comparing=is_behind)
        self._update(complete_ms=self._time.complete_ms)
        if began_ms and held_ms == AUDIT:
            self.drained_s = current.began_s
        for (_, key), bucket in self._suspects.items():
            self._note_difference(bucket, key, "differed from the primary's, and is copied again")
        self._suspects.clear()
        failing, reason = self.copier.failures.among(current.left | self._comparisons.failing)
        self._update(failing_keys=failing, failure=reason, problem="", is_refused=False)
        self._update(is_comparing=comparing_ms is not None, is_behind=is_behind)

    # --- comparisons

    def _begin_comparing_all(self) -> None:
        found = self.link.hello()
        self._update(total_versions=found.versions, total_bytes=found.stored_bytes)
        self._update(audit_ms=self._local.now_ms(), differences=0, difference="", is_comparing=True)

    def _note_kept(self, bucket: Bucket, key: bytes) -> None:
        self._update(has_kept=True)
        self._note_difference(bucket.name, key, "is kept for its COMPLIANCE lock, which the primary has not respected")

    def _note_difference(self, bucket: str, key: bytes, what: str) -> None:
        name = quoted(f"{bucket}/{key.decode(errors='replace')}")
        self._update(differences=self.progress.differences + 1, difference=f"{name} {what}")

    def _abort_leftovers(self, current: _Pass) -> None:
        """The uploads of a copier that was killed. Until their objects are complete, their chunks save transfers."""
        if not self._has_leftovers or current.left:
            return
        after = b""
        while page := self._store.uploads_walk(after, limits.SWEEP_ROWS):
            for upload in page:
                if upload.initiator.endswith(f"/{REQUEST_ID}") and upload.initiated_ms < current.began_ms:
                    with suppress(Missing):
                        self._store.upload_abort(upload.upload_id)
            after = page[-1].upload_id
        self._has_leftovers = False
