"""`zapfs admin find` and `zapfs admin du`. They print results as they arrive, in constant memory."""

import json
import sys
import time
from collections.abc import Callable, Iterator
from heapq import nlargest
from itertools import islice
from typing import Any, Final
from urllib.parse import quote, urlencode

from app.cli.admin.spec import AdminCommand, Arguments, RequestBody, SendRequest, number_field
from app.cli.output import Row, format_size, format_time, parse_size, print_error, print_lines
from app.core.durations import parse_duration
from app.core.model import parse_iso_time

FILTER_HELPS: Final = {
    "name": "a pattern with *, ? and [...] for the file name or, if it contains a slash, for the whole key",
    "iname": "as --name, in any letter case",
    "min_size": "only objects of at least this size, such as 100MiB",
    "max_size": "only objects of at most this size",
    "newer_than": "only objects modified since this date or within this age, such as 2026-01-31 or 7d",
    "older_than": "only objects modified before this date or age",
    "storage_class": "only objects of this storage class",
    "content_type": "a pattern for the content type, such as 'image/*'",
    "tag": "only objects with this tag; KEY alone accepts any value; can be repeated",
    "metadata": "only objects with this user metadata; KEY alone accepts any value; can be repeated",
}
FILTER_OPTIONS: Final = tuple(f"{name}*" if name in ("tag", "metadata") else name for name in FILTER_HELPS)
_HITS_MAX: Final = 1000  # of a response
_SORTED_HITS: Final = 100
_SORT_FIELDS: Final = {"largest": "size", "newest": "modified"}
_SUMS: Final = ("objects", "bytes", "noncurrent_versions", "noncurrent_bytes")
_MIGRATING: Final = "the bucket is being migrated, so objects that are only at the source are missing from the result"


def filter_fields(given: Arguments, tag_option: str = "tag") -> RequestBody:
    """The filter of the options in FILTER_OPTIONS; empty without any. Raises ValueError."""
    if given.get("name") and given.get("iname"):
        raise ValueError("--name and --iname cannot be combined")
    readers: dict[str, tuple[str, Callable[[Any], object]]] = {
        "name": ("name", str),
        "iname": ("name", str),
        "min_size": ("size_min", parse_size),
        "max_size": ("size_max", parse_size),
        "newer_than": ("modified_since", _moment),
        "older_than": ("modified_before", _moment),
        "storage_class": ("storage_class", str),
        "content_type": ("content_type", str),
        tag_option: ("tags", _pairs),
        "metadata": ("metadata", _pairs),
    }
    fields: dict[str, object] = {"ignore_case": True} if given.get("iname") else {}
    for option, (field, read) in readers.items():
        try:
            if given.get(option) == "":  # an unset shell variable must not select everything
                raise ValueError("is empty")
            if given.get(option) is not None:
                fields[field] = read(given[option])
        except ValueError as error:
            raise ValueError(f"--{option.replace('_', '-')} {error}") from None
    return fields


def _moment(text: str) -> str:
    """A date or time as it is, or an age as a time."""
    if parse_iso_time(text.strip().upper()) is not None:
        return text
    try:
        return format_time(int(time.time() * 1000) - parse_duration(text))
    except ValueError as error:
        raise ValueError(f"takes a date, such as 2026-01-31, or an age, which {error}") from None


def _pairs(texts: list[str]) -> dict[str, str | None]:
    pairs = {name: value if equals else None for name, equals, value in (text.partition("=") for text in texts)}
    if len(pairs) < len(texts):
        raise ValueError("names a key twice; all conditions must hold, so nothing could match")
    return pairs


def _steps(step: Callable[[str], Row]) -> Iterator[Row]:
    """The responses of a scan. Shows the progress on a terminal."""
    cursor, examined = "", 0
    while True:
        response = step(cursor)
        if cursor:
            _show_progress("")
        elif response["migrating"]:
            print_error(f"warning: {_MIGRATING}")
        yield response
        cursor, examined = response["cursor"], examined + response["examined"]
        if not cursor:
            return
        _show_progress(f"{examined:,} examined")


