"""Events in MinIO's form, for notification targets and for watchers; and the watchers that a bucket has.

A watcher is registered in the configurations of its bucket, which every request reads anyway. Its events are queued
in the transaction of their change, in a queue of its own. See docs/internals/background.md.
"""

import json
from collections.abc import Mapping, Sequence
from functools import lru_cache
from hashlib import sha256
from typing import Any, Final, NamedTuple
from urllib.parse import unquote_plus

from app.core import limits
from app.core.errors import S3Error
from app.core.model import NULL_VERSION, Attributes, Bucket, Task, Version
from app.core.s3 import notifications
from app.core.s3.notifications import WATCH_CONFIG, EventOrigin

BUCKET_CREATED: Final = "BucketCreated:*"
BUCKET_REMOVED: Final = "BucketRemoved:*"
_FAMILIES: Final = frozenset(
    f"s3:{family}"
    for family in (
        *("BucketCreated", "BucketRemoved", "LifecycleDelMarkerExpiration", "ObjectAccessed", "ObjectCreated"),
        *("ObjectRemoved", "ObjectRestore", "ObjectTransition", "Replication", "Scanner"),
    )
)
"""What a watcher may ask for. Clients name all of them at once, also those that never occur here."""
_WATCHED_AS: Final = {
    "LifecycleExpiration:Delete": "ObjectRemoved:Delete",
    "LifecycleExpiration:DeleteMarkerCreated": "ObjectRemoved:DeleteMarkerCreated",
    "LifecycleTransition": "ObjectTransition:Complete",
    "ObjectTagging:Delete": "ObjectCreated:DeleteTagging",
    "ObjectTagging:Put": "ObjectCreated:PutTagging",
}
"""S3's name of an event -> MinIO's."""
_EVENTS_MAX: Final = 64
_EVENT_CHARS_MAX: Final = 64


def minio_record(record: Mapping[str, Any]) -> dict[str, Any]:
    """One of S3's event records in MinIO's form."""
    principal, remote = record["userIdentity"]["principalId"], record["requestParameters"]["sourceIPAddress"]
    return {
        **record,
        "eventVersion": "2.0",
        "eventSource": "minio:s3",
        "eventName": f"s3:{record['eventName']}",
        "requestParameters": {"principalId": principal, "region": record["awsRegion"], "sourceIPAddress": remote},
        "source": {"host": remote, "port": "", "userAgent": ""},
    }


def minio_message(record: Mapping[str, Any]) -> bytes:
    """The message that MinIO sends to a notification target."""
    translated, described = minio_record(record), record["s3"]
    key = f"{described['bucket']['name']}/{unquote_plus(described['object']['key'])}"
    return json.dumps({"EventName": translated["eventName"], "Key": key, "Records": [translated]}).encode()


class Watch(NamedTuple):
    """A watcher's selection. `events`: names, possibly ending in a star. Nothing is queued from `expires_ms` on."""

    events: Sequence[str]
    prefix: str = ""
    suffix: str = ""
    expires_ms: int = 0

    def check(self) -> None:
        """Raises InvalidArgument."""
        unknown = [name for name in self.events if name.rpartition(":")[0] not in _FAMILIES]
        if unknown or not 0 < len(self.events) <= _EVENTS_MAX or max(map(len, self.events)) > _EVENT_CHARS_MAX:
            fields = {"ArgumentName": "events", "ArgumentValue": "".join(unknown[:1])[:_EVENT_CHARS_MAX]}
            raise S3Error("InvalidArgument", "Specify events such as s3:ObjectCreated:*.", fields=fields)
        if max(len(self.prefix.encode()), len(self.suffix.encode())) > limits.KEY_BYTES_MAX:
            raise S3Error("InvalidArgument", "The prefix or the suffix is longer than a key.")

    def selects(self, event: str, key: bytes) -> bool:
        """Return whether the watch matches an event. `key`: empty for an event of the bucket itself."""
        named = f"s3:{event}" in self.events or f"s3:{event.partition(':')[0]}:*" in self.events
        return named and (not key or (key.startswith(self.prefix.encode()) and key.endswith(self.suffix.encode())))


