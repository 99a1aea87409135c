"""Use cases on configurations over the real store: permission first, limits, and documents that became unreadable."""

from dataclasses import replace

import pytest

from app.core import limits
from app.core.errors import Corrupt, S3Error
from app.core.s3 import buckets
from app.services.auth.acls import BucketRef
from app.services.context import ANONYMOUS_CALLER
from app.services.s3.buckets import BucketConfigs
from app.services.s3.tags_and_locks import ObjectTags, TaggingTarget
from tests.support.in_process_server import InProcessServer

BUCKET = BucketRef("bucket")
TAGS = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"


def metrics(name: str) -> bytes:
    return f"<MetricsConfiguration><Id>{name}</Id></MetricsConfiguration>".encode()


def test_document_of_anonymous_caller_is_not_read(zapfs: InProcessServer) -> None:
    configs = BucketConfigs(zapfs.store, zapfs.guard)

    def unread() -> bytes:
        raise AssertionError("the body was read before the permission was known")

    for call in (
        lambda: configs.put(zapfs.call(ANONYMOUS_CALLER), BUCKET, buckets.TAGGING, unread),
        lambda: configs.put_named(zapfs.call(ANONYMOUS_CALLER), BUCKET, buckets.METRICS, "a", unread),
        lambda: configs.get(zapfs.call(ANONYMOUS_CALLER), BUCKET, buckets.TAGGING),
        lambda: configs.delete(zapfs.call(ANONYMOUS_CALLER), BUCKET, buckets.TAGGING),
        lambda: configs.list_named(zapfs.call(ANONYMOUS_CALLER), BUCKET, buckets.METRICS, ""),
    ):
        with pytest.raises(S3Error) as caught:
            call()
        assert caught.value.code == "AccessDenied"


def test_a_stored_document_that_no_longer_parses_is_corrupt_and_not_absent(zapfs: InProcessServer) -> None:
    configs = BucketConfigs(zapfs.store, zapfs.guard)
    configs.put(zapfs.call(), BUCKET, buckets.TAGGING, lambda: TAGS)
    assert b"<Key>a</Key>" in configs.get(zapfs.call(), BUCKET, buckets.TAGGING)
    bucket = zapfs.store.bucket_get("bucket")
    zapfs.store.bucket_amend(bucket.bucket_id, lambda b: replace(b, configs={"tagging": b"<Tagging><Odd/></Tagging>"}))
    with pytest.raises(Corrupt):
        configs.get(zapfs.call(), BUCKET, buckets.TAGGING)


def test_a_configuration_leaves_the_others_alone(zapfs: InProcessServer) -> None:
    configs = BucketConfigs(zapfs.store, zapfs.guard)
    configs.put(zapfs.call(), BUCKET, buckets.TAGGING, lambda: TAGS)
    payment = b"<RequestPaymentConfiguration><Payer>Requester</Payer></RequestPaymentConfiguration>"
    configs.put(zapfs.call(), BUCKET, buckets.PAYMENT, lambda: payment)
    configs.delete(zapfs.call(), BUCKET, buckets.PAYMENT)
    configs.delete(zapfs.call(), BUCKET, buckets.PAYMENT)
    assert set(zapfs.store.bucket_get("bucket").configs) >= {"tagging"}
    assert "requestPayment" not in zapfs.store.bucket_get("bucket").configs


def test_a_bucket_has_up_to_a_thousand_of_a_kind(zapfs: InProcessServer) -> None:
    configs = BucketConfigs(zapfs.store, zapfs.guard)
    bucket_id = zapfs.store.bucket_get("bucket").bucket_id
    limit = limits.NAMED_CONFIGS_MAX
    for number in range(limit):
        name = f"n{number:04}"
        zapfs.store.config_put(bucket_id, "metrics", name, buckets.METRICS.grammar.canonical(metrics(name)), limit)
    with pytest.raises(S3Error) as caught:
        configs.put_named(zapfs.call(), BUCKET, buckets.METRICS, "more", lambda: metrics("more"))
    assert caught.value.code == "TooManyConfigurations"
    configs.put_named(zapfs.call(), BUCKET, buckets.METRICS, "n0000", lambda: metrics("n0000"))
    pages, after = 0, ""
    while pages == 0 or after:
        page = configs.list_named(zapfs.call(), BUCKET, buckets.METRICS, after)
        pages, after = pages + 1, page.next_after
        assert len(page.documents) == limits.NAMED_CONFIGS_PAGE
    assert pages == limit // limits.NAMED_CONFIGS_PAGE


def test_tags_of_missing_resource_cannot_be_read_or_changed(zapfs: InProcessServer) -> None:
    tagging = ObjectTags(zapfs.store, zapfs.guard)
    for version, code in ((None, "NoSuchKey"), ("null", "NoSuchVersion"), ("odd", "InvalidArgument")):
        for ask in (
            lambda target: tagging.get(zapfs.call(), target),
            lambda target: tagging.put(zapfs.call(), target, {"a": "b"}),
            lambda target: tagging.delete(zapfs.call(), target),
        ):
            with pytest.raises(S3Error) as caught:
                ask(TaggingTarget("bucket", b"k", version))
            assert caught.value.code == code


def test_tags_change_nothing_else_of_a_version(zapfs: InProcessServer) -> None:
    zapfs.put(b"k", b"data")
    tagging = ObjectTags(zapfs.store, zapfs.guard)
    before = tagging.get(zapfs.call(), TaggingTarget("bucket", b"k"))
    after = tagging.put(zapfs.call(), TaggingTarget("bucket", b"k"), {"a": "b"})
    assert replace(after.attributes, tags={}) == before.attributes
    assert (after.etag, after.seq, after.modified_ms) == (before.etag, before.seq, before.modified_ms)
    assert tagging.delete(zapfs.call(), TaggingTarget("bucket", b"k")).attributes.tags == {}