def _show_progress(text: str) -> None:
    if sys.stderr.isatty():
        sys.stderr.write(f"\r\x1b[K{text}")
        sys.stderr.flush()


def _find(send: SendRequest, given: Arguments) -> None:
    order = given.get("sort") or "key"
    limit = number_field(given, "limit", "limit").get("limit", None if order == "key" else _SORTED_HITS)
    if limit == 0 or (order != "key" and limit > _HITS_MAX):
        raise ValueError(f"--limit must be at least 1, and with --sort at most {_HITS_MAX}")
    body = {"prefix": given.get("prefix") or "", "filter": filter_fields(given), "order": order}
    body["limit"] = min(limit or _HITS_MAX, _HITS_MAX)
    path = f"/v1/buckets/{quote(given['bucket'], '')}/search"
    steps = _steps(lambda cursor: send("POST", path, {**body, "cursor": cursor}))
    hits: Any = (hit for response in steps for hit in response["objects"])
    hits = islice(hits, limit) if order == "key" else nlargest(limit, hits, key=lambda hit: hit[_SORT_FIELDS[order]])
    print_lines(json.dumps(hit) if given.get("json") else _hit_line(hit) for hit in hits)


def _hit_line(hit: Row) -> str:
    return f"{hit['modified'][:19]}Z  {format_size(hit['size']):>10}  {hit['key']}"


def _du(send: SendRequest, given: Arguments) -> None:
    prefix = given.get("prefix") or ""
    prefix += "/" if prefix and not prefix.endswith("/") else ""
    path = f"/v1/buckets/{quote(given['bucket'], '')}/folder-sizes?"
    steps = _steps(
        lambda cursor: send("GET", path + urlencode({"prefix": prefix, "cursor": cursor}, quote_via=quote), None)
    )
    rows = _folder_rows((row for response in steps for row in response["folders"]), prefix)
    if given.get("json"):
        print_lines(map(json.dumps, rows))
        return
    for number, row in enumerate(rows):
        heading = [] if number else [f"{'SIZE':>10}  {'OBJECTS':>12}  {'NONCURRENT':>10}  FOLDER"]
        sizes = f"{format_size(row['bytes']):>10}  {row['objects']:>12,}  {format_size(row['noncurrent_bytes']):>10}"
        print_lines([*heading, f"{sizes}  {row['folder'] or '(whole bucket)'}"])


def _folder_rows(parts: Iterator[Row], prefix: str) -> Iterator[Row]:
    """A row for each folder below the prefix, then the total of the prefix. The keys of a folder are adjacent, so the
    folder is complete when the next one begins."""
    total: Row = {"folder": prefix, **dict.fromkeys(_SUMS, 0)}
    current: Row | None = None
    for part in parts:
        total = _added(total, part)
        if part["folder"] == prefix:
            continue
        if current is not None and current["folder"] != part["folder"]:
            yield current
            current = None
        current = part if current is None else _added(current, part)
    yield from filter(None, (current, total))


def _added(first: Row, second: Row) -> Row:
    """A sum is unknown if either of its parts is."""
    sums = {name: None if None in (first[name], second[name]) else first[name] + second[name] for name in _SUMS}
    return {"folder": first["folder"], **sums}


FIND: Final = AdminCommand(
    "search a bucket by name, size, age, storage class, content type, tags or metadata",
    "POST",
    "/v1/buckets/{bucket}/search",
    ("bucket",),
    ("prefix", *FILTER_OPTIONS, "sort", "limit"),
    runs=_find,
    helps={
        **FILTER_HELPS,
        "bucket": "name of the bucket",
        "prefix": "only objects whose keys begin with this prefix",
        "sort": "the order of the results; key by default",
        "limit": f"maximum number of results; {_SORTED_HITS} by default for the largest and the newest",
    },
)
DU: Final = AdminCommand(
    "show the size of each folder of a bucket",
    "GET",
    "/v1/buckets/{bucket}/folder-sizes",
    ("bucket",),
    ("prefix",),
    runs=_du,
    helps={"bucket": "name of the bucket", "prefix": "the parent folder, such as photos/2026"},
)
