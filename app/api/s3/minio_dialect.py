"""MinIO's dialect of S3: what `minio_compatibility` puts in front of the handlers. Loaded only with that setting.

Use cases learn of the setting from `RequestContext.minio`.
"""

from collections.abc import Callable, Mapping
from typing import Final

from app.api.s3.request import Handler, S3Request
from app.api.wsgi import Response
from app.core.errors import Missing
from app.core.s3.operations import not_implemented
from app.core.s3.replication import REPLICA_HEADER
from app.ports.metadata import MetadataStore

_SNOWBALL_HEADER: Final = "x-amz-meta-snowball-auto-extract"
_UNSUPPORTED_HEADERS: Final = {
    "x-minio-extract": "Reading inside a ZIP archive is not supported. Download the archive instead.",
    "x-minio-force-delete": "Forced deletion is not supported. Use `mc rm --recursive --versions --force` instead.",
    **dict.fromkeys(
        ("x-minio-source-mtime", "x-minio-source-etag", "x-minio-source-replication-request"),
        "MinIO's replication protocol is not supported. Use `zapfs admin migrate` to copy buckets from MinIO.",
    ),
}
_UNSUPPORTED_PARAMETERS: Final = {
    "lambdaArn": "Object lambdas are not supported.",
    **dict.fromkeys(
        ("replication-check", "replication-metrics", "replication-reset", "replication-reset-status"),
        "MinIO's replication API is not supported. Use `zapfs admin replication` instead.",
    ),
}


class MinioDialect:
    """One per worker process."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    def around(self, handlers: Mapping[str, Handler]) -> dict[str, Handler]:
        """The handlers, each behind the dialect."""
        return {name: self._around(handler) for name, handler in handlers.items()}

    def _around(self, handler: Handler) -> Handler:
        def handle(request: S3Request) -> Response:
            _refuse_unsupported(request)
            operation = request.operation
            resolve: Callable[[str, bytes], bytes] | None = None
            # The console and other ZapFS servers name stored keys exactly.
            if not request.http.of_console and REPLICA_HEADER not in request.headers:
                resolve = self._resolve_key
                if operation.key.startswith(b"/"):
                    operation = operation._replace(key=resolve(operation.bucket, operation.key))
            call = request.call._replace(minio=True)
            return handler(request._replace(operation=operation, call=call, resolve_key=resolve))

        return handle

    def _resolve_key(self, bucket: str, key: bytes) -> bytes:
        """The key without its leading slashes, unless it is stored with them. Such a key was written without the
        setting, and a request for it must not read or delete another object."""
        stripped = key.lstrip(b"/")
        if stripped in (key, b""):
            return key
        try:
            bucket_id = self._store.bucket_get(bucket).bucket_id
        except Missing:
            return stripped
        return key if self._store.versions_scan(bucket_id, key, None, key + b"\0", 1) else stripped


def _refuse_unsupported(request: S3Request) -> None:
    """Raises NotImplemented for an extension that would otherwise be ignored, with another result than at MinIO."""
    headers = request.headers
    if headers.get(_SNOWBALL_HEADER, "").lower() == "true":
        raise not_implemented("Snowball archives are not extracted. Upload the objects individually.")
    for name, message in _UNSUPPORTED_HEADERS.items():
        # A forced DeleteBucket is an ordinary one: it fails unless the bucket is empty.
        if headers.get(name, "false") != "false" and request.operation.name != "DeleteBucket":
            raise not_implemented(message)
    for name in request.parameters:
        if name in _UNSUPPORTED_PARAMETERS:
            raise not_implemented(_UNSUPPORTED_PARAMETERS[name])
