"""Decides when a running member acknowledges commits without a second disk.

Manual: docs/internals/replicated-database.md.
"""

from app.core.database_members import Phase, Report, Reports


def synced_peers(own: Report, latest: Reports) -> list[Report]:
    """The other members that can confirm this one's commits."""
    others = (report for report in latest.values() if report.name != own.name)
    return [one for one in others if one.phase is Phase.SYNCED and one.lineage.branch == own.lineage.branch]


def lacks_second_disk(own: Report, cluster_size: int, latest: Reports) -> bool:
    """Galera keeps its last member running after clean stops of the others, and counts one that is still copying."""
    others = [report for report in latest.values() if report.name != own.name]
    if not any(report.is_operational for report in others):
        cluster_size -= sum(report.phase is Phase.JOINING for report in others)
    return cluster_size <= 1


def acknowledges_alone(own: Report, cluster_size: int, latest: Reports) -> bool:
    """Whether a synced member needs no confirmations from now on."""
    if cluster_size > 1 and synced_peers(own, latest):
        return False
    return own.acknowledges_alone or lacks_second_disk(own, cluster_size, latest)
