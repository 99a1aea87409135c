"""Replication: which versions go to which buckets, the tasks that are queued for that, and how two stores agree.

A bucket replicates when it has ACTIVE_CONFIG beside the document that the client put. Versions keep their ids, numbers
and times between two ZapFS; of two changes of a version's tags, ACL, retention or legal hold the newer one wins at
both.

https://docs.aws.amazon.com/AmazonS3/latest/userguide/replication.html
"""

import json
import re
import struct
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from app.core import limits
from app.core.errors import Corrupt, S3Error
from app.core.model import (
    NO_LOCK,
    Attributes,
    Bucket,
    BucketId,
    Checksum,
    ObjectLock,
    Replication,
    Task,
    Version,
    VersionOrigin,
    VersionRef,
    iso_time,
)
from app.core.s3.buckets import DESTINATION_ARN, REPLICATION, REPLICATION_GRAMMAR
from app.core.s3.encryption import KMS_SCHEMES, SSE_C
from app.core.s3.object_lock import COMPLIANCE
from app.core.s3.xml import XmlNode

ACTIVE_CONFIG: Final = "replicates"
"""Kind of the configuration that makes a bucket replicate. Documents that earlier releases stored do without, and have
no effect. Its value has the owners of local destinations: services/replication/owners.py."""

LOCAL_ONLY: Final = Replication(sent=(("local", ""),))
"""The state of a delete marker that a lifecycle rule added while the bucket replicated. No rule copies it."""

# Rules.


class Destination(NamedTuple):
    """A bucket to replicate to, at a remote; "" is this store."""

    remote: str
    bucket: str

    @property
    def token(self) -> str:
        """Its name in queues and versions."""
        return blake2b(f"{self.remote}/{self.bucket}".encode(), digest_size=8).hexdigest()

    @property
    def arn(self) -> str:
        """Its name in configurations."""
        return f"arn:aws:s3:{self.remote}::{self.bucket}"


class ReplicationRule(NamedTuple):
    """An enabled rule. `markers`, `existing`, `replica_changes`, `kms`: it also copies delete markers, versions older
    than the rule, changes of replicas, and what is encrypted with KMS keys, under `kms_key` there. `storage_class`: ""
    is the source's. `gives_owner`: the owner of the destination bucket owns the replicas. `account`: the id of
    that owner, if the rule names it."""

    destination: Destination
    priority: int = 0
    prefix: bytes = b""
    tags: Mapping[str, str] = {}
    markers: bool = False
    existing: bool = False
    replica_changes: bool = False
    kms: bool = False
    kms_key: str = ""
    storage_class: str = ""
    gives_owner: bool = False
    account: str = ""

    def selects(self, version: Version) -> bool:
        """Whether key and tags match. Delete markers have no tags."""
        return version.key.startswith(self.prefix) and self.tags.items() <= version.attributes.tags.items()

    def copies(self, version: Version) -> bool:
        """Whether the rule copies versions like this one that it selects. The server cannot read SSE-C data."""
        if version.delete_marker:
            return self.markers
        encryption = version.attributes.encryption
        scheme = "" if encryption is None else encryption.scheme
        return scheme != SSE_C and (self.kms or scheme not in KMS_SCHEMES)


def destination_of(arn: str) -> Destination:
    """The destination that the ARN in a rule names."""
    match = re.fullmatch(DESTINATION_ARN, arn)
    return Destination(match[1], match[2]) if match else Destination("", "")


def _is_on(node: XmlNode | None, *names: str) -> bool:
    for name in names:
        node = None if node is None else node.node(name)
    return node is not None and node.text("Status") == "Enabled"


