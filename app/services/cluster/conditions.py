"""The conditions that follow from the layout, the redundancy and the heartbeats of other nodes."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import astuple, replace
from typing import Final

from app.core import limits
from app.core.health import codes
from app.core.health.conditions import READINESS, Condition
from app.core.health.verdict import SHARDS, Verdict, kind_of
from app.core.placement.cluster_map import DRAINING, IN, REPAIR, NodeHealth, Placement
from app.services.cluster.redundancy_history import CRITICAL, LOST, REDUCED, UNKNOWN
from app.services.cluster.rollout import Releases

_GONE_MS: Final = limits.GATEWAY_GONE_SECONDS * 1000
_BY_LEVEL: Final = {
    LOST: codes.OBJECTS_LOST,
    CRITICAL: codes.REDUNDANCY_CRITICAL,
    REDUCED: codes.REDUNDANCY_REDUCED,
    UNKNOWN: codes.REDUNDANCY_UNKNOWN,
}
_KNOWN_TO_MANAGERS: Final = (
    codes.LAYOUT_DEGRADED,
    codes.MANAGERS_UNREACHABLE,
    codes.SHARD_UNAVAILABLE,
    codes.DATABASE_UNKNOWN,
    codes.READS_UNAVAILABLE,
    codes.READS_UNCONFIRMED,
    codes.WRITES_UNAVAILABLE,
    codes.WRITES_UNCONFIRMED,
)
_OF_ONE_NODE: Final = (
    codes.CHECK_FAILED,
    codes.CLOCK_JUMPED,
    codes.CLOCK_UNCONFIRMED,
    codes.CERTIFICATE_EXPIRED,
    codes.CERTIFICATE_EXPIRING,
    codes.CERTIFICATE_UNUSABLE,
    codes.KEY_TOKEN_EXPIRING,
    codes.REQUESTS_FAILING,
    codes.OVERLOADED,
    codes.AUDIT_INCOMPLETE,
    codes.TASK_STALLED,
)
_OF_CENSUS: Final = (codes.OBJECTS_UNREADABLE, codes.CENSUS_INCOMPLETE, codes.CENSUS_RUNNING, codes.LOSS_ACKNOWLEDGED)


def redundancy_conditions(level: str, disks_may_fail: int, *, is_moving: bool = False) -> list[Condition]:
    """The condition for a level of redundancy of object data. `is_moving`: see `is_only_moving`."""
    if is_moving and level in (CRITICAL, REDUCED):
        message = f"the redundancy of objects counts as {level} until they have reached their new devices"
        return [_BY_LEVEL[level](message)]
    if level in _BY_LEVEL:
        return [_BY_LEVEL[level]()]
    single = codes.SINGLE_POINT_OF_FAILURE("objects will be lost if one disk fails", subject="data")
    return [] if disks_may_fail else [single]


def repair_conditions(placement: Placement) -> Iterator[Condition]:
    """Report paused work. While repair is paused, reports of damage wait in the repair queue and are not counted."""
    if placement.heal_settings(REPAIR).paused:
        yield codes.REPAIR_PAUSED()
    for kind in ("scrub", "rebalance"):
        if placement.heal_settings(kind).paused:
            yield codes.MAINTENANCE_PAUSED(
                f"{kind} is paused", subject=kind, remedy=f"run `zapfs admin cluster {kind} --resume`"
            )


def disk_down(name: str, status: str, reason: str = "") -> Condition:
    """The condition for a disk in service that does not work."""
    return codes.DISK_DOWN(f"disk {name} is {status}{': ' + reason if reason else ''}", subject=name)


def space_conditions(name: str, bytes_total: int | None, bytes_free: int | None) -> Iterator[Condition]:
    """Report a working disk that is full or nearly full. Its size is 0 or None while it is not measured."""
    if bytes_total and bytes_free is not None and bytes_free < limits.CHUNK_BYTES_MAX:
        yield codes.DISK_FULL(f"disk {name} is full", subject=name)
    elif bytes_total and bytes_free is not None:
        percent = (bytes_total - bytes_free) * 100 // bytes_total
        if percent >= limits.DISK_NEARLY_FULL_PERCENT:
            yield codes.DISK_NEARLY_FULL(f"disk {name} is {percent} % full", subject=name)


def node_conditions(
    placement: Placement, health: Mapping[str, NodeHealth], managers: Releases, now_ms: int
) -> Iterator[Condition]:
    """The nodes of a cluster that are down, and the conditions that the others have sent."""
    hosts = {one.node_id for one in placement.devices.values() if one.state in (IN, DRAINING) or one.silent}
    for name, node in sorted(health.items()):
        if node.up:
            yield from _reported(node)
        elif name in hosts:
            yield codes.HOST_DOWN(f"file host {name} is down", subject=name)
        elif node.report and node.report.role == "metadata" and now_ms - node.seen_ms < _GONE_MS:
            yield codes.GATEWAY_DOWN(f"gateway {name} is down", subject=name)
    for name, release in sorted(managers.items()):
        if release is None:
            yield codes.MANAGER_DOWN(f"manager {name} is unreachable", subject=name)


def is_reported_by(node: NodeHealth, condition: Condition) -> bool:
    """Whether the node has sent its own condition of this code and subject, with details that only it knows."""
    return any((one.code, one.subject) == (condition.code, condition.subject) for one in _reported(node))


def _reported(node: NodeHealth) -> Iterable[Condition]:
    """Gateways before 0.4.0 send only a line about snapshots, and managers before 0.4.0 pass on only that line."""
    if node.report is None:
        return ()
    return node.report.conditions or codes.SNAPSHOTS_OVERDUE.each([node.report.snapshot_warning])


def for_heartbeat(verdict: Verdict, node_id: str) -> tuple[Condition, ...]:
    """Select the conditions of a gateway that managers cannot derive themselves, within the limits of a heartbeat."""
    found = []
    for condition in verdict.conditions:
        kind = kind_of(condition)
        if kind is codes.CHECK_FAILED and (not verdict.ready or condition.subject == SHARDS):
            continue  # managers report the cause, as `gateway_unready` or `shard_unavailable`
        is_known = READINESS in kind.blocks or kind in _KNOWN_TO_MANAGERS
        if not is_known and (condition.subject or kind not in _OF_CENSUS):
            is_local = kind in _OF_ONE_NODE
            is_local |= kind in (codes.DATABASE_DISK_FULL, codes.DATABASE_DISK_NEARLY_FULL) and not condition.subject
            named = replace(condition, subject=node_id, message=f"on {node_id}, {condition.message}")
            found.append(
                Condition(*(text[: limits.CONDITION_CHARS_MAX] for text in astuple(named if is_local else condition)))
            )
    first = {condition.code: condition for condition in reversed(found)}
    found.sort(key=lambda condition: condition is not first[condition.code])  # many failed checks hide no other code
    return tuple(found[: limits.NODE_CONDITIONS_MAX])
