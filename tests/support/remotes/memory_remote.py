"""A remote in memory: the operations of boto3's S3 client that tiers use, on buckets with versions."""

import hashlib
import io
from collections.abc import Callable, Iterator
from typing import Any

from app.core.cluster.remotes import Remote
from app.core.errors import Missing, Unavailable
from app.ports.remotes import RemoteRefusal

REMOTE = Remote("there", "http://there:1", "us-east-1", "AK", b"", 0)


class MemoryRemote:
    """app.ports.remotes.RemoteStore and Remotes. `fails`: operation -> how many of its next calls get no response.
    `errors`: operation -> function of a call's parameters that returns the error to raise, if any."""

    def __init__(self, *buckets: str, versioned: bool = True, etags: bool = True) -> None:
        self.remote = REMOTE
        self.buckets: dict[str, list[dict[str, Any]]] = {name: [] for name in buckets}
        self.uploads: dict[str, dict[str, Any]] = {}
        self.fails: dict[str, int] = {}
        self.errors: dict[str, Callable[..., Exception | None]] = {}
        self.calls: list[str] = []
        self._versioned = versioned
        self._etags = etags
        self._count = 0

    def get(self, name: str) -> "MemoryRemote":
        if name != self.remote.name:
            raise Missing(f"there is no remote named {name}")
        return self

    def of(self, remote: Remote) -> "MemoryRemote":
        return self

    def call(self, operation: str, headers: Any = None, /, **parameters: Any) -> dict[str, Any]:
        self.calls.append(operation)
        if self.fails.get(operation, 0) > 0:
            self.fails[operation] -= 1
            raise Unavailable("there did not answer")
        error = self.errors[operation](**parameters) if operation in self.errors else None
        if error is not None:
            raise error
        response: dict[str, Any] = getattr(self, f"_{operation}")(**parameters)
        return response

    def open(self, **parameters: str) -> dict[str, Any]:
        return self.call("get_object", **parameters)

    def objects(self) -> Iterator[tuple[str, str, bytes]]:
        """Bucket, key and bytes of every version."""
        for bucket, versions in self.buckets.items():
            yield from ((bucket, each["Key"], each["Data"]) for each in versions)

    def _bucket(self, name: str) -> list[dict[str, Any]]:
        if name not in self.buckets:
            raise RemoteRefusal("NoSuchBucket", 404, "")
        return self.buckets[name]

    def _find(self, bucket: str, key: str, version_id: str | None) -> dict[str, Any]:
        for each in reversed(self._bucket(bucket)):
            if each["Key"] == key and version_id in (None, each["VersionId"]):
                return each
        raise RemoteRefusal("NoSuchKey", 404, "")

    def _add(self, bucket: str, key: str, data: bytes, etag: str, described: dict[str, Any]) -> dict[str, Any]:
        self._count += 1
        versions = self._bucket(bucket)
        if not self._versioned:
            versions[:] = [each for each in versions if each["Key"] != key]
        etag = f'"{etag}"' if self._etags else f'"{self._count:032x}"'
        version_id = f"v{self._count}" if self._versioned else "null"
        sizes = {"Size": len(data), "ContentLength": len(data)}
        made = {"Key": key, "VersionId": version_id, "Data": data, "ETag": etag, "Metadata": {}}
        versions.append({**made, **sizes, **described})
        return {"ETag": etag, **({"VersionId": version_id} if self._versioned else {})}

    def _create_bucket(self, Bucket: str) -> dict[str, Any]:  # noqa: N803 -- boto3's names
        self.buckets[Bucket] = []
        return {}

    def _put_bucket_versioning(self, **_: Any) -> dict[str, Any]:
        return {}

    def _put_object(self, Bucket: str, Key: str, Body: Any, ContentLength: int = 0, **described: Any) -> dict[str, Any]:  # noqa: N803
        self._bucket(Bucket)
        data = _read(Body)
        assert len(data) == ContentLength
        return self._add(Bucket, Key, data, hashlib.md5(data).hexdigest(), described)

    def _create_multipart_upload(self, Bucket: str, Key: str, **described: Any) -> dict[str, Any]:  # noqa: N803
        self._bucket(Bucket)
        self._count += 1
        self.uploads[f"u{self._count}"] = {"parts": {}, "described": described}
        return {"UploadId": f"u{self._count}"}

    def _upload_part(self, UploadId: str, PartNumber: int, Body: Any, **_: Any) -> dict[str, Any]:  # noqa: N803
        self.uploads[UploadId]["parts"][PartNumber] = data = _read(Body)
        return {"ETag": f'"{hashlib.md5(data).hexdigest()}"'}

    def _complete_multipart_upload(self, Bucket: str, Key: str, UploadId: str, **_: Any) -> dict[str, Any]:  # noqa: N803
        upload = self.uploads.pop(UploadId)
        parts = [data for _, data in sorted(upload["parts"].items())]
        joined = hashlib.md5(b"".join(hashlib.md5(data).digest() for data in parts))
        return self._add(Bucket, Key, b"".join(parts), f"{joined.hexdigest()}-{len(parts)}", upload["described"])

    def _abort_multipart_upload(self, UploadId: str, **_: Any) -> dict[str, Any]:  # noqa: N803
        if self.uploads.pop(UploadId, None) is None:
            raise RemoteRefusal("NoSuchUpload", 404, "")
        return {}

    def _head_object(self, Bucket: str, Key: str, VersionId: str | None = None) -> dict[str, Any]:  # noqa: N803
        return self._find(Bucket, Key, VersionId)

    def _get_object(
        self,
        Bucket: str,  # noqa: N803
        Key: str,  # noqa: N803
        Range: str,  # noqa: N803
        IfMatch: str,  # noqa: N803
        VersionId: str | None = None,  # noqa: N803
    ) -> dict[str, Any]:
        found = self._find(Bucket, Key, VersionId)
        if found.get("StorageClass") == "DEEP_ARCHIVE":
            raise RemoteRefusal("InvalidObjectState", 403, "")
        if found["ETag"] != IfMatch:
            raise RemoteRefusal("PreconditionFailed", 412, "")
        first, last = map(int, Range.removeprefix("bytes=").split("-"))
        data = found["Data"][first : last + 1]
        return {"Body": io.BytesIO(data), "ContentLength": len(data)}

    def _restore_object(
        self,
        Bucket: str,  # noqa: N803
        Key: str,  # noqa: N803
        VersionId: str | None = None,  # noqa: N803
        **_: Any,
    ) -> dict[str, Any]:
        self._find(Bucket, Key, VersionId)["StorageClass"] = "restored"
        return {}

    def _list_object_versions(self, Bucket: str, Prefix: str) -> dict[str, Any]:  # noqa: N803
        return {"Versions": [each for each in self._bucket(Bucket) if each["Key"].startswith(Prefix)]}

    def _list_objects_v2(self, Bucket: str, Prefix: str) -> dict[str, Any]:  # noqa: N803
        return {"Contents": self._list_object_versions(Bucket, Prefix)["Versions"]}

    def _delete_object(self, Bucket: str, Key: str, VersionId: str | None = None) -> dict[str, Any]:  # noqa: N803
        assert VersionId is not None or not self._versioned, "a delete marker would keep the bytes"
        self._bucket(Bucket).remove(self._find(Bucket, Key, VersionId))
        return {}


def _read(body: Any) -> bytes:
    return body if isinstance(body, bytes) else b"".join(iter(lambda: body.read(70_000), b""))
