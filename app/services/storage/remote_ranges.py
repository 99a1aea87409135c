"""Reads ranges of the objects that tiers keep at other S3 servers. See docs/reference/tiers.md."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from typing import Any, Final, NamedTuple

from app.core import checksums, limits
from app.core.encryption import STORED_FRAME_BYTES
from app.core.errors import ArchivedAtRemote, Corrupt, Missing, RemoteUnavailable, Unavailable
from app.core.model import BodyPiece, Checksum, RemoteObject
from app.ports.remotes import RemoteRefusal, Remotes, RemoteStore
from app.runtime.download_budget import Download

SEALED_PIECE_BYTES: Final = limits.SLICE_BYTES // STORED_FRAME_BYTES * STORED_FRAME_BYTES
"""Bytes decrypted at once: 31 whole frames, which block the worker's other requests for 0.4 ms."""
_UNLIMITED: Final = Download(SEALED_PIECE_BYTES)


class RemoteRange(NamedTuple):
    """Bytes [start, start + length) of an object at a remote. `open`: decrypts its pieces in order. `checksums`:
    the size and checksum of each content, if the range consists of whole ones."""

    place: RemoteObject
    start: int
    length: int
    open: Callable[[BodyPiece], memoryview] | None = None
    checksums: Sequence[tuple[int, Checksum | None]] = ()

    def pieces(self, remotes: Remotes | None, download: Download = _UNLIMITED) -> Iterator[BodyPiece]:
        """The bytes, in pieces that `download` allows. Raises RemoteUnavailable when the remote does not send them, and
        Corrupt."""
        try:
            with closing(self._body(remotes)) as body:
                for size, checksum in self.checksums or [(self.length, None)]:
                    pieces = _verified_pieces(body, size, checksum, download)
                    yield from pieces if self.open is None else map(self.open, pieces)
        except RemoteRefusal as refusal:
            if refusal.code == "InvalidObjectState":
                text = self._failure("which has archived it. Restore it (RestoreObject), then read it")
                raise ArchivedAtRemote(text) from refusal
            raise RemoteUnavailable(self._failure(f"which rejected the request: {refusal}")) from refusal
        except (Missing, Unavailable) as error:
            raise RemoteUnavailable(self._failure("which is unreachable. Try again later")) from error

    def read(self, remotes: Remotes) -> bytes:
        """All bytes of a small range. Raises RemoteUnavailable."""
        return b"".join(self.pieces(remotes))  # type: ignore[arg-type] # never a file span

    def _body(self, remotes: Remotes | None) -> Any:
        if remotes is None:
            raise Unavailable("this process has no remotes")
        place, span = self.place, f"bytes={self.start}-{self.start + self.length - 1}"
        response = _at_place(partial(remotes.get(place.remote).open, Range=span, IfMatch=place.etag), place)
        if response.get("ContentLength") != self.length:
            response["Body"].close()
            raise Unavailable(f"{place.remote} returned a different range than requested")
        return response["Body"]

    def _failure(self, why: str) -> str:
        return f"The data of this object is stored at the remote {self.place.remote}, {why.rstrip('.')}."


def call_at(remote: RemoteStore, operation: str, place: RemoteObject, **parameters: Any) -> dict[str, Any]:
    """As `RemoteStore.call`, for the object at `place`."""
    return _at_place(partial(remote.call, operation, **parameters), place)


def _at_place(send: Callable[..., dict[str, Any]], place: RemoteObject) -> dict[str, Any]:
    """Some stores without versioning, such as Cloudflare R2, return a version id and reject requests that name it."""
    if place.version_id:
        try:
            return send(Bucket=place.bucket, Key=place.key, VersionId=place.version_id)
        except RemoteRefusal as refusal:
            if not refusal.is_unsupported:
                raise
    return send(Bucket=place.bucket, Key=place.key)


def has_versioning(remote: RemoteStore, place: RemoteObject) -> bool:
    """Whether the remote accepts the version id that it gave to an object. Raises RemoteRefusal, Unavailable."""
    if place.version_id in ("", "null"):
        return False
    try:
        remote.call("head_object", Bucket=place.bucket, Key=place.key, VersionId=place.version_id)
    except RemoteRefusal as refusal:
        if refusal.is_unsupported:
            return False
        raise
    return True


def _verified_pieces(body: Any, size: int, checksum: Checksum | None, download: Download) -> Iterator[bytes]:
    """The next `size` bytes. Raises Corrupt in place of the last piece if they do not have the checksum."""
    if checksum and (checksum.kind != "FULL_OBJECT" or "-" in checksum.value):
        checksum = None  # of several parts, which a rename has joined
    hasher = checksums.hasher(checksum.algorithm) if checksum else None

    def read(length: int, *, is_last: bool) -> bytes:
        piece = _read_exactly(body, length)
        if checksum and hasher:
            hasher.update(piece)
            if is_last and checksum != Checksum.of(checksum.algorithm, hasher.digest()):
                raise Corrupt("checksum mismatch in the data that the remote returned")
        return piece

    while size:
        allowed = min(download.allowance(), SEALED_PIECE_BYTES)
        length = size if size <= allowed else min(size, max(1, allowed // STORED_FRAME_BYTES) * STORED_FRAME_BYTES)
        size -= length
        yield read(length, is_last=not size)  # no variable keeps it while its plaintext is sent


def _read_exactly(body: Any, size: int) -> bytes:
    found: list[bytes] = []
    while size:
        data = body.read(size)
        if not data:
            raise Unavailable("the remote sent fewer bytes than it declared")
        found.append(data)
        size -= len(data)
    return found[0] if len(found) == 1 else b"".join(found)
