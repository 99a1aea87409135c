"""The part of the consistency check that is about tiers: does each side have what the other one thinks?

The store remembers every object at a remote (app/core/s3/tiers.py), so three lists must agree: the versions that refer
to objects, the objects that are remembered as needed, and those that the remote lists.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from app.core import limits
from app.core.cluster.remotes import Tier
from app.core.errors import Missing, Unavailable
from app.core.model import Version
from app.core.s3.tiers import NEEDED, OBJECT_QUEUE, SentObject
from app.ports.metadata import MetadataStore
from app.ports.remotes import RemoteRefusal, Remotes, RemoteStore
from app.services.storage.tier_objects import BUCKET_FIELD, object_id_of

AddFinding = Callable[[str, str, str], None]
"""(kind, what, why): see Finding."""
_GONE: Final = "it does not have this object"


class TierCheck:
    """One check. `remotes`: None checks this side only."""

    def __init__(self, store: MetadataStore, tiers: Mapping[str, Tier], remotes: Remotes | None) -> None:
        self._store = store
        self._tiers = tiers
        self._remotes = remotes
        self._seen = Counter[str]()  # by storage class: versions that refer to an object

    def problem(self, version: Version) -> str:
        """What is wrong with the object that a version refers to, as far as this store knows; "" for nothing."""
        tier, storage_class = version.attributes.tier, version.attributes.storage_class
        if tier is None or tier.place is None:
            return ""
        self._seen[storage_class] += 1
        remembered = self._store.tasks_get(OBJECT_QUEUE + storage_class, [tier.place.object_id])
        if remembered and remembered[0].due_ms == NEEDED:
            return ""
        return f"missing: its object at {tier.place.remote} may be deleted"

    def run(self, add: AddFinding) -> int:
        """Compare with the remotes, once all versions were given to `problem`. The number of objects that are gone or
        differ."""
        return sum(self._check_tier(tier, add) for tier in self._tiers.values())

    def _check_tier(self, tier: Tier, add: AddFinding) -> int:
        needed = sum(1 for _ in self._needed(tier))
        if needed > self._seen[tier.storage_class]:
            count = needed - self._seen[tier.storage_class]
            add("orphaned", f"tier {tier.storage_class}", f"{count} objects are kept that no version refers to")
        if self._remotes is None:
            return 0
        try:
            remote = self._remotes.get(tier.remote)
            if self._count_listed(remote, tier, add) >= needed:
                return 0
            return sum(self._is_damaged(remote, tier, sent, add) for sent in self._needed(tier))
        except (Missing, Unavailable, RemoteRefusal) as error:
            add("unreachable", f"tier {tier.storage_class}", f"the objects there could not be compared: {error}")
            return 0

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
                    why = "this database does not know it. Keep it if another server or a newer database may need it"
                    add("orphaned", f"object {listed['Key']} of tier {tier.storage_class} at {tier.remote}", why)
                elif task.due_ms == NEEDED:
                    sent = SentObject.read(task)
                    intact += (sent.size, sent.place.etag) == (listed["Size"], listed["ETag"])
        return intact

    def _listed(self, remote: RemoteStore, tier: Tier) -> Iterator[dict[bytes, Any]]:
        """The objects of a tier as the remote lists them, by their ids here, page by page."""
        for bucket in self._remote_buckets(tier):
            more: dict[str, Any] = {}
            while True:
                try:
                    answer = remote.call("list_object_versions", Bucket=bucket, Prefix=tier.prefix, **more)
                except RemoteRefusal as refusal:
                    if refusal.code == "NoSuchBucket" and BUCKET_FIELD in tier.bucket:
                        break  # nothing of that bucket was ever moved
                    raise
                ids = ((object_id_of(remote, tier, bucket, each), each) for each in answer.get("Versions", ()))
                yield {object_id: each for object_id, each in ids if object_id}
                if not answer.get("IsTruncated"):
                    break
                more = {"KeyMarker": answer["NextKeyMarker"]}
                if answer.get("NextVersionIdMarker"):
                    more["VersionIdMarker"] = answer["NextVersionIdMarker"]

    def _remote_buckets(self, tier: Tier) -> Iterator[str]:
        if BUCKET_FIELD not in tier.bucket:
            yield tier.bucket
            return
        after = ""
        while page := self._store.buckets_scan("", "", after, limits.BUCKETS_PAGE):
            yield from (tier.bucket.replace(BUCKET_FIELD, bucket.name) for bucket in page)
            after = page[-1].name

    def _is_damaged(self, remote: RemoteStore, tier: Tier, sent: SentObject, add: AddFinding) -> bool:
        place = sent.place
        version = {"VersionId": place.version_id} if place.version_id else {}
        try:
            found = remote.call("head_object", Bucket=place.bucket, Key=place.key, **version)
            why = "" if (found["ContentLength"], found["ETag"]) == (sent.size, place.etag) else "it has other bytes"
        except RemoteRefusal as refusal:
            if not refusal.is_missing:
                raise
            why = _GONE
        known = self._store.tasks_get(OBJECT_QUEUE + tier.storage_class, [place.object_id]) if why else []
        if not known or known[0].due_ms != NEEDED:
            return False  # intact, or deleted meanwhile
        kind = "missing" if why == _GONE else "corrupt"
        add(kind, f"object {sent.source!r}, which is {place.bucket}/{place.key} at {place.remote}", why)
        return True
