"""Conditional requests (If-Match and related headers), and byte ranges.

A write's condition is a function that the metadata store calls inside its transaction, so that it holds at the moment
of the change. ETags are compared unquoted, as stored.

RFC 9110 section 13; https://docs.aws.amazon.com/AmazonS3/latest/userguide/conditional-requests.html
"""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from app.core.errors import S3Error
from app.core.model import Version, http_date, parse_http_date, parse_iso_time

VersionCheck = Callable[[Version | None], None]
"""Called with the key's current version (None = no object). Raises S3Error to refuse the change."""

_READ_NAMES: Final = ("if-match", "if-none-match", "if-modified-since", "if-unmodified-since")
COPY_SOURCE_PREFIX: Final = "x-amz-copy-source-"
RENAME_SOURCE_PREFIX: Final = "x-amz-rename-source-"


@dataclass(frozen=True, slots=True)
class Precondition:
    """A VersionCheck with the values of If-Match and If-None-Match that it enforces, which policies can require."""

    check: VersionCheck
    match: str | None = None
    none_match: str | None = None

    def __call__(self, current: Version | None, /) -> None:
        self.check(current)


class ReadConditions(NamedTuple):
    """Header values as sent. Times are in seconds since the epoch; None when absent, unreadable or in the future,
    which are ignored. `prefix`: of the headers' names."""

    match: str | None
    none_match: str | None
    modified_since_s: int | None
    unmodified_since_s: int | None
    prefix: str = ""


def read_conditions(headers: Mapping[str, str], now_ms: int, prefix: str = "") -> ReadConditions | None:
    """The conditions of a read at `now_ms`, None without any. With the prefix COPY_SOURCE_PREFIX, those on the source
    of a copy."""
    match, none_match, since, unless = (headers.get(prefix + name) for name in _READ_NAMES)
    if match is None and none_match is None and since is None and unless is None:
        return None
    since_s = None if since is None else parse_http_date(since)
    if since_s is not None and since_s > now_ms // 1000:
        since_s = None  # RFC 2616 calls a future date invalid, and S3 ignores it
    return ReadConditions(match, none_match, since_s, None if unless is None else parse_http_date(unless), prefix)


def check_read(conditions: ReadConditions, version: Version, shown: Mapping[str, str]) -> None:
    """Raises PreconditionFailed (412), or NotModified (304) with the headers that a cache needs.

    `shown`: headers (lower-case names) that replace the version's own in the response. By RFC 9110 section 13.2.2
    If-Unmodified-Since is ignored with If-Match, and If-Modified-Since with If-None-Match.
    """
    _check_required(conditions, version)
    if _is_unchanged(conditions, version):
        stored = {**version.attributes.headers, **shown}
        headers = {"ETag": f'"{version.etag}"', "Last-Modified": http_date(version.modified_ms)}
        headers |= {name.title(): stored[name] for name in ("cache-control", "expires") if name in stored}
        raise S3Error("NotModified", headers=headers)


def check_copy_source(conditions: ReadConditions, version: Version) -> None:
    """As `check_read` for the source of a copy, where every failure is PreconditionFailed."""
    _check_required(conditions, version)
    if _is_unchanged(conditions, version):
        raise _failed(conditions, "If-None-Match" if conditions.none_match is not None else "If-Modified-Since")


def _check_required(conditions: ReadConditions, version: Version) -> None:
    if conditions.match is not None:
        if not etag_listed(conditions.match, version.etag):
            raise _failed(conditions, "If-Match")
    elif conditions.unmodified_since_s is not None and version.modified_ms // 1000 > conditions.unmodified_since_s:
        raise _failed(conditions, "If-Unmodified-Since")


def _is_unchanged(conditions: ReadConditions, version: Version) -> bool:
    if conditions.none_match is not None:
        return etag_listed(conditions.none_match, version.etag, weak=True)
    return conditions.modified_since_s is not None and version.modified_ms // 1000 <= conditions.modified_since_s


def _failed(conditions: ReadConditions, name: str) -> S3Error:
    return _precondition_failed(conditions.prefix + name)


def range_applies(headers: Mapping[str, str], etag: str, modified_ms: int) -> bool:
    """Whether a `Range` applies. With an `If-Range` of another state of the object the response is the whole object."""
    condition = headers.get("if-range")
    if condition is None or _unquoted(condition.strip()) == etag:
        return True
    moment = parse_http_date(condition)
    return moment is not None and modified_ms // 1000 == moment


def etag_listed(header: str, etag: str, weak: bool = False) -> bool:
    """Whether `etag` is in a comma-separated list of entity tags (quotes optional), or the list is `*`.

    A weak tag (`W/"…"`) matches only with `weak`.
    """
    for item in header.split(","):
        tag = item.strip()
        if tag == "*":
            return True
        if tag.startswith("W/"):
            if not weak:
                continue
            tag = tag[2:]
        if _unquoted(tag) == etag:
            return True
    return False


