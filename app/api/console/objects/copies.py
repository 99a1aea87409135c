"""Copies or deletes one object of any size through S3."""

import re
from base64 import b64decode
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final
from urllib.parse import quote, urlencode
from xml.sax.saxutils import escape

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.objects.kept_attributes import REDIRECT, described, kept_headers
from app.api.console.objects.listings import target_of, xml_of
from app.api.console.texts import say
from app.core import checksums
from app.core.limits import MIB, PART_NUMBER_MAX, PUT_BYTES_MAX
from app.core.s3.headers import encode_rfc2047
from app.core.s3.xml import is_valid_in_xml

_PART_BYTES: Final = 512 * MIB  # S3 reads a part before it responds
_DELETIONS_MAX: Final = 1_000  # in one DeleteObjects
_LINE_BREAKS: Final = {"\r": "&#13;"}  # a parser turns it into a line feed otherwise
_CONTENT_HEADERS: Final = (
    "content-type",
    "content-encoding",
    "content-disposition",
    "content-language",
    "cache-control",
    "expires",
    REDIRECT,
)
_ENCODED_WORD: Final = re.compile(r"=\?UTF-8\?B\?([A-Za-z0-9+/=]+)\?=")
_CHECKSUM: Final = "x-amz-checksum-"
_HEAD_ERRORS: Final = {400: "own_key", 403: "refused", 404: "missing"}


def headers_of(console: ConsoleContext, bucket: str, key: str, version: str = "") -> dict[str, str]:
    """The headers of an object as they were written, byte by byte, by their names in lower case. Raises ApiError."""
    if not key:
        raise ApiError(404, "NoSuchKey", say("objects.head.missing"))
    try:
        target = target_of(bucket, key, versionId=version)
        response = console.send_to_s3("HEAD", target, {"x-amz-checksum-mode": "ENABLED"})
    except ApiError as error:
        # The response to HEAD has no text.
        if error.status in _HEAD_ERRORS:
            error.message = say(f"objects.head.{_HEAD_ERRORS[error.status]}")
        raise
    response.close()
    found = {name.lower(): value for name, value in response.headers.items()}
    return found | {name: _written(value) for name, value in found.items() if name.startswith("x-amz-meta-")}


def _written(value: str) -> str:
    """Reverses the encoding in which S3 returns metadata that is not ASCII. Other encoded words are the user's text."""
    with suppress(ValueError):
        if found := _ENCODED_WORD.fullmatch(value):
            text = b64decode(found[1]).decode()
            raw = header_value(text)
            if not text.isascii() and text.isprintable() and text == text.strip() and encode_rfc2047(raw) == value:
                return raw
    return value


def header_text(value: str) -> str:
    """A header as text for display: UTF-8 if it is valid, otherwise Latin-1."""
    try:
        return value.encode("latin-1").decode()
    except UnicodeError:
        return value


def content_headers(found: Mapping[str, str]) -> dict[str, str]:
    """Those of an object's headers that the metadata directive REPLACE replaces."""
    return {name: value for name, value in found.items() if name in _CONTENT_HEADERS or name.startswith("x-amz-meta-")}


def header_value(text: str) -> str:
    """Text as a header of a request: UTF-8, byte by byte."""
    return text.encode().decode("latin-1")


def ask_s3(
    console: ConsoleContext, method: str, target: str, headers: Mapping[str, str] | None = None, body: bytes = b""
) -> Any:
    """The XML that S3 returns, None for an empty response. Raises ApiError, also for an error after a good status."""
    response = console.send_to_s3(method, target, headers, body)
    try:
        document = response.read()
    finally:
        response.close()
    root = xml_of(document) if document.strip() else None
    if root is not None and root.tag == "Error":  # S3 sends the status of long work before its end
        raise ApiError(500, root.findtext("Code") or "", root.findtext("Message") or "")
    return root


def copy_object(
    console: ConsoleContext,
    source: tuple[str, str, str],
    target: tuple[str, str],
    headers: Mapping[str, str] | None = None,
) -> None:
    """Copy (bucket, key, version) to (bucket, key) with all its attributes; returns only when S3 confirmed the copy.

    `headers`: conditions, or new metadata with x-amz-metadata-directive. Raises ApiError, also if an attribute
    cannot be kept.
    """
    bucket, key, version = source
    found = headers_of(console, *source)
    acl = target_of(bucket, key, "acl", versionId=version)
    kept = kept_headers(found, lambda: ask_s3(console, "GET", acl))
    name = quote(f"{bucket}/{key}", safe="/~") + (f"?versionId={version}" if version else "")
    asked = {"x-amz-copy-source": name, "x-amz-copy-source-if-match": found.get("etag", ""), **kept, **(headers or {})}
    if REDIRECT in found:
        asked[REDIRECT] = found[REDIRECT]
    try:
        if int(found["content-length"]) > PUT_BYTES_MAX:
            _copy_parts(console, asked, found, source, target)
        else:
            _confirmed(ask_s3(console, "PUT", target_of(*target), asked))
    except ApiError as error:
        if error.status in (400, 403):
            error.message = f"{error.message} {described(kept)}".strip()
        raise


