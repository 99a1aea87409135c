"""The ports of a machine before `init` and `join` change anything: they must be free, and open in both directions."""

import errno
import os
import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager

from app.cli.node.plan import PORTS
from app.cli.serve.role_plan import FILE_HOST
from app.config.settings import SETTINGS, Settings
from app.core.cluster.joins import JoinPeer
from app.core.cluster.machine_ports import DEFAULT_PORTS, describe_ports, firewall_advice
from app.core.cluster.machines import S3_PORT
from app.runtime.port_probe import confirmed_blocked_ports


def binding_problems(settings: Settings, address: str, *, is_full: bool) -> Iterator[str]:
    """Why the roles could not listen."""
    for host, port in _binds(settings, address, is_full=is_full):
        try:
            _listen(host, port).close()
        except OSError as error:
            if error.errno == errno.EADDRNOTAVAIL:
                yield f"{host} is not an address of this machine. Pass one from `ip address` as --address"
                return
            cause = os.strerror(error.errno or 0)
            yield f"port {port} cannot be used: {cause}. Stop the program that `ss -ltnp sport = :{port}` shows"


@contextmanager
def listening(settings: Settings, address: str, *, is_full: bool) -> Iterator[None]:
    """Listen on all ports of the roles, so that other machines can probe them. Raises OSError."""
    with ExitStack() as listeners:
        for host, port in _binds(settings, address, is_full=is_full):
            listeners.enter_context(_listen(host, port))
        yield


def s3_port(settings: Settings, address: str) -> int:
    """The port on which the gateway will serve at this address; 0 if it listens at another."""
    if settings.s3_bind == SETTINGS["s3_bind"].default:
        return S3_PORT
    wildcard = "::" if ":" in address else "0.0.0.0"  # noqa: S104 -- only compared
    return settings.s3_bind.port if settings.s3_bind.host in (address, wildcard) else 0


def connection_problems(address: str, peers: Sequence[JoinPeer]) -> Iterator[str]:
    """Report the peers' results, and connect to their ports. Raises OSError."""
    if sources := [peer for peer in peers if peer.blocked]:
        ports = {port for peer in sources for port in peer.blocked}
        advice = firewall_advice("this machine", (peer.address for peer in sources), ports)
        names = ", ".join(peer.name for peer in sources)
        yield f"{names} cannot connect to {describe_ports(ports)} at {address}. Check --address, and {advice}"
    targets = [(peer.address, port) for peer in peers for port in peer.ports]
    blocked = confirmed_blocked_ports(targets, are_listening=False)
    for peer in peers:
        if ports := {port for host, port in blocked if host == peer.address}:
            advice = firewall_advice(peer.name, [address], ports)
            yield f"this machine cannot connect to {describe_ports(ports)} of {peer.name} at {peer.address}: {advice}"


def _binds(settings: Settings, address: str, *, is_full: bool) -> list[tuple[str, int]]:
    """A full machine may become a voting node later, so it needs the ports of all roles."""
    if not is_full:
        return [(address, port) for port in PORTS[FILE_HOST].values()]
    binds = [(address, port) for port in sorted(DEFAULT_PORTS - {S3_PORT})]
    if settings.s3_bind == SETTINGS["s3_bind"].default:
        return [*binds, (address, S3_PORT)]
    return [*binds, (settings.s3_bind.host, settings.s3_bind.port)]


def _listen(host: str, port: int) -> socket.socket:
    return socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