def _rule(node: XmlNode) -> ReplicationRule:
    target = node.node("Destination") or XmlNode(())
    chosen = node.node("Filter")
    several = chosen if chosen is None else chosen.node("And") or chosen
    encryption = target.node("EncryptionConfiguration")
    criteria = "SourceSelectionCriteria"
    return ReplicationRule(
        destination=destination_of(target.text("Bucket")),
        priority=node.number("Priority") or 0,
        prefix=(node if several is None else several).text("Prefix").encode(),
        tags={} if several is None else {tag.text("Key"): tag.text("Value") for tag in several.nodes("Tag")},
        # Without a Filter the rule is of the first version of S3's schema, which copies them by default.
        markers=_is_on(node, "DeleteMarkerReplication") or (chosen is None and "DeleteMarkerReplication" not in node),
        existing=_is_on(node, "ExistingObjectReplication"),
        replica_changes=_is_on(node, criteria, "ReplicaModifications"),
        kms=_is_on(node, criteria, "SseKmsEncryptedObjects"),
        kms_key="" if encryption is None else encryption.text("ReplicaKmsKeyID"),
        storage_class=target.text("StorageClass"),
        gives_owner="AccessControlTranslation" in target,
        account=target.text("Account"),
    )


def rules_of(configuration: XmlNode) -> tuple[ReplicationRule, ...]:
    """The enabled rules, those of the highest priority last."""
    enabled = [_rule(node) for node in configuration.nodes("Rule") if node.text("Status") == "Enabled"]
    return tuple(sorted(enabled, key=lambda rule: rule.priority))


@lru_cache(limits.DOCUMENTS_PARSED_MAX)
def _stored_rules(document: bytes) -> tuple[ReplicationRule, ...]:
    try:
        return rules_of(REPLICATION_GRAMMAR.parse_stored(document))
    except Corrupt:
        return ()


def active_rules(bucket: Bucket) -> tuple[ReplicationRule, ...]:
    """The rules by which a bucket replicates now."""
    document = bucket.configs.get(REPLICATION.name)
    return _stored_rules(document) if document is not None and ACTIVE_CONFIG in bucket.configs else ()


def deciding_rules(bucket: Bucket, version: Version, *, replicas: bool = False) -> list[ReplicationRule]:
    """The rules that copy a version: for each destination, the one of the highest priority that selects it decides.
    A version that came from another bucket is not copied again; with `replicas` it is, to bring a lost bucket back."""
    state = version.attributes.replication
    if (state.replica and not replicas) or state == LOCAL_ONLY:
        return []
    found: dict[Destination, ReplicationRule] = {}
    for rule in active_rules(bucket):
        if rule.selects(version) and rule.destination != ("", bucket.name):
            found[rule.destination] = rule
    return [rule for rule in found.values() if rule.copies(version)]


# Tasks: one for each version and destination. A version is replicated in the state that it has when it is sent.

QUEUE_PREFIX: Final = "replicate "
_BODY: Final = struct.Struct(">Q16sQ8s?")


def queue_name(bucket_id: BucketId, destination: Destination) -> str:
    """The queue of what a bucket has for a destination."""
    return f"{QUEUE_PREFIX}{bucket_id.hex()} {destination.token}"


class Errand(NamedTuple):
    """The body of a task: the version to bring over, and when it was changed. `nonce` differs with each change.
    `whole`: its bytes too, if the destination has lost them."""

    key: bytes
    place: VersionRef
    at_ms: int
    nonce: bytes
    whole: bool = False

    def task(self) -> Task:
        """Tasks of one version have the same id, unless only one is `whole`: a change must not replace a resync. Those
        of one key and time are in the order of its versions."""
        body = _BODY.pack(self.place.seq, self.place.version_id, self.at_ms, self.nonce, self.whole) + self.key
        task_id = blake2b(self.key, digest_size=16).digest() + self.place.seq.to_bytes(8, "big")
        return Task(task_id + (b"w" if self.whole else b""), self.at_ms, body)

    @classmethod
    def of(cls, task: Task) -> "Errand":
        """Raises Corrupt."""
        try:
            seq, version_id, at_ms, nonce, whole = _BODY.unpack_from(task.body)
        except struct.error as error:
            raise Corrupt("a replication task cannot be parsed") from error
        return cls(task.body[_BODY.size :], VersionRef(seq, version_id), at_ms, nonce, whole)


