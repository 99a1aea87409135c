"""The encryption of a backup destination with AES-256-GCM. See docs/internals/backup.md.

Each pack has its own key, derived from the destination's key and the pack's random name. A pack is written once, so
the offset of a block is a unique nonce.
"""

from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from blake3 import blake3
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from app.adapters.kms.local import Sealer
from app.backup.stores.files import BackupFiles
from app.core.errors import Corrupt

ENCRYPTED_FORMAT: Final = 2
_PURPOSE: Final = "backup destination"
_NONCE_BYTES: Final = 12
_TAG_BYTES: Final = 16
_SUM_BYTES: Final = 16


class PackEncoding:
    """How a destination without encryption stores packs and small files. Methods block, and raise Corrupt."""

    block_overhead = 0
    index_overhead = 0

    def encode_pack(self, _path: str, pack: bytearray, _lengths: Sequence[int], index: bytes, /) -> None:
        """Turn `pack` into its stored form, in place. It has blocks of these lengths, each followed by `block_overhead`
        unused bytes."""
        pack += index

    def decode_index(self, _path: str, _start: int, stored: bytes, /) -> bytes:
        """The index, from the bytes that follow the blocks."""
        return stored

    def block_decoder(self, _path: str, /) -> Callable[[int, memoryview], bytes]:
        """A function of a block's offset and its stored bytes."""
        return lambda _, stored: bytes(stored)

    def encode_file(self, _path: str, data: bytes, /) -> bytes:
        """The stored form of a small file."""
        return data

    def decode_file(self, _path: str, stored: bytes, /) -> bytes:
        """The inverse of `encode_file`."""
        return stored


class DestinationKey(PackEncoding):
    """The random key of an encrypted destination. `key_id` is public."""

    block_overhead = _TAG_BYTES
    index_overhead = _TAG_BYTES + 2 * _SUM_BYTES

    def __init__(self, secret: bytes, random: Callable[[int], bytes]) -> None:
        self._random = random
        self._secret = secret
        self.key_id = blake3(b"id", key=secret).hexdigest(16)

    def wrap(self, sealer: Sealer, owner: str) -> dict[str, str]:
        """The key, encrypted under the current master key, by the id of that master key."""
        return {sealer.key_ids[0]: b64encode(sealer.box(_PURPOSE).seal(self._secret, owner.encode())).decode()}

    def encode_pack(self, path: str, pack: bytearray, lengths: Sequence[int], index: bytes, /) -> None:
        """The encrypted blocks and the encrypted index, each followed by a checksum that needs no key."""
        cipher = self._cipher(path)
        start = 0
        with memoryview(pack) as view:
            for length in lengths:
                block = bytes(view[start : start + length])  # the input must not overlap the output
                end = start + length + _TAG_BYTES
                cipher.encrypt_into(start.to_bytes(_NONCE_BYTES), block, None, view[start:end])
                start = end
            checksum = _checksum(path, view)
        tail = checksum + cipher.encrypt(start.to_bytes(_NONCE_BYTES), index, checksum)
        pack += tail + _checksum(path, tail)

    def decode_index(self, path: str, start: int, stored: bytes, /) -> bytes:
        """See PackEncoding."""
        if not _ends_with_checksum(path, memoryview(stored)):
            raise Corrupt(f"the index of {path} is damaged")
        nonce = start.to_bytes(_NONCE_BYTES)
        return _decrypt(self._cipher(path), nonce, stored[_SUM_BYTES:-_SUM_BYTES], stored[:_SUM_BYTES])

    def block_decoder(self, path: str, /) -> Callable[[int, memoryview], bytes]:
        """See PackEncoding."""
        cipher = self._cipher(path)
        return lambda start, stored: _decrypt(cipher, start.to_bytes(_NONCE_BYTES), stored)

    def encode_file(self, path: str, data: bytes, /) -> bytes:
        """A small file can be replaced, so its nonce is random."""
        nonce = self._random(_NONCE_BYTES)
        return nonce + self._cipher(path).encrypt(nonce, data, None)

    def decode_file(self, path: str, stored: bytes, /) -> bytes:
        """See PackEncoding."""
        return _decrypt(self._cipher(path), stored[:_NONCE_BYTES], stored[_NONCE_BYTES:])

    def _cipher(self, path: str) -> AESGCM:
        return AESGCM(blake3(b"file " + path.encode(), key=self._secret).digest())


class KeyRecord(NamedTuple):
    """The content of a destination's marker. `key_id`: "" without encryption. `wrapped`: by master key id."""

    owner: str
    key_id: str
    wrapped: Mapping[str, str]

    def unwrap(self, sealer: Sealer, more: Iterable[str] = ()) -> DestinationKey | None:
        """The key, if a master key decrypts it. That also authenticates the owner. `more`: other wrapped copies."""
        for text in (*self.wrapped.values(), *more):
            with suppress(Corrupt, ValueError, TypeError):  # wrapped by another master key; None reports that none fits
                key = DestinationKey(sealer.box(_PURPOSE).open(b64decode(text), self.owner.encode()), sealer.random)
                if key.key_id == self.key_id:
                    return key
        return None

    def wrapped_by(self, sealer: Sealer, key: DestinationKey) -> "KeyRecord":
        """Add the current master key. The others stay, because older backups are restored with them."""
        current = self.wrapped.get(sealer.key_ids[0], "")
        if self._replace(wrapped={}).unwrap(sealer, [current]):
            return self
        return self._replace(wrapped={**self.wrapped, **key.wrap(sealer, self.owner)})


class RepositoryFiles:
    """BackupFiles together with their encoding. `encoding()` raises StoreError if a needed key is not available."""

    def __init__(self, files: BackupFiles, encoding: Callable[[], PackEncoding]) -> None:
        self.encoding = encoding
        self.name = files.name
        self.read = files.read
        self.write = files.write
        self.remove = files.remove
        self.scan = files.scan
        self.remove_partial_files = files.remove_partial_files


def matches_checksums(path: str, pack: bytes, index_length: int) -> bool:
    """Check an encrypted pack without its key. This detects damage, but not a forgery. Blocks."""
    view, tail = memoryview(pack), len(pack) - index_length - DestinationKey.index_overhead
    return tail >= 0 and _ends_with_checksum(path, view[: tail + _SUM_BYTES]) and _ends_with_checksum(path, view[tail:])


def _checksum(path: str, data: bytes | memoryview) -> bytes:
    return blake3(path.encode()).update(data).digest(_SUM_BYTES)


def _ends_with_checksum(path: str, data: memoryview) -> bool:
    return _checksum(path, data[:-_SUM_BYTES]) == bytes(data[-_SUM_BYTES:])


def _decrypt(cipher: AESGCM, nonce: bytes, data: bytes | memoryview, associated: bytes | None = None) -> bytes:
    try:
        return cipher.decrypt(nonce, data, associated)
    except (InvalidTag, ValueError):
        raise Corrupt("it was changed, or belongs to another destination") from None
