"""Digests of data, and the checksums that clients declare for their requests.

Every hasher releases the GIL for large buffers, so hashing in native threads runs in parallel. CRC32 is ISA-L's, which
is three times as fast as zlib's and awscrt's. CRC32C and CRC64NVME are awscrt's.

https://docs.aws.amazon.com/AmazonS3/latest/userguide/checking-object-integrity-upload.html
"""

import binascii
import hashlib
import re
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from hmac import compare_digest
from typing import Final, Protocol

import blake3
import xxhash

from app.core.errors import S3Error
from app.core.limits import BLOCK_BYTES
from app.core.model import Checksum

DIGEST_BYTES: Final[Mapping[str, int]] = {
    "MD5": 16,
    "SHA1": 20,
    "SHA256": 32,
    "CRC32": 4,
    "CRC32C": 4,
    "CRC64NVME": 8,
    "SHA512": 64,
    "XXHASH64": 8,
    "XXHASH3": 8,
    "XXHASH128": 16,
    "BLAKE3": 32,
}
"""Algorithm -> length of its digest in bytes. The keys are the names that `hasher` accepts."""

CLIENT_ALGORITHMS: Final = (
    "CRC32",
    "CRC32C",
    "CRC64NVME",
    "SHA1",
    "SHA256",
    "SHA512",
    "MD5",
    "XXHASH64",
    "XXHASH3",
    "XXHASH128",
)
"""Algorithms that clients can use in `x-amz-checksum-*`."""

BLOCK_CHECKSUM_BYTES: Final = 8


class Hasher(Protocol):
    """A running digest. It keeps no reference to the buffers."""

    def update(self, data: bytes | memoryview, /) -> object:
        """Add bytes. Calls may come from any thread, one at a time."""
        ...

    def digest(self) -> bytes:
        """The digest of all bytes so far, big endian for CRCs and XXHASH. `update` may follow."""
        ...


@cache
def _crc(name: str) -> Callable[..., int]:
    """A function that computes or combines CRCs, by its name in awscrt. That is loaded when it is needed first, which
    takes 50 ms: only those who store objects need it."""
    if name == "crc32":
        from isal import isal_zlib

        return isal_zlib.crc32
    from awscrt import checksums

    found: Callable[..., int] = getattr(checksums, name)
    return found


class _Crc:
    """A CRC as a running hasher."""

    __slots__ = ("_bytes", "_step", "_value")

    def __init__(self, algorithm: str) -> None:
        self._step = _crc(algorithm.lower())
        self._bytes = DIGEST_BYTES[algorithm]
        self._value = 0

    def update(self, data: bytes | memoryview, /) -> None:
        self._value = self._step(data, self._value)

    def digest(self) -> bytes:
        return self._value.to_bytes(self._bytes, "big")


_NEW: Final[Mapping[str, Callable[[], Hasher]]] = {
    "MD5": lambda: hashlib.md5(usedforsecurity=False),
    "SHA1": lambda: hashlib.sha1(usedforsecurity=False),
    "SHA256": lambda: hashlib.sha256(usedforsecurity=False),
    "CRC32": lambda: _Crc("CRC32"),
    "CRC32C": lambda: _Crc("CRC32C"),
    "CRC64NVME": lambda: _Crc("CRC64NVME"),
    "SHA512": lambda: hashlib.sha512(usedforsecurity=False),
    "XXHASH64": xxhash.xxh64,
    "XXHASH3": xxhash.xxh3_64,
    "XXHASH128": xxhash.xxh3_128,
    "BLAKE3": blake3.blake3,
}

COMBINABLE: Final = frozenset({"CRC32", "CRC32C", "CRC64NVME"})
"""CRCs: the digests of two parts give the digest of both together."""


def hasher(algorithm: str) -> Hasher:
    """A new hasher. Raises KeyError for a name that is not in DIGEST_BYTES."""
    return _NEW[algorithm]()


def digest(algorithm: str, data: bytes | memoryview) -> bytes:
    """The digest of one buffer. Raises KeyError for an unknown algorithm."""
    if algorithm in COMBINABLE:
        return _crc(algorithm.lower())(data, 0).to_bytes(DIGEST_BYTES[algorithm], "big")
    running = _NEW[algorithm]()
    running.update(data)
    return running.digest()


def encode(value: bytes) -> str:
    """A digest in S3's form: standard base64 with padding."""
    return b64encode(value).decode("ascii")


