"""Which certificates clients accept: those of authorities, or the self-signed one of a ZapFS process."""

import ssl
from pathlib import Path
from typing import Final

from app.runtime import pem_files

_NO_CHECK_TIME: Final = 0x200000  # OpenSSL's X509_V_FLAG_NO_CHECK_TIME
_WRONG_DATES: Final = (9, 10)  # X509_V_ERR_CERT_NOT_YET_VALID, X509_V_ERR_CERT_HAS_EXPIRED
_WRONG_NAMES: Final = (62, 64)  # X509_V_ERR_HOSTNAME_MISMATCH, X509_V_ERR_IP_ADDRESS_MISMATCH


def default_context(ca_file: Path | None = None) -> ssl.SSLContext:
    """A client's context that trusts the system's authorities, or those in a file, alike on every Python version.

    3.13 began to reject authorities without a key usage, such as those of a plain `openssl req -x509`, and to accept
    an intermediate authority as the root of trust. Both are accepted here. Raises OSError, PemError.
    """
    if ca_file is None:
        context = ssl.create_default_context()
    else:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        pem_files.trust(context, pem_files.read_file(ca_file, pem_files.parse_authorities))
    context.verify_flags = (context.verify_flags | ssl.VERIFY_X509_PARTIAL_CHAIN) & ~ssl.VERIFY_X509_STRICT
    return context


def trust_only(certificate: str) -> ssl.SSLContext:
    """A client's context that accepts one certificate (PEM) and no other, whatever its names, issuer and dates are."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | _NO_CHECK_TIME
    context.load_verify_locations(cadata=certificate)
    return context


def certificate_remedy(error: ssl.SSLCertVerificationError) -> str:
    """The next step for a server's certificate whose dates or names are wrong; "" if trusting its CA may help."""
    if error.verify_code in _WRONG_DATES:
        return "renew it, or check the clock of this machine"
    return "use one of its names" if error.verify_code in _WRONG_NAMES else ""
