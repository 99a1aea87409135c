"""The move from a single disk to devices leaves nothing behind, and ends."""

import sqlite3
import struct
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import replace
from unittest.mock import DEFAULT, Mock

import pytest

from app.core import limits
from app.core.checksums import NOTHING_DECLARED
from app.core.errors import Conflict, Corrupt, Full, Missing, Unavailable
from app.core.model import Attributes
from app.core.placement.cluster_map import profile_number_of
from app.core.s3.headers import WriteOptions
from app.core.s3.multipart import RequestedPart
from app.services.background.former_disk_move import FormerDiskEmptier
from app.services.context import ObjectRef, UploadBody
from app.services.s3.buckets import NewBucket
from app.services.s3.copy import CopyRequest, RenameRequest
from app.services.s3.multipart import UploadTarget
from app.services.s3.objects import ReadSelection
from tests.support.in_process_server import BytesBody
from tests.support.metadata_values import snapshot
from tests.support.storage.former_disk import GrowingServer, payload_with_digest_ending
from tests.support.storage.memory_cluster import placed
from tests.support.storage.profiles import COLD, STANDARD, TINY

ORDINARY = payload_with_digest_ending(200)
LIKE_STANDARD = payload_with_digest_ending(STANDARD.number)
LIKE_COLD = payload_with_digest_ending(COLD.number)


@pytest.fixture
def server(tmp_path, monkeypatch) -> Iterator[GrowingServer]:
    monkeypatch.setattr("app.services.background.former_disk_move._PAGE_ROWS", 2)
    with placed(COLD, 8) as env, closing(GrowingServer(tmp_path, env)) as made:
        yield made


def run(emptier: FormerDiskEmptier) -> bool:
    """Whether it is done when it has nothing more to do at once."""
    assert not all(emptier.step() for _ in range(100))
    return emptier.is_done


def spy(monkeypatch, owner, name: str) -> Mock:
    monkeypatch.setattr(owner, name, calls := Mock(wraps=getattr(owner, name)))
    return calls


def passes(walks: Mock) -> int:
    return sum(call.args[0] is None for call in walks.call_args_list)


def fill(server: GrowingServer, count: int) -> dict[bytes, bytes]:
    objects = {b"%d" % number: payload_with_digest_ending(200, number) for number in range(count)}
    for key, data in objects.items():
        server.put(key, data)
    return objects


@pytest.mark.parametrize("data", [ORDINARY, LIKE_STANDARD], ids=["ordinary", "digest ends with the profile"])
def test_chunk_gets_a_blob_on_the_devices_and_the_old_one_is_collected(server, data):
    for key in (b"a", b"b"):
        server.put(key, data)
    server.add_devices()
    assert run(server.emptier())
    assert server.profile_on_devices(b"a") == STANDARD.number
    assert server.entry(b"a").blob_id == server.entry(b"b").blob_id == server.blob_in_row(b"a")
    server.collect_garbage()
    assert (server.disk.stats().blobs, server.zapfs.blob_count()) == (0, 1)
    assert server.zapfs.get(b"a") == server.zapfs.get(b"b") == data
    server.zapfs.check()


def test_blob_whose_id_has_the_placed_form_by_chance_is_moved(server):
    server.put_with_blob_id_ending(b"k", LIKE_STANDARD, bytes((0, STANDARD.number)))
    server.add_devices()
    assert run(server.emptier())
    assert server.entry(b"k").blob_id == server.blob_in_row(b"k")
    assert server.profile_on_devices(b"k") == STANDARD.number


def test_repaired_chunk_is_moved_although_its_manifest_names_the_damaged_blob(server):
    server.put(b"k", ORDINARY, "COLD")
    server.disk.damage(server.entry(b"k").blob_id)
    server.put(b"repair", ORDINARY)
    server.zapfs.delete(b"repair")
    server.collect_garbage()
    assert server.disk.has_many([server.entry(b"k").blob_id, server.blob_in_row(b"k")]) == [False, True]
    server.add_devices()
    assert run(server.emptier())
    assert server.profile_on_devices(b"k") == COLD.number
    server.disk.close()
    assert server.zapfs.get(b"k") == ORDINARY


@pytest.mark.parametrize("data", [LIKE_STANDARD, LIKE_COLD], ids=["like STANDARD", "like COLD"])
def test_versions_of_two_classes_that_shared_a_chunk_each_get_their_profile(server, data):
    server.put(b"a", data)
    server.put(b"b", data, "COLD")
    server.add_devices()
    assert run(server.emptier())
    assert (server.profile_on_devices(b"a"), server.profile_on_devices(b"b")) == (STANDARD.number, COLD.number)


