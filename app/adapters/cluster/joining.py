"""Join tokens, and the two messages with which a machine joins. Manual: docs/internals/nodes.md.

The token's secret authenticates both sides, and is never sent. The response is also encrypted to the machine's X25519
key, so a recording and a used token together reveal nothing.
"""

import base64
import json
import zlib
from dataclasses import dataclass, field
from typing import Any, Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from app.adapters.kms.local import Random, Sealer
from app.core.cluster.joins import JoinGrant, JoinRequest, TokenTerms
from app.core.cluster.machines import JoinToken
from app.core.errors import Corrupt
from app.core.typed_json import from_json_reader, to_json

JOIN_PATH: Final = "/join"
PROBE_BYTES: Final = 32_768  # several packets of any MTU
_PREFIX: Final = "zapfs1-"
_PURPOSE: Final = "join token"
_NONCE_BYTES: Final = 12
_MALFORMED: Final = (InvalidTag, LookupError, TypeError, ValueError, AttributeError)


@dataclass(frozen=True, slots=True)
class TokenText:
    """What the operator copies to the new machine."""

    token_id: str
    secret: bytes = field(repr=False)
    expires_ms: int
    is_full: bool
    replaces: str
    urls: tuple[str, ...]  # of the managers' admin APIs

    def encode(self) -> str:
        """One word. zlib's checksum detects typing errors."""
        packed = zlib.compress(json.dumps(list(to_json(self).values()), separators=(",", ":")).encode())
        return _PREFIX + base64.urlsafe_b64encode(packed).decode().rstrip("=")

    @classmethod
    def decode(cls, text: str) -> "TokenText":
        """Raises ValueError, whose text does not quote the token."""
        word = "".join(text.split())  # a terminal may have wrapped it
        if not word.startswith(_PREFIX):
            raise ValueError(f"this is not a join token, which begins with {_PREFIX}. `zapfs node token` creates one")
        try:
            values = json.loads(zlib.decompress(base64.urlsafe_b64decode(word.removeprefix(_PREFIX) + "==")))
            token: TokenText = from_json_reader(TokenText)(dict(zip(cls.__dataclass_fields__, values, strict=True)))
        except (zlib.error, *_MALFORMED):
            raise ValueError("the token is mistyped or incomplete; copy all of it again") from None
        return token


def seal_terms(sealer: Sealer, token_id: str, terms: TokenTerms) -> JoinToken:
    """Only a holder of the master key can create a token that the managers accept."""
    sealed = sealer.box(_PURPOSE).seal(json.dumps(to_json(terms)).encode(), token_id.encode())
    return JoinToken(token_id, sealed, terms.expires_ms)


def open_terms(sealer: Sealer, token: JoinToken) -> TokenTerms:
    """Raises Corrupt."""
    plain = sealer.box(_PURPOSE).open(token.sealed, token.token_id.encode(), "the token")
    terms: TokenTerms = from_json_reader(TokenTerms)(json.loads(plain))
    return terms


def public_key_of(private_key: bytes) -> str:
    """Any 32 random bytes are a private key."""
    return X25519PrivateKey.from_private_bytes(private_key).public_key().public_bytes_raw().hex()


def encode_request(token: TokenText, request: JoinRequest, random: Random) -> bytes:
    padding = " " * PROBE_BYTES if request.is_probe else ""
    box = _seal(_key(token.secret, b"request"), request, random)
    return json.dumps({"token_id": token.token_id, "box": box, "padding": padding}).encode()


def token_id_of(message: bytes) -> str:
    """Raises Corrupt."""
    try:
        return str(json.loads(message)["token_id"])
    except (RecursionError, *_MALFORMED) as error:
        raise Corrupt("this is not a request of `zapfs node join`") from error


def decode_request(secret: bytes, message: bytes) -> JoinRequest:
    """Raises Corrupt unless the sender has the secret."""
    try:
        request: JoinRequest = _open(_key(secret, b"request"), json.loads(message)["box"], JoinRequest)
        X25519PrivateKey.generate().exchange(X25519PublicKey.from_public_bytes(bytes.fromhex(request.public_key)))
    except _MALFORMED as error:
        raise Corrupt("the request was not made with this token") from error
    return request


def encode_grant(secret: bytes, request: JoinRequest, grant: JoinGrant, random: Random) -> bytes:
    own = random(32)
    box = _seal(_shared_key(secret, own, request.public_key), grant, random)
    padding = " " * PROBE_BYTES if request.is_probe else ""
    return json.dumps({"public_key": public_key_of(own), "box": box, "padding": padding}).encode()


def decode_grant(secret: bytes, private_key: bytes, message: bytes) -> JoinGrant:
    """Raises Corrupt unless the sender has the secret."""
    try:
        content = json.loads(message)
        grant: JoinGrant = _open(_shared_key(secret, private_key, content["public_key"]), content["box"], JoinGrant)
    except _MALFORMED as error:
        raise Corrupt("the response is not from the cluster that issued the token") from error
    return grant


def _shared_key(secret: bytes, private_key: bytes, public_key: str) -> bytes:
    peer = X25519PublicKey.from_public_bytes(bytes.fromhex(public_key))
    return _key(secret + X25519PrivateKey.from_private_bytes(private_key).exchange(peer), b"grant")


def _key(material: bytes, purpose: bytes) -> bytes:
    return HKDF(SHA256(), 32, None, b"zapfs join " + purpose).derive(material)


def _seal(key: bytes, record: object, random: Random) -> str:
    nonce = random(_NONCE_BYTES)
    return base64.b64encode(nonce + AESGCM(key).encrypt(nonce, json.dumps(to_json(record)).encode(), None)).decode()


def _open(key: bytes, box: str, kind: type) -> Any:
    sealed = base64.b64decode(box)
    return from_json_reader(kind)(json.loads(AESGCM(key).decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], None)))
