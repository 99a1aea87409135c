"""TLS to message brokers: as to all external servers, with the certificates that a target's URL names."""

import ssl
from pathlib import Path

from app.adapters.client_tls import client_context, context_with
from app.core.errors import Unavailable
from app.core.s3.event_targets import BrokerAddress
from app.core.typed_text import decode_text


def tls_context(address: BrokerAddress) -> ssl.SSLContext | None:
    """None without TLS. Certificate and host name of the broker are verified. Raises Unavailable for a file that cannot
    be read."""
    if not address.tls:
        return None
    ca, cert = address.options.get("ca"), address.options.get("cert")
    if not ca and not cert:
        return client_context()
    try:
        context = context_with(decode_text(Path(ca).read_bytes()) if ca else "")
        if cert:
            context.load_cert_chain(cert)
    except (OSError, ValueError) as error:
        raise Unavailable(f"certificates of the target: {error}") from error
    return context
