"""Encrypted contents as sealed frames, and data keys wrapped for storage.

A content of P bytes is stored as max(1, ceil(P / FRAME_BYTES)) frames. A frame is the AES-256-GCM ciphertext of its
plaintext and a 16-byte tag. Only the last frame is shorter; that of an empty content is a tag alone.

The key of a content is HKDF-SHA256 of the data key over (bucket id, ref id). Ref ids are never reused, so no two
contents share a key and a frame's index can be its nonce. The associated data marks the last frame. A frame therefore
opens only at its own position of its own content, and a truncated or extended content fails at its end. A
restored or cloned version shares the frames of its source, and records the ids that they were sealed under.

NIST SP 800-38D, RFC 5869; docs/internals/encryption.md
"""

import hmac
from typing import Final, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from app.core.errors import Corrupt
from app.core.limits import KIB
from app.core.model import BucketId, RefId, SealOrigin

FRAME_BYTES: Final = 64 * KIB
"""Plaintext of a frame, and the least that a ranged read decrypts. Part of the stored format: never change it."""
TAG_BYTES: Final = 16
STORED_FRAME_BYTES: Final = FRAME_BYTES + TAG_BYTES
KEY_BYTES: Final = 32

_CONTENT: Final = b"zapfs content 1"
_ETAG: Final = b"zapfs etag 1"
_MORE, _LAST = b"\x00", b"\x01"


