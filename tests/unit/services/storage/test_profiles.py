"""Storage classes as profiles: which one a write is kept under, and what that means for chunks and copies."""

from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from app.core import limits
from app.core.checksums import NOTHING_DECLARED
from app.core.errors import S3Error, Unavailable
from app.core.model import Attributes, Bucket, ChunkEntry
from app.core.placement.cluster_map import (
    EMPTY_PLACEMENT,
    profile_number_of,
)
from app.core.s3.headers import NO_WRITE_OPTIONS, WriteOptions
from app.services.context import ObjectRef, UploadBody
from app.services.s3.copy import CopyRequest, RenameRequest
from app.services.s3.multipart import UploadTarget
from app.services.s3.objects import ReadSelection
from app.services.storage.storage_classes import SINGLE_MACHINE_OPTIONS, ContentOptions, ProfileSelector
from tests.support.in_process_server import BytesBody
from tests.support.metadata_values import version
from tests.support.storage.chunk_stores import payload_of
from tests.support.storage.memory_cluster import placed
from tests.support.storage.profiles import COLD, LENGTH, Cluster, several


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with placed(COLD, 8) as env, closing(Cluster(tmp_path, env)) as made:
        yield made


def test_each_class_is_kept_under_its_profile_and_read_back(cluster: Cluster) -> None:
    data = payload_of(1, LENGTH)
    for storage_class, number in (("STANDARD", 1), ("COLD", 2), ("TINY", 3)):
        key = storage_class.encode()
        cluster.put(key, data, storage_class)
        assert cluster.kept(key) == {number}
        assert cluster.zapfs.get(key) == data


def test_the_same_bytes_are_shared_within_a_profile_and_never_across(cluster: Cluster) -> None:
    data = payload_of(1, LENGTH)
    for key, storage_class in ((b"a", "STANDARD"), (b"b", "STANDARD"), (b"c", "COLD")):
        cluster.put(key, data, storage_class)
    assert cluster.entries(b"a") == cluster.entries(b"b")
    assert len(list(cluster.env.store.names())) == 2


def test_a_class_without_a_profile_is_kept_as_standard_is(cluster: Cluster) -> None:
    cluster.put(b"k", payload_of(1, LENGTH), "STANDARD_IA")
    assert cluster.kept(b"k") == {1}


def test_unknown_storage_class_is_rejected(cluster: Cluster) -> None:
    with pytest.raises(S3Error) as refused:
        cluster.put(b"k", b"x", "WARM")
    assert refused.value.code == "InvalidStorageClass"


def test_a_bucket_may_name_the_class_its_standard_writes_are_kept_as(cluster: Cluster) -> None:
    assert cluster.bucket_profiles.get("bucket") == ""
    cluster.bucket_profiles.put("bucket", "COLD")
    assert cluster.bucket_profiles.get("bucket") == "COLD"
    for storage_class, number in (("STANDARD", 2), ("STANDARD_IA", 2), ("TINY", 3)):
        cluster.put(b"k", payload_of(1, LENGTH), storage_class)
        assert cluster.kept(b"k") == {number}
    assert cluster.zapfs.store.current(cluster.zapfs.store.bucket_get("bucket").bucket_id, b"k")
    cluster.bucket_profiles.delete("bucket")
    cluster.bucket_profiles.delete("bucket")
    cluster.put(b"k", payload_of(1, LENGTH))
    assert cluster.kept(b"k") == {1}


def test_unknown_storage_class_or_bucket_is_rejected(cluster: Cluster) -> None:
    with pytest.raises(S3Error) as refused:
        cluster.bucket_profiles.put("bucket", "WARM")
    assert refused.value.code == "InvalidStorageClass"
    for ask in (cluster.bucket_profiles.get, cluster.bucket_profiles.delete):
        with pytest.raises(S3Error) as absent:
            ask("nowhere")
        assert absent.value.code == "NoSuchBucket"


