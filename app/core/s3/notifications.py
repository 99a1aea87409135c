"""Event notifications: which events go to which targets, and the event messages.

Messages have S3's event structure 2.1. They are queued in the transaction of the change; services/events.py delivers
them.

https://docs.aws.amazon.com/AmazonS3/latest/userguide/notification-content-structure.html
"""

import json
from base64 import b64encode
from collections.abc import Collection, Sequence
from functools import lru_cache
from hashlib import sha256
from typing import Any, Final, NamedTuple
from urllib.parse import quote_plus

from app.core import limits
from app.core.errors import Corrupt, S3Error
from app.core.model import NULL_VERSION, Bucket, Task, Version, precise_iso_time
from app.core.s3.buckets import canonical_region
from app.core.s3.compatibility import Extensions
from app.core.s3.headers import visible_metadata
from app.core.s3.versions import version_text
from app.core.s3.xml import Field, Grammar, Record, XmlNode, text_leaf

# The notification configuration.

_FAMILIES: Final = {
    "ObjectCreated": ("Put", "Post", "Copy", "CompleteMultipartUpload"),
    "ObjectRemoved": ("Delete", "DeleteMarkerCreated"),
    "ObjectRestore": ("Post", "Completed", "Delete"),
    "Replication": (
        "OperationFailedReplication",
        "OperationMissedThreshold",
        "OperationReplicatedAfterThreshold",
        "OperationNotTracked",
    ),
    "LifecycleExpiration": ("Delete", "DeleteMarkerCreated"),
    "ObjectTagging": ("Put", "Delete"),
}
_SINGLE: Final = ("ReducedRedundancyLostObject", "LifecycleTransition", "IntelligentTiering", "ObjectAcl:Put")
EVENTS: Final = frozenset(
    [f"s3:{family}:*" for family in _FAMILIES]
    + [f"s3:{family}:{event}" for family, events in _FAMILIES.items() for event in events]
    + [f"s3:{event}" for event in _SINGLE]
)
ACCESS_EVENTS: Final = frozenset(f"s3:ObjectAccessed:{event}" for event in ("*", "Get", "Head"))
"""MinIO's extension, which `mc event add` selects by default."""
TARGET_ELEMENTS: Final = {
    "TopicConfiguration": "Topic",
    "QueueConfiguration": "Queue",
    "CloudFunctionConfiguration": "CloudFunction",
}
"""The element of a rule -> the element in it with the target's ARN."""
EVENT_BRIDGE: Final = "EventBridgeConfiguration"
EVENT_BRIDGE_SERVICE: Final = "events"
EVENT_BRIDGE_TARGET: Final = "EventBridge"
"""Stands for the ARN of EventBridge, which a configuration does not contain."""


class NotificationRule(NamedTuple):
    """A rule: the target `arn` receives `events` of keys with this prefix and suffix. `events`: names, possibly
    ending in a star."""

    rule_id: str
    arn: str
    events: frozenset[str]
    prefix: bytes = b""
    suffix: bytes = b""

    def matches(self, event: str, key: bytes) -> bool:
        """Whether the rule selects this event ("ObjectCreated:Put") of this key."""
        named = f"s3:{event}" in self.events or f"s3:{event.partition(':')[0]}:*" in self.events
        return named and key.startswith(self.prefix) and key.endswith(self.suffix)


def _event(found: str) -> str:
    found = found.strip()
    if found not in EVENTS and found not in ACCESS_EVENTS:
        fields = {"ArgumentName": "Event", "ArgumentValue": found[:100]}
        raise S3Error("InvalidArgument", "The event is not supported for notifications", fields=fields)
    return found


def _side(found: str) -> str:
    found = found.strip().lower()
    if found not in ("prefix", "suffix"):
        raise S3Error("InvalidArgument", "filter rule name must be either prefix or suffix")
    return found


