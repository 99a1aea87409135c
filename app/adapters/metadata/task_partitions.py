"""The partition of a queued task. A task that a bucket's transactions write or read is in the bucket's partition."""

from enum import Enum, auto
from typing import Final

from app.adapters.metadata.snapshots import SWEEP_QUEUE
from app.core.partitions import partition_of
from app.core.read_holds import CONTENT_HOLDS
from app.core.s3.incomplete_uploads import ACTIVE_UPLOADS
from app.core.s3.minio_events import watch_queue
from app.core.s3.replication import DIVERGED_PREFIX
from app.core.s3.replication import QUEUE_PREFIX as REPLICATION_QUEUE
from app.core.s3.tiers import MOVE_QUEUE, OBJECT_QUEUE, RESTORE_QUEUE
from app.core.site_changes import QUEUE_PREFIX as SITE_CHANGES
from app.ports.metadata import EVENT_QUEUE

_BY_ID: Final = (MOVE_QUEUE, RESTORE_QUEUE, OBJECT_QUEUE, CONTENT_HOLDS, SWEEP_QUEUE, ACTIVE_UPLOADS, SITE_CHANGES)
_BY_BUCKET: Final = (REPLICATION_QUEUE, DIVERGED_PREFIX)  # followed by the bucket's id in hexadecimal
_EVENTS: Final = (EVENT_QUEUE, watch_queue(""))


class QueueKind(Enum):
    """Where the tasks of a queue are."""

    SINGLE = auto()  # all in one partition, which follows from the name
    BY_ID = auto()  # each in the partition of its id
    EVENTS = auto()  # in any partition


def queue_kind(queue: str) -> QueueKind:
    """The kind of a queue. Those of jobs, devices and the census are in partition 0."""
    if queue.startswith(_BY_ID):
        return QueueKind.BY_ID
    return QueueKind.EVENTS if queue.startswith(_EVENTS) else QueueKind.SINGLE


def task_partition(queue: str, task_id: bytes = b"") -> int:
    """The partition in which a task must be; 0 if it may be in any."""
    if queue.startswith(_BY_BUCKET):
        return partition_of(bytes.fromhex(queue.partition(" ")[2][:2]))
    return partition_of(task_id) if queue.startswith(_BY_ID) else 0


def is_distributed(prefix: str) -> bool:
    """Whether queues whose names have this prefix may have tasks outside partition 0."""
    queues = (*_BY_ID, *_EVENTS, *_BY_BUCKET)
    return prefix.startswith(queues) or any(queue.startswith(prefix) for queue in queues)