def watches_of(bucket: Bucket, now_ms: int) -> dict[str, Watch]:
    """The registrations that have not expired, by id."""
    stored = _parse_watches(bucket.configs.get(WATCH_CONFIG, b"{}"))
    return {watch_id: watch for watch_id, watch in stored.items() if watch.expires_ms > now_ms}


@lru_cache(limits.DOCUMENTS_PARSED_MAX)
def _parse_watches(document: bytes) -> Mapping[str, Watch]:
    """An unreadable document must not fail writes. Its watchers end when they find their registration missing."""
    try:
        return {watch_id: Watch(*values) for watch_id, values in json.loads(document).items()}
    except (ValueError, TypeError, AttributeError):
        return {}


def with_watches(configs: Mapping[str, bytes], watches: Mapping[str, Watch]) -> dict[str, bytes]:
    """The configurations with these registrations in place of the present ones."""
    others = {kind: document for kind, document in configs.items() if kind != WATCH_CONFIG}
    return {**others, WATCH_CONFIG: json.dumps(watches).encode()} if watches else others


def watch_queue(watch_id: str) -> str:
    """The name of a watcher's queue, and of the note by which the queue of a dead watcher is found."""
    return f"watch/{watch_id}"


class WatchedEvent(NamedTuple):
    """The body of a queued task. `owner`, `acl`, `tags`: of the object, to decide who may read its metadata."""

    record: dict[str, Any]
    bucket_id: str
    key: str
    owner: str
    acl: str
    tags: Mapping[str, str]

    @property
    def bucket(self) -> str:
        return str(self.record["s3"]["bucket"]["name"])

    @property
    def version(self) -> Version:
        """As much of the version as authorization reads."""
        attributes = Attributes(tags=self.tags, acl=self.acl)
        return placeholder_version(bytes.fromhex(self.bucket_id))._replace(owner=self.owner, attributes=attributes)

    def line(self, *, with_metadata: bool) -> bytes:
        """The line in the stream. Unlike in messages to targets, the key is not URL-encoded."""
        record, described = minio_record(self.record), self.record["s3"]["object"]
        hidden = () if with_metadata else ("contentType", "userMetadata")
        shown = {name: value for name, value in described.items() if name not in hidden}
        record["s3"] = {**record["s3"], "object": {**shown, "key": self.key}}
        return json.dumps({"Records": [record]}).encode() + b"\n"


def placeholder_version(bucket_id: bytes) -> Version:
    """Stands for the object in an event of the bucket itself."""
    return Version(bucket_id, b"", NULL_VERSION, 0, b"", 0, "", 0, "", Attributes())


def watch_tasks(bucket: Bucket, event: str, origin: EventOrigin, version: Version) -> dict[str, list[Task]]:
    """The task of an event ("ObjectCreated:Put") for each watcher that selects it, by queue."""
    event = _WATCHED_AS.get(event, event)
    watchers = [name for name, watch in watches_of(bucket, origin.now_ms).items() if watch.selects(event, version.key)]
    if not watchers:
        return {}
    record = notifications.event_record(bucket, event, origin._replace(with_metadata=True), "Config", version)
    key, attributes = version.key.decode("utf-8", "replace"), version.attributes
    body = WatchedEvent(record, bucket.bucket_id.hex(), key, version.owner, attributes.acl, dict(attributes.tags))
    # Events of the same millisecond are read in order of id.
    unique = sha256(f"{origin.request_id} {event} {bucket.name} ".encode() + version.version_id + version.key).digest()
    task_id = record["s3"]["object"]["sequencer"].encode() + unique[:16]
    task = Task(task_id, origin.now_ms, json.dumps(body).encode())
    return {watch_queue(watch_id): [task] for watch_id in watchers}
