"""Signature Version 2, in a presigned query or in the Authorization header.

Old clients use it, and aws-cli and boto3 still presign with it by default for a custom endpoint. It signs the date,
the path, x-amz-* headers, Content-MD5, Content-Type and a fixed list of query parameters. The x-amz-* headers of a
presigned request may come in the query (query_headers.py) and are signed as headers.

An unsigned parameter must not change what a request means. Parameters that select an operation or a version are
therefore refused unless they are signed. Bodies are not signed, nor are chunks.

https://docs.aws.amazon.com/AmazonS3/latest/API/RESTAuthentication.html
"""

from base64 import b64encode
from collections.abc import Mapping
from hmac import compare_digest, digest
from itertools import product
from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes

from app.core import model
from app.core.auth import sigv4
from app.core.auth.query_headers import parse_query_headers
from app.core.auth.sigv4 import SignedRequest
from app.core.errors import S3Error
from app.core.limits import CLOCK_SKEW_SECONDS_MAX

_TOKEN: Final = "x-amz-security-token"  # noqa: S105 -- the header's and parameter's name
_OTHER_SIGNATURES: Final = frozenset(
    {"Signature", "AWSAccessKeyId", "X-Amz-Algorithm", "X-Amz-Credential", "X-Amz-Signature"}
)
_SIGNED: Final = frozenset({
    "accelerate", "acl", "analytics", "cors", "defaultObjectAcl", "delete", "inventory", "lifecycle", "location",
    "logging", "metrics", "notification", "object-lock", "partNumber", "policy", "replication", "requestPayment",
    "response-cache-control", "response-content-disposition", "response-content-encoding",
    "response-content-language", "response-content-type", "response-expires", "restore", "select", "select-type",
    "storageClass", "tagging", "torrent", "uploadId", "uploads", "versionId", "versioning", "versions", "website",
})  # fmt: skip
_NOT_COVERED: Final = frozenset({
    "abac", "annotation", "annotation-prefix", "annotationName", "attributes", "default-storage-class", "encryption",
    "id", "intelligent-tiering", "legal-hold", "max-annotation-results", "max-directory-buckets",
    "metadataAnnotationTable",
    "metadataConfiguration", "metadataInventoryTable", "metadataJournalTable", "metadataTable", "ownershipControls",
    "part", "policyStatus", "publicAccessBlock", "renameObject", "retention", "session",
})  # fmt: skip
"""Parameters that change what a request means, and that version 2 does not sign. Every sub-resource of
core/s3/operations.py is here or in `_SIGNED`; of its other parameters only those that page a listing are in neither."""


class SignatureV2(NamedTuple):
    """A well-formed signature, not verified yet.

    `time_s`, in seconds since the epoch: when a presigned request expires, or when another was signed. `dated`: the
    date line of the string to sign, "" when x-amz-date has the date. `parameters`: the signed ones. `token`: the
    session token.
    """

    access_key: str
    signature: str
    time_s: int
    dated: str
    parameters: str
    presigned: bool = True
    token: str = ""


def parse_signature(request: SignedRequest) -> SignatureV2 | None:
    """The signature of a request signed by version 2, None for any other request.

    Raises AccessDenied (incomplete, without a date, or with a parameter that is not signed but must be),
    InvalidArgument (malformed, or signed in two ways), InvalidToken.
    """
    authorization = request.headers.get("authorization")
    if authorization is not None:
        return _from_header(authorization, request) if authorization.startswith("AWS ") else None
    if "Signature=" not in request.raw_query:
        return None
    pairs = _pairs(request.raw_query)
    values = dict(pairs)
    if "Signature" not in values or "X-Amz-Signature" in values:
        return None
    return _from_query(_refuse_repeated(pairs, values), request)


def _from_query(values: Mapping[str, str | None], request: SignedRequest) -> SignatureV2:
    access_key, signature, expires = (values.get(name) or "" for name in ("AWSAccessKeyId", "Signature", "Expires"))
    if not (access_key and signature and expires):
        text = "Query-string authentication requires the Signature, Expires and AWSAccessKeyId parameters"
        raise S3Error("AccessDenied", text)
    token = _token(values, request)
    if not (expires.isascii() and expires.isdigit() and len(expires) <= 12):
        raise S3Error("AccessDenied", "Invalid date (should be seconds since epoch)")
    parameters = _signed_parameters(values, request.headers, presigned=True)
    return SignatureV2(access_key, signature, int(expires), expires, parameters, token=token)


def _from_header(authorization: str, request: SignedRequest) -> SignatureV2:
    # An access key may contain a colon, a base64 signature cannot.
    access_key, _, signature = authorization[4:].strip().rpartition(":")
    if not (access_key and signature):
        text = "AWS authorization header is invalid. Expected AwsAccessKeyId:signature"
        raise S3Error("InvalidArgument", text, fields={"ArgumentName": "Authorization"})
    pairs = _pairs(request.raw_query) if request.raw_query else []
    values = _refuse_repeated(pairs, dict(pairs))
    if not _OTHER_SIGNATURES.isdisjoint(values):
        text = "Only one auth mechanism allowed"
        raise S3Error("InvalidArgument", text, fields={"ArgumentName": "Authorization"})
    if values.get(_TOKEN):
        raise S3Error("InvalidToken")
    token = request.headers.get(_TOKEN, "")
    amz_date = request.headers.get("x-amz-date")
    date = request.headers.get("date", "") if amz_date is None else amz_date
    moment = model.parse_signing_date(date)
    if moment is None or moment[1] < 0:
        raise S3Error("AccessDenied", "AWS authentication requires a valid Date or x-amz-date header")
    dated = date.strip() if amz_date is None else ""
    parameters = _signed_parameters(values, request.headers, presigned=False)
    return SignatureV2(access_key, signature, moment[1], dated, parameters, presigned=False, token=token)


