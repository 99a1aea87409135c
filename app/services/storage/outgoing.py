"""Sends the bytes of a version to another S3 server, decrypted, as one object there."""

import hashlib
import re
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

import gevent

from app.core import limits
from app.core.errors import Missing, S3Error, Unavailable
from app.core.model import BodyPiece, FileSpan, Version
from app.core.s3.encryption import SSE_S3
from app.ports.metadata import MetadataStore
from app.ports.remotes import NO_HEADERS, RemoteRefusal, RemoteStore
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.context import RequestContext
from app.services.storage.byte_streams import ByteStream
from app.services.storage.encryption import ObjectEncryption
from app.services.storage.reader import ObjectReader

_MD5: Final = re.compile(r"[0-9a-f]{32}")


class SourceUnavailable(Unavailable):
    """The data to be sent cannot be read now. It is no fault of the remote that is to receive it."""


@contextmanager
def _reading_source() -> Iterator[None]:
    try:
        yield
    except Unavailable as error:
        raise SourceUnavailable(str(error)) from error
    except S3Error as error:
        if error.status != 503:
            raise
        raise SourceUnavailable(str(error)) from error


class OutgoingBody:
    """The bytes of a stream, read in pieces of any size. Raises SourceUnavailable."""

    def __init__(self, open_stream: Callable[[], ByteStream]) -> None:
        with _reading_source():
            self._source = open_stream()
        self._pieces: Iterator[BodyPiece] = iter(self._source)
        self._rest = memoryview(b"")

    def read(self, size: int = -1, /) -> bytes:
        """At most `size` bytes; b"" at the end."""
        if not len(self._rest):
            with _reading_source():
                piece = next(self._pieces, b"")
            if isinstance(piece, FileSpan):
                raise TypeError("OutgoingBody needs bytes: read the version with spans=False")
            self._rest = memoryview(piece)
        taken = self._rest if size < 0 else self._rest[:size]
        self._rest = self._rest[len(taken) :]
        return bytes(taken)

    def close(self) -> None:
        self._source.close()


def md5_of(open_stream: Callable[[], ByteStream]) -> bytes:
    """The MD5 of a stream. Raises SourceUnavailable."""
    digest = hashlib.md5(usedforsecurity=False)
    with closing(OutgoingBody(open_stream)) as body:
        while data := body.read():
            digest.update(data)
            gevent.sleep(0)  # cached data is read without yielding
    return digest.digest()


def upload(
    call: Callable[..., dict[str, Any]], open_stream: Callable[[], ByteStream], length: int, md5: bytes
) -> dict[str, Any]:
    """Send a stream by `call`, a put_object or upload_part. The remote verifies it against `md5`; buckets with object
    lock require that."""
    with closing(OutgoingBody(open_stream)) as body:
        return call(Body=body if length else b"", ContentLength=length, ContentMD5=b64encode(md5).decode())


class RemotePlace(NamedTuple):
    """Where a version goes. `parameters`: of boto3's put_object or create_multipart_upload, such as Metadata.
    `headers`: sent with the request that makes the object."""

    remote: RemoteStore
    bucket: str
    key: str
    parameters: Mapping[str, Any] = {}
    headers: Mapping[str, str] = NO_HEADERS


class _Span(NamedTuple):
    """Bytes [start, start + length) of a version, and their ETag if they have one."""

    start: int
    length: int
    etag: str = ""


class OutgoingObjects:
    """Reads versions and sends them. One per process."""

    def __init__(self, store: MetadataStore, reader: ObjectReader, sealing: ObjectEncryption) -> None:
        self._store = store
        self._reader = reader
        self._sealing = sealing

    def send(self, call: RequestContext, version: Version, place: RemotePlace) -> dict[str, Any]:
        """Make an object of a version's bytes. A version of parts gets the same parts there, and so the same ETag.

        Returns the response that made it. Raises RemoteRefusal, Unavailable, Missing when the version was released
        meanwhile, and what decrypting raises.
        """
        if version.part_count or version.size > limits.PUT_BYTES_MAX:
            return self._send_parts(call, version, place)
        target = {"Bucket": place.bucket, "Key": place.key}
        put = partial(place.remote.call, "put_object", place.headers, **target, **place.parameters)
        return self._upload(put, call, version, _Span(0, version.size, version.etag))

    def _upload(
        self, send: Callable[..., dict[str, Any]], call: RequestContext, version: Version, span: _Span
    ) -> dict[str, Any]:
        """The ETag saves reading the data twice. One that another store made may only look like an MD5."""
        stream = partial(self._stream, call, version, span)
        encryption = version.attributes.encryption
        if _MD5.fullmatch(span.etag) and (encryption is None or encryption.scheme == SSE_S3):
            try:
                return upload(send, stream, span.length, bytes.fromhex(span.etag))
            except RemoteRefusal as refusal:
                if refusal.code not in ("BadDigest", "InvalidDigest"):
                    raise
        return upload(send, stream, span.length, md5_of(stream))

    def _stream(self, call: RequestContext, version: Version, span: _Span) -> ByteStream:
        """The plaintext. An archive tier requires a restore only of clients."""
        tier = version.attributes.tier
        if tier is not None:
            version = version._replace(attributes=replace(version.attributes, tier=tier._replace(archive=False)))
        data_key = self._sealing.open_data_key(call, version)
        if data_key is None:
            return self._reader.read(version, None, span.start, span.length, spans=False)
        return self._reader.read_encrypted(version, None, span.start, span.length, data_key)

    def _send_parts(self, call: RequestContext, version: Version, place: RemotePlace) -> dict[str, Any]:
        remote, target = place.remote, {"Bucket": place.bucket, "Key": place.key}
        spans = self._spans(version)
        upload_id = remote.call("create_multipart_upload", place.headers, **target, **place.parameters)["UploadId"]
        try:
            made = []
            for number, span in enumerate(spans, 1):
                send = partial(remote.call, "upload_part", **target, UploadId=upload_id, PartNumber=number)
                made.append({"PartNumber": number, "ETag": self._upload(send, call, version, span)["ETag"]})
            parts = {"MultipartUpload": {"Parts": made}}
            return remote.call("complete_multipart_upload", place.headers, **target, UploadId=upload_id, **parts)
        except BaseException as error:
            if isinstance(error, RemoteRefusal) and error.code == "NoSuchUpload":
                # An earlier attempt completed it and its response was lost, or the remote aborted it.
                raise Unavailable(f"the upload of {place.key} no longer exists at the remote") from error
            with warn_on_error("multipart upload left at a remote", RemoteRefusal, Unavailable, bucket=place.bucket):
                remote.call("abort_multipart_upload", **target, UploadId=upload_id)
            raise

    def _spans(self, version: Version) -> list[_Span]:
        """The version's own parts, unless S3 would reject them: appended parts may be smaller than its minimum.
        Raises Missing when the parts were released meanwhile."""
        found: list[_Span] = []
        after = 0
        while version.part_count and (page := self._store.parts_scan(version.ref_id, after, limits.LIST_KEYS_MAX)):
            found += [_Span(part.start, part.size, part.etag) for part in page]
            after = page[-1].number
        if version.part_count and sum(span.length for span in found) != version.size:
            raise Missing("the parts of the version were released")
        if found and all(span.length >= limits.PART_BYTES_MIN for span in found[:-1]):
            return found
        step = limits.REMOTE_PART_BYTES
        return [_Span(start, min(step, version.size - start)) for start in range(0, max(version.size, 1), step)]
