"""Serves object content as downloads, previews and ZIP archives.

Object content is untrusted, and a document on the console's origin could act with the user's permissions. Downloads are
therefore attachments, and previews use a fixed list of content types that cannot run scripts on this origin.
"""

import re
import zlib
from codecs import BOM_UTF16_BE, BOM_UTF16_LE, getincrementaldecoder
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any, Final, NamedTuple
from urllib.parse import quote
from zipfile import ZipFile, ZipInfo

from flask import Response, request
from werkzeug.http import parse_options_header

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.objects import names
from app.api.console.objects.listings import Found, target_of
from app.api.console.objects.selections import Selection
from app.api.console.texts import say
from app.core.limits import KIB, MIB
from app.ports.nodes import HttpResponse

_ZIP_OBJECTS_MAX: Final = 100_000  # each takes about 1 KB of memory until the archive ends
_PIECE_BYTES: Final = 64 * KIB  # what a slow browser holds in this process
_TEXT_BYTES: Final = 64 * KIB
_PICTURE_BYTES_MAX: Final = 32 * MIB  # larger ones are not loaded unasked
_PASSED: Final = ("range", "if-range", "if-none-match", "if-modified-since")
_KEPT: Final = ("content-length", "content-range", "accept-ranges", "etag", "last-modified")
_ENCODINGS: Final = ("gzip", "x-gzip", "deflate", "br", "zstd")
_COMPRESSED: Final = (".gz", ".tgz", ".br", ".zst")  # names that promise the compressed bytes
_POLICY: Final = "default-src 'none'; style-src 'unsafe-inline'; sandbox"
_PDF_POLICY: Final = "default-src 'none'; frame-ancestors 'self'"  # Chromium shows no PDF in a sandbox

_TYPES: Final[Mapping[str, str]] = {
    "avif": "image/avif",
    "bmp": "image/bmp",
    "gif": "image/gif",
    "ico": "image/x-icon",
    "jpeg": "image/jpeg",
    "jpg": "image/jpeg",
    "png": "image/png",
    "svg": "image/svg+xml",
    "webp": "image/webp",
    "m4v": "video/mp4",
    "mov": "video/mp4",
    "mp4": "video/mp4",
    "ogv": "video/ogg",
    "webm": "video/webm",
    "aac": "audio/aac",
    "flac": "audio/flac",
    "m4a": "audio/mp4",
    "mp3": "audio/mpeg",
    "ogg": "audio/ogg",
    "wav": "audio/wav",
    "pdf": "application/pdf",
}
"""What browsers show, by the ending of a name."""

_BINARY: Final = re.compile(r"[\x00-\x08\x0e-\x1a\x1c-\x1f\ud800-\udfff]")  # escape sequences belong to logs


def preview_type(key: str, stored: str) -> str:
    """The type to show an object as: one of _TYPES, or "". `stored`: its Content-Type."""
    stored = stored.partition(";")[0].strip().lower()
    return stored if stored in _TYPES.values() else _TYPES.get(key.rpartition(".")[2].lower(), "")


def send_content(console: ConsoleContext, bucket: str) -> Any:
    """An object as a file to save, or with `view` in the address as something to show."""
    key, version = request.args.get("key", ""), request.args.get("version", "")
    headers = {name: request.headers[name] for name in _PASSED if name in request.headers}
    reply = console.send_to_s3("GET", target_of(bucket, key, versionId=version), headers)
    kept = {name: value for name, value in reply.headers.items() if name.lower() in _KEPT}
    encoding = reply.headers.get("content-encoding", "")
    if encoding.lower() in _ENCODINGS and not key.lower().endswith(_COMPRESSED):
        kept["Content-Encoding"] = encoding  # the browser decodes it
    response = Response(_pieces(reply), reply.status, kept)
    response.call_on_close(reply.close)
    shown = preview_type(key, reply.headers.get("content-type", "")) if "view" in request.args else ""
    if not shown:
        response.headers["Content-Type"] = "application/octet-stream"
        response.headers["Content-Disposition"] = names.file_header(names.last_part(key))
    else:
        response.headers["Content-Type"] = shown
    response.headers["Content-Security-Policy"] = _PDF_POLICY if shown == "application/pdf" else _POLICY
    if shown == "application/pdf":
        response.headers["X-Frame-Options"] = "SAMEORIGIN"
    return response


class Preview(NamedTuple):
    """What a page shows of an object. `kind`: a type of _TYPES, or "". `text`: its begin, None if it is no text. `cut`:
    there is more of the text. `error`: why the content cannot be read."""

    size: int
    kind: str
    text: str | None = None
    cut: bool = False
    error: str = ""


