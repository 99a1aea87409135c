"""Signature Version 4: verifies signed and presigned requests, and signs requests of our own clients.

- A request with a signature always has it verified, whatever its kind of payload.
- Every x-amz-* header must be signed, in presigned requests too: each may change what the request means. Content-Type
  and Content-MD5 need not be signed, as on S3.
- A signed x-amz-* header of a presigned request may come in its query instead (query_headers.py).
- A proxy may have changed three signed headers that concern only the transfer (proxied_headers.py).

https://docs.aws.amazon.com/AmazonS3/latest/API/sig-v4-header-based-auth.html and sigv4-query-string-auth.html there
"""

import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping
from enum import Enum
from functools import lru_cache
from hashlib import sha256
from hmac import compare_digest, digest
from typing import Final, NamedTuple
from urllib.parse import quote, unquote_to_bytes

from app.core import model
from app.core.auth.proxied_headers import restored_headers
from app.core.auth.query_headers import parse_query_headers
from app.core.errors import S3Error
from app.core.limits import CLOCK_SKEW_SECONDS_MAX, PRESIGN_SECONDS_MAX, REGION_CHARS_MAX, SIGNING_KEYS_MAX

_QUERY_PARAMETERS: Final = (
    "X-Amz-Algorithm",
    "X-Amz-Credential",
    "X-Amz-Signature",
    "X-Amz-Date",
    "X-Amz-SignedHeaders",
    "X-Amz-Expires",
)
_TOKEN: Final = "X-Amz-Security-Token"  # noqa: S105 -- the parameter's name
_TOKEN_HEADER: Final = _TOKEN.lower()
_PAYLOAD: Final = "x-amz-content-sha256"
_UNSUPPORTED_VERSION: Final = (
    "The authorization mechanism you have provided is not supported. Please use AWS4-HMAC-SHA256."
)
_CONTROL: Final = "s3control"
"""The service that some clients sign S3 Control requests for. The SDKs sign them for s3."""
_NOT_SIGNED: Final = "There were headers present in the request which were not signed"
_FRONT_CHARS_MAX: Final = 512
"""Longer texts are not remembered."""
_SHA256_BLOCK_BYTES: Final = 64
_INNER_PAD: Final = bytes(byte ^ 0x36 for byte in range(256))
_OUTER_PAD: Final = bytes(byte ^ 0x5C for byte in range(256))
_HEADER_PARTS: Final = (
    "The authorization header is malformed; the authorization header requires three components: Credential, "
    "SignedHeaders, and Signature."
)


class SignedRequest(NamedTuple):
    """The parts of a request that a signature covers.

    `raw_path`, `raw_query`: the request target as received (latin-1 text), without "?". `headers`: by lower-case
    name, repeated ones joined by ",". `body_sha256`: hex digest of a body that was read whole; then
    x-amz-content-sha256 may be missing, and must match if present. `bucket_of_host`: the bucket when the Host header
    names it; only version 2 signs it separately. `of_control`: the request is for S3 Control (core/s3/control.py).
    """

    method: str
    raw_path: str
    raw_query: str
    headers: Mapping[str, str]
    body_sha256: str = ""
    bucket_of_host: str = ""
    of_control: bool = False


class CredentialScope(NamedTuple):
    """The credential scope: what the signature is valid for. `date`: yyyymmdd."""

    date: str
    region: str
    service: str

    def __str__(self) -> str:
        return f"{self.date}/{self.region}/{self.service}/aws4_request"


class SignatureV4(NamedTuple):
    """A well-formed signature, not verified yet.

    `timestamp`: yyyymmddThhmmssZ; `time_s`: the same in seconds since the epoch. `signed_headers`: their names as
    sent, joined by ";". `payload`: the value of x-amz-content-sha256. `expires_s`: lifetime of a presigned request,
    None for one signed in its header. `query`: the canonical pairs of the query. `token`: the session token, "" for
    none.
    """

    access_key: str
    scope: CredentialScope
    timestamp: str
    time_s: int
    signed_headers: str
    signature: str
    payload: str
    expires_s: int | None
    query: list[tuple[str, str]]
    token: str = ""


