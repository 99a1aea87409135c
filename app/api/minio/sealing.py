"""The encryption of bodies that contain secrets, under a key derived from the caller's secret key.

A message is a salt (32 bytes), an algorithm (1), a nonce (8), and fragments of up to 16 KiB with a tag each. Fragment n
uses the nonce followed by n, counted from 1. Its associated data is a byte that marks the last fragment, and the tag of
an empty fragment 0.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.argon2 import Argon2id
from cryptography.hazmat.primitives.kdf.pbkdf2 import PBKDF2HMAC
from gevent.lock import Semaphore

from app.core.errors import S3Error
from app.core.limits import KIB
from app.runtime.tasks import ThreadPool

ARGON2_AES: Final = 0
ARGON2_CHACHA: Final = 1
PBKDF2_AES: Final = 2
DERIVATIONS_WAITING_MAX: Final = 32  # in one worker, the running one included; a few seconds of work
_ARGON2_KIB: Final = 64 * KIB  # the protocol fixes all costs: a client cannot raise them
_PBKDF2_ITERATIONS: Final = 8_192
_SALT_BYTES: Final = 32
_NONCE_BYTES: Final = 8
_HEADER_BYTES: Final = _SALT_BYTES + 1 + _NONCE_BYTES
_FRAGMENT_BYTES: Final = 16 * KIB
_TAG_BYTES: Final = 16
_UNREADABLE: Final = "The body is not encrypted with the caller's secret key."


class DerivedKey(NamedTuple):
    """The key for one salt and algorithm."""

    salt: bytes
    algorithm: int
    cipher: AESGCM | ChaCha20Poly1305


def derive_key(secret: str, salt: bytes, algorithm: int) -> DerivedKey:
    """Blocks for about a tenth of a second, and uses 64 MiB."""
    if algorithm == PBKDF2_AES:
        key = PBKDF2HMAC(SHA256(), 32, salt, _PBKDF2_ITERATIONS).derive(secret.encode())
    else:
        key = Argon2id(salt=salt, length=32, iterations=1, lanes=4, memory_cost=_ARGON2_KIB).derive(secret.encode())
    return DerivedKey(salt, algorithm, ChaCha20Poly1305(key) if algorithm == ARGON2_CHACHA else AESGCM(key))


class BodySealer:
    """One per worker process. It derives one key at a time, in a native thread. Raises SlowDown when too many wait."""

    def __init__(
        self,
        offload: ThreadPool,
        random: Callable[[int], bytes],
        derive: Callable[[str, bytes, int], DerivedKey] = derive_key,
    ) -> None:
        self._offload = offload
        self._random = random
        self._derive = derive
        self._turn = Semaphore()
        self._waiting = 0

    def new_key(self, secret: str) -> DerivedKey:
        """A key that every client supports."""
        return self._key(secret, self._random(_SALT_BYTES), ARGON2_AES)

    def open(self, secret: str, message: bytes) -> tuple[bytes, DerivedKey]:
        """The content of a message, and its key, with which the response is sealed. Raises InvalidRequest."""
        return _open(secret, message, self._key)

    def seal(self, key: DerivedKey, content: bytes) -> bytes:
        """The message for a content that is not empty."""
        return _seal(key, content, self._random)

    def _key(self, secret: str, salt: bytes, algorithm: int) -> DerivedKey:
        if self._waiting >= DERIVATIONS_WAITING_MAX:
            raise S3Error("SlowDown", reason="too many admin requests wait for a key derivation")
        self._waiting += 1
        try:
            with self._turn:
                return self._offload.call(self._derive, secret, salt, algorithm)
        finally:
            self._waiting -= 1


def seal_message(secret: str, content: bytes, random: Callable[[int], bytes]) -> bytes:
    """For a client; blocks."""
    return _seal(derive_key(secret, random(_SALT_BYTES), ARGON2_AES), content, random)


def open_message(secret: str, message: bytes) -> bytes:
    """For a client; blocks. Raises InvalidRequest."""
    return _open(secret, message, derive_key)[0]


def _open(secret: str, message: bytes, derive: Callable[[str, bytes, int], DerivedKey]) -> tuple[bytes, DerivedKey]:
    if len(message) < _HEADER_BYTES + _TAG_BYTES or message[_SALT_BYTES] > PBKDF2_AES:
        raise S3Error("InvalidRequest", _UNREADABLE)
    key = derive(secret, message[:_SALT_BYTES], message[_SALT_BYTES])
    nonce, fragments = message[_SALT_BYTES + 1 : _HEADER_BYTES], message[_HEADER_BYTES:]
    try:
        return _each_fragment(key, key.cipher.decrypt, nonce, fragments, _FRAGMENT_BYTES + _TAG_BYTES), key
    except InvalidTag:
        raise S3Error("InvalidRequest", _UNREADABLE) from None


def _seal(key: DerivedKey, content: bytes, random: Callable[[int], bytes]) -> bytes:
    nonce = random(_NONCE_BYTES)
    fragments = _each_fragment(key, key.cipher.encrypt, nonce, content, _FRAGMENT_BYTES)
    return key.salt + bytes([key.algorithm]) + nonce + fragments


def _each_fragment(
    key: DerivedKey, convert: Callable[[bytes, bytes, bytes], bytes], nonce: bytes, data: bytes, size: int
) -> bytes:
    tag = key.cipher.encrypt(nonce + bytes(4), b"", None)
    return b"".join(
        convert(
            nonce + number.to_bytes(4, "little"),
            data[start : start + size],
            (b"\x80" if start + size >= len(data) else b"\x00") + tag,
        )
        for number, start in enumerate(range(0, len(data), size), 1)
    )
