"""The object details page: preview, versions, metadata, tags, Object Lock and presigned links."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from difflib import SequenceMatcher
from email.utils import parsedate_to_datetime
from itertools import takewhile
from typing import Any, Final, NamedTuple
from urllib.parse import quote
from xml.sax.saxutils import escape

from flask import request

from app.api.console import edits
from app.api.console.context import ApiError, ConsoleContext
from app.api.console.objects import names
from app.api.console.objects.contents import Preview, read_preview
from app.api.console.objects.copies import (
    ask_s3,
    content_headers,
    copy_object,
    delete_each,
    header_text,
    header_value,
    headers_of,
)
from app.api.console.objects.index import list_address, place_values, versioning
from app.api.console.objects.listings import Found, ListingScope, hiding_markers, list_versions, target_of
from app.api.console.objects.selections import Selection
from app.api.console.texts import say
from app.core import checksums

_VERSIONS: Final = 100
_LINES_COMPARED_MAX: Final = 2_000
_NULL: Final = "null"
_META: Final = "x-amz-meta-"
_STANDARD: Final = ("content-type", "cache-control", "content-disposition", "content-encoding", "content-language")
_IDENTITY: Final = ("etag", "last-modified", "x-amz-version-id")
_LOCK: Final = "x-amz-object-lock-"
_HEADER_NAME: Final = re.compile(r"[a-z0-9!#$%&'*+.^_`|~-]+")  # RFC 9110, 5.6.2
_CONTROL: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_LINK_SECONDS: Final = (300, 3_600, 86_400, 604_800)
_KNOWN: Final = ("x-amz-storage-class", "x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id")


class Thing(NamedTuple):
    """A version of an object, or its current one (`version` is "")."""

    bucket: str
    key: str
    version: str = ""

    @property
    def target(self) -> str:
        """Path and query at S3."""
        return target_of(self.bucket, self.key, versionId=self.version)

    @property
    def folder(self) -> str:
        """The folder that lists it."""
        return self.key[: self.key.rfind("/", 0, -1) + 1]

    def address(self, page: str = "object", version: str | None = None) -> str:
        """Of a page about it."""
        version = self.version if version is None else version
        more = f"&version={version}" if version else ""
        return f"/console/buckets/{self.bucket}/{page}?key={quote(self.key, safe='/')}{more}"

    def part(self, name: str) -> str:
        """The target of a part of it, such as "tagging"."""
        return target_of(self.bucket, self.key, name, versionId=self.version)


def show_object(console: ConsoleContext, bucket: str) -> Any:
    """The page of an object. `key` and `version` are in the address."""
    return _page(console, Thing(bucket, request.args.get("key", ""), request.args.get("version", "")))


def _page(console: ConsoleContext, thing: Thing, **more: Any) -> Any:
    versions = _versions(console, thing)
    try:
        headers = headers_of(console, *thing)
    except ApiError as error:
        if error.status not in (404, 405) or not versions:
            raise
        headers = {}  # a delete marker
    tags = _tags(console, thing) if headers else None
    edits.remember(_editable(headers, tags))
    values = {
        "thing": thing,
        "headers": headers,
        "preview": read_preview(console, thing.target, thing.key, headers),
        "facts": list(_facts(headers)),
        "versions": versions,
        "versioning": versioning(console, thing.bucket),
        "lockable": _optional(console, target_of(thing.bucket, "", "object-lock")) is not None,
        "metadata": _metadata(headers),
        "tags": tags,
        "refused": "",
        "typed": {},
        "link_choices": [seconds for seconds in _LINK_SECONDS if seconds <= console.link_seconds_max],
        "ends_with_session": console.link_seconds_max < _LINK_SECONDS[-1],
        "link": "",
        "changed": parsedate_to_datetime(headers["last-modified"]) if headers else None,
        "lock": {
            "mode": headers.get("x-amz-object-lock-mode", ""),
            "until": headers.get("x-amz-object-lock-retain-until-date", ""),
            "hold": headers.get("x-amz-object-lock-legal-hold") == "ON",
        },
        "standard": _STANDARD,
        **place_values(console, thing.bucket, thing.folder),
    }
    return console.page("objects/object.html", **(values | more))


def compare(console: ConsoleContext, bucket: str) -> Any:
    """A version beside the current one."""
    thing = Thing(bucket, request.args.get("key", ""), request.args.get("version", ""))
    both = [thing, thing._replace(version="")]
    headers = [headers_of(console, *each) for each in both]
    previews = [read_preview(console, each.target, each.key, about) for each, about in zip(both, headers, strict=True)]
    return console.page(
        "objects/compare.html",
        bucket=bucket,
        crumbs=_crumbs(thing),
        thing=thing,
        sides=[
            (each, parsedate_to_datetime(about["last-modified"]), preview, lines)
            for each, about, preview, lines in zip(both, headers, previews, _compared(previews), strict=True)
        ],
        names=names,
    )


def _compared(previews: Sequence[Preview]) -> Sequence[Sequence[tuple[bool, str]]]:
    """For each of two texts its lines, and whether the other text has them too."""
    old, new = ([] if preview.text is None else preview.text.splitlines()[:_LINES_COMPARED_MAX] for preview in previews)
    same = SequenceMatcher(None, old, new).get_matching_blocks()
    kept_old = {number for block in same for number in range(block.a, block.a + block.size)}
    kept_new = {number for block in same for number in range(block.b, block.b + block.size)}
    return [
        [(number in kept, line) for number, line in enumerate(lines)]
        for kept, lines in ((kept_old, old), (kept_new, new))
    ]


def _crumbs(thing: Thing) -> list[tuple[str, str]]:
    return [
        (f"/buckets/{thing.bucket}?prefix={quote(prefix, safe='/')}", names.shown(name.rstrip("/") or "/"))
        for name, prefix in names.folders_of(thing.folder)
    ]


def _facts(headers: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """(name of a text, value) of what S3 says about an object."""
    headers = {"x-amz-storage-class": "STANDARD", **headers}  # S3 omits the default
    for name in _KNOWN:
        if name in headers:
            yield name.removeprefix("x-amz-").replace("-", "_"), headers[name]
    for name, value in headers.items():
        if name.startswith("x-amz-checksum-") and name != "x-amz-checksum-type":
            yield "checksum", f"{name.removeprefix('x-amz-checksum-').upper()} {value}"
    yield "etag", headers.get("etag", "").strip('"')


def _versions(console: ConsoleContext, thing: Thing) -> Sequence[Found]:
    try:
        page = list_versions(console, ListingScope(thing.bucket, thing.key), rows=_VERSIONS)
    except ApiError as error:
        if error.status == 403:
            return []
        raise
    return list(takewhile(lambda each: each.key == thing.key, page.found))


def _optional(console: ConsoleContext, target: str) -> Any:
    """S3's response, or None if the resource is absent or hidden from this user."""
    try:
        return ask_s3(console, "GET", target)
    except ApiError as error:
        if error.status in (403, 404):
            return None
        raise


