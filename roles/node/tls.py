"""Determines which listeners use TLS, and with which certificates.

The libraries for certificates are only loaded when there are any.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import cache
from pathlib import Path
from time import monotonic, time
from typing import TYPE_CHECKING, Final

from app.config.settings import Settings
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.limits import CERTIFICATE_WARNING_INTERVAL_SECONDS
from app.operations.node.data_dir import InvalidSetting
from roles.node import inherited_config

if TYPE_CHECKING:
    import ssl

    from app.runtime.http1.certificates import CertificateChange, ServerCertificates
    from app.runtime.telemetry.log import Log
    from app.runtime.telemetry.metrics import Labels

S3: Final = "s3"
ADMIN: Final = "admin"
OPERATIONS: Final = "operations"
_LISTENERS: Final[Mapping[str, str]] = {
    inherited_config.SERVER_S3: S3,
    inherited_config.MANAGER: ADMIN,
    inherited_config.GATEWAY: S3,
    inherited_config.GATEWAY_AGENT: OPERATIONS,
    inherited_config.FILE_HOST_AGENT: OPERATIONS,
    inherited_config.MANAGER_ADMIN: ADMIN,
}
"""Process -> its name in tls_listeners. The blob port has its own setting, node_tls."""
_RENEWAL_SECONDS_MAX: Final = 60  # between the writes of a certificate and of its key
_EXPIRES: Final = "zapfs_tls_certificate_expiry_timestamp_seconds"
_LIFETIME: Final = "zapfs_tls_certificate_lifetime_seconds"


def is_encrypted(settings: Settings, listener: str) -> bool:
    """Whether an address of the settings uses TLS. `listener`: S3, ADMIN or OPERATIONS."""
    return bool(settings.tls_certificates) and listener in settings.tls_listeners


def scheme(settings: Settings, listener: str) -> str:
    """The scheme of its URL: http or https."""
    return "https" if is_encrypted(settings, listener) else "http"


def is_encrypted_role(settings: Settings, role: str) -> bool:
    """Whether the process of a role serves TLS."""
    return is_encrypted(settings, _LISTENERS.get(role, ""))


def scheme_of_role(settings: Settings, role: str) -> str:
    """The scheme for the address that the process of a role serves."""
    return scheme(settings, _LISTENERS.get(role, ""))


def context_of(settings: Settings, listener: str) -> "ssl.SSLContext | None":
    """The context of an address of the settings; None without TLS. Raises InvalidSetting."""
    return certificates(settings).context if is_encrypted(settings, listener) else None


def is_admin(role: str) -> bool:
    """Whether the process of a role serves the admin API of its node."""
    return _LISTENERS.get(role) in (ADMIN, OPERATIONS)


def certificates(settings: Settings) -> "ServerCertificates":
    """The certificates of this process and of its later forks. Raises InvalidSetting."""
    return _certificates(settings.tls_certificates, settings.tls_keys)


@cache
def _certificates(paths: tuple[str, ...], keys: tuple[str, ...]) -> "ServerCertificates":
    from app.runtime.http1.certificates import CertificateError, CertificateFiles, ServerCertificates

    pairs = zip(paths, keys or paths, strict=True)
    try:
        return ServerCertificates([CertificateFiles(Path(path), Path(key)) for path, key in pairs])
    except CertificateError as error:
        raise InvalidSetting(f"tls_certificates and tls_keys: {error}") from error


def check_certificates(settings: Settings) -> Iterator[str]:
    """Read the certificates before the start. Yields warnings; raises InvalidSetting."""
    if settings.tls_certificates:
        yield from certificates(settings).warnings(time())


class CertificateWatch:
    """Takes over changed certificate files. One process of each node logs that, and warns of certificates that expire.

    `changed` is called with the first certificate when one was replaced.
    """

    def __init__(self, settings: Settings, role: str, log: "Log", changed: Callable[[str], object]) -> None:
        self._certificates = certificates(settings)
        self._log = log
        self._changed = changed
        self._logs = role not in inherited_config.MULTI_WORKER_ROLES
        self._usable_at = monotonic()
        self._warned = time() if any(self._certificates.warnings(time())) else 0.0  # the start has printed them
        self.step()  # a worker that replaces another has the certificates of the first start

    def step(self) -> None:
        """Look at the files."""
        for change in self._certificates.refresh():
            if not change.error:
                self._changed(self._certificates.certificates[0].leaf)
            if self._logs:
                self._log_change(change)
        if not self._certificates.errors:
            self._usable_at = monotonic()
        now = time()
        if self._logs and now - self._warned >= CERTIFICATE_WARNING_INTERVAL_SECONDS:
            for text in self._certificates.warnings(now):
                self._warned = now
                self._log.write("warning", "certificate needs attention", reason=text)

    def conditions(self) -> Iterator[Condition]:
        """Certificates that are not valid or expire soon, and changed files that cannot be used."""
        now = time()
        for certificate in self._certificates.certificates:
            if not certificate.begins <= now < certificate.expires:
                yield codes.CERTIFICATE_EXPIRED(certificate.warning(now))
            elif certificate.expires_soon(now):
                yield codes.CERTIFICATE_EXPIRING(certificate.warning(now))
        if (errors := self._certificates.errors) and monotonic() - self._usable_at > _RENEWAL_SECONDS_MAX:
            yield codes.CERTIFICATE_UNUSABLE(f"{errors[0]}; the previous certificate stays in use until the next start")

    def _log_change(self, change: "CertificateChange") -> None:
        if change.error:
            reason = f"{change.error}; the previous certificate stays in use"
            self._log.write("warning", "changed certificate not used", reason=reason)
        else:
            self._log.write("info", "certificate replaced", reason=change.text)


def gauges(settings: Settings) -> "dict[str, tuple[str, float | Mapping[Labels, float]]]":
    """When the certificates in use expire, and their lifetimes; empty without any."""
    if not settings.tls_certificates:
        return {}
    expiries: dict[Labels, float] = {}
    lifetimes: dict[Labels, float] = {}
    for certificate in certificates(settings).certificates:
        labels = (("certificate", str(certificate.files.certificate)),)
        expiries[labels] = certificate.expires
        lifetimes[labels] = certificate.lifetime_s
    return {
        _EXPIRES: ("Expiry time of a certificate in use, in seconds since the epoch.", expiries),
        _LIFETIME: ("Time from the start of a certificate's validity to its expiry, in seconds.", lifetimes),
    }