Tasks = Mapping[str, Sequence[Task]]


def tasks_for(
    bucket: Bucket, version: Version, destinations: Iterable[Destination], at_ms: int, why: str, *, whole: bool = False
) -> Tasks:
    """A task for each destination, by queue. `why`: differs with each change, such as a request id."""
    nonce = blake2b(why.encode(), digest_size=8).digest()
    task = Errand(version.key, VersionRef(version.seq, version.version_id), at_ms, nonce, whole).task()
    return {queue_name(bucket.bucket_id, destination): [task] for destination in destinations}


def change_tasks(bucket: Bucket, event: str, at_ms: int, why: str) -> Callable[[Version], Tasks] | None:
    """The tasks that follow from `event`, such as "ObjectCreated:Put", as a function of the changed version; None when
    there can be none. The removal of a version is not copied, as on AWS."""
    rules = active_rules(bucket)
    if not rules or event == "ObjectRemoved:Delete":
        return None
    if event.startswith("ObjectCreated:"):
        return new_version_tasks(bucket, at_ms, why)
    if event.endswith(":DeleteMarkerCreated"):  # without versioning the function gets the removed version instead
        queue = new_version_tasks(bucket, at_ms, why)
        return lambda made: queue(made) if queue is not None and made.delete_marker else {}
    return lambda changed: tasks_for(bucket, changed, _knowing(rules, changed), at_ms, why)


def new_version_tasks(bucket: Bucket, at_ms: int, why: str) -> Callable[[Version], Tasks] | None:
    """As `change_tasks`, for a new version or delete marker."""
    if not active_rules(bucket):
        return None
    return lambda made: tasks_for(bucket, made, [rule.destination for rule in deciding_rules(bucket, made)], at_ms, why)


def _knowing(rules: Iterable[ReplicationRule], version: Version) -> set[Destination]:
    """Where a change of a version's tags, ACL or lock goes: where the version went, or came from."""
    state = version.attributes.replication
    if state.replica:
        return {rule.destination for rule in rules if rule.replica_changes and version.key.startswith(rule.prefix)}
    sent = dict(state.sent)
    return {rule.destination for rule in rules if rule.destination.token in sent}


DIVERGED_PREFIX: Final = "diverged "
DIVERGED_KEYS_MAX: Final = 256  # the id of an entry is one byte


def diverged_queue(bucket_id: BucketId, destination: Destination) -> str:
    """A sample of the keys whose current version changed without the destination following. Nothing works on it."""
    return f"{DIVERGED_PREFIX}{bucket_id.hex()} {destination.token}"


def divergence_tasks(bucket: Bucket, removed: Version, newest: Sequence[Version]) -> Tasks:
    """The records of a permanent deletion, which is not replicated. `newest`: the key's two newest versions before."""
    if not newest or newest[0].seq != removed.seq or all(version.delete_marker for version in newest):
        return {}
    state = removed.attributes.replication
    destinations = {
        rule.destination
        for rule in active_rules(bucket)
        if (state.replica and rule.selects(removed))
        or (outcome := outcome_at(removed, rule.destination)).startswith(COMPLETED)
        or known_id(outcome)
    }
    task = Task(blake2b(removed.key, digest_size=1).digest(), 0, removed.key)
    return {diverged_queue(bucket.bucket_id, destination): [task] for destination in destinations}


# How far a version is on its way.

PENDING: Final = "P"
COMPLETED: Final = "C"
FAILED: Final = "F"
SAME_ID: Final = "="
"""Stands for the id of a version that has the same one at the destination."""


def outcome_at(version: Version, destination: Destination) -> str:
    """The version's entry in `Replication.sent`, "" for none."""
    return dict(version.attributes.replication.sent).get(destination.token, "")


def is_unreplicated(bucket: Bucket, version: Version) -> bool:
    """Whether the version is PENDING or FAILED for a destination to which a rule copies it."""
    rules = deciding_rules(bucket, version)
    return any(outcome_at(version, rule.destination).startswith((PENDING, FAILED)) for rule in rules)


