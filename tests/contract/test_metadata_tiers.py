"""The promises about versions whose bytes are stored at a remote, held against every MetadataStore."""

from dataclasses import replace

import pytest

from app.core.backup_holds import BLOB_QUEUE, TOTALS_NOTE
from app.core.errors import Conflict, Missing
from app.core.model import NULL_VERSION_REF, Content, FoundBlob, RemoteObject, Task, TierState, Version
from app.core.read_holds import CONTENT_HOLDS
from app.core.s3.tiers import MOVE_QUEUE, NEEDED, OBJECT_QUEUE, RESTORE_QUEUE, SentObject, TierTask
from app.ports.metadata import Completion, MetadataStore, ReturnedContent, TierChange
from tests.support.metadata_values import BUCKET, chunk, chunked, drain, entry, new_id, part, upload, version

COLD = OBJECT_QUEUE + "COLD"
NOW = 1_000
DEADLINE = 10**9


def tiered(made: Version) -> Version:
    return made._replace(attributes=replace(made.attributes, storage_class="COLD", tier=TierState(archive=True)))


def send(store: MetadataStore, due_ms: int = DEADLINE) -> RemoteObject:
    """An object at a remote that no version refers to yet."""
    place = RemoteObject(new_id(), "there", "cold", "key", "v1", '"e"')
    store.tasks_put(COLD, [SentObject(place, "", 100).queued(due_ms)])
    return place


def move(store: MetadataStore, made: Version, place: RemoteObject, deadline_ms: int = DEADLINE) -> Version:
    tier, sent = TierState(True, False, place), SentObject(place, "", 100).queued(deadline_ms)
    return store.tier_change(TierChange(made, "COLD", tier, NOW, lambda _: {"events": [Task(b"e", 1, b"m")]}, sent))


def due(store: MetadataStore, place: RemoteObject) -> int:
    return store.tasks_get(COLD, [place.object_id])[0].due_ms


def put(store: MetadataStore, key: bytes = b"k") -> Version:
    commit = chunked(key, entry("one"), entry("two"))
    return store.commit(commit._replace(version=tiered(commit.version)))


def test_a_new_version_of_a_tier_is_queued_and_its_bytes_leave_with_the_move(store: MetadataStore) -> None:
    made = put(store)
    (queued,) = store.tasks_due(MOVE_QUEUE + "COLD", 10, 10)
    assert TierTask.read(queued) == TierTask.of(made)
    moved = move(store, made, place := send(store))
    assert moved == store.current(BUCKET, b"k")
    assert moved.attributes.tier == TierState(True, False, place)
    assert (due(store, place), store.tasks_count("events")) == (NEEDED, 1)
    assert not store.content_is_held(made.ref_id)
    drain(store)
    assert store.chunks_walk(b"", 10) == []
    with pytest.raises(Conflict):
        move(store, made, send(store))
    store.delete_version(BUCKET, b"k", NULL_VERSION_REF)
    assert due(store, place) == 0


def test_an_object_that_may_be_deleted_is_not_referred_to(store: MetadataStore) -> None:
    made = put(store)
    for due_ms in (0, NOW, DEADLINE + 1):  # given up, too late, and with a postponed deletion
        with pytest.raises(Conflict):
            move(store, made, send(store, due_ms), NOW if due_ms == NOW else DEADLINE)
    with pytest.raises(Conflict):
        move(store, made, RemoteObject(new_id(), "there", "cold", "key", "", ""))
    assert store.current(BUCKET, b"k") == made
    assert store.content_is_held(made.ref_id)


def test_an_overwritten_version_frees_its_object_and_a_restored_one_keeps_it(store: MetadataStore) -> None:
    moved = move(store, put(store), place := send(store))
    tier = TierState(True, False, place, 0, 500)
    with pytest.raises(Conflict):
        store.tier_change(TierChange(moved, "COLD", tier, NOW))  # its bytes are not here
    drain(store)
    store.content_return(ReturnedContent(moved, moved.ref_id, Content(new_id(), 4, b"back")))
    restored = store.tier_change(TierChange(moved, "COLD", tier, NOW))
    assert due(store, place) == NEEDED
    store.tier_change(TierChange(restored, "STANDARD", None, NOW))
    assert due(store, place) == 0
    move(store, put(store, b"other"), second := send(store))
    put(store, b"other")
    assert due(store, second) == 0


def test_a_task_ends_only_if_its_version_does_not_require_it(store: MetadataStore) -> None:
    made = put(store)
    task = TierTask.of(made).queued(NOW)
    store.tier_task_end(MOVE_QUEUE + "COLD", task, NOW)
    assert store.tasks_count(MOVE_QUEUE + "COLD") == 1
    store.tier_amend(made, lambda found: replace(found.attributes, tier=TierState(True, False, None, 0, 5 * NOW)))
    store.tasks_put(RESTORE_QUEUE + "COLD", [task])
    store.tier_task_end(RESTORE_QUEUE + "COLD", task, NOW)
    assert store.tasks_scan(RESTORE_QUEUE + "COLD", b"", 9) == [task._replace(due_ms=5 * NOW)]
    store.delete_version(BUCKET, b"k", NULL_VERSION_REF)
    for kind in (MOVE_QUEUE, RESTORE_QUEUE):
        store.tier_task_end(kind + "COLD", task, NOW)
    assert not store.has_tasks("tier")


