"""Decides which members of the replicated database are sick, from the probes between their supervisors.

Every commit waits for every member, so one that is alive but badly connected or starved stops them all. Each member
judges its own links (`review`) and publishes a Vote. A member is evicted only by a majority whose members all accuse it
and all trust each other (`evictable`). No member accuses one that it has trusted within VOTE_CHANGE_SECONDS, or the
reverse, and votes expire sooner. Two majorities share a member, so neither can evict a member of the other.

A full link looks like a faulty one, and excluding its machine only turns slow requests into failed ones. An accusation
therefore begins only while commits wait, and rests only on the bad probes that the peer's traffic does not explain
(link_traffic.py). Trust, and the end of an accusation, depend on all probes.

Every member also stores every row, so one with a full disk stops all uploads. It is accused in the same way, but only
by members that have ample space and that trust a majority with ample space (`note_disks`).

Times are seconds of the member's own monotonic clock. Manual: docs/internals/replicated-database.md.
"""

import math
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum, StrEnum, auto
from itertools import combinations, compress, dropwhile, pairwise
from statistics import fmean, median
from typing import Final, NamedTuple

from app.core.health.database_space import FULL_SYMPTOM, DatabaseSpace
from app.core.link_traffic import NEVER, Period

PEER_TABLE: Final = "zapfs_member.peer"
"""A supervisor publishes its view of the other members in this table, which is in memory and is not replicated."""
PEER_ROW_SECONDS_MAX: Final = 15  # an older row shows that the supervisor does not run properly
PROBE_INTERVAL_SECONDS: Final = 1.0
PROBE_SECONDS_MAX: Final = 1.5  # for each of a probe's two steps
VOTE_SECONDS_MAX: Final = 3.0  # from the request for a vote until its last use in an eviction
VOTE_CHANGE_SECONDS: Final = 4.0
HOLD_SECONDS: Final = 10.0  # of good probes before the first return; doubles with each exclusion
HOLD_SECONDS_MAX: Final = 640.0
COMMIT_LATE_SECONDS: Final = 0.1  # of waiting for the other members; half of TCP's shortest retransmission timeout
COMMIT_LATE_VALID_SECONDS: Final = 30.0  # as long as the probes that were bad at that time
LASTING_LOSS: Final = "lasting_loss"
"""The symptom of a link whose loss traffic could explain. It is reported, but is no reason for an accusation."""
LASTING_LOSS_SECONDS: Final = 600.0
_FORGIVEN_SECONDS: Final = 3600.0  # without an exclusion, after which the hold starts again at HOLD_SECONDS
_RECOVERED_SECONDS: Final = 3.0  # of good probes, before an operator is told so
_WINDOW_SECONDS: Final = 30.0
_LATE_SECONDS: Final = 0.2  # just below TCP's shortest retransmission timeout
_ROUND_TRIPS: Final = 10  # that a probe may take in addition, so that distance is no symptom
_RECENT: Final = 8  # probes
_BAD_OF_RECENT: Final = 4
_BAD_OF_WINDOW: Final = 10
_LOSS_OF_SICK: Final = 0.06  # of recent packets; with that, two bad probes suffice
_LOSS_OF_HEALTHY: Final = 0.03  # at most, to end an accusation and to serve as a comparison
_OUTAGE_SECONDS: Final = 9.0  # Galera removes a dead member sooner
_DELAY_SECONDS_MIN: Final = 0.1  # of a bad probe, in addition to the time by which it was late
_POOR_SECONDS: Final = 2.0  # the delays of the recent probes of a link that is not trusted
_CONTRAST: Final = 4  # a sick member's link has this many times the delays of a healthy one
_STARVED_CONTRAST: Final = 12  # of the probes' durations, because load also makes some machines busier than others
_STARVED_SECONDS: Final = 8.0  # of delays within the window, so that a burst of work is no symptom
_OVERLOAD: Final = 12.0  # runnable tasks per processor
_QUEUED_SECONDS: Final = 0.06  # above the shortest round trip; more than a delayed acknowledgement
_ROUND_TRIP_SECONDS_PER_LOSS: Final = 1.0  # the kernel's estimate includes the waits for lost acknowledgements


class Symptom(StrEnum):
    """Why a member is accused; usually the most likely cause of bad probes. The values are metric labels, and are sent
    to other members."""

    MTU = "mtu"
    PACKET_LOSS = "packet_loss"
    FLAPPING = "flapping"
    LOW_BANDWIDTH = "low_bandwidth"
    STARVED = "starved"
    DISK_FULL = FULL_SYMPTOM


