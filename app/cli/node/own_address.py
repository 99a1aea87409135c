"""Finds, resolves and checks the address of a machine."""

import errno
import fcntl
import ipaddress
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from app.operations.node.data_dir import InvalidSetting

_SIOCGIFADDR: Final = 0x8915  # netdevice(7)
_IFREQ_BYTES: Final = 40
_GLOBAL_SCOPE: Final = "00"
_UNSTABLE: Final = 0x01 | 0x08 | 0x20  # IFA_F_TEMPORARY, IFA_F_DADFAILED, IFA_F_DEPRECATED


def resolve_address(text: str) -> str:
    """The IP address for what an operator has typed. Of a host name's, IPv4 is preferred. Raises InvalidSetting."""
    host = text.strip().strip("[]")
    try:
        found = [ipaddress.ip_address(host)]
    except ValueError:
        found = _addresses_of_name(host)
    if found[0].is_unspecified or found[0].is_multicast or "%" in host:
        raise InvalidSetting(f"other machines cannot connect to {text}; specify an address from `ip address`")
    return str(found[0])


def _addresses_of_name(name: str) -> list[ipaddress.IPv4Address | ipaddress.IPv6Address]:
    try:
        found = {ipaddress.ip_address(entry[4][0]) for entry in socket.getaddrinfo(name, None)}
    except (OSError, ValueError) as error:
        raise InvalidSetting(f"{name!r} is neither an IP address nor a known host name") from error
    usable = sorted((one for one in found if not (one.is_loopback or one.is_link_local)), key=lambda one: one.version)
    if not usable:  # Debian's /etc/hosts has 127.0.1.1 for the machine's own name
        raise InvalidSetting(f"{name} has only local addresses here; correct /etc/hosts, or specify the IP address")
    if same := [str(one) for one in usable[1:] if one.version == usable[0].version]:
        raise InvalidSetting(
            f"{name} has several addresses; specify one of {', '.join(sorted([str(usable[0]), *same]))}"
        )
    return usable


def has_address(address: str) -> bool:
    """Whether this machine can listen at an IP address. Raises OSError."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError as error:
        if error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
            raise
        return False
    return True


def why_missing(address: str) -> str:
    """Empty if this machine has the address of its roster. Raises OSError."""
    if has_address(address):
        return ""
    return (
        f"this machine lacks its address {address}. If the address has changed, run `zapfs node move NEW_ADDRESS` as "
        "root. A copy of a machine cannot start"
    )


def only_address() -> str:
    """The address of this machine, if it has only one besides loopback. Raises InvalidSetting."""
    found = candidates(_ipv4_addresses(), _lines("/proc/net/route"), _lines("/proc/net/if_inet6"))
    if len(found) != 1:
        choice = f"; this machine has {', '.join(found)}" if found else ""
        raise InvalidSetting(f"specify the address at which the other machines reach this one with --address{choice}")
    return found[0]


def candidates(ipv4: Mapping[str, str], routes: Sequence[str], ipv6: Sequence[str]) -> list[str]:
    """The usable addresses. IPv4 is preferred, but without a default route it may only be a bridge for containers.

    `ipv4`: by interface. `routes`, `ipv6`: the lines of /proc/net/route and of /proc/net/if_inet6.
    """
    found = [address for address in ipv4.values() if not ipaddress.ip_address(address).is_loopback]
    if found and any(route.split()[1] == "00000000" for route in routes):
        return found
    for digits, _, _, scope, flags, interface in map(str.split, ipv6):
        if scope == _GLOBAL_SCOPE and not int(flags, 16) & _UNSTABLE and interface not in ipv4:
            found.append(str(ipaddress.IPv6Address(bytes.fromhex(digits))))
    return found


def _ipv4_addresses() -> dict[str, str]:
    found = {}
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        for _, name in socket.if_nameindex():
            with suppress(OSError):  # the interface has no IPv4 address
                reply = fcntl.ioctl(probe, _SIOCGIFADDR, name.encode().ljust(_IFREQ_BYTES, b"\0"))
                found[name] = str(ipaddress.IPv4Address(reply[20:24]))
    return found


def _lines(path: str) -> list[str]:
    try:
        return Path(path).read_text().splitlines()
    except FileNotFoundError:  # IPv6 is turned off
        return []
