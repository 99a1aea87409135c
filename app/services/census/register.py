"""The durable record of unreadable chunks and objects. It uses queues, so it needs no schema migration.

The database has no index from a chunk to its objects. A lost chunk therefore marks the contents that refer to it, and
the next walk over all versions identifies their objects. The due time of a mark is the number of that walk.
"""

import json
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from app.core import limits
from app.core.model import BlobId, BucketId, ChunkId, RefId, Task
from app.ports.metadata import EVERY_ROW, MetadataStore
from app.services.census.suspects import TIER_LOSSES, VersionAddress

UNREADABLE: Final = "census/unreadable"
ACKNOWLEDGED: Final = "census/acknowledged"
_CHUNKS: Final = "census/chunks"
_CONTENTS: Final = "census/contents"
REPORTED_QUEUES: Final = (UNREADABLE, ACKNOWLEDGED, _CONTENTS)
_IDENTIFIED: Final = EVERY_ROW
_KEY_BYTES_MAX: Final = 200  # of the key in a task id, which has at most 255 bytes


class LostChunk(NamedTuple):
    """A chunk whose blob cannot be read."""

    chunk_id: ChunkId
    blob_id: BlobId
    cause: str


class LostVersion(NamedTuple):
    """An unreadable version. `reason`: given by the operator who acknowledged the loss."""

    address: VersionAddress
    found_ms: int
    cause: str
    reason: str = ""

    @property
    def position(self) -> bytes:
        """Its id in the register, which orders by bucket and key."""
        return position_of(self.address.bucket_id, self.address.key) + b"\0" + self.address.ref_id

    def as_task(self) -> Task:
        return Task(
            self.position, self.found_ms, json.dumps([self.address.as_json(), self.cause, self.reason]).encode()
        )

    @classmethod
    def from_task(cls, task: Task) -> "LostVersion":
        address, cause, reason = json.loads(task.body)
        return cls(VersionAddress.from_json(address), task.due_ms, cause, reason)


def position_of(bucket_id: BucketId, prefix: bytes) -> bytes:
    """The common start of the positions of all keys with a prefix."""
    return bucket_id + prefix[:_KEY_BYTES_MAX]


