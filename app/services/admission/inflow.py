"""How many bytes of large chunks a node receives at once, so that a full link is not shared by all uploads. Pure.

Seen one by one, clients behind a full link look like slow clients. The difference is in their sum: more slow clients
send more, but a full link delivers the same. So a probe raises the limit by half. If the node's inflow rises with it,
the next probe follows. Otherwise the limit shrinks as long as the inflow stays the same, and there is no probe until
the chunks in progress could have arrived. A disturbed measurement thus cannot raise the limit again and again.

Example: a link delivers 12 MiB/s. Six chunks are received at that rate, and so are nine. The limit returns to six,
which the link delivers in HORIZON_SECONDS, and further uploads wait.
"""

from typing import Final

from app.core.limits import CHUNK_BYTES_MAX, KIB
from app.ports.admission import Inflow

ROUND_MS: Final = 1_000
HORIZON_SECONDS: Final = 4.0  # a chunk that is received in this time is not late
_IDLE_BYTES_PER_S: Final = 256 * KIB  # while all clients together send less, no link is full
_BYTES_MIN: Final = 2 * CHUNK_BYTES_MAX
_BYTES_INITIAL: Final = 4 * CHUNK_BYTES_MAX
_PROBE: Final = 1.5
_RISE: Final = 1.2  # a smaller ratio between two rates may be an error of measurement
_NEARLY: Final = 0.9
_PAUSE_MS_MIN: Final = 10_000
_PAUSE_MS_MAX: Final = 30_000  # less than an upload may wait


def after_round(known: Inflow, now_ms: int, received: int, receiving: int, *, is_behind: bool = False) -> Inflow:
    """The state after a further round.

    `received`: bytes so far. `receiving`: the size of the chunks that are being received now.
    `is_behind`: storing is slow. In a cluster, more inflow may then come at the cost of the copies on the same link.
    """
    rate = (received - known.received) * 1000 // (now_ms - known.at_ms)
    state = known._replace(at_ms=now_ms, received=received)
    if is_behind:
        state = state._replace(rate=rate, limit=_fewer(receiving), probe_at_ms=now_ms + 2 * ROUND_MS)
    elif rate < _IDLE_BYTES_PER_S:
        state = state._replace(rate=rate, limit=max(2 * receiving, _BYTES_INITIAL), probe_at_ms=0)
    elif not state.probe_at_ms:
        state = _during_probe(state, rate, receiving)
    elif now_ms >= state.probe_at_ms:
        state = _probe(state, rate, receiving)
    else:
        state = _during_pause(state, rate, receiving)
    return state._replace(limit=max(state.limit, _BYTES_MIN, int(rate * HORIZON_SECONDS)))


def is_link_full(known: Inflow, receiving: int) -> bool:
    """Whether a further chunk would only slow the others down."""
    return receiving >= (known.limit or _BYTES_INITIAL)


def _probe(state: Inflow, rate: int, receiving: int) -> Inflow:
    return state._replace(rate=rate, limit=int(receiving * _PROBE), probe_at_ms=0)


def _during_probe(state: Inflow, rate: int, receiving: int) -> Inflow:
    if rate > state.rate * _RISE:
        return _probe(state, rate, receiving)
    if receiving < state.limit * _NEARLY:
        return state._replace(rate=min(state.rate, rate))  # too few uploads for a result
    pause_ms = min(max(receiving * 1000 // rate, _PAUSE_MS_MIN), _PAUSE_MS_MAX)
    return state._replace(rate=rate, limit=_fewer(receiving), probe_at_ms=state.at_ms + pause_ms)


def _during_pause(state: Inflow, rate: int, receiving: int) -> Inflow:
    if rate * _RISE < state.rate:
        return state._replace(limit=max(state.limit, receiving))
    return state._replace(limit=_fewer(receiving)) if receiving >= state.limit else state


def _fewer(receiving: int) -> int:
    """One chunk less in any case, because a chunk is admitted even if only a part of it fits the limit."""
    return int(receiving * _NEARLY) - CHUNK_BYTES_MAX
