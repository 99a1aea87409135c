"""Transitions to a class with another profile: the chunks are written again, and the version's bytes stay the same."""

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from app.core import limits
from app.core.checksums import NOTHING_DECLARED
from app.core.errors import Conflict, Corrupt, Missing, S3Error, Unavailable
from app.core.model import Attributes, ChunkEntry, Version
from app.core.placement.cluster_map import fragment_id, profile_number_of
from app.core.s3.encryption import parse_encryption_headers
from app.core.s3.headers import WriteOptions
from app.core.s3.multipart import RequestedPart
from app.ports.storage import BlobName
from app.runtime.tasks import Throttle
from app.services.background.lifecycle import StorageClassTransitions
from app.services.background.rewriting import ChunkRewriter, FormerDiskEmptier
from app.services.context import ObjectRef, UploadBody
from app.services.s3.multipart import UploadTarget
from tests.chunk_room import payload_of
from tests.house import QUARANTINE_S, BytesBody
from tests.placed_room import placed
from tests.unit.test_profiles import COLD, LENGTH, Cluster

GRACE_MS = 300_000


class Rig(Cluster):
    """A cluster whose lifecycle may move objects."""

    def __init__(self, *where: object) -> None:
        super().__init__(*where)  # type: ignore[arg-type]
        house = self.house
        rewriting = ChunkRewriter(house.store, house.chunks, self.profiles, house.offload, house.sources, GRACE_MS)
        self.transitions = StorageClassTransitions(house.store, {"STANDARD", "COLD"}, rewriting.rewrite)

    def current(self, key: bytes) -> Version:
        return self.house.store.current(self.house.store.bucket_get("bucket").bucket_id, key)

    def move(self, key: bytes, storage_class: str = "COLD") -> Version:
        return self.transitions.move(self.house.store.bucket_get("bucket"), self.current(key), storage_class)

    def blobs(self, key: bytes) -> list[ChunkEntry]:
        return [each for each in self.entries(key) if isinstance(each, ChunkEntry)]


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[Rig]:
    with placed(COLD, 8) as room:
        yield Rig(tmp_path, room)


def test_a_moved_object_is_kept_as_its_new_class_says_and_reads_the_same(rig: Rig) -> None:
    data = payload_of(1, LENGTH)
    rig.put(b"k", data)
    before = rig.current(b"k")
    moved = rig.move(b"k")
    assert rig.kept(b"k") == {2}
    assert rig.house.get(b"k") == data
    assert (moved.ref_id, moved.version_id, moved.etag) == (before.ref_id, before.version_id, before.etag)
    assert moved.attributes.storage_class == "COLD"
    rig.move(b"k", "STANDARD")
    assert rig.kept(b"k") == {1}
    assert rig.house.get(b"k") == data


def test_what_others_share_stays_and_what_nobody_needs_any_more_goes_after_the_grace(rig: Rig) -> None:
    data = payload_of(1, LENGTH)
    rig.put(b"a", data)
    rig.put(b"b", data)
    rig.move(b"a")
    assert rig.house.get(b"b") == data
    rig.move(b"b")
    assert rig.entries(b"a") == rig.entries(b"b")  # deduplicated in the new profile as in the old
    rig.house.now_ms += GRACE_MS + limits.ORPHAN_SECONDS_MIN * 1000
    for _ in range(2):
        rig.house.gc.run()
    assert [name.blob_id for name in rig.room.store.names()] == [rig.blobs(b"a")[0].blob_id]
    assert rig.house.get(b"a") == rig.house.get(b"b") == data


def test_parts_and_inline_contents_move_too(rig: Rig) -> None:
    house = rig.house
    upload = house.multipart.create(house.call(), ObjectRef("bucket", b"k"), WriteOptions(Attributes()), "", "")
    target = UploadTarget(ObjectRef("bucket", b"k"), upload.upload_id.hex())
    pieces = [payload_of(1, limits.PART_BYTES_MIN), payload_of(2, 10)]
    parts = [
        house.multipart.upload_part(house.call(), target, number, UploadBody(BytesBody(piece), NOTHING_DECLARED)).part
        for number, piece in enumerate(pieces, 1)
    ]
    house.multipart.complete(house.call(), target, [RequestedPart(p.number, p.etag, {}) for p in parts], None)
    rig.move(b"k")
    assert rig.kept(b"k") == {0, 2}
    assert house.get(b"k") == b"".join(pieces)