def with_tasks(version: Version, tasks: Tasks, before: Attributes | None = None) -> Version:
    """The version as it is stored when these tasks are queued with it: pending. `before`: what a change of its
    attributes began with; what is different now was changed at the time of the tasks."""
    queued = {queue[-16:]: found[0] for queue, found in tasks.items() if queue.startswith(QUEUE_PREFIX) and found}
    if not queued:
        return version
    state, now = version.attributes.replication, version.attributes
    if before is not None:
        pairs = zip(_changeable(before), _changeable(now), state.changed_ms, strict=True)
        at_ms = max(task.due_ms for task in queued.values())
        changed = [earlier if old == new else max(at_ms, earlier + 1) for old, new, earlier in pairs]
        state = state._replace(changed_ms=(changed[0], changed[1], changed[2], changed[3]))
    if not state.replica:
        sent = dict(state.sent)
        marks = {
            queue[-16:]: blake2b(found[0].body, digest_size=4).hexdigest() for queue, found in tasks.items() if found
        }
        pending = {name: f"{PENDING}{known_id(sent.get(name, ''))} {marks[name]}" for name in queued}
        state = state._replace(sent=tuple((sent | pending).items()))
    return version._replace(attributes=replace(now, replication=state))


def known_id(outcome: str) -> str:
    """The version's id at the destination, "" if it is not there. What is pending has a mark of its task behind it."""
    return outcome[1:].partition(" ")[0]


def settled(sent: Replication, now: Replication, destination: Destination, outcome: str) -> Replication:
    """The state after a version was sent as it was in the state `sent`. It is still pending if another task was queued
    for it since."""
    before, after = (dict(state.sent).get(destination.token, "") for state in (sent, now))
    if before != after:
        outcome = f"{PENDING}{known_id(outcome)} {after.partition(' ')[2]}"
    return sent_to(now, destination, outcome)


def sent_to(state: Replication, destination: Destination, outcome: str) -> Replication:
    """Return the replication state with a new outcome for one destination.

    `outcome`: PENDING, COMPLETED or FAILED, followed by the version's id at a destination that gave it another.
    """
    return state._replace(sent=tuple((dict(state.sent) | {destination.token: outcome}).items()))


def sent_without(state: Replication, destination: Destination) -> Replication:
    """The state once no rule sends the version there any more."""
    return state._replace(sent=tuple(pair for pair in state.sent if pair[0] != destination.token))


# Changes at two stores.


def merged(mine: Attributes, theirs: Attributes) -> Attributes:
    """A version's attributes after changes at two stores: of its tags, ACL, retention and legal hold, each as it was
    changed last. The result is the same at both, whichever receives the other's change first."""
    mine_ms, theirs_ms = mine.replication.changed_ms, theirs.replication.changed_ms
    tags = max((mine_ms[0], sorted(mine.tags.items())), (theirs_ms[0], sorted(theirs.tags.items())))
    acl = max((mine_ms[1], mine.acl), (theirs_ms[1], theirs.acl))
    held = max((mine_ms[3], *mine.lock[2:]), (theirs_ms[3], *theirs.lock[2:]))
    retained = _merged_retention((mine_ms[2], *mine.lock[:2]), (theirs_ms[2], *theirs.lock[:2]))
    return replace(
        mine,
        tags=dict(tags[1]),
        acl=acl[1],
        lock=ObjectLock(retained[1], retained[2], bool(held[1]), bool(held[2])),
        replication=mine.replication._replace(changed_ms=(tags[0], acl[0], retained[0], held[0])),
    )


def _merged_retention(one: tuple[int, str, int], other: tuple[int, str, int]) -> tuple[int, str, int]:
    """The newer retention; but one in compliance mode that was in force then is never shortened. Each is (when it was
    set, mode, until)."""
    older, newer = sorted((one, other))
    if older[1] == COMPLIANCE and older[2] > newer[0] and (newer[1] != COMPLIANCE or newer[2] < older[2]):
        return newer[0], older[1], older[2]
    return newer


