"""Brings keys of the follower to the state that the primary has sent for them.

The newest version is written first, and absent ones are removed last, oldest first. So an object that is only
overwritten never disappears, and no old version becomes current. If a version cannot be copied, nothing is removed.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

import gevent
from gevent.lock import Semaphore
from gevent.pool import Pool

from app.backup.services.objects import LiveStores
from app.core import limits
from app.core.content_checks import verify_inline
from app.core.encryption import stored_size, xor_ids
from app.core.errors import CommandRefused, Missing, ReadOnlySite, S3Error, StoreError
from app.core.foreign_text import inert, quoted
from app.core.model import NULL_VERSION, NULL_VERSION_REF, Bucket, Content, Version, Versioning
from app.core.partitions import beside
from app.core.s3.inheritance import REPLICATE
from app.core.site_changes import BucketMark
from app.core.trusted_date import TrustedDate
from app.ports.sites import KeyState, KeyWrite, Place, VersionWithPage
from app.runtime.processors import machine_budget
from app.services.backoff import Backoff
from app.services.context import SYSTEM
from app.services.jobs.duplicates import Duplicate, Duplicator
from app.services.s3.objects import NewObjectBuilder
from app.services.storage.reader import ObjectReader
from app.services.storage.writer import ObjectWriter
from app.sites.bucket_copies import BucketCopies, is_compliance_locked
from app.sites.key_plans import KeyPlan, followed_attributes, plan_key
from app.sites.link import LinkFailed
from app.sites.locked_versions import LockedVersions
from app.sites.primary_objects import MeteredLink, PrimaryObject

REQUEST_ID: Final = "follower"
"""Names the uploads of the copier."""
KEY_ERRORS: Final = (StoreError, S3Error, CommandRefused)
_SMALL_AT_ONCE: Final = 32  # each waits for one round trip
_LARGE_AT_ONCE: Final = 6  # each has up to four chunks in memory
_LARGE_WAITING_MAX: Final = 256  # with more, the pass waits too
_KEYS_PER_TRANSACTION: Final = 125
_NEWER_MAX: Final = 1_000  # versions of a key that are removed before their own changes arrive
_RETRY_MS_FIRST: Final = 500
_RETRY_MS_MAX: Final = 60_000
_FAILURES_REPORTED: Final = 3  # of a key. The first are usual: its version was replaced while it was read
_REASONS_MAX: Final = 1_000


class KeyCopierDeps(NamedTuple):
    """What writes objects at the follower."""

    here: LiveStores
    writer: ObjectWriter
    builder: NewObjectBuilder
    reader: ObjectReader
    locked: LockedVersions


class KeyFailures:
    """The keys that could not be copied, each with the time of its next attempt."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._backoff = Backoff(now_ms, _RETRY_MS_FIRST, _RETRY_MS_MAX)
        self._reasons: dict[Place, str] = {}
        self.is_waiting = self._backoff.is_waiting

    def fail(self, place: Place, bucket: str, error: Exception) -> None:
        """Raises the error if it concerns all keys."""
        if isinstance(error, LinkFailed | ReadOnlySite):
            raise error
        self._backoff.fail(place)
        name = quoted(f"{bucket}/{place[1].decode(errors='replace')}")
        self._reasons[place] = f"{name}: {inert(getattr(error, 'message', str(error)))}"
        if len(self._reasons) > _REASONS_MAX:
            del self._reasons[next(iter(self._reasons))]

    def succeed(self, place: Place) -> None:
        """Forget the failures of a key."""
        self._backoff.succeed(place)
        self._reasons.pop(place, None)

    def among(self, places: Iterable[Place]) -> tuple[int, str]:
        """How many of these keys keep failing, and the reason of one."""
        failing = [place for place in places if self._backoff.failures(place) >= _FAILURES_REPORTED]
        return len(failing), next(filter(None, map(self._reasons.get, failing)), "")


