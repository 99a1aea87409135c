"""Reads an object for which there is no room from the source of a migration."""

from collections.abc import Iterator
from contextlib import closing
from hashlib import md5
from typing import Final

from app.core.limits import MIB
from app.core.s3.migration import SourceVersion
from app.services.bucket_migration.source import SourceBody, SourceBucket, SourceFault, SourceObject, is_md5
from app.services.bucket_migration.source_servers import MINIO, is_from

_PIECE_BYTES: Final = MIB


class DirectRead:
    """One download, which may request its bytes in several ranges. If it gets all bytes of an object whose ETag is an
    MD5, they are verified as a copy's are, before the last piece is returned."""

    def __init__(self, source: SourceBucket, version: SourceVersion) -> None:
        self._source = source
        self._version = version
        self._md5 = md5(usedforsecurity=False)
        self._hashed = 0  # bytes, from the first one

    def pieces(self, start: int, length: int) -> Iterator[bytes]:
        """Bytes [start, start + length). Raises what SourceBucket does."""
        with closing(self._source.open(self._version, start, length)) as body:
            buffer = memoryview(bytearray(min(length, _PIECE_BYTES)))
            while size := body.receive(buffer):
                if start == self._hashed and is_md5(self._version.etag):
                    self._md5.update(buffer[:size])
                    self._hashed += size
                    if self._hashed == self._version.size:
                        self._verify(body)
                start += size
                yield bytes(buffer[:size])

    def _verify(self, body: SourceBody) -> None:
        version, received = self._version, self._md5.hexdigest()
        found = SourceObject(body.answer["ResponseMetadata"]["HTTPHeaders"], {})
        if received == version.etag or not found.has_md5_etags:
            return
        if not is_from(body.answer, MINIO) or self._source.md5_of(version, 0, version.size) != received:
            raise SourceFault("the received data does not match its ETag")
