"""The formats of a second site: the mark of a bucket, and the queue of changed versions.

They are stored in the metadata database. Manual: docs/internals/second-site.md.
"""

import struct
from functools import lru_cache
from typing import Final, NamedTuple

from app.core.model import BucketId, Task

MARK_CONFIG: Final = "site"
"""The kind of the bucket configuration with the mark. No S3 operation reads or writes it."""
RETIRED_CONFIG: Final = "retired"
"""The kind of the configuration of a bucket that is kept after its deletion. Its document has the time of removal."""
LINK_HEADER: Final = "x-zapfs-site"
"""Names the call in a request of the other site, and is in every response to one."""
REPLACED_NOTE: Final = "site/replaced"
"""Lists the primaries that this site has taken over from."""
QUEUE_PREFIX: Final = "site changes "
UNKNOWN_MS: Final = 0
"""The time of a change that stands for all earlier writes to its bucket."""

_ID_BYTES: Final = 16
_SEQ: Final = struct.Struct(">Q")


class BucketMark(NamedTuple):
    """Every transaction that changes a bucket reads its mark, under a lock that a change of the mark waits for."""

    stamp: str  # never used again once it is replaced
    is_read_only: bool  # only a copier that presents this mark may write
    queue: str  # where changes are recorded; "" for nowhere

    def encode(self) -> bytes:
        return f"{self.stamp} {'r' if self.is_read_only else 'w'} {self.queue}".encode()


RETIRED_MARK: Final = BucketMark("retired", is_read_only=True, queue="")


@lru_cache(maxsize=16)  # a site has one mark, or two while its role changes
def parse_mark(document: bytes) -> BucketMark:
    """A damaged mark is read-only, until it is replaced."""
    stamp, _, rest = document.decode(errors="replace").partition(" ")
    mode, _, queue = rest.partition(" ")
    return BucketMark(stamp, mode != "w", queue)


class QueuedChange(NamedTuple):
    """Names versions of one key, but has none of their state, so that applying it again is harmless. With an empty key,
    it names the settings of the bucket."""

    change_id: bytes  # in the bucket's partition
    made_ms: int  # no write that it stands for was acknowledged earlier
    bucket_id: BucketId
    key: bytes
    seqs: tuple[int, ...]  # at most 255

    def queued(self) -> Task:
        """Its row in the queue."""
        numbers = b"".join(map(_SEQ.pack, self.seqs))
        return Task(self.change_id, self.made_ms, self.bucket_id + bytes([len(self.seqs)]) + numbers + self.key)

    @classmethod
    def of(cls, task: Task) -> "QueuedChange":
        """The inverse of `queued`."""
        body = task.body
        end = _ID_BYTES + 1 + body[_ID_BYTES] * _SEQ.size
        seqs = tuple(seq for (seq,) in _SEQ.iter_unpack(body[_ID_BYTES + 1 : end]))
        return cls(task.task_id, task.due_ms, body[:_ID_BYTES], body[end:], seqs)
