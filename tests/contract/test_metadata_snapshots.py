"""Snapshots in every metadata store. tests/model/snapshot_machine.py has random steps, test_mysql_locks.py races."""

import random
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from app.adapters.metadata import recount, snapshot_reads, snapshots
from app.core.errors import Missing
from app.core.model import NOT_REPLICATED, ListedObject, Usage, Version, Versioning
from app.core.s3.listing import ScanBudget
from app.core.s3.versions import MIGRATION_CONFIG, version_ref_of
from app.core.snapshot_model import (
    BucketHasSnapshots,
    BucketMigrating,
    Snapshot,
    SnapshotDeleted,
    SnapshotExists,
    SnapshotLocked,
    TooManySnapshots,
)
from app.ports.metadata import Append, MetadataStore
from tests.support.metadata_values import (
    BUCKET,
    OWNER,
    bucket,
    drain,
    inline,
    marker,
    new_id,
    part,
    snapshot,
    sweep,
    upload,
)
from tests.support.version_stacks import switch


def put(store: MetadataStore, key: bytes, data: bytes = b"data") -> Version:
    commit = inline(key, data)
    return store.commit(commit._replace(version=commit.version._replace(version_id=new_id())))


def delete(store: MetadataStore, key: bytes) -> None:
    store.delete_current(BUCKET, key, marker(key))


def append(store: MetadataStore, key: bytes, data: bytes) -> None:
    piece = part(b"", 1, data=data)
    store.append(Append(BUCKET, key, piece.part, piece.content, lambda old: old._replace(size=old.size + len(data))))


def tag(store: MetadataStore, key: bytes, **tags: str) -> None:
    store.version_amend(BUCKET, key, None, lambda found: replace(found.attributes, tags=tags))


def data_of(store: MetadataStore, taken: Snapshot, key: bytes) -> bytes:
    found, page = store.snapshot_object(taken, key)
    parts = store.parts_scan(found.ref_id, 0, found.part_count)
    return b"".join(each.inline for each in ([page] if page else [store.content_page(one.ref_id, 0) for one in parts]))


def drop(store: MetadataStore, taken: Snapshot) -> None:
    store.snapshot_delete(taken, 1)
    sweep(store, 2)
    drain(store)


def rows(store: Any, table: str) -> int:
    return store._database.read(lambda db: db.execute(f"SELECT count(*) FROM {table}").fetchall()[0][0])


