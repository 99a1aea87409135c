"""Keeps an outage from lowering the redundancy of objects permanently. Manual: docs/internals/cluster.md.

The default profile follows the number of hosts, and an object keeps its profile. If one of three hosts is marked out,
new objects therefore have two copies, even after it returns. Only a conversion, which reads the whole database, can
correct that. If the host stays in the layout, they are written to two of their three homes, and repair adds the third.
rebuilds.py decides that; this module reports the objects of the outages in which it was marked out anyway.
"""

from collections.abc import Collection, Iterator
from dataclasses import replace
from typing import NamedTuple

from app.core.cluster import ClusterState
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.placement.cluster_map import (
    STANDARD,
    NodeHealth,
    Profile,
    RedundancyCounts,
)
from app.services.cluster.last_copies import Health
from app.services.cluster.moves import conversion_command


def is_empty(profile: Profile, health: Collection[NodeHealth]) -> bool:
    """Whether the file hosts have compared all groups, and found no chunk."""
    reports = [node.report for node in health if node.up and node.report and node.report.devices]
    ledgers = [report.ledger.get(str(profile.number)) for report in reports]
    return bool(ledgers) and all(
        one and replace(one, verified_ms=0, dependence=None) == RedundancyCounts() for one in ledgers
    )


class WeakObjects(NamedTuple):
    """The objects of STANDARD that have less redundancy than its default profile has now."""

    profiles: tuple[Profile, ...] = ()
    is_convertible: bool = False  # a conversion would rewrite no other objects, so it needs no request


def weak_objects(state: ClusterState, health: Health) -> WeakObjects:
    """None are reported for separate roles, or once an operator has defined STANDARD."""
    placement = state.placement
    standard = placement.profile_for(STANDARD)
    if not (state.roster.is_spread and placement.automatic and standard):
        return WeakObjects()
    former = [
        profile
        for profile in placement.profiles_in_use()
        if profile.storage_class == STANDARD and profile != standard and _has_chunks(profile, health)
    ]
    weaker = tuple(profile for profile in former if profile.parity < standard.parity)
    return WeakObjects(weaker, len(weaker) == len(former))


def _has_chunks(profile: Profile, health: Health) -> bool:
    ledgers = (node.report.ledger.get(str(profile.number)) for node in health.values() if node.up and node.report)
    return any(counts.full or counts.reduced or counts.critical for counts in ledgers if counts)


def weak_object_conditions(state: ClusterState, health: Health) -> Iterator[Condition]:
    """Report the `weak_objects`."""
    weak = weak_objects(state, health)
    standard = state.placement.profile_for(STANDARD)
    if not (weak.profiles and standard):
        return
    remedy = f"run `{conversion_command(standard)}`"
    if _will_be_converted(state, weak):
        remedy = "wait until they are converted; `zapfs admin cluster status` shows the progress"
    stored_as = " or ".join(profile.text for profile in weak.profiles)
    message = f"objects that were written with fewer hosts in service have {stored_as} instead of {standard.text}"
    yield codes.LAYOUT_DEGRADED(message, subject=STANDARD, remedy=remedy)


def _will_be_converted(state: ClusterState, weak: WeakObjects) -> bool:
    """The coordinator begins one conversion for each profile, and does not repeat one that was cancelled."""
    conversions = [one for one in state.placement.conversions if one.storage_class == STANDARD]
    if any(not one.finished for one in conversions):
        return True
    if any(profile.number not in state.roster.former_profiles for profile in weak.profiles):
        return weak.is_convertible
    return not any(one.failed or one.problem for one in conversions)
