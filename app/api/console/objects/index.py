"""The paginated object list of a bucket."""

from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any, Final
from urllib.parse import quote

from flask import request

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.objects import jobs, names
from app.api.console.objects.listings import (
    ROWS,
    Found,
    Listed,
    ListingScope,
    list_objects,
    list_versions,
    target_of,
    xml_of,
)
from app.api.console.objects.places import places_below
from app.api.console.texts import say, texts_below
from app.core.limits import LIST_KEYS_MAX

_MARK_CHARS_MAX: Final = 4_000  # of the earlier pages in an address
_SPARSE_PAGES_MAX: Final = 5  # a page of versions may hold nothing but old ones
_SORTED_PAGES_MAX: Final = 5  # S3 lists only by name, so every page in another order reads them all
_SORTS: Final = {"name": "key", "size": "size", "changed": "modified"}
"""The columns, and their fields of Found. In an address, a minus before the column reverses the order."""


def show_places(console: ConsoleContext, places: Sequence[ListingScope]) -> Any:
    """The page with the user's own buckets and folders."""
    return console.page("buckets/own.html", places=places)


def show_objects(console: ConsoleContext, bucket: str) -> Any:
    """A folder; for a user who may list only folders below it, those."""
    try:
        return _show_folder(console, bucket)
    except ApiError as error:
        places = places_below(console, bucket, request.args.get("prefix", "")) if error.status == 403 else []
        if not places:
            raise
    return show_places(console, places)


def _show_folder(console: ConsoleContext, bucket: str) -> Any:
    """One level of folders. In the address: `prefix`, the folder; `begins`, how names in it begin; `deleted`, when
    deleted objects are listed too; `sort`; `after`, the marks of all pages up to this one or, with `sort`, the number
    of rows before it."""
    folder, begins = request.args.get("prefix", ""), request.args.get("begins", "")
    marks, deleted = request.args.getlist("after"), "deleted" in request.args
    sort = request.args.get("sort", "name")
    sort = sort if sort.removeprefix("-") in _SORTS else "name"
    place = ListingScope(bucket, folder + begins, "/")
    mark = marks[-1] if marks else ""

    def read(mark: str, rows: int) -> Listed:
        page = _latest_versions(console, place, mark, rows) if deleted else list_objects(console, place, mark, rows)
        # The empty object that stands for the folder itself is not one of its contents.
        return page._replace(found=[each for each in page.found if deleted or each.size or each.key != folder])

    def address(marks: Sequence[str] = (), sort: str = sort, deleted: bool = deleted) -> str:
        while sum(map(len, marks)) > _MARK_CHARS_MAX and len(marks) > 1:
            marks = marks[1:]
        return list_address(bucket, folder, begins, deleted, marks, sort)

    known = read(mark, ROWS) if sort == "name" else _beginning(read)
    page = (
        known if sort == "name" else _sorted_page(known, sort, int(mark) if mark.isdecimal() and len(mark) < 9 else 0)
    )
    return console.page(
        "objects/list.html",
        **place_values(console, bucket, folder),
        begins=begins,
        deleted=deleted,
        versioned=versioning(console, bucket) != "",
        page=page,
        listable=console.rights.among("ListBucketVersions" if deleted else "ListBucket", page.folders, bucket),
        readable=console.rights.among("GetObject", [each.key for each in page.found], bucket),
        known=known,
        whole=not known.mark and (sort != "name" or not marks),
        sort=sort,
        address=address,
        first=address() if marks else "",
        previous=address(marks[:-1]) if marks else "",
        following=address([*marks, page.mark]) if page.mark else "",
        jobs=jobs.running(console, bucket),
        texts=texts_below("objects.script"),
    )


def _beginning(read: Callable[[str, int], Listed]) -> Listed:
    """List a folder up to the limit for sorting. The result has a mark if there are more entries."""
    found, folders, mark = list[Found](), list[str](), ""
    for _ in range(_SORTED_PAGES_MAX):
        page = read(mark, LIST_KEYS_MAX)
        found += page.found
        folders += page.folders
        if not (mark := page.mark):
            break
    return Listed(found, folders, mark)


def _sorted_page(known: Listed, sort: str, first: int) -> Listed:
    """Folders come first by name, and last by size or date, which they do not have."""
    found = sorted(known.found, key=attrgetter(_SORTS[sort.removeprefix("-")]), reverse=sort.startswith("-"))
    rows: list[Found | str] = [*known.folders[::-1], *found] if sort == "-name" else [*found, *known.folders]
    shown = rows[first : first + ROWS]
    return Listed(
        [row for row in shown if isinstance(row, Found)],
        [row for row in shown if isinstance(row, str)],
        str(first + ROWS) if first + ROWS < len(rows) else "",
    )


def place_values(console: ConsoleContext, bucket: str, folder: str) -> dict[str, Any]:
    """What the head of a page about a folder needs (objects/tabs.html). `closed`: the folders above it that
    the user may not list."""
    parents = ["", *(prefix for _, prefix in names.folders_of(folder))][:-1]
    closed = set(parents) - console.rights.among("ListBucket", parents, bucket)
    return {"bucket": bucket, "folder": folder, "closed": closed, "names": names}


def create_folder(console: ConsoleContext, bucket: str) -> Any:
    """Store an empty object whose key ends with a slash, as other S3 consoles do."""
    parent, name = names.received(request.form.get("prefix", "")), request.form.get("name", "").strip().strip("/")
    if "" in name.split("/") or names.has_dot_segment(name):
        raise ApiError(400, "InvalidArgument", say("objects.new_folder.invalid"))
    try:
        console.send_to_s3("PUT", target_of(bucket, f"{parent}{name}/"), {"if-none-match": "*"}).close()
    except ApiError as error:
        if error.status != 412:
            raise
        raise ApiError(409, "FolderExists", say("objects.new_folder.exists")) from None
    return console.go(list_address(bucket, f"{parent}{name}/"), "folder_created")


def list_address(
    bucket: str,
    folder: str = "",
    begins: str = "",
    deleted: bool = False,
    marks: Sequence[str] = (),
    sort: str = "name",
) -> str:
    """The address of a list, with the parameters of `show_objects`."""
    query = [
        ("prefix", folder),
        ("begins", begins),
        ("deleted", "on" if deleted else ""),
        ("sort", "" if sort == "name" else sort),
        *(("after", m) for m in marks),
    ]
    text = "&".join(f"{name}={quote(value, safe='/')}" for name, value in query if value)
    return f"/console/buckets/{bucket}" + (f"?{text}" if text else "")


def versioning(console: ConsoleContext, bucket: str, denied: str = "") -> str:
    """Enabled, Suspended, or "" for a bucket that never had it. `denied` for a user who may not read it."""
    try:
        response = console.send_to_s3("GET", target_of(bucket, "", "versioning"))
    except ApiError as error:
        if error.status == 403:
            return denied
        raise
    try:
        return xml_of(response.read()).findtext("Status") or ""
    finally:
        response.close()


def _latest_versions(console: ConsoleContext, place: ListingScope, mark: str, rows: int) -> Listed:
    """A page of the latest versions and delete markers."""
    found, folders = list[Found](), list[str]()
    for _ in range(_SPARSE_PAGES_MAX):
        page = list_versions(console, place, mark, rows)
        found += [each for each in page.found if each.latest]
        folders += page.folders
        mark = page.mark
        if not mark or len(found) + len(folders) >= ROWS // 2:
            break
    return Listed(found, folders, mark)
