"""Headers that a request carries as query parameters.

A presigned URL can carry `x-amz-*` headers, conditions and a range in its query, so that its user need not send them.
Values are latin-1 text, as in headers.
"""

import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import unquote_to_bytes

from app.core.errors import S3Error

_CONDITIONS: Final = frozenset({"if-match", "if-none-match", "if-modified-since", "if-unmodified-since", "range"})
"""Parameters that stand for a header although their names do not begin with `x-amz-`."""
_SIGNATURE_PARAMETERS: Final = frozenset(
    f"x-amz-{name}"
    for name in ("algorithm", "credential", "date", "expires", "security-token", "signature", "signedheaders")
)
_NAME: Final = re.compile(r"x-amz-[!#$%&'*+.^_`|~0-9a-z-]*")
_VALUE: Final = re.compile(r"[\t\x20-\x7e\x80-\xff]*")
_CONTENT_CHECKSUM: Final = re.compile(r"x-amz-(?:sdk-checksum-algorithm|checksum-(?!(?:algorithm|type|mode)$).*)")


def merge_query_headers(headers: Mapping[str, str], query: str) -> Mapping[str, str]:
    """A request's headers (lower-case names) together with those in its raw query.

    Raises InvalidArgument for a header given twice with different values, and for a malformed one.
    """
    in_query = parse_query_headers(query)
    for name, value in in_query.items():
        if headers.get(name, value) != value:
            raise _invalid_header(name)
    return {**headers, **in_query} if in_query else headers


def merge_upload_headers(merged: Mapping[str, str], headers: Mapping[str, str], query: str) -> Mapping[str, str]:
    """Adjust `merged`, from `merge_query_headers`, for a request whose body is the content of an object or part.

    A URL for an upload is signed before its content is known: the JavaScript SDK signs the checksum of an empty body.
    A checksum in the query therefore counts only when the signed headers name it. `headers`: those of the request
    itself.
    """
    checksums = [name for name in merged if name not in headers and _CONTENT_CHECKSUM.fullmatch(name)]
    if not checksums:
        return merged
    signed = _signed_headers(query)
    return {name: value for name, value in merged.items() if name not in checksums or name in signed}


def parse_query_headers(query: str) -> dict[str, str]:
    """Every header in a raw query, by lower-case name. Raises InvalidArgument as `merge_query_headers`."""
    found: dict[str, str] = {}
    for parameter in query.split("&"):
        raw_name, _, raw_value = parameter.partition("=")
        name = (_decode(raw_name) if "%" in raw_name else raw_name).lower()
        if name not in _CONDITIONS and (not name.startswith("x-amz-") or name in _SIGNATURE_PARAMETERS):
            continue
        value = _decode(raw_value).strip(" \t")
        well_formed = (name in _CONDITIONS or _NAME.fullmatch(name)) and _VALUE.fullmatch(value)
        if found.get(name, value) != value or not well_formed:
            raise _invalid_header(name)
        found[name] = value
    return found


def _signed_headers(query: str) -> list[str]:
    """The names in a presigned request's `X-Amz-SignedHeaders`."""
    for parameter in query.split("&"):
        name, _, value = parameter.partition("=")
        if name == "X-Amz-SignedHeaders":
            return _decode(value).lower().split(";")
    return []


def _decode(raw: str) -> str:
    """Latin-1 text. In a query "+" is a space."""
    return unquote_to_bytes(raw.replace("+", " ").encode("latin-1")).decode("latin-1")


def _invalid_header(name: str) -> S3Error:
    return S3Error("InvalidArgument", fields={"ArgumentName": name})