def read_preview(console: ConsoleContext, target: str, key: str, headers: Mapping[str, str]) -> Preview:
    """Inspect an object for its preview. `target` and `headers` are those of the object in S3."""
    size, kind = int(headers.get("content-length", 0)), preview_type(key, headers.get("content-type", ""))
    if not size or kind:
        return Preview(size, "" if kind.startswith("image/") and size > _PICTURE_BYTES_MAX else kind)
    try:
        response = console.send_to_s3("GET", target, {"range": f"bytes=0-{_TEXT_BYTES - 1}"})
    except ApiError as error:  # archived, or its key or tier is unavailable: the rest of the page is still needed
        return Preview(size, "", error=error.message or error.code)
    try:
        begin = response.read(_TEXT_BYTES)
    finally:
        response.close()
    if headers.get("content-encoding", "").lower() in ("gzip", "x-gzip"):
        with suppress(zlib.error):
            begin = zlib.decompressobj(zlib.MAX_WBITS | 16).decompress(begin, _TEXT_BYTES + 1)
    text = _as_text(begin, headers.get("content-type", ""))
    return Preview(size, "", text, text is not None and max(size, len(begin)) > _TEXT_BYTES)


def _as_text(begin: bytes, content_type: str) -> str | None:
    """None for binary data. A character that is cut off at the end is left out."""
    declared = parse_options_header(content_type)[1].get("charset", "utf-8")
    marked = begin.startswith((BOM_UTF16_LE, BOM_UTF16_BE))
    for encoding in ("utf-16",) if marked else ("utf-8-sig", declared, "cp1252"):
        with suppress(UnicodeError, LookupError):
            b"  ".decode(encoding, "ignore")  # LookupError for a codec that is no character set, such as zlib
            text = getincrementaldecoder(encoding)().decode(begin)
            return None if _BINARY.search(text) else text
    return None


def send_archive(console: ConsoleContext, bucket: str) -> Any:
    """The selected objects and folders as one ZIP file. When an object cannot be read, the transfer is aborted, so that
    a partial download never appears complete."""
    selection = Selection.of_form(bucket)
    if selection.keys and selection.single:
        return console.go(f"/console/buckets/{bucket}/content?key={quote(selection.single)}")
    found: list[Found] = []
    for page in selection.pages(console):
        found += page
        if len(found) > _ZIP_OBJECTS_MAX:
            raise ApiError(400, "TooMany", say("objects.zip_too_many", count=f"{_ZIP_OBJECTS_MAX:,}"))
    if not found:
        raise ApiError(400, "Nothing", say("objects.nothing_chosen"))
    only = selection.folders[0] if len(selection.folders) == 1 and not selection.keys else selection.prefix
    response = Response(_archive(console, selection, found), mimetype="application/zip")
    response.headers["Content-Disposition"] = names.file_header(f"{names.last_part(only or bucket).strip('/')}.zip")
    return response


def _pieces(response: HttpResponse) -> Iterator[bytes]:
    while piece := response.read(_PIECE_BYTES):
        yield piece


class _Outlet:
    """The output of ZipFile that has not been consumed yet. It cannot seek, so sizes follow the content."""

    def __init__(self) -> None:
        self._parts: list[bytes] = []

    def write(self, data: bytes) -> int:
        """Called by ZipFile."""
        self._parts.append(bytes(data))
        return len(data)

    def flush(self) -> None:
        """Called by ZipFile."""

    def take(self) -> bytes:
        """Everything written since the last call."""
        parts, self._parts = self._parts, []
        return b"".join(parts)


def _archive(console: ConsoleContext, selection: Selection, found: Sequence[Found]) -> Iterator[bytes]:
    outlet, paths = _Outlet(), names.SafePaths()
    with ZipFile(outlet, "w") as archive:  # type: ignore[call-overload]  # a target without seek is documented
        for each in found:
            name = each.key[len(selection.prefix) :]
            moment = datetime.fromisoformat(each.modified).timetuple()[:6]
            info = ZipInfo(paths.path(f"{name}_" if each.size and name.endswith("/") else name), moment)
            info.file_size = each.size
            info.external_attr = (0o40755 << 16 | 0x10) if info.is_dir() else 0o100644 << 16
            response = console.send_to_s3("GET", target_of(selection.bucket, each.key))
            try:
                with archive.open(info, "w") as entry:
                    for piece in _pieces(response):
                        entry.write(piece)
                        yield outlet.take()
            finally:
                response.close()
    yield outlet.take()