class KeyCopier:
    """Applies the states of keys. `kept(bucket, key)`: gets each change that a COMPLIANCE lock has prevented."""

    def __init__(
        self,
        deps: KeyCopierDeps,
        link: MeteredLink,
        buckets: BucketCopies,
        mark: BucketMark,
        kept: Callable[[Bucket, bytes], object],
    ) -> None:
        self._deps = deps
        self._link = link
        self._buckets = buckets
        self._mark = mark
        self._kept = kept
        self._rows = deps.here.store.sites()
        self._sources = deps.here.sources
        share = 4 if machine_budget().is_small else 1
        self._small = Pool(_SMALL_AT_ONCE // share)
        self._large = Pool(_LARGE_WAITING_MAX)
        self._large_slots = Semaphore(-(-_LARGE_AT_ONCE // share))
        self._running: set[Place] = set()
        self.failures = KeyFailures(self._sources.now_ms)

    def close(self) -> None:
        """Stop all transfers. Further ones may follow."""
        self._small.kill()
        self._large.kill()
        self._running.clear()

    def wait(self) -> None:
        """Return when the transfers in the background have ended."""
        self._large.join()

    def copy(
        self, bucket: Bucket, states: Sequence[KeyState], arrived: Callable[[bytes], object], *, is_first_copy: bool
    ) -> set[bytes]:
        """Returns the keys that have their state now. Large ones continue in the background, and `arrived` gets each
        of them once it has its state. Raises LinkFailed and ReadOnlySite, and StoreError if nothing can be read."""
        bucket_id = bucket.bucket_id
        due = [state for state in states if not self._is_deferred((bucket_id, state.key))]
        ours = self._own_states(due)
        if bucket.versioning is not Versioning.OFF:
            widened = [self._with_newer_absent(state, ours[state.key]) for state in due]
            ours |= self._own_states([new for new, old in zip(widened, due, strict=True) if new is not old])
            due = widened
        plans = [self._plan(bucket, state, ours[state.key], is_first_copy=is_first_copy) for state in due]
        plans = self._preserved(bucket, [plan for plan in plans if self._has_kept_locked(bucket, plan)])
        done = {plan.key for plan in plans if plan.is_empty}
        inline: list[KeyPlan] = []
        small: list[KeyPlan] = []
        large: list[KeyPlan] = []
        for plan in plans:
            if plan.is_empty:
                continue
            if all(self._is_in_database(bucket, stored) for stored in plan.added):
                inline.append(plan)
            else:
                (small if plan.is_small else large).append(plan)
        for start in range(0, len(inline), _KEYS_PER_TRANSACTION):
            done |= self._write_together(bucket, inline[start : start + _KEYS_PER_TRANSACTION])
        done |= self._copy_small(bucket, small)
        for plan in large:
            self._running.add((bucket_id, plan.key))
            self._large.spawn(self._copy_large, bucket, plan, arrived)
        for key in done:
            self.failures.succeed((bucket_id, key))
        return done - {plan.key for plan in plans if plan.must_wait}

    def _is_deferred(self, place: Place) -> bool:
        return place in self._running or self.failures.is_waiting(place)

    # --- planning

    def _own_states(self, states: Sequence[KeyState]) -> dict[bytes, KeyState]:
        wanted = {each[:2]: {*each.absent, *(one.version.seq for one in each.versions)} for each in states}
        return {state.key: state for state in self._rows.key_states(wanted, with_data=False)} if wanted else {}

    def _with_newer_absent(self, theirs: KeyState, ours: KeyState) -> KeyState:
        """No version above the primary's newest exists there. Its own change may come later, but without it that
        version would become current here."""
        newest = theirs.versions[0].version.seq if theirs.versions else 0
        if not ours.versions or ours.versions[0].version.seq <= newest:
            return theirs
        own = self._deps.here.store.versions_scan(theirs.bucket_id, theirs.key, None, theirs.key + b"\0", _NEWER_MAX)
        absent = {*theirs.absent, *(version.seq for version in own if version.seq > newest)}
        return theirs if len(absent) == len(theirs.absent) else theirs._replace(absent=tuple(sorted(absent)))

    def _plan(self, bucket: Bucket, theirs: KeyState, ours: KeyState, *, is_first_copy: bool) -> KeyPlan:
        date = self._sources.date()
        plan = plan_key(theirs, ours, date, is_first_copy=is_first_copy)
        if plan.is_prevented:
            self._kept(bucket, plan.key)
        if is_first_copy and ours.versions and any(each.version_id == NULL_VERSION for each, _ in plan.added):
            with suppress(Missing):  # a null version also replaces one with another number
                null = self._deps.here.store.version(bucket.bucket_id, plan.key, NULL_VERSION_REF)
                plan.given_up += [null] if is_compliance_locked(null, date) else []
        return plan

    def _has_kept_locked(self, bucket: Bucket, plan: KeyPlan) -> bool:
        try:
            for version in plan.given_up:
                self._deps.locked.keep(bucket, version)
        except KEY_ERRORS as error:
            self.failures.fail((bucket.bucket_id, plan.key), bucket.name, error)
            return False
        return True

    def _preserved(self, bucket: Bucket, plans: list[KeyPlan]) -> list[KeyPlan]:
        """The plans that may be carried out. No current object changes without its snapshot."""
        keys = [plan.key for plan in plans if plan.changes_head]
        try:
            if keys:
                self._buckets.preserve(bucket, keys)
        except KEY_ERRORS as error:
            for key in keys:
                self.failures.fail((bucket.bucket_id, key), bucket.name, error)
            return [plan for plan in plans if not plan.changes_head]
        return plans

    # --- versions without chunks

    def _is_in_database(self, bucket: Bucket, stored: VersionWithPage) -> bool:
        version, page = stored
        if version.delete_marker:
            return True
        if page is None or page.inline is None or version.part_count or not version.attributes.is_here:
            return False
        storage_class = version.attributes.storage_class
        return len(page.inline) <= self._deps.builder.profiles.options_for(bucket, storage_class).inline_bytes

    def _write_together(self, bucket: Bucket, plans: Sequence[KeyPlan]) -> set[bytes]:
        """In one transaction, or one by one if that fails."""
        try:
            writes = [
                KeyWrite(
                    plan.key, [self._with_content(bucket, each) for each in plan.added], plan.amended, plan.removed
                )
                for plan in plans
            ]
            if any(write.added for write in writes):
                self._deps.writer.require_space(limits.INLINE_BYTES_MAX)
            self._write(bucket, writes, plans)
        except KEY_ERRORS as error:
            if len(plans) > 1 and not isinstance(error, ReadOnlySite):
                return set[bytes]().union(*(self._write_together(bucket, [plan]) for plan in plans))
            self.failures.fail((bucket.bucket_id, plans[0].key), bucket.name, error)
            return set()
        return {plan.key for plan in plans}

    def _write(self, bucket: Bucket, writes: Sequence[KeyWrite], plans: Sequence[KeyPlan]) -> None:
        self._rows.write(bucket.bucket_id, self._mark, writes, partial(_refuse_locked, self._sources.date(), plans))

    def _with_content(self, bucket: Bucket, stored: VersionWithPage) -> tuple[Version, Content | None]:
        """The version with a content id of this site. Raises Corrupt."""
        version, page = stored
        attributes = followed_attributes(version.attributes, None)
        if page is None or page.inline is None or version.delete_marker:
            return version._replace(attributes=attributes), None
        ref_id = beside(self._sources.new_id(), bucket.bucket_id)
        if attributes.encryption is None:
            verify_inline(page.inline, version.size, version.checksum, version.etag)
        else:
            verify_inline(page.inline, stored_size(version.size), None, "")
            mask = xor_ids(ref_id, version.ref_id)
            encryption = self._deps.builder.sealing.for_shared_frames(version, bucket, version.key, mask)
            attributes = replace(attributes, encryption=encryption)
        return version._replace(ref_id=ref_id, attributes=attributes), Content(ref_id, len(page.inline), page.inline)

    # --- versions with chunks

    def _copy_small(self, bucket: Bucket, plans: Sequence[KeyPlan]) -> set[bytes]:
        """All attempts end before an error is raised, so that none overtakes a later state of its key."""
        errors: list[StoreError] = []

        def copy_unless_stopped(plan: KeyPlan) -> bool:
            try:
                return not errors and self._copy_key(bucket, plan, is_patient=False)
            except (LinkFailed, ReadOnlySite) as error:
                errors.append(error)  # each further key would wait for the same timeout
                return False

        attempts = [self._small.spawn(copy_unless_stopped, plan) for plan in plans]
        gevent.joinall(attempts)
        if errors:
            raise errors[0]
        return {plan.key for plan, attempt in zip(plans, attempts, strict=True) if attempt.get()}

    def _copy_large(self, bucket: Bucket, plan: KeyPlan, arrived: Callable[[bytes], object]) -> None:
        place = bucket.bucket_id, plan.key
        try:
            with self._large_slots:
                has_arrived = self._copy_key(bucket, plan, is_patient=True)
            if has_arrived:
                self.failures.succeed(place)
                if not plan.must_wait:
                    arrived(plan.key)
        except (LinkFailed, ReadOnlySite):
            pass  # the next pass fails in the same way, and reports it
        finally:
            self._running.discard(place)

    def _copy_key(self, bucket: Bucket, plan: KeyPlan, *, is_patient: bool) -> bool:
        try:
            for stored in plan.added:
                if self._is_in_database(bucket, stored):
                    self._write(bucket, [KeyWrite(plan.key, [self._with_content(bucket, stored)])], [plan])
                else:
                    self._duplicate(bucket, plan, stored, is_patient=is_patient)
            if plan.amended or plan.removed:
                self._write(bucket, [KeyWrite(plan.key, (), plan.amended, plan.removed)], [plan])
        except KEY_ERRORS as error:
            self.failures.fail((bucket.bucket_id, plan.key), bucket.name, error)
            return False
        return True

    def _duplicate(self, bucket: Bucket, plan: KeyPlan, stored: VersionWithPage, *, is_patient: bool) -> None:
        here, writer, builder, *_ = self._deps
        version = stored.version
        reader = PrimaryObject(self._link, here, stored.page, is_patient=is_patient)
        duplicator = Duplicator(here.store, reader, writer, builder, shares_chunks=False)
        wanted = Duplicate(
            bucket,
            version.key,
            version.owner,
            followed_attributes(version.attributes, None),
            REPLICATE,
            partial(_refuse_locked, self._sources.date(), [plan]),
            ignores_quota=True,
            placed=True,
            site_mark=self._mark.encode(),
        )
        duplicator.duplicate(self._sources.call(SYSTEM, REQUEST_ID), version, wanted)


def _refuse_locked(date: TrustedDate, plans: Sequence[KeyPlan], version: Version | None) -> None:
    if version is None or not is_compliance_locked(version, date):
        return
    if not any(version.ref_id == kept.ref_id for plan in plans for kept in plan.given_up):
        text = "another version with this number has a COMPLIANCE lock here; repeat `zapfs backup follow` with its URL"
        raise CommandRefused("ObjectLocked", text)
