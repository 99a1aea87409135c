"""The HTTP protocol between file hosts and their clients: headers, body formats, errors, proofs of membership.

docs/internals/cluster.md describes the routes. Change PROTOCOL with anything that an older node would misread.
"""

import hmac
import re
from collections.abc import Iterable, Mapping
from hashlib import sha256
from typing import Final, NamedTuple

import blake3
import xxhash

from app.core.errors import Conflict, Corrupt, Full, Missing, StoreError, Unavailable
from app.core.limits import BLOCK_BYTES, INTERNAL_SKEW_MS
from app.core.model import BlobId, ChunkId, RefId

PATH_PREFIX: Final = "/blob/v1"
SIZE_HEADER: Final = "zapfs-size"
"""Size of the whole fragment in bytes."""
BLOCKS_HEADER: Final = "zapfs-blocks"
"""Stored checksums of the returned blocks, in hex."""
RECORD_HEADER: Final = "zapfs-record"
"""A LentRecord. The response then has no body, and carries a descriptor of the record's segment."""
UNCACHED_HEADER: Final = "zapfs-uncached"
"""With RECORD_HEADER: the range is not in the page cache, and the caller reads it from the disk."""
LEND_NOTHING: Final = 0
LEND_CACHED: Final = 1
LEND_ANY: Final = 2
"""The values of the parameter `lend`: for which ranges the caller accepts RECORD_HEADER."""
DEVICE_MS_HEADER: Final = "zapfs-device-ms"
"""In the response to a write: the milliseconds that it waited for the device."""
ERROR_HEADER: Final = "zapfs-error"
"""Name of the StoreError that the host raised. A refusal without it means Unavailable."""

TLS_HEADER: Final = "zapfs-tls"
"""In the response to /health: the host's node_tls. Absent if the host does not accept TLS."""

TLS_OFF: Final = "off"
TLS_PREFER: Final = "prefer"
TLS_REQUIRE: Final = "require"
"""The values of the setting node_tls; see docs/reference/tls.md."""

ID_BYTES: Final = 16
NAME_BYTES: Final = 64
HEX_ID: Final = re.compile(r"[0-9a-f]{32}")

ERRORS: Final[Mapping[str, type[StoreError]]] = {
    kind.__name__: kind for kind in (Missing, Conflict, Full, Corrupt, Unavailable)
}
ERROR_STATUS: Final[Mapping[str, int]] = {
    "Missing": 404,
    "Conflict": 409,
    "Full": 507,
    "Corrupt": 500,
    "Unavailable": 503,
}


class LentRecord(NamedTuple):
    """The place of a fragment, for a gateway on the same machine. `key`: that of the segment's checksums."""

    fragment_id: BlobId
    segment_id: int
    key: bytes
    offset: int

    def encode(self) -> str:
        return f"{self.fragment_id.hex()} {self.segment_id} {self.key.hex()} {self.offset}"

    @classmethod
    def decode(cls, text: str) -> "LentRecord":
        """Raises ValueError."""
        fragment_id, segment_id, key, offset = text.split()
        return cls(bytes.fromhex(fragment_id), int(segment_id), bytes.fromhex(key), int(offset))


def error_name(error: StoreError) -> str:
    """The value of ERROR_HEADER for an error; a subclass has the name of its ancestor in ERRORS."""
    return next(name for name, kind in ERRORS.items() if isinstance(error, kind))


def transfer_checksum(*pieces: bytes | memoryview) -> str:
    """XXH3-128 of a body, in hex. Detects damage in transit, not forgery."""
    if len(pieces) == 1:
        return xxhash.xxh3_128_hexdigest(pieces[0])
    checksum = xxhash.xxh3_128()
    for piece in pieces:
        checksum.update(piece)
    return checksum.hexdigest()


def covering_blocks(offset: int, length: int, size: int) -> tuple[int, int]:
    """[start, stop) of the whole blocks that hold the range, in a fragment of `size` bytes."""
    return offset // BLOCK_BYTES * BLOCK_BYTES, min(-(-(offset + length) // BLOCK_BYTES) * BLOCK_BYTES, size)


def pack_names(names: Iterable[tuple[BlobId, ChunkId, RefId]]) -> bytes:
    """Blob names, NAME_BYTES each: blob id, chunk id, reference id of the writer."""
    return b"".join(piece for name in names for piece in name)


