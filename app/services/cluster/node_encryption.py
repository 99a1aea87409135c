"""Reports whether traffic to file hosts is encrypted, from the heartbeats of the running nodes."""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from app.core.blob_protocol import TLS_OFF, TLS_PREFER, TLS_REQUIRE
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.placement.cluster_map import OUT, NodeHealth, Placement

_UNKNOWN: Final = "unknown"


def node_tls_status(placement: Placement, health: Mapping[str, NodeHealth]) -> dict[str, Any]:
    """Return the status of TLS between nodes.

    `nodes`: the node_tls of each running node, and "unknown" for a file host in service that is not up.
    `enforced`: every one of them is known to refuse plaintext.
    """
    hosts = {device.node_id for device in placement.devices.values() if device.state != OUT}
    modes = dict.fromkeys(hosts, _UNKNOWN)
    for node_id, one in health.items():
        if one.up and one.report is not None:
            # Nodes of release 0.2.0 do not send the field, and its managers do not pass it on.
            modes[node_id] = one.report.node_tls or _UNKNOWN
    return {"enforced": bool(hosts) and set(modes.values()) == {TLS_REQUIRE}, "nodes": dict(sorted(modes.items()))}


def node_tls_conditions(status: Mapping[str, Any]) -> Iterator[Condition]:
    """Report nodes that cannot exchange data because of their node_tls."""
    modes = status["nodes"]
    plain = ", ".join(node_id for node_id, mode in modes.items() if mode == TLS_OFF)
    if plain and TLS_REQUIRE in modes.values():
        yield codes.NODE_TLS_MISMATCH(
            f"node_tls is off on {plain}, but other nodes require TLS and cannot exchange data with them",
            remedy=f"set node_tls to {TLS_PREFER} there",
        )
