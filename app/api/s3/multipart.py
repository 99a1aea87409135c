"""Handlers of multipart uploads, except ListMultipartUploads (listing.py)."""

from urllib.parse import quote_from_bytes

from app.api.s3.request import (
    DisplayNameOf,
    S3Request,
    checksum_headers,
    copy_source_selection,
    no_content,
    parse_copy_source,
    parse_number_parameter,
    upload_abort_headers,
    version_expiration_headers,
    version_header,
    write_checksum,
    write_initiator,
    write_owner,
    xml_response,
)
from app.api.wsgi import Headers, Response
from app.core import checksums, limits
from app.core.model import Checksum, Part, iso_time
from app.core.policy.action_keys import write_precondition_keys
from app.core.s3.conditions import INITIATED_TIME_HEADER, check_initiated_time, parse_copy_range
from app.core.s3.encryption import encryption_headers
from app.core.s3.headers import parse_write_options
from app.core.s3.multipart import DeclaredObject, parse_part_number, upload_id_text
from app.core.s3.xml import Writer
from app.runtime.tasks import take_turn
from app.services.auth.authorization import Authorizer
from app.services.s3.multipart import MultipartUploads, UploadTarget
from app.services.s3.objects import ReadSelection


class MultipartHandlers:
    def __init__(self, multipart: MultipartUploads, guard: Authorizer, name_of: DisplayNameOf) -> None:
        self._multipart = multipart
        self._guard = guard
        self._name_of = name_of

    def create_multipart_upload(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_CreateMultipartUpload.html"""
        headers = request.headers
        algorithm, kind = checksums.parse_multipart_checksum(headers)
        upload = self._multipart.create(
            request.call, request.target(), parse_write_options(headers, request.call.date.trusted_ms), algorithm, kind
        )
        writer = Writer("InitiateMultipartUploadResult")
        _write_bucket_and_key(writer, request)
        writer.text("UploadId", upload_id_text(upload.upload_id))
        response_headers: Headers = []
        if algorithm:
            response_headers = [("x-amz-checksum-algorithm", algorithm), ("x-amz-checksum-type", kind)]
        response_headers += encryption_headers(upload.attributes.encryption, with_context=True)
        return xml_response(writer, response_headers + upload_abort_headers(self._guard, request, upload))

    def upload_part(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_UploadPart.html"""
        number = parse_part_number(request.parameters["partNumber"])
        target = _upload_target(request)
        body = request.upload_body(lambda: self._multipart.authorize_write(request.call, target))
        part, encryption = self._multipart.upload_part(request.call, target, number, body)
        response_headers = [("ETag", f'"{part.etag}"'), *checksum_headers(part.checksum, with_kind=False)]
        return Response(200, response_headers + encryption_headers(encryption))

    def upload_part_copy(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_UploadPartCopy.html"""
        number = parse_part_number(request.parameters["partNumber"])
        source = parse_copy_source(request)
        (part, encryption), read = self._multipart.copy_part(
            request.call, _upload_target(request), number, source, _part_selection(request)
        )
        writer = Writer("CopyPartResult")
        writer.text("LastModified", iso_time(part.modified_ms))
        writer.text("ETag", f'"{part.etag}"')
        write_checksum(writer, part.checksum, with_kind=False)
        response_headers = version_header(read.response_version_id, "x-amz-copy-source-version-id")
        return xml_response(writer, response_headers + encryption_headers(encryption))

    def complete_multipart_upload(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_CompleteMultipartUpload.html"""
        headers = request.headers
        kind, size = headers.get("x-amz-checksum-type", "").upper(), headers.get("x-amz-mp-object-size", "")
        declared = DeclaredObject(checksums.parse_completion_checksum(headers), kind, size)
        check = request.rules.write_check(headers)
        target = _upload_target(request)
        self._multipart.authorize_write(request.call, target, write_precondition_keys(check))  # before the body is read
        requested = self._multipart.parse_requested_parts(
            request.document(limits.XML_COMPLETE_BYTES_MAX, checksum_is_of_body=False)
        )
        version, version_id = self._multipart.complete(request.call, target, requested, declared, check)
        writer = Writer("CompleteMultipartUploadResult")
        writer.text("Location", _object_url(request))
        _write_bucket_and_key(writer, request)
        writer.text("ETag", f'"{version.etag}"')
        if (
            request.rules.reports_default_checksum
            or kind
            or declared.checksum
            or any(part.checksums for part in requested)
        ):
            write_checksum(writer, version.checksum)
        response_headers = version_expiration_headers(self._guard, request, version)
        response_headers += encryption_headers(version.attributes.encryption)
        return xml_response(writer, version_header(version_id) + response_headers)

    def abort_multipart_upload(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_AbortMultipartUpload.html"""
        target, initiated = _upload_target(request), request.headers.get(INITIATED_TIME_HEADER)
        if initiated is not None:  # an upload's time never changes, so this needs no transaction
            upload = self._multipart.find(request.call, target, "s3:AbortMultipartUpload")
            check_initiated_time(initiated, upload.initiated_ms)
        self._multipart.abort(request.call, target)
        return no_content()

    def list_parts(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListParts.html"""
        parameters = request.parameters
        limit = parse_number_parameter(parameters, "max-parts", limits.LIST_KEYS_MAX, limits.LIST_KEYS_MAX)
        after = parse_number_parameter(parameters, "part-number-marker", 0, limits.PART_NUMBER_MAX)
        upload, found = self._multipart.list_parts(request.call, _upload_target(request), after, limit + 1)
        parts = found[:limit]
        writer = Writer("ListPartsResult")
        _write_bucket_and_key(writer, request)
        writer.text("UploadId", upload_id_text(upload.upload_id))
        writer.text("PartNumberMarker", after)
        writer.text("NextPartNumberMarker", parts[-1].number if parts else after)
        writer.text("MaxParts", limit)
        writer.flag("IsTruncated", bool(limit) and len(found) > limit)
        take_turn(len(parts))
        for part in parts:
            _write_part(writer, part, part.checksum if upload.checksum_algorithm else None)
        write_initiator(writer, upload, self._name_of)
        write_owner(writer, "Owner", upload.owner, self._name_of(upload.owner))
        writer.text("StorageClass", upload.attributes.storage_class)
        if upload.checksum_algorithm:
            writer.text("ChecksumAlgorithm", upload.checksum_algorithm)
            writer.text("ChecksumType", upload.checksum_kind)
        return xml_response(writer, upload_abort_headers(self._guard, request, upload))


def _upload_target(request: S3Request) -> UploadTarget:
    return UploadTarget(request.target(), request.parameters["uploadId"])


def _write_bucket_and_key(writer: Writer, request: S3Request) -> None:
    writer.text("Bucket", request.operation.bucket)
    writer.key("Key", request.operation.key, url=False)


def _write_part(writer: Writer, part: Part, checksum: Checksum | None) -> None:
    writer.open("Part")
    writer.text("PartNumber", part.number)
    writer.text("LastModified", iso_time(part.modified_ms))
    writer.text("ETag", f'"{part.etag}"')
    writer.text("Size", part.size)
    write_checksum(writer, checksum, with_kind=False)
    writer.close("Part")


def _part_selection(request: S3Request) -> ReadSelection:
    """The range of the source to copy, if the source meets the conditions."""
    selection = copy_source_selection(request)
    header = request.headers.get("x-amz-copy-source-range")
    if header is None:
        return selection

    def span(size: int) -> tuple[int, int]:
        found = parse_copy_range(header, size)
        return found.start, found.length

    return selection._replace(span=span)


def _object_url(request: S3Request) -> str:
    """The object's URL, in the style of the request's: with the bucket in the path or in the host name."""
    operation = request.operation
    host, key = request.headers.get("host", ""), quote_from_bytes(operation.key, "/")
    scheme = "https" if request.call.facts.secure else "http"
    path = key if host.startswith(f"{operation.bucket}.") else f"{operation.bucket}/{key}"
    return f"{scheme}://{host}/{path}"