def decode(algorithm: str, text: str) -> bytes:
    """The digest in a client's base64 text. Raises ValueError unless it is strict base64 of the right length."""
    try:
        value = b64decode(text, validate=True)
    except binascii.Error as error:
        raise ValueError(f"not base64: {error}") from error
    # The decoder accepts stray trailing bits, but only the canonical text is a valid checksum.
    if len(value) != DIGEST_BYTES[algorithm] or encode(value) != text:
        raise ValueError(f"not a {algorithm} digest in base64")
    return value


def combine(algorithm: str, parts: Iterable[tuple[bytes, int]]) -> bytes:
    """The FULL_OBJECT digest of consecutive parts from each part's (digest, length in bytes).

    Takes under a microsecond a part, whatever its length. Raises KeyError unless the algorithm is in COMBINABLE.
    Without parts, the digest of no bytes.
    """
    if algorithm not in COMBINABLE:
        raise KeyError(algorithm)
    join = _crc(f"combine_{algorithm.lower()}")
    value = 0
    for part, length in parts:
        value = join(value, int.from_bytes(part, "big"), length)
    return value.to_bytes(DIGEST_BYTES[algorithm], "big")


def composite(algorithm: str, digests: Sequence[bytes]) -> str:
    """The COMPOSITE checksum of parts: base64 of the digest of their digests, then `-N`.

    https://docs.aws.amazon.com/AmazonS3/latest/userguide/checking-object-integrity-upload.html
    """
    return f"{encode(digest(algorithm, b''.join(digests)))}-{len(digests)}"


def multipart_etag(md5s: Sequence[bytes]) -> str:
    """The unquoted ETag of an object completed from parts with these MD5 digests."""
    return f"{digest('MD5', b''.join(md5s)).hex()}-{len(md5s)}"


def block_checksums(data: bytes | memoryview, block_bytes: int = BLOCK_BYTES) -> bytes:
    """XXH3-64 of each block of `data`, big endian, 8 bytes a block. The last block may be short.

    Detects damage to stored bytes, not forgery.
    """
    view = memoryview(data)
    return b"".join(
        xxhash.xxh3_64_digest(view[start : start + block_bytes]) for start in range(0, len(view), block_bytes)
    )


# Checksums that a request declares, verified after its body was hashed.

DEFAULT_ALGORITHM: Final = "CRC64NVME"
"""The algorithm of an object's checksum when the client chose none."""

_PREFIX: Final = "x-amz-checksum-"
_NOT_VALUES: Final = frozenset({"x-amz-checksum-algorithm", "x-amz-checksum-type", "x-amz-checksum-mode"})
_SHA256_HEX: Final = re.compile(r"[0-9a-fA-F]{64}")
_KINDS: Final[Mapping[str, tuple[str, ...]]] = {
    "CRC32": ("COMPOSITE", "FULL_OBJECT"),
    "CRC32C": ("COMPOSITE", "FULL_OBJECT"),
    "CRC64NVME": ("FULL_OBJECT",),
    "SHA1": ("COMPOSITE",),
    "SHA256": ("COMPOSITE",),
    "SHA512": ("COMPOSITE",),
    "MD5": ("COMPOSITE",),
    "XXHASH64": ("COMPOSITE",),
    "XXHASH3": ("COMPOSITE",),
    "XXHASH128": ("COMPOSITE",),
}
"""Algorithm -> the checksum types it allows for multipart objects, the default first."""


@dataclass(frozen=True, slots=True)
class DeclaredChecksums:
    """The checksums that a request declares for its body; None and "" where it declares none.

    `content_md5`, `payload_sha256`: raw digests. `algorithm`: one of CLIENT_ALGORITHMS, with its digest in `value`
    or, when `in_trailer`, in the trailer.
    """

    content_md5: bytes | None = None
    payload_sha256: bytes | None = None
    algorithm: str = ""
    value: bytes | None = None
    in_trailer: bool = False


NOTHING_DECLARED: Final = DeclaredChecksums()


def parse_checksum_headers(headers: Mapping[str, str]) -> DeclaredChecksums:
    """The declared checksums (headers by lower-case name). Raises InvalidDigest, InvalidRequest."""
    md5 = headers.get("content-md5")
    content_sha256 = headers.get("x-amz-content-sha256", "")
    sha256 = bytes.fromhex(content_sha256) if _SHA256_HEX.fullmatch(content_sha256) else None
    content_md5 = None if md5 is None else _content_md5(md5)
    algorithm, value, in_trailer = _parse_declared(headers)
    return DeclaredChecksums(content_md5, sha256, algorithm, value, in_trailer)