def _changeable(attributes: Attributes) -> tuple[object, object, object, object]:
    lock = attributes.lock
    return dict(attributes.tags), attributes.acl, lock[:2], lock[2:]


# The attributes of a version that one ZapFS server sends to another in a header. It is signed like all that begin with
# x-amz.

REPLICA_HEADER: Final = "x-amz-zapfs-replica"
REPLICAS_HEADER: Final = "x-amz-zapfs-replicas"
"""In responses to GetBucketVersioning: this server keeps versions as REPLICA_HEADER describes them."""
_SEQ_END: Final = 2**55


class ReplicaFacts(NamedTuple):
    """A version of another store: what no other header says of it. `attributes`: ACL, lock, times of changes, and
    headers and metadata that are no ASCII text."""

    origin: VersionOrigin
    attributes: Attributes

    @property
    def place(self) -> VersionRef:
        """Where it is among the versions of its key."""
        return VersionRef(self.origin.seq, self.origin.version_id)


def replica_header(version: Version, *, gives_owner: bool) -> str:
    """The header for a version. `gives_owner`: the receiver's bucket owner becomes its owner."""
    attributes, checksum = version.attributes, version.checksum
    facts: dict[str, Any] = {
        "id": version.version_id.hex(),
        "seq": version.seq,
        "ms": version.modified_ms,
        "etag": version.etag,
        "owner": "" if gives_owner else version.owner,
        "acl": "" if gives_owner else attributes.acl,
        "lock": attributes.lock,
        "changed": attributes.replication.changed_ms,
        "checksum": None if checksum is None else [checksum.algorithm, checksum.value, checksum.kind],
        "headers": {name: value for name, value in attributes.headers.items() if not is_plain(name, value)},
        "metadata": {name: value for name, value in attributes.metadata.items() if not is_plain(name, value)},
    }
    text = json.dumps({name: value for name, value in facts.items() if value}, separators=(",", ":"))
    return urlsafe_b64encode(text.encode()).decode()


def is_plain(name: str, value: str) -> bool:
    """Whether a header arrives unchanged through any S3 client."""
    return name != "expires" and value.isascii() and value.isprintable() and value == value.strip()


def parse_replica_header(text: str) -> ReplicaFacts:
    """Raises InvalidArgument."""
    try:
        facts: dict[str, Any] = json.loads(urlsafe_b64decode(text))
        checksum = facts.get("checksum")
        origin = VersionOrigin(
            bytes.fromhex(facts["id"]),
            int(facts["seq"]),
            int(facts["ms"]),
            str(facts.get("etag", "")),
            str(facts.get("owner", "")),
            None if checksum is None else Checksum(*map(str, checksum)),
        )
        mode, until_ms, legal_hold, hold_off = facts.get("lock", NO_LOCK)
        tags_ms, acl_ms, retention_ms, hold_ms = map(int, facts.get("changed", (0, 0, 0, 0)))
        attributes = Attributes(
            headers={str(name): str(value) for name, value in facts.get("headers", {}).items()},
            metadata={str(name): str(value) for name, value in facts.get("metadata", {}).items()},
            acl=str(facts.get("acl", "")),
            lock=ObjectLock(str(mode), int(until_ms), bool(legal_hold), bool(hold_off)),
            replication=Replication(True, (), (tags_ms, acl_ms, retention_ms, hold_ms)),
        )
        iso_time(attributes.lock.until_ms)  # policies get it as a date
    except (ValueError, TypeError, KeyError, AttributeError, OverflowError, OSError) as error:
        raise _invalid_header() from error
    if len(origin.version_id) != 16 or not 0 < origin.seq < _SEQ_END or not 0 < origin.modified_ms < _SEQ_END:
        raise _invalid_header()
    return ReplicaFacts(origin, attributes)


def _invalid_header() -> S3Error:
    return S3Error("InvalidArgument", fields={"ArgumentName": REPLICA_HEADER, "ArgumentValue": ""})
