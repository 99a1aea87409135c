"""Endpoints of search and folder sizes. Manual: docs/reference/using.md"""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Mapping
from typing import Any, Final, Literal

from pydantic import Field

from app.api.admin.endpoints import AdminRequest, Endpoint, Shape
from app.core.errors import S3Error
from app.core.limits import KEY_BYTES_MAX
from app.core.model import parse_iso_time, precise_iso_time
from app.core.search import HITS_MAX, NUMBER_MAX, FolderSize, Hit, Order, SearchFilter
from app.services.search import Search, SearchProgress, SearchQuery

_LISTING: Final = "s3:ListBucket for the prefix"


class FilterShape(Shape):
    """Conditions that must all hold. `name`: a pattern with *, ? and [...] for the last segment of the key or, if it
    contains a slash, for the whole key. `size_min`, `size_max`: bytes, inclusive. `modified_since`, `modified_before`:
    ISO 8601, UTC by default. `content_type`: a pattern, such as image/*. `tags`, `metadata`: null accepts any value."""

    name: str = ""
    ignore_case: bool = False
    size_min: int = 0
    size_max: int | None = None
    modified_since: str = ""
    modified_before: str = ""
    storage_class: str = ""
    content_type: str = ""
    tags: dict[str, str | None] = Field(default_factory=dict)
    metadata: dict[str, str | None] = Field(default_factory=dict)


class SearchShape(Shape):
    """A search for current objects. `limit`: the most objects in the response. `cursor`: from the previous response."""

    prefix: str = ""
    filter: FilterShape = FilterShape()
    order: Literal["key", "largest", "newest"] = "key"
    limit: int = Field(HITS_MAX, ge=1, le=HITS_MAX)
    cursor: str = ""


class FoundObjectShape(Shape):
    """An object that matches."""

    key: str
    size: int
    modified: str
    storage_class: str
    etag: str


class ScanShape(Shape):
    """One step of a scan, which takes about a second. `examined`: rows in this step. `cursor`: send it to get the next
    step; empty after the last. `migrating`: the bucket is being migrated, and objects that have not been copied yet are
    missing from the result."""

    examined: int
    cursor: str
    migrating: bool


class FoundShape(ScanShape):
    """The results of one search step.

    `objects`: in the order of keys, the next ones. In the other orders, the best ones of this step: merge the steps
    to get the best of all.
    """

    objects: list[FoundObjectShape]


class FolderSizeShape(Shape):
    """The size of one folder.

    `folder`: directly below the prefix, or the prefix itself for the objects that are in no such folder.
    `noncurrent_versions`, `noncurrent_bytes`: null without s3:ListBucketVersions.
    """

    folder: str
    objects: int
    bytes: int
    noncurrent_versions: int | None
    noncurrent_bytes: int | None


class FolderSizesShape(ScanShape):
    """The folder sizes from one scan step. `folders`: the sums of this step. Add up the steps."""

    folders: list[FolderSizeShape]


def search_endpoints(search: Search) -> list[Endpoint]:
    """Nodes with the metadata database serve them."""

    def find(request: AdminRequest) -> FoundShape:
        asked: SearchShape = request.body
        wanted, order = search_filter(asked.filter), Order(asked.order)
        query = SearchQuery(request.path_parameters["bucket"], _prefix(asked.prefix), wanted, order, asked.limit)
        hits, progress = search.find(request.call, query, _cursor(asked.cursor))
        return FoundShape(objects=list(map(_object_shape, hits)), **_step(progress))

    def sizes(request: AdminRequest) -> FolderSizesShape:
        prefix, cursor = _prefix(request.query.get("prefix", "")), _cursor(request.query.get("cursor", ""))
        found, has_old, progress = search.folder_sizes(request.call, request.path_parameters["bucket"], prefix, cursor)
        return FolderSizesShape(folders=[_folder_shape(one, has_old) for one in found], **_step(progress))

    return [
        Endpoint(
            "POST",
            "/buckets/{bucket}/search",
            "SearchObjects",
            "Search the current objects of a bucket, one step in each call.",
            find,
            body=SearchShape,
            response=FoundShape,
            s3_permissions=f"{_LISTING}; a condition on headers or tags also s3:GetObject or s3:GetObjectTagging",
            only_reads=True,
        ),
        Endpoint(
            "GET",
            "/buckets/{bucket}/folder-sizes",
            "GetFolderSizes",
            "Sum the objects of each folder below a prefix, one step in each call.",
            sizes,
            response=FolderSizesShape,
            query={"prefix": "the parent folder, such as photos/", "cursor": "from the previous response"},
            s3_permissions=_LISTING,
        ),
    ]


def search_filter(shape: FilterShape) -> SearchFilter:
    """Raises InvalidRequest."""
    fields = shape.model_dump(exclude={"size_max", "modified_since", "modified_before"})
    return SearchFilter(
        **fields,
        size_max=NUMBER_MAX if shape.size_max is None else shape.size_max,
        modified_min_ms=_time_ms("modified_since", shape.modified_since) if shape.modified_since else 0,
        modified_max_ms=_time_ms("modified_before", shape.modified_before) - 1 if shape.modified_before else NUMBER_MAX,
    )


def _time_ms(field: str, text: str) -> int:
    seconds = parse_iso_time(text.strip().upper())
    if seconds is None:
        raise S3Error("InvalidRequest", f"{field} must be a date or time, such as 2026-01-31 or 2026-01-31T08:00:00Z.")
    return seconds * 1000


def _prefix(text: str) -> bytes:
    try:
        prefix = text.encode()
    except UnicodeEncodeError:
        raise S3Error("InvalidRequest", "The prefix is not valid UTF-8.") from None
    if len(prefix) > KEY_BYTES_MAX:
        raise S3Error("InvalidRequest", f"The prefix may have {KEY_BYTES_MAX} bytes at most.")
    return prefix


def _cursor(text: str) -> bytes:
    try:
        cursor = urlsafe_b64decode(text)
        if len(cursor) <= KEY_BYTES_MAX + 1 and urlsafe_b64encode(cursor).decode() == text:
            return cursor
    except ValueError:
        pass
    raise S3Error("InvalidRequest", "The cursor is not from a previous response. Start again without it.")


def _step(progress: SearchProgress) -> Mapping[str, Any]:
    return {**progress._asdict(), "cursor": urlsafe_b64encode(progress.cursor or b"").decode()}


def _object_shape(hit: Hit) -> FoundObjectShape:
    key, modified = hit.key.decode("utf-8", "replace"), precise_iso_time(hit.modified_ms)
    return FoundObjectShape(key=key, size=hit.size, modified=modified, storage_class=hit.storage_class, etag=hit.etag)


def _folder_shape(size: FolderSize, has_old: bool) -> FolderSizeShape:
    return FolderSizeShape(
        folder=size.folder.decode("utf-8", "replace"),
        objects=size.objects,
        bytes=size.size,
        noncurrent_versions=size.old_versions if has_old else None,
        noncurrent_bytes=size.old_size if has_old else None,
    )