def needed_algorithms(declared: DeclaredChecksums) -> frozenset[str]:
    """The hashers to run over the body before `verify_digests`."""
    names = set()
    if declared.content_md5 is not None:
        names.add("MD5")
    if declared.payload_sha256 is not None:
        names.add("SHA256")
    if declared.algorithm:
        names.add(declared.algorithm)
    return frozenset(names)


def needed_algorithms_of_object(declared: DeclaredChecksums) -> frozenset[str]:
    """The hashers to run over an object's body: also for its ETag and its stored checksum."""
    return needed_algorithms(declared) | {"MD5", declared.algorithm or DEFAULT_ALGORITHM}


def verify_digests(
    declared: DeclaredChecksums, digests: Mapping[str, bytes], trailers: Mapping[str, str]
) -> Checksum | None:
    """Compare the declared checksums with the computed digests. Returns the checksum to store, None when none was
    declared.

    `digests`: at least those of `needed_algorithms`. `trailers`: by lower-case name. Raises
    XAmzContentSHA256Mismatch, BadDigest, InvalidRequest, MalformedTrailerError; the body must not become visible
    then.
    """
    if declared.payload_sha256 is not None and not compare_digest(digests["SHA256"], declared.payload_sha256):
        fields = {
            "ClientComputedContentSHA256": declared.payload_sha256.hex(),
            "S3ComputedContentSHA256": digests["SHA256"].hex(),
        }
        raise S3Error("XAmzContentSHA256Mismatch", fields=fields)
    if declared.content_md5 is not None and not compare_digest(digests["MD5"], declared.content_md5):
        raise S3Error(
            "BadDigest",
            "The Content-MD5 you specified did not match what we received.",
            fields={
                "ExpectedDigest": encode(declared.content_md5),
                "CalculatedDigest": encode(digests["MD5"]),
            },
        )
    if not declared.algorithm:
        return None
    expected = _from_trailer(declared.algorithm, trailers) if declared.in_trailer else declared.value
    computed = digests[declared.algorithm]
    if expected is None or not compare_digest(computed, expected):
        message = f"The {declared.algorithm} you specified did not match the calculated checksum."
        raise S3Error("BadDigest", message)
    return Checksum(declared.algorithm, encode(computed))


def verify_object_digests(
    declared: DeclaredChecksums, digests: Mapping[str, bytes], trailers: Mapping[str, str]
) -> Checksum:
    """As `verify_digests`, for an object's body. Without a declared checksum, that of DEFAULT_ALGORITHM."""
    return verify_digests(declared, digests, trailers) or Checksum.of(DEFAULT_ALGORITHM, digests[DEFAULT_ALGORITHM])


def verify_body(declared: DeclaredChecksums, body: bytes, trailers: Mapping[str, str]) -> Checksum | None:
    """As `verify_digests`, for a body in memory, such as a document."""
    return verify_digests(declared, {name: digest(name, body) for name in needed_algorithms(declared)}, trailers)


def parse_multipart_checksum(headers: Mapping[str, str]) -> tuple[str, str]:
    """The (algorithm, type) that CreateMultipartUpload requests, or ("", ""). Raises InvalidRequest."""
    requested = headers.get("x-amz-checksum-algorithm")
    kind = headers.get("x-amz-checksum-type", "").upper()
    if requested is None:
        if kind:
            text = "The x-amz-checksum-type header can only be used with the x-amz-checksum-algorithm header."
            raise S3Error("InvalidRequest", text)
        return "", ""
    algorithm = _check_algorithm(requested)
    return algorithm, _check_kind(algorithm, kind or _KINDS[algorithm][0])


def parse_copy_algorithm(headers: Mapping[str, str]) -> str:
    """The checksum algorithm that a copy requests, or "". Raises InvalidRequest."""
    requested = headers.get("x-amz-checksum-algorithm")
    return "" if requested is None else _check_algorithm(requested)


def parse_completion_checksum(headers: Mapping[str, str]) -> Checksum | None:
    """The checksum that CompleteMultipartUpload declares. In this request `x-amz-checksum-*` is the checksum of the
    object, not of the request's body.

    A COMPOSITE value may end in `-N`; it is returned as sent. Raises InvalidRequest.
    """
    header = _find_checksum_header(headers)
    if header is None:
        return None
    name, text = header
    algorithm = _check_algorithm(name.removeprefix(_PREFIX))
    count = text.rpartition("-")[2] if "-" in text else ""
    default = "COMPOSITE" if count else _KINDS[algorithm][-1]
    kind = _check_kind(algorithm, headers.get("x-amz-checksum-type", "").upper() or default)
    if count and (kind != "COMPOSITE" or not count.isascii() or not count.isdigit()):
        raise _invalid_value(name)
    _decode_value(name, algorithm, text.rpartition("-")[0] if count else text)
    return Checksum(algorithm, text, kind)


