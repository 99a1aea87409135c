"""A GET reads its bucket and its key in one round trip, and decides from nothing older."""

from contextlib import closing
from dataclasses import replace

import pytest

from app.adapters.metadata import mysql
from app.core.errors import S3Error
from app.services.s3.buckets import NewBucket
from tests.support import sql_server
from tests.support.in_process_server import InProcessServer

pytestmark = pytest.mark.system


@pytest.fixture
def gateways(tmp_path):
    """Two gateways with one database, and a bucket that the first has read."""
    sql_server.shared().wipe()
    with (
        closing(InProcessServer(tmp_path, url=sql_server.shared().url())) as first,
        closing(InProcessServer(tmp_path, url=sql_server.shared().url())) as second,
    ):
        second.now_ms += 1  # for other ids
        first.buckets.create(first.call(), "bucket", NewBucket())
        first.put(b"key", b"old")
        yield first, second


def test_get_takes_one_round_trip(gateways, monkeypatch):
    trips, run = [], mysql.run_statements
    monkeypatch.setattr(mysql, "run_statements", lambda *given: trips.append(given) or run(*given))
    assert gateways[0].get(b"key") == b"old"
    assert len(trips) == 1
    with pytest.raises(S3Error, match="NoSuchKey"):
        gateways[0].get(b"absent")
    assert len(trips) == 3


def test_bucket_that_another_gateway_deleted_and_created_again_is_read_again(gateways):
    first, second = gateways
    second.delete(b"key")
    second.buckets.delete(second.call(), "bucket")
    second.buckets.create(second.call(), "bucket", NewBucket())
    second.put(b"key", b"new")
    assert first.get(b"key") == b"new"
    second.delete(b"key")
    second.buckets.delete(second.call(), "bucket")
    with pytest.raises(S3Error, match="NoSuchBucket"):
        first.get(b"key")


def test_bucket_comes_with_the_change_of_another_gateway(gateways):
    first, second = gateways
    bucket_id = first.store.bucket_get("bucket").bucket_id
    changed = second.store.bucket_amend(bucket_id, lambda bucket: replace(bucket, configs={"policy": b"{}"}))
    found = first.store.bucket_with_current("bucket", b"key")
    assert found == (changed, second.store.current_with_content(bucket_id, b"key"))