def _confirmed(result: Any) -> None:
    """S3 sends the status of long work before its end, so only the result document proves success."""
    if result is None:
        raise ApiError(502, "IncompleteResponse", say("objects.copying.unconfirmed"))


def _copy_parts(
    console: ConsoleContext,
    asked: Mapping[str, str],
    found: Mapping[str, str],
    source: tuple[str, str, str],
    target: tuple[str, str],
) -> None:
    """Metadata, tags and checksum algorithm are requested, because S3 takes them over only with a whole object."""
    named = {name: value for name, value in asked.items() if not name.startswith(("x-amz-copy-source", "if-"))}
    if named.pop("x-amz-metadata-directive", "") != "REPLACE":
        named |= content_headers(found)
    # The count is left out for a person who may not read tags, so the request is sent in any case.
    tags = ask_s3(console, "GET", target_of(source[0], source[1], "tagging", versionId=source[2]))
    if pairs := [(tag.findtext("Key") or "", tag.findtext("Value") or "") for tag in tags.iter("Tag")]:
        named["x-amz-tagging"] = urlencode(pairs)
    sums = (name for name in found if name.startswith(_CHECKSUM) and name != f"{_CHECKSUM}type")
    algorithm = next(sums, "").removeprefix(_CHECKSUM).upper()
    if algorithm:
        named[f"{_CHECKSUM}algorithm"] = algorithm
    if algorithm.startswith("CRC") and f"{_CHECKSUM}type" in found:  # other algorithms have one type for parts
        named[f"{_CHECKSUM}type"] = found[f"{_CHECKSUM}type"]
    same = {name: value for name, value in asked.items() if name.startswith("x-amz-copy-source")}
    upload = ask_s3(console, "POST", target_of(*target, "uploads"), named).findtext("UploadId")
    size, parts = int(found["content-length"]), []
    step = max(_PART_BYTES, -(-size // PART_NUMBER_MAX))
    try:
        for number, begin in enumerate(range(0, size, step), 1):
            span = {"x-amz-copy-source-range": f"bytes={begin}-{min(begin + step, size) - 1}"}
            where = target_of(*target, partNumber=str(number), uploadId=upload)
            done = ask_s3(console, "PUT", where, same | span)
            _confirmed(done)
            parts.append((number, done.findtext("ETag"), done.findtext(f"Checksum{algorithm}") or ""))
        conditions = {name: value for name, value in asked.items() if name.startswith("if-")}
        complete_upload(console, target, upload, parts, conditions, algorithm)
    except Exception:
        with suppress(ApiError):
            ask_s3(console, "DELETE", target_of(*target, uploadId=upload))
        raise


def complete_upload(
    console: ConsoleContext,
    target: tuple[str, str],
    upload: str,
    parts: Sequence[tuple[int, str, str]],
    headers: Mapping[str, str] | None = None,
    algorithm: str = "CRC32",
) -> None:
    """Make an object of parts: (number, ETag, checksum or "")."""
    listed = "".join(
        f"<Part><PartNumber>{number}</PartNumber><ETag>{escape(etag)}</ETag>"
        f"{f'<Checksum{algorithm}>{escape(digest)}</Checksum{algorithm}>' if digest else ''}</Part>"
        for number, etag, digest in parts
    )
    document = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
    _confirmed(ask_s3(console, "POST", target_of(*target, uploadId=upload), headers, document))


def delete_each(console: ConsoleContext, bucket: str, objects: Sequence[tuple[str, str]]) -> list[tuple[str, str]]:
    """Delete (key, version) pairs; "" is the current version. Returns (key, reason) of those that stay."""
    batches = (objects[begin : begin + _DELETIONS_MAX] for begin in range(0, len(objects), _DELETIONS_MAX))
    return [failure for batch in batches for failure in _delete_batch(console, bucket, batch)]


def _delete_batch(console: ConsoleContext, bucket: str, objects: Sequence[tuple[str, str]]) -> list[tuple[str, str]]:
    failures, listed = [], []
    for key, version in objects:
        if is_valid_in_xml(key.encode()):
            number = f"<VersionId>{version}</VersionId>" if version else ""
            listed.append(f"<Object><Key>{escape(key, _LINE_BREAKS)}</Key>{number}</Object>")
            continue
        try:
            ask_s3(console, "DELETE", target_of(bucket, key, versionId=version))
        except ApiError as error:
            failures.append((key, error.message))
    if listed:
        document = f"<Delete><Quiet>true</Quiet>{''.join(listed)}</Delete>".encode()
        digest = checksums.encode(checksums.digest("CRC32", document))
        root = ask_s3(console, "POST", target_of(bucket, "", "delete"), {"x-amz-checksum-crc32": digest}, document)
        failures += [
            (each.findtext("Key") or "", each.findtext("Message") or each.findtext("Code") or "")
            for each in root.iterfind("Error")
        ]
    return failures
