"""Objects whose data the primary has moved to a tier."""

import pytest

from app.core import limits
from tests.support.in_process_server import noise
from tests.support.job_server import SSE_C, SSE_S3
from tests.support.remotes.tiered_server import Tiers

COLD = {"x-amz-storage-class": "COLD"}


@pytest.fixture
def tiers(pair, tmp_path) -> Tiers:
    return Tiers(tmp_path, pair.primary.remote, pair.primary.zapfs)


def stored(server):
    return server.store.current(server.store.bucket_get("bucket").bucket_id, b"cold")


@pytest.mark.parametrize(("size", "encryption"), [(10, {}), (70_000, {}), (70_000, SSE_S3), (10, SSE_C)])
def test_tiered_data_is_copied_into_the_storage_of_the_follower(pair, tiers, size, encryption):
    pair.primary.ok("PUT", "/bucket/cold", noise(size), COLD | encryption)
    tiers.work(2)
    assert not stored(pair.primary).attributes.is_here
    pair.drain()
    assert stored(pair.follower).attributes.tier is None
    assert pair.follower.ok("GET", "/bucket/cold", headers=SSE_C if encryption is SSE_C else {}).body == noise(size)
    pair.follower.zapfs.check()


def test_a_move_to_a_tier_is_neither_copied_again_nor_a_difference(pair, tiers):
    pair.primary.ok("PUT", "/bucket/cold", noise(70_000), COLD | SSE_S3)
    pair.drain()
    before = stored(pair.follower)
    tiers.work(2)
    assert not stored(pair.primary).attributes.is_here
    pair.follower.admin.compare()
    pair.drain()
    assert stored(pair.follower) == before
    assert pair.follower.conditions() == []


def test_a_tiered_object_with_parts_follows(pair, tiers, monkeypatch):
    monkeypatch.setattr(limits, "PART_BYTES_MIN", 1)
    upload = pair.primary.ok("POST", "/bucket/cold?uploads", headers=COLD | SSE_S3).body.decode()
    target = f"/bucket/cold?uploadId={upload.partition('<UploadId>')[2].partition('<')[0]}"
    parts = ""
    for number in (1, 3):
        etag = pair.primary.ok("PUT", f"{target}&partNumber={number}", noise(70_000, number)).headers["ETag"]
        parts += f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
    pair.primary.ok("POST", target, f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode())
    tiers.work(2)
    assert not stored(pair.primary).attributes.is_here
    pair.drain()
    assert pair.follower.ok("GET", "/bucket/cold").body == noise(70_000, 1) + noise(70_000, 3)


def test_a_former_primary_keeps_reading_its_own_tier_and_follows_changes_of_tags(pair, tiers):
    former = pair.primary
    former.ok("PUT", "/bucket/cold", noise(70_000), COLD | SSE_S3)
    tiers.work(2)
    pair.drain()
    pair.switch()
    tagging = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
    pair.primary.ok("PUT", "/bucket/cold?tagging", tagging)
    pair.drain()
    assert stored(former).attributes.tags == {"a": "b"}
    assert not stored(former).attributes.is_here
    assert former.ok("GET", "/bucket/cold").body == noise(70_000)
    tiers.check()
