"""The exchange between the census and the heartbeats: evidence from file hosts, and results for the status."""

from collections.abc import Sequence
from dataclasses import replace
from hashlib import sha256
from typing import NamedTuple

from app.core.cluster import ClusterState
from app.core.cluster.database import next_era
from app.core.cluster.state import DELETED
from app.core.health.census_report import CensusReport
from app.core.model import BlobId
from app.core.placement.cluster_map import OUT, NodeHealth, NodeReport, Placement
from app.ports.storage import DEVICE_DOWN
from app.services.cluster.last_copies import Health
from app.services.placement.fragments import member_devices


def basis_of(state: ClusterState) -> str:
    """A value that changes whenever the control state gives up something that objects may need."""
    placement = state.placement
    present = {number for number, device in placement.devices.items() if device.state != OUT}
    gone = [number for number in range(1, placement.numbered + 1) if number not in present]
    destroyed = sum(key.state == DELETED for key in state.kms_keys.values())
    era = next_era(state.database_position)  # accepting a restored database begins a new one
    return sha256(repr((state.restored, era, gone, destroyed)).encode()).hexdigest()[:16]


class DeviceEvidence(NamedTuple):
    """The reports of the devices.

    `up`, `fragments`: values that change when a device fails or returns, and when one is written to. `swept_lost`: lost
    blobs as sweeps count them; that is all of them if `is_swept`. `damaged`: some blobs that cannot be repaired.
    """

    up: object
    fragments: object
    swept_lost: int = 0
    is_swept: bool = True
    damaged: Sequence[BlobId] = ()


def evidence_of(placement: Placement, health: Health) -> DeviceEvidence:
    """Summarize the reports of the file hosts that are up."""
    reports = [one.report for name, one in health.items() if one.up and one.report and name in placement.nodes]
    members, ledgers = set(member_devices(placement)), [each for one in reports for each in one.ledger.values()]
    fragments = {each.number: each.fragments for one in reports for each in one.devices if each.status != DEVICE_DOWN}
    return DeviceEvidence(
        (members & fragments.keys(), len(placement.profiles)),
        fragments,
        sum(counts.lost for counts in ledgers),
        members <= fragments.keys() and not any(counts.unswept for counts in ledgers),
        [bytes.fromhex(blob_id) for one in reports for blob_id in one.damaged],
    )


def is_responsible(node_id: str, health: Health) -> bool:
    """Whether a gateway runs the census: the first ready one does. A lease would cost commits while nothing changes."""
    return node_id == min((one.node_id for one in _ready(health)), default=node_id)


def result_of(state: ClusterState, health: Health) -> CensusReport | None:
    """The result that counts for the status; None if no node has sent one."""
    ready = _ready(health)
    last = max((one for one in health.values() if one.report and one.report.census), key=_seen_ms, default=None)
    report = min(ready, key=lambda one: one.node_id, default=last.report if last else None)
    if report is None or (result := report.census) is None:
        return None
    if not ready:
        result = replace(result, unconfirmed="no gateway can check them")
    return as_of(state, result)


def as_of(state: ClusterState, result: CensusReport) -> CensusReport:
    """A result confirms nothing once the control state has given up more than it takes into account."""
    if result.unconfirmed or result.basis == basis_of(state):
        return result
    return replace(result, unconfirmed="the database, devices or keys have changed since the last check")


def without_settled_losses(state: ClusterState, health: Health) -> Health:
    """Remove the lost blobs from the counts of sweeps if the census has shown that they are garbage, or that their loss
    was acknowledged."""
    lost = evidence_of(state.placement, health).swept_lost
    found = result_of(state, health) if lost else None
    if found is None or found.loss or found.unconfirmed or lost > found.swept_lost:
        return health
    return {name: replace(one, report=one.report and _without_lost(one.report)) for name, one in health.items()}


def _without_lost(report: NodeReport) -> NodeReport:
    ledger = dict(report.ledger)
    for number, counts in ledger.items():
        if counts.lost:
            without_margin = replace(counts, hosts_survived=None, disks_survived=None, zones_survived=None)
            ledger[number] = replace(counts if counts.reduced else without_margin, lost=0)
    return replace(report, ledger=ledger)


def _ready(health: Health) -> list[NodeReport]:
    return [
        one.report for one in health.values() if one.up and one.report and one.report.census and not one.report.unready
    ]


def _seen_ms(node: NodeHealth) -> int:
    return node.seen_ms
