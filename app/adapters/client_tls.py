"""The TLS context for connections to external servers, which trusts the system's certificates.

Loading the certificates takes 20 to 60 ms of CPU. A process does it once, in a native thread so that other greenlets
continue, and again when the certificates have changed.
"""

import os
import ssl
import threading
from functools import lru_cache
from pathlib import Path

import gevent
from gevent import monkey
from gevent.event import AsyncResult

from app.adapters.certificate_trust import certificate_remedy, default_context
from app.core.errors import Unavailable
from app.runtime import pem_files

CertificateStamp = tuple[tuple[str, int, int], ...]
"""The paths of the system's certificates, each with modification time in ns and size."""

_cached: tuple[CertificateStamp, ssl.SSLContext] | None = None
_loading: tuple[CertificateStamp, AsyncResult] | None = None


def client_context() -> ssl.SSLContext:
    """The shared context, which callers must not change. Certificate and host name of the server are verified."""
    global _cached  # one context for the whole process
    stamp = _stamp()
    if _cached is None or _cached[0] != stamp:
        _cached = stamp, _load_together(stamp) if _has_greenlets() else default_context()
    return _cached[1]


def context_with(authorities: str) -> ssl.SSLContext:
    """A context of its own that trusts these certificate authorities (PEM, "" for none) besides the system's. Raises
    ssl.SSLError."""
    context = _load().get() if _has_greenlets() else default_context()
    pem_files.trust(context, authorities)
    return context


def provider_context(ca_file: Path | None) -> ssl.SSLContext:
    """The shared context for identity providers, which also trusts `identity_ca_file`. Raises Unavailable."""
    if ca_file is None:
        return client_context()
    try:
        return pem_files.read_file(ca_file, lambda content: _provider_context(content, _stamp()))
    except (OSError, ValueError) as error:
        raise Unavailable(f"identity_ca_file: {error}") from None


@lru_cache(1)
def _provider_context(content: bytes, _system: CertificateStamp) -> ssl.SSLContext:
    return context_with(pem_files.parse_further_authorities(content))


def connection_failure(error: BaseException) -> str:
    """The cause of a failed connection to an identity provider, for the operator."""
    if isinstance(error, ssl.SSLCertVerificationError):
        step = certificate_remedy(error) or "for a private CA, set identity_ca_file"
        return f"its certificate is not trusted ({error.verify_message}); {step}"
    return (error.strerror or str(error)) if isinstance(error, OSError) else type(error).__name__


def _load_together(stamp: CertificateStamp) -> ssl.SSLContext:
    """Greenlets wait for the one that asked first. A lock would not do: held by a greenlet that waits for a native
    thread, it can stop the process."""
    global _loading
    if _loading is None or _loading[0] != stamp:
        _loading = stamp, _load()
    own = _loading
    try:
        context: ssl.SSLContext = own[1].get()
    finally:
        if _loading is own:
            _loading = None
    return context


def _load() -> AsyncResult:
    return gevent.get_hub().threadpool.spawn(default_context)


def _has_greenlets() -> bool:
    """Whether others wait if this thread does: in the main thread of a process with gevent's patch."""
    return monkey.is_module_patched("ssl") and threading.get_native_id() == os.getpid()


def _stamp() -> CertificateStamp:
    """The certificates that OpenSSL uses: of SSL_CERT_FILE and SSL_CERT_DIR, otherwise at its default paths."""
    stamp = []
    paths = ssl.get_default_verify_paths()
    for variable, default in (
        (paths.openssl_cafile_env, paths.openssl_cafile),
        (paths.openssl_capath_env, paths.openssl_capath),
    ):
        path = os.environ.get(variable, default)
        try:
            status = Path(path).stat()
            stamp.append((path, status.st_mtime_ns, status.st_size))
        except OSError:
            stamp.append((path, 0, 0))
    return tuple(stamp)