def test_transition_does_not_take_a_chunk_of_the_former_disk_for_its_result(server):
    server.put(b"old", LIKE_COLD)
    server.add_devices()
    server.put(b"new", LIKE_COLD)
    server.rewriter.rewrite(server.bucket, server.current(b"new"), "COLD")
    assert server.profile_on_devices(b"new") == COLD.number
    server.disk.close()
    assert server.zapfs.get(b"old") == server.zapfs.get(b"new") == LIKE_COLD


def test_transition_moves_a_blob_of_the_former_disk_whose_id_ends_with_the_profile(server):
    server.put_with_blob_id_ending(b"k", ORDINARY, bytes([COLD.number]))
    server.add_devices()
    server.rewriter.rewrite(server.bucket, server.current(b"k"), "COLD")
    assert server.profile_on_devices(b"k") == COLD.number


def test_old_blob_is_kept_if_its_replacement_cannot_be_read(server, monkeypatch):
    server.put(b"k", LIKE_STANDARD)
    server.add_devices()
    monkeypatch.setattr(server.env.store, "open", Mock(side_effect=Corrupt("unreadable")))
    emptier = server.emptier()
    with pytest.raises(Corrupt):
        run(emptier)
    assert not emptier.is_done
    server.collect_garbage()
    assert server.zapfs.get(b"k") == LIKE_STANDARD


def test_chunk_without_a_version_keeps_its_blob_if_the_replacement_cannot_be_read(server, monkeypatch):
    server.put(b"k", ORDINARY)
    chunk = server.entry(b"k")
    server.zapfs.delete(b"k")
    server.add_devices()
    server.zapfs.gc.pause("for a test")
    monkeypatch.setattr(server.env.store, "open", Mock(side_effect=Corrupt("unreadable")))
    with pytest.raises(Corrupt):
        run(server.emptier())
    assert server.zapfs.store.chunks_live([chunk.chunk_id]) == {chunk.chunk_id: chunk.blob_id}


def test_replacement_stays_if_the_version_that_caused_it_is_deleted_meanwhile(server, monkeypatch):
    for key in (b"a", b"b"):
        server.put(key, LIKE_STANDARD)
    server.add_devices()
    monkeypatch.setattr(server.zapfs.store, "chunk_move", Mock(side_effect=Missing("deleted")))
    with pytest.raises(Missing):
        server.rewriter.rewrite(server.bucket, server.current(b"a"), "STANDARD")
    server.collect_garbage()
    assert server.zapfs.get(b"b") == LIKE_STANDARD


def test_replacement_is_discarded_if_the_chunk_is_released_meanwhile(server, monkeypatch):
    server.put(b"k", LIKE_STANDARD)
    server.add_devices()
    version, put = server.current(b"k"), server.env.store.put

    def put_late(*arguments):
        server.zapfs.delete(b"k")
        server.zapfs.gc.run()
        put(*arguments)

    monkeypatch.setattr(server.env.store, "put", put_late)
    with pytest.raises(Conflict):
        server.rewriter.rewrite(server.bucket, version, "STANDARD")
    assert list(server.env.store.names()) == []


def test_move_waits_at_its_position_while_the_devices_are_full(server, monkeypatch):
    server.put(b"k", ORDINARY, "COLD")
    server.add_devices()
    emptier, walks = server.emptier(), spy(monkeypatch, server.zapfs.store, "holders_walk")
    for device in server.env.devices.values():
        device.refuses_puts = Full("full")
    with pytest.raises(Unavailable, match="full"):
        run(emptier)
    for device in server.env.devices.values():
        device.refuses_puts = None
    assert run(emptier)
    assert (server.profile_on_devices(b"k"), passes(walks)) == (COLD.number, 1)


def test_move_does_not_wait_for_a_disk_without_which_chunks_lack_a_fragment(server):
    server.put(b"k", ORDINARY, "COLD")
    server.add_devices()
    server.env.stop(1, 2, 3)
    assert run(server.emptier())
    assert server.disk.has_many([server.blob_in_row(b"k")]) == [False]


def test_parts_of_open_uploads_are_moved_with_their_class(server):
    name, uploads = ObjectRef("bucket", b"k"), []
    for seed in range(3):
        zapfs, data = server.zapfs, payload_with_digest_ending(200, seed)
        upload = zapfs.multipart.create(zapfs.call(), name, WriteOptions(Attributes(storage_class="COLD")), "", "")
        target = UploadTarget(name, upload.upload_id.hex())
        part = zapfs.multipart.upload_part(zapfs.call(), target, 1, UploadBody(BytesBody(data), NOTHING_DECLARED)).part
        uploads.append((target, part, data))
    server.add_devices()
    assert run(server.emptier())
    server.disk.close()
    assert [profile_number_of(each.blob_id) for each in server.env.store.names()] == [COLD.number] * 3
    for target, part, data in uploads:
        server.zapfs.multipart.complete(server.zapfs.call(), target, [RequestedPart(1, part.etag, {})], None)
        assert server.zapfs.get(b"k") == data


