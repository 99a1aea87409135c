"""Finds out whether a firewall blocks TCP ports, without disturbing the programs that listen on them.

The port of a state transfer accepts only one connection, so a probe must not complete its handshake. It demands a TTL
that the response does not have. The kernel then drops the response, and its count of dropped packets shows the arrival.
Where a reset must be told apart, a probe instead delays its last packet, which works unless it stalls for 200 ms.
"""

import errno
import select
import socket
import struct
import time
from collections.abc import Collection
from contextlib import ExitStack
from functools import cache
from typing import Final

from app.runtime.telemetry.tolerated import warn

Target = tuple[str, int]
"""An IP address and a port."""

PROBE_SECONDS: Final = 3.5  # the kernel repeats the first packet after 1 and 3 seconds
_BATCH: Final = 256  # open sockets
_IP_RECVERR: Final = 11  # ip(7)
_IPV6_RECVERR: Final = 25
_IP_MINTTL: Final = 21
_IPV6_MINHOPCOUNT: Final = 73
_SO_MEMINFO: Final = 55
_MEMINFO: Final = struct.Struct("9I")  # the last field counts the dropped packets
_POLL_SECONDS: Final = 0.02


def blocked_ports(targets: Collection[Target], *, are_listening: bool, seconds: float = PROBE_SECONDS) -> set[Target]:
    """The targets that are silent, or that respond with an ICMP error. A reset shows that packets pass, and counts only
    if the targets `are_listening`. Raises OSError if this machine cannot open a socket.

    Where the kernel cannot probe a port without connecting to it, no such port counts as blocked.
    """
    if not targets or not (are_listening or _can_count_drops()):
        return set()
    listed = list(targets)
    batches = (listed[first : first + _BATCH] for first in range(0, len(listed), _BATCH))
    return {target for batch in batches for target in _probe(batch, are_listening, seconds)}


def confirmed_blocked_ports(targets: Collection[Target], *, are_listening: bool) -> set[Target]:
    """The targets that are blocked in two rounds, because a busy link can lose the packets of one. Raises OSError."""
    return blocked_ports(blocked_ports(targets, are_listening=are_listening), are_listening=are_listening)


@cache
def _can_count_drops() -> bool:
    with socket.socket() as probe:
        try:
            _drop_responses(probe)
            _has_dropped(probe)
        except OSError as error:
            if error.errno not in (errno.ENOPROTOOPT, errno.EOPNOTSUPP):
                raise
            warn("the ports of other machines are not checked, because that needs Linux 4.12", error)
            return False
    return True


def _probe(targets: list[Target], are_listening: bool, seconds: float) -> set[Target]:
    blocked = set(targets)
    deadline = time.monotonic() + seconds
    poller = select.poll()
    waiting = {}
    with ExitStack() as sockets:
        for target in targets:
            probe = sockets.enter_context(_probe_socket(target[0]))
            if not are_listening:
                _drop_responses(probe)
            if probe.connect_ex(target) in (0, errno.EINPROGRESS):
                waiting[probe.fileno()] = probe, target
                poller.register(probe.fileno(), select.POLLOUT)
        is_last = False
        while waiting and not is_last:
            is_last = time.monotonic() >= deadline
            ended = {descriptor for descriptor, _ in poller.poll(_POLL_SECONDS * 1000)}
            responded = {
                descriptor for descriptor, (probe, _) in waiting.items() if not are_listening and _has_dropped(probe)
            }
            for descriptor in ended | responded:
                probe, target = waiting.pop(descriptor)
                poller.unregister(descriptor)
                if descriptor in responded or _has_passed(probe, is_listening=are_listening):
                    blocked.remove(target)
                probe.close()
    return blocked


def _probe_socket(address: str) -> socket.socket:
    is_ipv6 = ":" in address
    probe = socket.socket(socket.AF_INET6 if is_ipv6 else socket.AF_INET)
    probe.setblocking(False)
    probe.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
    probe.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    if is_ipv6:
        probe.setsockopt(socket.IPPROTO_IPV6, _IPV6_RECVERR, 1)
    else:
        probe.setsockopt(socket.IPPROTO_IP, _IP_RECVERR, 1)
    return probe


def _drop_responses(probe: socket.socket) -> None:
    """Linux sends with a TTL of 64. An ICMP error is ignored too, so it looks like silence."""
    if probe.family == socket.AF_INET6:
        probe.setsockopt(socket.IPPROTO_IPV6, _IPV6_MINHOPCOUNT, 255)
    else:
        probe.setsockopt(socket.IPPROTO_IP, _IP_MINTTL, 255)


def _has_dropped(probe: socket.socket) -> bool:
    return bool(_MEMINFO.unpack(probe.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO, _MEMINFO.size))[-1])


def _has_passed(probe: socket.socket, *, is_listening: bool) -> bool:
    """ICMP's "port unreachable" gives the same error as a reset, but also enters the socket's error queue."""
    code = probe.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
    if code != errno.ECONNREFUSED or is_listening:
        return code == 0
    try:
        probe.recvmsg(1, 256, socket.MSG_ERRQUEUE)
    except BlockingIOError:
        return True
    return False