_OF_LOAD: Final = (Symptom.PACKET_LOSS, Symptom.LOW_BANDWIDTH, Symptom.STARVED)
_DESCRIPTIONS: Final[Mapping[str, str]] = {
    Symptom.MTU: "large packets are lost, probably because of an MTU mismatch",
    Symptom.PACKET_LOSS: "its link loses packets",
    Symptom.FLAPPING: "its link is flapping",
    Symptom.LOW_BANDWIDTH: "its link has very low bandwidth or is congested",
    Symptom.STARVED: "it responds slowly although its link works, probably because of CPU starvation",
    Symptom.DISK_FULL: "its disk is full",
}


def describe_symptom(symptom: str) -> str:
    """For operators. The symptom of a later release is shown as it is."""
    return _DESCRIPTIONS.get(symptom, symptom)


class Reach(Enum):
    """How far a probe got."""

    NOTHING = auto()
    KERNEL = auto()  # the machine acknowledged the request, but the supervisor did not respond
    RESPONSE = auto()  # the supervisor responded in small packets, but no large packet returned
    TRANSFER = auto()


class LinkSample(NamedTuple):
    """One probe of a peer that supports them."""

    ended_s: float
    seconds: float
    reach: Reach
    round_trip_s: float = 0.0  # the kernel's current estimate; 0 if unknown
    shortest_round_trip_s: float = 0.0
    loss: float = 0.0  # the share of the sent packets that were lost
    peer_busy: Period | None = NEVER  # when the peer's link was last busy; None if its response does not say
    own_busy: Period | None = NEVER

    @property
    def period(self) -> Period:
        return Period(self.ended_s - self.seconds, self.ended_s)

    @property
    def is_silent(self) -> bool:
        return self.reach in (Reach.NOTHING, Reach.KERNEL)


@dataclass(frozen=True, slots=True)
class Link:
    """What a member knows about one peer."""

    probes: tuple[LinkSample, ...] = ()
    delays: tuple[float, ...] = ()  # seconds that each probe has cost; 0 unless it was bad, that is failed or late
    is_erratic: bool = False  # the probes show a symptom
    loss: float = 0.0  # the mean of the recent probes
    lossy: Period = NEVER  # the latest period of packet loss, with no interruption longer than the window
    outage_s: float = 0.0  # for how long the peer has not responded at all
    absent_s: float = -math.inf  # when it was last outside Galera's cluster
    is_known: bool = False  # the last attempt was a probe, not a refusal or the response of an older release
    distance_s: float = math.inf  # the shortest round trip
    is_trusted: bool = False
    trusted_s: float = -math.inf  # when it was last trusted
    accused_s: float = -math.inf  # when it was last accused
    symptom: str = ""  # while it is accused
    unwell_s: float = -math.inf  # when its probes were last not good
    exclusions: int = 0  # recent ones, for the backoff
    excluded_s: float = -math.inf  # when it was last excluded
    first_excluded_s: float = -math.inf  # when that exclusion began
    is_due_to_load: bool = False  # that exclusion has a symptom that load can cause, and that ended with the load
    lacks_space: bool = False  # the peer's disk is a reason to accuse it
    is_needed: bool = False  # despite its disk, so that an accusation for a full disk ends without a hold

    @property
    def hold_s(self) -> float:
        """For how long the probes must be good before an accusation ends."""
        return min(HOLD_SECONDS * 2.0 ** min(max(self.exclusions - 1, 0), 16), HOLD_SECONDS_MAX)

    @property
    def is_poor(self) -> bool:
        """Whether the link is known to work badly or not at all."""
        return self.is_known and (sum(self.delays[-_RECENT:]) >= _POOR_SECONDS or self.loss >= _LOSS_OF_SICK)

    @property
    def recent_bad(self) -> int:
        return sum(map(bool, self.delays[-_RECENT:]))

    @property
    def is_good(self) -> bool:
        return self.is_known and not self.is_poor and not self.probes[-1].is_silent

    @property
    def is_disturbed(self) -> bool:
        """Whether the probes are bad enough to tell an operator."""
        return self.is_erratic and self.is_poor and self.recent_bad > 1

    @property
    def needs_large_probes(self) -> bool:
        return bool(self.symptom) or self.loss > _LOSS_OF_HEALTHY or self.recent_bad > 0


