"""Reserves ports for the clusters of one test process.

A cluster chooses its ports long before its nodes bind them, and keeps them while a node is stopped. Two clusters that
choose from the same range at the same time collide now and then.
"""

import socket
from functools import cache

_PORTS = range(61_000, 65_500)  # above the ports of outgoing connections
_BLOCK = 100
_claims: list[socket.socket] = []


@cache
def own_ports() -> range:
    """A block of ports that no other test process on this machine uses while this one runs."""
    for first in _PORTS[::_BLOCK]:
        claim = socket.socket(socket.AF_UNIX)
        try:
            claim.bind(f"\0zapfs-test-ports-{first}")  # an abstract name: the kernel frees it when the process exits
        except OSError:
            claim.close()
            continue
        _claims.append(claim)
        return range(first, first + _BLOCK)
    raise AssertionError("too many test processes run clusters at the same time; lower WORKERS")