class SeedSignature(NamedTuple):
    """The start of a chain of chunk signatures: the signing key and the request's own signature."""

    key: bytes
    timestamp: str
    scope: str
    signature: str


def parse_signature(request: SignedRequest, service: str = "s3") -> SignatureV4 | None:
    """The signature of a request, None for an anonymous one.

    Every region is accepted: clients need not know the server's, and another region weakens nothing. Raises S3Error
    for a malformed or unsupported signature, AccessDenied when a header that must be signed is not.
    """
    query = canonical_pairs(request.raw_query) if request.raw_query else []
    authorization = request.headers.get("authorization")
    in_query = _query_signature_version(query) if query else ""
    if authorization is None and not in_query:
        return None
    if authorization is not None and in_query:
        text = (
            "Only one auth mechanism allowed; only the X-Amz-Algorithm query parameter, Signature query string "
            "parameter or the Authorization header should be specified"
        )
        raise S3Error("InvalidArgument", text, fields={"ArgumentName": "Authorization"})
    if authorization is not None:
        claim = _from_header(authorization, request, query)
    elif in_query == "v2":
        raise S3Error("InvalidRequest", _UNSUPPORTED_VERSION)
    else:
        claim = _from_query(query, request)
    _check_scope(claim, _CONTROL if request.of_control and claim.scope.service == _CONTROL else service)
    _check_signed_headers(claim, request.headers)
    if not query and _TOKEN_HEADER not in request.headers:
        return claim
    token = _token(claim, request.headers)
    return claim._replace(token=token) if token else claim


def _headers_as_signed(claim: SignatureV4, request: SignedRequest) -> Mapping[str, str]:
    """The request's headers, with signed x-amz-* headers of a presigned request taken from its query."""
    names = claim.signed_headers.split(";")
    missing = [name for name in names if name.startswith("x-amz-") and name not in request.headers]
    if not missing:
        return request.headers
    in_query = parse_query_headers(request.raw_query)
    return {**request.headers, **{name: in_query[name] for name in missing if name in in_query}}


def verify_signature(claim: SignatureV4, request: SignedRequest, secret: str | None, now_s: float) -> None:
    """Raises unless the signature is valid: InvalidAccessKeyId (`secret` is None), RequestTimeTooSkewed, AccessDenied
    (expired), SignatureDoesNotMatch, XAmzContentSHA256Mismatch (only with `body_sha256`)."""
    if secret is None:
        raise S3Error("InvalidAccessKeyId", fields={"AWSAccessKeyId": claim.access_key})
    _check_time(claim, now_s)
    key = signing_key(secret, *claim.scope)
    if claim.expires_s is not None:
        request = request._replace(headers=_headers_as_signed(claim, request))
    target = canonical_path(request.raw_path), canonical_query(claim.query) if claim.query else ""
    canonical = canonical_request_of(request.method, target, request.headers, claim.signed_headers, claim.payload)
    if not _matches(claim, key, canonical) and not any(
        _matches(claim, key, other) for other in _equivalent_requests(claim, request, target)
    ):
        raise _mismatch_error(claim, request, canonical)
    if request.body_sha256 and request.body_sha256 != claim.payload.lower():
        raise S3Error("XAmzContentSHA256Mismatch")


def _token(claim: SignatureV4, headers: Mapping[str, str]) -> str:
    """The session token, "" without one: from the header of a request signed in its header, from the query of a
    presigned one. An empty one counts as absent. Raises InvalidToken for one in the other place, and for several."""
    found = [value for name, value in claim.query if name == _TOKEN and value] if claim.query else []
    in_header = headers.get(_TOKEN_HEADER) or None
    if in_header is None and not found:
        return ""
    if claim.expires_s is None:
        token = "" if found else in_header or ""
    else:
        token = (
            decode_component(found[0]) if len(found) == 1 and in_header in (None, decode_component(found[0])) else ""
        )
    if not token:
        raise S3Error("InvalidToken")
    return token


