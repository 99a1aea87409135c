"""HTTP connections without certificate checks, for local health checks and for requests that are sealed themselves."""

import http.client
import ssl


def connect_locally(address: tuple[str, int], seconds: float, *, encrypted: bool) -> http.client.HTTPConnection:
    """The certificate is not verified: it need not be valid for the address. Secrets must be sealed."""
    if not encrypted:
        return http.client.HTTPConnection(*address, timeout=seconds)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return http.client.HTTPSConnection(*address, timeout=seconds, context=context)
