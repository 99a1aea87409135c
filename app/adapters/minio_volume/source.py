"""Responds to the requests of a bucket migration from MinIO's files, as a running MinIO would."""

import os
import re
import sqlite3
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from email.utils import formatdate
from functools import cached_property, lru_cache, partial
from io import BytesIO
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qsl

from gevent.lock import BoundedSemaphore

from app.adapters.minio_volume.drive import METADATA, MinioDrive, read_blocks, read_versions
from app.adapters.minio_volume.index import VolumeIndex
from app.adapters.minio_volume.metadata import StoredVersion, Unreadable
from app.adapters.minio_volume.verified_reads import VerifiedReads
from app.core.cluster.remotes import Remote
from app.core.errors import Unavailable
from app.core.limits import MIB
from app.core.s3.migration import VOLUME_REMOTE, SourceMarker
from app.ports.remotes import NO_HEADERS, RemoteRefusal

BUCKET_DOCUMENTS: Final = {
    "get_bucket_versioning": "VersioningConfigXML",
    "get_object_lock_configuration": "ObjectLockConfigXML",
    "get_bucket_encryption": "EncryptionConfigXML",
    "get_bucket_policy": "PolicyConfigJSON",
    "get_bucket_tagging": "TaggingConfigXML",
    "get_bucket_lifecycle_configuration": "LifecycleConfigXML",
    "get_bucket_notification_configuration": "NotificationConfigXML",
    "get_bucket_replication": "ReplicationConfigXML",
}
QUOTA: Final = "QuotaConfigJSON"
_COPIES_AT_ONCE: Final = 64  # which share a commit
_LARGE_AT_ONCE: Final = 6  # objects of several blocks, which need buffers and make a hard disk seek
_CACHE_BYTES_MAX: Final = 1 * MIB  # of xl.meta files, besides the last one
_DAMAGE_MAX: Final = 10_000  # versions that are remembered as damaged
_BOOKKEEPING: Final = re.compile(rb"<ExpiryUpdatedAt>[^<]*</ExpiryUpdatedAt>")
_http_date: Final = lru_cache(1024)(partial(formatdate, usegmt=True))
_STATUS: Final = re.compile(r"<Status>([^<]*)</Status>")


@contextmanager
def _translating_errors() -> Iterator[None]:
    """Only the index says that something is absent. Clients see these texts, so they name no path."""
    try:
        yield
    except (Unreadable, OSError) as error:
        raise RemoteRefusal("UnreadableFile", 500, getattr(error, "strerror", None) or str(error)) from error
    except sqlite3.Error as error:
        raise Unavailable(f"the index of MinIO's files cannot be read: {error}") from error


