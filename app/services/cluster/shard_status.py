"""The status, conditions and metrics that follow from the reports on the shards of a database."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.placement.cluster_map import NodeReport
from app.core.placement.database_report import REFUSED, UNKNOWN, UNREACHABLE, UP, ShardReport

Labels = tuple[tuple[str, str], ...]

_RANKS: Final = {REFUSED: 0, UNREACHABLE: 1, UP: 2}  # worst first; any result counts more than none

_CHECK_VTGATE = (
    "no shard responds, so check vtgate and the network to it before any failover; see docs/reference/sharding.md"
)


def shards_of_cluster(gateways: Sequence[NodeReport]) -> tuple[ShardReport, ...]:
    """Each shard in the worst state that a gateway reports, with its newest measurement.

    A gateway that cannot serve may be starting, or have a wrong address, so it counts only if none can serve."""
    views = [(not report.unready, report.database_report.shards) for report in gateways if report.database_report]
    is_serving = any(is_ready for is_ready, _ in views)
    by_name: dict[str, list[ShardReport]] = {}
    for is_ready, shards in views:
        for shard in shards if is_ready == is_serving else ():
            by_name.setdefault(shard.name, []).append(shard)
    return tuple(_combined(by_name[name]) for name in sorted(by_name))


def _combined(reports: Sequence[ShardReport]) -> ShardReport:
    worst = min(reports, key=lambda report: (_RANKS.get(report.state, len(_RANKS)), report.detail))
    return replace(
        worst,
        size=max((report.size for report in reports if report.size), key=lambda size: size.measured_ms, default=None),
        host=max(report.host for report in reports),
        replicas=min((report.replicas for report in reports if report.replicas is not None), default=None),
    )


def shard_conditions(shards: Sequence[ShardReport]) -> Iterator[Condition]:
    """One for each shard that is not known to be usable."""
    remedy = _CHECK_VTGATE if all(shard.state == UNREACHABLE for shard in shards) else ""
    for shard in shards:
        title = f"shard {shard.name} of the metadata database"
        detail = shard.detail.removeprefix(f"shard {shard.name}: ").removeprefix(f"{title}: ")
        if shard.state == UNKNOWN:
            yield codes.DATABASE_UNKNOWN(f"{title} has not been checked yet", subject=shard.name)
        elif shard.state == REFUSED:
            cause, _, step = detail.partition(". ")  # a refusal ends with the next step
            message = cause if cause.startswith(title) else f"{title} is refused: {cause}"
            yield codes.SHARD_UNAVAILABLE(message, subject=shard.name, remedy=step[:1].lower() + step[1:])
        elif shard.state != UP:
            yield codes.SHARD_UNAVAILABLE(f"{title} is {shard.state}: {detail}", subject=shard.name, remedy=remedy)


def shard_risk(shards: Sequence[ShardReport]) -> str:
    """Which shards are, or may be, a single point of failure."""
    single = ", ".join(shard.name for shard in shards if shard.replicas == 0)
    unknown = ", ".join(shard.name for shard in shards if shard.replicas is None)
    risks = (
        single and f"shards without a synchronous replica are single points of failure: {single}",
        unknown and f"shards whose replicas are unknown may be single points of failure: {unknown}",
    )
    return "; ".join(filter(None, risks))


def shard_gauges(shards: Sequence[ShardReport]) -> dict[str, tuple[str, float | Mapping[Labels, float]]]:
    """Name -> (help, values by labels); none without shards."""
    if not shards:
        return {}
    return {
        "zapfs_database_shard_up": (
            "1 for each shard of the database that passed its last check.",
            {(("shard", shard.name),): float(shard.state == UP) for shard in shards},
        ),
        "zapfs_database_shard_bytes": (
            "Size of the tables and indexes of each shard, as the database estimates it.",
            {(("shard", shard.name),): float(shard.size.bytes) for shard in shards if shard.size},
        ),
    }


def visible_status(status: Mapping[str, Any], *, shows_buckets: bool) -> dict[str, Any]:
    """The status of a cluster or server. Only a caller who may list the buckets of all accounts gets their names."""
    metadata = status.get("metadata", {})
    if shows_buckets or "shards" not in metadata:
        return dict(status)
    shards = [{**shard, "size": shard["size"] and {**shard["size"], "largest": []}} for shard in metadata["shards"]]
    return {**status, "metadata": {**metadata, "shards": shards}}
