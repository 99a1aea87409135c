"""The objects of a snapshot, which are read through its alias, and its differences from the bucket or another one."""

from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import urlencode

from flask import request

from app.api.console.buckets.bucket_fields import of_bucket
from app.api.console.context import ApiError, ConsoleContext
from app.api.console.objects import names
from app.api.console.objects.listings import Listed, ListingScope, list_objects
from app.api.console.objects.places import places_below
from app.api.console.snapshots.index import address, listing, named
from app.api.console.texts import say
from app.core.snapshot_rules import split_alias

_ROWS: Final = 100
_SPARSE_PAGES_MAX: Final = 10  # a page of differences can be empty
_COMPARED_PAGES_MAX: Final = 5  # for the marks on folders
READING_PAGES: Final = ("/buckets/<bucket>/content", "/buckets/<bucket>/zip")
"""The ordinary pages of a bucket that also serve an alias."""


@of_bucket
def show_objects(console: ConsoleContext, bucket: str, name: str) -> Any:
    """One level of folders. In the address: `prefix`, the folder, and `after`, the mark of the page."""
    snapshot = named(listing(console, bucket), name)
    return _objects_page(console, snapshot["alias"], bucket, snapshot)


def show_alias(console: ConsoleContext, rule: str, alias: str) -> Any:
    """Replaces the other pages of a bucket for an alias, so that none offers a change. `rule`: of the page."""
    if rule != "/buckets/<bucket>":
        raise ApiError(400, "ReadOnlySnapshot", say("snapshots.read_only", alias=alias[:100]))
    bucket, name = split_alias(alias)
    if bucket and name and console.may("ListSnapshots", bucket=bucket):
        return console.go(address(bucket, name, request.args.get("prefix", "")))
    return _objects_page(console, alias, "", None)


def _objects_page(console: ConsoleContext, alias: str, bucket: str, snapshot: Mapping[str, Any] | None) -> Any:
    """A user who may not list the folder is offered the folders that their policies name."""
    prefix = request.args.get("prefix", "")
    try:
        page, limited = (
            list_objects(console, ListingScope(alias, prefix, "/"), request.args.get("after", ""), _ROWS),
            False,
        )
    except ApiError as error:
        places = places_below(console, bucket or split_alias(alias)[0], prefix) if error.status == 403 else []
        page, limited = Listed([], [each.prefix for each in places], ""), True
        if not page.folders:
            raise
    since, is_compared = dict[str, str](), True
    if snapshot and not limited:
        if page.folders and console.may("DiffSnapshots", bucket=bucket, snapshot=snapshot["name"]):
            since, is_compared = _changes_below(console, bucket, snapshot["name"], prefix)
        since |= _changes_since(console, ListingScope(bucket, prefix, "/"), page)
    return console.page(
        "snapshots/objects.html",
        bucket=bucket,
        alias=alias,
        snapshot=snapshot,
        prefix=prefix,
        page=page,
        limited=limited,
        since=since,
        is_compared=is_compared,
        names=names,
    )


def _changes_below(console: ConsoleContext, bucket: str, name: str, prefix: str) -> tuple[dict[str, str], bool]:
    """The subfolders that contain deletions or other changes, and whether the comparison reached the end."""
    found, following = dict[str, str](), ""
    for _ in range(_COMPARED_PAGES_MAX):
        asked = urlencode({"prefix": prefix, "after": following})
        page = console.admin("GET", f"/v1/buckets/{bucket}/snapshots/{name}/diff?{asked}")
        for each in page["changes"]:
            folder, slash, _ = each["key"].removeprefix(prefix).partition("/")
            if slash and found.get(f"{prefix}{folder}/") != "has_deleted":
                found[f"{prefix}{folder}/"] = "has_deleted" if each["change"] == "deleted" else "has_changed"
        if not (following := page["next"]):
            break
    return found, not following


def _changes_since(console: ConsoleContext, live: ListingScope, page: Listed) -> dict[str, str]:
    """The keys and folders of a page that are now "deleted" or "modified". It reads one page of the live bucket, and
    says nothing about the names after that."""
    etags = dict.fromkeys(page.folders, "") | {each.key: each.etag for each in page.found}
    if not etags:
        return {}
    now = list_objects(console, live, after=min(etags)[:-1])
    present = dict.fromkeys(now.folders, "") | {each.key: each.etag for each in now.found}
    last = max(present, default="")
    return {
        name: "modified" if name in present else "deleted"
        for name, etag in etags.items()
        if present.get(name) != etag and (not now.mark or name <= last)
    }


@of_bucket
def show_changes(console: ConsoleContext, bucket: str, name: str) -> Any:
    """In the address: `other`, the snapshot to compare with instead of the bucket, `prefix` and `after`."""
    snapshots = listing(console, bucket)
    snapshot = named(snapshots, name)
    query = {each: request.args.get(each, "") for each in ("other", "prefix")}
    changes, following = list[Any](), request.args.get("after", "")
    for _ in range(_SPARSE_PAGES_MAX):
        asked = urlencode({**query, "after": following, "limit": _ROWS})
        page = console.admin("GET", f"/v1/buckets/{bucket}/snapshots/{snapshot['name']}/diff?{asked}")
        changes, following = changes + page["changes"], page["next"]
        if not following or len(changes) >= _ROWS // 2:
            break
    return console.page(
        "snapshots/changes.html",
        bucket=bucket,
        snapshot=snapshot,
        others=[each["name"] for each in snapshots["snapshots"] if each is not snapshot],
        changes=changes,
        following=following,
        names=names,
        **query,
    )