def seed_signature(claim: SignatureV4, secret: str) -> SeedSignature | None:
    """The seed for the chunk signatures of a request whose signature was verified; None for a body without any."""
    framing = _FRAMINGS.get(claim.payload)
    if framing is None or not framing.signed:
        return None
    return SeedSignature(signing_key(secret, *claim.scope), claim.timestamp, str(claim.scope), claim.signature)


def _matches(claim: SignatureV4, key: bytes, canonical_request: str) -> bool:
    text = string_to_sign(claim.timestamp, str(claim.scope), canonical_request)
    return compare_digest(signature_of(key, text).encode(), claim.signature.encode())


def _equivalent_requests(claim: SignatureV4, request: SignedRequest, canonical: tuple[str, str]) -> Iterator[str]:
    """At most 15 other canonical requests with the same meaning: four targets with four forms of the headers.

    Clients sign the `canonical` target or the one that they send, with its query sorted or (older curl) unsorted. All
    decode to the same key and parameters, so none widens what a signature permits.
    """
    queries = canonical_query(raw_pairs(request.raw_query)), request.raw_query
    targets = [canonical, *((request.raw_path, query) for query in queries)]
    if request.of_control:
        # Some clients escape the path twice, as for other services. No bucket ARN is ambiguous by that.
        targets.append((double_escaped_path(request.raw_path), canonical[1]))
    names = claim.signed_headers.split(";")
    # A repeated name would make each canonical request larger than the request itself.
    restored = restored_headers(names, request.headers) if len(set(names)) == len(names) else []
    for target in dict.fromkeys(targets):
        for headers in restored if target == canonical else [request.headers, *restored]:
            yield canonical_request_of(request.method, target, headers, claim.signed_headers, claim.payload)


def _mismatch_error(claim: SignatureV4, request: SignedRequest, canonical_request: str) -> S3Error:
    """SignatureDoesNotMatch with the signed strings. It names the signed headers that are absent, unless restoring
    them made no difference."""
    fields = {
        "AWSAccessKeyId": claim.access_key,
        "StringToSign": string_to_sign(claim.timestamp, str(claim.scope), canonical_request),
        "SignatureProvided": claim.signature,
        "CanonicalRequest": canonical_request,
    }
    error = S3Error("SignatureDoesNotMatch", fields=fields)
    names = dict.fromkeys(claim.signed_headers.split(";"))
    present = set(request.headers).union(*restored_headers(names, request.headers))
    if absent := ", ".join(name for name in names if name not in present)[:_FRONT_CHARS_MAX]:
        cause = f"The request lacks these signed headers: {absent}. Check whether a proxy removes them."
        return S3Error(error.code, f"{error.message} {cause}", fields=fields, reason=cause)
    return error


def _query_signature_version(query: list[tuple[str, str]]) -> str:
    """The signature version in the query: "v4", "v2" or ""."""
    for name, _ in query:
        if name in ("X-Amz-Algorithm", "X-Amz-Credential", "X-Amz-Signature"):
            return "v4"
        if name in ("AWSAccessKeyId", "Signature"):
            return "v2"
    return ""


class _Signer(NamedTuple):
    """What an Authorization header has besides the signature. `signed`: the names of the signed headers."""

    access_key: str
    scope: CredentialScope
    signed: str


def _from_header(authorization: str, request: SignedRequest, query: list[tuple[str, str]]) -> SignatureV4:
    # A client's headers differ in the signature alone, which nearly all send last.
    front, mark, signature = authorization.rpartition("Signature=")
    if mark and "," not in signature and len(front) <= _FRONT_CHARS_MAX:
        signer, signature = _known_signer(front), signature.strip()
    else:
        signer, signature = _parse_authorization(authorization)
    date = request.headers.get("x-amz-date") or request.headers.get("date", "")
    moment = model.parse_signing_date(date)
    if moment is None:
        raise S3Error("AccessDenied", "AWS authentication requires a valid Date or x-amz-date header")
    body = _payload_hash(request)
    return SignatureV4(signer.access_key, signer.scope, *moment, signer.signed, signature, body, None, query)