def _check_sides(node: XmlNode) -> None:
    sides = [rule.text("Name") for rule in node.nodes("FilterRule")]
    if len(set(sides)) != len(sides):
        raise S3Error("InvalidArgument", "Cannot specify more than one prefix or suffix rule in a filter.")


_FILTER: Final = Record(
    Field(
        "S3Key",
        Record(
            Field(
                "FilterRule",
                Record(Field("Name", _side, least=1), Field("Value", text_leaf(0, limits.KEY_BYTES_MAX), least=1)),
                most=10,
            ),
            rule=_check_sides,
        ),
    )
)


def _rule(target: str) -> Record:
    return Record(
        Field("Id", text_leaf(0, 255)),
        Field(target, text_leaf(1, 1024), least=1),
        Field("Event", _event, least=1, most=len(EVENTS | ACCESS_EVENTS)),
        Field("Filter", _FILTER),
    )


def _check_overlaps(configuration: XmlNode) -> None:
    """As on S3, no event of a key may match two rules, and ids are unique."""
    rules = _parse_rules(configuration)
    if len({rule.rule_id for rule in rules if rule.rule_id}) != sum(bool(rule.rule_id) for rule in rules):
        raise S3Error("InvalidArgument", "Same ID used for multiple configurations.")
    for index, rule in enumerate(rules):
        if any(_overlap(rule, other) for other in rules[:index]):
            raise S3Error(
                "InvalidArgument",
                "Configuration is ambiguously defined. Cannot have overlapping suffixes in two rules if the prefixes "
                "are overlapping for the same event type.",
            )


def _overlap(rule: NotificationRule, other: NotificationRule) -> bool:
    prefixes = rule.prefix.startswith(other.prefix) or other.prefix.startswith(rule.prefix)
    suffixes = rule.suffix.endswith(other.suffix) or other.suffix.endswith(rule.suffix)
    return prefixes and suffixes and bool(_expand_events(rule.events) & _expand_events(other.events))


def _expand_events(events: Collection[str]) -> set[str]:
    """The events with every star replaced by the events that it matches."""
    stars = {event[:-1] for event in events if event.endswith("*")}
    return {
        event for event in EVENTS | ACCESS_EVENTS if event in events or any(event.startswith(star) for star in stars)
    }


NOTIFICATION_GRAMMAR: Final = Grammar(
    "NotificationConfiguration",
    Record(
        *(Field(kind, _rule(target), most=limits.NOTIFICATION_RULES_MAX) for kind, target in TARGET_ELEMENTS.items()),
        Field(EVENT_BRIDGE, Record()),
        rule=_check_overlaps,
    ),
    elements_max=10 * limits.XML_ELEMENTS_MAX,
)


def _parse_rules(configuration: XmlNode) -> list[NotificationRule]:
    found = []
    for kind, target in TARGET_ELEMENTS.items():
        for rule in configuration.nodes(kind):
            sides = {"prefix": "", "suffix": ""}
            chosen = rule.node("Filter")
            of_key = chosen.node("S3Key") if chosen is not None else None
            if of_key is not None:
                sides |= {each.text("Name"): each.text("Value") for each in of_key.nodes("FilterRule")}
            events = frozenset(rule.texts("Event"))
            prefix, suffix = sides["prefix"].encode(), sides["suffix"].encode()
            found.append(NotificationRule(rule.text("Id"), rule.text(target), events, prefix, suffix))
    return found


def notification_rules(configuration: XmlNode) -> list[NotificationRule]:
    """Every rule of a configuration. EventBridge receives all events."""
    found = _parse_rules(configuration)
    if EVENT_BRIDGE in configuration:
        found.append(NotificationRule(EVENT_BRIDGE_TARGET, EVENT_BRIDGE_TARGET, EVENTS))
    return found


def is_event_bridge(arn: str) -> bool:
    """Whether an ARN has the form arn:PARTITION:events:…"""
    return arn.split(":")[2:3] == [EVENT_BRIDGE_SERVICE]