def test_data_that_only_a_snapshot_holds_is_moved_with_its_class(server):
    server.put(b"k", ORDINARY, "COLD")
    held = server.current(b"k")
    server.zapfs.store.snapshot_take(snapshot("s", held.bucket_id))
    server.zapfs.delete(b"k")
    server.add_devices()
    assert run(server.emptier())
    server.disk.close()
    assert [profile_number_of(each.blob_id) for each in server.env.store.names()] == [COLD.number]
    assert b"".join(map(bytes, server.zapfs.reading.read_stored(held, 0, held.size))) == ORDINARY


def test_object_that_is_renamed_behind_the_pass_is_found_by_the_next(server):
    fill(server, 2)
    server.put(b"z", LIKE_STANDARD, "COLD")
    server.add_devices()
    emptier = server.emptier()
    while not list(server.env.store.names()):
        assert emptier.step()
    server.zapfs.renaming.rename(server.zapfs.call(), RenameRequest(ObjectRef("bucket", b"!"), b"z"))
    server.zapfs.gc.run()
    assert run(emptier)
    assert server.profile_on_devices(b"!") == COLD.number


def test_object_that_is_deleted_during_the_pass_causes_no_error(server, monkeypatch):
    fill(server, 2)
    server.add_devices()
    put = server.env.store.put

    def put_late(*arguments):
        server.zapfs.delete(b"1")
        server.zapfs.gc.run()
        put(*arguments)

    monkeypatch.setattr(server.env.store, "put", put_late)
    assert run(server.emptier())
    assert server.profile_on_devices(b"0") == STANDARD.number


def test_object_whose_move_had_a_conflict_gets_its_class_in_the_next_pass(server, monkeypatch):
    server.put(b"k", ORDINARY, "COLD")
    server.add_devices()
    moves = spy(monkeypatch, server.zapfs.store, "chunk_move")
    moves.side_effect = [Conflict("changed"), DEFAULT]
    assert run(server.emptier())
    assert server.profile_on_devices(b"k") == COLD.number


def test_object_in_a_bucket_that_is_newer_than_the_pass_gets_its_class(server, monkeypatch):
    server.put_with_blob_id_ending(b"k", ORDINARY, bytes([COLD.number]))  # so that a copy shares it, as a restore would
    server.add_devices()
    zapfs, walk = server.zapfs, server.zapfs.store.holders_walk

    def walk_late(*arguments):
        monkeypatch.setattr(zapfs.store, "holders_walk", walk)
        zapfs.buckets.create(zapfs.call(), "newer", NewBucket())
        cold = WriteOptions(Attributes(storage_class="COLD"))
        copy = CopyRequest(ObjectRef("bucket", b"k"), ReadSelection(), ObjectRef("newer", b"k"), cold)
        zapfs.copying.copy(zapfs.call(), copy)
        zapfs.delete(b"k")
        zapfs.gc.run()
        assert list(server.env.store.names()) == []
        return walk(*arguments)

    monkeypatch.setattr(zapfs.store, "holders_walk", walk_late)
    assert run(server.emptier())
    assert [profile_number_of(each.blob_id) for each in server.env.store.names()] == [COLD.number]


def test_deleted_data_is_awaited_and_not_copied(server, monkeypatch):
    server.put(b"k", ORDINARY)
    server.zapfs.delete(b"k")
    server.add_devices()
    emptier, walks = server.emptier(), spy(monkeypatch, server.zapfs.store, "holders_walk")
    assert not any(run(emptier) for _ in range(5))
    server.zapfs.gc.run()
    assert run(emptier)
    assert (list(server.env.store.names()), passes(walks)) == ([], 1)


def test_move_ends_although_garbage_collection_is_paused(server):
    server.put(b"k", ORDINARY)
    server.zapfs.delete(b"k")
    server.add_devices()
    server.zapfs.gc.pause("for a test")
    assert run(server.emptier())


def test_chunk_that_an_interrupted_upload_has_pinned_is_awaited(server):
    server.put(b"k", ORDINARY)
    zapfs, ref_id = server.zapfs, server.zapfs.sources.new_id()
    zapfs.store.intent_open(ref_id, zapfs.now_ms + limits.INTENT_SECONDS * 1000)
    zapfs.store.pin(ref_id, [server.entry(b"k").chunk_id])
    server.add_devices()
    emptier = server.emptier()
    assert not run(emptier)
    server.zapfs.later(limits.INTENT_SECONDS)
    server.collect_garbage()
    assert run(emptier)