@pytest.mark.parametrize("is_repaired", [False, True])
def test_a_version_that_lost_the_class_of_its_tier_is_repaired_and_freed(
    store: MetadataStore, is_repaired: bool
) -> None:
    store.tasks_put(OBJECT_QUEUE + "ANOTHER", [Task(new_id(), NEEDED, b"")])
    moved = move(store, put(store), place := send(store))
    tier = TierState(True, False, place, 3)
    stranded = store.tier_amend(moved, lambda found: replace(found.attributes, storage_class="STANDARD_IA", tier=tier))
    store.tasks_put(RESTORE_QUEUE + "STANDARD_IA", [TierTask.of(moved).queued(1)])
    if is_repaired:
        assert store.tier_repair(stranded, NOW) == store.current(BUCKET, b"k")
        assert store.current(BUCKET, b"k").attributes == replace(moved.attributes, tier=tier)
        assert [store.tasks_count(RESTORE_QUEUE + name) for name in ("COLD", "STANDARD_IA")] == [1, 0]
    store.delete_version(BUCKET, b"k", NULL_VERSION_REF)
    assert due(store, place) == 0


@pytest.mark.parametrize("is_moved", [False, True])
def test_parts_of_a_version_that_a_read_holds_are_not_released(store: MetadataStore, is_moved: bool) -> None:
    store.upload_create(begun := upload(b"k"))
    store.part_commit(sent := part(begun.upload_id, 1, entry("three")))
    made = store.complete_upload(Completion(tiered(version(b"k", begun.upload_id, 100)), [replace(sent.part, start=0)]))
    store.tasks_put(CONTENT_HOLDS, [Task(made.ref_id, 0, b"read")])
    other = put(store, b"other")
    if is_moved:
        move(store, made, send(store))
    else:
        store.delete_version(BUCKET, b"k", NULL_VERSION_REF)
    store.delete_version(BUCKET, b"other", NULL_VERSION_REF)
    drain(store)
    assert [row.chunk_id for row in store.chunks_walk(b"", 10)] == [chunk("three")]
    released = store.contents_released([made.ref_id, sent.part.ref_id, other.ref_id])
    assert released == {sent.part.ref_id if is_moved else made.ref_id, other.ref_id}
    store.tasks_finish(CONTENT_HOLDS, store.tasks_scan(CONTENT_HOLDS, b"", 10))
    drain(store)
    assert store.chunks_walk(b"", 10) == []


def test_parts_leave_and_come_back_under_their_ids(store: MetadataStore) -> None:
    begun = upload(b"k")
    store.upload_create(begun)
    sent = [part(begun.upload_id, 1, entry("one")), part(begun.upload_id, 2, data=b"tail")]
    for each in sent:
        store.part_commit(each)
    parts = [replace(sent[0].part, start=0), replace(sent[1].part, start=100)]
    made = store.complete_upload(Completion(tiered(version(b"k", begun.upload_id, 104)), parts))
    moved = move(store, made, send(store))
    assert store.parts_scan(made.ref_id, 0, 10) == parts
    first, second = (each.part.ref_id for each in sent)

    def back(ref_id: bytes, content: Content, *uploaded: str) -> None:
        store.content_return(ReturnedContent(moved, ref_id, content, frozenset(map(chunk, uploaded))))

    again = Content(new_id(), 100, None, (entry("one"),))
    with pytest.raises(Conflict):
        back(first, again, "one")  # what left is not released yet
    drain(store)
    back(first, again, "one")
    with pytest.raises(Conflict):
        store.tier_change(TierChange(moved, "STANDARD", None, NOW))  # one part is not here
    back(second, Content(new_id(), 4, b"tail"))
    with pytest.raises(Conflict):
        back(second, Content(new_id(), 4, b"tail"))
    drain(store)
    assert store.content_page(first, 0).chunks == again.chunks
    assert store.content_page(second, 0).inline == b"tail"
    assert [row.references for row in store.chunks_walk(b"", 10)] == [1]
    store.delete_version(BUCKET, b"k", NULL_VERSION_REF)
    with pytest.raises(Missing):
        back(second, Content(new_id(), 4, b"tail"))
    drain(store)
    assert store.chunks_walk(b"", 10) == []


def test_tasks_are_found_by_id_and_added_once(store: MetadataStore) -> None:
    tasks = [Task(bytes([number]), 5, b"first") for number in (3, 1, 2)]
    store.tasks_add("q", tasks)
    store.tasks_add("q", [Task(b"\1", 9, b"second"), Task(b"\4", 9, b"second")])
    ordered = [tasks[1], tasks[2], tasks[0], Task(b"\4", 9, b"second")]
    assert store.tasks_scan("q", b"", 10) == ordered
    assert store.tasks_scan("q", b"\2", 1) == ordered[2:3]
    assert store.tasks_get("q", [b"\4", b"\7", b"\1"]) == [ordered[3], ordered[0]]
    assert store.tasks_get("other", [b"\1"]) == []


def test_held_deletions_are_counted_once_and_become_due_when_released(store: MetadataStore):
    place, blob = send(store, 0), entry("one")
    store.blobs_queue_orphans([FoundBlob(blob.blob_id, blob.chunk_id, new_id())], 0)
    held = {COLD: place.object_id, BLOB_QUEUE: blob.blob_id}
    for queue in (*held, *held):
        store.deletions_hold(queue, 7, {held[queue]: 100})
    assert [total for _, total in store.notes_scan(TOTALS_NOTE, "", 9)] == [b"100", b"100"]
    assert (store.blobs_withdraw_step(NOW, 9), store.blobs_due(NOW, 9), store.tasks_due(COLD, NOW, 9)) == (0, [], [])
    for queue in held:
        assert [store.deletions_release_step(queue, 7, 1) for _ in range(2)] == [1, 0]
    assert (due(store, place), store.blobs_queued([blob.blob_id, new_id()])) == (-7, {blob.blob_id: -7})
    assert store.notes_scan(TOTALS_NOTE, "", 9) == []