def unpack_names(data: bytes) -> list[tuple[BlobId, ChunkId, RefId]]:
    """The inverse of `pack_names`. Raises ValueError."""
    if len(data) % NAME_BYTES:
        raise ValueError(f"a list of names must be a multiple of {NAME_BYTES} bytes, not {len(data)}")
    starts = range(0, len(data), NAME_BYTES)
    return [(data[at : at + 16], data[at + 16 : at + 48], data[at + 48 : at + 64]) for at in starts]


def unpack_ids(data: bytes) -> list[BlobId]:
    """The ids in a sequence of ID_BYTES each. Raises ValueError."""
    if len(data) % ID_BYTES:
        raise ValueError(f"a list of ids must be a multiple of {ID_BYTES} bytes, not {len(data)}")
    return [data[at : at + ID_BYTES] for at in range(0, len(data), ID_BYTES)]


# Proofs of membership. All keys are derived from the one secret that the cluster's nodes share.

PROTOCOL: Final = 1
"""Version of the internal HTTP protocol. A request with another version is refused before anything else is read."""

PROTOCOL_HEADER: Final = "zapfs-protocol"
PROOF_HEADER: Final = "zapfs-proof"
CHECKSUM_HEADER: Final = "zapfs-checksum"
INCARNATION_HEADER: Final = "zapfs-incarnation"
"""The restore from which the sender's control state descends, or FIRST_INCARNATION. Absent before release 0.4.0."""
FIRST_INCARNATION: Final = "first"
KEY_PURPOSE: Final = "internal http"

_SALT: Final = b"zapfs cluster 1"
_PROOF: Final = re.compile(r"([A-Za-z0-9._-]{1,255}) ([0-9]{1,15}) ([0-9a-f]{64})")


class PeerRefused(Exception):
    """The request does not prove that its sender is a node of this cluster. The text is one line and may be sent."""


def derive_cluster_key(secret: bytes, purpose: str) -> bytes:
    """A 32-byte key for one purpose. It reveals neither the secret nor the keys of other purposes."""
    extracted = hmac.digest(_SALT, secret, sha256)
    return hmac.digest(extracted, purpose.encode() + b"\x01", sha256)


def sign_request(key: bytes, node_id: str, time_ms: int, request: tuple[str, str, str]) -> str:
    """The PROOF_HEADER of a request: (method, raw target, CHECKSUM_HEADER of its body or "").

    `key`: `derive_cluster_key(secret, KEY_PURPOSE)`. `node_id`: the sender, for the log; letters, digits, `.`, `_`,
    `-`.
    """
    return f"{node_id} {time_ms} {_mac(key, node_id, time_ms, request)}"


def verify_request(key: bytes, proof: str, now_ms: int, request: tuple[str, str, str], secondary: bytes = b"") -> str:
    """The node id of the sender. `secondary`: a second key that is accepted, if any. Raises PeerRefused."""
    found = _PROOF.fullmatch(proof)
    if found is None:
        raise PeerRefused("the request has no proof of membership")
    node_id, time_ms, mac = found[1], int(found[2]), found[3]
    if not any(hmac.compare_digest(mac, _mac(one, node_id, time_ms, request)) for one in (key, secondary) if one):
        raise PeerRefused(
            "the proof of membership is invalid: the nodes have different cluster secrets, or the request was altered"
        )
    skew_ms = abs(now_ms - time_ms)
    if skew_ms > INTERNAL_SKEW_MS:
        raise PeerRefused(
            f"the clocks of {node_id} and this node differ by {skew_ms // 1000} s; at most {_SKEW_S} s are allowed"
        )
    return node_id


def check_protocol(version: str) -> None:
    """Raises PeerRefused unless PROTOCOL_HEADER has this node's version."""
    if version != str(PROTOCOL):
        shown = version if version.isascii() and version.isdigit() and len(version) <= 9 else "none"
        raise PeerRefused(f"the caller uses internal protocol {shown}, but this node uses {PROTOCOL}")


_SKEW_S: Final = INTERNAL_SKEW_MS // 1000


def _mac(key: bytes, node_id: str, time_ms: int, request: tuple[str, str, str]) -> str:
    # No part can contain a line feed: node ids and times by their format, the others by HTTP's.
    text = "\n".join((str(PROTOCOL), node_id, str(time_ms), *request))
    return blake3.blake3(text.encode("latin-1"), key=key).hexdigest()
