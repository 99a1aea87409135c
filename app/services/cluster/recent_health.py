"""Bridges the seconds in which a new leader of the managers has not heard from every node.

A file host that took those nodes for down would compare its groups without them, and count every chunk as critical.
"""

from collections.abc import Callable

from app.core.limits import HEARTBEAT_SECONDS_MAX
from app.core.placement.cluster_map import NodeHealth
from app.services.cluster.last_copies import Health


class RecentHealth:
    """A node that disappears from the heartbeats keeps its last health for as long as a silent one counts as up."""

    def __init__(self, health: Callable[[], Health], monotonic: Callable[[], float]) -> None:
        self._health = health
        self._monotonic = monotonic
        self._last: Health = {}
        self._unheard: dict[str, tuple[float, NodeHealth]] = {}  # with the time until which it is kept

    def health(self) -> Health:
        """The heartbeats, with those of the nodes that have just disappeared."""
        health, now_s = self._health(), self._monotonic()
        if health is not self._last:
            gone = self._last.keys() - health.keys()
            self._unheard |= {name: (now_s + HEARTBEAT_SECONDS_MAX, self._last[name]) for name in gone}
            self._last = health
        self._unheard = {name: one for name, one in self._unheard.items() if name not in health and now_s < one[0]}
        return {**{name: node for name, (_, node) in self._unheard.items()}, **health} if self._unheard else health
