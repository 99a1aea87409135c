"""The endpoints that static/uploads.js calls.

A small file is uploaded in one request, and a large file as a multipart upload. S3 keeps the parts until the upload is
completed or aborted, so the browser can resume it.
"""

from mimetypes import guess_type
from typing import Any, Final

from flask import request

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.edits import posted_json
from app.api.console.objects.copies import ask_s3, complete_upload
from app.api.console.objects.listings import ListingScope, find_each, target_of
from app.api.console.texts import say

_UNKNOWN: Final = "application/octet-stream"


def find_taken(console: ConsoleContext, bucket: str) -> Any:
    """Which of `keys`, all below `prefix`, have an object already."""
    asked = posted_json()
    return {"taken": list(find_each(console, ListingScope(bucket, str(asked["prefix"])), map(str, asked["keys"])))}


def put_object(console: ConsoleContext, bucket: str) -> Any:
    """Store the request's body as an object."""
    _pass_on(console, target_of(bucket, request.args["key"]), {"content-type": _type_of_file(request.args)})
    return {}


def begin(console: ConsoleContext, bucket: str) -> Any:
    """Begin an upload in parts."""
    asked = posted_json()
    headers = {"content-type": _type_of_file(asked), "x-amz-checksum-algorithm": "CRC32"}
    response = ask_s3(console, "POST", target_of(bucket, asked["key"], "uploads"), headers)
    return {"id": response.findtext("UploadId")}


def list_parts(console: ConsoleContext, bucket: str) -> Any:
    """The parts that have arrived: {number: bytes}."""
    return {number: size for number, size, _, _ in _parts(console, bucket, request.args["key"], request.args["id"])}


def put_part(console: ConsoleContext, bucket: str) -> Any:
    """Store the request's body as a part. Returns what `complete` needs of it."""
    asked = request.args
    etag = _pass_on(console, target_of(bucket, asked["key"], partNumber=asked["number"], uploadId=asked["id"]), {})
    return [int(asked["number"]), request.content_length or 0, etag, request.headers["x-crc32"]]


def complete(console: ConsoleContext, bucket: str) -> Any:
    """Make the parts an object, if they are as long as the file. The browser names the parts if it sent them all;
    listing them needs one more permission."""
    asked = posted_json()
    key, upload = asked["key"], asked["id"]
    named = [(int(number), int(size), str(etag), str(crc)) for number, size, etag, crc in asked.get("parts") or ()]
    parts = sorted(named) or _parts(console, bucket, key, upload)
    if sum(size for _, size, _, _ in parts) != asked["size"]:
        raise ApiError(409, "PartsMissing", say("objects.upload_incomplete"))
    complete_upload(console, (bucket, key), upload, [(number, etag, crc) for number, _, etag, crc in parts])
    return {}


def abort(console: ConsoleContext, bucket: str) -> Any:
    """Forget the parts of an upload."""
    asked = posted_json()
    ask_s3(console, "DELETE", target_of(bucket, asked["key"], uploadId=asked["id"]))
    return {}


def _type_of_file(asked: Any) -> str:
    return asked.get("type") or guess_type(asked["key"])[0] or _UNKNOWN


def _pass_on(console: ConsoleContext, target: str, headers: dict[str, str]) -> str:
    """Send the body on as it arrives. S3 compares it with the checksum that the browser made. Returns the ETag."""
    if not request.headers.get("x-crc32"):
        raise ApiError(400, "InvalidRequest", "The upload has no checksum (x-crc32). Reload the page and try again.")
    headers |= {"content-length": str(request.content_length or 0), "x-amz-checksum-crc32": request.headers["x-crc32"]}
    response = console.send_to_s3("PUT", target, headers, request.stream)
    response.close()
    return response.headers.get("etag", "")


def _parts(console: ConsoleContext, bucket: str, key: str, upload: str) -> list[tuple[int, int, str, str]]:
    """(number, bytes, ETag, CRC32) of each part."""
    found: list[tuple[int, int, str, str]] = []
    more = True
    while more:
        mark = {"part-number-marker": str(found[-1][0])} if found else {}
        root = ask_s3(console, "GET", target_of(bucket, key, uploadId=upload, **mark))
        found += [
            (
                int(part.findtext("PartNumber")),
                int(part.findtext("Size")),
                part.findtext("ETag"),
                part.findtext("ChecksumCRC32") or "",
            )
            for part in root.iterfind("Part")
        ]
        more = root.findtext("IsTruncated") == "true"
    return found
