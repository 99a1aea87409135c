"""Encryption under the master keys: stored secrets, KMS key material, session tokens, backups.

"Sealed" means encrypted and authenticated with AES-256-GCM. Format 2: 1 byte with the format, 4 bytes with the id of
the master key, 12 bytes of nonce, then the ciphertext with its 16-byte tag. Format 1, of earlier releases, has no key
id.

- The associated data is what a secret belongs to: the access key, or a KMS key and its version. Moved to another one, a
  sealed value cannot be opened.
- Every other purpose has keys of its own, derived from the master keys (HKDF).

Sources: NIST SP 800-38D, RFC 5869. Manual: docs/internals/encryption.md.
"""

import zlib
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from hashlib import sha256
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from app.core.cluster.sessions import Session, decode, encode
from app.core.errors import Corrupt, S3Error
from app.core.limits import SECRETS_OPEN_MAX, SESSION_DOCUMENT_BYTES_MAX, SESSION_TOKEN_CHARS_MAX, SESSIONS_OPEN_MAX

Random = Callable[[int], bytes]
_FIRST_FORM: Final = b"\x01"
_FORM: Final = b"\x02"
_ID_BYTES: Final = 4
_NONCE_BYTES: Final = 12
_TAG_BYTES: Final = 16
_DOMAIN: Final = b"zapfs secret of "
_MATERIAL_DOMAIN: Final = b"zapfs key material, version "
_ID_DOMAIN: Final = b"zapfs master key"


def key_id_of(master_key: bytes) -> str:
    """The public id of a master key, 8 hex digits. It reveals nothing useful about the key."""
    return sha256(_ID_DOMAIN + master_key).digest()[:_ID_BYTES].hex()


def sealing_key_id(sealed: bytes) -> str:
    """The id of the master key that a value is sealed under, "" for format 1."""
    return sealed[1 : 1 + _ID_BYTES].hex() if sealed[:1] == _FORM else ""


class PurposeSealer:
    """Seals and opens values for one purpose. Seals with the first key, opens with any. Caches nothing."""

    __slots__ = ("_ciphers", "_random")

    def __init__(self, keys: Mapping[str, bytes], random: Random) -> None:
        """Use `keys`, indexed by the ids of their master keys. The first one seals."""
        self._random = random
        self._ciphers: tuple[bytes, Mapping[bytes, AESGCM]]
        self.set_keys(keys)

    def set_keys(self, keys: Mapping[str, bytes]) -> None:
        """Replace the keys."""
        ciphers = {bytes.fromhex(name): AESGCM(key) for name, key in keys.items()}
        self._ciphers = next(iter(ciphers)), ciphers  # one assignment: another thread may be sealing

    def seal(self, plain: bytes, bound_to: bytes = b"") -> bytes:
        """Seal a value, which makes it 33 bytes longer. It opens only with the same `bound_to`."""
        first, ciphers = self._ciphers
        nonce = self._random(_NONCE_BYTES)
        return _FORM + first + nonce + ciphers[first].encrypt(nonce, plain, bound_to)

    def open(self, sealed: bytes, bound_to: bytes = b"", what: str = "the encrypted value") -> bytes:
        """Open a sealed value. Raises Corrupt when it was changed, or sealed under another key or for another purpose.

        `what` names the value in errors.
        """
        _, ciphers = self._ciphers
        key_id = sealed[1 : 1 + _ID_BYTES]
        if sealed[:1] == _FIRST_FORM:
            candidates, rest = list(ciphers.values()), sealed[1:]
        elif sealed[:1] == _FORM and key_id in ciphers:
            candidates, rest = [ciphers[key_id]], sealed[1 + _ID_BYTES :]
        elif sealed[:1] == _FORM and len(key_id) == _ID_BYTES:
            raise Corrupt(f"{what} cannot be decrypted: it is encrypted under another master key ({key_id.hex()})")
        else:
            raise Corrupt(f"{what} is not encrypted in a known format")
        if len(rest) < _NONCE_BYTES + _TAG_BYTES:
            raise Corrupt(f"{what} is not encrypted in a known format")
        for cipher in candidates:
            try:
                return cipher.decrypt(rest[:_NONCE_BYTES], rest[_NONCE_BYTES:], bound_to)
            except InvalidTag:
                continue
        raise Corrupt(f"{what} cannot be decrypted: it is encrypted under another master key, or was changed")


