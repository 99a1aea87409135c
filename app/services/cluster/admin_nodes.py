"""The gateways that can serve admin requests, or that may have records of requests although they are down."""

import json
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from app.core.limits import GATEWAY_GONE_SECONDS
from app.core.placement.cluster_map import NodeHealth
from app.ports.nodes import GATEWAY, AdminNode, NodeAddress

_RELAY_FORMATS: Final = 8  # releases that read this level receive sealed requests


class _Gateway(NamedTuple):
    """Also the format of the saved list."""

    url: str
    certificate: str
    is_older: bool
    down_ms: int  # since when it is down or missing; 0 while it is up


class KnownGateways:
    """Remembers gateways for GATEWAY_GONE_SECONDS, also across restarts: a new leader knows only those that are up.

    `saved`: an earlier result of `document`, or b"". Raises ValueError if it is damaged.
    """

    def __init__(self, health: Callable[[], Mapping[str, NodeHealth]], now_ms: Callable[[], int], saved: bytes) -> None:
        self._health = health
        self._now_ms = now_ms
        try:
            self._known = {name: _Gateway(*fields) for name, fields in json.loads(saved or b"{}").items()}
        except (AttributeError, TypeError) as error:
            raise ValueError(str(error)) from error
        if any(list(map(type, gateway)) != [str, str, bool, int] for gateway in self._known.values()):
            raise ValueError("a field has the wrong type")

    def nodes(self) -> list[AdminNode]:
        """Ready gateways first."""
        health = self._observe()
        ready = {name for name, node in health.items() if node.up and node.report and not node.report.unready}
        nodes = [
            AdminNode(name, GATEWAY, NodeAddress(known.url, known.certificate), not known.down_ms, known.is_older)
            for name, known in self._known.items()
        ]
        return sorted(nodes, key=lambda node: (node.node_id not in ready, node.is_older, node.node_id))

    def document(self) -> bytes:
        """The list to save. It changes only when a gateway starts, stops or moves."""
        self._observe()
        return json.dumps(self._known, sort_keys=True).encode()

    def _observe(self) -> Mapping[str, NodeHealth]:
        health = self._health()
        now_ms = self._now_ms()
        known = {name: gateway._replace(down_ms=gateway.down_ms or now_ms) for name, gateway in self._known.items()}
        for name, node in health.items():
            if node.report and node.report.role == "metadata":
                is_older = node.release.formats < _RELAY_FORMATS
                down_ms = 0 if node.up else node.seen_ms
                known[name] = _Gateway(node.report.admin_url, node.report.certificate, is_older, down_ms)
        oldest_ms = now_ms - GATEWAY_GONE_SECONDS * 1000
        self._known = {name: gateway for name, gateway in known.items() if not 0 < gateway.down_ms < oldest_ms}
        return health
