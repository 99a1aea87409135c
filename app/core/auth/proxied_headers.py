"""The values that a client may have signed for headers that proxies remove or rewrite.

These headers concern only the transfer, and no restored value changes what a request does.
"""

from collections.abc import Collection, Mapping
from typing import Final

_ENCODINGS: Final = ("identity", "gzip")
"""The values of Accept-Encoding that SDKs send. Responses do not depend on that header."""


def restored_headers(signed: Collection[str], headers: Mapping[str, str]) -> list[Mapping[str, str]]:
    """At most three forms that `headers` may have had before a proxy. `signed`: the names of the signed headers."""
    restored = dict(headers)
    has_body = "content-length" in headers or "transfer-encoding" in headers
    if "content-length" in signed and not has_body:  # Caddy and Traefik remove a length of 0
        restored["content-length"] = "0"
    if "expect" in signed:  # nginx responds to it itself
        restored.setdefault("expect", "100-continue")
    forms: list[Mapping[str, str]] = [restored]
    if "accept-encoding" in signed:  # Cloudflare replaces it
        forms += [restored | {"accept-encoding": encoding} for encoding in _ENCODINGS]
    return [form for form in forms if form != headers]
