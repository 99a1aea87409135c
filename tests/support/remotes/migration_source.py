"""Another S3 store in memory, as app.ports.remotes shows it, and faults that tests choose."""

import hashlib
import io
import uuid
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from itertools import accumulate
from typing import Any
from urllib.parse import quote

from app.core.cluster.remotes import Remote
from app.core.errors import Missing, Unavailable
from app.core.model import http_date, precise_iso_time
from app.ports.remotes import RemoteRefusal


@dataclass
class Stored:
    """A version, or a delete marker without `data`. `parts`: sizes of an upload in parts. `lock`: headers that only a
    key with the permission sees."""

    data: bytes | None
    modified_ms: int
    version: str = field(default_factory=lambda: str(uuid.uuid4()))
    headers: Mapping[str, str] = field(default_factory=dict)
    etag: str = ""
    tags: Mapping[str, str] = field(default_factory=dict)
    lock: Mapping[str, str] = field(default_factory=dict)
    parts: tuple[int, ...] = ()

    def __post_init__(self) -> None:
        self.etag = self.etag or hashlib.md5(self.data or b"").hexdigest()
        if "x-amz-tagging-count" in self.headers:
            self.tags = self.tags or {"a": "b"}

    def split(self, *sizes: int) -> None:
        """Make it an upload in parts of these sizes."""
        ends = list(accumulate(sizes))
        pieces = [(self.data or b"")[end - size : end] for size, end in zip(sizes, ends, strict=True)]
        digests = b"".join(hashlib.md5(piece).digest() for piece in pieces)
        self.parts, self.etag = sizes, f"{hashlib.md5(digests).hexdigest()}-{len(sizes)}"


