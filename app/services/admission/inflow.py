"""How many bytes of large chunks a node receives at once, so that a full link is not shared by all uploads. Pure.

Seen one by one, clients behind a full link look like slow clients. The difference is in their sum: twice as many slow
clients send twice as much, but a full link delivers the same. So the limit doubles when the node's inflow rises, and
shrinks while uploads wait for it and the inflow stays the same. If the inflow falls, the limit has shrunk too far or
the clients have become slower, and it grows again.

Example: a link delivers 12 MiB/s. Four chunks are received at that rate, and the limit becomes eight. Eight are
received at the same rate, so the limit stays, and further uploads wait.
"""

from typing import Final

from app.core.limits import CHUNK_BYTES_MAX, MIB
from app.ports.admission import Inflow

ROUND_MS: Final = 1_000
HORIZON_SECONDS: Final = 4.0  # a chunk that is received in this time is not late
TRICKLE_BYTES_PER_S: Final = 2 * MIB  # while all clients together send less, no link is full
BYTES_MIN: Final = 4 * CHUNK_BYTES_MAX
_CHANGE: Final = 1.25  # a smaller ratio between two rates may be an error of measurement
_KEPT: Final = 0.9  # of the chunks that are being received, after a round without a change
_AFTER_DECLINE: Final = 1.5  # enough for a rise in the next round, unless a link is full
_BEST_KEPT: Final = 0.85  # so that the end of a short decline is no rise


def after_round(known: Inflow, now_ms: int, received: int, receiving: int) -> Inflow:
    """`received`: bytes so far. `receiving`: the size of the chunks that are being received now."""
    rate = (received - known.received) * 1000 // (now_ms - known.at_ms)
    best = known.rate
    limit = known.limit
    if rate < TRICKLE_BYTES_PER_S or rate > best * _CHANGE:
        best = rate
        limit = 2 * receiving
    elif rate < best / _CHANGE:
        best = int(best * _BEST_KEPT)
        limit = int(receiving * _AFTER_DECLINE)
    elif receiving >= limit:
        best = max(best, rate)
        limit = int(receiving * _KEPT)
    return Inflow(now_ms, received, best, max(limit, int(rate * HORIZON_SECONDS)))


def is_link_full(known: Inflow, receiving: int) -> bool:
    """Whether a further chunk would only slow the others down."""
    return receiving >= max(known.limit, BYTES_MIN)
