"""Reads object and version listings from S3 page by page. It bypasses boto3, which parses them ten times slower."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, groupby
from operator import attrgetter
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qsl, quote, unquote_plus, urlencode

from defusedxml import ElementTree

from app.api.console.context import ConsoleContext
from app.core.limits import LIST_KEYS_MAX

ROWS: Final = 200
"""Objects and folders per page of the browser."""

_MARKS: Final = frozenset({"continuation-token", "key-marker", "version-id-marker"})
_LAST_CHARACTER: Final = "\U0010ffff"


class Found(NamedTuple):
    """An object, a version or a delete marker (`deleted`). `modified`: ISO 8601. `version`: "" in a list of objects."""

    key: str
    size: int = 0
    modified: str = ""
    version: str = ""
    latest: bool = True
    deleted: bool = False
    etag: str = ""
    storage_class: str = ""


class Listed(NamedTuple):
    """One page. `folders`: common prefixes. `mark`: continues after this page, "" at the end."""

    found: Sequence[Found]
    folders: Sequence[str]
    mark: str


class ListingScope(NamedTuple):
    """The scope of a listing: keys of `bucket` that begin with `prefix`. `delimiter`: "/" for one level of folders."""

    bucket: str
    prefix: str = ""
    delimiter: str = ""


def target_of(bucket: str, key: str = "", *names: str, **query: str) -> str:
    """Path and query of a request to S3. `names`: of parameters without a value, such as "tagging". Empty values of
    `query` are left out."""
    path = f"/{quote(bucket, safe='')}" + (f"/{quote(key, safe='/~')}" if key else "")
    parts = [*names, *(f"{name}={quote(value, safe='')}" for name, value in query.items() if value)]
    return f"{path}?{'&'.join(parts)}" if parts else path


def list_objects(
    console: ConsoleContext, place: ListingScope, mark: str = "", rows: int = LIST_KEYS_MAX, after: str = ""
) -> Listed:
    """A page of objects. `after`: only keys behind it."""
    more = {"list-type": "2", "max-keys": str(rows)} | ({"start-after": after} if after else {})
    root = _read(console, place, more | _parameters(mark))
    token = root.findtext("NextContinuationToken") or ""
    return Listed(
        [_found(each) for each in root.iterfind("Contents")],
        _folders(root),
        urlencode({"continuation-token": token}) if token else "",
    )


def list_versions(console: ConsoleContext, place: ListingScope, mark: str = "", rows: int = LIST_KEYS_MAX) -> Listed:
    """A page of versions and delete markers, the newest of a key first."""
    root = _read(console, place, {"versions": "", "max-keys": str(rows)} | _parameters(mark))
    following = ""
    if root.findtext("IsTruncated") == "true":
        key = unquote_plus(root.findtext("NextKeyMarker") or "")
        following = urlencode({"key-marker": key, "version-id-marker": root.findtext("NextVersionIdMarker") or ""})
    entries = [_found(each) for each in root if each.tag in ("Version", "DeleteMarker")]
    return Listed(entries, _folders(root), following)


def all_pages(console: ConsoleContext, place: ListingScope, *, versions: bool = False) -> Iterator[Sequence[Found]]:
    """Everything at a place."""
    mark = ""
    while True:
        page = (list_versions if versions else list_objects)(console, place, mark)
        yield page.found
        mark = page.mark
        if not mark:
            return


def hiding_markers(pages: Iterable[Sequence[Found]]) -> Iterator[tuple[str, list[str]]]:
    """For each deleted key in a list of versions, the delete markers above its newest version. None are named for a key
    that has no version to bring back."""
    for key, entries in groupby(chain.from_iterable(pages), attrgetter("key")):
        markers: list[str] = []
        for entry in entries:
            if not entry.deleted:
                if markers:
                    yield key, markers
                break
            markers.append(entry.version)
        else:
            yield key, []


def find_each(console: ConsoleContext, place: ListingScope, keys: Iterable[str]) -> dict[str, Found]:
    """Which of `keys` exist, all of them at `place`. Neighbours in the order of keys cost one request together."""
    wanted = sorted({key.encode() for key in keys})
    found: dict[str, Found] = {}
    while wanted:
        page = list_objects(console, place, rows=ROWS, after=_before(wanted[0].decode()))
        here = {each.key.encode(): each for each in page.found}
        found |= {here[key].key: here[key] for key in wanted if key in here}
        if not page.mark:
            break
        # A snapshot's page that ended early has still covered the first wanted key.
        end = max([wanted[0], *here, *(folder.encode() for folder in page.folders)])
        wanted = [key for key in wanted if key > end]
    return found


def _before(key: str) -> str:
    """A text directly before `key` in the order of keys."""
    last = ord(key[-1])
    if last == 0:
        return key[:-1]
    earlier = 0xD7FF if last == 0xE000 else last - 1  # the characters between are no characters
    return key[:-1] + chr(earlier) + _LAST_CHARACTER


def _parameters(mark: str) -> dict[str, str]:
    """A mark comes from the address of a page, so it may say anything."""
    return {name: value for name, value in parse_qsl(mark) if name in _MARKS and value}


def _read(console: ConsoleContext, place: ListingScope, parameters: dict[str, str]) -> Any:
    query = {"encoding-type": "url", "prefix": place.prefix, "delimiter": place.delimiter} | parameters
    response = console.send_to_s3("GET", f"{target_of(place.bucket)}?{urlencode(query, quote_via=quote)}")
    try:
        return xml_of(response.read())
    finally:
        response.close()


def xml_of(document: bytes) -> Any:
    """The root of a response of S3, without namespaces."""
    return ElementTree.fromstring(document.replace(b' xmlns="http://s3.amazonaws.com/doc/2006-03-01/"', b"", 1))


def _found(element: Any) -> Found:
    texts = {child.tag: child.text or "" for child in element}
    return Found(
        unquote_plus(texts["Key"]),
        int(texts.get("Size", 0)),
        texts["LastModified"],
        texts.get("VersionId", ""),
        texts.get("IsLatest", "true") == "true",
        element.tag == "DeleteMarker",
        texts.get("ETag", ""),
        texts.get("StorageClass", ""),
    )


def _folders(root: Any) -> list[str]:
    return [unquote_plus(each.findtext("Prefix")) for each in root.iterfind("CommonPrefixes")]
