"""Finds out whether a firewall blocks TCP ports, without disturbing the programs that listen on them.

A probe withholds the last packet of the handshake, and resets the connection. The listener therefore accepts nothing
and logs nothing, unless this process stalls for the 200 ms after which the kernel sends that packet.
"""

import errno
import select
import socket
import struct
import time
from collections.abc import Collection
from contextlib import ExitStack
from typing import Final

Target = tuple[str, int]
"""An IP address and a port."""

PROBE_SECONDS: Final = 3.5  # the kernel repeats the first packet after 1 and 3 seconds
_BATCH: Final = 256  # open sockets
_IP_RECVERR: Final = 11  # ip(7)
_IPV6_RECVERR: Final = 25


def blocked_ports(targets: Collection[Target], *, are_listening: bool, seconds: float = PROBE_SECONDS) -> set[Target]:
    """The targets that are silent, or that respond with an ICMP error. A reset shows that packets pass, and counts only
    if the targets `are_listening`. Raises OSError if this machine cannot open a socket."""
    listed = list(targets)
    batches = (listed[first : first + _BATCH] for first in range(0, len(listed), _BATCH))
    return {target for batch in batches for target in _probe(batch, are_listening, seconds)}


def confirmed_blocked_ports(targets: Collection[Target], *, are_listening: bool) -> set[Target]:
    """The targets that are blocked in two rounds, because a busy link can lose the packets of one. Raises OSError."""
    return blocked_ports(blocked_ports(targets, are_listening=are_listening), are_listening=are_listening)


def _probe(targets: list[Target], are_listening: bool, seconds: float) -> set[Target]:
    blocked = set(targets)
    deadline = time.monotonic() + seconds
    poller = select.poll()
    waiting = {}
    with ExitStack() as sockets:
        for target in targets:
            probe = sockets.enter_context(_probe_socket(target[0]))
            if probe.connect_ex(target) in (0, errno.EINPROGRESS):
                waiting[probe.fileno()] = probe, target
                poller.register(probe.fileno(), select.POLLOUT)
        while waiting and (events := poller.poll(max(0.0, deadline - time.monotonic()) * 1000)):
            for descriptor, _ in events:
                probe, target = waiting.pop(descriptor)
                poller.unregister(descriptor)
                if _has_passed(probe, is_listening=are_listening):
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