class OtherStore:
    """One bucket, `versioned` or not. `faults`: by operation or key, called before the response. `order`: of keys in
    listings. `settings`: documents by operation. `denied`: operations that the access key may not use. `unlisted`: keys
    that the version listing omits. `markers_last`: a page has all versions, then all delete markers.
    `server`: the Server header. `owner`: the ID of the buckets' owner."""

    def __init__(self, versioned: bool = True) -> None:
        self.remote = Remote("old", "http://old", "us-east-1", "K", b"", 1, requests=8)
        self.versioned = versioned
        self.keys: dict[str, list[Stored]] = {}
        self.faults: dict[str, Callable[[], object]] = {}
        self.order: Callable[[list[str]], list[str]] = sorted
        self.asked: list[str] = []
        self.page = 1000
        self.settings: dict[str, str] = {}
        self.denied: set[str] = set()
        self.unlisted: set[str] = set()
        self.markers_last = False
        self.buckets = ["photos"]
        self.server = ""
        self.owner = ""

    def get(self, _: str) -> "OtherStore":
        return self

    def of(self, _: Remote) -> "OtherStore":
        return self

    def put(self, key: str, data: bytes | None, at_ms: int, **headers: str) -> Stored:
        made = Stored(data, at_ms, headers={name.replace("_", "-"): value for name, value in headers.items()})
        if self.versioned:
            self.keys.setdefault(key, []).insert(0, made)
        elif data is None:
            self.keys.pop(key, None)
        else:
            made.version = ""
            self.keys[key] = [made]
        return made

    def call(self, operation: str, headers: Mapping[str, str] = {}, /, **given: Any) -> dict[str, Any]:
        self.asked.append(operation)
        for name in (operation, given.get("Key"), given.get("Bucket")):
            if name in self.faults:
                self.faults[name]()
        if operation in self.denied:
            raise RemoteRefusal("AccessDenied", 403, "Access Denied")
        if operation == "list_buckets":
            first = int(given.get("ContinuationToken", 0))
            more = {"ContinuationToken": str(first + self.page)} if first + self.page < len(self.buckets) else {}
            names = [{"Name": name} for name in self.buckets[first : first + self.page]]
            return {"Buckets": names, "Owner": {"ID": self.owner}, **more}
        if operation.startswith("list_object"):
            return self._response(self._listing({**given, "versions": operation == "list_object_versions"}))
        if "Key" not in given:
            return self._setting(operation)
        found = self._find(given)
        if operation == "get_object_tagging":
            return {"TagSet": [{"Key": key, "Value": value} for key, value in found.tags.items()]}
        if operation in ("get_object_retention", "get_object_legal_hold"):
            raise RemoteRefusal("NoSuchObjectLockConfiguration", 400, "")  # a lock would be in the headers
        start, end = 0, len(found.data or b"")
        if "Range" in given:
            first, _, last = given["Range"].removeprefix("bytes=").partition("-")
            start, end = int(first), int(last) + 1
        elif "PartNumber" in given and found.parts:
            end = found.parts[given["PartNumber"] - 1]
        response = {"ResponseMetadata": {"HTTPHeaders": self._headers(found)}, "ContentLength": end - start}
        return response | ({"Body": io.BytesIO((found.data or b"")[start:end])} if operation == "get_object" else {})

    def _headers(self, found: Stored) -> dict[str, str]:
        headers = {"etag": f'"{found.etag}"', "last-modified": http_date(found.modified_ms), **found.headers}
        headers["server"] = self.server
        headers |= {"x-amz-version-id": found.version} if found.version else {}
        if found.tags and "get_object_tagging" not in self.denied:
            headers["x-amz-tagging-count"] = str(len(found.tags))
        return headers if "get_object_retention" in self.denied else {**headers, **found.lock}

    def _setting(self, operation: str) -> dict[str, Any]:
        if operation == "get_bucket_versioning":
            return self._response(b"") | {
                "Document": b"<VersioningConfiguration/>",
                **({"Status": "Enabled"} if self.versioned else {}),
            }
        if operation not in self.settings:
            raise RemoteRefusal("NoSuchConfiguration", 404, "")
        return {**self._response(self.settings[operation].encode()), "Policy": self.settings[operation]}

    def _response(self, document: bytes) -> dict[str, Any]:
        return {"Document": document, "ResponseMetadata": {"HTTPHeaders": {"server": self.server}}}

    def open(self, **given: str) -> dict[str, Any]:
        return self.call("get_object", **given)

    def _find(self, given: Mapping[str, Any]) -> Stored:
        for each in self.keys.get(given["Key"], [])[: None if "VersionId" in given else 1]:
            if given.get("VersionId", each.version or "null") == (each.version or "null") and each.data is not None:
                if given.get("IfMatch", each.etag).strip('"') != each.etag:
                    raise RemoteRefusal("PreconditionFailed", 412, "")
                return each
        raise RemoteRefusal("NoSuchKey", 404, "")

    def _listing(self, given: Mapping[str, Any]) -> bytes:
        after, prefix = given.get("KeyMarker", given.get("StartAfter", "")), given.get("Prefix", "")
        rows = [(key, each) for key in self.order(list(self.keys)) for each in self.keys[key] if key.startswith(prefix)]
        versions = given["versions"]
        if versions:
            rows = [row for row in rows if row[0] not in self.unlisted]
        else:
            rows = [(key, each) for key, each in rows if each is self.keys[key][0] and each.data is not None]
        if "VersionIdMarker" in given:
            places = [(key, each.version or "null") for key, each in rows]
            rows = rows[places.index((after, given["VersionIdMarker"])) + 1 :]
        elif self.order is sorted:
            rows = [row for row in rows if row[0] > after]
        elif after:
            rows = rows[[key for key, _ in rows].index(after) + 1 :]
        page = rows[: min(self.page, given["MaxKeys"])]
        name = "ListVersionsResult" if versions else "ListBucketResult"
        document = f"<EncodingType>url</EncodingType><IsTruncated>{str(rows != page).lower()}</IsTruncated>"
        if versions and rows != page:
            document += f"<NextKeyMarker>{quote(page[-1][0])}</NextKeyMarker>"
            document += f"<NextVersionIdMarker>{page[-1][1].version or 'null'}</NextVersionIdMarker>"
        if self.markers_last:
            page.sort(key=lambda row: row[1].data is None)
        document += "".join(self._row(key, each, versions) for key, each in page)
        if given.get("FetchOwner"):
            document = document.replace("</Contents>", f"<Owner><ID>{self.owner}</ID></Owner></Contents>")
        return f'<{name} xmlns="http://s3.amazonaws.com/doc/2006-03-01/">{document}</{name}>'.encode()

    def _row(self, key: str, each: Stored, versions: bool) -> str:
        kind = "Contents" if not versions else "Version" if each.data is not None else "DeleteMarker"
        latest = f"<IsLatest>{str(each is self.keys[key][0]).lower()}</IsLatest>"
        version = f"<VersionId>{each.version or 'null'}</VersionId>{latest}" if versions else ""
        size = f"<Size>{len(each.data)}</Size><ETag>&quot;{each.etag}&quot;</ETag>" if each.data is not None else ""
        when = precise_iso_time(each.modified_ms)
        return f"<{kind}><Key>{quote(key)}</Key>{version}<LastModified>{when}</LastModified>{size}</{kind}>"


def fail(error: Exception, times: int = 1_000_000) -> Callable[[], None]:
    """Raises `error` the first `times` times."""
    left = [times]

    def raise_it() -> None:
        left[0] -= 1
        if left[0] >= 0:
            raise error

    return raise_it


GONE = Unavailable("http://old does not answer")
ABSENT = Missing("no such remote")
