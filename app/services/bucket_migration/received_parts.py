"""Decides whether the parts that a copy has received are the data of the source's object."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from app.core import checksums
from app.core.model import Checksum, Encryption, Part
from app.core.s3.encryption import SSE_S3
from app.core.s3.migration import SourceVersion, checksum_of
from app.core.s3.multipart import COMPOSITE, completed_checksum, completed_etag
from app.services.bucket_migration.source import SourceBucket, SourceChanged, SourceFault, SourceObject, is_md5

READS_DIFFER: Final = "the received data does not match its ETag, and a second read returned other data"
_FULL_OBJECT: Final = "FULL_OBJECT"


class ReceivedParts(NamedTuple):
    """All parts of a copy. `is_exact`: they have the sizes of the source's parts."""

    source: SourceBucket
    version: SourceVersion
    found: SourceObject
    parts: Sequence[Part]
    is_exact: bool


def verify_parts(received: ReceivedParts, sealed: Encryption | None) -> tuple[Checksum | None, bool]:
    """Compare the parts with the source's ETag and checksum, as far as these allow. Returns the checksum to store, and
    whether a second read has taken the place of the ETag. `sealed`: the copy's encryption. Raises SourceFault."""
    source, version, found, parts, is_exact = received
    is_match = completed_etag(parts) == version.etag
    if not is_match and source.verify_blocks(version):
        if not _equal_second_read(received):  # they may be from before a repair of the volume
            raise SourceChanged("it was changed at the source")
        return _checksum(received, must_match=False), False
    has_md5 = found.has_md5_etags and (sealed is None or sealed.scheme == SSE_S3)
    if has_md5 and not is_match and found.is_from_minio:
        checksum = _checksum(received, must_match=is_exact)
        if not _equal_second_read(received):
            raise SourceFault(READS_DIFFER)
        return checksum, True
    has_md5 &= is_exact and is_md5(version.etag.partition("-")[0])
    if has_md5 and not is_match:
        raise SourceFault(f"the received data does not match its ETag {version.etag}")
    return _checksum(received, must_match=is_exact and not has_md5), False


def _equal_second_read(received: ReceivedParts) -> bool:
    start = 0
    for part in received.parts:
        if received.source.md5_of(received.version, start, part.size) != part.etag:
            return False
        start += part.size
    return True


def _checksum(received: ReceivedParts, *, must_match: bool) -> Checksum | None:
    """The checksum to store. `must_match`: raise SourceFault if the source's is comparable, and differs."""
    theirs, parts = checksum_of(received.found.headers), received.parts
    if theirs is None:
        return completed_checksum("", "", parts)
    kinds = (COMPOSITE, _FULL_OBJECT) if theirs.algorithm in checksums.COMBINABLE else (COMPOSITE,)
    computed = {kind: completed_checksum(theirs.algorithm, kind, parts) for kind in kinds}
    if len(parts) == 1:
        computed.setdefault(_FULL_OBJECT, parts[0].checksum)
    for ours in computed.values():  # Garage does not say which kind it is
        if ours is not None and ours.value.partition("-")[0] == theirs.value.partition("-")[0]:
            return ours
    if must_match and theirs.kind in computed:
        raise SourceFault(f"the data does not match its {theirs.algorithm} checksum {theirs.value}")
    return theirs
