"""Replication as pure rules: what is queued for which change, and what two stores make of each other's changes."""

import random
from dataclasses import replace

import pytest

from app.core.errors import Corrupt, S3Error
from app.core.model import Attributes, Bucket, Encryption, ObjectLock, Replication, Task, Version, Versioning
from app.core.s3.buckets import REPLICATION_GRAMMAR
from app.core.s3.replication import (
    ACTIVE_CONFIG,
    COMPLETED,
    PENDING,
    Destination,
    Errand,
    change_tasks,
    destination_of,
    known_id,
    merged,
    parse_replica_header,
    queue_name,
    replica_header,
    sent_to,
    settled,
    with_tasks,
)

ONE, TWO = Destination("", "one"), Destination("site-b", "two")
NOW_MS = 1_800_000_000_000


def rule(destination: Destination, priority: int, *more: str, chosen: str = "<Filter/>") -> str:
    ranked = f"<Priority>{priority}</Priority>" if chosen.startswith("<Filter") else ""
    target = f"<Destination><Bucket>{destination.arn}</Bucket></Destination>"
    return f"<Rule>{ranked}{chosen}<Status>Enabled</Status>{''.join(more)}{target}</Rule>"


def switched(name: str) -> str:
    return f"<{name}><Status>Enabled</Status></{name}>"


MARKERS = switched("DeleteMarkerReplication")
REPLICAS = f"<SourceSelectionCriteria>{switched('ReplicaModifications')}</SourceSelectionCriteria>"
KMS = f"<SourceSelectionCriteria>{switched('SseKmsEncryptedObjects')}</SourceSelectionCriteria>"
TAGGED = "<Filter><And><Prefix>a/</Prefix><Tag><Key>k</Key><Value>v</Value></Tag></And></Filter>"


def bucket(*rules: str, active: bool = True) -> Bucket:
    role = "<Role>arn:aws:iam::111111111111:role/r</Role>"
    text = f"<ReplicationConfiguration>{role}{''.join(rules)}</ReplicationConfiguration>"
    configs = {"replication": REPLICATION_GRAMMAR.canonical(text.encode())} | ({ACTIVE_CONFIG: b"1"} if active else {})
    return Bucket(b"b" * 16, "here", "o", 0, versioning=Versioning.ENABLED, configs=configs)


def version(key: bytes = b"a/k", *, marker: bool = False, **attributes: object) -> Version:
    made = Attributes(**attributes)  # type: ignore[arg-type]
    return Version(b"b" * 16, key, b"v" * 16, 7, b"r" * 16, 3, "e", NOW_MS, "o", made, delete_marker=marker)


def goes_to(source: Bucket, event: str, made: Version) -> set[Destination]:
    tasks = change_tasks(source, event, NOW_MS, "request")
    queues = {} if tasks is None else tasks(made)
    return {destination for destination in (ONE, TWO) if queue_name(source.bucket_id, destination) in queues}


PUT, HIDE, REMOVE, TAG = (
    "ObjectCreated:Put",
    "ObjectRemoved:DeleteMarkerCreated",
    "ObjectRemoved:Delete",
    "ObjectTagging:Put",
)
BY_KMS = Encryption("aws:kms", b"")


@pytest.mark.parametrize(
    ("rules", "event", "made", "wanted"),
    [
        ([rule(ONE, 1), rule(TWO, 2)], PUT, version(), {ONE, TWO}),
        ([rule(ONE, 1, chosen=TAGGED)], PUT, version(), set()),
        ([rule(ONE, 1, chosen=TAGGED)], PUT, version(tags={"k": "v", "more": ""}), {ONE}),
        ([rule(ONE, 1, chosen="<Prefix>b/</Prefix>")], PUT, version(), set()),
        ([rule(ONE, 1)], HIDE, version(marker=True), set()),
        ([rule(ONE, 1, MARKERS)], HIDE, version(marker=True), {ONE}),
        ([rule(ONE, 1, chosen="<Prefix/>")], HIDE, version(marker=True), {ONE}),
        ([rule(ONE, 1, MARKERS), rule(ONE, 2)], HIDE, version(marker=True), set()),
        ([rule(ONE, 1, MARKERS)], HIDE, version(), set()),
        ([rule(ONE, 1, MARKERS)], REMOVE, version(marker=True), set()),
        ([rule(ONE, 1)], PUT, version(encryption=BY_KMS), set()),
        ([rule(ONE, 1, KMS)], PUT, version(encryption=BY_KMS), {ONE}),
        ([rule(ONE, 1, KMS)], PUT, version(encryption=Encryption("SSE-C", b"")), set()),
        ([rule(ONE, 1)], PUT, version(replication=Replication(replica=True)), set()),
        ([rule(Destination("", "here"), 1)], PUT, version(), set()),
        # A change goes where the version went, whatever its tags are now.
        ([rule(ONE, 1, chosen=TAGGED), rule(TWO, 2)], TAG, version(), set()),
        ([rule(ONE, 1, chosen=TAGGED)], TAG, version(replication=Replication(sent=((ONE.token, "C="),))), {ONE}),
        ([rule(ONE, 1)], TAG, version(replication=Replication(replica=True)), set()),
        ([rule(ONE, 1, REPLICAS)], TAG, version(replication=Replication(replica=True)), {ONE}),
    ],
)
def test_a_change_is_queued_for_the_destinations_of_its_rules(
    rules: list[str], event: str, made: Version, wanted: set[Destination]
) -> None:
    assert goes_to(bucket(*rules), event, made) == wanted