def normalize_notifications(
    document: bytes, arns: Collection[str], extensions: Extensions = Extensions.OFF
) -> bytes | None:
    """The document to store, every rule with an id; None when it has no rule, which turns notifications off.

    `arns`: the configured targets. Raises S3Error, InvalidArgument for another target.
    """
    configuration = NOTIFICATION_GRAMMAR.parse(document)
    if not configuration.items:
        return None
    for event in sorted(event for rule in _parse_rules(configuration) for event in rule.events & ACCESS_EVENTS):
        extensions.require(f"The event {event}", "InvalidArgument", {"ArgumentName": "Event", "ArgumentValue": event})
    bridged = EVENT_BRIDGE in configuration and not any(is_event_bridge(arn) for arn in arns)
    unknown = [rule.arn for rule in _parse_rules(configuration) if rule.arn not in arns]
    if unknown or bridged:
        argument = {"ArgumentName": (unknown or [EVENT_BRIDGE_TARGET])[0], "ArgumentValue": "no such target"}
        message = "Unable to validate the following destination configurations"
        raise S3Error("InvalidArgument", message, fields=argument)
    items = [(name, _with_id(value, i)) for i, (name, value) in enumerate(configuration.items)]
    return NOTIFICATION_GRAMMAR.write(XmlNode(items))


def _with_id(rule: "XmlNode | str", index: int) -> "XmlNode | str":
    if isinstance(rule, str) or not rule.items or rule.get("Id"):
        return rule
    name = b64encode(sha256(f"{index} {rule!r}".encode()).digest()[:24]).decode()
    return XmlNode([("Id", name), *(item for item in rule.items if item[0] != "Id")])


NOTIFICATION_CONFIG: Final = "notification"
WATCH_CONFIG: Final = "watchers"
"""Kind of the configuration that a bucket has while clients watch it (minio_events.py)."""
_REMOVED: Final = ("ObjectRemoved:", "LifecycleExpiration:")
_WITHOUT_SIZE: Final = (*_REMOVED, "ObjectTagging:Delete")


class EventOrigin(NamedTuple):
    """The request that made a change. `principal`: the caller's principal id, "" for an anonymous one. `remote`: the
    client's address. `with_metadata`: records have the object's metadata, as MinIO's do."""

    now_ms: int
    request_id: str
    principal: str
    remote: str
    with_metadata: bool = False


_DENIED: Final = "zapfsDenied"  # inside the record, because 0.3.0 drops a task with an unknown field


class QueuedEvent(NamedTuple):
    """The body of a queued task: one event record for one target. `first_ms`: when it was queued."""

    arn: str
    first_ms: int
    attempts: int
    record: dict[str, Any]

    def encode(self) -> bytes:
        return json.dumps(self._asdict(), separators=(",", ":")).encode()

    @classmethod
    def decode(cls, body: bytes) -> "QueuedEvent":
        """Raises Corrupt."""
        try:
            return cls(**json.loads(body))
        except (ValueError, TypeError) as error:
            raise Corrupt("a queued event cannot be parsed") from error

    @property
    def bucket_and_owner(self) -> tuple[str, str]:
        """The name of the event's bucket, and the canonical id of its owner at that time."""
        bucket = self.record.get("s3", {}).get("bucket", {})
        return bucket.get("name", ""), bucket.get("ownerIdentity", {}).get("principalId", "")

    @property
    def was_denied(self) -> bool:
        """Whether a delivery was ever refused for lack of a permission."""
        return _DENIED in self.record

    def as_denied(self) -> "QueuedEvent":
        return self._replace(record={**self.record, _DENIED: True})

    def record_in(self, region: str) -> dict[str, Any]:
        """The record as it is sent. `region`: the server's, for buckets without one."""
        record = {name: value for name, value in self.record.items() if name != _DENIED}
        return {**record, "awsRegion": record["awsRegion"] or region}

    def message(self, region: str) -> bytes:
        """S3's event message."""
        return json.dumps({"Records": [self.record_in(region)]}).encode()


