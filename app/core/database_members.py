"""Decides what a member of the replicated database does next, from the reports of all members.

Until members have ballots (database_majority.py), a write may be on only one disk. The rule is then: **a stopped
cluster is bootstrapped only when all members have reported their position, and only by the most advanced one.** An
unknown position blocks the bootstrap until an operator decides to continue without that member.

Manual: docs/internals/replicated-database.md.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, NamedTuple

from app.core.database_ballots import Ballot, Rank
from app.core.health.database_space import DatabaseSpace, member_space
from app.core.link_traffic import Period
from app.core.mariadb_versions import can_copy, series, upgrade_advice
from app.core.sick_members import Symptom, Vote, describe_symptom

CONTINUE_COMMAND: Final = "zapfs database continue-without"
STALLED_SECONDS: Final = 10.0  # without a majority, before a member stops for a bootstrap
REGROUP_SECONDS: Final = 40.0  # the same, while the others form a majority without a sick member
DISK_HANG_SECONDS: Final = 15.0  # for one write, before a member reports that it is not synced
DISK_HANG_STOP_SECONDS: Final = 30.0  # meanwhile the others report their disks, in case all hang at once
DETACHED_SECONDS: Final = 60.0  # outside a running cluster, before a member restarts to join it


class Phase(StrEnum):
    """What a member is doing. Only in WAITING is its server stopped, and its position final."""

    CHECKING = "checking"
    WAITING = "waiting"
    BOOTSTRAPPING = "bootstrapping"
    JOINING = "joining"
    SYNCED = "synced"
    DETACHED = "detached"  # the server runs, but is not part of a majority or does not respond


class Data(StrEnum):
    """What a member's directory contains."""

    INTACT = "intact"
    EMPTY = "empty"  # new, or lost with whatever it contained
    INCOMPLETE = "incomplete"  # a copy from a synced member was interrupted, so this member has no unique writes
    SINGLE = "single"  # the database of a server that is not a member yet
    DAMAGED = "damaged"


class MemberLineage(NamedTuple):
    """Which database a member has. At each election, and when an operator continues without a member, a new `branch`
    of a later `generation` leaves the branch `parent` at the position `fork`. `is_alone`: it is new or an operator's,
    and no other member has begun to join it."""

    database_id: str = ""
    branch: str = ""
    generation: int = 0
    parent: str = ""
    fork: int = -1
    is_alone: bool = False


@dataclass(frozen=True, slots=True)
class Report:
    """The state that a database member reports to the others.

    - `members`: the list that this member is configured with.
    - `position`: Galera's sequence number of the last applied write; -1 for none.
    - `token`: random; changes whenever the member enters WAITING.
    - `detail`: for operators.
    - `is_writer`: as of the last time that it was synced. Release 0.3.0 does not report it.
    - `bytes_free`, `bytes_total`: of the disk of its data. Release 0.5.0 and older report no total.
    - `is_operational`: its server has been synced, responds, and has a working disk. It may lack a majority, because a
      sick member can split the cluster.
    - `vote`: on the other members; None from release 0.4.0 and older, which support no probes.
    - `excluded`: the symptom of each member that this one keeps out of the cluster.
    - `returning`: the seconds until it readmits each of those whose probes are good again.
    - `bad_links`: the symptom of its link to each member that is not excluded, if that link has a fault.
    - `busy`: when its network link was last busy, in seconds relative to this report; None if that is unknown, as in
      release 0.5.0 and older.
    - `version`: of MariaDB, when its server was last started. `installed_version`: of the programs that a state
      transfer and its next start use. Release 0.5.0 and older report neither.
    - `acknowledges_alone`: its commits need no second disk. Once it is false, `position` is after all such commits.
    - `is_finalized`: it has seen that the database shuts out old gateways. Release 0.6.0 and older never report that.
    - `table_bytes`: the size of a full copy of it. `copied_percent`: None unless it joins or waits for its turn.
    """

    name: str
    members: tuple[str, ...]
    phase: Phase
    data: Data = Data.EMPTY
    lineage: MemberLineage = MemberLineage()  # noqa: RUF009 -- immutable
    position: int = -1
    token: str = ""
    detail: str = ""
    is_writer: bool = False
    bytes_free: int | None = None
    is_operational: bool = False
    vote: Vote | None = None
    excluded: Mapping[str, str] = field(default_factory=dict)
    returning: Mapping[str, int] = field(default_factory=dict)
    bad_links: Mapping[str, str] = field(default_factory=dict)
    busy: Period | None = None
    version: str = ""
    installed_version: str = ""
    bytes_total: int | None = None
    acknowledges_alone: bool = False
    is_finalized: bool = False
    ballot: Ballot | None = None
    table_bytes: int = 0
    copied_percent: int | None = None

    @property
    def rank(self) -> Rank | None:
        """None if it may have forgotten writes that it has confirmed."""
        if self.ballot is None or self.data not in (Data.INTACT, Data.INCOMPLETE):
            return None
        if self.data is Data.INCOMPLETE:
            return self.ballot.floor
        return Rank(max((fork.generation for fork in self.ballot.reached(self.position)), default=-1), self.position)

    @property
    def disk(self) -> DatabaseSpace | None:
        """None if it is unknown."""
        if self.bytes_free is None or self.bytes_total is None:
            return None
        return member_space(self.bytes_free, self.bytes_total)