def test_a_configuration_of_an_earlier_release_does_nothing() -> None:
    assert change_tasks(bucket(rule(ONE, 1), active=False), PUT, NOW_MS, "request") is None


def test_a_version_is_pending_until_each_destination_has_it() -> None:
    source = bucket(rule(ONE, 1), rule(TWO, 2))
    tasks = change_tasks(source, PUT, NOW_MS, "request")
    assert tasks is not None
    made = with_tasks(version(), tasks(version()))
    state = made.attributes.replication
    assert state.status == "PENDING"
    state = sent_to(state, ONE, COMPLETED + "=")
    assert state.status == "PENDING"
    state = sent_to(state, TWO, COMPLETED + "their-id")
    assert state.status == "COMPLETED"
    # A change of its tags makes it pending again, and keeps its id there.
    before = replace(made.attributes, replication=state)
    changed = made._replace(attributes=replace(before, tags={"a": "b"}))
    tagged = change_tasks(source, TAG, NOW_MS + 5, "other request")
    assert tagged is not None
    again = with_tasks(changed, tagged(changed), before).attributes.replication
    assert [(outcome[0], known_id(outcome)) for _, outcome in again.sent] == [(PENDING, "="), (PENDING, "their-id")]
    assert again.changed_ms == (NOW_MS + 5, 0, 0, 0)


def test_only_a_change_made_here_keeps_a_version_pending_that_was_sent_before_it() -> None:
    def pending(why: str) -> Replication:
        tasks = change_tasks(bucket(rule(ONE, 1)), PUT, NOW_MS, why)
        assert tasks is not None
        return with_tasks(version(), tasks(version())).attributes.replication

    sent = pending("put")
    heard = sent._replace(changed_ms=(NOW_MS + 9, 0, 0, 0))  # of a change at the other site
    assert settled(sent, heard, ONE, COMPLETED + "=").status == "COMPLETED"
    again = settled(sent, pending("tags"), ONE, COMPLETED + "=")
    assert (again.status, known_id(again.sent[0][1])) == ("PENDING", "=")
    assert settled(again, again, ONE, COMPLETED + "=").status == "COMPLETED"


def test_changes_of_one_version_are_one_task_with_another_body() -> None:
    source = bucket(rule(ONE, 1))
    made = []
    for request in ("first", "second"):
        tasks = change_tasks(source, PUT, NOW_MS, request)
        assert tasks is not None
        ((task,),) = tasks(version()).values()
        made.append(task)
    assert made[0].task_id == made[1].task_id
    assert made[0].body != made[1].body
    assert Errand.of(made[0]).key == b"a/k"
    with pytest.raises(Corrupt):
        Errand.of(Task(b"t", 0, b"short"))


def test_two_stores_converge_for_any_order_of_changes() -> None:
    dice = random.Random(1)

    def changed() -> Attributes:
        lock = ObjectLock(dice.choice(["", "GOVERNANCE", "COMPLIANCE"]), dice.randrange(9), dice.random() < 0.5)
        times = tuple(dice.randrange(5) for _ in range(4))
        tags, acl = {"n": str(dice.randrange(3))}, dice.choice(["", "r@all"])
        return Attributes(tags=tags, acl=acl, lock=lock, replication=Replication(changed_ms=times))  # type: ignore[arg-type]

    for _ in range(500):
        ours, theirs = changed(), changed()
        both = merged(ours, theirs)
        assert both == merged(theirs, ours)
        assert merged(both, theirs) == merged(both, ours) == both


def test_a_retention_in_compliance_mode_is_not_shortened_by_a_later_change() -> None:
    def retained(mode: str, until_ms: int, at_ms: int) -> Attributes:
        return Attributes(lock=ObjectLock(mode, until_ms), replication=Replication(changed_ms=(0, 0, at_ms, 0)))

    strict = retained("COMPLIANCE", 100, 1)
    assert merged(strict, retained("COMPLIANCE", 50, 2)).lock == ObjectLock("COMPLIANCE", 100)
    assert merged(strict, retained("GOVERNANCE", 500, 2)).lock == ObjectLock("COMPLIANCE", 100)
    assert merged(strict, retained("COMPLIANCE", 200, 2)).lock == ObjectLock("COMPLIANCE", 200)
    assert merged(strict, retained("GOVERNANCE", 500, 101)).lock == ObjectLock("GOVERNANCE", 500)


def test_replica_header_carries_attributes_that_standard_headers_lack() -> None:
    lock = ObjectLock("GOVERNANCE", NOW_MS, True)
    sent = version(lock=lock, acl="r@all", metadata={"plain": "a", "odd": "\xc3\xbc"}, headers={"expires": "0"})
    facts = parse_replica_header(replica_header(sent, gives_owner=False))
    assert facts.origin[:5] == (b"v" * 16, 7, NOW_MS, "e", "o")
    assert (facts.attributes.lock, facts.attributes.acl) == (lock, "r@all")
    assert (facts.attributes.metadata, facts.attributes.headers) == ({"odd": "\xc3\xbc"}, {"expires": "0"})
    assert parse_replica_header(replica_header(sent, gives_owner=True)).origin.owner == ""


@pytest.mark.parametrize("text", ["", "{}", "e30=", "W10=", "eyJpZCI6ICIwMCIsICJzZXEiOiAxLCAibXMiOiAxfQ==", "ü"])
def test_a_broken_header_is_refused(text: str) -> None:
    with pytest.raises(S3Error) as refused:
        parse_replica_header(text)
    assert refused.value.code == "InvalidArgument"


def test_destinations_are_named_by_arn() -> None:
    for found in (ONE, TWO):
        assert destination_of(found.arn) == found
