"""Decides what a waiting member does once members have ballots, with which a majority restarts without the others.

The invariant: **every acknowledged write is on two disks, or on the disk of a member without which a majority has
durably promised not to restart.** All members but one therefore include a disk with each write, so the most advanced of
them has all. They never confirm the old branch again, so the absent one can acknowledge nothing.

Change tests/model/majority.pml before this rule. Manual: docs/internals/replicated-database.md.
"""

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from app.core.database_ballots import FORCED_GENERATIONS, Ballot, Fork
from app.core.database_members import (
    Action,
    Data,
    MemberDecision,
    MemberLineage,
    Phase,
    Report,
    Reports,
    decide,
    highest_promise,
    wait,
)
from app.core.mariadb_versions import series

ABSENT_SECONDS: Final = 20.0  # before a restart without a member; longer than SQL_READ_LEASE_SECONDS
_TURN_SECONDS: Final = 3.0  # for a member that is earlier in the order to begin its join
_STALLED_COPY_SECONDS: Final = 300.0  # without progress, before the next member no longer waits for it
_NEEDS_ALL: Final = "a restart needs all members, because they have not all been synced since"


def next_step(
    own: Report, earlier: Reports, latest: Reports, without: Collection[str] = (), waited_s: float = 0.0
) -> MemberDecision:
    """As `decide`, which applies until there are ballots. `waited_s`: for how long `situation` has been the same."""
    if synced := [report for report in latest.values() if report.phase is Phase.SYNCED]:
        donor = max(synced, key=lambda report: report.lineage.generation)
        if highest_promise(latest, donor.lineage.database_id) > donor.lineage.generation:
            return wait(f"{donor.name} runs an earlier generation of the database, and must stop first")
        decision = decide(own, earlier, latest, without)
        if decision.action is Action.WAIT or donor.ballot is None:
            return decision
        return _delay_join(own, donor, latest, waited_s) or _join(own, donor.ballot, decision)
    waiting = {
        name: _with_ballot(report)
        for name, report in latest.items()
        if report.phase is Phase.WAITING and sorted(report.members) == sorted(own.members) and name not in without
    }
    holders = [report for report in waiting.values() if report.data in (Data.INTACT, Data.SINGLE)]
    databases = {report.lineage.database_id or report.name for report in holders}
    if len(databases) != 1 or highest_promise(latest, holders[0].lineage.database_id) < 0:
        return _decide_without_ballots(own, earlier, latest, without)
    best = min(holders, key=_order)
    if lacking := _lacking(best, waiting.values(), waiting, without):
        return _wait_for(lacking, own, latest)
    if best.name != own.name:
        return _vote(waiting[own.name], best, latest)
    is_anyone_absent = not waiting.keys() >= {*own.members, *(own.ballot.members if own.ballot else ())}
    if is_anyone_absent and waited_s < ABSENT_SECONDS and not without:
        return wait(f"a majority is waiting, and restarts the database by itself after {ABSENT_SECONDS:.0f} s")
    return _stand(best, waiting, latest, without)


def situation(latest: Reports) -> set[object]:
    """Changes when a member that can vote has restarted, when one becomes synced, and when a copy advances."""
    reports = latest.values()
    found: set[object] = {one.name for one in reports if one.phase is Phase.SYNCED}
    found |= {(one.name, one.copied_percent) for one in reports if one.phase is Phase.JOINING and found}
    return found | {one.token for one in reports if one.phase is Phase.WAITING and _with_ballot(one).rank}


def restarts_by_itself(latest: Reports) -> bool:
    """For the status: whether the responding members are expected to restart a stopped database without the others."""
    voters = [one for one in latest.values() if one.ballot and (one.rank or one.phase is not Phase.WAITING)]
    return any(_have_all_writes(one, voters) for one in voters)


def loses_nothing(own: Report, start: MemberDecision) -> bool:
    """Whether the cluster that a member starts or joins has all the acknowledged writes that this one has ever had."""
    generation, branch = own.lineage.generation, own.lineage.branch
    if own.ballot and not branch:
        generation, _, branch = own.ballot.forks[-1]
    is_ancestor = start.ballot is not None and any(fork.branch == branch for fork in start.ballot.forks)
    is_elected = is_ancestor and start.lineage.generation - generation < FORCED_GENERATIONS
    return is_elected or branch == start.lineage.branch