@pytest.mark.parametrize("lost", [("obj_head", "obj_version"), ("obj_head", "obj_version", "content")])
@pytest.mark.parametrize(("last_byte", "profile"), [(200, STANDARD), (COLD.number, COLD), (TINY.number, STANDARD)])
def test_chunk_that_no_version_leads_to_is_moved_too(server, tmp_path, lost, last_byte, profile):
    server.env.placement.profiles[TINY.number] = replace(TINY, parity=0)
    server.put(b"k", payload_with_digest_ending(last_byte))
    chunk = server.entry(b"k")
    with closing(sqlite3.connect(tmp_path / "zapfs.db")) as database, database:
        for table in lost:
            database.execute(f"DELETE FROM {table}")
    server.add_devices()
    assert run(server.emptier())
    server.collect_garbage()
    (name,) = server.zapfs.chunks.names()
    assert server.zapfs.store.chunks_live([chunk.chunk_id]) == {chunk.chunk_id: name.blob_id}
    assert (server.disk.stats().blobs, profile_number_of(name.blob_id)) == (0, profile.number)


@pytest.mark.parametrize("is_released", [False, True], ids=["replaced", "released"])
def test_chunk_without_a_version_is_left_alone_if_it_has_just_left_the_former_disk(server, monkeypatch, is_released):
    server.put(b"k", ORDINARY)
    chunk = server.entry(b"k")
    server.zapfs.delete(b"k")
    server.add_devices()
    store, find_references = server.zapfs.store, server.zapfs.store.chunk_references
    walks = spy(monkeypatch, store, "holders_walk")

    def find_references_late(*arguments):
        if passes(walks) and is_released:
            server.zapfs.gc.run()
        elif passes(walks):
            server.rewriter.replace_blob(chunk, b"", COLD.number)
            server.zapfs.gc.pause("for a test")  # or its release would be awaited
        return find_references(*arguments)

    monkeypatch.setattr(store, "chunk_references", find_references_late)
    assert run(server.emptier())
    profiles = [profile_number_of(each.blob_id) for each in server.env.store.names()]
    assert profiles == ([] if is_released else [COLD.number])


def test_damaged_object_delays_no_other_and_passes_become_rare_until_it_is_deleted(server, monkeypatch):
    fill(server, 2)
    server.disk.damage(server.entry(b"0").blob_id)
    server.add_devices()
    emptier, walks = server.emptier(), spy(monkeypatch, server.zapfs.store, "holders_walk")
    for _ in range(100):
        with suppress(Corrupt):
            assert not run(emptier)
    assert (server.profile_on_devices(b"1"), passes(walks)) == (STANDARD.number, 8)
    server.zapfs.delete(b"0")
    server.zapfs.gc.run()
    assert run(emptier)


def test_damaged_chunk_list_fails_the_pass_but_delays_no_other_object(server, tmp_path):
    fill(server, 2)
    with closing(sqlite3.connect(tmp_path / "zapfs.db")) as database, database:
        ref_id = server.current(b"0").ref_id
        database.execute("UPDATE content SET entries = substr(entries, 1, 51) WHERE ref_id = ?", (ref_id,))
    server.add_devices()
    emptier = server.emptier()
    for _ in range(3):  # after a pass that found nothing, the chunk would be moved without its version's class
        with pytest.raises(struct.error):
            any(run(emptier) for _ in range(5))
    assert server.profile_on_devices(b"1") == STANDARD.number


def test_restart_continues_the_pass_at_its_position(server, monkeypatch):
    objects = fill(server, 6)
    server.add_devices()
    emptier = server.emptier()
    while len(list(server.env.store.names())) < 4:
        assert emptier.step()
    pages = spy(monkeypatch, server.zapfs.store, "content_page")
    assert run(server.emptier())
    assert pages.call_count == 2
    server.disk.close()
    assert {key: server.zapfs.get(key) for key in objects} == objects


def test_restart_after_the_end_reads_no_rows_although_the_old_blobs_are_still_there(server, monkeypatch):
    fill(server, 6)
    server.add_devices()
    assert run(server.emptier())
    reads = [spy(monkeypatch, server.zapfs.store, name) for name in ("holders_walk", "chunks_live", "chunks_walk")]
    emptier = server.emptier()
    assert (emptier.step(), emptier.is_done, server.disk.stats().blobs) == (False, True, 6)
    assert [each.call_count for each in reads] == [0, 0, 0]


@pytest.mark.parametrize("is_another_disk", [False, True], ids=["files were put back", "restored to another disk"])
def test_position_is_discarded_if_the_former_disk_has_blobs_that_were_never_checked(server, is_another_disk):
    objects = fill(server, 3)
    name, data = server.disk.in_written_order()[0]
    server.disk.delete(name.blob_id)
    server.add_devices()
    emptier = server.emptier()
    assert run(emptier)
    if is_another_disk:
        server.collect_garbage()
    server.disk.put(name, memoryview(data))
    assert run(server.emptier("second" if is_another_disk else "first"))
    server.disk.close()
    assert {key: server.zapfs.get(key) for key in objects} == objects
