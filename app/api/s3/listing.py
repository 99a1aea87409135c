"""Handlers of the listings: ListObjects, ListObjectsV2, ListObjectVersions and ListMultipartUploads."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Final
from urllib.parse import urlencode

from app.api.s3.request import (
    DisplayNameOf,
    S3Request,
    parse_number_parameter,
    write_initiator,
    write_owner,
    xml_response,
)
from app.api.wsgi import Response
from app.core import limits
from app.core.errors import S3Error
from app.core.model import ListedObject, RefId, TierState, Upload, Version, iso_time
from app.core.s3.listing import ListingPage, ListingQuery, decode_token, encode_token
from app.core.s3.multipart import upload_id_text
from app.core.s3.versions import version_text
from app.core.s3.xml import Writer, escape, is_valid_in_xml, key_text, key_texts
from app.runtime.tasks import take_turn
from app.services.s3.buckets import ListedDetails, Listing

_ELEMENT_NAME: Final = re.compile(r"[A-Za-z][A-Za-z0-9._-]*")


@dataclass(frozen=True, slots=True)
class _ListingParameters:
    """The query parameters that all listings share. `url`: keys and prefixes are percent-encoded in the response."""

    prefix: bytes
    delimiter: bytes
    limit: int
    url: bool
    stated: Mapping[str, str]

    def query(self, after: bytes, *, has_next_marker: bool = True) -> ListingQuery:
        return ListingQuery(self.prefix, self.delimiter, after, self.limit, self.stated, has_next_marker)


def _parse_listing_parameters(parameters: Mapping[str, str], limit_name: str = "max-keys") -> _ListingParameters:
    encoding = parameters.get("encoding-type", "")
    if encoding not in ("", "url"):
        fields = {"ArgumentName": "encoding-type", "ArgumentValue": encoding}
        raise S3Error("InvalidArgument", "Invalid Encoding Method specified in Request", fields=fields)
    return _ListingParameters(
        parameters.get("prefix", "").encode(),
        parameters.get("delimiter", "").encode(),
        parse_number_parameter(parameters, limit_name, limits.LIST_KEYS_MAX, limits.LIST_KEYS_MAX),
        encoding == "url",
        parameters,
    )


class ListingHandlers:
    def __init__(self, listing: Listing, name_of: DisplayNameOf) -> None:
        self._listing = listing
        self._name_of = name_of

    def list_objects(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListObjects.html"""
        shared = _parse_listing_parameters(request.parameters)
        marker = request.parameters.get("marker", "").encode()
        page = self._page(request, shared.query(marker, has_next_marker=bool(shared.delimiter)))
        writer = _begin_document("ListBucketResult", request, shared, shared.url and _needs_encoding(shared.prefix))
        writer.key("Marker", marker, shared.url)
        if page.last is not None and shared.delimiter:
            writer.key("NextMarker", page.last, shared.url)
        writer.flag("IsTruncated", page.is_truncated)
        self._write_objects(writer, request, page, shared.url, with_owner=True)
        return xml_response(writer)

    def list_objects_v2(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListObjectsV2.html"""
        parameters = request.parameters
        shared = _parse_listing_parameters(parameters)
        token = parameters.get("continuation-token")
        start_after = parameters.get("start-after", "").encode()
        page = self._page(request, shared.query(decode_token(token) if token else start_after))
        writer = _begin_document("ListBucketResult", request, shared, shared.url)
        writer.text("KeyCount", len(page.items) + len(page.prefixes))
        if token is not None:
            writer.text("ContinuationToken", token)
        if start_after:
            writer.key("StartAfter", start_after, shared.url)
        if page.last is not None:
            writer.text("NextContinuationToken", encode_token(page.last))
        writer.flag("IsTruncated", page.is_truncated)
        with_owner = parameters.get("fetch-owner", "").lower() == "true"
        self._write_objects(writer, request, page, shared.url, with_owner=with_owner)
        return xml_response(writer)

    def list_object_versions(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListObjectVersions.html"""
        parameters = request.parameters
        shared = _parse_listing_parameters(parameters)
        marker, version_marker = parameters.get("key-marker", "").encode(), parameters.get("version-id-marker", "")
        if version_marker and not marker:
            fields = {"ArgumentName": "version-id-marker", "ArgumentValue": version_marker}
            text = "A version-id marker cannot be specified without a key marker."
            raise S3Error("InvalidArgument", text, fields=fields)
        found = self._listing.versions(
            request.call, request.operation.bucket, request.expected_owner, shared.query(marker), version_marker
        )
        page = found.page
        writer = _begin_document("ListVersionsResult", request, shared, shared.url)
        writer.key("KeyMarker", marker, shared.url)
        writer.text("VersionIdMarker", version_marker)
        if page.last is not None:
            writer.key("NextKeyMarker", page.last, shared.url)
            if page.items and page.items[-1].key == page.last:
                writer.text("NextVersionIdMarker", version_text(page.items[-1]))
        writer.flag("IsTruncated", page.is_truncated)
        take_turn(len(page.items))
        objects = _object_elements([ListedObject.of(version) for version in page.items], shared.url)
        if _wants_restore_status(request):
            objects = _with_restore_status(objects, [version.attributes.tier for version in page.items])
        if _wants_details(request):
            objects = _with_details(objects, self._listing.details_of_versions(request.call, page.items))
        for version, latest, elements in zip(page.items, found.latest, objects, strict=True):
            writer.raw(_version_element(version, latest, elements, shared.url, self._name_of))
        _write_prefixes(writer, page.prefixes, shared.url)
        return xml_response(writer)

    def list_multipart_uploads(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_ListMultipartUploads.html"""
        parameters, operation = request.parameters, request.operation
        shared = _parse_listing_parameters(parameters, "max-uploads")
        marker = parameters.get("key-marker", "").encode()
        # S3 ignores an upload id marker that comes without a key marker.
        id_marker = parameters.get("upload-id-marker", "") if marker else ""
        after_upload = _parse_upload_marker(id_marker) if id_marker else None
        page = self._listing.uploads(
            request.call, operation.bucket, request.expected_owner, shared.query(marker), after_upload
        )
        writer = Writer("ListMultipartUploadsResult")
        writer.text("Bucket", operation.bucket)
        writer.key("KeyMarker", marker, shared.url)
        writer.text("UploadIdMarker", id_marker)
        last = page.last or max((*page.prefixes[-1:], *(upload.key for upload in page.items[-1:])), default=None)
        if last is not None:  # also on the last page, as on AWS
            writer.key("NextKeyMarker", last, shared.url)
            ends_with_upload = bool(page.items) and page.items[-1].key == last
            writer.text("NextUploadIdMarker", upload_id_text(page.items[-1].upload_id) if ends_with_upload else "")
        _write_parameters(writer, shared, "MaxUploads", shared.url)
        writer.flag("IsTruncated", page.is_truncated)
        take_turn(len(page.items))
        for upload in page.items:
            _write_upload(writer, upload, shared.url, self._name_of)
        _write_prefixes(writer, page.prefixes, shared.url)
        return xml_response(writer)

    def _page(self, request: S3Request, query: ListingQuery) -> ListingPage[ListedObject]:
        return self._listing.objects(request.call, request.operation.bucket, request.expected_owner, query)

    def _write_objects(
        self, writer: Writer, request: S3Request, page: ListingPage[ListedObject], url: bool, *, with_owner: bool
    ) -> None:
        take_turn(len(page.items))
        objects = _object_elements(page.items, url)
        if _wants_restore_status(request):
            objects = _with_restore_status(objects, self._listing.tier_states(request.call, page.items))
        if _wants_details(request):
            objects = _with_details(objects, self._listing.details_of_objects(request.call, page.items))
        for listed, elements in zip(page.items, objects, strict=True):
            owner = _owner(listed.owner, self._name_of) if with_owner else ""
            writer.raw(f"<Contents>{elements}{owner}</Contents>")
        _write_prefixes(writer, page.prefixes, url)


def _needs_encoding(prefix: bytes) -> bool:
    """Whether the Prefix of ListObjects must be encoded. Some clients decode it and request the next page with the
    result, while botocore does not decode it. A prefix that decoding does not change is right for both as it is."""
    return b"%" in prefix or b"+" in prefix or not is_valid_in_xml(prefix)


def _wants_details(request: S3Request) -> bool:
    return request.call.minio and request.parameters.get("metadata") == "true"


def _with_details(objects: Sequence[str], details: Sequence[ListedDetails]) -> list[str]:
    return [elements + _detail_elements(each) for elements, each in zip(objects, details, strict=True)]


def _detail_elements(details: ListedDetails) -> str:
    """Names of metadata become names of elements, so those that XML cannot hold are left out."""
    metadata = "".join(
        f"<{name}>{escape(value)}</{name}>"
        for name, value in details.metadata.items()
        if _ELEMENT_NAME.fullmatch(name) and is_valid_in_xml(value.encode())
    )
    tags = urlencode(sorted(details.tags.items()))
    return (metadata and f"<UserMetadata>{metadata}</UserMetadata>") + (tags and f"<UserTags>{escape(tags)}</UserTags>")


def _wants_restore_status(request: S3Request) -> bool:
    return "RestoreStatus" in request.headers.get("x-amz-optional-object-attributes", "")


def _with_restore_status(objects: Sequence[str], tiers: Sequence[TierState | None]) -> list[str]:
    return [elements + _restore_status(tier) for elements, tier in zip(objects, tiers, strict=True)]


def _restore_status(tier: TierState | None) -> str:
    if tier is None or not (tier.restoring or tier.restored_ms):
        return ""
    expiry = f"<RestoreExpiryDate>{iso_time(tier.restored_ms)}</RestoreExpiryDate>" if tier.restored_ms else ""
    in_progress = "false" if tier.restored_ms else "true"
    return f"<RestoreStatus><IsRestoreInProgress>{in_progress}</IsRestoreInProgress>{expiry}</RestoreStatus>"


def _begin_document(root: str, request: S3Request, shared: _ListingParameters, url_prefix: bool) -> Writer:
    writer = Writer(root)
    writer.text("Name", request.operation.bucket)
    _write_parameters(writer, shared, "MaxKeys", url_prefix)
    return writer


def _write_parameters(writer: Writer, shared: _ListingParameters, limit_tag: str, url_prefix: bool) -> None:
    writer.key("Prefix", shared.prefix, url_prefix)
    if shared.delimiter:
        writer.key("Delimiter", shared.delimiter, shared.url)
    writer.text(limit_tag, shared.limit)
    if shared.url:
        writer.text("EncodingType", "url")


def _object_elements(objects: Sequence[ListedObject], url: bool) -> list[str]:
    """For each object the elements that all listings have. Of these only keys need escaping."""
    return [
        f"<Key>{key}</Key><LastModified>{iso_time(modified_ms)}</LastModified><ETag>&quot;{etag}&quot;</ETag>"
        f"{'' if checksum is None else _checksum_elements(checksum.rpartition(' ')[0])}"
        f"<Size>{size}</Size><StorageClass>{storage_class}</StorageClass>"
        for (_, size, etag, modified_ms, _, storage_class, checksum), key in zip(
            objects, key_texts([listed.key for listed in objects], url), strict=True
        )
    ]


@cache
def _checksum_elements(names: str) -> str:
    """Return the checksum elements of a listing entry. `names`: the algorithm and the type, separated by a space."""
    algorithm, kind = names.split(" ")
    return f"<ChecksumAlgorithm>{algorithm}</ChecksumAlgorithm><ChecksumType>{kind}</ChecksumType>"


def _version_element(version: Version, latest: bool, elements: str, url: bool, name_of: DisplayNameOf) -> str:
    """The Version or DeleteMarker element. `elements`: those of an object."""
    version_id = f"<VersionId>{version_text(version)}</VersionId><IsLatest>{'true' if latest else 'false'}</IsLatest>"
    owner = _owner(version.owner, name_of)
    if not version.delete_marker:
        return f"<Version>{elements}{version_id}{owner}</Version>"
    modified = f"<LastModified>{iso_time(version.modified_ms)}</LastModified>"
    return f"<DeleteMarker><Key>{key_text(version.key, url)}</Key>{version_id}{modified}{owner}</DeleteMarker>"


def _owner(canonical_id: str, name_of: DisplayNameOf) -> str:
    name = name_of(canonical_id)
    display_name = f"<DisplayName>{escape(name)}</DisplayName>" if name else ""
    return f"<Owner><ID>{canonical_id}</ID>{display_name}</Owner>"


def _write_prefixes(writer: Writer, prefixes: list[bytes], url: bool) -> None:
    for prefix in prefixes:
        writer.raw(f"<CommonPrefixes><Prefix>{key_text(prefix, url)}</Prefix></CommonPrefixes>")


def _write_upload(writer: Writer, upload: Upload, url: bool, name_of: DisplayNameOf) -> None:
    writer.open("Upload")
    writer.key("Key", upload.key, url)
    writer.text("UploadId", upload_id_text(upload.upload_id))
    write_initiator(writer, upload, name_of)
    write_owner(writer, "Owner", upload.owner, name_of(upload.owner))
    writer.text("StorageClass", upload.attributes.storage_class)
    writer.text("Initiated", iso_time(upload.initiated_ms))
    if upload.checksum_algorithm:
        writer.text("ChecksumAlgorithm", upload.checksum_algorithm)
        writer.text("ChecksumType", upload.checksum_kind)
    writer.close("Upload")


def _parse_upload_marker(text: str) -> RefId:
    """An upload id as a marker. The upload may be gone. Raises InvalidArgument for a malformed id."""
    try:
        upload_id = bytes.fromhex(text)
    except ValueError:
        upload_id = b""
    if len(upload_id) != 16:
        fields = {"ArgumentName": "upload-id-marker", "ArgumentValue": text}
        raise S3Error("InvalidArgument", "Invalid uploadId marker", fields=fields)
    return upload_id
