"""Fetches the stored bytes of a content from a tier or backup, verifies them, and writes a new local content."""

import hashlib
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import Final

from app.core.errors import Corrupt, S3Error
from app.core.model import BodyPiece, Checksum, Version
from app.services.context import SYSTEM, RequestContext, RequestFacts
from app.services.s3.copy import SpanBody
from app.services.storage.byte_streams import ByteStream
from app.services.storage.content_check import ContentCheck, may_have_wrong_checksum
from app.services.storage.encryption import ObjectEncryption
from app.services.storage.reader import ObjectReader, StoredContent
from app.services.storage.storage_classes import ContentOptions
from app.services.storage.writer import ObjectWriter, PendingContent

_WHOLE: Final = "FULL_OBJECT"


class TierFetcher:
    """Reads object data from a tier. `sealing`: opens the keys that verify encrypted data."""

    def __init__(self, reader: ObjectReader, writer: ObjectWriter, sealing: ObjectEncryption) -> None:
        self._reader = reader
        self._writer = writer
        self._sealing = sealing

    @contextmanager
    def fetch(
        self,
        call: RequestContext,
        version: Version,
        content: StoredContent,
        options: ContentOptions,
        on_wrong_checksum: Callable[[], object] | None = None,
    ) -> Iterator[PendingContent]:
        """One content of a version, durable and ready to be committed. Raises Corrupt if it fails verification.

        `on_wrong_checksum`: see ContentCheck."""
        encrypted = version.attributes.encryption is not None
        write = self._writer.write_frames if encrypted else self._writer.write
        read = partial(self._reader.read_content, version, content)
        warn = on_wrong_checksum if may_have_wrong_checksum(version, content) else None
        pieces = self._verified_frames(call, version, content, read, warn) if encrypted else read()
        known = None if encrypted or content.checksum is None or content.checksum.kind != _WHOLE else content.checksum
        algorithms = () if known is None else (known.algorithm,)
        with closing(SpanBody(pieces, content.stored_size)) as body, write(call, body, algorithms, options) as pending:
            if known is not None and known != Checksum.of(known.algorithm, pending.digests[known.algorithm]):
                if warn is None:
                    raise Corrupt("checksum mismatch in the data that the remote returned")
                warn()
            yield pending

    def _verified_frames(
        self,
        call: RequestContext,
        version: Version,
        content: StoredContent,
        read: Callable[[], ByteStream],
        on_wrong_checksum: Callable[[], object] | None,
    ) -> ByteStream:
        """The stored bytes of an encrypted content. Raises Corrupt, also while iterating, unless they can be decrypted.
        Without the key, as with SSE-C, those of a tier must be the same in two reads."""
        try:
            data_key = self._sealing.open_data_key(call._replace(caller=SYSTEM, facts=RequestFacts()), version)
        except S3Error as error:
            if error.status == 503:
                raise
            data_key = None
        if (data_key is None or not content.size) and not version.attributes.is_here:
            expected, stream = _md5(read()), read()
            return ByteStream(_with_md5(stream, expected), stream.close)
        compared = content if on_wrong_checksum else content._replace(checksum=None)
        check, stream = ContentCheck(version, compared, data_key, on_wrong_checksum=on_wrong_checksum), read()
        return ByteStream(_decryptable(stream, check), stream.close)


def _decryptable(stream: ByteStream, check: ContentCheck) -> Iterator[BodyPiece]:
    with closing(stream):
        for piece in stream:
            check.update(piece)  # type: ignore[arg-type] # never a file span
            yield piece


def _md5(stream: ByteStream) -> bytes:
    """Unlike outgoing.md5_of, it passes on the remote's errors, by which callers distinguish them from local ones."""
    digest = hashlib.md5(usedforsecurity=False)
    with closing(stream):
        for piece in stream:
            digest.update(piece)  # type: ignore[arg-type] # never a file span
    return digest.digest()


def _with_md5(stream: ByteStream, expected: bytes) -> Iterator[BodyPiece]:
    """Raises Corrupt in place of the last piece."""
    digest, last = hashlib.md5(usedforsecurity=False), None
    with closing(stream):
        for piece in stream:
            if last is not None:
                yield last
            last = bytes(memoryview(piece))  # type: ignore[arg-type] # never a file span
            digest.update(last)
    if digest.digest() != expected:
        raise Corrupt("the remote returned different data in two reads")
    if last is not None:
        yield last