def _content_md5(text: str) -> bytes:
    try:
        return decode("MD5", text.strip())
    except ValueError as error:
        raise S3Error(
            "InvalidDigest",
            "The Content-MD5 you specified was invalid.",
            fields={"Content-MD5": text},
            reason=str(error),
        ) from error


def _parse_declared(headers: Mapping[str, str]) -> tuple[str, bytes | None, bool]:
    """(algorithm, digest, in_trailer) of the one checksum that the request declares."""
    header = _find_checksum_header(headers)
    trailer = _find_checksum_trailer(headers["x-amz-trailer"]) if "x-amz-trailer" in headers else ""
    if header is not None and trailer:
        raise S3Error("InvalidRequest", _TOO_MANY)
    name = header[0] if header is not None else trailer
    requested = headers.get("x-amz-sdk-checksum-algorithm")
    if not name:
        if requested is not None:
            _check_algorithm(requested)
            text = (
                "x-amz-sdk-checksum-algorithm specified, but no corresponding x-amz-checksum-* or x-amz-trailer "
                "headers were found."
            )
            raise S3Error("InvalidRequest", text)
        return "", None, False
    algorithm = _check_algorithm(name.removeprefix(_PREFIX))
    if requested is not None and requested.strip().upper() != algorithm:
        raise S3Error("InvalidRequest", "Value for x-amz-sdk-checksum-algorithm header is invalid.")
    if header is None:
        return algorithm, None, True
    return algorithm, _decode_value(name, algorithm, header[1]), False


_TOO_MANY: Final = "Expecting a single x-amz-checksum- header. Multiple checksum Types are not allowed."


def _find_checksum_header(headers: Mapping[str, str]) -> tuple[str, str] | None:
    """The one header with a checksum, or None. Raises InvalidRequest for several."""
    found = [name for name in headers if name.startswith(_PREFIX) and name not in _NOT_VALUES]
    if len(found) > 1:
        raise S3Error("InvalidRequest", _TOO_MANY)
    return (found[0], headers[found[0]].strip()) if found else None


def _find_checksum_trailer(trailer: str) -> str:
    """The checksum trailer announced in `x-amz-trailer`, or "". Raises InvalidRequest for any other trailer."""
    names = [name for name in (part.strip().lower() for part in trailer.split(",")) if name]
    if len(names) > 1 and all(name.startswith(_PREFIX) for name in names):
        raise S3Error("InvalidRequest", _TOO_MANY)
    if len(names) > 1 or (names and (not names[0].startswith(_PREFIX) or names[0] in _NOT_VALUES)):
        raise S3Error("InvalidRequest", "The value specified in the x-amz-trailer header is not supported")
    return names[0] if names else ""


def _check_algorithm(name: str) -> str:
    algorithm = name.strip().upper()
    if algorithm not in CLIENT_ALGORITHMS:
        text = (
            "Checksum algorithm provided is unsupported. Please try again with any of the valid types: "
            f"[{', '.join(CLIENT_ALGORITHMS)}]"
        )
        raise S3Error("InvalidRequest", text)
    return algorithm


def _check_kind(algorithm: str, kind: str) -> str:
    if kind not in ("COMPOSITE", "FULL_OBJECT"):
        raise S3Error("InvalidRequest", "Value for x-amz-checksum-type header is invalid.")
    if kind not in _KINDS[algorithm]:
        text = f"The {kind} checksum type cannot be used with the {algorithm.lower()} checksum algorithm."
        raise S3Error("InvalidRequest", text)
    return kind


def _invalid_value(name: str) -> S3Error:
    return S3Error("InvalidRequest", f"Value for {name} header is invalid.")


def _decode_value(name: str, algorithm: str, text: str) -> bytes:
    try:
        return decode(algorithm, text)
    except ValueError as error:
        raise _invalid_value(name) from error


def _from_trailer(algorithm: str, trailers: Mapping[str, str]) -> bytes:
    """The digest in the trailer. Raises MalformedTrailerError when it was announced but not sent."""
    name = _PREFIX + algorithm.lower()
    text = trailers.get(name)
    if text is None:
        raise S3Error("MalformedTrailerError", reason=f"{name} was announced but not sent")
    return _decode_value(name, algorithm, text.strip())