@dataclass(frozen=True, slots=True)
class Vote:
    """A member's judgment of the others. `accused`: the symptom of each."""

    accused: Mapping[str, str] = field(default_factory=dict)
    trusted: tuple[str, ...] = ()


class _Situation(NamedTuple):
    """What the judgment of one link depends on, besides its probes. See `review`."""

    links: Mapping[str, Link]
    now_s: float
    is_donor: bool
    load: float
    do_commits_wait: bool


def record(link: Link, probe: LinkSample | None) -> Link:
    """Add a probe. None: the peer's state is unknown, because its supervisor is stopped or supports no probes."""
    if probe is None:
        return replace(link, is_known=False)
    expired = sum(probe.ended_s - earlier.ended_s > _WINDOW_SECONDS for earlier in link.probes)
    distance_s = link.distance_s
    if probe.shortest_round_trip_s:  # it rises slowly, so that a new route is accepted, but a full queue is not
        distance_s = min(probe.shortest_round_trip_s, distance_s + 0.0001)
    allowed_s = _LATE_SECONDS + (_ROUND_TRIPS * distance_s if distance_s < math.inf else 0.0)
    probes = (*link.probes[expired:], probe)
    late_s = probe.seconds - allowed_s if probe.reach is Reach.TRANSFER else PROBE_SECONDS_MAX
    delays = (*link.delays[expired:], late_s + _DELAY_SECONDS_MIN if late_s > 0 else 0.0)
    outage_s = link.outage_s + probe.seconds if probe.is_silent else 0.0
    link = _with_probes(replace(link, outage_s=outage_s, distance_s=distance_s, is_known=True), probes, delays)
    if probe.ended_s - link.lossy.ended_s > _WINDOW_SECONDS:
        link = replace(link, lossy=NEVER)
    if link.loss > _LOSS_OF_HEALTHY and link.recent_bad:
        link = replace(link, lossy=Period(probe.ended_s if link.lossy == NEVER else link.lossy.began_s, probe.ended_s))
    return link


def note_disks(
    links: Mapping[str, Link],
    disks: Mapping[str, DatabaseSpace],
    own: DatabaseSpace | None,
    operational: Collection[str],
    in_cluster: Collection[str],
) -> dict[str, Link]:
    """Judge the peers' disks, for the next `review`. `disks`: those that are known. `operational`: as in Report.

    A peer that is still in the cluster is accused only beside a healthy majority: it may be needed to evict a sick
    member. One that has left stays accused until its space is ample, or until this member's disk is full too.
    """
    spacious = {name for name in operational if name in disks and disks[name].is_ample}
    allies = sum(link.is_trusted for name, link in links.items() if name in spacious)
    has_majority = own is not None and own.is_ample and 2 * (allies + 1) > len(links) + 1
    is_own_full = own is not None and own.is_full
    noted = {}
    for name, link in links.items():
        is_needed = not has_majority if name in in_cluster else is_own_full
        disk = disks.get(name)
        if link.symptom == Symptom.DISK_FULL:
            lacks_space = disk is None or not disk.is_ample
        else:
            lacks_space = has_majority and disk is not None and disk.is_full
        noted[name] = replace(link, lacks_space=lacks_space and not is_needed, is_needed=is_needed)
    return noted


def review(
    links: Mapping[str, Link],
    in_cluster: Collection[str],
    now_s: float,
    donors: Collection[str] = (),
    load: float = 0.0,
    *,
    do_commits_wait: bool = True,
) -> tuple[dict[str, Link], Vote]:
    """The links to all other members after a new judgment, and the vote that is valid at `now_s`.

    `in_cluster`: the members that Galera waits for. `donors`: those that may be busy with a state transfer for another
    member. If that counted as starvation, each return could cause the next exclusion. `load`: this machine's runnable
    tasks per processor. An overloaded member cannot tell a starved peer from the overload of all. `do_commits_wait`:
    commits have recently waited for other members.
    """
    reviewed = {}
    for name, link in links.items():
        seen = _Situation(links, now_s, name in donors, load, do_commits_wait)
        reviewed[name] = _review_link(link if name in in_cluster else replace(link, absent_s=now_s), seen)
    accused = {name: link.symptom for name, link in reviewed.items() if link.symptom}
    return reviewed, Vote(accused, tuple(name for name, link in reviewed.items() if link.is_trusted))


def network_symptom(link: Link) -> str:
    """The current fault of a link, whether or not a member can be blamed for it. "" without one, and if the traffic at
    either end explains it, unless packets have been lost for LASTING_LOSS_SECONDS."""
    is_lasting = link.is_known and link.lossy.ended_s - link.lossy.began_s >= LASTING_LOSS_SECONDS
    return _unexplained_symptom(link) or (LASTING_LOSS if is_lasting else "")