def _tags(console: ConsoleContext, thing: Thing) -> list[tuple[str, str]] | None:
    root = _optional(console, thing.part("tagging"))
    if root is None:
        return None
    return [(each.findtext("Key") or "", each.findtext("Value") or "") for each in root.iterfind("TagSet/Tag")]


def _metadata(headers: Mapping[str, str]) -> list[tuple[str, str]]:
    """The rows of the form."""
    return [
        (_row_name(name), header_text(value))
        for name, value in headers.items()
        if name.startswith(_META) or name in _STANDARD
    ]


def _row_name(header: str) -> str:
    """User metadata keeps its prefix where the short name would mean another header."""
    short = header.removeprefix(_META)
    return short if short and _header_name(short) == header else header


def _header_name(row: str) -> str:
    name = row.lower()
    return name if name in _STANDARD or name.startswith(_META) else _META + name


def _editable(headers: Mapping[str, str], tags: Sequence[tuple[str, str]] | None) -> dict[str, Any]:
    """The state that the forms of the page depend on."""
    shown = {name: value for name, value in headers.items() if name in _IDENTITY or name.startswith(_LOCK)}
    return {**shown, "metadata": dict(_metadata(headers)), "tags": dict(tags or ())}


# Changes. Each form carries `key` and `version`.


