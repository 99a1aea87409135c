"""Multipart uploads to an in-process server."""

from app.core.checksums import NOTHING_DECLARED
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.core.s3.multipart import RequestedPart
from app.services.context import ObjectRef, UploadBody
from app.services.s3.multipart import UploadTarget
from tests.support.in_process_server import BytesBody, InProcessServer


def upload(zapfs: InProcessServer, key: bytes, parts: list[bytes]) -> tuple[UploadTarget, list[RequestedPart]]:
    made = zapfs.multipart.create(zapfs.call(), ObjectRef("bucket", key), NO_WRITE_OPTIONS, "", "")
    target = UploadTarget(ObjectRef("bucket", key), made.upload_id.hex())
    requested = []
    for number, data in enumerate(parts, 1):
        part = zapfs.multipart.upload_part(
            zapfs.call(), target, number, UploadBody(BytesBody(data), NOTHING_DECLARED)
        ).part
        requested.append(RequestedPart(number, part.etag))
    return target, requested