@lru_cache(maxsize=SIGNING_KEYS_MAX)
def _known_signer(front: str) -> _Signer:
    return _parse_authorization(f"{front}Signature=")[0]


def _parse_authorization(authorization: str) -> tuple[_Signer, str]:
    """The parts of the header, and the signature."""
    scheme, _, rest = authorization.strip().partition(" ")
    if scheme != ALGORITHM:
        raise _scheme_error(scheme)
    parts = {}
    for piece in rest.split(","):
        name, _, value = piece.strip().partition("=")
        if name in parts:
            raise S3Error("AuthorizationHeaderMalformed", _HEADER_PARTS)
        parts[name] = value
    try:
        credential, signed, signature = parts["Credential"], parts["SignedHeaders"], parts["Signature"]
    except KeyError as error:
        raise S3Error("AuthorizationHeaderMalformed", _HEADER_PARTS) from error
    access_key, scope = _credential(credential, None)
    return _Signer(access_key, scope, signed.lower()), signature


def _scheme_error(scheme: str) -> S3Error:
    """The error for an Authorization header that is not version 4."""
    if not scheme:
        return S3Error("AccessDenied", reason="the authorization header is empty")
    if scheme == "AWS":
        # Where version 2 is accepted, sigv2 has handled this header before.
        return S3Error("InvalidRequest", _UNSUPPORTED_VERSION)
    if scheme == "AWS4-ECDSA-P256-SHA256":
        return S3Error("NotImplemented", _UNSUPPORTED_VERSION)
    return S3Error("InvalidArgument", "Unsupported Authorization Type", fields={"ArgumentName": "Authorization"})


def _payload_hash(request: SignedRequest) -> str:
    value = request.headers.get(_PAYLOAD)
    if value is not None:
        return check_content_sha256(value)
    if request.body_sha256:
        return request.body_sha256
    raise S3Error("InvalidRequest", "Missing required header for this request: x-amz-content-sha256")


def _from_query(query: list[tuple[str, str]], request: SignedRequest) -> SignatureV4:
    values = {}
    for name, value in query:
        if name in values and name in _QUERY_PARAMETERS:
            raise _query_error(f"{name} was given more than once")
        values[name] = value
    if any(not values.get(name) for name in _QUERY_PARAMETERS):
        raise _query_error(
            "Query-string authentication version 4 requires the X-Amz-Algorithm, X-Amz-Credential, X-Amz-Signature, "
            "X-Amz-Date, X-Amz-SignedHeaders, and X-Amz-Expires parameters."
        )
    if values["X-Amz-Algorithm"] == "AWS4-ECDSA-P256-SHA256":
        raise S3Error("NotImplemented", _UNSUPPORTED_VERSION)
    if values["X-Amz-Algorithm"] != ALGORITHM:
        raise _query_error(f'X-Amz-Algorithm only supports "{ALGORITHM}"')
    access_key, scope = _credential(decode_component(values["X-Amz-Credential"]), "X-Amz-Credential")
    moment = model.parse_iso_basic(values["X-Amz-Date"])
    if moment is None:
        raise _query_error("X-Amz-Date must be in the ISO8601 Long Format \"yyyyMMdd'T'HHmmss'Z'\"")
    signed = decode_component(values["X-Amz-SignedHeaders"]).lower()
    in_query = decode_component(values.get("X-Amz-Content-Sha256") or request.body_sha256 or UNSIGNED_PAYLOAD)
    in_header = request.headers.get(_PAYLOAD)
    body = check_content_sha256(in_query if in_header is None or _PAYLOAD not in signed.split(";") else in_header)
    expires_s = _expires(values["X-Amz-Expires"])
    return SignatureV4(access_key, scope, *moment, signed, values["X-Amz-Signature"], body, expires_s, query)