def _named(bucket: str) -> Thing:
    return Thing(bucket, names.received(request.form.get("key", "")), request.form.get("version", ""))


def _pairs(stored: Sequence[tuple[str, str]]) -> list[tuple[str, str]]:
    """The filled rows of a form with names and values. Typed text is stripped; a name or value that was not edited
    stays exactly as in `stored`."""
    rows = zip(request.form.getlist("name"), request.form.getlist("value"), strict=False)
    exact_names = {_as_submitted(name): name for name, _ in stored}
    values, pairs = dict(stored), []
    for typed_name, typed in rows:
        name = exact_names.get(typed_name, typed_name.strip())
        if name:
            unedited = name in values and _as_submitted(values[name]) == typed
            pairs.append((name, values[name] if unedited else typed.strip()))
    return pairs


def _as_submitted(text: str) -> str:
    """Browsers remove line breaks from the value of a field."""
    return text.replace("\r", "").replace("\n", "")


_Change = Callable[[ConsoleContext, Thing, Mapping[str, str]], Any]


def _form(part: str) -> Callable[[_Change], Callable[[ConsoleContext, str], Any]]:
    """Makes the handler of a form of the page. It checks for concurrent edits, passes the object's headers, and shows a
    refusal on the page, with the rows that were typed."""

    def decorate(change: _Change) -> Callable[[ConsoleContext, str], Any]:
        def handle(console: ConsoleContext, bucket: str) -> Any:
            thing = _named(bucket)
            headers = headers_of(console, *thing)
            try:
                edits.require_unchanged(_editable(headers, _tags(console, thing)))
                return change(console, thing, headers)
            except ApiError as error:
                page = _page(console, thing, refused=error.message or error.code, typed={part: _pairs(())})
                page.status_code = error.status
                return page

        return handle

    return decorate


def share(console: ConsoleContext, bucket: str) -> Any:
    """Show a link that anybody can use for the time chosen."""
    thing = _named(bucket)
    seconds = min(max(1, request.form.get("seconds", 0, int)), console.link_seconds_max)
    link = console.share_link(bucket, thing.key, thing.target, seconds)
    return _page(console, thing, link=link, link_ends=datetime.now(UTC) + timedelta(seconds=seconds))


@_form("metadata")
def change_metadata(console: ConsoleContext, thing: Thing, found: Mapping[str, str]) -> Any:
    """Replace the metadata that the form shows. S3 does it by a copy in place."""
    before = content_headers(found)
    after = {name: value for name, value in before.items() if name not in _STANDARD and not name.startswith(_META)}
    for row, text in _pairs(_metadata(found)):
        name = _header_name(row)
        if name in after:
            raise ApiError(400, "InvalidArgument", say("objects.metadata.duplicate", name=row))
        if not _HEADER_NAME.fullmatch(name) or _CONTROL.search(text):
            raise ApiError(400, "InvalidArgument", say("objects.metadata.invalid", name=row))
        after[name] = before[name] if name in before and header_text(before[name]) == text else header_value(text)
    if after == before:
        return console.go(thing.address(), "object_metadata")
    _require_versions_kept(console, thing._replace(version=found.get("x-amz-version-id", "")))
    conditions = {"x-amz-copy-source-if-match": found["etag"]} | ({} if thing.version else {"if-match": found["etag"]})
    copy_object(console, thing, thing[:2], {"x-amz-metadata-directive": "REPLACE", **after, **conditions})
    return console.go(thing.address(version=""), "object_metadata")


