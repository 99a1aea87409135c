"""Transitions to a class with another profile: the chunks are written again, and the version's bytes stay the same."""

import itertools
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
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
from app.services.background.rewriting import ChunkRewriter, PacedRewriter, RewriteUnfinished
from app.services.context import ObjectRef, UploadBody
from app.services.s3.multipart import UploadTarget
from tests.support.in_process_server import QUARANTINE_S, BytesBody
from tests.support.storage.chunk_stores import payload_of
from tests.support.storage.memory_cluster import placed
from tests.support.storage.profiles import COLD, LENGTH, Cluster

GRACE_MS = 300_000


class Rig(Cluster):
    """A cluster whose lifecycle may move objects."""

    def __init__(self, *where: object) -> None:
        super().__init__(*where)  # type: ignore[arg-type]
        zapfs = self.zapfs
        rewriting = ChunkRewriter(zapfs.store, zapfs.chunks, self.profiles, zapfs.offload, zapfs.sources, GRACE_MS)
        self.transitions = StorageClassTransitions(zapfs.store, {"STANDARD", "COLD"}, rewriting.rewrite)

    def current(self, key: bytes) -> Version:
        return self.zapfs.store.current(self.zapfs.store.bucket_get("bucket").bucket_id, key)

    def move(self, key: bytes, storage_class: str = "COLD") -> Version:
        return self.transitions.move(self.zapfs.store.bucket_get("bucket"), self.current(key), storage_class)

    def blobs(self, key: bytes) -> list[ChunkEntry]:
        return [each for each in self.entries(key) if isinstance(each, ChunkEntry)]


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[Rig]:
    with placed(COLD, 8) as env, closing(Rig(tmp_path, env)) as made:
        yield made


def test_a_moved_object_is_kept_as_its_new_class_says_and_reads_the_same(rig: Rig) -> None:
    data = payload_of(1, LENGTH)
    rig.put(b"k", data)
    before = rig.current(b"k")
    moved = rig.move(b"k")
    assert rig.kept(b"k") == {2}
    assert rig.zapfs.get(b"k") == data
    assert (moved.ref_id, moved.version_id, moved.etag) == (before.ref_id, before.version_id, before.etag)
    assert moved.attributes.storage_class == "COLD"
    rig.move(b"k", "STANDARD")
    assert rig.kept(b"k") == {1}
    assert rig.zapfs.get(b"k") == data


def test_shared_chunks_stay_and_unreferenced_chunks_are_collected_after_grace(rig: Rig) -> None:
    data = payload_of(1, LENGTH)
    rig.put(b"a", data)
    rig.put(b"b", data)
    rig.move(b"a")
    assert rig.zapfs.get(b"b") == data
    rig.move(b"b")
    assert rig.entries(b"a") == rig.entries(b"b")  # deduplicated in the new profile as in the old
    rig.zapfs.now_ms += GRACE_MS + limits.ORPHAN_SECONDS_MIN * 1000
    for _ in range(2):
        rig.zapfs.gc.run()
    assert [name.blob_id for name in rig.env.store.names()] == [rig.blobs(b"a")[0].blob_id]
    assert rig.zapfs.get(b"a") == rig.zapfs.get(b"b") == data


def test_parts_and_inline_contents_move_too(rig: Rig) -> None:
    zapfs = rig.zapfs
    upload = zapfs.multipart.create(zapfs.call(), ObjectRef("bucket", b"k"), WriteOptions(Attributes()), "", "")
    target = UploadTarget(ObjectRef("bucket", b"k"), upload.upload_id.hex())
    pieces = [payload_of(1, limits.PART_BYTES_MIN), payload_of(2, 10)]
    parts = [
        zapfs.multipart.upload_part(zapfs.call(), target, number, UploadBody(BytesBody(piece), NOTHING_DECLARED)).part
        for number, piece in enumerate(pieces, 1)
    ]
    zapfs.multipart.complete(zapfs.call(), target, [RequestedPart(p.number, p.etag, {}) for p in parts], None)
    rig.move(b"k")
    assert rig.kept(b"k") == {0, 2}
    assert zapfs.get(b"k") == b"".join(pieces)


def test_an_encrypted_object_moves_as_it_is_stored_and_opens_as_before(rig: Rig) -> None:
    zapfs, data = rig.zapfs, payload_of(3, LENGTH)
    wanted = WriteOptions(Attributes(), encryption=parse_encryption_headers({"x-amz-server-side-encryption": "AES256"}))
    zapfs.objects.put(zapfs.call(), ObjectRef("bucket", b"k"), wanted, UploadBody(BytesBody(data), NOTHING_DECLARED))
    before = rig.current(b"k")
    stored = [entry.chunk_id[:31] for entry in zapfs.store.content_page(before.ref_id, 0).chunks]
    rig.move(b"k")
    after = zapfs.store.content_page(before.ref_id, 0).chunks
    assert [entry.chunk_id[:31] for entry in after] == stored
    assert {profile_number_of(entry.blob_id) for entry in after} == {2}
    assert zapfs.get(b"k") == data


