"""Parses MinIO's metadata of objects (xl.meta) and of buckets. Any input gives a result or raises Unreadable."""

from base64 import b64encode
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, NamedTuple, TypeVar

import msgpack
from xxhash import xxh64_intdigest

from app.core.limits import MIB, PART_NUMBER_MAX
from app.core.s3.migration import lock_of

FILE_BYTES_MAX: Final = 256 * MIB  # 10,000 versions with inline data
HASH_BYTES: Final = 32
_VERSIONS_MAX: Final = 200_000  # of one key
_RECORD_BYTES_MAX: Final = 4 * MIB  # one version with 10,000 parts and their checksums, or a bucket's settings
_CONTAINERS_MAX: Final = 64  # in one record
_BLOCK_BYTES_MAX: Final = 16 * MIB
_MAGIC: Final = b"XL2 \x01\x00\x03\x00"
_INTERNAL: Final = b"x-minio-internal-"
_UNSUPPORTED: Final = {
    b"server-side-encryption": "it is encrypted",
    b"compression": "it is compressed",
    b"transition": "its data is in a remote tier",
    b"purgestatus": "its deletion is waiting for replication",
}
_CHECKSUMS: Final = {2: ("sha256", 32), 4: ("sha1", 20), 8: ("crc32", 4), 16: ("crc32c", 4), 256: ("crc64nvme", 8)}
_OF_PARTS: Final = 64
_OF_FULL_OBJECT: Final = 512
_T = TypeVar("_T")


class Unreadable(Exception):
    """Something on the volume is damaged or not supported. The text says why."""


