"""Handlers of objects: put, get, head, copy, rename, delete, tags, retention and legal hold.

A handler parses the request's headers and body, calls one use case (app/services/s3) and writes the response.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Final

from app.api.s3.request import (
    XML_CONTENT_TYPE,
    S3Request,
    checksum_headers,
    copy_source_selection,
    document_response,
    no_content,
    parse_copy_source,
    parse_number_parameter,
    parse_version_parameter,
    version_expiration_headers,
    version_header,
    version_id_header,
    write_checksum,
    xml_response,
)
from app.api.wsgi import Headers, Response
from app.core import checksums, limits
from app.core.errors import S3Error
from app.core.model import NO_LOCK, Checksum, Part, Version, http_date, iso_time
from app.core.policy.action_keys import NO_KEYS, entity_tag_keys
from app.core.s3 import headers as header_rules
from app.core.s3 import object_lock
from app.core.s3.attribute_summary import summary_header
from app.core.s3.conditions import (
    RENAME_SOURCE_PREFIX,
    VersionCheck,
    check_read,
    delete_check,
    delete_entry_check,
    parse_range,
    range_applies,
    read_conditions,
    rename_check,
)
from app.core.s3.encryption import encryption_headers, refuse_sse_header_on_read
from app.core.s3.headers import WriteOptions, parse_write_options
from app.core.s3.multipart import parse_part_number
from app.core.s3.operations import decode_key
from app.core.s3.tiers import is_size_hidden, restore_headers
from app.core.s3.versions import response_version_id, version_ref_of, version_ref_text, version_text
from app.core.s3.xml import DeleteEntry, Writer, parse_delete_document
from app.services.auth.authorization import Authorizer
from app.services.context import ObjectRef
from app.services.s3.copy import CopyRequest, ObjectAppender, ObjectCopier, ObjectRenamer, RenameRequest
from app.services.s3.objects import (
    WHOLE_OBJECT,
    DeleteRequest,
    DeleteResult,
    ObjectDeleter,
    ObjectRead,
    Objects,
    ReadSelection,
    put_keys,
)
from app.services.s3.tags_and_locks import ObjectLocks, ObjectTags, TaggingTarget

_SELECTION_HEADERS: Final = frozenset(
    {"range", "if-match", "if-none-match", "if-modified-since", "if-unmodified-since"}
)
_ATTRIBUTES: Final = frozenset({"ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"})


class ObjectHandlers:
    def __init__(self, objects: Objects, copying: ObjectCopier, appends: ObjectAppender, guard: Authorizer) -> None:
        self._objects = objects
        self._appends = appends
        self._copying = copying
        self._guard = guard

    def put_object(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutObject.html"""
        headers = request.headers
        options, check = parse_write_options(headers, request.call.date.trusted_ms), request.rules.write_check(headers)
        if "x-amz-write-offset-bytes" in headers:
            return self._append(request, options, check)
        target = request.target()
        upload = request.upload_body(
            lambda: self._guard.authorize_write(request.call, target, put_keys(options, check))
        )
        version, version_id = self._objects.put(request.call, target, options, upload, check)
        response_headers = [("ETag", f'"{version.etag}"'), *checksum_headers(version.checksum)]
        response_headers += version_expiration_headers(self._guard, request, version)
        response_headers += encryption_headers(version.attributes.encryption, with_context=True)
        return Response(200, response_headers + version_header(version_id))

    def _append(self, request: S3Request, options: WriteOptions, check: VersionCheck | None) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/userguide/directory-buckets-objects-append.html"""
        text = request.headers["x-amz-write-offset-bytes"]
        if not (text.isascii() and text.isdigit() and len(text) <= 15):
            fields = {"ArgumentName": "x-amz-write-offset-bytes", "ArgumentValue": text[:64]}
            raise S3Error("InvalidArgument", fields=fields)
        target, offset = request.target(), int(text)
        upload = request.upload_body(lambda: self._appends.authorize(request.call, target, options, offset, check))
        version = self._appends.append(request.call, target, options, upload, offset, check)
        response_headers = [("ETag", f'"{version.etag}"'), ("x-amz-object-size", str(version.size))]
        return Response(200, response_headers + checksum_headers(version.checksum))

    def get_object(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetObject.html"""
        refuse_sse_header_on_read(request.http.headers)
        if request.operation.parameters:
            _refuse_unsigned_overrides(request)
        read = self._objects.get(request.call, request.target(), _read_selection(request))
        if read.pieces is None:
            raise TypeError("a read for GET has pieces")
        try:
            response = _read_response(request, read)
            response.headers += version_expiration_headers(self._guard, request, read.version)
            if request.call.minio:
                self._objects.announce_read(request.call, "Get", read.version)
        except BaseException:  # an unclosed read would block garbage collection
            read.pieces.close()
            raise
        if read.pieces.held is None:
            response.pieces, response.close = read.pieces, read.pieces.close
        else:
            response.pieces = read.pieces.held
            request.call.stages.seconds["send"] = 0.0  # handed over at once; logs have the stage for every GetObject
        return response

    def head_object(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_HeadObject.html"""
        refuse_sse_header_on_read(request.http.headers)
        if request.operation.parameters:
            _refuse_unsigned_overrides(request)
        read = self._objects.head_for_client(request.call, request.target(), _read_selection(request))
        response = _read_response(request, read)
        response.headers += version_expiration_headers(self._guard, request, read.version)
        if request.call.minio:
            self._objects.announce_read(request.call, "Head", read.version)
        if is_size_hidden(read.version.attributes) and not request.http.of_console:
            response.length = 0
        return response

    def copy_object(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_CopyObject.html"""
        headers = request.headers
        copy = CopyRequest(
            source=parse_copy_source(request),
            selection=copy_source_selection(request),
            target=request.target(),
            wanted=parse_write_options(headers, request.call.date.trusted_ms),
            replaces_metadata=_is_replace_directive(request, "x-amz-metadata-directive"),
            replaces_tags=_is_replace_directive(request, "x-amz-tagging-directive"),
            names_directive="x-amz-metadata-directive" in headers,
            check=request.rules.write_check(headers),
            algorithm=checksums.parse_copy_algorithm(headers),
        )
        version, version_id, source_version_id = self._copying.copy(request.call, copy)
        if not version_id and copy.source[:2] == copy.target[:2]:  # AWS names the null version only in this case
            version_id = response_version_id(version, self._guard.bucket_get_cached(copy.target.bucket).versioning)
        writer = Writer("CopyObjectResult")
        writer.text("LastModified", iso_time(version.modified_ms))
        writer.text("ETag", f'"{version.etag}"')
        write_checksum(writer, version.checksum)
        response_headers = version_header(version_id) + version_header(
            source_version_id, "x-amz-copy-source-version-id"
        )
        response_headers += version_expiration_headers(self._guard, request, version)
        response_headers += encryption_headers(version.attributes.encryption, with_context=True)
        return xml_response(writer, response_headers)

    def get_object_attributes(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetObjectAttributes.html"""
        refuse_sse_header_on_read(request.headers)
        attributes = {name.strip() for name in request.headers.get("x-amz-object-attributes", "").split(",")}
        if not attributes <= _ATTRIBUTES:
            fields = {"ArgumentName": "x-amz-object-attributes", "ArgumentValue": ",".join(sorted(attributes))}
            raise S3Error("InvalidArgument", "Invalid attribute name specified.", fields=fields)
        described = self._objects.describe(request.call, request.target())
        version = described.version
        writer = Writer("GetObjectAttributesResponse")
        if "ETag" in attributes:
            writer.text("ETag", version.etag)
        if "Checksum" in attributes and version.checksum is not None:
            writer.open("Checksum")
            # Here, unlike in headers, a COMPOSITE value has no "-" and number of parts.
            write_checksum(writer, version.checksum._replace(value=version.checksum.value.partition("-")[0]))
            writer.close("Checksum")
        if "ObjectParts" in attributes and version.part_count:
            self._write_parts(writer, request, version)
        if "StorageClass" in attributes:
            writer.text("StorageClass", version.attributes.storage_class)
        if "ObjectSize" in attributes:
            writer.text("ObjectSize", version.size)
        response_headers = version_header(described.response_version_id)
        return xml_response(writer, [("Last-Modified", http_date(version.modified_ms)), *response_headers])

    def list_object_annotations(self, request: S3Request) -> Response:
        """Always an empty list, because annotations cannot be written. The AWS CLI v2 requests it for large copies.

        https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListObjectAnnotations.html
        """
        parameters = request.parameters
        limit = parse_number_parameter(parameters, "max-annotation-results", limits.LIST_KEYS_MAX, limits.LIST_KEYS_MAX)
        bucket, version = self._objects.find(request.call, request.target(), "s3:ListObjectAnnotations")
        writer = Writer("ListObjectAnnotationsOutput")
        writer.raw("<Annotations/>")
        writer.text("Bucket", bucket.name)
        writer.key("Key", version.key, url=False)
        if "annotation-prefix" in parameters:
            writer.text("AnnotationPrefix", parameters["annotation-prefix"])
        writer.text("MaxAnnotationResults", limit)
        writer.text("AnnotationCount", 0)
        headers = [("x-amz-object-version-id", value) for _, value in version_id_header(request, version)]
        return xml_response(writer, headers)

    def _write_parts(self, writer: Writer, request: S3Request, version: Version) -> None:
        headers = request.headers
        limit = parse_number_parameter(headers, "x-amz-max-parts", limits.LIST_KEYS_MAX, limits.LIST_KEYS_MAX)
        after = parse_number_parameter(headers, "x-amz-part-number-marker", 0, limits.PART_NUMBER_MAX)
        found = self._objects.parts(version, after, limit + 1)
        parts = found[:limit]
        writer.open("ObjectParts")
        writer.text("PartsCount", version.part_count)
        writer.text("PartNumberMarker", after)
        writer.text("NextPartNumberMarker", parts[-1].number if parts else after)
        writer.text("MaxParts", limit)
        writer.flag("IsTruncated", len(found) > limit)
        for part in parts:
            writer.open("Part")
            write_checksum(writer, _part_checksum(version, part), with_kind=False)
            writer.text("PartNumber", part.number)
            writer.text("Size", part.size)
            writer.close("Part")
        writer.close("ObjectParts")


class _ConditionalRange:
    """The conditions and the range of a GET or HEAD. `check` must run before `span`: If-Range may cancel the range."""

    __slots__ = ("_conditions", "_headers", "_overrides", "_ranged", "keys")

    def __init__(self, request: S3Request) -> None:
        self._headers = request.headers
        self._conditions = read_conditions(request.headers, request.call.now_ms)
        self._overrides = header_rules.response_overrides(request.parameters) if request.parameters else {}
        self._ranged = "range" in request.headers
        self.keys = NO_KEYS if self._conditions is None else entity_tag_keys(self._conditions)

    def check(self, version: Version) -> None:
        if self._conditions is not None:
            check_read(self._conditions, version, self._overrides)
        if self._ranged:
            self._ranged = range_applies(self._headers, version.etag, version.modified_ms)

    def span(self, size: int) -> tuple[int, int] | None:
        requested = parse_range(self._headers.get("range"), size) if self._ranged else None
        return None if requested is None else (requested.start, requested.length)


def _refuse_unsigned_overrides(request: S3Request) -> None:
    """Anonymous requests must not choose the content type that a browser sees. Raises InvalidRequest."""
    if request.identity.auth_type or not any(
        request.rules.needs_signature(*each) for each in request.parameters.items()
    ):
        return
    raise S3Error("InvalidRequest", "The parameters response-* are for signed requests only.")


def _read_selection(request: S3Request) -> ReadSelection:
    """The conditions and the range or part of a GET or HEAD. Raises InvalidRequest for both a range and a part."""
    headers, parameters = request.http.headers, request.operation.parameters
    if not parameters and _SELECTION_HEADERS.isdisjoint(headers):
        return WHOLE_OBJECT
    number = None
    if "partNumber" in parameters:
        number = parse_part_number(parameters["partNumber"])
        if "range" in headers:
            raise S3Error("InvalidRequest", "Cannot specify both Range header and partNumber query parameter.")
    selection = _ConditionalRange(request)
    return ReadSelection(selection.check, selection.span, number, selection.keys)


def _read_response(request: S3Request, read: ObjectRead) -> Response:
    version, parameters = read.version, request.operation.parameters
    attributes = version.attributes
    headers = header_rules.object_headers(version, parameters)
    status = 200
    if read.partial and read.length:
        status = 206
        headers.append(("Content-Range", f"bytes {read.start}-{read.start + read.length - 1}/{version.size}"))
    if version.part_count and "partNumber" in parameters:
        headers.append(("x-amz-mp-parts-count", str(version.part_count)))
    if read.response_version_id:
        headers.append(("x-amz-version-id", read.response_version_id))
    if read.tag_count:
        headers.append(("x-amz-tagging-count", str(read.tag_count)))
    if read.lock != NO_LOCK:
        headers += header_rules.lock_headers(read.lock)
    if attributes.encryption is not None:
        headers += encryption_headers(attributes.encryption, with_context=request.http.of_console)
    if request.http.of_console:
        headers.append(summary_header(attributes, request.call.now_ms))
    if attributes.tier is not None:
        headers += restore_headers(attributes.tier)
    if request.http.headers.get("x-amz-checksum-mode", "").upper() == "ENABLED":
        headers += _response_checksum(read)
    return Response(status, headers, (), read.length)


def _response_checksum(read: ObjectRead) -> Headers:
    """The stored checksum of exactly the bytes in the response, if there is one. Clients verify the body with it."""
    version, part = read.version, read.part
    checksum = version.checksum
    if part is not None and (checksum is None or checksum.kind == "COMPOSITE" or part.size != version.size):
        own = _part_checksum(version, part)
        kind = checksum.kind if checksum is not None else "FULL_OBJECT"
        return [] if own is None else checksum_headers(own._replace(kind=kind))
    return checksum_headers(checksum) if read.length == version.size else []


def _part_checksum(version: Version, part: Part) -> Checksum | None:
    """A part's checksum, if its algorithm is the object's. Uploads without an algorithm accept parts with any."""
    own, whole = part.checksum, version.checksum
    return own if own is None or whole is None or own.algorithm == whole.algorithm else None


def _is_replace_directive(request: S3Request, directive: str) -> bool:
    """Whether a copy's directive is REPLACE rather than COPY, the default. Raises InvalidArgument for other values."""
    value = request.headers.get(directive, "COPY").upper()
    if value not in ("COPY", "REPLACE"):
        fields = {"ArgumentName": directive, "ArgumentValue": value[:64]}
        raise S3Error("InvalidArgument", "Unknown metadata directive.", fields=fields)
    return value == "REPLACE"


# RenameObject.


_TOKEN: Final = re.compile(r"[!-~]{1,64}")


class RenameHandlers:
    def __init__(self, renaming: ObjectRenamer) -> None:
        self._renaming = renaming

    def rename_object(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_RenameObject.html"""
        headers = request.headers
        token = headers.get("x-amz-client-token", "")
        if token and not _TOKEN.fullmatch(token):
            raise S3Error("InvalidArgument", fields={"ArgumentName": "x-amz-client-token", "ArgumentValue": ""})
        rename = RenameRequest(
            target=request.target(),
            source_key=_rename_source_key(request),
            check=rename_check(headers, request.call.now_ms),
            source_check=rename_check(headers, request.call.now_ms, RENAME_SOURCE_PREFIX),
            token=token,
        )
        try:
            stored = self._renaming.rename(request.call, rename)
        except S3Error as error:
            # "bucket/key" is also a valid key. Guessing which is meant could move the wrong object.
            if error.code != "NoSuchKey" or not rename.source_key.startswith(f"{rename.target.bucket}/".encode()):
                raise
            text = "The specified key does not exist. Write x-amz-rename-source as KEY or /BUCKET/KEY."
            raise S3Error("NoSuchKey", text, fields=error.fields) from None
        return Response(200, version_header(stored.response_version_id))


def _rename_source_key(request: S3Request) -> bytes:
    """The key in `x-amz-rename-source`, encoded like a copy source: `key`, `/key` or `/bucket/key`.

    The slash of a key that starts with one is written `%2F`. Raises InvalidArgument, KeyTooLongError.
    """
    text = request.headers.get("x-amz-rename-source", "")
    if text.startswith("/"):
        text = text[1:].removeprefix(f"{request.operation.bucket}/")
    if not text:
        fields = {"ArgumentName": "x-amz-rename-source", "ArgumentValue": ""}
        raise S3Error("InvalidArgument", "x-amz-rename-source is missing or empty.", fields=fields)
    return request.stored_key(request.operation.bucket, decode_key(text.replace("+", " ")))


# Object tags. Those of buckets are a configuration (buckets.py).


class TaggingHandlers:
    def __init__(self, tagging: ObjectTags) -> None:
        self._tagging = tagging

    def get_object_tagging(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetObjectTagging.html"""
        version = self._tagging.get(request.call, _tagged_object(request))
        body = header_rules.tagging_document(version.attributes.tags)
        return Response(200, [*version_id_header(request, version), XML_CONTENT_TYPE], (body,), len(body))

    def put_object_tagging(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutObjectTagging.html"""
        tags = header_rules.parse_object_tags(request.document(limits.XML_BYTES_MAX))
        version = self._tagging.put(request.call, _tagged_object(request), tags)
        return Response(200, version_id_header(request, version))

    def delete_object_tagging(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteObjectTagging.html"""
        return no_content(version_id_header(request, self._tagging.delete(request.call, _tagged_object(request))))


def _tagged_object(request: S3Request) -> TaggingTarget:
    operation = request.operation
    return TaggingTarget(operation.bucket, operation.key, operation.parameters.get("versionId"), request.expected_owner)


# Object lock: the configuration of a bucket, retention and legal hold of versions.


class LockHandlers:
    def __init__(self, locks: ObjectLocks) -> None:
        self._locks = locks

    def get_object_lock_configuration(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetObjectLockConfiguration.html"""
        return document_response(self._locks.get_configuration(request.call, request.bucket_ref()))

    def put_object_lock_configuration(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutObjectLockConfiguration.html"""
        self._locks.put_configuration(
            request.call, request.bucket_ref(), lambda: request.document(limits.XML_BYTES_MAX)
        )
        return Response(200)

    def get_object_retention(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetObjectRetention.html"""
        return document_response(
            object_lock.retention_document(self._locks.get_retention(request.call, request.target()))
        )

    def put_object_retention(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutObjectRetention.html"""
        retention = object_lock.parse_retention(request.document(limits.XML_BYTES_MAX), request.call.date.trusted_ms)
        self._locks.put_retention(
            request.call, request.target(), retention, object_lock.is_bypass_requested(request.headers)
        )
        return Response(200)

    def get_object_legal_hold(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetObjectLegalHold.html"""
        return document_response(
            object_lock.legal_hold_document(self._locks.get_legal_hold(request.call, request.target()))
        )

    def put_object_legal_hold(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutObjectLegalHold.html"""
        on = object_lock.parse_legal_hold(request.document(limits.XML_BYTES_MAX))
        self._locks.put_legal_hold(request.call, request.target(), on)
        return Response(200)


# DeleteObject and DeleteObjects.


class DeleteHandlers:
    def __init__(self, deleting: ObjectDeleter, guard: Authorizer) -> None:
        self._deleting = deleting
        self._guard = guard

    def delete_object(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteObject.html"""
        target = request.target()
        delete = DeleteRequest(
            target,
            delete_check(request.headers, by_version=target.version is not None),
            _is_governance_bypassed(request),
        )
        result = self._deleting.delete(request.call, delete)
        headers: Headers = []
        if result.marker is not None:
            headers = [("x-amz-delete-marker", "true"), ("x-amz-version-id", version_text(result.marker))]
        elif target.version is not None:
            headers = [("x-amz-version-id", version_ref_text(target.version))]
            if result.removed is not None and result.removed.delete_marker:
                headers.append(("x-amz-delete-marker", "true"))
        return no_content(headers)

    def delete_objects(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteObjects.html"""
        bucket, bypass = request.operation.bucket, _is_governance_bypassed(request)
        self._guard.authorize_bulk_delete(request.call, bucket, "s3:DeleteObject", request.expected_owner)
        _require_digest(request)
        document = parse_delete_document(request.document(limits.XML_DELETE_BYTES_MAX))
        rejections: list[S3Error | None] = []  # by entry; None for those in `deletes`
        deletes: list[DeleteRequest] = []
        for entry in document.entries:
            try:
                deletes.append(_delete_request(request, bucket, entry, bypass))
            except S3Error as error:
                rejections.append(error)
            else:
                rejections.append(None)
        outcomes = self._deleting.delete_many(request.call, deletes)
        request.call.stages.parameters = {"objects": _audited_deletions(document.entries, rejections, iter(outcomes))}
        errors = (outcome.error for outcome in outcomes)
        request.call.stages.deleted = (
            (entry.key[: limits.KEY_BYTES_MAX], entry.version or "", rejection or next(errors))
            for entry, rejection in zip(document.entries, rejections, strict=True)
        )
        for outcome in outcomes:
            if outcome.error is not None and outcome.error.code == "SlowDown":
                raise outcome.error  # SDKs do not retry the keys of a 200
        results = iter(outcomes)
        writer = Writer("DeleteResult")
        for entry, rejection in zip(document.entries, rejections, strict=True):
            if rejection is not None:
                _write_error(writer, entry.key, entry.version, rejection)
            else:
                _write_deleted(writer, next(results), document.quiet)
        return xml_response(writer)


def _audited_deletions(
    entries: Sequence[DeleteEntry], rejections: Sequence[S3Error | None], results: Iterator[DeleteResult]
) -> Iterator[dict[str, str]]:
    """Each key with its outcome. As a generator, it does no work unless the request is audited."""
    for entry, rejection in zip(entries, rejections, strict=True):
        if rejection is not None:
            yield {"key": entry.key[: limits.KEY_BYTES_MAX].decode(errors="replace"), "outcome": rejection.code}
            continue
        result = next(results)
        outcome = result.error.code if result.error else "delete-marker" if result.marker else "deleted"
        version = {"version_id": entry.version} if entry.version else {}
        yield {"key": result.target.key.decode(errors="replace"), **version, "outcome": outcome}


def _is_governance_bypassed(request: S3Request) -> bool:
    return request.headers.get("x-amz-bypass-governance-retention", "").lower() == "true"


def _require_digest(request: S3Request) -> None:
    """DeleteObjects needs a digest of its document. Raises InvalidRequest."""
    headers = request.headers
    if "content-md5" in headers or "x-amz-trailer" in headers:
        return
    if any(name.startswith("x-amz-checksum-") for name in headers):
        return
    raise S3Error("InvalidRequest", "Missing required header for this request: Content-MD5")


def _delete_request(request: S3Request, bucket: str, entry: DeleteEntry, bypass: bool) -> DeleteRequest:
    """Raises KeyTooLongError or NoSuchVersion."""
    if len(entry.key) > limits.KEY_BYTES_MAX:
        raise S3Error("KeyTooLongError")
    try:
        version = parse_version_parameter(entry.version)
    except S3Error:
        raise S3Error("NoSuchVersion") from None  # as on AWS; DeleteObject returns InvalidArgument
    check = delete_entry_check(entry.etag, entry.modified, entry.size, by_version=version is not None)
    key = request.stored_key(bucket, entry.key)
    return DeleteRequest(ObjectRef(bucket, key, version, request.expected_owner), check, bypass)


def _write_deleted(writer: Writer, result: DeleteResult, quiet: bool) -> None:
    target = result.target
    version_id = None if target.version is None else version_ref_text(target.version)
    if result.error is not None:
        _write_error(writer, target.key, version_id, result.error)
        return
    if quiet:
        return
    writer.open("Deleted")
    writer.key("Key", target.key, url=False)
    if version_id is not None:
        writer.text("VersionId", version_id)
    removed = result.removed
    marker = result.marker or (removed if removed is not None and removed.delete_marker else None)
    if marker is not None and (result.marker is not None or version_id is not None):
        writer.flag("DeleteMarker", True)
        writer.text("DeleteMarkerVersionId", version_ref_text(version_ref_of(marker)))
    writer.close("Deleted")


def _write_error(writer: Writer, key: bytes, version: str | None, error: S3Error) -> None:
    writer.open("Error")
    writer.key("Key", key, url=False)
    if version is not None:
        writer.text("VersionId", version)
    writer.text("Code", error.code)
    writer.text("Message", error.message)
    writer.close("Error")
