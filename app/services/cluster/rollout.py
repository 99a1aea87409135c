"""The progress of a rolling upgrade: the release of each node, and whether all nodes read the newest formats.

While a node cannot read a new format, no node writes it. The managers' leader then raises the level in the control
state, permanently; nodes that are too old for it are refused. It stops at the level of the previous release, and
background/upgrade.py takes the last step. See docs/reference/upgrading.md.
"""

from collections.abc import Callable, Mapping
from typing import Final

from app.core.cluster import ClusterState
from app.core.cluster.commands import RaiseFormats
from app.core.cluster.state import FINALIZED, ROLLBACK_FORMATS
from app.core.limits import FORMATS_SETTLE_SECONDS, HEARTBEAT_SECONDS, HEARTBEAT_SECONDS_MAX
from app.core.placement.cluster_map import NodeHealth, NodeRelease, Placement
from app.ports.cluster import Cluster, HeartbeatClient, ManagerRegistry
from app.services.context import CommandSubmitter

Releases = Mapping[str, NodeRelease | None]
"""By node id. None: the node has not responded."""
_FIRST_VERSION: Final = "0.1.0"
_SETTLED_SECONDS: Final = HEARTBEAT_SECONDS_MAX - HEARTBEAT_SECONDS
"""The least time between two requests for the managers' releases while `_is_settled`. Steps are about HEARTBEAT_SECONDS
apart, so a failed manager is asked within about HEARTBEAT_SECONDS_MAX, the time after which other nodes count as down.
"""


def release_text(release: NodeRelease | None) -> str:
    """A release for display; "unknown" for a node that has not responded."""
    return "unknown" if release is None else release.version or _FIRST_VERSION


def node_releases(placement: Placement, health: Mapping[str, NodeHealth], managers: Releases) -> Releases:
    """The releases of all managers and file hosts, and of each gateway with a heartbeat."""
    nodes = {node_id: health[node_id].release if node_id in health else None for node_id in {*placement.nodes, *health}}
    return dict(sorted({**managers, **nodes}.items()))


def nodes_below(level: int, placement: Placement, health: Mapping[str, NodeHealth], managers: Releases) -> Releases:
    """The nodes that are not known to read a level of formats. Gateways that are down do not count: only their
    heartbeats are known, and they may never return."""
    gone = {one.node_id for one in health.values() if not one.up} - placement.nodes.keys()
    return {
        node_id: release
        for node_id, release in node_releases(placement, health, managers).items()
        if node_id not in gone and (release is None or release.formats < level)
    }


def describe_mixed(releases: Releases) -> str:
    """One line while nodes run different releases, "" otherwise. The release of the fewest nodes is listed by name."""
    by_release: dict[str, list[str]] = {}
    for node_id, release in releases.items():
        if release is not None:
            by_release.setdefault(release_text(release), []).append(node_id)
    if len(by_release) < 2:
        return ""
    most, *others = sorted(by_release, key=lambda text: -len(by_release[text]))
    rest = "; ".join(f"{text} on {', '.join(by_release[text])}" for text in others)
    return f"nodes run different releases: {most} on {len(by_release[most])}, {rest}"


def finalize(commands: CommandSubmitter) -> None:
    """Record the newest level of formats; durable on return. The caller knows that all nodes read it."""
    if not commands.cluster.state().is_finalized:
        commands.submit(lambda command_id: RaiseFormats(command_id, FINALIZED))


class Rollout:
    """For the admin process of a manager."""

    def __init__(
        self,
        cluster: Cluster,
        heartbeats: HeartbeatClient,
        managers: ManagerRegistry,
        commands: CommandSubmitter,
        monotonic: Callable[[], float],
    ) -> None:
        self._cluster = cluster
        self._heartbeats = heartbeats
        self._registry = managers
        self._commands = commands
        self._monotonic = monotonic
        self._managers: Releases = {}
        self._asked_s = float("-inf")
        self._complete_since: float | None = None

    def managers(self) -> Releases:
        """The releases that the managers reported when `step` last asked them; empty before that. Sends no request.

        Every step asks, unless the cluster is settled: see _SETTLED_SECONDS."""
        return self._managers

    def step(self, leads: bool) -> None:
        """Ask the managers for their releases, and raise the formats when all nodes read them. `leads`: whether this
        manager is the leader. Raises Unavailable."""
        state = self._cluster.state()
        if not self._is_settled(state) or self._monotonic() - self._asked_s >= _SETTLED_SECONDS:
            self._asked_s = self._monotonic()
            self._managers = self._registry.manager_releases()
        if not leads or not state.cluster_id or state.formats >= ROLLBACK_FORMATS or self._has_older_nodes():
            self._complete_since = None
            return
        now = self._monotonic()
        if self._complete_since is None:
            self._complete_since = now
        if now - self._complete_since >= FORMATS_SETTLE_SECONDS:
            self._commands.submit(lambda command_id: RaiseFormats(command_id, ROLLBACK_FORMATS))

    def _is_settled(self, state: ClusterState) -> bool:
        """Whether no upgrade is in progress, and every node was up when it was last heard of."""
        releases = self._managers.values()
        is_complete = self._managers.keys() == state.managers.keys() and None not in releases
        is_upgraded = state.formats >= ROLLBACK_FORMATS and not describe_mixed(self._managers)
        return is_complete and is_upgraded and all(node.up for node in self._heartbeats.health().values())

    def _has_older_nodes(self) -> bool:
        placement, health = self._cluster.state().placement, self._heartbeats.health()
        return bool(nodes_below(ROLLBACK_FORMATS, placement, health, self._managers))