def _decide_without_ballots(own: Report, earlier: Reports, latest: Reports, without: Collection[str]) -> MemberDecision:
    decision = decide(own, earlier, latest, without)
    holders = sum(report.data is Data.INTACT for report in latest.values())
    if decision.action is Action.WAIT and holders == len(latest) == len(own.members) - 1 > 1 and not without:
        return decision._replace(reason=f"{_NEEDS_ALL} the finalization of the upgrade. {decision.reason}")
    return decision


def _with_ballot(report: Report) -> Report:
    """A member that has data but no ballot for it takes part only when all members are present."""
    lineage = report.lineage
    if report.data is not Data.INTACT or (report.ballot and report.ballot.database_id == lineage.database_id):
        return report
    return replace(report, ballot=Ballot.first(lineage.database_id, lineage.generation, lineage.branch))


def _order(report: Report) -> tuple[int, int, tuple[int, ...], str]:
    """The most advanced first. Among equals, all members can join the oldest MariaDB."""
    generation, position = report.rank if report.rank and report.data is Data.INTACT else (-1, -1)
    return -generation, -position, series(report.version), report.name


def _lacking(best: Report, voters: Collection[Report], waiting: Reports, without: Collection[str]) -> list[str]:
    """The members that may have an acknowledged write which `best` lacks."""
    assert best.rank is not None
    same = (one for one in voters if one.ballot and one.ballot.database_id == best.lineage.database_id)
    behind = [one for one in same if one.rank and one.rank <= best.rank]
    unknown = set(best.members).difference(without, (one.name for one in behind))
    unfilled = {
        one.name
        for one in waiting.values()
        if (one.data is Data.INCOMPLETE and (without or not one.rank))
        or (one.data is Data.EMPTY and best.lineage.is_alone)
    }
    if unknown <= unfilled or (not without and _have_all_writes(best, behind)):
        return []
    return sorted(unknown - unfilled)


def _have_all_writes(best: Report, voters: Collection[Report]) -> bool:
    """Whether each acknowledged write is on the disk of one of `voters`, by the list that `best` has recorded."""
    members = best.ballot.members if best.ballot else ()
    ballots = {one.name: one.ballot for one in voters if one.ballot and one.ballot.members == members}
    absent = set(members) - ballots.keys()
    if len(absent) > 1 or len(members) <= 2 * len(absent):
        return False
    settled = max(ballot.settled for ballot in ballots.values())
    return all(name in ballots or at <= settled for one in ballots.values() for name, at in one.pledges.items())


def _wait_for(lacking: Collection[str], own: Report, latest: Reports) -> MemberDecision:
    for report in (latest[name] for name in lacking if name in latest):
        if sorted(report.members) != sorted(own.members):
            return wait(f"{report.name} has other database_members; use the same list on all members")
        if report.phase is not Phase.WAITING:
            return wait(f"{report.name} is {report.phase}")
    lost = [name for name in own.members if name not in latest or latest[name].data in (Data.EMPTY, Data.DAMAGED)]
    reason = "; ".join(_why_needed(name, latest) for name in lacking)
    if any(one.data is Data.INTACT and not (one.ballot and one.ballot.members) for one in latest.values()):
        reason = f"{_NEEDS_ALL} the finalization of the upgrade, a change of members or the loss of a ballot. {reason}"
    return wait(reason, lost or lacking)


def _why_needed(name: str, latest: Reports) -> str:
    if name in latest:
        state = "missing" if latest[name].data is Data.EMPTY else latest[name].data
        return f"the data of {name} is {state}, and may have had the latest writes"
    ballots = [report.ballot for report in latest.values() if report.ballot]
    settled = max(ballot.settled for ballot in ballots)
    if any(ballot.pledges.get(name, -1) > settled for ballot in ballots):
        return (
            f"{name} did not respond. It last restarted the database, and may have writes on its disk alone. Start it"
        )
    return f"{name} did not respond, and may have the latest writes. Start it"


