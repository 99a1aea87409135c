"""Decides when a running member acknowledges commits without a second disk, and when its ballot may change.

Manual: docs/internals/replicated-database.md.
"""

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from app.core.database_ballots import Ballot
from app.core.database_members import Phase, Report, Reports

UNCONFIRMED_SECONDS: Final = 5.0  # before a member stops whose commits no other can confirm
_MEMBERS_MIN: Final = 3  # fewer have no majority without one of them


def acknowledges_alone(own: Report, cluster_size: int, latest: Reports) -> bool:
    """Whether a synced member needs no confirmations from now on. With a ballot, only a founder begins like that."""
    if cluster_size > 1 and _synced_peers(own, latest):
        return False
    return own.acknowledges_alone or (own.ballot is None and _lacks_second_disk(own, cluster_size, latest))


def is_unconfirmed(own: Report, cluster_size: int, latest: Reports) -> bool:
    """Whether a member can acknowledge nothing, and only keeps the others from restarting with it."""
    needs_second_disk = own.phase is Phase.SYNCED and own.ballot is not None and not own.acknowledges_alone
    return needs_second_disk and _lacks_second_disk(own, cluster_size, latest)


def may_confirm(own: Report, latest: Reports) -> bool:
    """Whether a member that has caught up may admit gateways. A new one must not while a majority of the recorded list
    could restart without it, so it waits until two members have noticed it."""
    peers = _synced_peers(own, latest)
    if own.ballot is None or own.acknowledges_alone or any(one.acknowledges_alone for one in peers):
        return True
    lists = [one.ballot.members if one.ballot else () for one in peers]
    return any(own.name in members for members in lists) or lists.count(()) >= min(2, len(own.members) - 1)


def ballot_after_flush(own: Report, cluster_size: int, in_cluster: Collection[str], latest: Reports) -> Ballot | None:
    """The ballot that a synced member may store once it has flushed the writes up to its position."""
    ballot, members = own.ballot, tuple(sorted(own.members))
    everyone = [own, *(one for one in _synced_peers(own, latest) if tuple(sorted(one.members)) == members)]
    is_whole = len(everyone) == len(members) == cluster_size
    if is_whole and len(members) < _MEMBERS_MIN and all(not one.ballot or not one.ballot.members for one in everyone):
        return None
    if ballot is None:
        is_due = is_whole and len(members) >= _MEMBERS_MIN and all(one.is_finalized for one in everyone)
        return Ballot.first(own.lineage.database_id, own.lineage.generation, own.lineage.branch) if is_due else None
    if is_whole and len(members) < _MEMBERS_MIN:
        return replace(ballot, members=())
    sealed = [one for one in everyone if one.ballot and not one.acknowledges_alone and one.position <= own.position]
    if is_whole and len(sealed) == len(members):
        return replace(ballot.settling(own.lineage.generation), members=members)
    if any(one.ballot and one.ballot.settled == own.lineage.generation for one in sealed):
        ballot = ballot.settling(own.lineage.generation)
    return ballot if set(in_cluster) <= set(ballot.members) else replace(ballot, members=())


def _synced_peers(own: Report, latest: Reports) -> list[Report]:
    others = (report for report in latest.values() if report.name != own.name)
    return [one for one in others if one.phase is Phase.SYNCED and one.lineage.branch == own.lineage.branch]


def _lacks_second_disk(own: Report, cluster_size: int, latest: Reports) -> bool:
    """Galera keeps its last member running after clean stops of the others, and counts one that is still copying."""
    others = [report for report in latest.values() if report.name != own.name]
    if not any(report.is_operational for report in others):
        cluster_size -= sum(report.phase is Phase.JOINING for report in others)
    return cluster_size <= 1