def _unexplained_symptom(link: Link) -> str:
    if not link.is_disturbed:
        return ""
    link = _without_traffic(link, (probe.own_busy for probe in link.probes))
    symptom = _diagnose(link) if link.is_disturbed else ""
    return "" if symptom == Symptom.STARVED else symptom  # that may be this machine's own load


def is_congested(link: Link) -> bool:
    """Whether the link has the symptoms of a fault, but the traffic at either end explains them."""
    return link.is_disturbed and _diagnose(link) is not Symptom.STARVED and not _unexplained_symptom(link)


def seconds_until_return(link: Link, now_s: float) -> int | None:
    """The rest of the hold of an accused peer. None while its probes are not good."""
    good_s = now_s - link.unwell_s
    return math.ceil(link.hold_s - good_s) if link.symptom and _RECOVERED_SECONDS <= good_s < link.hold_s else None


def describe_link(peer: str, symptom: str) -> str:
    """For operators."""
    return f"bad link to {peer} ({symptom})"


def note_exclusion(link: Link, now_s: float, *, is_new: bool) -> Link:
    """Record that the peer is excluded, for the backoff.

    An exclusion stops the machine's gateway, and so its load. One whose symptom ends soon after that does not count,
    provided that the member then works well after its return.
    """
    if not is_new:
        unexplained = _without_traffic(link)
        bad = compress(unexplained.probes, unexplained.delays)
        outlasts_load = any(probe.ended_s > link.first_excluded_s + HOLD_SECONDS for probe in bad)
        has_other_cause = outlasts_load or link.symptom not in ("", *_OF_LOAD)  # the diagnosis can still change
        return replace(link, excluded_s=now_s, is_due_to_load=link.is_due_to_load and not has_other_cause)
    earlier = link.exclusions if now_s - link.excluded_s < _FORGIVEN_SECONDS else 0
    is_due_to_load = link.symptom in _OF_LOAD
    return replace(
        link, exclusions=earlier + 1, excluded_s=now_s, first_excluded_s=now_s, is_due_to_load=is_due_to_load
    )