def _expires(text: str) -> int:
    """The lifetime in seconds. Zero is well-formed and always expired."""
    digits = text.removeprefix("-")
    if not (digits.isascii() and digits.isdigit()):
        raise _query_error("X-Amz-Expires should be a number")
    if text.startswith("-"):
        raise _query_error("X-Amz-Expires must be non-negative")
    if len(digits) > 9 or int(digits) > PRESIGN_SECONDS_MAX:
        raise _query_error(f"X-Amz-Expires must be less than a week (in seconds) that is {PRESIGN_SECONDS_MAX}")
    return int(digits)


def _query_error(text: str) -> S3Error:
    return S3Error("AuthorizationQueryParametersError", text)


def _credential_error(presigned: bool, text: str) -> S3Error:
    """The error for a bad credential, worded by its place: query or header."""
    if presigned:
        message = f"Error parsing the X-Amz-Credential parameter; {text}"
        return S3Error("AuthorizationQueryParametersError", message)
    return S3Error("AuthorizationHeaderMalformed", f"The authorization header is malformed; {text}")


def _credential(text: str, parameter: str | None) -> tuple[str, CredentialScope]:
    """The access key and scope of a credential. It is split from the right: an access key may contain slashes."""
    pieces = text.rsplit("/", 4)
    # The region enters the cache of signing keys before the signature is verified, so its length is bounded. Clients
    # without a configured region sign for an empty one.
    if len(pieces) != 5 or not all((*pieces[:2], *pieces[3:])) or len(pieces[2]) > REGION_CHARS_MAX:
        expected = '"<YOUR-AKID>/YYYYMMDD/REGION/SERVICE/aws4_request"'
        raise _credential_error(parameter is not None, f"the Credential is mal-formed; expecting {expected}.")
    access_key, date, region, service, terminal = pieces
    if terminal != "aws4_request":
        text = f'incorrect terminal "{terminal}". This endpoint uses "aws4_request".'
        raise _credential_error(parameter is not None, text)
    return access_key, CredentialScope(date, region, service)


def _check_scope(claim: SignatureV4, service: str) -> None:
    scope = claim.scope
    presigned = claim.expires_s is not None
    if scope.service != service:
        text = f'incorrect service "{scope.service}". This endpoint belongs to "{service}".'
        raise _credential_error(presigned, text)
    if scope.date != claim.timestamp[:8]:
        if len(scope.date) != 8 or not scope.date.isascii() or not scope.date.isdigit():
            text = (
                f'incorrect date format "{scope.date}". This date in the credential must be in the format "yyyyMMdd".'
            )
        else:
            text = (
                f'Invalid credential date "{scope.date}". This date is not the same as X-Amz-Date: '
                f'"{claim.timestamp[:8]}".'
            )
        raise _credential_error(presigned, text)


def _check_signed_headers(claim: SignatureV4, headers: Mapping[str, str]) -> None:
    """Raises AccessDenied unless the host and every x-amz-* header present are signed.

    x-amz-content-sha256 may be missing from the signed headers, as on S3. A signature in the header covers it anyway,
    as the last line of the canonical request. In a presigned request it must not select a framing of the body: a
    digest can only refuse a body.
    """
    names = claim.signed_headers
    signed = _names(names) if len(names) <= _FRONT_CHARS_MAX else frozenset(names.split(";"))
    missing = []
    for name in headers:
        if name not in signed and name.startswith("x-amz-"):
            missing.append(name)
    if missing == [_PAYLOAD] and (claim.expires_s is None or framing_of(headers) is None):
        check_content_sha256(headers[_PAYLOAD])
        missing = []
    if "host" not in signed:
        missing.append("host")
    if missing:
        raise S3Error("AccessDenied", _NOT_SIGNED, fields={"HeadersNotSigned": ", ".join(missing)})


