"""Dates a new version by its commit.

A key's versions are ordered by commit. If a slow upload were dated by its start, it would be older than a version that
it replaces, and a cache that asks If-Modified-Since would keep that version. The remaining differences, from the queue
of commits and between the clocks of gateways, are evened out in the transaction (`versions.not_before`).
"""

from dataclasses import replace
from typing import Final

from app.core.model import Bucket, Version
from app.core.s3.object_lock import lock_at_commit
from app.core.s3.versions import MIGRATION_CONFIG, least_seq
from app.services.context import RequestContext
from app.services.storage.writer import ObjectWriter

_BRIEF_MS: Final = 50  # a request that took less keeps its own time, which saves most small writes the work
_SECOND_MS: Final = 1000  # the resolution of Last-Modified


def dated_at_commit(
    writer: ObjectWriter, call: RequestContext, bucket: Bucket, version: Version
) -> tuple[RequestContext, Version]:
    """The call and its new version with the present date, to be committed at once. Raises ServiceUnavailable for a
    version with a retention while the date is in doubt."""
    elapsed_ms = writer.sources.now_ms() - call.now_ms
    if 0 <= elapsed_ms < _BRIEF_MS:
        return call, version
    if elapsed_ms >= _SECOND_MS:
        _await_own_second(writer, bucket, version.key)
    date = writer.sources.date()
    if date.now_ms <= call.now_ms:
        return call, version
    attributes = replace(version.attributes, lock=lock_at_commit(version.attributes.lock, call.now_ms, date))
    seq = least_seq(bucket, date.now_ms, version.version_id)
    return call.at(date), version._replace(seq=seq, modified_ms=date.now_ms, attributes=attributes)


def _await_own_second(writer: ObjectWriter, bucket: Bucket, key: bytes) -> None:
    """If another write has overtaken this one in the present second, wait for the next, so that their Last-Modified
    differ. Dating versions ahead instead would move a busy key ever further into the future."""
    if MIGRATION_CONFIG in bucket.configs:  # the scan would ask the source
        return
    newest = writer.store.versions_scan(bucket.bucket_id, key, None, key + b"\0", 1)
    second, past_ms = divmod(writer.sources.now_ms(), _SECOND_MS)
    if newest and newest[0].modified_ms // _SECOND_MS == second:
        writer.pause((_SECOND_MS - past_ms + 1) / _SECOND_MS)
