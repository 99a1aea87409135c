"""The sweep over a real metadata store, with the clock set by hand."""

import itertools
import json
from base64 import b64encode
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import gevent
import pytest

from app.adapters.metadata.store import SqliteStore
from app.core import limits
from app.core.errors import Corrupt, S3Error
from app.core.garbage_collection import PAUSE_NOTE, Pause
from app.core.model import (
    NO_LOCK,
    Attributes,
    Bucket,
    BucketId,
    Content,
    ObjectLock,
    Part,
    Upload,
    Version,
    Versioning,
    make_id,
)
from app.core.s3.compatibility import Extensions
from app.core.s3.lifecycle import DAY_MS, DueAction, LifecycleClock, normalize_lifecycle
from app.core.s3.versions import version_ref_of
from app.ports.metadata import EVENT_QUEUE, Append, Commit
from app.services.background.lifecycle import (
    LifecycleActions,
    LifecycleSettings,
    LifecycleStatus,
    LifecycleSweeper,
    StorageClassTransitions,
)
from app.services.background.lifecycle_preview import LifecyclePreviewer
from app.services.background.rewriting import RewriteUnfinished
from app.services.context import ClockAndIds
from app.services.events import system_event_tasks
from migrations.run import migrate_sqlite

DAY = 1_000
ARN = "arn:zapfs:sqs:us-east-1:1:hook"
EXPIRE = "<Expiration><Days>1</Days></Expiration>"
NONCURRENT = "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>"
GLACIER = "<Transition><Days>1</Days><StorageClass>GLACIER</StorageClass></Transition>"


class Rig:
    """One bucket, its sweep, and a day of one second."""

    def __init__(self, directory: Path) -> None:
        migrate_sqlite(directory / "zapfs.db")
        self.store = SqliteStore(directory / "zapfs.db")
        self.now_ms = 1_800_000_000_000
        numbers = itertools.count(1)
        self.sources = ClockAndIds(lambda: self.now_ms, lambda: make_id(self.now_ms, next(numbers).to_bytes(10, "big")))
        self.bucket_id = self.sources.new_id()
        self.store.bucket_create(Bucket(self.bucket_id, "bucket", "o" * 64, self.now_ms))
        self.jump_ms = 0
        self.failures: list[str] = []
        self.lifecycle = self.sweeper("one")

    def sweeper(self, holder: str, day_ms: int = DAY, rewrite: Any = None) -> LifecycleSweeper:
        transitions = StorageClassTransitions(self.store, {"STANDARD": "local", "GLACIER": "local"}, rewrite)
        expiring = LifecycleActions(self.store, self.sources, transitions, system_event_tasks)
        settings = LifecycleSettings(
            holder, LifecycleClock(day_ms), 0, lambda rows: None, lambda: self.jump_ms, self.failures.append
        )
        return LifecycleSweeper(self.store, self.sources, expiring, settings)

    @property
    def bucket(self) -> Bucket:
        return self.store.bucket_get("bucket")

    def amend(self, versioning: Versioning = Versioning.OFF, **configs: bytes) -> None:
        def change(bucket: Bucket) -> Bucket:
            return Bucket(
                bucket.bucket_id,
                bucket.name,
                bucket.owner,
                bucket.created_ms,
                "",
                versioning,
                False,
                {**bucket.configs, **configs},
            )

        self.store.bucket_amend(self.bucket_id, change)

    def rules(self, *actions: str, versioning: Versioning = Versioning.OFF, prefix: str = "") -> None:
        inner = "".join(
            f"<Rule><ID>r{i}</ID><Prefix>{prefix}</Prefix><Status>Enabled</Status>{action}</Rule>"
            for i, action in enumerate(actions)
        )
        text = f"<LifecycleConfiguration>{inner}</LifecycleConfiguration>".encode()
        self.amend(versioning, lifecycle=normalize_lifecycle(text, lambda name: True, Extensions.ON))

    def put(self, key: bytes, lock: ObjectLock = NO_LOCK) -> Version:
        content = Content(self.sources.new_id(), 3, b"abc")
        version = Version(
            self.bucket_id,
            key,
            self.sources.new_id(),
            0,
            content.ref_id,
            3,
            "e" * 32,
            self.now_ms,
            "o" * 64,
            Attributes(lock=lock),
        )
        return self.store.commit(Commit(version, content))

    def delete(self, key: bytes) -> None:
        marker = Version(
            self.bucket_id,
            key,
            self.sources.new_id(),
            0,
            self.sources.new_id(),
            0,
            "",
            self.now_ms,
            "o",
            delete_marker=True,
        )
        self.store.delete_current(self.bucket_id, key, marker)

    def left(self) -> list[tuple[bytes, bool]]:
        found = self.store.versions_scan(self.bucket_id, b"", None, None, 10_000)
        return [(version.key, version.delete_marker) for version in found]

    def later(self, days: float) -> None:
        self.now_ms += int(days * DAY)


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[Rig]:
    rig = Rig(tmp_path)
    yield rig
    rig.store.close()