def _unquoted(tag: str) -> str:
    """A tag without its quotes. As on S3, one of them may be missing."""
    return tag.removeprefix('"').removesuffix('"')


def _precondition_failed(condition: str) -> S3Error:
    return S3Error("PreconditionFailed", fields={"Condition": condition})


def write_check(headers: Mapping[str, str]) -> VersionCheck | None:
    """The condition of a PutObject, CopyObject or CompleteMultipartUpload; None without one.

    If-Match takes an ETag: the object must exist (else NoSuchKey) and have it. If-None-Match takes `*`: no object may
    exist. Anything else raises NotImplemented, as on S3: both headers, conditions on times, another value of either.

    https://docs.aws.amazon.com/AmazonS3/latest/userguide/conditional-writes.html
    """
    _refuse_conditions(headers, _READ_NAMES[2:])
    match, none_match = headers.get("if-match"), headers.get("if-none-match")
    if match is not None and none_match is not None:
        raise _not_accepted("If-Match,If-None-Match", "Only one condition can be set on a write.")
    if match is not None:
        if match.strip() == "*":
            raise _not_accepted("If-Match", "If-Match of a write must be an ETag.")
        return Precondition(_must_match(match), match=match)
    if none_match is not None:
        if none_match.strip() != "*":
            raise _not_accepted("If-None-Match", "If-None-Match of a write must be *.")
        return Precondition(_must_be_absent, none_match=none_match)
    return None


def any_etag_check(headers: Mapping[str, str]) -> VersionCheck | None:
    """As `write_check`, for any combination of If-Match and If-None-Match with ETags or `*` (RFC 9110, 13.2.2)."""
    _refuse_conditions(headers, _READ_NAMES[2:])
    match, none_match = headers.get("if-match"), headers.get("if-none-match")
    if match is None and none_match is None:
        return None

    def check(current: Version | None) -> None:
        if match is not None:
            _must_match(match)(current)
        if none_match is not None and current is not None and etag_listed(none_match, current.etag):
            _must_be_absent(current)

    return Precondition(check, match, none_match)


def _refuse_conditions(headers: Mapping[str, str], names: Sequence[str]) -> None:
    found = [name.title() for name in names if name in headers]
    if found:
        raise _not_accepted(",".join(found), "This operation does not support the condition.")


def _not_accepted(header: str, reason: str) -> S3Error:
    return S3Error("NotImplemented", fields={"Header": header, "additionalMessage": reason})


def _must_match(header: str) -> VersionCheck:
    def check(current: Version | None) -> None:
        if current is None or current.delete_marker:
            raise S3Error("NoSuchKey")
        if not etag_listed(header, current.etag):
            raise _precondition_failed("If-Match")

    return check


def _must_be_absent(current: Version | None) -> None:
    if current is not None and not current.delete_marker:
        raise _precondition_failed("If-None-Match")


def completion_check(check: VersionCheck, initiated_ms: int) -> VersionCheck:
    """The condition of completing an upload that was created at `initiated_ms`. If it holds for an object that was
    written since then, it raises ConditionalRequestConflict."""

    def since(current: Version | None) -> None:
        check(current)
        if current is not None and current.modified_ms > initiated_ms:
            refuse_conflict(current)

    return since


def refuse_conflict(current: Version | None) -> None:
    """Raises ConditionalRequestConflict: a write or delete since the upload's creation affects its condition.

    https://docs.aws.amazon.com/AmazonS3/latest/API/API_CompleteMultipartUpload.html
    """
    condition = "If-None-Match" if current is None else "If-Match"
    raise S3Error("ConditionalRequestConflict", fields={"Condition": condition})


def rename_check(headers: Mapping[str, str], now_ms: int, prefix: str = "") -> VersionCheck | None:
    """The condition of a RenameObject on its destination; with the prefix RENAME_SOURCE_PREFIX, on its source.

    Every failure is PreconditionFailed. If-Match and If-Modified-Since fail when there is no object.

    https://docs.aws.amazon.com/AmazonS3/latest/API/API_RenameObject.html
    """
    conditions = read_conditions(headers, now_ms, prefix)
    if conditions is None:
        return None

    def check(current: Version | None) -> None:
        if current is not None and not current.delete_marker:
            check_copy_source(conditions, current)
        elif conditions.match is not None:
            raise _failed(conditions, "If-Match")
        elif conditions.modified_since_s is not None:
            raise _failed(conditions, "If-Modified-Since")

    return Precondition(check, conditions.match, conditions.none_match)


def delete_check(headers: Mapping[str, str], *, by_version: bool) -> VersionCheck | None:
    """The condition of a DeleteObject: `If-Match`, `x-amz-if-match-last-modified-time`, `x-amz-if-match-size`.

    Raises NotImplemented for other conditions.
    """
    _refuse_conditions(headers, _READ_NAMES[1:])
    return delete_entry_check(
        headers.get("if-match"),
        headers.get("x-amz-if-match-last-modified-time"),
        headers.get("x-amz-if-match-size"),
        by_version=by_version,
    )


