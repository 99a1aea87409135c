"""Reserves loopback ports for one test process.

A test chooses ports long before its servers bind them, and keeps them while a server is stopped. Two processes that
choose from the same range at the same time collide now and then.
"""

import socket
import threading
from contextlib import suppress
from functools import cache

_PORTS = range(61_000, 65_500)  # above the ports of outgoing connections, and those that `zapfs cluster` chooses
_BLOCK = 100
_RECENT = 40
_claims: list[socket.socket] = []
_single_ports: list[int] = []  # the least recently returned first
_choosing = threading.Lock()  # tests start several servers at once, each from its own thread


@cache
def own_ports() -> range:
    """A block of ports for the clusters of this process."""
    return _claim_block()


def free_port() -> int:
    """A port that is unused now. It is not returned again soon, because its server may not have started yet."""
    with _choosing:
        while (port := next(filter(_is_unused, _single_ports[:-_RECENT]), None)) is None:
            _single_ports[:0] = _claim_block()
        _single_ports.remove(port)
        _single_ports.append(port)
        return port


def _is_unused(port: int) -> bool:
    with suppress(OSError), socket.socket() as probe:
        probe.bind(("127.0.0.1", port))
        return True
    return False


def _claim_block() -> range:
    """Ports that no other test process on this machine uses while this one runs."""
    for first in _PORTS[::_BLOCK]:
        claim = socket.socket(socket.AF_UNIX)
        try:
            claim.bind(f"\0zapfs-test-ports-{first}")  # an abstract name: the kernel frees it when the process exits
        except OSError:
            claim.close()
            continue
        _claims.append(claim)
        return range(first, first + _BLOCK)
    raise AssertionError("too many test processes run servers at the same time; lower WORKERS")