def test_day_old_objects_expire_and_others_stay(rig: Rig) -> None:
    rig.rules(EXPIRE, prefix="old/")
    rig.put(b"old/a")
    rig.put(b"keep/a")
    rig.later(0.5)
    rig.lifecycle.run()
    assert len(rig.left()) == 2
    rig.later(0.6)
    rig.lifecycle.run()
    assert rig.left() == [(b"keep/a", False)]


@pytest.mark.parametrize("lifecycle", [False, True])
def test_pause_stops_rules_only_when_it_names_them(rig: Rig, lifecycle: bool) -> None:
    rig.rules(EXPIRE)
    rig.put(b"a")
    rig.later(2)
    rig.store.note_put(PAUSE_NOTE, Pause("test", 0, lifecycle).encode())
    rig.lifecycle.run()
    assert len(rig.left()) == lifecycle


def test_clock_that_jumps_within_a_run_expires_nothing(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    rig.rules(EXPIRE)
    rig.put(b"a")
    lease_take = rig.store.lease_take

    def jump_at_the_lease(name: str, holder: str, now_ms: int, ttl_ms: int) -> bool:
        rig.later(730)
        rig.jump_ms = 730 * DAY
        return lease_take(name, holder, now_ms, ttl_ms)

    monkeypatch.setattr(rig.store, "lease_take", jump_at_the_lease)
    rig.lifecycle.run()
    assert len(rig.left()) == 1
    monkeypatch.undo()
    rig.jump_ms = 0
    rig.lifecycle.run()
    assert rig.left() == []


def test_expiring_the_current_version_of_a_stack_puts_a_marker_on_top(rig: Rig) -> None:
    rig.rules(EXPIRE, versioning=Versioning.ENABLED)
    rig.put(b"a")
    rig.later(1)
    rig.lifecycle.run()
    rig.lifecycle.run()
    assert rig.left() == [(b"a", True), (b"a", False)]


def test_noncurrent_versions_expire_by_age_of_successor(rig: Rig) -> None:
    rig.rules(NONCURRENT, versioning=Versioning.ENABLED)
    for _ in range(3):
        rig.put(b"a")
        rig.later(0.4)
    rig.later(0.3)
    rig.lifecycle.run()
    assert len(rig.left()) == 2
    rig.later(0.3)
    rig.lifecycle.run()
    assert rig.left() == [(b"a", False)]


def test_the_newest_noncurrent_versions_are_kept_as_asked(rig: Rig) -> None:
    kept = NONCURRENT.replace(
        "</NoncurrentDays>", "</NoncurrentDays><NewerNoncurrentVersions>5</NewerNoncurrentVersions>"
    )
    rig.rules(kept, versioning=Versioning.ENABLED)
    for _ in range(10):
        rig.put(b"a")
    rig.later(2)
    rig.lifecycle.run()
    rig.lifecycle.run()
    assert len(rig.left()) == 6


def test_lone_delete_marker_expires_after_its_versions(rig: Rig) -> None:
    markers = "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>"
    rig.rules(NONCURRENT + markers, versioning=Versioning.ENABLED)
    rig.put(b"a")
    rig.delete(b"a")
    rig.lifecycle.run()
    assert len(rig.left()) == 2
    rig.later(1)
    rig.lifecycle.run()
    rig.lifecycle.run()
    assert rig.left() == []


def test_a_locked_version_outlasts_every_rule(rig: Rig) -> None:
    rig.rules(NONCURRENT, versioning=Versioning.ENABLED)
    rig.put(b"held", ObjectLock(legal_hold=True))
    rig.put(b"held")
    rig.put(b"kept", ObjectLock("COMPLIANCE", rig.now_ms + 50 * DAY))
    rig.put(b"kept")
    rig.later(9)
    rig.lifecycle.run()
    assert len(rig.left()) == 4
    assert rig.lifecycle.status(rig.bucket)["rules"] == {"r0": {"matched": 2, "kept": 2}}
    rig.later(50)
    rig.lifecycle.run()
    assert [key for key, _ in rig.left()] == [b"held", b"held", b"kept"]


def test_a_move_changes_the_class_and_nothing_else(rig: Rig) -> None:
    rig.rules(GLACIER)
    before = rig.put(b"a")
    rig.later(1)
    rig.lifecycle.run()
    after = rig.store.current(rig.bucket_id, b"a")
    assert after.attributes.storage_class == "GLACIER"
    assert (after.seq, after.ref_id, after.modified_ms) == (before.seq, before.ref_id, before.modified_ms)
    rig.lifecycle.run()
    assert rig.lifecycle.status(rig.bucket)["rules"] == {}


def test_uploads_left_alone_are_given_up(rig: Rig) -> None:
    rule = (
        "<AbortIncompleteMultipartUpload><DaysAfterInitiation>2</DaysAfterInitiation></AbortIncompleteMultipartUpload>"
    )
    rig.rules(rule, prefix="a")
    for key in (b"a", b"b"):
        rig.store.upload_create(Upload(rig.sources.new_id(), rig.bucket_id, key, "o" * 64, rig.now_ms))
    rig.later(1)
    rig.lifecycle.run()
    assert rig.lifecycle.status(rig.bucket)["next_due_ms"] == rig.now_ms + DAY
    rig.later(1)
    rig.lifecycle.run()
    assert [upload.key for upload in rig.store.uploads_scan(rig.bucket_id, b"", b"", None, 9)] == [b"b"]


@pytest.mark.system
def test_interrupted_sweep_resumes_at_its_position(rig: Rig) -> None:
    rig.rules(EXPIRE + NONCURRENT, versioning=Versioning.ENABLED)
    for number in range(700):
        rig.put(b"deep")
        rig.put(b"k%03d" % number)
    rig.later(5)
    while len(rig.left()) > 1 + 700 + 1 + 700:
        assert rig.sweeper("one").run(steps_max=1) == 1
    # The current versions went below markers in this pass; a day later they are noncurrent for long enough.
    rig.later(5)
    rig.sweeper("one").run()
    rig.later(5)
    rig.sweeper("one").run()
    rig.sweeper("one").run()
    assert rig.left() == []


def test_step_reports_whether_work_remains(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SWEEP_STEP_ROWS", 10)
    rig.rules(EXPIRE)
    for number in range(10 * limits.SWEEP_STEPS_MAX + 5):
        rig.put(b"k%03d" % number)
    rig.later(5)
    assert rig.lifecycle.turn()
    assert rig.left() != []
    assert not rig.lifecycle.turn()
    assert rig.left() == []
    assert not rig.lifecycle.turn()


def test_one_failure_does_not_block_other_removals(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    rig.rules(EXPIRE)
    for number in range(5):
        rig.put(b"k%d" % number)
    rig.later(5)
    delete_many = rig.store.delete_many

    def fails(bucket_id: BucketId, several: Sequence[Any]) -> Any:
        if any(one.marker.key == b"k3" for one in several):
            raise Corrupt("a row that cannot be read")
        return delete_many(bucket_id, several)

    monkeypatch.setattr(rig.store, "delete_many", fails)
    rig.lifecycle.run()
    assert rig.left() == [(b"k3", False)]
    assert rig.lifecycle.outcomes == {"acted": 4, "failed": 1}


@pytest.mark.parametrize("change", ["overwritten", "retagged", "removed"])
def test_a_version_that_changed_since_it_was_judged_is_kept(rig: Rig, change: str) -> None:
    rig.rules(EXPIRE)
    judged = rig.put(b"a")
    if change == "overwritten":
        rig.put(b"a")
    elif change == "retagged":
        rig.store.version_amend(rig.bucket_id, b"a", None, lambda version: Attributes(tags={"keep": "me"}))
    else:
        rig.delete(b"a")
    left = rig.left()
    expiring = LifecycleActions(
        rig.store, rig.sources, StorageClassTransitions(rig.store, {"GLACIER": "local"}), system_event_tasks
    )
    for kind in ("expire", "expire-noncurrent", "transition"):
        assert expiring.apply(rig.bucket, judged, DueAction(kind, "r0", 0, "GLACIER")) == "kept"
    assert rig.left() == left


def test_an_object_that_grew_since_it_was_judged_is_kept(rig: Rig) -> None:
    def append() -> Version:
        content = Content(rig.sources.new_id(), 1, b"d")
        part = Part(content.ref_id, 1, content.ref_id, 1, "f" * 32, rig.now_ms)

        def grow(current: Version | None) -> Version:
            assert current is not None
            return current._replace(size=current.size + 1, modified_ms=rig.now_ms)

        return rig.store.append(Append(rig.bucket_id, b"log", part, content, grow))

    rig.put(b"log")
    judged = append()
    rig.later(1)
    append()
    expiring = LifecycleActions(rig.store, rig.sources, StorageClassTransitions(rig.store, {}), system_event_tasks)
    assert expiring.apply(rig.bucket, judged, DueAction("expire", "r0", 0)) == "kept"
    assert rig.store.current(rig.bucket_id, b"log").size == 5


def test_a_noncurrent_version_that_became_current_is_kept(rig: Rig) -> None:
    rig.rules(NONCURRENT, versioning=Versioning.ENABLED)
    judged = rig.put(b"a")
    expiring = LifecycleActions(rig.store, rig.sources, StorageClassTransitions(rig.store, {}), system_event_tasks)
    assert expiring.apply(rig.bucket, judged, DueAction("expire-noncurrent", "r0", 0)) == "kept"
    assert rig.left() == [(b"a", False)]


def test_marker_that_became_current_keeps_hiding_older_versions(rig: Rig) -> None:
    rig.rules(NONCURRENT, versioning=Versioning.ENABLED)
    rig.put(b"a")
    rig.delete(b"a")
    judged = rig.store.newest(rig.bucket_id, b"a")
    above = rig.put(b"a")
    rig.store.delete_version(rig.bucket_id, b"a", version_ref_of(above))
    expiring = LifecycleActions(rig.store, rig.sources, StorageClassTransitions(rig.store, {}), system_event_tasks)
    assert expiring.apply(rig.bucket, judged, DueAction("expire-noncurrent", "r0", 0)) == "kept"
    assert rig.left() == [(b"a", True), (b"a", False)]


def test_rules_taken_away_end_a_pass_at_its_next_step(rig: Rig) -> None:
    rig.rules(EXPIRE)
    for number in range(1_200):
        rig.put(b"%04d" % number)
    rig.later(2)

    def remove(rows: int) -> None:
        rig.store.bucket_amend(rig.bucket_id, lambda bucket: replace(bucket, configs={}))

    sweeper = rig.sweeper("one")
    sweeper._settings = replace(sweeper._settings, pause=remove)
    sweeper.run()
    assert 600 < len(rig.left()) < 800


def test_gateways_share_the_buckets_and_one_at_a_time_sweeps_each(rig: Rig) -> None:
    rig.rules(EXPIRE)
    rig.put(b"a")
    first = rig.bucket
    rig.bucket_id = rig.sources.new_id()
    rig.store.bucket_create(Bucket(rig.bucket_id, "second", first.owner, rig.now_ms, configs=first.configs))
    rig.put(b"b")
    rig.later(1)
    other = rig.sweeper("other")
    assert rig.lifecycle.run(steps_max=1) == 1
    assert other.run() == 2
    assert (rig.lifecycle.outcomes, other.outcomes, rig.left()) == ({"acted": 1}, {"acted": 1}, [])
    assert other.status(first)["running"]
    rig.later(61)
    other.run()
    assert not other.status(first)["running"]


def test_dry_run_reports_deletions_without_applying_them(rig: Rig) -> None:
    rig.rules(EXPIRE)
    rig.put(b"a")
    rig.put(b"b")
    rig.later(1)
    assert [(plan.action.kind, plan.key) for plan in rig.lifecycle.dry_run(rig.bucket, 1)] == [("expire", b"a")]
    assert len(rig.left()) == 2


def test_rules_that_cannot_be_read_keep_everything(rig: Rig) -> None:
    rig.amend(lifecycle=b"<LifecycleConfiguration><Rule>")
    rig.put(b"a")
    rig.later(9)
    assert rig.lifecycle.run() == 0
    assert len(rig.left()) == 1


def test_with_a_real_day_a_pass_is_made_once_a_day_and_when_rules_change(rig: Rig) -> None:
    daily = rig.sweeper("one", day_ms=0)
    rig.rules(EXPIRE)
    assert daily.run() > 0
    assert daily.run() == 0
    rig.rules(EXPIRE, NONCURRENT)
    assert daily.run() > 0
    rig.now_ms += 86_400_000
    assert daily.run() > 0


def test_the_notes_of_buckets_without_rules_are_forgotten(rig: Rig) -> None:
    rig.rules(EXPIRE)
    rig.lifecycle.run()
    assert len(rig.store.notes_scan("lifecycle/", "", 9)) == 1
    rig.store.bucket_delete(rig.bucket_id)
    rig.lifecycle.run()
    assert rig.store.notes_scan("lifecycle/", "", 9) == []


def test_sweep_actions_emit_events(rig: Rig) -> None:
    rig.rules(EXPIRE)
    rig.amend(
        notification=(
            f"<NotificationConfiguration><QueueConfiguration><Id>q</Id><Queue>{ARN}</Queue>"
            "<Event>s3:LifecycleExpiration:*</Event></QueueConfiguration></NotificationConfiguration>"
        ).encode()
    )
    rig.put(b"a b")
    rig.later(1)
    rig.lifecycle.run()
    [task] = rig.store.tasks_due(EVENT_QUEUE, rig.now_ms, 9)
    record = json.loads(task.body)["record"]
    assert record["eventName"] == "LifecycleExpiration:Delete"
    assert record["s3"]["object"]["key"] == "a+b"


def previewed(rig: Rig, configuration: Any) -> list[tuple[str, int, int]]:
    found = LifecyclePreviewer(rig.lifecycle, rig.sources).preview(rig.bucket, configuration)
    assert found.complete
    return [(effect.action, effect.count, effect.bytes) for effect in found.effects]


OLD_ONES = {"Rules": [{"ID": "x", "Status": "Enabled", "Filter": {"Prefix": "a"}, "Expiration": {"Days": 1}}]}


def test_rules_are_tried_before_they_are_set(rig: Rig) -> None:
    for key in (b"a1", b"a2", b"b"):
        rig.put(key)
    rig.later(1)
    assert previewed(rig, None) == []
    assert previewed(rig, OLD_ONES) == [("expire", 2, 6)]
    rig.amend(Versioning.ENABLED)
    assert previewed(rig, OLD_ONES) == [("hide", 2, 6)]
    text = f"<LifecycleConfiguration><Rule><Filter/><Status>Enabled</Status>{GLACIER}</Rule></LifecycleConfiguration>"
    assert previewed(rig, text) == [("transition", 3, 9)]
    assert len(rig.left()) == 3


def test_a_preview_counts_neither_locked_versions_nor_those_outside_its_prefixes(rig: Rig) -> None:
    rig.amend(Versioning.ENABLED)
    held = ObjectLock(legal_hold=True)
    for key, lock in ((b"a", held), (b"b", NO_LOCK), (b"c", NO_LOCK)):
        rig.put(key, lock)
        rig.put(key)
    rig.later(1)
    old = {"Status": "Enabled", "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
    rules = {"Rules": [{**old, "ID": prefix, "Filter": {"Prefix": prefix}} for prefix in ("a", "b", "bb")]}
    assert previewed(rig, rules) == [("expire-noncurrent", 1, 3)]


@pytest.mark.system
def test_preview_stops_at_time_limit_and_reports_it(rig: Rig) -> None:
    for number in range(1_200):
        rig.put(b"a%04d" % number)
    rig.later(1)
    times = itertools.count(rig.now_ms, 1_500)
    found = LifecyclePreviewer(rig.lifecycle, ClockAndIds(lambda: next(times), rig.sources.new_id)).preview(
        rig.bucket, OLD_ONES
    )
    assert not found.complete
    assert 0 < found.checked < 1_200
    assert found.effects[0].count == found.checked


def test_wrong_rules_are_refused_with_the_reason(rig: Rig) -> None:
    with pytest.raises(S3Error, match="unexpected element Expires"):
        previewed(rig, {"Rules": [{"Status": "Enabled", "Expires": 1}]})
    with pytest.raises(S3Error, match="must be a positive integer"):
        previewed(rig, {"Rules": [{"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 0}}]})


@pytest.mark.parametrize("error", [KeyError("bug"), Corrupt("a damaged row")], ids=repr)
def test_a_bucket_whose_step_raises_backs_off_and_delays_no_other(rig: Rig, monkeypatch, error) -> None:
    rig.rules(EXPIRE)
    rig.put(b"a")
    first = replace(rig.bucket, bucket_id=rig.sources.new_id(), name="a-first")
    rig.store.bucket_create(first)
    scan = rig.store.versions_scan

    def failing_scan(bucket_id, *rest):
        if bucket_id == first.bucket_id:
            raise error
        return scan(bucket_id, *rest)

    monkeypatch.setattr(rig.store, "versions_scan", failing_scan)
    rig.later(3)
    for _ in range(3):
        rig.lifecycle.run()
    assert (rig.left(), rig.failures) == ([], [f"a-first: {type(error).__name__}: {error}"])


ALL_VERSIONS = "<Expiration><Days>1</Days><ExpiredObjectAllVersions>true</ExpiredObjectAllVersions></Expiration>"


def test_all_versions_expire_by_the_age_of_the_current_one_as_previewed(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SWEEP_STEP_ROWS", 3)
    rig.rules(ALL_VERSIONS, versioning=Versioning.ENABLED)
    for key in [b"deleted", *[b"due"] * 7, b"rewritten", b"single"]:
        rig.put(key)
    rig.delete(b"deleted")
    rig.later(2)
    rig.put(b"rewritten")
    assert [planned.key for planned in rig.lifecycle.dry_run(rig.bucket, 100)] == [*[b"due"] * 7, b"single"]
    rig.lifecycle.run()
    assert rig.left() == [(b"deleted", True), (b"deleted", False), (b"rewritten", False), (b"rewritten", False)]


def test_current_version_stays_while_an_older_one_cannot_expire(rig: Rig) -> None:
    rig.rules(ALL_VERSIONS, versioning=Versioning.ENABLED)
    held, current = rig.put(b"a", ObjectLock(legal_hold=True)), rig.put(b"a")
    rig.later(2)
    rig.lifecycle.run()
    assert rig.store.versions_scan(rig.bucket_id, b"", None, None, 10) == [current, held]


@pytest.mark.parametrize("unreplicated", [1, 2])
def test_all_versions_wait_for_replication(rig: Rig, monkeypatch: pytest.MonkeyPatch, unreplicated: int) -> None:
    waits = lambda _store, _bucket, version: version.seq == unreplicated  # noqa: E731
    monkeypatch.setattr("app.services.background.lifecycle.awaits_replication", waits)
    rig.rules(ALL_VERSIONS, versioning=Versioning.ENABLED)
    assert [rig.put(b"a").seq for _ in range(2)] == [1, 2]
    rig.later(2)
    rig.lifecycle.run()
    assert len(rig.left()) == 2


def test_all_versions_stay_once_the_bucket_has_object_lock(rig: Rig) -> None:
    rig.rules(ALL_VERSIONS, versioning=Versioning.ENABLED)
    rig.put(b"a")
    rig.store.bucket_amend(rig.bucket_id, lambda bucket: replace(bucket, object_lock=True))
    rig.later(2)
    rig.lifecycle.run()
    assert (rig.left(), list(rig.lifecycle.dry_run(rig.bucket, 10))) == ([(b"a", False)], [])


def test_newer_noncurrent_versions_alone_keeps_that_many(rig: Rig) -> None:
    newer = "<NewerNoncurrentVersions>2</NewerNoncurrentVersions>"
    rig.rules(f"<NoncurrentVersionExpiration>{newer}</NoncurrentVersionExpiration>", versioning=Versioning.ENABLED)
    versions = [rig.put(b"a") for _ in range(5)]
    rig.lifecycle.run()
    assert rig.store.versions_scan(rig.bucket_id, b"", None, None, 10) == versions[:1:-1]


ABORT = "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>"


def set_rules(rig: Rig, by_prefix: dict[str, str]) -> None:
    rules = (f"<Rule><Prefix>{key}</Prefix><Status>Enabled</Status>{rule}</Rule>" for key, rule in by_prefix.items())
    text = f"<LifecycleConfiguration>{''.join(rules)}</LifecycleConfiguration>"
    rig.amend(lifecycle=normalize_lifecycle(text.encode(), lambda name: True))


def add_bucket(rig: Rig, name: str, keys: int) -> BucketId:
    """With the rules of the first one."""
    first, rig.bucket_id = rig.bucket, rig.sources.new_id()
    rig.store.bucket_create(replace(first, bucket_id=rig.bucket_id, name=name))
    for number in range(keys):
        rig.put(b"%03d" % number)
    added, rig.bucket_id = rig.bucket_id, first.bucket_id
    return added


def spy_on_scans(rig: Rig, monkeypatch: pytest.MonkeyPatch, name: str = "versions_scan") -> list[bytes]:
    """The keys that are read from now on."""
    keys, scan = list[bytes](), getattr(rig.store, name)

    def spy(*arguments: Any) -> Any:
        keys.extend(row.key for row in scan(*arguments))
        return scan(*arguments)

    monkeypatch.setattr(rig.store, name, spy)
    return keys


def test_large_buckets_share_a_turn_and_delay_no_small_one(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SWEEP_STEP_ROWS", 2)
    rig.rules(EXPIRE)
    ids = [add_bucket(rig, name, keys) for name, keys in (("a-large", 30), ("b-large", 30), ("small", 1))]
    rig.later(2)
    assert rig.lifecycle.turn()
    assert [len(rig.store.versions_scan(each, b"", None, None, 99)) for each in ids] == [22, 22, 0]


def test_a_round_over_many_buckets_takes_several_turns_and_ends(rig: Rig) -> None:
    rig.rules(EXPIRE)
    for number in range(24):
        add_bucket(rig, f"b{number:02}", 1)
    rig.later(2)
    assert [rig.lifecycle.turn() for _ in range(3)] == [True, True, False]
    assert rig.lifecycle.outcomes == {"acted": 24}


def test_slow_transitions_end_the_step_and_the_pass_misses_none(rig: Rig) -> None:
    rig.rules(GLACIER)
    for number in range(30):
        rig.put(b"%02d" % number)
    rig.later(2)
    sweeper = rig.sweeper("one", rewrite=lambda *_: rig.later(1))
    sweeper.run(steps_max=1)
    assert 0 < sweeper.outcomes["acted"] < 10
    while sweeper.turn():
        pass
    assert sweeper.status(rig.bucket)["rules"] == {"r0": {"matched": 30, "acted": 30}}


def test_transitions_of_different_keys_run_concurrently(rig: Rig) -> None:
    noncurrent = GLACIER.replace("Transition>", "NoncurrentVersionTransition>").replace("Days>", "NoncurrentDays>")
    rig.rules(GLACIER + noncurrent, versioning=Versioning.ENABLED)
    for key in b"a a a b c d e f g".split():
        rig.put(key)
    rig.later(2)
    running, seen = list[bytes](), list[list[bytes]]()

    def rewrite(_bucket: Bucket, version: Version, _class: str) -> None:
        running.append(version.key)
        seen.append([*running])
        for _ in range(20):
            gevent.sleep(0)
        running.remove(version.key)

    rig.sweeper("one", rewrite=rewrite).run()
    assert (len(seen), max(map(len, seen))) == (9, limits.HEAL_AT_ONCE)
    assert all(len(set(keys)) == len(keys) for keys in seen)


def test_a_large_transition_continues_in_later_steps_before_its_object_expires(rig: Rig, monkeypatch) -> None:
    monkeypatch.setattr("app.services.background.lifecycle.LARGE_VERSION_BYTES", 2)
    rig.rules(GLACIER + EXPIRE.replace("1", "2"), versioning=Versioning.ENABLED)
    rig.put(b"a")
    rig.later(3)
    calls = itertools.count(1)

    def rewrite(*_: object) -> None:
        if next(calls) < 3:
            raise RewriteUnfinished

    sweeper = rig.sweeper("one", rewrite=rewrite)
    assert (sweeper.run(steps_max=2), sweeper.outcomes, rig.left()) == (2, {}, [(b"a", False)])
    sweeper.run()
    assert sweeper.status(rig.bucket)["rules"] == {"r0": {"matched": 2, "acted": 2}}
    assert rig.left() == [(b"a", True), (b"a", False)]


def test_failed_passes_are_repeated_ever_later_and_name_the_key(rig: Rig) -> None:
    rig.rules(GLACIER)
    damaged = {rig.put(b"damaged").key}
    rig.now_ms += 3 * DAY_MS - rig.now_ms % DAY_MS

    def rewrite(_bucket: Bucket, version: Version, _class: str) -> None:
        if version.key in damaged:
            raise Corrupt("a chunk")

    def minutes_to_next_pass() -> int:
        assert rig.sweeper("one", 0, rewrite).run() == 2  # as after a restart
        begun_ms, rig.now_ms = rig.now_ms, rig.lifecycle.status(rig.bucket)["next_pass_ms"] - 1
        assert rig.sweeper("one", 0, rewrite).run() == 0
        rig.now_ms += 1
        return (rig.now_ms - begun_ms) // 60_000

    assert [minutes_to_next_pass() for _ in range(13)] == [*(2**n for n in range(10)), 417, 1440, 1440]
    failure = rig.lifecycle.status(rig.bucket)["last_failure"]
    assert (failure["key"], failure["error"], failure["failed_passes"]) == ("damaged", "Corrupt: a chunk", 13)
    assert rig.failures[-1] == 'bucket: Corrupt: a chunk; key "damaged"'
    damaged.clear()
    assert (minutes_to_next_pass(), rig.lifecycle.status(rig.bucket)["last_failure"]) == (1440, None)
    damaged.add(rig.put(b"another").key)
    rig.now_ms += 2 * DAY_MS
    assert minutes_to_next_pass() == 1
    rig.store.bucket_amend(rig.bucket_id, lambda bucket: replace(bucket, configs={}))
    rig.lifecycle.run()
    assert rig.store.notes_scan("lifecycle", "", 9) == []


@pytest.mark.parametrize("step_rows", [2, 3, 500])
def test_a_pass_reads_only_the_prefixes_of_its_rules(rig: Rig, monkeypatch: pytest.MonkeyPatch, step_rows: int) -> None:
    monkeypatch.setattr(limits, "SWEEP_STEP_ROWS", step_rows)
    set_rules(rig, {"b/": EXPIRE, "b/1": EXPIRE, "b0": EXPIRE + ABORT, "c/": EXPIRE, "d": ABORT, "e": EXPIRE})
    keys = b"a b b/ b/1 b/2 b0 b1 d d1 e e1 f".split()
    for key in keys:
        rig.put(key)
        rig.store.upload_create(Upload(rig.sources.new_id(), rig.bucket_id, key, "o" * 64, rig.now_ms))
    rig.later(2)
    versions, uploads = spy_on_scans(rig, monkeypatch), spy_on_scans(rig, monkeypatch, "uploads_scan")
    expired, aborted = b"b/ b/1 b/2 b0 e e1".split(), b"b0 d d1".split()
    assert [each.key for each in rig.lifecycle.dry_run(rig.bucket, 99)] == expired + aborted
    assert not rig.lifecycle.turn()
    assert (set(versions), set(uploads)) == (set(expired), set(aborted))
    assert [key for key, _ in rig.left()] == [key for key in keys if key not in expired]


def test_a_pass_of_release_0_5_0_continues_and_its_note_keeps_that_format(rig: Rig) -> None:
    rig.rules(GLACIER, prefix="k")
    seq = rig.put(b"k1").seq
    rig.put(b"k2")
    rig.later(2)
    name = f"lifecycle/{rig.bucket_id.hex()}"
    stored = {
        **dict.fromkeys(("started_ms", "ended_ms", "next_ms", "due_ms", "last_due_ms"), 0),
        "digest": "",
        "phase": "versions",
        "place": [b64encode(b"k1").decode(), seq, 0, 0],
        "upload_place": ["", ""],
        "rules": {"r0": {"matched": 1, "acted": 1}},
        "last": {},
    }
    rig.store.note_put(name, json.dumps(stored).encode())

    def rewrite(*_: object) -> None:
        raise Corrupt("a chunk")

    rig.sweeper("one", rewrite=rewrite).run()
    assert rig.lifecycle.status(rig.bucket)["rules"] == {"r0": {"matched": 2, "acted": 1, "failed": 1}}
    assert json.loads(rig.store.note_get(name)).keys() == stored.keys()


def test_a_dry_run_that_finds_nothing_stops_at_its_time_limit(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SWEEP_STEP_ROWS", 2)
    monkeypatch.setattr("app.services.background.lifecycle._DRY_RUN_SECONDS", 0)
    rig.rules(EXPIRE)
    for key in (b"a", b"b", b"c"):
        rig.put(key)
    read = spy_on_scans(rig, monkeypatch)
    assert LifecycleStatus(rig.store, rig.lifecycle).dry_run("bucket")["truncated"]
    assert read == [b"a", b"b"]
