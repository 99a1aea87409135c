"""Multipart uploads: part numbers, checksums of parts, and how parts become one object.

Part ETags are MD5 digests in hex.

https://docs.aws.amazon.com/AmazonS3/latest/API/API_CompleteMultipartUpload.html and
https://docs.aws.amazon.com/AmazonS3/latest/userguide/checking-object-integrity-upload.html
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import Final, NamedTuple

from app.core import checksums, limits
from app.core.checksums import DEFAULT_ALGORITHM
from app.core.errors import S3Error
from app.core.model import Checksum, Part, RefId, Upload

COMPOSITE: Final = "COMPOSITE"


@dataclass(frozen=True, slots=True)
class RequestedPart:
    """A part in a CompleteMultipartUpload document. `etag`: unquoted. `checksums`: base64, by algorithm."""

    number: int
    etag: str
    checksums: Mapping[str, str] = field(default_factory=dict)


class DeclaredObject(NamedTuple):
    """What a completion declares about the object, to be compared: checksum, checksum type, and size in bytes as
    sent. None and "" where it declares nothing."""

    checksum: Checksum | None = None
    kind: str = ""
    size: str = ""


@dataclass(frozen=True, slots=True)
class AssembledObject:
    """The object that parts make: size, unquoted ETag, the parts in order with their `start`, the checksum."""

    size: int
    etag: str
    parts: list[Part]
    checksum: Checksum | None


def upload_id_text(upload_id: RefId) -> str:
    """The upload id in requests and responses."""
    return upload_id.hex()


def parse_part_number(text: str) -> int:
    """A part number, 1..10,000. Raises InvalidArgument."""
    if text.isascii() and text.isdigit() and len(text) <= 5 and 1 <= int(text) <= limits.PART_NUMBER_MAX:
        return int(text)
    raise S3Error(
        "InvalidArgument",
        f"Part number must be an integer between 1 and {limits.PART_NUMBER_MAX}, inclusive",
        fields={"ArgumentName": "partNumber", "ArgumentValue": text},
    )


def part_checksum_algorithm(upload: Upload, sent: str) -> str:
    """The checksum algorithm of a part: its upload's, else the one sent with the part, "" for none. Raises
    InvalidRequest when they differ."""
    expected = upload.checksum_algorithm
    if expected and sent and expected != sent:
        raise S3Error(
            "InvalidRequest",
            f"Checksum Type mismatch occurred, expected checksum Type: {expected.lower()}, "
            f"actual checksum Type: {sent.lower()}",
        )
    return expected or sent


def assemble(
    upload: Upload,
    requested: Sequence[RequestedPart],
    stored: Mapping[int, Part],
    declared: DeclaredObject | None = None,
) -> AssembledObject:
    """The object that completing `upload` with the requested parts makes.

    Raises what `choose_parts` raises, InvalidRequest, BadDigest.
    """
    declared = declared or DeclaredObject()
    parts = choose_parts(upload, requested, stored)
    size = parts[-1].start + parts[-1].size
    if declared.size and declared.size != str(size):
        text = f"The provided 'x-amz-mp-object-size' header value {declared.size[:32]} does not match what was computed"
        raise S3Error("InvalidRequest", f"{text}: {size}")
    if declared.kind and declared.kind != upload.checksum_kind:
        text = f"The upload was created using the {upload.checksum_kind or 'null'} checksum mode. "
        raise S3Error("InvalidRequest", text + "The complete request must use the same checksum mode.")
    checksum = completed_checksum(upload.checksum_algorithm, upload.checksum_kind, parts)
    if declared.checksum is not None:
        _check_declared(upload, checksum, declared.checksum, parts)
    return AssembledObject(size, completed_etag(parts), parts, checksum)


def _check_declared(upload: Upload, computed: Checksum | None, declared: Checksum, parts: Sequence[Part]) -> None:
    """Raises BadDigest. When the upload has no algorithm and its parts have no checksum of the declared one, there is
    nothing to compare with."""
    if not upload.checksum_algorithm and (computed is None or computed.algorithm != declared.algorithm):
        if any(part.checksum is None or part.checksum.algorithm != declared.algorithm for part in parts):
            return
        computed = completed_checksum(declared.algorithm, declared.kind, parts)
    if computed is None or computed.algorithm != declared.algorithm or not _is_same_checksum(declared.value, computed):
        name = upload.checksum_algorithm or declared.algorithm
        raise S3Error("BadDigest", f"The {name.lower()} you specified did not match the calculated checksum.")


def _is_same_checksum(text: str, checksum: Checksum) -> bool:
    """A COMPOSITE value may be declared without its `-N`."""
    return text in (checksum.value, checksum.value.partition("-")[0])


def check_part_order(requested: Sequence[RequestedPart]) -> None:
    """Raises MalformedXML for no parts or too many, InvalidPartOrder unless the numbers strictly increase."""
    if not requested or len(requested) > limits.PART_NUMBER_MAX:
        raise S3Error("MalformedXML")
    if any(later.number <= earlier.number for earlier, later in pairwise(requested)):
        raise S3Error("InvalidPartOrder")


def choose_parts(upload: Upload, requested: Sequence[RequestedPart], stored: Mapping[int, Part]) -> list[Part]:
    """The stored parts that make the object, in order, each with its final `start`.

    `stored`: the upload's parts by number. Raises MalformedXML, InvalidPartOrder, InvalidPart (missing, or with another
    ETag or checksum), InvalidRequest and BadDigest (a checksum is missing or of another algorithm), EntityTooSmall (a
    part before the last is under 5 MiB).
    """
    check_part_order(requested)
    chosen: list[Part] = []
    start = 0
    for request in requested:
        part = stored.get(request.number)
        if part is None or request.etag.lower() != part.etag or not _checksums_match(upload, request, part):
            fields = {
                "UploadId": upload_id_text(upload.upload_id),
                "PartNumber": str(request.number),
                "ETag": request.etag,
            }
            raise S3Error("InvalidPart", fields=fields)
        chosen.append(replace(part, start=start))
        start += part.size
    _check_sizes(chosen)
    return chosen


def _checksums_match(upload: Upload, request: RequestedPart, part: Part) -> bool:
    """Whether a part was stored with the requested checksums. A COMPOSITE upload requires them."""
    algorithm, requested = upload.checksum_algorithm, request.checksums
    if algorithm not in requested:
        if algorithm and requested:
            name = next(iter(requested)).lower()
            text = f"The {name} you specified for part {part.number} did not match what we received."
            raise S3Error("BadDigest", text)
        if upload.checksum_kind == COMPOSITE:
            raise _missing_checksum(algorithm, part)
    # A requested checksum that was not stored with the part cannot be compared, so it does not match.
    return all(value == _stored_value(part, name) for name, value in requested.items())


def _stored_value(part: Part, algorithm: str) -> str | None:
    if part.checksum is not None and part.checksum.algorithm == algorithm:
        return part.checksum.value
    return part.crc64nvme or None if algorithm == DEFAULT_ALGORITHM else None


def _missing_checksum(algorithm: str, part: Part) -> S3Error:
    return S3Error(
        "InvalidRequest",
        f"The upload was created using a {algorithm.lower()} checksum. The complete request must include the "
        f"checksum for each part. It was missing for part {part.number} in the request.",
    )


def _check_sizes(chosen: Sequence[Part]) -> None:
    for part in chosen[:-1]:
        if part.size < limits.PART_BYTES_MIN:
            fields = {
                "ProposedSize": str(part.size),
                "MinSizeAllowed": str(limits.PART_BYTES_MIN),
                "PartNumber": str(part.number),
                "ETag": part.etag,
            }
            raise S3Error("EntityTooSmall", fields=fields)


def completed_etag(parts: Sequence[Part]) -> str:
    """Return the ETag of a multipart object: `md5(concatenated binary md5s)-N`, unquoted."""
    return checksums.multipart_etag([bytes.fromhex(part.etag) for part in parts])


def completed_checksum(algorithm: str, kind: str, parts: Sequence[Part]) -> Checksum | None:
    """The object's checksum from those of its parts. Raises InvalidRequest when a part lacks the upload's checksum.

    Without an algorithm of the upload it is a CRC64NVME; None when a part was stored without one, by an older
    release.
    """
    values = [_stored_value(part, algorithm or DEFAULT_ALGORITHM) for part in parts]
    if not all(values):
        if not algorithm:
            return None
        raise _missing_checksum(algorithm, parts[values.index(None)])
    digests = [checksums.decode(algorithm or DEFAULT_ALGORITHM, value) for value in values if value]
    if kind == COMPOSITE:
        return Checksum(algorithm, checksums.composite(algorithm, digests), COMPOSITE)
    sized = ((digest, part.size) for digest, part in zip(digests, parts, strict=True))
    return Checksum.of(algorithm or DEFAULT_ALGORITHM, checksums.combine(algorithm or DEFAULT_ALGORITHM, sized))