@lru_cache(maxsize=SIGNING_KEYS_MAX)
def _names(signed: str) -> frozenset[str]:
    return frozenset(signed.split(";"))


def _check_time(claim: SignatureV4, now_s: float) -> None:
    if claim.expires_s is None:
        if abs(now_s - claim.time_s) > CLOCK_SKEW_SECONDS_MAX:
            fields = {
                "RequestTime": claim.timestamp,
                "ServerTime": model.iso_extended(now_s),
                "MaxAllowedSkewMilliseconds": str(CLOCK_SKEW_SECONDS_MAX * 1000),
            }
            raise S3Error("RequestTimeTooSkewed", fields=fields)
    elif claim.time_s > now_s + CLOCK_SKEW_SECONDS_MAX:
        raise S3Error("AccessDenied", "Request is not valid yet", fields={"ServerTime": model.iso_extended(now_s)})
    elif now_s >= claim.time_s + claim.expires_s:
        fields = {
            "X-Amz-Expires": str(claim.expires_s),
            "Expires": model.iso_extended(claim.time_s + claim.expires_s),
            "ServerTime": model.iso_extended(now_s),
        }
        raise S3Error("AccessDenied", "Request has expired", fields=fields)


# The canonical request, the string to sign and the signing key, as S3 builds them.

ALGORITHM: Final = "AWS4-HMAC-SHA256"

_PLAIN: Final = re.compile(r"[A-Za-z0-9_.~-]*")
_PLAIN_PATH: Final = re.compile(r"[A-Za-z0-9_.~/-]*")
_BLANKS: Final = re.compile(r"[ \t]+")
_UNTIDY: Final = re.compile(r"^[ \t]|[ \t]$|[ \t]{2}|\t")


def canonical_path(raw: str) -> str:
    """The canonical URI of a raw path (latin-1 text as received). In a path "+" is literal."""
    if _PLAIN_PATH.fullmatch(raw):
        return raw or "/"
    return quote(unquote_to_bytes(raw.encode("latin-1")), safe="/")


def double_escaped_path(raw: str) -> str:
    """The canonical URI by the rule of every service except S3: the path as sent, escaped once more."""
    return quote(raw.encode("latin-1"), safe="/")


def canonical_component(raw: str) -> str:
    """The canonical form of a raw query name or value. In a query "+" is a space."""
    if _PLAIN.fullmatch(raw):
        return raw
    return quote(unquote_to_bytes(raw.replace("+", " ").encode("latin-1")), safe="")


def decode_component(encoded: str) -> str:
    """The decoded text of a canonical name or value, latin-1."""
    return unquote_to_bytes(encoded).decode("latin-1") if "%" in encoded else encoded


def canonical_pairs(raw_query: str) -> list[tuple[str, str]]:
    """The canonical (name, value) pairs of a raw query, in the order received. Without "=" the value is empty."""
    found = []
    for piece in raw_query.split("&"):
        if piece:
            name, _, value = piece.partition("=")
            found.append((canonical_component(name), canonical_component(value)))
    return found


def raw_pairs(raw_query: str) -> list[tuple[str, str]]:
    """As `canonical_pairs`, escaped as received."""
    return [(name, value) for name, _, value in (piece.partition("=") for piece in raw_query.split("&")) if name]


def canonical_query(named: Iterable[tuple[str, str]]) -> str:
    """The canonical query of encoded pairs, without the presigned request's own signature."""
    return "&".join([f"{name}={value}" for name, value in sorted(named) if name != "X-Amz-Signature"])


def canonical_header_value(value: str) -> str:
    """A header's canonical value: trimmed, each run of blanks replaced by one space."""
    if _UNTIDY.search(value):
        return _BLANKS.sub(" ", value.strip(" \t"))
    return value