def evictable(own: str, votes: Mapping[str, Vote], size: int) -> dict[str, str]:
    """The members that `own` may evict now, with their symptoms.

    `votes`: of the members whose servers are operational, none older than VOTE_SECONDS_MAX. `size`: the number of
    configured members.
    """
    found = {}
    for name, symptom in votes[own].accused.items() if own in votes else ():
        accusers = [voter for voter, vote in votes.items() if name in vote.accused and voter != own]
        for others in combinations(accusers, size // 2):
            pairs = combinations((own, *others), 2)
            if all(first in votes[second].trusted and second in votes[first].trusted for first, second in pairs):
                found[name] = symptom
    return found


def still_excluded(excluded: Mapping[str, str], votes: Mapping[str, Vote], size: int) -> dict[str, str]:
    """Those of `excluded` that a majority still accuses. `votes`: as in `evictable`. Without such a majority the
    cluster needs every member, even a sick one."""
    found = {}
    for name in excluded:
        symptoms = [vote.accused[name] for _, vote in sorted(votes.items()) if name in vote.accused]
        if 2 * len(symptoms) > size:
            found[name] = max(symptoms, key=symptoms.count)
    return found


def _with_probes(link: Link, probes: tuple[LinkSample, ...], delays: tuple[float, ...]) -> Link:
    loss = sum(recent.loss for recent in probes[-_RECENT:] if not recent.is_silent) / _RECENT
    link = replace(link, probes=probes, delays=delays, loss=loss)
    return replace(link, is_erratic=_is_erratic(link))


def _review_link(link: Link, seen: _Situation) -> Link:
    is_suspect = _stands_out(link, seen.links) and (_is_impaired(link, seen.now_s) or link.recent_bad > 1)
    is_well = link.is_good and not is_suspect and not link.lacks_space
    if not is_well or link.loss > _LOSS_OF_HEALTHY:
        link = replace(link, unwell_s=seen.now_s)
    if symptom := _upheld_symptom(link, seen.now_s) or _new_symptom(link, seen) or _disk_symptom(link, seen.now_s):
        return replace(link, symptom=symptom, accused_s=seen.now_s, is_trusted=False)
    if link.is_due_to_load and is_well and seen.now_s - max(link.excluded_s, link.absent_s) >= HOLD_SECONDS:
        link = replace(link, exclusions=link.exclusions - 1, is_due_to_load=False)  # see `note_exclusion`
    is_trusted = is_well and seen.now_s - link.accused_s >= VOTE_CHANGE_SECONDS
    return replace(link, symptom="", is_trusted=is_trusted, trusted_s=seen.now_s if is_trusted else link.trusted_s)


def _is_stuck(link: Link, now_s: float) -> bool:
    """Whether the peer has long been silent, although Galera still waits for it."""
    return min(link.outage_s, now_s - link.absent_s) >= _OUTAGE_SECONDS


def _is_impaired(link: Link, now_s: float) -> bool:
    return link.is_known and (link.is_erratic or _is_stuck(link, now_s))


def _upheld_symptom(link: Link, now_s: float) -> str:
    """The symptom of an accusation for bad probes that continues; "" without one."""
    if link.symptom in ("", Symptom.DISK_FULL) or now_s - link.unwell_s >= link.hold_s:
        return ""
    if _is_impaired(link, now_s) and all(link.delays[-2:]):  # a recovery must not change the diagnosis
        return _diagnose(link)
    return link.symptom


def _new_symptom(link: Link, seen: _Situation) -> str:
    """The symptom of an accusation that begins now; "" without one."""
    if not _is_impaired(link, seen.now_s) or seen.now_s - link.trusted_s < VOTE_CHANGE_SECONDS:
        return ""
    link = _without_traffic(link)
    if not _is_impaired(link, seen.now_s) or not _stands_out(link, seen.links):
        return ""
    symptom = _diagnose(link)
    if symptom == Symptom.STARVED and seen.is_donor:
        return ""
    if _is_stuck(link, seen.now_s):
        return symptom  # even before commits wait: without its supervisor, the server would not leave if its disk hung
    return symptom if seen.do_commits_wait and _is_beyond_doubt(symptom, link, seen) else ""


def _disk_symptom(link: Link, now_s: float) -> str:
    """The symptom of an accusation for a full disk that begins or continues; "" without one."""
    if link.symptom == Symptom.DISK_FULL:
        is_accused = not link.is_needed and now_s - link.unwell_s < link.hold_s
    else:
        is_accused = link.lacks_space and now_s - link.trusted_s >= VOTE_CHANGE_SECONDS
    return Symptom.DISK_FULL if is_accused else ""


def _is_beyond_doubt(symptom: Symptom, link: Link, seen: _Situation) -> bool:
    """Whether neither unmeasured traffic nor a lack of processors on all machines can be the cause."""
    if symptom == Symptom.STARVED:
        return seen.load < _OVERLOAD and _is_far_slower(link, seen.links)
    if symptom != Symptom.MTU and any(probe.peer_busy is None for probe in link.probes):
        return False
    # Overload also delays large probes and acknowledgements, but loses no packets.
    return seen.load < _OVERLOAD or _loses_packets(link.probes[-_RECENT:])


def _without_traffic(link: Link, own: Iterable[Period | None] = ()) -> Link:
    """The link as if the probes had been good while the peer's link was busy, and in the periods `own`."""
    if _drops_only_large_packets(link):
        return link
    busy = [period for period in (*(probe.peer_busy for probe in link.probes), *own) if period is not None]
    explained = [_is_explained(probe, busy) for probe in link.probes]
    outage_s = link.outage_s
    if silent := _silent_behind_queue(link):
        explained[-silent:] = [True] * silent
        outage_s = 0.0
    probes = list(link.probes)
    delays = list(link.delays)
    for number in compress(range(len(probes)), explained):
        probes[number] = probes[number]._replace(seconds=0.0, reach=Reach.TRANSFER, loss=0.0)
        delays[number] = 0.0
    return _with_probes(replace(link, outage_s=outage_s), tuple(probes), tuple(delays))


def _is_explained(probe: LinkSample, busy: Iterable[Period]) -> bool:
    """A moment of traffic can delay a probe. Silence needs traffic throughout, which a link that is down lacks."""
    if probe.is_silent:
        return any(period.contains(probe.period) for period in busy)
    return any(period.overlaps(probe.period) for period in busy)


def _silent_behind_queue(link: Link) -> int:
    """The number of silent probes since the last response, if that came through the long queue of a busy link. Such a
    queue also keeps the peer from reporting that the traffic continues."""
    for silent, probe in enumerate(reversed(link.probes)):
        if not probe.is_silent:
            is_busy = probe.peer_busy is not None and probe.peer_busy.overlaps(probe.period)
            return silent if is_busy and probe.round_trip_s > _queued_s(link) else 0
    return 0


def _drops_only_large_packets(link: Link) -> bool:
    """Whether small packets are always prompt, and large ones never arrive. No traffic has that effect."""
    recent = link.probes[-_BAD_OF_RECENT:]
    blocked = sum(one.reach is Reach.RESPONSE and one.seconds < PROBE_SECONDS_MAX + _LATE_SECONDS for one in recent)
    return blocked == _BAD_OF_RECENT and _diagnose(link) is Symptom.MTU


def _is_erratic(link: Link) -> bool:
    """A single outage is a dead or restarted machine, which Galera handles. It therefore counts as one bad probe."""
    silent = [probe.is_silent for probe in link.probes]
    continues = [earlier and later for earlier, later in pairwise([False, *silent])]
    bad = [delay_s > 0 for delay_s, is_same_outage in zip(link.delays, continues, strict=True) if not is_same_outage]
    outages = sum(silent) - sum(continues)
    is_frequent = sum(bad) >= _BAD_OF_WINDOW and any(bad[-_RECENT:])
    is_lossy = link.loss >= _LOSS_OF_SICK and sum(bad[-_RECENT:]) > 1
    return outages > 1 or sum(bad[-_RECENT:]) >= _BAD_OF_RECENT or is_frequent or is_lossy


def _stands_out(link: Link, links: Mapping[str, Link]) -> bool:
    """Whether the links to a majority are much better. If they are not, the fault is this member's or everyone's."""

    def is_better(other: Link) -> bool:
        is_faster = _CONTRAST * sum(other.delays) <= sum(link.delays) and other.loss <= _LOSS_OF_HEALTHY
        return other.is_good and (is_faster or (link.loss >= _LOSS_OF_SICK and not other.loss))

    return any(link.delays) and 2 * (sum(map(is_better, links.values())) + 1) > len(links) + 1


def _is_far_slower(link: Link, links: Mapping[str, Link]) -> bool:
    """Whether a slow peer is more than the busiest of many busy machines."""
    if sum(link.delays) < _STARVED_SECONDS:
        return False
    limit_s = fmean(probe.seconds for probe in link.probes[-_RECENT:]) / _STARVED_CONTRAST
    faster = sum(
        other.is_good and fmean(probe.seconds for probe in other.probes) <= limit_s for other in links.values()
    )
    return 2 * (faster + 1) > len(links) + 1


def _loses_packets(probes: Collection[LinkSample]) -> bool:
    """Without that, late probes are more likely to have waited for a processor."""
    return sum(probe.loss for probe in probes) > _LOSS_OF_HEALTHY * len(probes)


def _queued_s(link: Link) -> float:
    """The round trip above which packets wait in a queue."""
    return 2 * link.distance_s + _QUEUED_SECONDS + link.loss * _ROUND_TRIP_SECONDS_PER_LOSS


def _diagnose(link: Link) -> Symptom:
    since = list(dropwhile(lambda pair: not pair[1], zip(link.probes, link.delays, strict=True)))
    bad = [probe for probe, delay_s in since if delay_s][-_RECENT:]  # earlier ones may have another cause
    round_trips = [probe.round_trip_s for probe in bad if probe.round_trip_s]
    if round_trips and median(round_trips) > _queued_s(link):
        return Symptom.LOW_BANDWIDTH  # first, because large probes also time out in a full queue
    if 4 * sum(probe.reach is Reach.RESPONSE for probe in bad) >= 3 * max(len(bad), 4) and _loses_packets(bad):
        return Symptom.MTU
    is_lossless = 4 * sum(probe.loss > 0 or probe.reach is Reach.NOTHING for probe in bad) <= len(bad)
    if is_lossless and link.loss <= _LOSS_OF_HEALTHY:
        return Symptom.STARVED
    # A link that flaps loses nothing while it is up.
    prompt = [probe for probe, delay_s in since if not delay_s]
    complete = [probe for probe, _ in since if probe.reach is Reach.TRANSFER]
    is_clean_between = 4 * sum(probe.loss > 0 for probe in prompt) < len(prompt)
    is_clean_between &= 2 * sum(probe.loss > 0 for probe in complete) <= len(complete)
    has_outages = any(probe.reach is Reach.NOTHING for probe in bad)
    return Symptom.FLAPPING if has_outages and is_clean_between else Symptom.PACKET_LOSS