class TestCatalog:
    def test_a_snapshot_is_found_by_its_exact_name_and_by_id(self, store: MetadataStore) -> None:
        new = snapshot("daily")._replace(expires_ms=9, locked_until_ms=8, origin="schedule")
        taken = store.snapshot_take(new)
        assert taken == new._replace(bucket="bucket", number=1)
        assert store.snapshot_get(BUCKET, "daily") == store.snapshot_by_id(new.snapshot_id) == taken
        assert store.snapshots_list(BUCKET) == [taken]
        for name in ("Daily", "daily ", ""):
            with pytest.raises(Missing):
                store.snapshot_get(BUCKET, name)

    def test_refused_snapshots_change_nothing(self, store: MetadataStore, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(snapshots, "SNAPSHOTS_MAX", 2)
        store.bucket_create(replace(bucket("moving", b"M" * 16), configs={MIGRATION_CONFIG: b"{}"}))
        first, second = (store.snapshot_take(snapshot(name)) for name in "ab")
        for new, error in (
            (snapshot("a"), SnapshotExists),
            (snapshot("c"), TooManySnapshots),
            (snapshot("c", b"M" * 16), BucketMigrating),
            (snapshot("c", b"X" * 16), Missing),
        ):
            with pytest.raises(error):
                store.snapshot_take(new)
        assert store.snapshots_list(BUCKET) == [first, second]
        store.snapshot_delete(second, 1)
        assert store.snapshot_take(snapshot("b")).number == 3

    def test_the_latest_snapshot_is_the_newest_that_still_exists(self, store: MetadataStore) -> None:
        assert store.snapshot_latest() is None
        newer = store.snapshot_take(snapshot("a")._replace(created_ms=20))
        older = store.snapshot_take(snapshot("b")._replace(created_ms=10))
        assert store.snapshot_latest() == newer
        store.snapshot_delete(newer, 30)
        assert store.snapshot_latest() == older

    def test_a_lock_only_grows_and_binds_callers_with_an_outdated_value(self, store: MetadataStore) -> None:
        taken = store.snapshot_take(snapshot("s")._replace(expires_ms=50))
        store.snapshot_take(snapshot("permanent"))
        assert (store.snapshots_expired(49, 9), store.snapshots_expired(50, 9)) == ([], [taken])
        locked = store.snapshot_lock(taken, 100)
        with pytest.raises(SnapshotLocked):
            store.snapshot_lock(taken, 99)
        with pytest.raises(SnapshotLocked):
            store.snapshot_delete(taken, 99)
        assert (store.snapshots_expired(99, 9), store.snapshots_expired(100, 9)) == ([], [locked])
        store.snapshot_delete(taken, 100)
        with pytest.raises(Missing):
            store.snapshot_delete(taken, 100)

    def test_a_bucket_can_be_deleted_once_its_snapshots_are_even_before_the_sweep(self, store: MetadataStore) -> None:
        put(store, b"k")
        taken = store.snapshot_take(snapshot("s"))
        delete(store, b"k")
        assert (store.buckets_with_snapshots(OWNER, 9), store.buckets_with_snapshots("other", 9)) == (["bucket"], [])
        with pytest.raises(BucketHasSnapshots):
            store.bucket_delete(BUCKET)
        with pytest.raises(BucketHasSnapshots):
            store.bucket_amend(BUCKET, lambda old: replace(old, configs={MIGRATION_CONFIG: b"{}"}))
        store.snapshot_delete(taken, 1)
        assert store.buckets_with_snapshots(OWNER, 9) == []
        store.bucket_delete(BUCKET)
        sweep(store)
        assert [rows(store, table) for table in ("obj_past", "obj_held", "content", "bucket_usage", "task")] == [0] * 5


class TestChanges:
    def test_appended_objects_keep_their_bytes_and_are_counted_once(self, store: MetadataStore) -> None:
        put(store, b"k", b"1")
        taken = []
        for data in (b"22", b"333"):
            taken.append(store.snapshot_take(snapshot(data.decode())))
            append(store, b"k", data)
        assert store.bucket_usage(BUCKET) == Usage(1, 6)
        delete(store, b"k")
        drain(store)
        assert [data_of(store, each, b"k") for each in taken] == [b"1", b"122"]
        drop(store, taken[1])
        assert data_of(store, taken[0], b"k") == b"1"
        assert store.owner_usage(OWNER) == store.bucket_recount(BUCKET) == Usage(0, 0, 0, 6)
        drop(store, taken[0])
        assert (rows(store, "content"), rows(store, "part"), store.bucket_usage(BUCKET)) == (0, 0, Usage(0, 0))

    def test_a_sequence_number_that_returns_does_not_leak_the_old_content(self, store: MetadataStore) -> None:
        old = put(store, b"k", b"old")
        taken = store.snapshot_take(snapshot("s"))
        delete(store, b"k")
        new = put(store, b"k", b"new")
        assert new.seq == old.seq
        drop(store, taken)
        assert (store.content_is_held(old.ref_id), store.content_is_held(new.ref_id)) == (False, True)

    def test_an_older_version_that_becomes_current_is_not_in_earlier_snapshots(self, store: MetadataStore) -> None:
        switch(store, Versioning.ENABLED)
        put(store, b"k", b"old")
        new = put(store, b"k", b"new")
        taken = store.snapshot_take(snapshot("s"))
        store.delete_version(BUCKET, b"k", version_ref_of(new))
        assert store.snapshot_scan(taken, b"", True, None, 9) == [ListedObject.of(new)]
        assert data_of(store, taken, b"k") == b"new"

    def test_a_sweep_keeps_data_that_a_noncurrent_version_still_has(self, store: MetadataStore) -> None:
        switch(store, Versioning.ENABLED)
        old = put(store, b"k", b"old")
        taken = store.snapshot_take(snapshot("s"))
        put(store, b"k", b"new")
        drop(store, taken)
        assert store.version_with_content(BUCKET, b"k", version_ref_of(old))[1].inline == b"old"

    def test_storage_class_and_replication_status_make_no_past_row(self, store: MetadataStore) -> None:
        made = put(store, b"k")
        taken = store.snapshot_take(snapshot("s"))
        store.replication_amend(made, lambda _: NOT_REPLICATED._replace(sent=(("there", "C"),)))
        store.version_amend(BUCKET, b"k", None, lambda found: replace(found.attributes, storage_class="GLACIER"))
        assert rows(store, "obj_past") == 0
        tag(store, b"k", a="b")
        store.tier_amend(made, lambda found: replace(found.attributes, storage_class="STANDARD_IA", tags={}))
        both = store.snapshot_object(taken, b"k")[0].attributes, store.current(BUCKET, b"k").attributes
        assert [(each.storage_class, each.tags) for each in both] == [("STANDARD_IA", {}), ("STANDARD_IA", {"a": "b"})]


@pytest.fixture
def between_windows(monkeypatch: pytest.MonkeyPatch) -> list[Callable[[], object]]:
    """Scans use windows of two or three rows, and call these functions between them."""
    calls: list[Callable[[], object]] = []
    monkeypatch.setattr(snapshot_reads, "WINDOW_ROWS_MIN", 2)
    monkeypatch.setattr(snapshot_reads, "WINDOW_ROWS_MAX", 3)
    monkeypatch.setattr(snapshot_reads, "DIFF_WINDOWS_MAX", 2)
    monkeypatch.setattr(snapshot_reads, "take_turn", lambda _: [call() for call in calls])
    return calls


class TestScans:
    KEYS = (b"a", b"a\0", *(b"k%02d" % number for number in range(10)), b"\xff" * 1023 + b"a", b"\xff" * 1024)

    def test_pages_of_listings_and_diffs_are_exact_while_keys_change(
        self, store: MetadataStore, between_windows
    ) -> None:
        dice, states = random.Random(1), {}

        def change() -> None:
            (delete if dice.random() < 0.3 else put)(store, dice.choice(self.KEYS))

        for name in "abc":
            for _ in range(15):
                change()
            states[store.snapshot_take(snapshot(name))] = {
                each.key: each for each in store.versions_scan(BUCKET, b"", None, None, 99)
            }
        between_windows.append(change)
        for taken, state in states.items():
            listed = [ListedObject.of(each) for each in state.values()]
            assert store.snapshot_scan(taken, b"", True, None, 99) == listed
            assert store.snapshot_scan(taken, listed[0].key, False, None, 4) == listed[1:5]
            assert store.snapshot_scan(taken, listed[1].key, True, listed[-1].key, 99) == listed[1:-1]
        (old, before), _, (new, after) = states.items()
        entries, start = [], b""
        while start is not None:
            page, start = store.snapshot_diff(old, new, start, None, 2)
            assert len(page) <= 2
            entries += page
        sides = [(key, before.get(key), after.get(key)) for key in self.KEYS]
        assert entries == [each for each in sides if each[1] != each[2]]

    def test_a_page_of_a_diff_examines_a_bounded_number_of_rows(self, store: MetadataStore, between_windows) -> None:
        for key in self.KEYS[:8]:
            put(store, key)
        taken = store.snapshot_take(snapshot("s"))
        assert store.snapshot_diff(taken, None, b"", None, 9) == ([], self.KEYS[5] + b"\0")

    def test_a_scan_stops_among_newer_keys_when_its_budget_is_spent(
        self, store: MetadataStore, between_windows
    ) -> None:
        old = put(store, self.KEYS[0])
        taken = store.snapshot_take(snapshot("s"))
        for key in self.KEYS[1:]:
            put(store, key)
        assert store.snapshot_versions(taken, b"", None, 9, budget := ScanBudget(4)) == [old]
        assert budget.stopped_at == self.KEYS[5]

    @pytest.mark.parametrize("rows", [1, 2, 3])
    def test_usage_is_recounted_in_windows(self, store: MetadataStore, monkeypatch, rows: int) -> None:
        monkeypatch.setattr(recount, "WINDOW_ROWS", rows)
        monkeypatch.setattr(recount, "WINDOW_UPLOADS", rows)
        for name in "abcd":
            put(store, b"k", b"1")
            store.snapshot_take(snapshot(name))
            store.upload_create(begun := upload())
            for number in range(1, 3 if name != "a" else 1):
                store.part_commit(part(begun.upload_id, number))
        switch(store, Versioning.ENABLED)
        for key in (b"a", b"k", b"k", b"k", self.KEYS[-1]):
            put(store, key, b"22")
        assert store.bucket_recount(BUCKET) == store.bucket_usage(BUCKET) == Usage(6, 11, 24, 3)

    def test_a_snapshot_that_is_deleted_during_a_scan_gives_an_error(
        self, store: MetadataStore, between_windows
    ) -> None:
        for key in self.KEYS[:5]:
            put(store, key)
        taken, other = store.snapshot_take(snapshot("s")), store.snapshot_take(snapshot("other"))
        between_windows.append(lambda: drop(store, taken))
        with pytest.raises(SnapshotDeleted):
            store.snapshot_scan(taken, b"", True, None, 9)
        with pytest.raises(SnapshotDeleted):
            store.snapshot_diff(other, taken, b"", None, 9)

    def test_a_diff_names_the_kind_of_each_change(self, store: MetadataStore) -> None:
        for key in (b"attributes", b"deleted", b"modified", b"rewritten", b"undone", b"untouched"):
            put(store, key)
        taken = store.snapshot_take(snapshot("s"))
        put(store, b"added")
        tag(store, b"attributes", a="b")
        delete(store, b"deleted")
        put(store, b"modified", b"longer")
        put(store, b"rewritten")
        tag(store, b"undone", a="b")
        tag(store, b"undone")
        changes = {each.key.decode(): each.change for each in store.snapshot_diff(taken, None, b"", None, 9).entries}
        assert changes == {name: name for name in ("added", "attributes", "deleted", "modified", "rewritten")}


def test_an_epoch_separates_later_writes_and_holds_no_data(store):
    for key in (b"tagged", b"overwritten", b"appended"):
        put(store, key)
    epoch = store.epoch_begin(BUCKET)
    tag(store, b"tagged", a="b")
    put(store, b"overwritten")
    append(store, b"appended", b"more")
    put(store, b"new")
    assert store.current_before(BUCKET, b"tagged", epoch) == store.current(BUCKET, b"tagged")
    assert not any(store.current_before(BUCKET, key, epoch) for key in (b"overwritten", b"appended", b"new", b"absent"))
    assert store.bucket_usage(BUCKET).snapshot_bytes == 0
