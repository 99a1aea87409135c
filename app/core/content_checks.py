"""Verifies stored contents against the digests and sizes in the rows that refer to them.

Chunks have block checksums on their devices. Inline bytes and chunk lists are stored in the metadata database, so they
are verified against the version or part, which is a separate row.
"""

from binascii import b2a_base64

from app.core.checksums import DIGEST_BYTES, composite, digest, multipart_etag
from app.core.errors import Corrupt
from app.core.model import Checksum, ContentPage


def verify_inline(data: bytes, size: int, checksum: Checksum | None, etag: str) -> None:
    """Raises Corrupt unless `data` has `size` bytes and matches the checksum or the ETag of its version or part.

    One match is enough: the ETag of a migrated object need not be an MD5. The checksum is tried first because it is
    usually a CRC. Only the size is verified when neither digest applies: for encrypted bytes, whose frames are
    authenticated when they are decrypted, and for digests of several parts, which a rename keeps.
    """
    if len(data) != size:
        raise Corrupt(f"the inline data has {len(data)} bytes instead of {size}")
    by_checksum = None if checksum is None else _matches_checksum(data, checksum)
    if by_checksum:
        return
    by_etag = _matches_etag(data, etag)
    if not by_etag and False in (by_checksum, by_etag):
        raise Corrupt("the inline data does not match its checksum")


def _matches_checksum(data: bytes, checksum: Checksum) -> bool | None:
    """None when the checksum cannot be computed from the bytes alone."""
    algorithm, value, _ = checksum
    if algorithm not in DIGEST_BYTES:
        return None
    if "-" not in value:
        return b2a_base64(digest(algorithm, data), newline=False).decode() == value
    return composite(algorithm, [digest(algorithm, data)]) == value if value.endswith("-1") else None


def _matches_etag(data: bytes, etag: str) -> bool | None:
    """None when the ETag cannot be computed from the bytes alone."""
    if etag.endswith("-1"):
        return multipart_etag([digest("MD5", data)]) == etag
    return None if not etag or "-" in etag else digest("MD5", data).hex() == etag


def verify_chunk_list(page: ContentPage, size: int, following: ContentPage | None) -> None:
    """Raises Corrupt unless the chunks of `page` end where the `following` page starts, or at `size` without one."""
    end = page.start + sum(entry.length for entry in page.chunks)
    expected = size if following is None else following.start
    if end != expected or end > size or (page.start and not page.page):
        raise Corrupt(f"a chunk list covers bytes {page.start} to {end}, but the content has {size} bytes")
