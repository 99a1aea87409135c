"""Uploads and listings without an SDK."""

from urllib.parse import unquote_to_bytes

from tests.support.wire.connection import Connection, RawClient
from tests.support.wire.signer import UNSIGNED, Signer

BODY = b"twenty bytes of body"


def put(
    raw: RawClient, connection: Connection, target: str, *, sign: dict[str, str] | None = None, **how: object
) -> None:
    """PUT with signed headers `sign`; `payload`, `body`, `change` (headers after signing; None removes) may differ."""
    body = how.get("body", BODY)
    assert isinstance(body, bytes)
    signer, payload, now_s = how.get("signer", raw.signer), how.get("payload", UNSIGNED), how.get("now_s")
    assert isinstance(signer, Signer)
    assert now_s is None or isinstance(now_s, float)
    head = signer.sign("PUT", target, {"host": connection.authority} | (sign or {}), str(payload), now_s)
    head["content-length"] = str(len(body))
    changes = how.get("change", {})
    assert isinstance(changes, dict)
    head = {name: value for name, value in (head | changes).items() if value is not None}
    connection.send_head("PUT", target, head)
    connection.send_tolerant(body)


def keys_of(listing: bytes) -> list[bytes]:
    """The url-encoded keys of a listing, decoded."""
    return [unquote_to_bytes(piece.split(b"<")[0].replace(b"+", b" ")) for piece in listing.split(b"<Key>")[1:]]
