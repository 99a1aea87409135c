"""Finds what a site would lose by following another one that it shares a history with.

The queue of a former primary names everything that it has changed since the other site last copied. A difference
elsewhere is a change of the other site. Without such a queue, every difference may be a change of this site.
"""

from collections.abc import Iterator, Sequence
from time import monotonic
from typing import Final

from app.core.cluster.site import FOLLOWER
from app.core.harm import DELETED, OUTDATED, UNLOCKED, Harm
from app.core.model import NULL_VERSION, Bucket, BucketId, Version
from app.core.s3.object_lock import active_lock
from app.core.s3.versions import version_text
from app.core.site_changes import RETIRED_CONFIG, QueuedChange
from app.ports.sites import Place
from app.runtime.tasks import take_turn
from app.services.lookups import all_buckets
from app.sites import messages
from app.sites.bucket_copies import is_compliance_locked
from app.sites.identity_divergence import IdentityDivergence
from app.sites.key_plans import shortens_retention
from app.sites.link import SiteLink
from app.sites.local_site import LocalSite
from app.sites.messages import FollowedBucket, Hello
from app.sites.primary_reads import CHANGES_PAGE

_SECONDS_MAX: Final = 20.0  # well below the time for which the command waits
_BUCKETS_PAGE: Final = 100  # each may have several documents of 20 KiB
_ONLY_HERE: Final = "versions that only this site has; a snapshot keeps the current ones for two days"
_LOCKED: Final = "COMPLIANCE versions that only this site has; a bucket for the root user keeps them while locked"
_SUPERSEDED: Final = "older versions that the other site has deleted or replaced since its promotion"
_DELETIONS: Final = "deletions that the other site has not copied, so that the objects and buckets return"
_TAGS: Final = "changes of tags and locks that the other site has not copied"
_ACLS: Final = "changes of the ACLs of objects that the other site has not copied"
_LOCKS: Final = "legal holds and retentions that the other site lacks; a COMPLIANCE retention continues in a copy"
_BUCKETS: Final = "buckets that only this site has; they are kept for at least two days as deleted-ID-NAME"
_DELETED_BUCKETS: Final = "buckets that the other site has deleted since its promotion"
_SETTINGS: Final = "buckets whose settings are different at the other site"
_UNCHECKED: Final = "deletions, locks, tags and bucket settings, which a site with release 0.6.0 cannot compare"
VersionPlace = tuple[BucketId, bytes, int]


