"""Finds the gateways that serve a database while this gateway refuses its own. Accepting it would stop them."""

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from app.core.errors import Unavailable
from app.core.limits import HEARTBEAT_SECONDS, HEARTBEAT_SECONDS_MAX
from app.core.placement.cluster_map import NodeHealth

SETTLE_SECONDS: Final = HEARTBEAT_SECONDS_MAX + 2 * HEARTBEAT_SECONDS
"""After this time, heartbeats show that a gateway has stopped or has lost its database."""
_QUIET_SECONDS: Final = 2 * HEARTBEAT_SECONDS  # a new leader has heard all gateways by then


class Observation(NamedTuple):
    """`is_settled`: the result has lasted too long to come from outdated or missing heartbeats."""

    serving: tuple[str, ...]
    is_settled: bool


class ServingGateways:
    """`fetch_health` asks the managers, and raises Unavailable."""

    def __init__(
        self, node_id: str, fetch_health: Callable[[], Mapping[str, NodeHealth]], monotonic: Callable[[], float]
    ) -> None:
        self._node_id = node_id
        self._fetch_health = fetch_health
        self._monotonic = monotonic
        self._any_serving: bool | None = None
        self._since_s = self._last_s = 0.0

    def observe(self) -> Observation | None:
        """Call it about every second. None while the managers are unreachable."""
        try:
            health = self._fetch_health()
        except Unavailable:
            self._any_serving = None
            return None
        reports = (one.report for one in health.values() if one.up and one.report and one.node_id != self._node_id)
        serving = [one.node_id for one in reports if one.role == "metadata" and (one.uses_database or not one.unready)]
        now_s = self._monotonic()
        if bool(serving) != self._any_serving or now_s - self._last_s > HEARTBEAT_SECONDS_MAX:
            self._any_serving, self._since_s = bool(serving), now_s
        self._last_s = now_s
        needed_s = SETTLE_SECONDS if serving else _QUIET_SECONDS
        return Observation(tuple(sorted(serving)), now_s - self._since_s >= needed_s)