Reports = Mapping[str, Report]
"""By name, the member's own included. A member that did not respond has no entry."""


class Action(StrEnum):
    """What a waiting member does."""

    WAIT = "wait"
    JOIN = "join"
    SET_ASIDE = "set aside"  # move the data away, then join
    BOOTSTRAP = "bootstrap"
    QUEUE = "queue"  # wait until another member has joined
    PROMISE = "promise"  # store the ballot, and keep waiting


class MemberDecision(NamedTuple):
    """The next action of a database member. `lineage`: of the cluster to join or to bootstrap. `ballot`: what an
    action other than waiting stores."""

    action: Action
    reason: str
    lineage: MemberLineage = MemberLineage()
    ballot: Ballot | None = None


class Donors(NamedTuple):
    """The members to ask first for a state transfer. `is_exclusive`: no other member may be asked."""

    names: tuple[str, ...] = ()
    is_exclusive: bool = False


ANY_DONOR: Final = Donors()


def decide(own: Report, earlier: Reports, latest: Reports, without: Collection[str] = ()) -> MemberDecision:
    """The next step of a waiting member. `without`: the members that an operator has given up.

    `earlier` was collected completely before `latest` began. Only if both agree was there a moment at which all members
    were waiting. A single round could miss a cluster that moves from one member to another while it is collected.
    """
    if symptom := exclusions(latest).get(own.name):
        cure = "it has free space" if symptom == Symptom.DISK_FULL else "the other members' probes succeed again"
        return wait(f"{_excluded_because(symptom)}. It rejoins when {cure}")
    if synced := [report for report in latest.values() if report.phase is Phase.SYNCED]:
        return _decide_beside_running(own, synced)
    needed = [name for name in own.members if name not in without]
    if missing := [name for name in needed if name not in latest]:
        holders = [report for report in latest.values() if report.data is Data.INTACT]
        waiting = [report for report in latest.values() if report.phase is Phase.WAITING]
        unknown = [*missing, *(report.name for report in waiting if report.data in (Data.EMPTY, Data.DAMAGED))]
        start = f"Start {'them' if len(missing) > 1 else 'it'}"
        reason = f"{', '.join(missing)} did not respond, and may have the latest writes. {start}"
        return wait(reason, unknown if holders else ())
    reports = [latest[name] for name in needed]
    for report in reports:
        if sorted(report.members) != sorted(own.members):
            return wait(f"{report.name} has other database_members; use the same list on all members")
        if report.phase is not Phase.WAITING:
            return wait(f"{report.name} is {report.phase}")
    if any(report.name not in earlier or earlier[report.name].token != report.token for report in reports):
        return wait("confirming that all members are waiting")
    return _decide_bootstrap(own, reports, is_forced=bool(without))


