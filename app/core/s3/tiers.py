"""Tiers: storage classes whose data is stored at other S3 servers. Their work queues, and restore requests.

https://docs.aws.amazon.com/AmazonS3/latest/API/API_RestoreObject.html. Manual: docs/reference/tiers.md.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from app.core.errors import Corrupt
from app.core.limits import RESTORE_DAYS_MAX
from app.core.model import (
    FOR_GOOD,
    Attributes,
    BucketId,
    RefId,
    RemoteObject,
    Task,
    TierState,
    Version,
    VersionRef,
    http_date,
)
from app.core.s3.versions import version_ref_of
from app.core.s3.xml import Field, Grammar, Record, number_leaf, text_leaf, word_leaf

MOVE_QUEUE: Final = "tier-moves:"
"""Versions whose bytes are to be moved. The names of these queues end with the storage class."""
RESTORE_QUEUE: Final = "tier-restores:"
"""Versions to restore, and restored copies, due when their days are over."""
OBJECT_QUEUE: Final = "tier:"
"""Every object at a remote, due when it may be deleted."""
EMPTYING_NOTE: Final = "tier-emptying/"
"""With the storage class behind it: the note of a tier whose objects are brought back."""
ERROR_NOTE: Final = "tier-error/"
"""With the storage class behind it: the time and reason of the tier's last failure, as a JSON array."""
NEEDED: Final = 2**62
"""When an object at a remote is due that a version needs."""


class SentObject(NamedTuple):
    """The stored record of an object at a remote. `upload_id`: of the multipart upload that makes it, "" for none.
    `size`: in bytes, as stored. `source`: bucket and key of the version, for display."""

    place: RemoteObject
    upload_id: str = ""
    size: int = 0
    source: str = ""

    def queued(self, due_ms: int) -> Task:
        """The entry of the queue of its class."""
        return Task(self.place.object_id, due_ms, json.dumps(self.as_json()).encode())

    @classmethod
    def read(cls, task: Task) -> "SentObject":
        """Raises Corrupt."""
        try:
            return cls.of_json(json.loads(task.body))
        except (ValueError, TypeError) as error:
            raise Corrupt("the record of a tiered object cannot be parsed") from error

    def as_json(self) -> list[Any]:
        """For `of_json`."""
        return [self.upload_id, self.size, self.source, b64encode(self.place.object_id).decode(), *self.place[1:]]

    @classmethod
    def of_json(cls, plain: Sequence[Any]) -> "SentObject":
        """Raises ValueError, TypeError."""
        upload_id, size, source, object_id, *place = plain
        return cls(RemoteObject(b64decode(object_id), *place), upload_id, size, source)


def stored_objects(tasks: Iterable[Task]) -> Iterator[SentObject]:
    """The objects of an OBJECT_QUEUE whose upload has finished."""
    for task in tasks:
        with suppress(Corrupt):  # a record that cannot be parsed deletes nothing
            if (sent := SentObject.read(task)).place.etag:
                yield sent


class TierTask(NamedTuple):
    """Something to do for the version with the content `ref_id`. `storage_class`: where it goes, "" for the
    class that it has. `sent`: the object that the last attempt began to send."""

    ref_id: RefId
    bucket_id: BucketId
    key: bytes
    place: VersionRef
    storage_class: str
    attempts: int = 0
    sent: SentObject | None = None

    @classmethod
    def of(cls, version: Version, storage_class: str = "") -> "TierTask":
        """The first attempt."""
        return cls(version.ref_id, version.bucket_id, version.key, version_ref_of(version), storage_class)

    def queued(self, due_ms: int) -> Task:
        """The entry of a queue. Each content has one."""
        texts = [b64encode(value).decode() for value in (self.bucket_id, self.key, self.place.version_id)]
        sent = None if self.sent is None else self.sent.as_json()
        body = [*texts, self.place.seq, self.storage_class, self.attempts, sent]
        return Task(self.ref_id, due_ms, json.dumps(body).encode())

    @classmethod
    def read(cls, task: Task) -> "TierTask":
        """Raises Corrupt."""
        try:
            bucket_id, key, version_id, seq, storage_class, attempts, sent = json.loads(task.body)
            place = VersionRef(seq, b64decode(version_id))
            last = None if sent is None else SentObject.of_json(sent)
            return cls(task.task_id, b64decode(bucket_id), b64decode(key), place, storage_class, attempts, last)
        except (ValueError, TypeError) as error:
            raise Corrupt("a tier task cannot be parsed") from error


def required_tasks(version: Version, now_ms: int) -> dict[str, Task]:
    """The tasks that must be queued for a version in this state, by queue."""
    tier, storage_class = version.attributes.tier, version.attributes.storage_class
    tasks = {}
    if tier is not None and tier.place is None:
        tasks[MOVE_QUEUE + storage_class] = TierTask.of(version).queued(now_ms)
    if tier is not None and (tier.restoring or tier.restored_ms):
        due_ms = now_ms if tier.restoring else tier.restored_ms
        tasks[RESTORE_QUEUE + storage_class] = TierTask.of(version).queued(due_ms)
    return tasks


# Restore requests, and what HEAD and GET say of them.


_REQUEST: Final = Grammar(
    "RestoreRequest",
    Record(
        Field("Days", number_leaf(1, RESTORE_DAYS_MAX)),
        Field("GlacierJobParameters", Record(Field("Tier", word_leaf("Standard", "Bulk", "Expedited"), least=1))),
        Field("Tier", word_leaf("Standard", "Bulk", "Expedited")),
        Field("Description", text_leaf(0, 1024)),
        unimplemented=("Type", "SelectParameters", "OutputLocation"),
    ),
)


def parse_restore_request(document: bytes) -> int:
    """The days of a restore; FOR_GOOD without any. Raises MalformedXML, NotImplemented for a query."""
    return (_REQUEST.parse(document).number("Days") if document.strip() else None) or FOR_GOOD


def restore_headers(tier: TierState) -> list[tuple[str, str]]:
    """Return `x-amz-restore`, [] for a version that was not restored."""
    if not (tier.restoring or tier.restored_ms):
        return []
    if not tier.restored_ms:
        return [("x-amz-restore", 'ongoing-request="true"')]
    return [("x-amz-restore", f'ongoing-request="false", expiry-date="{http_date(tier.restored_ms)}"')]


def is_size_hidden(attributes: Attributes) -> bool:
    """Whether HEAD reports a size of 0."""
    return attributes.tier is not None and attributes.tier.hides_size and not attributes.is_here