class StoredVersion(NamedTuple):
    """A version or delete marker. `version`: a UUID or "null". `headers`: by lower-case name, as Latin-1. `parts`:
    number and size. `inline`: the blocks, unless they are files in the subdirectory `folder`."""

    version: str
    modified_ms: int
    headers: Mapping[str, str]
    marker: bool = False
    size: int = 0
    parts: tuple[tuple[int, int], ...] = ()
    block_bytes: int = MIB
    folder: str = ""
    inline: bytes | None = None

    def stored_bytes(self, size: int) -> int:
        """The size of a part with the hashes of its blocks."""
        return size + -(-size // self.block_bytes) * HASH_BYTES


@contextmanager
def parsing() -> Iterator[None]:
    """Turns the errors that a document of the wrong shape causes into Unreadable. They may quote secrets."""
    try:
        yield
    except (
        ValueError,
        TypeError,
        LookupError,
        AttributeError,
        OverflowError,
        RecursionError,
        msgpack.UnpackException,
    ) as error:
        raise Unreadable(f"its metadata is malformed ({type(error).__name__})") from None


def parse_object(content: bytes) -> dict[str, StoredVersion]:
    """The versions in an xl.meta by their IDs, newest first."""
    if len(content) > FILE_BYTES_MAX:
        raise Unreadable(f"its metadata exceeds {FILE_BYTES_MAX} bytes")
    if not content.startswith(_MAGIC):
        raise Unreadable("its metadata is damaged, or is not in format 1.3")
    with parsing():
        outer = _scalars(content[len(_MAGIC) :])
        records = _typed(outer.unpack(), bytes)
        if xxh64_intdigest(records) & 0xFFFFFFFF != outer.unpack():
            raise Unreadable("its metadata does not match its checksum")
        inline = {}
        if len(_MAGIC) + outer.tell() < len(content):
            _number(outer.unpack(), 1, 1)
            inline = {outer.unpack(): outer.unpack() for _ in range(_number(outer.read_map_header(), 0, _VERSIONS_MAX))}
        inner, versions = _scalars(records), {}
        if inner.unpack() not in (1, 2, 3) or inner.unpack() not in (1, 2, 3):
            raise Unreadable("its metadata is of an unknown release of MinIO")
        for _ in range(_number(inner.unpack(), 0, _VERSIONS_MAX)):
            inner.unpack()  # a summary of the record
            if found := _version(_record(inner.unpack()), inline):
                if found.version in versions:
                    raise Unreadable(f"it has the version {found.version} twice")
                versions[found.version] = found
        return versions


def parse_bucket(content: bytes) -> dict[str, bytes]:
    """The documents in a .metadata.bin that are set, by MinIO's field names."""
    if not content.startswith(b"\x01\x00\x01\x00"):
        raise Unreadable("its settings are in an unknown format")
    with parsing():
        fields = _record(content[4:])
        found = {name.decode(): value for name, value in fields.items() if name.endswith((b"XML", b"JSON")) and value}
        if fields[b"LockEnabled"] and "ObjectLockConfigXML" not in found:
            raise Unreadable("its Object Lock is stored in an old format")
        return {name: _typed(value, bytes) for name, value in found.items()}


def _scalars(content: bytes) -> Any:
    unpacker = msgpack.Unpacker(raw=True, max_buffer_size=len(content) + 1, max_array_len=0, max_map_len=0)
    unpacker.feed(content)
    return unpacker


def _record(content: bytes) -> Any:
    containers = 0

    def count(value: _T) -> _T:
        nonlocal containers
        containers = _number(containers + 1, 0, _CONTAINERS_MAX)
        return value

    _number(len(content), 1, _RECORD_BYTES_MAX)
    most = min(len(content), PART_NUMBER_MAX)
    return msgpack.unpackb(content, raw=True, max_array_len=most, max_map_len=most, list_hook=count, object_hook=count)


def _typed(value: object, kind: type[_T]) -> _T:
    if not isinstance(value, kind):
        raise TypeError
    return value


def _number(value: object, least: int = 0, most: int = 2**63 - 1) -> int:
    if not (isinstance(value, int) and least <= value <= most):
        raise ValueError
    return value


def _uuid(value: object) -> str:
    text = _typed(value, bytes).hex()
    _number(len(text), 32, 32)
    return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"


def _version(record: Any, inline: Mapping[bytes, bytes]) -> StoredVersion | None:
    """None for a record that only reminds MinIO to delete data in a tier."""
    if record[b"Type"] not in (1, 2):
        raise Unreadable("it has a version in an old or unknown format")
    is_marker = record[b"Type"] == 2
    fields = record[b"DelObj" if is_marker else b"V2Obj"]
    system = {name.lower().removeprefix(_INTERNAL): value for name, value in (fields.get(b"MetaSys") or {}).items()}
    if is_marker and b"free-version" in system:
        return None
    for name, value in system.items():
        if value and name.startswith(tuple(_UNSUPPORTED)):
            raise Unreadable(next(reason for prefix, reason in _UNSUPPORTED.items() if name.startswith(prefix)))
    version = "null" if fields[b"ID"] == bytes(16) else _uuid(fields[b"ID"])
    modified_ms = _number(fields[b"MTime"]) // 1_000_000
    if is_marker:
        return StoredVersion(version, modified_ms, {}, marker=True)
    if (fields[b"EcM"], fields[b"EcN"], fields[b"CSumAlgo"]) != (1, 0, 1):
        raise Unreadable("it is spread over several drives, or has an unknown kind of block hash")
    pairs = zip(fields[b"PartNums"], fields[b"PartSizes"], strict=True)
    parts = tuple((_number(number, 1, PART_NUMBER_MAX), _number(size)) for number, size in pairs)
    user = fields[b"MetaUsr"].items()
    headers = {name.lower().decode("latin-1"): value.decode("latin-1") for name, value in user}
    lock_of(headers)
    found = StoredVersion(
        version,
        modified_ms,
        headers | _checksum(_typed(system.get(b"crc") or b"", bytes)),
        size=_number(fields[b"Size"]),
        parts=parts,
        block_bytes=_number(fields[b"EcBSize"], 1024, _BLOCK_BYTES_MAX),
        folder=_uuid(fields[b"DDir"]),
        inline=_typed(inline.get(version.encode()) or b"", bytes) if system.get(b"inline-data") else None,
    )
    if found.size != sum(size for _, size in parts):
        raise Unreadable("its parts do not add up to its size")
    if found.inline is not None and (len(parts) > 1 or len(found.inline) != found.stored_bytes(found.size)):
        raise Unreadable("its data is incomplete")
    return found


def _checksum(stored: bytes) -> dict[str, str]:
    """Flags, the digest and, for a checksum of parts, their number. MinIO stored none for some trailing checksums."""
    flags, rest = _varint(stored)
    if not rest:
        return {}
    name, size = _CHECKSUMS[flags & sum(_CHECKSUMS)]
    value = b64encode(rest[: _number(size, 0, len(rest))]).decode()
    if flags & _OF_PARTS and not flags & _OF_FULL_OBJECT and name != "crc64nvme":
        value += f"-{_varint(rest[size:])[0]}"
    return {f"x-amz-checksum-{name}": value}


def _varint(data: bytes) -> tuple[int, bytes]:
    size = next((at + 1 for at, byte in enumerate(data[:5]) if byte < 0x80), 0)
    return sum((byte & 0x7F) << 7 * at for at, byte in enumerate(data[:size])), data[size:]
