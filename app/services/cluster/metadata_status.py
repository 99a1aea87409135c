"""How safe the database and the control state are. Without them, the fragments on the disks are of no use."""

from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any

from app.core.cluster import ClusterState
from app.core.metadata_copies import MetadataCopies
from app.core.placement.cluster_map import NodeHealth


@dataclass(frozen=True, slots=True)
class MetadataStatus:
    """- `database`: its directory or address; "" while no gateway has reported it.
    - `standbys`: `path` and `state` of each, on a single machine.
    - `losses_survived`: disks of a single machine, or hosts of a cluster, that may fail without the loss of metadata.
    - `problems`: what does not work now. `serving`: False when these keep every gateway from serving.
    - `single_points_of_failure`: what has no second copy.
    - `set_aside`, `verified_ms`: as in MetadataCopies.
    """

    database: str
    losses_survived: int
    standbys: tuple[Mapping[str, str], ...] = ()
    problems: tuple[str, ...] = ()
    serving: bool = True
    single_points_of_failure: tuple[str, ...] = ()
    set_aside: tuple[str, ...] = ()
    verified_ms: int = 0

    def as_json(self) -> dict[str, Any]:
        """For the admin API."""
        return {name: list(value) if isinstance(value, tuple) else value for name, value in asdict(self).items()}


def metadata_of_server(copies: MetadataCopies) -> MetadataStatus:
    """The status of the database of `zapfs server`, whose standbys have the control state too."""
    single = "the database has no current standby, so its disk is a single point of failure"
    return MetadataStatus(
        copies.path,
        copies.losses_survived,
        tuple({"path": standby.path, "state": standby.state} for standby in copies.standbys),
        problems=(copies.problem,) if copies.problem else (),
        single_points_of_failure=() if copies.losses_survived else (single,),
        set_aside=copies.set_aside,
        verified_ms=copies.verified_ms,
    )


def metadata_of_cluster(state: ClusterState, health: Mapping[str, NodeHealth]) -> MetadataStatus:
    """By the heartbeats of the gateways that are up. Replicas that no gateway has reported are not counted.

    Every manager has the whole control state, so it outlives all of them but one."""
    gateways = [one.report for one in health.values() if one.up and one.report and one.report.role == "metadata"]
    informed = [report for report in gateways if report.database]
    replicas = min((report.database_replicas for report in informed), default=0)
    by_reason: dict[str, list[str]] = {}
    for report in gateways:
        if report.unready:
            by_reason.setdefault(report.unready, []).append(report.node_id)
    singles = []
    if not informed:
        singles.append("no gateway has reported the database's replicas, so it may be a single point of failure")
    elif not replicas:
        singles.append("the database has no synchronous replica, so it is a single point of failure")
    if len(state.managers) == 1:
        singles.append("there is only one manager, so the control state has a single point of failure")
    return MetadataStatus(
        ", ".join(sorted({report.database for report in informed})),
        min(replicas, max(0, len(state.managers) - 1)),
        problems=tuple(f"{', '.join(sorted(names))} cannot serve: {why}" for why, names in sorted(by_reason.items())),
        serving=not gateways or any(not report.unready for report in gateways),
        single_points_of_failure=tuple(singles),
    )
