"""TLS to message brokers: as to all external servers, with the certificates that a target's URL names."""

import os
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from app.adapters.client_tls import client_context, context_with
from app.core.errors import Unavailable
from app.core.s3.event_targets import KAFKA, BrokerAddress
from app.runtime import pem_files
from app.runtime.memory_file import load_key_and_certificate, memory_path


def tls_context(address: BrokerAddress) -> ssl.SSLContext | None:
    """None without TLS. Certificate and host name of the broker are verified. Raises Unavailable for a file that cannot
    be used."""
    if not address.tls:
        return None
    ca, cert = address.options.get("ca"), address.options.get("cert")
    if not ca and not cert:
        return client_context()
    try:
        context = context_with(pem_files.read_file(ca, pem_files.parse_further_authorities) if ca else "")
        if cert:
            load_key_and_certificate(context, pem_files.read_file(cert, pem_files.parse_identity).encode())
    except (OSError, ValueError) as error:
        raise Unavailable(f"certificates of the target: {error}") from error
    return context


@contextmanager
def rewritten_files(address: BrokerAddress) -> Iterator[tuple[str | None, str | None]]:
    """For clients that only accept paths: those of `ca` and `cert` in memory, valid within the block. Raises
    Unavailable for a file that cannot be used."""
    with ExitStack() as files:
        paths = {}
        for option, parse in (("ca", pem_files.parse_authorities), ("cert", pem_files.parse_identity)):
            path = address.options.get(option)
            if path and (address.kind, option) == (KAFKA, "ca") and os.path.isdir(path):
                paths[option] = path  # librdkafka looks up authorities in a directory, such as /etc/ssl/certs
            elif path:
                try:
                    paths[option] = files.enter_context(memory_path(pem_files.read_file(path, parse).encode()))
                except (OSError, ValueError) as error:
                    raise Unavailable(f"certificates of the target: {error}") from error
        yield paths.get("ca"), paths.get("cert")
