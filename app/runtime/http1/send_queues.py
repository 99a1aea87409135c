"""Limits the bytes that wait in the kernel for the clients of one process.

Linux lets a socket queue 4 MiB, however slowly its client reads, and that memory counts against a container's limit.
TCP_NOTSENT_LOWAT (tcp(7)) limits only the bytes that have not been sent, so it does not slow down a distant client. A
short queue costs a wake-up for each refill, though. So a connection begins with a short one, and gets a longer one from
a budget while its client is fast.
"""

import fcntl
import socket
import sys
from contextlib import suppress
from time import monotonic
from typing import Final

from app.core.limits import BUFFER_BUDGET_BYTES, KIB, MIB

TCP_NOTSENT_LOWAT: Final[int] = getattr(socket, "TCP_NOTSENT_LOWAT", 25)  # a Python built for old systems lacks it
SHORTEST_BYTES: Final = 16 * KIB  # the kernel exceeds any limit by up to one packet of 64 KiB
_LONGEST_BYTES: Final = 2 * MIB
_FAST_BYTES_PER_S: Final = MIB
_FAST_LEAD_BYTES: Final = 512 * KIB  # more than the buffers of both sockets accept from a client that reads nothing
_LEAD_BYTES_MAX: Final = 4 * MIB
_UNUSED_SECONDS: Final = 0.25  # then the empty part of a queue may be given to others
_SIOCOUTQNSD: Final = 0x894B  # the unsent bytes of a socket; linux/sockios.h


class SendQueueBudget:
    """The longer queues of a process. `held`: the bytes by which the queues in `holders` exceed the shortest."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.held = 0
        self.holders: set[SendQueue] = set()
        self._reclaimed_s = 0.0

    def grant(self, queue: "SendQueue", wanted: int) -> int:
        """The length that a queue may have now, at most `wanted`."""
        if self._share(queue) < wanted and monotonic() - self._reclaimed_s >= _UNUSED_SECONDS:
            self._reclaimed_s = monotonic()
            for holder in list(self.holders):
                if self._reclaimed_s - holder.used_s >= _UNUSED_SECONDS:
                    holder.trim()
        return min(wanted, self._share(queue))

    def _share(self, queue: "SendQueue") -> int:
        equal = self.bytes_max // (len(self.holders) + (queue not in self.holders))
        return min(SHORTEST_BYTES + equal, queue.length + self.bytes_max - self.held)


SEND_QUEUES: Final = SendQueueBudget(BUFFER_BUDGET_BYTES // 4)


class SendQueue:
    """The limit of one TCP socket. `length`: in bytes. `used_s`: when the queue was last full.

    It is never set below the bytes that are queued, because the client would then seem to be stalled.
    """

    __slots__ = ("_budget", "_lead", "_raw", "length", "used_s")

    def __init__(self, raw: socket.socket, budget: SendQueueBudget = SEND_QUEUES) -> None:
        self._raw = raw
        self._budget = budget
        self._lead = 0.0  # the bytes by which the client is ahead of one that reads _FAST_BYTES_PER_S
        self.length = SHORTEST_BYTES
        self.used_s = 0.0
        self._set(SHORTEST_BYTES)

    def extend(self, sent: int) -> bool:
        """The queue is full after `sent` further bytes. Returns whether it was made longer."""
        self._lead = min(self._lead + sent, _LEAD_BYTES_MAX)
        self.used_s = monotonic()
        length = self._allowed()
        is_longer = 2 * length >= 3 * self.length
        if is_longer:
            self._set(length)
        return is_longer

    def record_wait(self, *, is_writable: bool) -> None:
        """The wait after `extend` has ended. The kernel reports a socket as writable when its queue is half empty."""
        self._lead = max(0.0, self._lead - (monotonic() - self.used_s) * _FAST_BYTES_PER_S)
        if is_writable and self.length > SHORTEST_BYTES and 3 * self._allowed() <= 2 * self.length:
            self._set(max(SHORTEST_BYTES, self.length // 2))

    def trim(self) -> None:
        """Return the empty part of the queue to the budget."""
        with suppress(OSError):  # the queue keeps its length
            unsent = int.from_bytes(fcntl.ioctl(self._raw.fileno(), _SIOCOUTQNSD, bytes(4)), sys.byteorder)
            self._set(max(SHORTEST_BYTES, min(self.length, unsent)))

    def close(self) -> None:
        """Return the queue to the budget, before the socket is closed."""
        self._account(SHORTEST_BYTES)

    def _allowed(self) -> int:
        if self._lead < _FAST_LEAD_BYTES:
            return SHORTEST_BYTES
        return self._budget.grant(self, min(2 * int(self._lead), _LONGEST_BYTES))

    def _set(self, length: int) -> None:
        self._account(length)
        with suppress(OSError):  # some sandboxes lack the option, and the next send reports a closed socket
            self._raw.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, length)

    def _account(self, length: int) -> None:
        self._budget.held += length - self.length
        self.length = length
        if length > SHORTEST_BYTES:
            self._budget.holders.add(self)
        else:
            self._budget.holders.discard(self)