class Sealer:
    """Seals and opens secrets and KMS key material. Caches at most SECRETS_OPEN_MAX opened secrets."""

    def __init__(self, master_key: bytes, random: Random, more: Sequence[bytes] = ()) -> None:
        """Set up the master keys.

        `master_key` seals and opens, the keys in `more` only open. `random(n)` returns n random bytes.

        Raises ValueError unless every key has 32 bytes.
        """
        self._keys = _keys_by_id((master_key, *more))
        self._random = random
        self._own = PurposeSealer(self._keys, random)
        self._boxes: dict[str, PurposeSealer] = {}
        self._opened: OrderedDict[tuple[str, bytes], str] = OrderedDict()

    @property
    def key_ids(self) -> tuple[str, ...]:
        """The ids of the master keys. The first one seals."""
        return tuple(self._keys)

    def random(self, length: int) -> bytes:
        """Random bytes, for a key that will be sealed and for its nonces."""
        return self._random(length)

    def set_master_keys(self, master_keys: Sequence[bytes]) -> bool:
        """Replace the master keys, for every purpose. False when they are the same as before. Raises ValueError."""
        keys = _keys_by_id(master_keys)
        if list(keys.items()) == list(self._keys.items()):
            return False
        self._keys = keys
        self._own.set_keys(keys)
        for purpose, box in self._boxes.items():
            box.set_keys(_derived(keys, purpose))
        self._opened.clear()
        return True

    def box(self, purpose: str) -> PurposeSealer:
        """The sealer for another purpose, such as "session token", "bearer token" or "backup"."""
        if purpose not in self._boxes:
            self._boxes[purpose] = PurposeSealer(_derived(self._keys, purpose), self._random)
        return self._boxes[purpose]

    def seal(self, name: str, secret: str) -> bytes:
        """Seal a secret. It opens only under the same name."""
        return self._own.seal(secret.encode(), _DOMAIN + name.encode())

    def unseal(self, name: str, sealed: bytes) -> str:
        """Open a secret. Raises Corrupt when it was changed, or sealed under another key or name."""
        cached = self._opened.get((name, sealed))
        if cached is not None:
            return cached
        secret = self._own.open(sealed, _DOMAIN + name.encode(), f"the secret of {name}").decode()
        self._opened[name, sealed] = secret
        while len(self._opened) > SECRETS_OPEN_MAX:
            self._opened.popitem(last=False)
        return secret

    def seal_material(self, key_id: str, version: int, material: bytes) -> bytes:
        """Seal the 32-byte material of a KMS key. It opens only as this version of this key."""
        return self._own.seal(material, _associated_data(key_id, version))

    def open_material(self, key_id: str, version: int, sealed: bytes) -> bytes:
        """Open key material. It is not cached. Raises Corrupt as `unseal` does."""
        return self._own.open(sealed, _associated_data(key_id, version), f"version {version} of key {key_id}")


def _keys_by_id(master_keys: Sequence[bytes]) -> dict[str, bytes]:
    keys = {key_id_of(key): key for key in master_keys}
    if not keys or any(len(key) != 32 for key in keys.values()):
        raise ValueError("a master key must have 32 bytes")
    if len(keys) < len(set(master_keys)):
        raise ValueError("two master keys have the same id; generate another one")
    return keys


def _derived(keys: Mapping[str, bytes], purpose: str) -> dict[str, bytes]:
    info = b"zapfs " + purpose.encode()
    return {name: HKDF(SHA256(), 32, salt=None, info=info).derive(key) for name, key in keys.items()}


def _associated_data(key_id: str, version: int) -> bytes:
    return _MATERIAL_DOMAIN + f"{version} of {key_id}".encode()


_PURPOSE: Final = "session token"


class SessionTokens:
    """Session tokens: a token is the sealed session itself, so no table of sessions is needed.

    Caches at most SESSIONS_OPEN_MAX opened tokens, because a client sends the same one with each request.
    """

    def __init__(self, sealer: Sealer) -> None:
        self._sealer = sealer
        self._box = sealer.box(_PURPOSE)
        self._keys = sealer.key_ids
        self._opened: OrderedDict[str, Session] = OrderedDict()

    def seal(self, session: Session) -> str:
        """The token of a session. The caller checks its length: over SESSION_TOKEN_CHARS_MAX it cannot be opened."""
        return urlsafe_b64encode(self._box.seal(zlib.compress(encode(session)))).rstrip(b"=").decode("ascii")

    def open(self, token: str) -> Session:
        """The session of a token, expired or not. Raises S3Error InvalidToken."""
        if self._keys != self._sealer.key_ids:
            # Tokens under a removed master key must no longer open, cached or not.
            self._opened.clear()
            self._keys = self._sealer.key_ids
        session = self._opened.get(token)
        if session is not None:
            return session
        session = self._read(token)
        self._opened[token] = session
        while len(self._opened) > SESSIONS_OPEN_MAX:
            self._opened.popitem(last=False)
        return session

    def _read(self, token: str) -> Session:
        if len(token) > SESSION_TOKEN_CHARS_MAX or not token.isascii():
            raise S3Error("InvalidToken")
        try:
            sealed = urlsafe_b64decode(token + "=" * (-len(token) % 4))
            # Only the canonical base64 form, because each other form would take a place in the cache.
            if urlsafe_b64encode(sealed).rstrip(b"=").decode("ascii") != token:
                raise S3Error("InvalidToken")
            packed = self._box.open(sealed, b"", "a session token")
            return decode(zlib.decompressobj().decompress(packed, SESSION_DOCUMENT_BYTES_MAX))
        except (ValueError, Corrupt, zlib.error):
            raise S3Error("InvalidToken") from None