@_form("tags")
def change_tags(console: ConsoleContext, thing: Thing, _: Mapping[str, str]) -> Any:
    """Replace an object's tags."""
    stored = _tags(console, thing)
    pairs = _pairs(stored or ())
    if pairs != stored:
        tags = "".join(f"<Tag><Key>{escape(key)}</Key><Value>{escape(value)}</Value></Tag>" for key, value in pairs)
        _put_part(console, thing, "tagging", f"<Tagging><TagSet>{tags}</TagSet></Tagging>")
    return console.go(thing.address(), "object_tags")


@_form("lock")
def change_lock(console: ConsoleContext, thing: Thing, headers: Mapping[str, str]) -> Any:
    """Set retention and legal hold, each only if it changes."""
    hold = "ON" if "hold" in request.form else "OFF"
    if hold != headers.get("x-amz-object-lock-legal-hold", "OFF"):
        _put_part(console, thing, "legal-hold", f"<LegalHold><Status>{hold}</Status></LegalHold>")
    mode, until = request.form.get("mode", ""), request.form.get("until", "")
    before = headers.get("x-amz-object-lock-mode", ""), headers.get("x-amz-object-lock-retain-until-date", "")[:10]
    if (mode, until if mode else "") != before:
        if mode and not until:
            raise ApiError(400, "MissingDate", say("objects.lock.no_date"))
        inner = (
            f"<Mode>{escape(mode)}</Mode><RetainUntilDate>{escape(until)}T23:59:59Z</RetainUntilDate>" if mode else ""
        )
        bypass = {"x-amz-bypass-governance-retention": "true"} if "bypass" in request.form else {}
        _put_part(console, thing, "retention", f"<Retention>{inner}</Retention>", bypass)
    return console.go(thing.address(), "object_lock")


def restore_version(console: ConsoleContext, bucket: str) -> Any:
    """Copy a version over the current one. The versions between stay."""
    thing = _named(bucket)
    _require_versions_kept(console, thing)
    copy_object(console, thing, (bucket, thing.key))
    return console.go(thing.address(version=""), "object_restored")


def _require_versions_kept(console: ConsoleContext, source: Thing) -> None:
    """Raises ApiError if a copy in place would destroy another version: the null version, while versioning is
    suspended. For a person who may not read the bucket's versioning, a current null version is the evidence."""
    if source.version in ("", _NULL):
        return
    state = versioning(console, source.bucket)
    if state == "Enabled":
        return
    try:
        endangered = headers_of(console, source.bucket, source.key, _NULL if state else "")
    except ApiError as error:
        if error.status in (404, 405):  # absent, or a delete marker
            return
        raise
    if endangered.get("x-amz-version-id", _NULL) == _NULL:
        raise ApiError(409, "VersioningSuspended", say("objects.versions.suspended"))


def erase_version(console: ConsoleContext, bucket: str) -> Any:
    """Delete one version permanently. For the current delete marker, delete all markers that hide the object."""
    thing = _named(bucket)
    doomed, said = [thing.version], "object_erased"
    if "marker" in request.form:
        pages = Selection(bucket, "", [thing.key], ()).pages_of_versions(console)
        for _, markers in hiding_markers(pages):
            if markers[:1] == doomed:
                doomed, said = markers, "object_undeleted"
    for _, reason in delete_each(console, bucket, [(thing.key, version) for version in doomed]):
        raise ApiError(403, "AccessDenied", reason)
    left = _versions(console, thing)
    return console.go(thing.address(version="") if left else list_address(bucket, thing.folder), said)


def _put_part(
    console: ConsoleContext, thing: Thing, part: str, document: str, headers: Mapping[str, str] | None = None
) -> None:
    body = document.encode()
    digest = {"x-amz-checksum-crc32": checksums.encode(checksums.digest("CRC32", body))}
    ask_s3(console, "PUT", thing.part(part), digest | dict(headers or {}), body)
