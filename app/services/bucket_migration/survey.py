"""Lists the buckets of a remote with their sizes, in bounded time, so that a user can choose what to migrate."""

import json
from collections.abc import Collection, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Final

import gevent
from gevent.pool import Pool

from app.core.errors import CommandRefused, Missing, Unavailable
from app.core.limits import LIST_KEYS_MAX, MIB
from app.core.s3.migration import SourceMarker
from app.ports.remotes import RemoteRefusal, Remotes, RemoteStore
from app.services.bucket_migration.source import SourceBucket

_SECONDS_MAX: Final = 5  # for all listings together
_PAGES_MAX: Final = 10  # of one bucket
_BUCKETS_AT_ONCE: Final = 8
_USAGE_BYTES_MAX: Final = 16 * MIB


@dataclass(slots=True)
class SurveyedBucket:
    """The objects or versions of a bucket. `accuracy`: exact, estimate (MinIO's last scan), minimum or unknown."""

    name: str
    objects: int = 0
    bytes: int = 0
    accuracy: str = "unknown"


def survey(remotes: Remotes, name: str) -> tuple[list[SurveyedBucket], bool]:
    """As `measure_buckets`, for the current objects of all buckets. Raises CommandRefused."""
    try:
        remote = remotes.get(name)
        names = sorted(list_buckets(remote))
    except Missing as error:
        raise CommandRefused("NoSuchEntity", str(error)) from error
    except (RemoteRefusal, Unavailable) as error:
        raise CommandRefused("RemoteRefused", f"The buckets of {name} cannot be listed: {error}") from error
    return measure_buckets(remote, names, ())


def list_buckets(remote: RemoteStore) -> set[str]:
    """Raises RemoteRefusal, Unavailable."""
    try:  # AWS rejects a request without MaxBuckets from accounts that may have more than 10,000
        response = remote.call("list_buckets", MaxBuckets=LIST_KEYS_MAX)
    except RemoteRefusal as refusal:
        if refusal.status != 400 and not refusal.is_unsupported:
            raise
        response = remote.call("list_buckets")
    names, tokens = {bucket["Name"] for bucket in response.get("Buckets", ())}, set()
    while token := response.get("ContinuationToken"):
        if token in tokens:
            raise Unavailable(f"{remote.remote.url} keeps returning the same page of buckets")
        tokens.add(token)
        response = remote.call("list_buckets", MaxBuckets=LIST_KEYS_MAX, ContinuationToken=token)
        names |= {bucket["Name"] for bucket in response.get("Buckets", ())}
    return names


def measure_buckets(
    remote: RemoteStore, names: Sequence[str], versioned: Collection[str]
) -> tuple[list[SurveyedBucket], bool]:
    """The buckets, and whether the remote serves MinIO's admin API to its key. `versioned`: the buckets of which all
    versions are counted."""
    buckets = [SurveyedBucket(name) for name in names]
    pool = Pool(min(_BUCKETS_AT_ONCE, remote.remote.requests))
    with gevent.Timeout(_SECONDS_MAX, False):
        for bucket in buckets:
            pool.spawn(_count, SourceBucket(remote, bucket.name, versioned=bucket.name in versioned), bucket)
        pool.join()
    pool.kill()
    usage = _minio_usage(remote)
    for bucket in buckets:
        objects, size = (usage or {}).get(bucket.name, (0, 0))
        if bucket.accuracy != "exact" and (objects > bucket.objects or size > bucket.bytes):
            bucket.objects, bucket.bytes = max(objects, bucket.objects), max(size, bucket.bytes)
            bucket.accuracy = "estimate"
    return buckets, usage is not None


def _count(source: SourceBucket, bucket: SurveyedBucket) -> None:
    marker = SourceMarker()
    with suppress(RemoteRefusal, Unavailable):  # `accuracy` shows it, and a dry run reports the cause
        for _ in range(_PAGES_MAX):
            page = source.page(marker)
            bucket.objects += len(page.versions)
            bucket.bytes += sum(each.size for each in page.versions)
            bucket.accuracy = "exact" if page.following is None else "minimum"
            if page.following is None:
                return
            marker = page.following


def _minio_usage(remote: RemoteStore) -> dict[str, tuple[int, int]] | None:
    """(objects, bytes) by bucket; None for other servers."""
    try:
        with closing(remote.call("get_object", Bucket="minio", Key="admin/v3/datausageinfo")["Body"]) as body:
            content = bytearray()
            while len(content) < _USAGE_BYTES_MAX and (piece := body.read(MIB)):
                content += piece
        found = json.loads(content)["bucketsUsageInfo"] or {}
        return {name: (int(each["objectsCount"]), int(each["size"])) for name, each in found.items()}
    except (RemoteRefusal, Unavailable, ValueError, LookupError, TypeError, AttributeError):
        return None