def canonical_request_of(
    method: str, target: tuple[str, str], headers: Mapping[str, str], signed: str, payload: str
) -> str:
    """The canonical request.

    `target`: canonical path and query. `headers`: by lower-case name. `signed`: the names of the signed headers,
    sorted and joined by ";"; an absent one counts as empty. `payload`: the value of x-amz-content-sha256.
    """
    lines = []
    for name in signed.split(";"):
        value = headers.get(name, "")
        if " " in value or "\t" in value:
            value = canonical_header_value(value)
        lines.append(f"{name}:{value}\n")
    return f"{method}\n{target[0]}\n{target[1]}\n{''.join(lines)}\n{signed}\n{payload}"


def string_to_sign(timestamp: str, scope: str, canonical_request: str) -> str:
    """The string to sign. `timestamp`: yyyymmddThhmmssZ; `scope`: date/region/service/aws4_request."""
    hashed = sha256(canonical_request.encode("latin-1")).hexdigest()
    return f"{ALGORITHM}\n{timestamp}\n{scope}\n{hashed}"


@lru_cache(maxsize=SIGNING_KEYS_MAX)
def signing_key(secret: str, date: str, region: str, service: str) -> bytes:
    """The 32-byte signing key of a secret for one day (yyyymmdd), region and service."""
    key = f"AWS4{secret}".encode()
    for step in (date, region, service, "aws4_request"):
        key = digest(key, step.encode(), "sha256")
    return key


def signature_of(key: bytes, text: str) -> str:
    """The signature of a text: 64 lower-case hex digits."""
    keyed = _hmac_halves(key)
    inner, outer = keyed[0].copy(), keyed[1].copy()
    inner.update(text.encode("latin-1"))
    outer.update(inner.digest())
    return outer.hexdigest()


@lru_cache(maxsize=SIGNING_KEYS_MAX)
def _hmac_halves(key: bytes) -> tuple["hashlib._Hash", "hashlib._Hash"]:
    """Both hashes of HMAC (RFC 2104) with the key hashed already. `hmac.digest` takes twice as long."""
    padded = key.ljust(_SHA256_BLOCK_BYTES, b"\0")
    return sha256(padded.translate(_INNER_PAD)), sha256(padded.translate(_OUTER_PAD))


# Signing, for the `zapfs admin` command, the console, tests and benchmarks.


class Credentials(NamedTuple):
    """The credentials to sign with, and the region and service to sign for."""

    access_key: str
    secret: str
    region: str = "us-east-1"
    service: str = "s3"

    def scope(self, timestamp: str) -> str:
        """The credential scope of the timestamp's day."""
        return f"{timestamp[:8]}/{self.region}/{self.service}/aws4_request"

    def key(self, timestamp: str) -> bytes:
        """The signing key of the timestamp's day."""
        return signing_key(self.secret, timestamp[:8], self.region, self.service)


def sign(
    credentials: Credentials, method: str, target: str, headers: Mapping[str, str], now_s: float, body: str
) -> dict[str, str]:
    """The headers to send: those passed in (lower-case names, `host` among them), all signed, with date and
    authorization.

    `target`: path and query exactly as they will be sent. `body`: a value of x-amz-content-sha256 (see
    `body_sha256`).
    """
    timestamp = model.iso_basic(now_s)
    sent = {**headers, "x-amz-date": timestamp, "x-amz-content-sha256": body}
    signed = ";".join(sorted(sent))
    signature = _signature(
        credentials, timestamp, canonical_request_of(method, _canonical_target(target), sent, signed, body)
    )
    sent["authorization"] = (
        f"{ALGORITHM} Credential={credentials.access_key}/{credentials.scope(timestamp)}, "
        f"SignedHeaders={signed}, Signature={signature}"
    )
    return sent


