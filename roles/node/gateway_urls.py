"""The URLs at which other nodes reach a gateway, which reports them in its heartbeats, or a manager's admin API."""

import ipaddress
import socket
from collections.abc import Sequence
from typing import NamedTuple

from app.config.settings import Settings
from app.config.values import Bind
from roles.node import tls
from roles.node.inherited_config import InheritedConfig


class GatewayUrls(NamedTuple):
    """The addresses that a gateway advertises to managers.

    `s3_url`, `admin_url`: "" if managers cannot reach that address. `certificate`: what both use, as PEM.
    """

    s3_url: str
    admin_url: str
    certificate: str


class OwnUrls:
    """The addresses of this gateway, for its heartbeats."""

    def __init__(self, config: InheritedConfig) -> None:
        self._config = config
        self._outward: str | None = None

    def find(self) -> GatewayUrls:
        """The URLs and the certificate as they are now."""
        settings, config = self._config.settings, self._config
        if self._outward is None:
            self._outward = outward_address(settings.managers)
        outward, advertised = self._outward or "", _host_of(settings.advertise)
        s3 = settings.advertise or _address(_reached_host(settings.s3_bind, "", outward), config.s3_port)
        admin = _address(_reached_host(settings.ops_bind, advertised, outward), config.admin_port)
        return GatewayUrls(
            f"{tls.scheme(settings, tls.S3)}://{s3}" if s3 else "",
            f"{tls.scheme(settings, tls.OPERATIONS)}://{admin}" if admin else "",
            _certificate(settings, _host_of(s3 or admin)),
        )


def manager_admin_url(config: InheritedConfig, grpc_address: str) -> str:
    """The URL of a manager's admin API. `grpc_address`: where other nodes reach its control plane.

    A loopback address is reported too, for a gateway on the same machine. Any other node that responds there refuses
    the request, which names its receiver.
    """
    bind = config.settings.admin_bind
    host = _host_of(grpc_address) if not bind.loopback and _shares_grpc_host(config.settings) else bind.host
    return f"{tls.scheme(config.settings, tls.ADMIN)}://{Bind(host, config.admin_port)}"


def _shares_grpc_host(settings: Settings) -> bool:
    """Whether the admin API shares the address of the control plane."""
    host = settings.admin_bind.host
    return host == settings.grpc_bind.host or ipaddress.ip_address(host).is_unspecified


def outward_address(managers: Sequence[str]) -> str | None:
    """The address of this machine on the way to the managers; None while no manager's name can be resolved. Nothing is
    sent for it."""
    for manager in managers:
        host, _, port = manager.rpartition(":")
        try:
            for family, kind, _, _, target in socket.getaddrinfo(host.strip("[]"), int(port), type=socket.SOCK_DGRAM):
                with socket.socket(family, kind) as probe:
                    probe.connect(target)  # of a datagram socket: only looks up the route
                    return str(probe.getsockname()[0])
        except OSError:  # the next manager is tried, and the next heartbeat tries all again
            continue
    return None


def _reached_host(bind: Bind, advertised: str, outward: str) -> str:
    """The host at which managers reach a bind; "" if they cannot."""
    if bind.loopback:  # only managers on this machine reach it
        return bind.host if outward and ipaddress.ip_address(outward).is_loopback else ""
    return advertised or (outward if ipaddress.ip_address(bind.host).is_unspecified else bind.host)


def _address(host: str, port: int) -> str:
    return str(Bind(host, port)) if host else ""


def _host_of(address: str) -> str:
    return address.rpartition(":")[0].strip("[]")


def _certificate(settings: Settings, host: str) -> str:
    """The one for clients that connect to `host`. Those that connect to an IP address ask for no name."""
    if not any(tls.is_encrypted(settings, listener) for listener in (tls.S3, tls.OPERATIONS)):
        return ""
    return tls.certificates(settings).find(None if _is_ip(host) else host).leaf


def _is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