def stop_reason(own: Report, seconds: float, latest: Reports, without: Collection[str] = ()) -> str:
    """Why a member stops its running server and returns to WAITING; "" if it does not. `seconds`: for how long neither
    its phase has changed nor whether another member is synced."""
    others = [report for report in latest.values() if report.name != own.name]
    synced = [report for report in others if report.phase is Phase.SYNCED]
    if highest_promise(latest, own.lineage.database_id) > own.lineage.generation:
        return "the other members restart the database without it"
    for report in synced:
        if report.lineage.database_id == own.lineage.database_id and report.lineage.generation > own.lineage.generation:
            return f"an operator has continued without this member on {report.name}"
    if symptom := exclusions(latest).get(own.name):
        return _excluded_because(symptom)
    if own.phase in (Phase.SYNCED, Phase.BOOTSTRAPPING):
        return ""
    if synced:
        is_stuck = own.phase is Phase.DETACHED and seconds >= DETACHED_SECONDS
        return "it has not rejoined the running cluster" if is_stuck else ""
    # While too few members are reachable, a stop gains nothing, and Galera may still recover by itself.
    absent = sum(name not in latest and name not in without for name in own.members)
    is_complete = not absent or (absent == 1 and bool(others and own.ballot and own.ballot.members))
    is_regrouping = any(report.excluded for report in latest.values())
    if seconds >= (REGROUP_SECONDS if is_regrouping else STALLED_SECONDS) and is_complete:
        return "no member has a majority, so all restart from the most advanced one"
    return ""


def highest_promise(latest: Reports, database_id: str) -> int:
    """The generation before which no member may run that database; -1 if none has a ballot for it."""
    ballots = (report.ballot for report in latest.values() if report.ballot)
    return max((ballot.promised for ballot in ballots if ballot.database_id == database_id), default=-1)


def exclusions(latest: Reports) -> dict[str, str]:
    """The symptom of each member that a running cluster has excluded. A stopped cluster needs all its members."""
    synced = (report for report in latest.values() if report.phase is Phase.SYNCED)
    return {name: symptom for report in synced for name, symptom in report.excluded.items()}


def _excluded_because(symptom: str) -> str:
    return f"the other members have excluded it: {describe_symptom(symptom)}"


def choose_donors(own: Report, latest: Reports) -> Donors:
    """The synced members except the writer, whose commits a state transfer would delay. If a member has a newer
    MariaDB, only the others are allowed, and the writer comes last."""
    synced = [report for report in latest.values() if report.phase is Phase.SYNCED]
    suitable = sorted(_suitable_donors(own, synced), key=lambda report: report.is_writer)
    is_mixed = any(not can_copy(report.installed_version, own.installed_version) for report in latest.values())
    if is_mixed and suitable:
        return Donors(tuple(report.name for report in suitable), is_exclusive=True)
    return Donors(tuple(report.name for report in synced if not report.is_writer))


def _suitable_donors(own: Report, synced: Collection[Report]) -> list[Report]:
    return [report for report in synced if can_copy(report.installed_version, own.installed_version)]


def must_leave(own: Report, disk_blocked_seconds: float, latest: Reports) -> bool:
    """Whether a member whose disk hangs kills its server, which blocks all writes. It does so only if the others keep
    a majority with working disks, of which none may be about to be excluded."""
    leaving = {own.name, *(name for report in latest.values() if report.vote for name in report.vote.accused)}
    synced = sum(report.phase is Phase.SYNCED for report in latest.values() if report.name not in leaving)
    return disk_blocked_seconds >= DISK_HANG_STOP_SECONDS and 2 * synced > len(own.members)


