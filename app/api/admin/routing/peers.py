"""Sends requests to one or to all of the other managers and gateways, so that a silent node delays few of them."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TypeVar

from app.api.admin.routing.relay import CallerRequest, NodeFailed, Relay, Reply, Timeouts
from app.core import limits
from app.core.errors import Unavailable
from app.ports.nodes import AdminNode

_Result = TypeVar("_Result")
MapConcurrently = Callable[[Callable[[AdminNode], Any], Sequence[AdminNode]], list[Any]]
OF_CONSOLE: Final = "console"
"""The SERVER_NAME of the requests that console pages make in their own process."""


class AdminPeers:
    """The other admin nodes. `nodes()`: all managers and gateways, including this one, the best of each kind first."""

    def __init__(
        self,
        node_id: str,
        nodes: Callable[[], Sequence[AdminNode]],
        relay: Relay,
        map_concurrently: MapConcurrently,
        monotonic: Callable[[], float],
    ) -> None:
        self.node_id = node_id
        self._nodes = nodes
        self._relay = relay
        self._map_concurrently = map_concurrently
        self._monotonic = monotonic
        self._failed_s: dict[str, float] = {}  # when each node last failed, for RELAY_SUSPECT_SECONDS

    def others(self, *kinds: str) -> list[AdminNode]:
        """The other nodes of these kinds, those that have failed recently last."""
        oldest_s = self._monotonic() - limits.RELAY_SUSPECT_SECONDS
        self._failed_s = {name: at_s for name, at_s in self._failed_s.items() if at_s > oldest_s}
        found = [node for node in self._nodes() if node.kind in kinds and node.node_id != self.node_id]
        return sorted(found, key=self._is_suspect)

    def forward(self, node: AdminNode, request: CallerRequest, silent_s: float, *, is_last: bool = False) -> Reply:
        """Raises NodeFailed. `is_last`: no other node is left, so one that is down gets the full time."""
        is_downgrade = request.environ["wsgi.url_scheme"] == "https" and not node.address.url.startswith("https:")
        if node.is_older and is_downgrade and request.environ.get("SERVER_NAME") != OF_CONSOLE:
            raise NodeFailed("it runs an older release without TLS, so the request would not be encrypted")
        timeouts = Timeouts(limits.RELAY_CONTACT_SECONDS_MAX if is_last else self._contact_s(node), silent_s)
        return self._watch(node, lambda: self._relay.forward(node, request, timeouts))

    def call(self, node: AdminNode, procedure: str, argument: str) -> Any:
        """See Relay.call."""
        timeouts = Timeouts(self._contact_s(node), limits.RELAY_VIEW_SECONDS_MAX)
        return self._watch(node, lambda: self._relay.call(node, procedure, argument, timeouts))

    def ask_all(
        self, nodes: Sequence[AdminNode], ask: Callable[[AdminNode], _Result]
    ) -> tuple[dict[str, _Result], dict[str, str]]:
        """The results, and the reasons of the nodes for which `ask` raised Unavailable, both by node id."""
        results: dict[str, _Result] = {}
        reasons: dict[str, str] = {}

        def ask_one(node: AdminNode) -> None:
            try:
                results[node.node_id] = ask(node)
            except Unavailable as error:
                reasons[node.node_id] = str(error)

        self._map_concurrently(ask_one, nodes)
        return results, reasons

    def _watch(self, node: AdminNode, send: Callable[[], _Result]) -> _Result:
        try:
            result = send()
        except NodeFailed:
            self._failed_s[node.node_id] = self._monotonic()
            raise
        self._failed_s.pop(node.node_id, None)
        return result

    def _is_suspect(self, node: AdminNode) -> bool:
        return not node.is_up or node.node_id in self._failed_s

    def _contact_s(self, node: AdminNode) -> float:
        return limits.RELAY_CONTACT_SECONDS_MAX if node.is_up else limits.RELAY_DOWN_CONTACT_SECONDS_MAX


def describe_failures(reasons: Mapping[str, str]) -> str:
    """Nodes with their reasons, for a message."""
    return ", ".join(f"{node} ({reason})" for node, reason in sorted(reasons.items()))
