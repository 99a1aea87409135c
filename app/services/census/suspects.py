"""Reports of data that could not be read. The census verifies each before it counts as a loss."""

import json
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from app.core import limits
from app.core.errors import Missing
from app.core.model import BucketId, ChunkId, RefId, Task, Version, VersionRef
from app.core.s3.versions import version_ref_of
from app.core.snapshot_model import DataHolder
from app.ports.metadata import MetadataStore

SUSPECTS: Final = "census/suspects"
TIER_SUSPECTS: Final = "census/tier-suspects"
TIER_LOSSES: Final = "census/tier-losses"
"""In both, the id is that of an object at a remote, and the body is the address of its version."""


class VersionAddress(NamedTuple):
    """Identifies a version, also after it was removed and only snapshots hold it."""

    bucket_id: BucketId
    key: bytes
    place: VersionRef
    ref_id: RefId

    @classmethod
    def of(cls, version: Version) -> "VersionAddress":
        return cls(version.bucket_id, version.key, version_ref_of(version), version.ref_id)

    @classmethod
    def from_json(cls, value: Any) -> "VersionAddress":
        bucket_id, key, version_id, ref_id = map(bytes.fromhex, value[1:])
        return cls(bucket_id, key, VersionRef(int(value[0]), version_id), ref_id)

    def as_json(self) -> list[object]:
        return [self.place.seq, *(one.hex() for one in (self.bucket_id, self.key, self.place.version_id, self.ref_id))]

    def find(self, store: MetadataStore) -> DataHolder | None:
        """The version as it is now; None if its data was released."""
        try:
            return store.holder(*self)
        except Missing:
            return None


class Suspect(NamedTuple):
    """A chunk, a version, or a chunk of a version."""

    chunk_id: ChunkId = b""
    version: VersionAddress | None = None

    @classmethod
    def from_json(cls, value: Any) -> "Suspect":
        return cls(bytes.fromhex(value[0]), value[1] and VersionAddress.from_json(value[1]))

    def as_json(self) -> list[object]:
        return [self.chunk_id.hex(), self.version and self.version.as_json()]


def tier_object_id(version: Version) -> bytes:
    """The id of the remote object from which a version is read; b"" if its data is stored locally."""
    tier = version.attributes.tier
    return b"" if tier is None or tier.place is None or version.attributes.is_here else tier.place.object_id


def queue_suspects(store: MetadataStore, suspects: Iterable[Suspect]) -> None:
    """Hand suspects to the census, durably. Raises StoreError."""
    tasks = [
        Task(one.chunk_id + (one.version.ref_id if one.version else b""), 0, json.dumps(one.as_json()).encode())
        for one in suspects
    ]
    for start in range(0, len(tasks), limits.SWEEP_ROWS):
        store.tasks_add(SUSPECTS, tasks[start : start + limits.SWEEP_ROWS])


def queue_findings(store: MetadataStore, suspects: Sequence[Suspect]) -> None:
    """As `queue_suspects`, for those of `zapfs fsck`. The tiers are asked about theirs first. Raises StoreError."""
    queue_suspects(store, suspects)
    for address in (suspect.version for suspect in suspects if suspect.version):
        holder = address.find(store)
        if holder is not None and (object_id := tier_object_id(holder.version)):
            store.tasks_put(TIER_SUSPECTS, [_tier_task(object_id, address)])


def _tier_task(object_id: bytes, address: VersionAddress) -> Task:
    return Task(object_id, 0, json.dumps(address.as_json()).encode())


class FailedReads:
    """Collects the failed reads of one process, so that an outage costs few commits and delays no response."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._waiting: set[Suspect] = set()
        self._in_tiers: dict[bytes, Task] = {}

    def note(self, version: Version | None, chunk_id: ChunkId) -> None:
        """Remember a failure; `chunk_id` is b"" if it concerns no chunk."""
        if len(self._waiting) < limits.SWEEP_ROWS and (version or chunk_id):
            self._waiting.add(Suspect(chunk_id, version and VersionAddress.of(version)))
        if version and (object_id := tier_object_id(version)) and len(self._in_tiers) < limits.SWEEP_ROWS:
            self._in_tiers[object_id] = _tier_task(object_id, VersionAddress.of(version))

    def flush(self) -> None:
        """Queue the failures. They are kept if this raises StoreError."""
        if waiting := set(self._waiting):
            if self._store.tasks_count(SUSPECTS, limits.FINDINGS_MAX) < limits.FINDINGS_MAX:
                queue_suspects(self._store, waiting)
            self._waiting -= waiting
        if in_tiers := list(self._in_tiers.values()):
            if self._store.tasks_count(TIER_SUSPECTS, limits.FINDINGS_MAX) < limits.FINDINGS_MAX:
                self._store.tasks_put(TIER_SUSPECTS, in_tiers)
            for task in in_tiers:
                self._in_tiers.pop(task.task_id, None)
