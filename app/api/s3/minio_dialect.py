"""MinIO's dialect of S3: what `minio_compatibility` puts in front of the handlers. Loaded only with that setting.

Use cases learn of the setting from `RequestContext.minio`.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from hashlib import sha256
from typing import Final

from app.api.s3.minio_requests import SUCCESS_STATUSES, in_aws_form
from app.api.s3.request import Handler, S3Request
from app.api.wsgi import Response
from app.core.errors import Missing, S3Error
from app.core.s3.operations import not_implemented
from app.core.s3.replication import REPLICA_HEADER
from app.core.snapshot_rules import ALIAS_SUFFIX
from app.ports.metadata import MetadataStore

_EXACT_KEY_NOTES: Final = "exact-key/"
_CREATING: Final = ("PutObject", "CopyObject", "CreateMultipartUpload", "RenameObject")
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
            request = in_aws_form(request)
            operation = request.operation
            resolve: Callable[[str, bytes], bytes] | None = None
            # The console and other ZapFS servers name stored keys exactly.
            if not request.http.of_console and REPLICA_HEADER not in request.headers:
                resolve = partial(self._resolve_key, may_remove=request.http.method not in ("GET", "HEAD"))
                if operation.key.startswith(b"/") and not self._names_stored_upload(request):
                    operation = operation._replace(key=resolve(operation.bucket, operation.key))
            elif request.http.of_console and operation.name in _CREATING:
                self._refuse_new_slash(operation.bucket, operation.key)
            call = request.call._replace(minio=True)
            response = handler(request._replace(operation=operation, call=call, resolve_key=resolve))
            if operation.name in SUCCESS_STATUSES:
                response.status = SUCCESS_STATUSES[operation.name]
            return response

        return handle

    def _resolve_key(self, bucket: str, key: bytes, *, may_remove: bool) -> bytes:
        """The key without its leading slashes, unless it is stored with them. Such a key was written without the
        setting, and a request for it must not read or delete another object.

        Nor must a repeated deletion, which finds the key gone. If the other object exists, a note therefore keeps the
        two keys distinct.
        """
        stripped = key.lstrip(b"/")
        if stripped in (key, b"") or bucket.endswith(ALIAS_SUFFIX):  # a snapshot's keys are named as they are listed
            return key
        try:
            bucket_id = self._store.bucket_get(bucket).bucket_id
        except Missing:
            return stripped
        # The key is read before the note, which a concurrent deletion writes first.
        is_stored = self._is_stored(bucket_id, key)
        note = _EXACT_KEY_NOTES + sha256(bucket_id + key).hexdigest()
        with suppress(Missing):
            self._store.note_get(note)
            return key
        if is_stored and may_remove and self._is_stored(bucket_id, stripped):
            self._store.note_put(note, b"{}")
        return key if is_stored else stripped

    def _refuse_new_slash(self, bucket: str, key: bytes) -> None:
        """Clients would get a new `/a` in place of `a`, although the policies for `a` were not applied to it."""
        if self._resolve_key(bucket, key, may_remove=False) != key:
            raise S3Error("InvalidArgument", "With minio_compatibility, a new key cannot begin with a slash.")

    def _is_stored(self, bucket_id: bytes, key: bytes) -> bool:
        return bool(self._store.versions_scan(bucket_id, key, None, key + b"\0", 1))

    def _names_stored_upload(self, request: S3Request) -> bool:
        """Whether the request continues an upload that was begun under exactly its key."""
        if text := request.parameters.get("uploadId"):
            with suppress(Missing, ValueError):  # the handler reports an unknown upload, or one of another bucket
                return self._store.upload_get(bytes.fromhex(text)).key == request.operation.key
        return False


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