def _vote(own: Report, best: Report, latest: Reports) -> MemberDecision:
    assert best.ballot is not None
    generation = best.ballot.promised
    is_proposed = best.ballot.candidate == best.name and generation >= highest_promise(latest, best.ballot.database_id)
    if is_proposed and own.ballot and own.ballot.promised < generation:
        ballot = own.ballot.promising(generation, best.name)
        return MemberDecision(Action.PROMISE, f"voting for {best.name}", ballot=ballot)
    return wait(f"{best.name} is the most advanced, and will restart the database")


def _stand(own: Report, waiting: Reports, latest: Reports, without: Collection[str]) -> MemberDecision:
    """The first phase of Paxos. A report with the promise stays true, however old it is."""
    ballot = own.ballot
    assert ballot is not None
    proposal = ballot.promised, own.name
    voters = {
        n: one for n, one in waiting.items() if one.ballot and (one.ballot.promised, one.ballot.candidate) == proposal
    }
    others = {name: report for name, report in latest.items() if name not in voters}
    step = FORCED_GENERATIONS if without else 1
    is_too_low = ballot.promised < ballot.forks[-1].generation + step
    if own.name not in voters or is_too_low or highest_promise(others, ballot.database_id) >= ballot.promised:
        generation = max(ballot.promised, highest_promise({**latest, **waiting}, ballot.database_id)) + step
        return MemberDecision(Action.PROMISE, "asking for votes", ballot=ballot.promising(generation, own.name))
    if _lacking(own, voters.values(), waiting, without):
        return wait("asking for votes")
    parent = "".join(fork.branch for fork in ballot.reached(own.position)[-1:])
    is_alone = bool(without) or own.lineage.is_alone
    lineage = MemberLineage(ballot.database_id, own.token, ballot.promised, parent, own.position, is_alone)
    reason = "an operator continues without other members" if without else "this member is the most advanced"
    founded = ballot.founding(Fork(ballot.promised, own.position, own.token))
    return MemberDecision(Action.BOOTSTRAP, reason, lineage, founded)


def _delay_join(own: Report, donor: Report, latest: Reports, waited_s: float) -> MemberDecision | None:
    """A member without a ballot may have forgotten a promise, of which any two others with data would know. Members
    then copy one at a time."""
    others = [report for report in latest.values() if report.name != own.name]
    is_known = own.ballot and own.ballot.database_id == donor.lineage.database_id
    holders = {report.name for report in others if report.data is Data.INTACT}
    if not (is_known or donor.acknowledges_alone or len(holders) >= min(2, len(own.members) - 1)):
        names = " or ".join(name for name in own.members if name != own.name and name not in holders)
        return wait(f"it joins when {names} responds, which may know of a later restart")
    copying = [one.name for one in others if one.phase is Phase.JOINING and not one.is_operational]
    ahead = sorted(one.name for one in others if one.phase is Phase.WAITING and _order(one) < _order(own))
    if waited_s < (_STALLED_COPY_SECONDS if copying else _TURN_SECONDS * len(ahead)):
        return MemberDecision(Action.QUEUE, f"members copy one at a time, and {(copying or ahead)[0]} is first")
    return None


def _join(own: Report, donor: Ballot, decision: MemberDecision) -> MemberDecision:
    if own.ballot is None or own.ballot.database_id != donor.database_id:
        joined = Ballot(donor.database_id).joining(donor, None)
        keeps_data = own.data is Data.INTACT and decision.action is Action.JOIN
        return decision._replace(ballot=replace(joined, members=()) if keeps_data else joined)
    if own.data is Data.INTACT and own.ballot.is_prefix(own.position, donor):
        decision = MemberDecision(Action.JOIN, "the cluster has all of its writes", decision.lineage)
    elif own.data is Data.INTACT:
        decision = MemberDecision(Action.SET_ASIDE, "it may have writes that the cluster lacks", decision.lineage)
    return decision._replace(ballot=own.ballot.joining(donor, own.rank))