def test_profile_sets_inline_size_limit(cluster: Cluster) -> None:
    cluster.put(b"small", b"x" * 100, "TINY")
    cluster.put(b"large", b"x" * 101, "TINY")
    assert (cluster.kept(b"small"), cluster.kept(b"large")) == ({0}, {3})


def test_copy_shares_chunks_within_profile_and_rewrites_them_across_profiles(cluster: Cluster) -> None:
    data = payload_of(1, LENGTH)
    cluster.put(b"source", data)
    for storage_class, number in (("STANDARD", 1), ("COLD", 2)):
        wanted = NO_WRITE_OPTIONS._replace(attributes=Attributes(storage_class=storage_class))
        request = CopyRequest(ObjectRef("bucket", b"source"), ReadSelection(), ObjectRef("bucket", b"copy"), wanted)
        cluster.zapfs.copying.copy(cluster.zapfs.call(), request)
        assert cluster.kept(b"copy") == {number}
        assert (cluster.entries(b"copy") == cluster.entries(b"source")) == (number == 1)
        assert cluster.zapfs.get(b"copy") == data


def test_rename_moves_no_data_after_class_is_redefined(cluster: Cluster) -> None:
    cluster.put(b"old", payload_of(1, LENGTH))
    before = cluster.entries(b"old")
    cluster.bucket_profiles.put("bucket", "COLD")
    cluster.zapfs.renaming.rename(cluster.zapfs.call(), RenameRequest(ObjectRef("bucket", b"new"), b"old"))
    assert cluster.entries(b"new") == before


def test_parts_are_kept_as_their_upload_asks(cluster: Cluster) -> None:
    zapfs = cluster.zapfs
    wanted = WriteOptions(Attributes(storage_class="COLD"))
    upload = zapfs.multipart.create(zapfs.call(), ObjectRef("bucket", b"k"), wanted, "", "")
    target = UploadTarget(ObjectRef("bucket", b"k"), upload.upload_id.hex())
    data = payload_of(1, 9 * limits.MIB)
    zapfs.multipart.upload_part(zapfs.call(), target, 1, UploadBody(BytesBody(data), NOTHING_DECLARED))
    page = zapfs.store.content_page(zapfs.store.parts_scan(upload.upload_id, 0, 1)[0].ref_id, 0)
    assert {profile_number_of(entry.blob_id) for entry in page.chunks} == {2}


def test_on_a_single_machine_there_are_no_profiles() -> None:
    bucket = Bucket(b"\x01", "b", "o", 0, configs={"profile": b"COLD"})
    assert (
        ProfileSelector(lambda: EMPTY_PLACEMENT).options_for(bucket, "COLD")
        == SINGLE_MACHINE_OPTIONS
        == ContentOptions(0, limits.INLINE_BYTES_MAX)
    )
    source = version(b"key", bytes(16), 1, bucket.bucket_id)
    assert SINGLE_MACHINE_OPTIONS.is_satisfied_by(source, [ChunkEntry(bytes(32), bytes(16), 1)])
    assert not ContentOptions(partition=9).is_satisfied_by(source, [])


def test_a_cluster_without_a_profile_for_standard_is_unavailable() -> None:
    placement = replace(several(), classes={"COLD": 2})
    bucket = Bucket(b"b", "b", "o", 0)
    with pytest.raises(Unavailable):
        ProfileSelector(lambda: placement).options_for(bucket, "STANDARD")
    assert ProfileSelector(lambda: placement).options_for(bucket, "COLD").profile == 2


def test_collection_removes_every_fragment_of_unreferenced_chunk(cluster: Cluster) -> None:
    cluster.put(b"k", payload_of(1, LENGTH), "COLD")
    cluster.zapfs.delete(b"k")
    for _ in range(2):  # released and queued, then removed
        cluster.zapfs.now_ms += 1_000_000
        cluster.zapfs.gc.run()
    assert list(cluster.env.store.names()) == []
    assert cluster.env.store.stats().blobs == 0