def _refuse_repeated(pairs: list[tuple[str, str | None]], values: dict[str, str | None]) -> dict[str, str | None]:
    if len(values) < len(pairs):
        raise S3Error("AccessDenied", reason="a query parameter is repeated")
    return values


def _token(values: Mapping[str, str | None], request: SignedRequest) -> str:
    """The session token of a presigned request, from its query or a header. In the query it is signed as a header."""
    in_query, in_header = values.get(_TOKEN), request.headers.get(_TOKEN)
    if in_query and in_header and in_header != in_query:
        raise S3Error("InvalidToken")
    return in_query or in_header or ""


def _signed_parameters(values: Mapping[str, str | None], headers: Mapping[str, str], *, presigned: bool) -> str:
    """The signed parameters as they enter the string to sign: sorted, decoded. Raises AccessDenied for parameters
    that must be signed and are not.

    An x-amz-* parameter must equal the header of its name; without that header it is accepted only in a presigned
    request.
    """
    for name, value in values.items():
        header = name.lower()
        if header.startswith("x-amz-") and header != _TOKEN:
            uncovered = headers.get(header, value if presigned else None) != value
        else:
            uncovered = name in _NOT_COVERED
        if uncovered:
            raise S3Error("AccessDenied", reason="a query parameter that signature version 2 does not cover")
        # Values are signed decoded, so "a&versionId=1" in one would be signed like two parameters.
        if value and name in _SIGNED and any(piece.partition("=")[0] in _SIGNED for piece in value.split("&")[1:]):
            raise S3Error("AccessDenied", reason="a query value contains another parameter")
    signed = sorted((name, value) for name, value in values.items() if name in _SIGNED)
    return "&".join(name if value is None else f"{name}={value}" for name, value in signed)


def verify_signature(claim: SignatureV2, request: SignedRequest, secret: str | None, now_s: float) -> None:
    """Raises unless the signature is valid: InvalidAccessKeyId (`secret` is None), AccessDenied (expired),
    RequestTimeTooSkewed, SignatureDoesNotMatch.

    The path is tried as received and in its canonical spelling, as in sigv4.
    """
    if secret is None:
        raise S3Error("InvalidAccessKeyId", fields={"AWSAccessKeyId": claim.access_key})
    _check_time(claim, now_s)
    prefix = f"/{request.bucket_of_host}" if request.bucket_of_host else ""
    spellings = [prefix + request.raw_path, prefix + sigv4.canonical_path(request.raw_path)]
    if "/" not in spellings[0][1:]:
        # Clients sign a bucket's path with a final slash even when they send it without one.
        spellings.append(spellings[0] + "/")
    for path, dated in product(dict.fromkeys(spellings), _date_candidates(claim, request)):
        text = string_to_sign(request, claim._replace(dated=dated), path)
        computed = b64encode(digest(secret.encode(), text.encode("latin-1"), "sha1"))
        if compare_digest(computed, claim.signature.encode()):
            return
    fields = {"AWSAccessKeyId": claim.access_key, "StringToSign": text, "SignatureProvided": claim.signature}
    raise S3Error("SignatureDoesNotMatch", fields=fields)


def _check_time(claim: SignatureV2, now_s: float) -> None:
    server_time = model.iso_extended(now_s)
    if claim.presigned and now_s >= claim.time_s:
        fields = {"Expires": claim.dated, "ServerTime": server_time}
        raise S3Error("AccessDenied", "Request has expired", fields=fields)
    if not claim.presigned and abs(now_s - claim.time_s) > CLOCK_SKEW_SECONDS_MAX:
        fields = {
            "RequestTime": model.iso_basic(claim.time_s),
            "ServerTime": server_time,
            "MaxAllowedSkewMilliseconds": str(CLOCK_SKEW_SECONDS_MAX * 1000),
        }
        raise S3Error("RequestTimeTooSkewed", fields=fields)


def _date_candidates(claim: SignatureV2, request: SignedRequest) -> tuple[str, ...]:
    """The possible date lines of the string to sign: botocore signs its Date header even when x-amz-date is present."""
    if claim.dated or "date" not in request.headers:
        return (claim.dated,)
    return "", request.headers["date"].strip()


def string_to_sign(request: SignedRequest, claim: SignatureV2, path: str) -> str:
    """The string to sign, latin-1."""
    headers = {**request.headers, **parse_query_headers(request.raw_query)} if claim.presigned else request.headers
    if claim.token:
        headers = {**headers, _TOKEN: claim.token}
    amz = "".join(f"{name}:{headers[name].strip()}\n" for name in sorted(headers) if name.startswith("x-amz-"))
    resource = f"{path}?{claim.parameters}" if claim.parameters else path
    md5, kind = headers.get("content-md5", "").strip(), headers.get("content-type", "").strip()
    return f"{request.method}\n{md5}\n{kind}\n{claim.dated}\n{amz}{resource}"


def _pairs(raw_query: str) -> list[tuple[str, str | None]]:
    """The decoded parameters. A parameter without "=" has the value None."""
    pieces = (piece.partition("=") for piece in raw_query.split("&"))
    return [(_decoded(name), _decoded(value) if equals else None) for name, equals, value in pieces if name]


def _decoded(raw: str) -> str:
    """A decoded query name or value. In a query "+" is a space."""
    return unquote_to_bytes(raw.replace("+", " ").encode("latin-1")).decode("latin-1")