def _decide_beside_running(own: Report, synced: Collection[Report]) -> MemberDecision:
    if own.data is Data.INTACT and not any(own.name in report.members for report in synced):
        return wait("it is not in the database_members of the running members, so it may have been replaced")
    decision = _decide_join(own, max(synced, key=lambda report: report.lineage.generation))
    if decision.action is not Action.WAIT and not _suitable_donors(own, synced):  # every attempt would fail
        versions = [report.installed_version for report in synced]
        return wait(upgrade_advice(own.installed_version, versions, "this machine"))
    return decision


def _decide_join(own: Report, donor: Report) -> MemberDecision:
    lineage = donor.lineage._replace(is_alone=False)
    if own.data in (Data.EMPTY, Data.INCOMPLETE):
        return MemberDecision(Action.JOIN, f"copying the database of {donor.name}", lineage)
    if own.lineage.database_id != lineage.database_id:
        return wait(f"this member has another database than {donor.name}; move it out of database_dir to join")
    if own.lineage.generation > lineage.generation:
        return wait(f"{donor.name} was given up by an operator, and must stop first")
    if own.data is Data.DAMAGED:
        return MemberDecision(Action.SET_ASIDE, "its data is damaged", lineage)
    is_before_fork = own.lineage.branch == lineage.parent and own.position <= lineage.fork
    if own.lineage.branch != lineage.branch and not is_before_fork:
        return MemberDecision(Action.SET_ASIDE, "it may have writes that the cluster has continued without", lineage)
    return MemberDecision(Action.JOIN, f"{donor.name} is synced", lineage)


def _decide_bootstrap(own: Report, reports: Collection[Report], *, is_forced: bool) -> MemberDecision:
    if damaged := [report.name for report in reports if report.data is Data.DAMAGED]:
        return wait(f"the data of {', '.join(damaged)} is damaged, and may have had the latest writes", damaged)
    holders = [report for report in reports if report.data in (Data.INTACT, Data.SINGLE)]
    if len({report.lineage.database_id or report.name for report in holders}) > 1:
        names = ", ".join(report.name for report in holders)
        return wait(f"{names} do not have the same database; move the unwanted ones out of database_dir")
    best = _most_advanced(holders or reports, compares_versions=all(report.version for report in reports))
    empty = [report.name for report in reports if report.data is Data.EMPTY]
    if empty and best.data is Data.INTACT and not best.lineage.is_alone:
        return wait(f"the data of {', '.join(empty)} is missing, and may have had the latest writes", empty)
    if best.name != own.name:
        return wait(f"{best.name} bootstraps the cluster")
    if best.data is not Data.INTACT:
        reason = "converting the single server" if holders else "creating a new database"
        return MemberDecision(Action.BOOTSTRAP, reason, MemberLineage(own.token, own.token, is_alone=True))
    if is_forced:
        old = own.lineage
        lineage = MemberLineage(old.database_id, own.token, old.generation + 1, old.branch, own.position, is_alone=True)
        return MemberDecision(Action.BOOTSTRAP, "an operator continues without other members", lineage)
    return MemberDecision(Action.BOOTSTRAP, "this member is the most advanced", own.lineage)


def _most_advanced(reports: Collection[Report], *, compares_versions: bool) -> Report:
    """Among equals, all members can join the oldest MariaDB. Every member must choose the same, so versions count only
    if no member has a release that ignores them."""

    def rank(report: Report) -> tuple[int, int, tuple[int, ...], str]:
        age = series(report.version) if compares_versions else ()
        return -report.lineage.generation, -report.position, age, report.name

    return min(reports, key=rank)


def wait(reason: str, unknown: Collection[str] = ()) -> MemberDecision:
    """The decision to wait. `unknown`: the members that an operator could give up."""
    advice = f". If that cannot be fixed, run `{CONTINUE_COMMAND} {' '.join(unknown)}`" if unknown else ""
    return MemberDecision(Action.WAIT, reason + advice)