class LossRegister:
    """Every method raises StoreError. None commits unless it changes something, and each may be repeated."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    # --- chunks

    def chunks(self, after: ChunkId) -> list[LostChunk]:
        """One page of the lost chunks."""
        return [_lost_chunk(task) for task in self._store.tasks_scan(_CHUNKS, after, limits.SWEEP_ROWS)]

    def chunks_among(self, chunk_ids: Sequence[ChunkId]) -> list[LostChunk]:
        return [_lost_chunk(task) for task in self._store.tasks_get(_CHUNKS, chunk_ids)] if chunk_ids else []

    def cause_among(self, chunk_ids: Sequence[ChunkId]) -> str:
        """Why one of the chunks of a content is lost; "" if none is."""
        for start in range(0, len(chunk_ids), limits.SWEEP_ROWS):
            page = chunk_ids[start : start + limits.SWEEP_ROWS]
            if lost := self.chunks_among(page):
                return lost[0].cause
            if self._store.chunks_live(page).keys() != set(page):
                return "the database has no record of one of its chunks"
        return ""

    def add_chunks(self, lost: Sequence[LostChunk], walk: int) -> None:
        """Record chunks, and mark their contents for the walk with this number."""
        if lost:
            self.mark_contents([one.chunk_id for one in lost], walk, again=True)
            self._store.tasks_put(_CHUNKS, [Task(one.chunk_id, 0, one.blob_id + one.cause.encode()) for one in lost])

    def remove_chunks(self, chunk_ids: Sequence[ChunkId]) -> None:
        if chunk_ids:
            self._store.tasks_done(_CHUNKS, chunk_ids)

    # --- contents

    def mark_contents(self, chunk_ids: Sequence[ChunkId], walk: int, *, again: bool) -> None:
        """Mark the contents that refer to chunks; unless `again`, only those without a mark, such as new copies."""
        waiting: set[RefId] = set()
        for chunk_id in chunk_ids:
            after = b""
            while page := self._store.chunk_references(chunk_id, after, limits.SWEEP_ROWS):
                waiting |= set(page) if again else set(page) - self.marked_among(page)
                if len(waiting) >= limits.SWEEP_ROWS:
                    self._mark(waiting, walk)
                    waiting = set()
                after = page[-1]
        self._mark(waiting, walk)

    def is_lost_in_tier(self, object_id: bytes) -> bool:
        """Whether a remote has confirmed that it lacks the object; see TierWatch."""
        return bool(object_id and self._store.tasks_get(TIER_LOSSES, [object_id]))

    def has_marks(self) -> bool:
        return bool(self._store.tasks_count(_CONTENTS, 1))

    def marked_among(self, ref_ids: Sequence[RefId]) -> set[RefId]:
        return {task.task_id for task in self._store.tasks_get(_CONTENTS, ref_ids)}

    def is_identifying(self) -> bool:
        """Whether a marked content waits for a walk."""
        return bool(self._store.tasks_due(_CONTENTS, _IDENTIFIED - 1, 1))

    def set_identified(self, ref_ids: Sequence[RefId]) -> None:
        marks = self._store.tasks_get(_CONTENTS, ref_ids) if ref_ids else []
        self._mark([task.task_id for task in marks if task.due_ms != _IDENTIFIED], _IDENTIFIED)

    def end_walk(self, walk: int) -> None:
        """The remaining marks of a walk belong to no version, but to garbage or to uploads in progress."""
        while page := self._store.tasks_due(_CONTENTS, walk, limits.SWEEP_ROWS):
            self._mark([task.task_id for task in page], _IDENTIFIED)

    def remove_marks(self) -> bool:
        """Remove a page of marks, when no chunk is lost any more. Returns whether there were any."""
        if page := self._store.tasks_scan(_CONTENTS, b"", limits.SWEEP_ROWS):
            self._store.tasks_done(_CONTENTS, [task.task_id for task in page])
        return bool(page)

    def _mark(self, ref_ids: Collection[RefId], walk: int) -> None:
        if ref_ids:
            self._store.tasks_put(_CONTENTS, [Task(ref_id, walk, b"") for ref_id in sorted(ref_ids)])

    # --- versions; `queue` is UNREADABLE or ACKNOWLEDGED

    def count(self, queue: str) -> int:
        return self._store.tasks_count(queue, limits.LOSSES_COUNTED_MAX)

    def versions(self, queue: str, after: bytes) -> list[LostVersion]:
        """One page of lost versions, by position."""
        return [LostVersion.from_task(task) for task in self._store.tasks_scan(queue, after, limits.SWEEP_ROWS)]

    def add_versions(self, lost: Sequence[LostVersion]) -> list[LostVersion]:
        """Record versions; returns those that were not known."""
        positions = [one.position for one in lost]
        queues = (UNREADABLE, ACKNOWLEDGED) if lost else ()
        known = {task.task_id for queue in queues for task in self._store.tasks_get(queue, positions)}
        if new := [one for one in lost if one.position not in known]:
            self._store.tasks_add(UNREADABLE, [one.as_task() for one in new])
        return new

    def remove_versions(self, queue: str, gone: Sequence[LostVersion]) -> None:
        if gone:
            self._store.tasks_done(queue, [one.position for one in gone])

    def acknowledge(self, lost: Sequence[LostVersion]) -> None:
        if lost:
            self._store.tasks_put(ACKNOWLEDGED, [one.as_task() for one in lost])
            self.remove_versions(UNREADABLE, lost)


def _lost_chunk(task: Task) -> LostChunk:
    return LostChunk(task.task_id, task.body[:16], task.body[16:].decode(errors="replace"))
