"""Splits a request head into its request line and header fields (RFC 9112 sections 3 and 5).

gunicorn's parser in C is used if it is installed and the processor can run it. Otherwise there is one in Python.
Together with the checks of request.py, both accept exactly the same requests.
"""

import re
from collections.abc import Sequence
from typing import Final

from app.runtime.http1.connection import WireLimits
from app.runtime.http1.response import BadRequest
from app.runtime.processor import can_run_c_parser

try:
    if not can_run_c_parser():
        raise ImportError("gunicorn_h1c needs SSE4.2")
    import gunicorn_h1c
    from gunicorn_h1c._parser_fast import IncompleteError  # gunicorn_h1c.IncompleteError belongs to its other parser
except ImportError:
    gunicorn_h1c = None

SplitHead = tuple[bytes, bytes, int, Sequence[tuple[bytes, bytes]]]
"""The method, the target, the minor version and the header fields."""

_LINE_EXTRA_BYTES: Final = 32  # for the method and the version
_REQUEST_LINE: Final = re.compile(rb"([!$%&'*+\-.^_`|~0-9A-Z]{3,20}) ([!-~\x80-\xff]+) ([!-~]{7,8})\r\n")
_FIELD: Final = re.compile(rb"\n([!#$%&'*+\-.^_`|~0-9A-Za-z]+):([\t -~\x80-\xff]*)\r")
_VERSIONS: Final = {b"HTTP/1.0": 0, b"HTTP/1.1": 1}
_MALFORMED: Final = (400, "The request header section is malformed.")
_TOO_LONG: Final = (414, "The request target is too long.")
_UNSUPPORTED: Final = (505, "Only HTTP/1.0 and HTTP/1.1 are supported.")


def split_in_python(head: bytes, limits: WireLimits) -> SplitHead:
    """Split a complete head whose lines all end in CRLF. Raises BadRequest."""
    line = _REQUEST_LINE.match(head)
    if line is None:
        raise BadRequest(*_MALFORMED)
    method, target, version = line.groups()
    if version not in _VERSIONS:
        raise BadRequest(*_UNSUPPORTED)
    if line.end() - 2 > limits.target_bytes_max + _LINE_EXTRA_BYTES:
        raise BadRequest(*_TOO_LONG)
    fields = [(name, value.strip(b" \t")) for name, value in _FIELD.findall(head)]
    if len(fields) != head.count(b"\n") - 2:
        raise BadRequest(*_MALFORMED)
    return method, target, _VERSIONS[version], fields


def split_in_c(head: bytes, limits: WireLimits) -> SplitHead:
    """As `split_in_python`."""
    try:
        parsed = gunicorn_h1c.parse_request_fast(
            head,
            limit_request_line=limits.target_bytes_max + _LINE_EXTRA_BYTES,
            limit_request_fields=limits.head_fields_max,
            limit_request_field_size=limits.head_bytes_max,
        )
    except gunicorn_h1c.LimitRequestLine:
        raise BadRequest(*_TOO_LONG) from None
    except gunicorn_h1c.LimitRequestHeaders:
        raise BadRequest(431, "The request has too many header fields.") from None
    except gunicorn_h1c.InvalidHTTPVersion:
        raise BadRequest(*_UNSUPPORTED) from None
    except (gunicorn_h1c.InvalidHeader, gunicorn_h1c.UnsupportedTransferCoding):
        # It also judges the framing of the body. request.py does that for both parsers, with the status of each case.
        return split_in_python(head, limits)
    except (IncompleteError, ValueError):
        # IncompleteError although the end was found: the head starts with an empty line, for example.
        raise BadRequest(*_MALFORMED) from None
    method, target = parsed.method, parsed.path
    if parsed.consumed != len(head) or head.find(b"\r\n") != len(method) + len(target) + len("  HTTP/1.1"):
        raise BadRequest(400, "The request line is malformed.")
    return method, target, parsed.minor_version, parsed.headers


split_head = split_in_python if gunicorn_h1c is None else split_in_c