@lru_cache(limits.DOCUMENTS_PARSED_MAX)
def _stored_rules(document: bytes) -> tuple[NotificationRule, ...]:
    return tuple(notification_rules(NOTIFICATION_GRAMMAR.parse_stored(document)))


def notification_targets(bucket: Bucket) -> set[str]:
    """The ARNs in the bucket's rules. An unreadable configuration has none."""
    try:
        return {rule.arn for rule in _stored_rules(bucket.configs[NOTIFICATION_CONFIG])}
    except (KeyError, Corrupt):
        return set()


def matching_rules(bucket: Bucket, event: str, key: bytes) -> list[NotificationRule]:
    """The bucket's rules for this event ("ObjectCreated:Put") of this key. An unreadable configuration has none."""
    document = bucket.configs.get(NOTIFICATION_CONFIG)
    if document is None:
        return []
    try:
        return [rule for rule in _stored_rules(document) if rule.matches(event, key)]
    except Corrupt:
        return []


def has_matching_rule(bucket: Bucket, event: str) -> bool:
    """Whether any rule selects events of this family, for a change whose version is not known yet."""
    document = bucket.configs.get(NOTIFICATION_CONFIG)
    if document is None:
        return False
    try:
        family = f"s3:{event.partition(':')[0]}:"
        return any(
            name.startswith(family) or name == f"s3:{event}" for rule in _stored_rules(document) for name in rule.events
        )
    except Corrupt:
        return False


def notification_tasks(bucket: Bucket, event: str, origin: EventOrigin, version: Version) -> Sequence[Task]:
    """A task for each rule that selects the event of `version`."""
    made = []
    for rule in matching_rules(bucket, event, version.key):
        # The id contains the request's: a task replaces a waiting one of the same id.
        unique = (origin.request_id, event, rule.rule_id, str(version.seq), str(origin.now_ms))
        name = sha256("\n".join(unique).encode() + version.ref_id + version.version_id + version.key).digest()[:16]
        delivery = QueuedEvent(rule.arn, origin.now_ms, 0, event_record(bucket, event, origin, rule.rule_id, version))
        made.append(Task(name, origin.now_ms, delivery.encode()))
    return made


def event_record(bucket: Bucket, event: str, origin: EventOrigin, rule_id: str, version: Version) -> dict[str, Any]:
    """The record of an event of `version`, in S3's form."""
    return {
        "eventVersion": "2.1",
        "eventSource": "aws:s3",
        "awsRegion": canonical_region(bucket.region),  # "": the server's own, filled in on delivery
        "eventTime": precise_iso_time(origin.now_ms),
        "eventName": event,
        "userIdentity": {"principalId": origin.principal or "Anonymous"},
        "requestParameters": {"sourceIPAddress": origin.remote},
        "responseElements": {"x-amz-request-id": origin.request_id, "x-amz-id-2": origin.request_id},
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": rule_id,
            "bucket": {
                "name": bucket.name,
                "ownerIdentity": {"principalId": bucket.owner},
                "arn": f"arn:aws:s3:::{bucket.name}",
            },
            "object": _object(event, origin, version),
        },
    }


def _object(event: str, origin: EventOrigin, version: Version) -> dict[str, Any]:
    described: dict[str, Any] = {"key": quote_plus(version.key)}
    if not event.startswith(_WITHOUT_SIZE):
        described["size"] = version.size
        described["eTag"] = version.etag
        if origin.with_metadata and (metadata := visible_metadata(version.attributes)):
            described |= {"contentType": metadata.get("content-type", ""), "userMetadata": metadata}
    if version.version_id != NULL_VERSION:
        described["versionId"] = version_text(version)
    # For one key, later requests have a higher sequencer, and a removal a higher one than the commit it removes.
    last = 1 if event.startswith(_REMOVED) else 0
    described["sequencer"] = f"{max(origin.now_ms, version.modified_ms):012X}{version.seq:08X}{last}"
    return described
