"""The consistency check of tiers: compares the database with the objects at each remote.

The store remembers every object at a remote (app/core/s3/tiers.py), so three lists must agree: the versions that refer
to objects, the objects that are remembered as needed, and those that the remote lists.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from app.core import limits
from app.core.cluster.remotes import Tier
from app.core.errors import ArchivedAtRemote, Missing, RemoteUnavailable, Unavailable
from app.core.model import Version
from app.core.s3.tiers import NEEDED, OBJECT_QUEUE, SentObject
from app.ports.metadata import MetadataStore
from app.ports.remotes import RemoteRefusal, Remotes, RemoteStore
from app.services.lookups import all_buckets
from app.services.storage.remote_ranges import RemoteRange, call_at
from app.services.tiering.remote_objects import BUCKET_FIELD, object_id_of

AddFinding = Callable[[str, str, str], None]
"""(kind, what, why): see Finding."""
_MARKERS: Final = ("KeyMarker", "VersionIdMarker", "ContinuationToken")
_GONE: Final = "it does not exist at the remote"
_STRANDED: Final = (
    "inconsistent: its data is intact in the tier {0}, but it has another storage class. Request a restore of it, or "
    "run: zapfs admin tier empty {0}"
)


class TierCheck:
    """One check. `remotes`: None checks this side only. `lost`: the ids of the first damaged or absent objects."""

    def __init__(self, store: MetadataStore, tiers: Mapping[str, Tier], remotes: Remotes | None) -> None:
        self._store = store
        self._tiers = tiers
        self._remotes = remotes
        self.lost: set[bytes] = set()
        self._seen = Counter[str]()  # by storage class: versions that refer to an object

    def problem(self, version: Version) -> str:
        """What is wrong with the object that a version refers to, as far as this store knows; "" for nothing."""
        tier, storage_class = version.attributes.tier, version.attributes.storage_class
        if tier is None or tier.place is None:
            return ""
        for name in dict.fromkeys((storage_class, *self._tiers)):
            for record in self._store.tasks_get(OBJECT_QUEUE + name, [tier.place.object_id]):
                if record.due_ms == NEEDED:
                    self._seen[name] += 1
                    return "" if name == storage_class else _STRANDED.format(name)
        return f"missing: its object at {tier.place.remote} may be deleted"

    def run(self, add: AddFinding) -> int:
        """Compare with the remotes, once all versions were given to `problem`. The number of objects that are gone or
        differ."""
        return sum(self._check_tier(tier, add) for tier in self._tiers.values())

    def _check_tier(self, tier: Tier, add: AddFinding) -> int:
        needed = sum(1 for _ in self._needed(tier))
        if needed > self._seen[tier.storage_class]:
            count = needed - self._seen[tier.storage_class]
            add(
                "orphaned", f"tier {tier.storage_class}", f"{count} objects are kept although no version refers to them"
            )
        if self._remotes is None:
            return 0
        try:
            remote = self._remotes.get(tier.remote)
            if self._count_listed(remote, tier, add) >= needed:
                self._check_readable(self._remotes, tier, add)
                return 0
            return sum(self._is_damaged(remote, tier, sent, add) for sent in self._needed(tier))
        except (Missing, Unavailable, RemoteRefusal) as error:
            add("unreachable", f"tier {tier.storage_class}", f"the remote objects could not be compared: {error}")
            return 0

    def _check_readable(self, remotes: Remotes, tier: Tier, add: AddFinding) -> None:
        """Read one byte as clients' requests do: a remote may list objects that it does not return."""
        sent = next((each for each in self._needed(tier) if each.size), None)
        if sent is None:
            return
        try:
            RemoteRange(sent.place, 0, 1).read(remotes)
        except RemoteUnavailable as error:
            cause = error.__cause__
            is_deleted = isinstance(cause, RemoteRefusal) and cause.is_missing  # since it was listed
            if not is_deleted and not (isinstance(error, ArchivedAtRemote) and tier.archive):
                add("unreachable", f"tier {tier.storage_class}", f"{sent.source!r} cannot be read: {cause}")

    def _needed(self, tier: Tier) -> Iterator[SentObject]:
        after, queue = b"", OBJECT_QUEUE + tier.storage_class
        while page := self._store.tasks_scan(queue, after, limits.SWEEP_ROWS):
            yield from (SentObject.read(task) for task in page if task.due_ms == NEEDED)
            after = page[-1].task_id

    def _count_listed(self, remote: RemoteStore, tier: Tier, add: AddFinding) -> int:
        """The number of needed objects that the remote lists as they were sent. Objects that this store does not
        remember are findings."""
        queue, intact = OBJECT_QUEUE + tier.storage_class, 0
        for page in self._listed(remote, tier):
            known = {task.task_id: task for task in self._store.tasks_get(queue, [*page])}
            for object_id, listed in page.items():
                task = known.get(object_id)
                if task is None:
                    why = "it is unknown to this database. Keep it if another server or a newer database may need it"
                    add("orphaned", f"object {listed['Key']} of tier {tier.storage_class} at {tier.remote}", why)
                elif task.due_ms == NEEDED:
                    sent = SentObject.read(task)
                    intact += (sent.size, sent.place.etag) == (listed["Size"], listed["ETag"])
        return intact

    def _listed(self, remote: RemoteStore, tier: Tier) -> Iterator[dict[bytes, Any]]:
        """The objects of a tier as the remote lists them, by their ids here, page by page."""
        for bucket in self._remote_buckets(tier):
            try:
                for page in _pages(remote, bucket, tier.prefix):
                    ids = ((object_id_of(remote, tier, bucket, each), each) for each in page)
                    yield {object_id: each for object_id, each in ids if object_id}
            except RemoteRefusal as refusal:
                if refusal.code != "NoSuchBucket" or BUCKET_FIELD not in tier.bucket:
                    raise  # otherwise nothing of that bucket was ever moved

    def _remote_buckets(self, tier: Tier) -> Iterator[str]:
        if BUCKET_FIELD not in tier.bucket:
            yield tier.bucket
            return
        yield from (tier.bucket.replace(BUCKET_FIELD, bucket.name) for bucket in all_buckets(self._store))

    def _is_damaged(self, remote: RemoteStore, tier: Tier, sent: SentObject, add: AddFinding) -> bool:
        place = sent.place
        try:
            found = call_at(remote, "head_object", place)
            why = (
                ""
                if (found["ContentLength"], found["ETag"]) == (sent.size, place.etag)
                else ("its size or ETag differs")
            )
        except RemoteRefusal as refusal:
            if not refusal.is_missing:
                raise
            why = _GONE
        known = self._store.tasks_get(OBJECT_QUEUE + tier.storage_class, [place.object_id]) if why else []
        if not known or known[0].due_ms != NEEDED:
            return False  # intact, or deleted meanwhile
        if len(self.lost) < limits.FINDINGS_MAX:
            self.lost.add(place.object_id)
        kind = "missing" if why == _GONE else "corrupt"
        add(kind, f"object {sent.source!r}, which is {place.bucket}/{place.key} at {place.remote}", why)
        return True


def _pages(remote: RemoteStore, bucket: str, prefix: str) -> Iterator[list[Any]]:
    """The versions in a bucket, or the objects where the remote cannot list versions."""
    operation, entries = "list_object_versions", "Versions"
    markers: dict[str, str] = {}
    while True:
        try:
            response = remote.call(operation, Bucket=bucket, Prefix=prefix, **markers)
        except RemoteRefusal as refusal:
            if not refusal.is_unsupported or entries == "Contents":
                raise
            operation, entries = "list_objects_v2", "Contents"
            continue
        yield response.get(entries, [])
        if not response.get("IsTruncated"):
            return
        following = {name: response[f"Next{name}"] for name in _MARKERS if response.get(f"Next{name}")}
        if not following or following == markers:
            raise Unavailable(f"the listing of {bucket} is truncated, but has no continuation marker")
        markers = following