def frame_count(size: int) -> int:
    """The number of frames of a content with `size` bytes of plaintext."""
    return max(1, -(-size // FRAME_BYTES))


def stored_size(size: int) -> int:
    """The stored size of `size` bytes of plaintext."""
    return size + TAG_BYTES * frame_count(size)


class FrameSpan(NamedTuple):
    """The frames that hold a range of plaintext. `first`: index of the first; `start`..`end`: their range in the
    stored bytes; `lead`: bytes of the first frame's plaintext before the range."""

    first: int
    start: int
    end: int
    lead: int


def frame_span(size: int, start: int, end: int) -> FrameSpan:
    """The frames of the plaintext range [start, end) of a content of `size` bytes; 0 <= start < end <= size."""
    first, last = start // FRAME_BYTES, (end - 1) // FRAME_BYTES
    stored_end = min((last + 1) * STORED_FRAME_BYTES, stored_size(size))
    return FrameSpan(first, first * STORED_FRAME_BYTES, stored_end, start - first * FRAME_BYTES)


class FrameCipher:
    """Seals and opens the frames of one content of `size` bytes. The caller must not seal a frame twice."""

    __slots__ = ("_cipher", "_last")

    def __init__(self, key: bytes, size: int) -> None:
        self._cipher = AESGCM(key)
        self._last = frame_count(size) - 1

    def seal(self, first: int, plain: memoryview, sealed: memoryview) -> int:
        """Seal whole frames of `plain` into `sealed`, from index `first` on. The content's last frame may be short.

        Returns the bytes written to `sealed`. Takes about 10 us a frame and blocks the process's other greenlets.
        """
        encrypt, last = self._cipher.encrypt_into, self._last
        filled = 0
        for index, start in enumerate(range(0, len(plain) or 1, FRAME_BYTES), first):
            frame = plain[start : start + FRAME_BYTES]
            end = filled + len(frame) + TAG_BYTES
            encrypt(index.to_bytes(12, "big"), frame, _LAST if index == last else _MORE, sealed[filled:end])
            filled = end
        return filled

    def open(self, first: int, sealed: memoryview, plain: memoryview) -> int:
        """Open whole frames from index `first` on into `plain`; returns the bytes written to it.

        Raises Corrupt when a frame was altered or belongs to another position or content. `plain` must not be used
        then.
        """
        decrypt, last = self._cipher.decrypt_into, self._last
        filled = 0
        try:
            for index, start in enumerate(range(0, len(sealed), STORED_FRAME_BYTES), first):
                frame = sealed[start : start + STORED_FRAME_BYTES]
                end = filled + len(frame) - TAG_BYTES
                decrypt(index.to_bytes(12, "big"), frame, _LAST if index == last else _MORE, plain[filled:end])
                filled = end
        except (InvalidTag, ValueError):
            raise Corrupt(f"frame {index} of the encrypted content cannot be decrypted") from None
        return filled


class DataKey:
    """The unwrapped key of one version or upload. The keys of its contents are derived from it; no repr shows it."""

    __slots__ = ("_bucket_id", "_key", "_ref_mask")

    def __init__(self, key: bytes, bucket_id: BucketId, origin: SealOrigin | None = None) -> None:
        self._key = key
        self._bucket_id = bucket_id if origin is None else origin.bucket_id
        self._ref_mask = None if origin is None else origin.ref_mask

    def frame_cipher(self, ref_id: RefId, size: int) -> FrameCipher:
        """The cipher of the content `ref_id` with `size` bytes of plaintext."""
        sealed_id = ref_id if self._ref_mask is None else xor_ids(ref_id, self._ref_mask)
        return FrameCipher(derive_key(self._key, _CONTENT + self._bucket_id + sealed_id), size)

    def etag(self, md5: bytes) -> str:
        """32 hex digits that reveal nothing about the plaintext, not even that two contents are equal."""
        return hmac.digest(derive_key(self._key, _ETAG), md5, "sha256")[:16].hex()


def xor_ids(first: bytes, second: bytes) -> bytes:
    """The bitwise XOR of two ids or masks. Raises Corrupt unless they have the same length."""
    if len(first) != len(second):
        raise Corrupt("the origin of an encrypted content has an unknown format")
    return (int.from_bytes(first, "big") ^ int.from_bytes(second, "big")).to_bytes(len(first), "big")


def derive_key(key: bytes, purpose: bytes) -> bytes:
    """A 32-byte key for one purpose. `key` is uniformly random, so no salt is needed (RFC 5869, 3.1)."""
    return HKDF(hashes.SHA256(), KEY_BYTES, None, purpose).derive(key)


# Wrapped data keys: encrypted under a wrapping key and bound to their object.

SEAL_ID_BYTES: Final = 16

_FORM: Final = b"\x01"
_VERSION_BYTES: Final = 4
_HEAD_BYTES: Final = len(_FORM) + _VERSION_BYTES + SEAL_ID_BYTES
_WRAP: Final = b"zapfs wrap 1"
_NONCE: Final = bytes(12)


class KeyBinding(NamedTuple):
    """The object that a data key belongs to. The key unwraps only with exactly this binding."""

    scheme: str
    bucket_id: BucketId
    key: bytes
    context: str = ""


def wrap_data_key(wrapping_key: bytes, version: int, binding: KeyBinding, seal_id: bytes, data_key: bytes) -> bytes:
    """The stored form of `data_key`. `seal_id`: SEAL_ID_BYTES new random bytes. `version`: of `wrapping_key`."""
    head = _FORM + version.to_bytes(_VERSION_BYTES, "big") + seal_id
    return head + _wrapping_cipher(wrapping_key, seal_id).encrypt(_NONCE, data_key, _associated_data(head, binding))


def wrapping_version(wrapped: bytes) -> int:
    """The version number of the wrapping key that unwraps `wrapped`. Raises Corrupt for an unknown format."""
    if len(wrapped) != _HEAD_BYTES + KEY_BYTES + TAG_BYTES or not wrapped.startswith(_FORM):
        raise Corrupt("a wrapped data key has an unknown format")
    return int.from_bytes(wrapped[1 : 1 + _VERSION_BYTES], "big")


def unwrap_data_key(wrapping_key: bytes, binding: KeyBinding, wrapped: bytes) -> bytes:
    """The data key. Raises Corrupt when another key wrapped it, it belongs to another object, or it was altered."""
    wrapping_version(wrapped)
    head, sealed = wrapped[:_HEAD_BYTES], wrapped[_HEAD_BYTES:]
    try:
        return _wrapping_cipher(wrapping_key, head[-SEAL_ID_BYTES:]).decrypt(
            _NONCE, sealed, _associated_data(head, binding)
        )
    except InvalidTag:
        raise Corrupt(
            "a data key cannot be decrypted: it was wrapped with another key or for another object, or it was altered"
        ) from None


def _wrapping_cipher(wrapping_key: bytes, seal_id: bytes) -> AESGCM:
    return AESGCM(derive_key(wrapping_key, _WRAP + seal_id))


def _associated_data(head: bytes, binding: KeyBinding) -> bytes:
    """Every field preceded by its length, so that different bindings never give equal bytes."""
    fields = (head, binding.scheme.encode(), binding.bucket_id, binding.key, binding.context.encode())
    return b"".join(len(field).to_bytes(4, "big") + field for field in fields)