def presign(
    credentials: Credentials, method: str, target: str, headers: Mapping[str, str], now_s: float, expires_s: int
) -> str:
    """The target with a signature in its query, valid for `expires_s` seconds.

    `headers` (lower-case names, `host` among them) must be sent with the request exactly as passed in.
    """
    timestamp = model.iso_basic(now_s)
    signed = ";".join(sorted(headers))
    parameters = {
        "X-Amz-Algorithm": ALGORITHM,
        "X-Amz-Credential": f"{credentials.access_key}/{credentials.scope(timestamp)}",
        "X-Amz-Date": timestamp,
        "X-Amz-Expires": str(expires_s),
        "X-Amz-SignedHeaders": signed,
    }
    query = "&".join(f"{name}={quote(value, safe='')}" for name, value in parameters.items())
    target = f"{target}{'&' if '?' in target else '?'}{query}"
    body = headers.get("x-amz-content-sha256", UNSIGNED_PAYLOAD)
    signature = _signature(
        credentials, timestamp, canonical_request_of(method, _canonical_target(target), headers, signed, body)
    )
    return f"{target}&X-Amz-Signature={signature}"


def body_sha256(body: bytes) -> str:
    """The value of x-amz-content-sha256 for a whole body."""
    return sha256(body).hexdigest()


def _canonical_target(target: str) -> tuple[str, str]:
    path, _, query = target.partition("?")
    return canonical_path(path), canonical_query(canonical_pairs(query))


def _signature(credentials: Credentials, timestamp: str, canonical_request: str) -> str:
    text = string_to_sign(timestamp, credentials.scope(timestamp), canonical_request)
    return signature_of(credentials.key(timestamp), text)


# The body of a signed request: values of x-amz-content-sha256, decoded length and announced trailers.

UNSIGNED_PAYLOAD: Final = "UNSIGNED-PAYLOAD"
EMPTY_SHA256: Final = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
_HEX: Final = re.compile(r"[0-9a-fA-F]{64}")


class AwsChunkedFraming(Enum):
    """The aws-chunked framings of a body."""

    SIGNED = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"
    SIGNED_TRAILER = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER"
    UNSIGNED_TRAILER = "STREAMING-UNSIGNED-PAYLOAD-TRAILER"

    @property
    def signed(self) -> bool:
        """Whether every chunk has a signature."""
        return self is not AwsChunkedFraming.UNSIGNED_TRAILER

    @property
    def trailing(self) -> bool:
        """Whether trailers may follow the last chunk."""
        return self is not AwsChunkedFraming.SIGNED


_FRAMINGS: Final[Mapping[str, AwsChunkedFraming]] = {framing.value: framing for framing in AwsChunkedFraming}


def check_content_sha256(value: str) -> str:
    """The value itself. Raises InvalidArgument unless it is a value of x-amz-content-sha256 that S3 knows."""
    if value == UNSIGNED_PAYLOAD or value in _FRAMINGS or _HEX.fullmatch(value):
        return value
    text = f"x-amz-content-sha256 must be {UNSIGNED_PAYLOAD}, {', '.join(_FRAMINGS)}, or a valid sha256 value."
    fields = {"ArgumentName": "x-amz-content-sha256", "ArgumentValue": value}
    raise S3Error("InvalidArgument", text, fields=fields)


def framing_of(headers: Mapping[str, str]) -> AwsChunkedFraming | None:
    """The framing of a request's body, None for a plain body. `headers`: by lower-case name."""
    return _FRAMINGS.get(headers.get("x-amz-content-sha256", ""))


def decoded_length(headers: Mapping[str, str]) -> int:
    """The length of the content inside an aws-chunked body. Raises MissingContentLength, InvalidArgument."""
    text = headers.get("x-amz-decoded-content-length")
    if text is None:
        raise S3Error("MissingContentLength", reason="x-amz-decoded-content-length is missing")
    if not (text.isascii() and text.isdigit() and len(text) <= 19):
        fields = {"ArgumentName": "x-amz-decoded-content-length", "ArgumentValue": text}
        raise S3Error("InvalidArgument", "Invalid value for x-amz-decoded-content-length", fields=fields)
    return int(text)


def announced_trailers(headers: Mapping[str, str]) -> frozenset[str]:
    """The names in x-amz-trailer, in lower case."""
    names = (name.strip().lower() for name in headers.get("x-amz-trailer", "").split(","))
    return frozenset(name for name in names if name)