class Divergence:
    """One preview. `copied_ms`: the other site got every write before this time; 0 if that is unknown."""

    def __init__(self, local: LocalSite, link: SiteLink, found: Hello, copied_ms: int) -> None:
        self._local = local
        self._link = link
        self._copied_ms = copied_ms
        self._is_old_release = found.features is None
        site = local.site
        self._has_queue = bool(site.queue) and site.role != FOLLOWER and not local.progress(site).is_behind
        self._buckets: dict[BucketId, Bucket] = {}
        self._queued: set[VersionPlace] = set()
        self._queued_buckets: set[BucketId] = set()

    def harms(self) -> Iterator[Harm]:
        """Raises StoreError."""
        local = self._local
        yield from IdentityDivergence(local, self._link).harms()
        self._buckets = {
            each.bucket_id: each for each in all_buckets(local.store) if RETIRED_CONFIG not in each.configs
        }
        if self._is_old_release:
            yield Harm(DELETED, _UNCHECKED, 0, complete=False, allowed=True)
        elif not self._has_queue and local.site.role != FOLLOWER:
            yield Harm(DELETED, _DELETIONS, 0, complete=False, allowed=True)
        deadline_s = monotonic() + _SECONDS_MAX
        for page in self._pages():
            if monotonic() > deadline_s:
                yield Harm(DELETED, _ONLY_HERE, 0, complete=False)
                return
            yield from page

    def _pages(self) -> Iterator[Iterator[Harm]]:
        """The queue comes first, because a large store cannot be walked in time."""
        local = self._local
        queue = local.site.queue
        position = -1, b""
        until_ms = local.rows.newest_change_ms(queue)
        while changes := local.rows.changes(queue, position, until_ms, CHANGES_PAGE):
            yield self._queued_harms(changes)
            position = changes[-1].made_ms, changes[-1].change_id
        bucket_ids = list(dict.fromkeys([*sorted(self._queued_buckets), *self._buckets]))
        for start in () if self._is_old_release else range(0, len(bucket_ids), _BUCKETS_PAGE):
            yield self._bucket_harms(bucket_ids[start : start + _BUCKETS_PAGE])
        after = None
        while page := local.store.versions_walk(after, CHANGES_PAGE):
            take_turn(len(page))
            yield self._version_harms([version for version in page if _place(version) not in self._queued])
            after = _place(page[-1])

    # --- versions

    def _queued_harms(self, changes: Sequence[QueuedChange]) -> Iterator[Harm]:
        self._queued_buckets.update(change.bucket_id for change in changes if not change.key)
        made_ms = {(each.bucket_id, each.key, seq): each.made_ms for each in changes for seq in each.seqs}
        wanted: dict[Place, set[int]] = {}
        for bucket_id, key, seq in made_ms.keys() - self._queued:
            wanted.setdefault((bucket_id, key), set()).add(seq)
        self._queued.update(made_ms)
        states = self._local.rows.key_states(wanted, with_data=False)
        yield from self._version_harms([v for state in states for v, _ in state.versions if v.seq in wanted[state[:2]]])
        if self._is_old_release:
            return
        replaced = {state[:2] for state in states if any(v.version_id == NULL_VERSION for v, _ in state.versions)}
        absent = [(*state[:2], seq) for state in states if state.bucket_id in self._buckets for seq in state.absent]
        for place, theirs in self._their_versions(absent).items():
            is_overwritten = theirs.version_id == NULL_VERSION and place[:2] in replaced  # the new version is listed
            if not is_overwritten and theirs.modified_ms <= max(made_ms[place], self._copied_ms):
                yield Harm(DELETED, _DELETIONS, 1, (self._example(theirs),))

    def _their_versions(self, places: Sequence[VersionPlace]) -> dict[VersionPlace, Version]:
        states = map(messages.key_state_of, self._link.call("states", places) if places else ())
        found = {_place(version): version for state in states for version, _ in state.versions}
        return {place: found[place] for place in places if place in found}

    def _version_harms(self, versions: Sequence[Version]) -> Iterator[Harm]:
        versions = [version for version in versions if version.bucket_id in self._buckets]
        places = [_place(version) for version in versions]
        if self._is_old_release and places:
            identities = zip(versions, self._link.call("compare", places), strict=True)
            found = {_place(version): version for version, theirs in identities if theirs == messages.identity(version)}
        else:
            found = self._their_versions(places)
        for place, version in zip(places, versions, strict=True):
            theirs = found.get(place)
            if theirs is None or messages.identity(theirs) != messages.identity(version):
                yield self._lacking(version)
            elif place in self._queued or not self._has_queue:
                yield from self._attribute_harms(version, theirs)

    def _lacking(self, version: Version) -> Harm:
        examples = (self._example(version),)
        if is_compliance_locked(version, self._local.commands.date()):
            return Harm(DELETED, _LOCKED, 1, examples)
        was_copied = _place(version) not in self._queued and version.modified_ms < self._copied_ms
        return Harm(DELETED, _SUPERSEDED if was_copied else _ONLY_HERE, 1, examples, allowed=was_copied)

    def _attribute_harms(self, version: Version, other: Version) -> Iterator[Harm]:
        ours = version.attributes
        theirs = other.attributes
        examples = (self._example(version),)
        lock = active_lock(version, self._local.commands.date())
        is_unlocked = shortens_retention(lock, theirs.lock) or lock.legal_hold > theirs.lock.legal_hold
        if is_unlocked:
            yield Harm(UNLOCKED, _LOCKS, 1, examples)
        if ours.acl != theirs.acl:
            yield Harm(OUTDATED, _ACLS, 1, examples)
        if ours.tags != theirs.tags or (ours.lock != theirs.lock and not is_unlocked):
            yield Harm(DELETED, _TAGS, 1, examples)

    def _example(self, version: Version) -> str:
        name = f"{self._buckets[version.bucket_id].name}/{version.key.decode(errors='replace')}"
        return f"{name} (version {version_text(version)})"

    # --- buckets

    def _bucket_harms(self, bucket_ids: Sequence[BucketId]) -> Iterator[Harm]:
        for bucket_id, row in zip(bucket_ids, self._link.call("settings", bucket_ids), strict=True):
            ours = self._buckets.get(bucket_id)
            theirs = messages.settings_of(row)
            is_changed = bucket_id in self._queued_buckets or not self._has_queue
            if ours is None:
                yield from [] if theirs is None else [Harm(DELETED, _DELETIONS, 1, (theirs.bucket.name,))]
            elif theirs is None:
                was_copied = not is_changed and ours.created_ms < self._copied_ms
                yield Harm(DELETED, _DELETED_BUCKETS if was_copied else _BUCKETS, 1, (ours.name,), allowed=was_copied)
            elif is_changed:
                here = messages.settings_of(messages.settings_row(ours, self._local.rows.named_configs(bucket_id)))
                assert here is not None
                if kinds := sorted({kind for kind, *_ in _settings(here) ^ _settings(theirs)}):
                    yield Harm(OUTDATED, _SETTINGS, 1, (f"{ours.name} ({', '.join(kinds)})",))


def _settings(followed: FollowedBucket) -> set[tuple[str, object, object]]:
    """Each begins with its kind."""
    bucket = followed.bucket
    own: dict[str, object] = {"versioning": bucket.versioning, "object lock": bucket.object_lock, "owner": bucket.owner}
    return {*((kind, "", value) for kind, value in {**bucket.configs, **own}.items()), *(followed.named or ())}


def _place(version: Version) -> VersionPlace:
    return version.bucket_id, version.key, version.seq