def test_former_disk_is_emptied_of_the_parts_of_open_uploads(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("app.services.background.rewriting._PAGE_VERSIONS", 2)
    house, name, uploads = rig.house, ObjectRef("bucket", b"k"), []
    for seed in range(3):
        upload = house.multipart.create(house.call(), name, WriteOptions(Attributes()), "", "")
        target, data = UploadTarget(name, upload.upload_id.hex()), payload_of(seed, 100_000)
        part = house.multipart.upload_part(house.call(), target, 1, UploadBody(BytesBody(data), NOTHING_DECLARED)).part
        uploads.append((target, part, data))
    rig.put(b"object", payload_of(9, 100_000))
    old = {each.blob_id for each in rig.room.store.names()}
    former: Any = SimpleNamespace(has_many=lambda blob_ids: [blob_id in old for blob_id in blob_ids])
    profiles: Any = SimpleNamespace(options_for=lambda bucket, _: rig.profiles.options_for(bucket, "COLD"))
    rewriter = ChunkRewriter(house.store, house.chunks, profiles, house.offload, house.sources, GRACE_MS)
    emptier = FormerDiskEmptier(house.store, former, rewriter, profiles, Throttle(lambda: 0, float, bool))
    while emptier.step():
        pass
    assert house.chunks.delete_many(list(old)) == [True] * 4
    assert house.get(b"object") == payload_of(9, 100_000)
    for target, part, data in uploads:
        house.multipart.complete(house.call(), target, [RequestedPart(1, part.etag, {})], None)
        assert house.get(b"k") == data


def test_an_encrypted_object_moves_as_it_is_stored_and_opens_as_before(rig: Rig) -> None:
    house, data = rig.house, payload_of(3, LENGTH)
    wanted = WriteOptions(Attributes(), encryption=parse_encryption_headers({"x-amz-server-side-encryption": "AES256"}))
    house.objects.put(house.call(), ObjectRef("bucket", b"k"), wanted, UploadBody(BytesBody(data), NOTHING_DECLARED))
    before = rig.current(b"k")
    stored = [entry.chunk_id[:31] for entry in house.store.content_page(before.ref_id, 0).chunks]
    rig.move(b"k")
    after = house.store.content_page(before.ref_id, 0).chunks
    assert [entry.chunk_id[:31] for entry in after] == stored
    assert {profile_number_of(entry.blob_id) for entry in after} == {2}
    assert house.get(b"k") == data


def test_a_damaged_chunk_is_not_written_again_and_the_version_stays_as_it_is(rig: Rig) -> None:
    rig.put(b"k", payload_of(1, LENGTH))
    blob_id = rig.blobs(b"k")[0].blob_id
    for index, number in enumerate(rig.room.placement.homes(blob_id)):
        rig.room.devices[number].rotten.add(fragment_id(blob_id, index))
    with pytest.raises(Corrupt):
        rig.move(b"k")
    assert rig.current(b"k").attributes.storage_class == "STANDARD"
    assert rig.kept(b"k") == {1}


def test_a_move_that_was_cut_off_goes_on_where_it_ended(rig: Rig) -> None:
    data = payload_of(1, 2 * limits.CHUNK_BYTES_MAX + 5)
    rig.put(b"k", data)
    last = rig.blobs(b"k")[-1].blob_id
    rig.room.stop(*rig.room.placement.homes(last))
    with pytest.raises(Unavailable):
        rig.move(b"k")
    rig.room.start()
    assert rig.house.get(b"k") == data  # whatever was moved by then
    rig.move(b"k")
    assert rig.kept(b"k") == {2}
    assert rig.house.get(b"k") == data


def test_a_version_replaced_meanwhile_is_left_alone(rig: Rig) -> None:
    rig.put(b"k", payload_of(1, LENGTH))
    judged = rig.current(b"k")
    rig.put(b"k", payload_of(2, LENGTH))
    with pytest.raises(Conflict):
        rig.transitions.move(rig.house.store.bucket_get("bucket"), judged, "COLD")
    assert rig.kept(b"k") == {1}


class Suspended:
    """A chunk store whose caller sleeps for long after each put, while others go on."""

    def __init__(self, rig: Rig) -> None:
        self._rig = rig

    def __getattr__(self, name: str) -> Any:
        return getattr(self._rig.house.chunks, name)

    def put(self, name: BlobName, data: memoryview) -> None:
        house = self._rig.house
        house.chunks.put(name, data)
        for _ in range(4):
            house.now_ms += QUARANTINE_S * 1000
            house.gc.run()


def test_a_move_that_stood_still_for_hours_does_not_refer_to_what_was_collected_meanwhile(rig: Rig) -> None:
    house, data = rig.house, payload_of(1, LENGTH)
    rig.put(b"k", data)
    rewriting = ChunkRewriter(house.store, Suspended(rig), rig.profiles, house.offload, house.sources, GRACE_MS)
    with pytest.raises(Conflict):
        rewriting.rewrite(house.store.bucket_get("bucket"), rig.current(b"k"), "COLD")
    assert rig.kept(b"k") == {1}
    assert house.get(b"k") == data


def test_a_put_whose_machine_was_suspended_does_not_commit(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    store = type(rig.house.chunks)
    put = store.put

    def suspended(chunks: Any, name: BlobName, data: memoryview) -> None:
        put(chunks, name, data)
        rig.house.now_ms += (limits.ATTEMPT_SECONDS_MAX + 1) * 1000

    monkeypatch.setattr(store, "put", suspended)
    with pytest.raises(S3Error, match="SlowDown"):
        rig.put(b"k", payload_of(1, LENGTH))
    with pytest.raises(Missing):
        rig.current(b"k")