def test_a_damaged_chunk_is_not_written_again_and_the_version_stays_as_it_is(rig: Rig) -> None:
    rig.put(b"k", payload_of(1, LENGTH))
    blob_id = rig.blobs(b"k")[0].blob_id
    for index, number in enumerate(rig.env.placement.homes(blob_id)):
        rig.env.devices[number].rotten.add(fragment_id(blob_id, index))
    with pytest.raises(Corrupt):
        rig.move(b"k")
    assert rig.current(b"k").attributes.storage_class == "STANDARD"
    assert rig.kept(b"k") == {1}


def test_a_chunk_that_was_written_wrongly_does_not_replace_the_old_one(rig: Rig, monkeypatch) -> None:
    data, put = payload_of(1, LENGTH), type(rig.zapfs.chunks).put
    rig.put(b"k", data)
    monkeypatch.setattr(type(rig.zapfs.chunks), "put", lambda store, name, _: put(store, name, memoryview(data[::-1])))
    with pytest.raises(Corrupt):
        rig.move(b"k")
    assert rig.kept(b"k") == {1}
    assert rig.zapfs.get(b"k") == data


def test_interrupted_move_resumes_at_its_position(rig: Rig) -> None:
    data = payload_of(1, 2 * limits.CHUNK_BYTES_MAX + 5)
    rig.put(b"k", data)
    last = rig.blobs(b"k")[-1].blob_id
    rig.env.stop(*rig.env.placement.homes(last))
    with pytest.raises(Unavailable):
        rig.move(b"k")
    rig.env.start()
    assert rig.zapfs.get(b"k") == data  # whatever was moved by then
    rig.move(b"k")
    assert rig.kept(b"k") == {2}
    assert rig.zapfs.get(b"k") == data


def test_a_version_replaced_meanwhile_is_left_alone(rig: Rig) -> None:
    rig.put(b"k", payload_of(1, LENGTH))
    judged = rig.current(b"k")
    rig.put(b"k", payload_of(2, LENGTH))
    with pytest.raises(Conflict):
        rig.transitions.move(rig.zapfs.store.bucket_get("bucket"), judged, "COLD")
    assert rig.kept(b"k") == {1}


class Suspended:
    """A chunk store whose caller sleeps for long after each put, while others continue."""

    def __init__(self, rig: Rig) -> None:
        self._rig = rig

    def __getattr__(self, name: str) -> Any:
        return getattr(self._rig.zapfs.chunks, name)

    def put(self, name: BlobName, data: memoryview) -> None:
        zapfs = self._rig.zapfs
        zapfs.chunks.put(name, data)
        for _ in range(4):
            zapfs.now_ms += QUARANTINE_S * 1000
            zapfs.gc.run()


def test_stalled_move_does_not_reference_collected_chunks(rig: Rig) -> None:
    zapfs, data = rig.zapfs, payload_of(1, LENGTH)
    rig.put(b"k", data)
    rewriting = ChunkRewriter(zapfs.store, Suspended(rig), rig.profiles, zapfs.offload, zapfs.sources, GRACE_MS)
    with pytest.raises(Conflict):
        rewriting.rewrite(zapfs.store.bucket_get("bucket"), rig.current(b"k"), "COLD")
    assert rig.kept(b"k") == {1}
    assert zapfs.get(b"k") == data


def test_a_put_whose_machine_was_suspended_does_not_commit(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    store = type(rig.zapfs.chunks)
    put = store.put

    def suspended(chunks: Any, name: BlobName, data: memoryview) -> None:
        put(chunks, name, data)
        rig.zapfs.now_ms += (limits.ATTEMPT_SECONDS_MAX + 1) * 1000

    monkeypatch.setattr(store, "put", suspended)
    with pytest.raises(S3Error, match="SlowDown"):
        rig.put(b"k", payload_of(1, LENGTH))
    with pytest.raises(Missing):
        rig.current(b"k")


def test_a_large_version_is_rewritten_in_parts_at_the_rate_of_the_throttle(rig: Rig, monkeypatch) -> None:
    monkeypatch.setattr("app.services.background.rewriting.LARGE_VERSION_BYTES", LENGTH - 1)
    zapfs, data, throttle = rig.zapfs, payload_of(1, LENGTH), Throttle(lambda: 0, float, bool)
    rig.put(b"k", data)
    rewriter = ChunkRewriter(zapfs.store, zapfs.chunks, rig.profiles, zapfs.offload, zapfs.sources, GRACE_MS)
    paced = PacedRewriter(rewriter, throttle, itertools.count(0, 10).__next__)
    rig.transitions = StorageClassTransitions(zapfs.store, {"COLD"}, paced.rewrite)
    for _ in rig.blobs(b"k"):
        with pytest.raises(RewriteUnfinished):
            rig.move(b"k")
        assert zapfs.get(b"k") == data
    assert (rig.move(b"k").attributes.storage_class, throttle.spent) == ("COLD", LENGTH)
