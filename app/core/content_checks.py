"""Verifies stored contents against the digests and sizes in the rows that refer to them.

Chunks have block checksums on their devices. Inline bytes and chunk lists are stored in the metadata database, so they
are verified against the version or part, which is a separate row.
"""

import re
from binascii import b2a_base64
from contextlib import suppress
from typing import Final, NamedTuple

from app.core import limits
from app.core.checksums import CLIENT_ALGORITHMS, DIGEST_BYTES, composite, decode, digest, multipart_etag
from app.core.encryption import FRAME_BYTES
from app.core.errors import Corrupt
from app.core.model import UUID_SEQS, Checksum, ContentPage, Part, Version
from app.core.partitions import created_ms_of

_MD5_ETAG: Final = re.compile(r"[0-9a-f]{32}")
_WRITE_BEGINS_MS_MAX: Final = 60_000  # between the date of a request and the id of its content


class StoredDigest(NamedTuple):
    """A digest of all bytes of a content, as its version or part records it."""

    algorithm: str
    value: bytes
    is_etag: bool = False


def has_several_chunks(size: int, *, is_encrypted: bool) -> bool:
    """Whether an upload of `size` bytes has. Only for those could releases up to 0.6.0 store wrong digests."""
    return size > (limits.ENCRYPTED_CHUNK_FRAMES * FRAME_BYTES if is_encrypted else limits.CHUNK_BYTES_MAX)


def comparable_digests(owner: Version | Part) -> list[StoredDigest]:
    """The digests that the bytes of an unencrypted part, or of a version without parts, must have. Digests of several
    parts, which a rename keeps, are not among them."""
    checksums = [owner.checksum] if owner.checksum is not None and owner.checksum.kind == "FULL_OBJECT" else []
    if isinstance(owner, Part) and owner.crc64nvme:
        checksums.append(Checksum("CRC64NVME", owner.crc64nvme))
    found = [StoredDigest("MD5", bytes.fromhex(owner.etag), is_etag=True)] if _is_own_md5(owner) else []
    for algorithm, value, _ in dict.fromkeys(checksums):
        if algorithm in CLIENT_ALGORITHMS:
            with suppress(ValueError):  # it ends in the number of parts
                found.append(StoredDigest(algorithm, decode(algorithm, value)))
    return found


def _is_own_md5(owner: Version | Part) -> bool:
    """Whether a wrong ETag would be a fault of this store. Nothing records where an ETag was computed, and one of
    another store may only look like an MD5. A migrated version is dated before its content, or has MinIO's id. Its
    copies keep the ETag with a new date, so small contents, whose ETag was always computed correctly, are left out
    too."""
    is_replica = isinstance(owner, Version) and owner.attributes.replication.replica
    is_migrated = owner.modified_ms < created_ms_of(owner.ref_id) - _WRITE_BEGINS_MS_MAX
    is_migrated |= isinstance(owner, Version) and owner.seq in UUID_SEQS
    is_large = has_several_chunks(owner.size, is_encrypted=False)
    return is_large and not (is_replica or is_migrated) and bool(_MD5_ETAG.fullmatch(owner.etag))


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