def delete_entry_check(
    etag: str | None, modified: str | None, size: str | None, *, by_version: bool
) -> VersionCheck | None:
    """The condition of one entry of a DeleteObjects: its ETag, LastModifiedTime and Size, None where absent.

    Without an object, or with a delete marker on top, an ETag raises NoSuchKey. Conditions on time and size hold
    then, and so do all conditions on a version named by its id: it is deleted already. Raises InvalidArgument for an
    unreadable time or size.

    https://docs.aws.amazon.com/AmazonS3/latest/userguide/conditional-deletes.html
    """
    if etag is None and modified is None and size is None:
        return None
    modified_s = None if modified is None else _moment(modified)
    if size is not None and not (size.isascii() and size.isdigit() and len(size) <= 19):
        raise _unreadable("x-amz-if-match-size", size)
    size_bytes = None if size is None else int(size)

    def check(current: Version | None) -> None:
        if current is None:
            if etag is not None and not by_version:
                raise S3Error("NoSuchKey")
            return
        if etag is not None and not etag_listed(etag, current.etag):
            raise _precondition_failed("If-Match")
        if modified_s is not None and current.modified_ms // 1000 != modified_s:
            raise _precondition_failed("x-amz-if-match-last-modified-time")
        if size_bytes is not None and current.size != size_bytes:
            raise _precondition_failed("x-amz-if-match-size")

    return Precondition(check, match=etag)


INITIATED_TIME_HEADER: Final = "x-amz-if-match-initiated-time"


def check_initiated_time(header: str, initiated_ms: int) -> None:
    """The condition of an AbortMultipartUpload. Raises PreconditionFailed, InvalidArgument."""
    if _moment(header, INITIATED_TIME_HEADER) != initiated_ms // 1000:
        raise _precondition_failed(INITIATED_TIME_HEADER)


def _moment(text: str, name: str = "x-amz-if-match-last-modified-time") -> int:
    moment = parse_iso_time(text)
    moment = parse_http_date(text) if moment is None else moment
    if moment is None:
        raise _unreadable(name, text)
    return moment


def _unreadable(name: str, value: str) -> S3Error:
    return S3Error("InvalidArgument", fields={"ArgumentName": name, "ArgumentValue": value})


# Byte ranges.

_RANGE: Final = re.compile(r"bytes=\s*([0-9]{0,19})-([0-9]{0,19})\s*", re.ASCII)
_COPY_RANGE: Final = re.compile(r"bytes=([0-9]{1,19})-([0-9]{1,19})", re.ASCII)


class ByteRange(NamedTuple):
    """Bytes [start, stop) of an object."""

    start: int
    stop: int

    @property
    def length(self) -> int:
        """Bytes in the range."""
        return self.stop - self.start


def parse_range(header: str | None, size: int) -> ByteRange | None:
    """The range that a `Range` header selects of `size` bytes; None = the whole object.

    Several ranges, other units and malformed values are ignored, as on S3. Raises InvalidRange when the range holds
    no byte of the object.
    """
    if header is None:
        return None
    match = _RANGE.fullmatch(header)
    if match is None:
        return None
    first, last = match.groups()
    if first:
        return _from_first(header, int(first), int(last) if last else None, size)
    if not last:
        return None
    tail = int(last)
    if tail == 0 or size == 0:
        raise _unsatisfiable(header, size)
    return ByteRange(max(size - tail, 0), size)


def _from_first(header: str, first: int, last: int | None, size: int) -> ByteRange | None:
    if last is not None and last < first:
        return None
    if first >= size:
        raise _unsatisfiable(header, size)
    return ByteRange(first, size if last is None else min(last + 1, size))


def _unsatisfiable(header: str, size: int) -> S3Error:
    return S3Error(
        "InvalidRange",
        fields={"RangeRequested": header, "ActualObjectSize": str(size)},
        headers={"Content-Range": f"bytes */{size}"},
    )


def parse_copy_range(header: str, size: int) -> ByteRange:
    """The range in `x-amz-copy-source-range`, of a source of `size` bytes. Both ends must be given.

    Raises InvalidRequest when it begins beyond the source, InvalidArgument when it ends beyond it or is malformed.
    """
    match = _COPY_RANGE.fullmatch(header)
    first, last = (int(match[1]), int(match[2])) if match else (1, 0)
    if first > last:
        raise _invalid_copy_range(
            header,
            "The x-amz-copy-source-range value must be of the form bytes=first-last where first and last are the "
            "zero-based offsets of the first and last bytes to copy",
        )
    if first >= size:
        raise S3Error("InvalidRequest", "The specified copy range is invalid for the source object size")
    if last >= size:
        raise _invalid_copy_range(header, f"Range specified is not valid for source object of size: {size}")
    return ByteRange(first, last + 1)


def _invalid_copy_range(header: str, message: str) -> S3Error:
    fields = {"ArgumentName": "x-amz-copy-source-range", "ArgumentValue": header}
    return S3Error("InvalidArgument", message, fields=fields)