class VolumeSource:
    """app.ports.remotes.RemoteStore, for reads only. A listing has its SourcePage in `Page`. The operation
    `verify_blocks` compares a version with its block hashes, `list_parts` returns `Sizes`, and `read_verified` returns
    the bytes [Start, Start + Length) in `Pieces`. `offload(function, *arguments)`: calls in a thread."""

    def __init__(self, drive: MinioDrive, index: Path, offload: Callable[..., Any]) -> None:
        self.remote = Remote(VOLUME_REMOTE, str(drive.root), "", "", b"", 0, requests=_COPIES_AT_ONCE)
        self._drive = drive
        self._index_path = index
        self._offload = offload
        self._settings = lru_cache(16)(drive.bucket_settings)
        self._cache: OrderedDict[tuple[str, int, int], dict[str, StoredVersion]] = OrderedDict()
        self._cache_bytes = 0
        self._reads = VerifiedReads(offload)
        self._large = BoundedSemaphore(_LARGE_AT_ONCE)
        self._damage: dict[tuple[str, str], tuple[int, str]] = {}

    @cached_property
    def _index(self) -> VolumeIndex:
        return VolumeIndex(self._index_path)

    def close(self) -> None:
        """Close the index, if it was opened. Idempotent."""
        if "_index" in vars(self):
            self._index.close()

    def call(self, operation: str, headers: Mapping[str, str] = NO_HEADERS, /, **given: Any) -> dict[str, Any]:
        """See RemoteStore."""
        with _translating_errors():
            if operation == "list_buckets":
                return {"Buckets": [{"Name": name} for name in self._index.buckets]}
            if given["Bucket"] not in self._index.buckets:
                raise RemoteRefusal("NoSuchBucket", 404, "")
            if operation in ("list_object_versions", "list_objects_v2"):
                key = given.get("KeyMarker") or given.get("StartAfter", "")
                after, prefix = SourceMarker(key, given.get("VersionIdMarker", "")), given.get("Prefix", "").encode()
                versioned = operation == "list_object_versions"
                return {"Page": self._index.page(given["Bucket"], after, given["MaxKeys"], prefix, versioned=versioned)}
            if operation in BUCKET_DOCUMENTS:
                absent = b"<VersioningConfiguration/>" if operation == "get_bucket_versioning" else b""
                return _setting(self._settings(given["Bucket"]).get(BUCKET_DOCUMENTS[operation], absent))
            if operation == "head_object":
                return _head(self._find(given)[1], given.get("PartNumber", 0))
            if operation == "get_object_tagging":
                return {"TagSet": [{"Key": key, "Value": value} for key, value in _tags(self._find(given)[1])]}
            if operation == "verify_blocks":
                self._verify(*self._find(given))
                return {}
            if operation == "list_parts":
                return {"Sizes": [size for _, size in self._find(given)[1].parts]}
            if operation == "read_verified":
                return {"Pieces": self._verified(*self._find(given), given["Start"], given["Length"])}
        raise RemoteRefusal("NotImplemented", 501, "")  # also for locks, which are always in the headers

    def open(self, **given: str) -> dict[str, Any]:
        """See RemoteStore."""
        with _translating_errors():
            if "Query" in given:
                settings = self._settings(given["Query"].removeprefix("bucket="))
                return {"Body": BytesIO(settings.get(QUOTA, b"{}"))}
            path, version = self._find(given)
            if (damage := self._damage.get((path, version.version))) and damage[0] == _changed_ns(path, version):
                raise Unreadable(damage[1])  # otherwise every pass would read and hash it again
        first, _, last = given.get("Range", f"0-{version.size - 1}").removeprefix("bytes=").partition("-")
        blocks = read_blocks(path, version, int(first))
        body = _Body(lambda: next(blocks, b"") if version.inline is not None else self._offload(next, blocks, b""))
        if version.size > version.block_bytes:
            body.held.enter_context(self._large)
        return _head(version) | {"ContentLength": int(last) + 1 - int(first), "Body": body}

    def _verified(self, path: str, version: StoredVersion, start: int, length: int) -> Iterator[bytes]:
        with _translating_errors():
            yield from self._reads.read(path, version, start, length)

    def _find(self, given: Mapping[str, Any]) -> tuple[str, StoredVersion]:
        if not self._index.has(given["Bucket"], given["Key"].encode()):  # so a client's key never becomes a path
            raise RemoteRefusal("NoSuchKey", 404, "")
        path = self._drive.object_path(given["Bucket"], given["Key"])
        versions = self._versions(path)
        found = versions.get(given.get("VersionId") or next(iter(versions), ""))
        if found is None or found.marker:
            raise RemoteRefusal("NoSuchKey", 404, "")
        return path, found

    def _versions(self, path: str) -> dict[str, StoredVersion]:
        """Cached, because one file has all versions and parts of a key."""
        status = os.stat(f"{path}/{METADATA}")
        name = path, status.st_ctime_ns, status.st_size
        if name not in self._cache:
            while self._cache_bytes > _CACHE_BYTES_MAX:
                self._cache_bytes -= self._cache.popitem(last=False)[0][2]
            self._cache[name] = read_versions(path)
            self._cache_bytes += status.st_size
        self._cache.move_to_end(name)
        return self._cache[name]

    def _verify(self, path: str, version: StoredVersion) -> None:
        changed_ns, blocks = _changed_ns(path, version), read_blocks(path, version, verify=True)
        try:
            while self._offload(next, blocks, b""):
                pass
        except Unreadable as error:
            if len(self._damage) < _DAMAGE_MAX:
                self._damage[path, version.version] = changed_ns, str(error)
            raise


class _Body:
    def __init__(self, next_block: Callable[[], bytes]) -> None:
        self.held = ExitStack()
        self._next_block = next_block
        self._rest = b""

    def read(self, size: int) -> bytes:
        with _translating_errors():
            block = self._rest or self._next_block()
        self._rest = block[size:]
        return block[:size]

    def close(self) -> None:
        self.held.close()


def _changed_ns(path: str, version: StoredVersion) -> int:
    parts = [f"{version.folder}/part.{number}" for number, size in version.parts if size and version.inline is None]
    return max(os.stat(f"{path}/{name}").st_ctime_ns for name in (METADATA, *parts))


def _setting(document: bytes) -> dict[str, Any]:
    """With the fields that a migration reads from the response for any kind of setting."""
    text = document.decode("utf-8", "replace")
    status = _STATUS.search(text)
    return {
        "ResponseMetadata": {"HTTPHeaders": {"server": "MinIO"}},
        "Document": _BOOKKEEPING.sub(b"", document),
        "Status": status[1] if status else "",
        "Policy": text,
        "ReplicationConfiguration": text,
    }


def _tags(version: StoredVersion) -> list[tuple[str, str]]:
    text = version.headers.get("x-amz-tagging")
    return parse_qsl(text.encode("latin-1").decode("utf-8", "replace"), keep_blank_values=True) if text else []


def _head(version: StoredVersion, part: int = 0) -> dict[str, Any]:
    """The response to HeadObject. `part` counts from 1 without gaps, whichever numbers the upload has used."""
    if part > len(version.parts):
        raise RemoteRefusal("InvalidPartNumber", 416, "")
    headers = {
        **version.headers,
        "x-amz-version-id": version.version,
        "last-modified": _http_date(version.modified_ms // 1000),
        "x-amz-tagging-count": str(len(_tags(version))),
    }
    size = version.parts[part - 1][1] if part else version.size
    return {"ResponseMetadata": {"HTTPHeaders": headers}, "ContentLength": size, "ETag": headers.get("etag", "")}
