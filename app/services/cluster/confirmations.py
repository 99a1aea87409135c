"""Finds the gateways that have not confirmed a change of identities or keys. Gateways confirm it in heartbeats."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from app.core import limits
from app.core.cluster import ClusterState
from app.core.errors import Unavailable
from app.core.placement.cluster_map import NodeHealth

_POLL_SECONDS_MIN: Final = 0.02  # doubles after each poll
_POLL_SECONDS_MAX: Final = 0.2


def has_other_rights(before: ClusterState, after: ClusterState) -> bool:
    """Whether accounts, identities, policies or KMS keys may differ. Commands share the parts that they leave alone."""
    return before.accounts is not after.accounts or before.kms_keys is not after.kms_keys


class GatewayConfirmations:
    """Remembers the gateways, because a new leader knows only those that can reach it.

    `fetch_health`: the leader's heartbeats now; raises Unavailable."""

    def __init__(
        self,
        fetch_health: Callable[[], Mapping[str, NodeHealth]],
        monotonic: Callable[[], float],
        sleep: Callable[[float], object],
    ) -> None:
        self._fetch_health = fetch_health
        self._monotonic = monotonic
        self._sleep = sleep
        self._up_s: dict[str, float] = {}  # when each gateway was last seen up, or first seen down

    def observe(self, health: Mapping[str, NodeHealth]) -> None:
        """Note the gateways among these nodes, and forget those that have been down for GATEWAY_GONE_SECONDS."""
        now_s = self._monotonic()
        for name, node in health.items():
            if node.report and node.report.role == "metadata" and (node.up or name not in self._up_s):
                self._up_s[name] = now_s
        for name in self._up_s.keys() - health.keys():
            if now_s - self._up_s[name] > limits.GATEWAY_GONE_SECONDS:
                del self._up_s[name]

    def unconfirmed(self, version: int) -> list[str]:
        """The gateways that have not reported this version. Waits up to CONFIRMATION_SECONDS_MAX for those that are
        up."""
        deadline_s = self._monotonic() + limits.CONFIRMATION_SECONDS_MAX
        pause_s = _POLL_SECONDS_MIN
        health: Mapping[str, NodeHealth] = {}
        while True:
            with suppress(Unavailable):  # the gateways remain unconfirmed
                health = self._fetch_health()
            self.observe(health)
            now_s = self._monotonic()
            known = [name for name, up_s in self._up_s.items() if now_s - up_s <= limits.GATEWAY_GONE_SECONDS]
            lacking = sorted(name for name in known if _reported_version(health.get(name)) < version)
            if now_s >= deadline_s or not any(self._may_confirm(name, health.get(name)) for name in lacking):
                return lacking
            self._sleep(pause_s)
            pause_s = min(2 * pause_s, _POLL_SECONDS_MAX)

    def _may_confirm(self, name: str, node: NodeHealth | None) -> bool:
        if node is None:  # it has not reached a new leader yet
            return self._monotonic() - self._up_s[name] <= limits.HEARTBEAT_SECONDS_MAX
        return node.up and _reported_version(node) > 0


def _reported_version(node: NodeHealth | None) -> int:
    return node.report.control_version if node and node.report else 0
