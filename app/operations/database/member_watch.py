"""Probes the other members of the replicated database, and evicts those that app/core/sick_members.py finds sick.

Manual: docs/internals/replicated-database.md.
"""

import math
import os
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import replace
from typing import Final, NamedTuple

from app.adapters.galera.commit_probe import CommitProbe
from app.adapters.galera.eviction import Evictor, GaleraMembership, PeerRow
from app.adapters.galera.link_probe import LinkProbe
from app.adapters.galera.peers import ECHO_BYTES_MAX
from app.adapters.galera.traffic_meter import TrafficMeter
from app.core import sick_members
from app.core.database_members import Phase, Report
from app.core.errors import Unavailable
from app.core.limits import KIB
from app.core.sick_members import PROBE_INTERVAL_SECONDS, VOTE_SECONDS_MAX, Link, Symptom, Vote, describe_symptom
from app.runtime.telemetry.tolerated import warn_on_error

_SMALL_ECHO_BYTES: Final = 10 * KIB  # more than a jumbo frame
_LARGE_EVERY: Final = 5  # probes of a good link; traffic between zones can cost money
_PUBLISH_SECONDS: Final = 3.0  # if nothing has changed
_COMMIT_PROBE_SECONDS: Final = 0.25  # between two, while a link is not good
_BUSY_LOG_SECONDS: Final = 60.0  # between two records about one busy link
_RECENT_SECONDS: Final = 1.5 * PROBE_INTERVAL_SECONDS
_ISOLATION_SECONDS_MAX: Final = 20.0
_AFTER_JOIN_SECONDS: Final = 15.0  # until the probes of a donor no longer show its work
_HOLDING_VOTE_SECONDS: Final = 15.0  # a late report must not readmit a sick member
_LEAVING_SECONDS: Final = 10.0  # for a member with a full disk to stop its server, before it is evicted


class _Heard(NamedTuple):
    report: Report
    asked_s: float


class MemberWatch:
    """Runs in threads of its own, so that it acts while the supervisor waits for the sick member.

    `probes`: by the name of each other member. `log(level, event, reason)` writes a record.
    """

    def __init__(self, probes: Mapping[str, LinkProbe], evictor: Evictor, log: Callable[[str, str, str], None]) -> None:
        self._probes = probes
        self._evictor = evictor
        self._log = log
        self._lock = threading.Lock()
        self._links = dict.fromkeys(probes, Link())
        self._heard: dict[str, _Heard] = {}
        self._joining_s: dict[str, float] = {}  # when each member was last seen joining
        self._in_cluster: Mapping[str, str] = {}
        self._uuids: dict[str, str] = {}  # also of members that have left, and that would return as they are
        self._isolated_s: float | None = None
        self._regrouped_for: frozenset[str] = frozenset()
        self._checked_s = 0.0
        self._excluded: Mapping[str, str] = {}
        self._published: tuple[list[PeerRow], float] = [], 0.0
        self._traffic = TrafficMeter()
        self._busy_logged_s = dict.fromkeys(probes, -math.inf)
        self._commit_late_s = -math.inf  # when a commit probe was last late
        self._committing_s = math.inf  # when the running one began
        self._threads: list[threading.Thread] = []

    def start(self, own: Callable[[], Report], commits: CommitProbe, stopping: threading.Event) -> None:
        """Start the threads. `own()`: the member's current report."""
        for name in self._probes:
            self._threads.append(threading.Thread(target=self._probe, args=(name, stopping), daemon=True))
        if self._probes:
            self._threads.append(threading.Thread(target=self._act, args=(own, stopping), daemon=True))
            self._threads.append(threading.Thread(target=self._probe_commits, args=(commits, stopping), daemon=True))
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        """Wait for the threads, after `stopping` was set, and close the connections."""
        for thread in self._threads:
            thread.join()
        for probe in self._probes.values():
            probe.close()
        if self._isolated_s is not None:
            self._evictor.isolate(is_isolated=False)
        self._evictor.close()

    def annotate(self, report: Report) -> Report:
        """Add the member's current vote and the exclusions to its report. May be called from any thread."""
        load = os.getloadavg()[0] / (os.cpu_count() or 1)
        with self._lock:
            now_s = time.monotonic()
            if report.phase is Phase.JOINING:
                self._joining_s[report.name] = now_s
            joiners = {name for name, at_s in self._joining_s.items() if now_s - at_s < _AFTER_JOIN_SECONDS}
            donors = self._links.keys() - joiners if joiners else set()
            self._links, vote = sick_members.review(
                self._with_disks(report),
                self._in_cluster,
                now_s,
                donors,
                load,
                do_commits_wait=self._do_commits_wait(now_s),
            )
            busy = self._traffic.busy(now_s)
        excluded = self._excluded
        holds = {name: sick_members.seconds_until_return(self._links[name], now_s) for name in excluded}
        returning = {name: seconds for name, seconds in holds.items() if seconds is not None}
        report = replace(report, vote=vote, excluded=excluded, returning=returning, bad_links=self._bad_links())
        return replace(report, busy=None if busy is None else busy.shifted(-now_s))

    def recent_reports(self) -> dict[str, Report]:
        """The reports of the members that responded to their last probes."""
        oldest_s = time.monotonic() - _RECENT_SECONDS
        with self._lock:
            return {name: heard.report for name, heard in self._heard.items() if heard.asked_s >= oldest_s}

    def _with_disks(self, own: Report) -> dict[str, Link]:
        """The caller holds the lock."""
        reports = [heard.report for heard in self._heard.values()]
        disks = {report.name: disk for report in reports if (disk := report.disk)}
        operational = {report.name for report in reports if report.is_operational}
        return sick_members.note_disks(self._links, disks, own.disk, operational, self._in_cluster)

    def _bad_links(self) -> dict[str, str]:
        symptoms = {name: sick_members.network_symptom(self._links[name]) for name in self._probes}
        return {name: symptom for name, symptom in symptoms.items() if symptom and name not in self._excluded}

    def _probe(self, name: str, stopping: threading.Event) -> None:
        count = 0
        while not stopping.is_set():
            began_s = time.monotonic()
            is_large = count % _LARGE_EVERY == 0 or self._links[name].needs_large_probes
            probe, report = self._probes[name].run(ECHO_BYTES_MAX if is_large else _SMALL_ECHO_BYTES)
            with self._lock:
                if probe is not None:
                    probe = probe._replace(own_busy=self._traffic.busy(time.monotonic()))
                is_older_release = report is not None and report.vote is None
                self._links[name] = Link() if is_older_release else sick_members.record(self._links[name], probe)
                if report is not None:
                    self._heard[name] = _Heard(report, began_s)
                    if report.phase is Phase.JOINING:
                        self._joining_s[name] = began_s
                elif probe is None:
                    self._heard.pop(name, None)
            self._log_if_busy(name, began_s)
            count += 1
            stopping.wait(max(0.0, began_s + PROBE_INTERVAL_SECONDS - time.monotonic()))

    def _log_if_busy(self, name: str, now_s: float) -> None:
        if now_s - self._busy_logged_s[name] >= _BUSY_LOG_SECONDS and sick_members.is_congested(self._links[name]):
            self._busy_logged_s[name] = now_s
            reason = f"probes of {name} are late or lose packets, which the traffic on the link explains"
            self._log(
                "warning", "database link busy", f"{reason}; if the link is not at its capacity, check for a fault"
            )

    def _probe_commits(self, commits: CommitProbe, stopping: threading.Event) -> None:
        """Only while a link is not good, because the probe itself sends a message to all members."""
        with closing(commits):
            while not stopping.wait(_COMMIT_PROBE_SECONDS):
                if any(link.needs_large_probes for link in self._links.values()):
                    self._probe_commit(commits)
                else:
                    commits.close()

    def _probe_commit(self, commits: CommitProbe) -> None:
        began_s = time.monotonic()
        self._committing_s = began_s
        paused_s = commits.wait_for_members()
        ended_s = time.monotonic()
        if paused_s is None or paused_s + ended_s - began_s >= sick_members.COMMIT_LATE_SECONDS:
            self._commit_late_s = ended_s
        self._committing_s = math.inf

    def _do_commits_wait(self, now_s: float) -> bool:
        is_waiting = now_s - self._committing_s >= sick_members.COMMIT_LATE_SECONDS
        return is_waiting or now_s - self._commit_late_s <= sick_members.COMMIT_LATE_VALID_SECONDS

    def _act(self, own: Callable[[], Report], stopping: threading.Event) -> None:
        while not stopping.wait(PROBE_INTERVAL_SECONDS / 2):
            report = own()
            size = len(report.members)
            self._set_excluded(
                sick_members.still_excluded(self._excluded, self._votes(report, _HOLDING_VOTE_SECONDS), size)
            )
            if not report.is_operational:
                self._in_cluster = {}
                self._evictor.close()
                continue
            with warn_on_error("sick members cannot be excluded", Unavailable):
                self._follow_cluster(own)
            with warn_on_error("state of the members not published", Unavailable):
                self._publish()

    def _follow_cluster(self, own: Callable[[], Report]) -> None:
        is_troubled = any(link.needs_large_probes for link in self._links.values()) or self._isolated_s is not None
        if not is_troubled and time.monotonic() - self._checked_s < _PUBLISH_SECONDS:
            return
        cluster = self._evictor.membership()
        self._checked_s = time.monotonic()
        self._in_cluster = cluster.uuids
        self._uuids |= cluster.uuids
        report = own()
        sick = sick_members.evictable(report.name, self._votes(report, VOTE_SECONDS_MAX), len(report.members))
        self._set_excluded({**sick, **self._excluded})
        stopped = self._stopped()
        due = [name for name in sorted(sick) if sick[name] != Symptom.DISK_FULL or self._fails_to_leave(name)]
        running = [self._uuids[name] for name in due if name in self._uuids and name not in stopped]
        waiting = [uuid for uuid in running if uuid not in cluster.evicted]
        # One at a time: Galera forms a majority without the evicted servers, and two could have one of their own.
        if waiting and cluster.evicted.isdisjoint(cluster.uuids.values()):
            self._evictor.evict(waiting[0])
        elif cluster.evicted and cluster.is_primary and stopped.issuperset(report.vote.accused if report.vote else ()):
            self._evictor.forget_evictions()  # they would delay each later change of membership by 5 s
        self._regroup(report, cluster)

    def _fails_to_leave(self, name: str) -> bool:
        """A member with a full disk reads its exclusion and leaves, which pauses commits less than an eviction."""
        return name in self._in_cluster and time.monotonic() - self._links[name].first_excluded_s >= _LEAVING_SECONDS

    def _regroup(self, own: Report, cluster: GaleraMembership) -> None:
        """A sick member can split the cluster before its eviction. Galera then waits for it, and considers the eviction
        only at the next change of membership. One member causes such a change by leaving and returning."""
        if self._isolated_s is not None:
            if cluster.size == 1 or time.monotonic() - self._isolated_s > _ISOLATION_SECONDS_MAX:
                self._evictor.isolate(is_isolated=False)
                self._isolated_s = None
            return
        is_stuck = not cluster.is_primary and 2 * cluster.size > len(own.members)
        is_first = own.name == min(self._votes(own, VOTE_SECONDS_MAX).keys() - self._excluded.keys(), default="")
        if is_stuck and is_first and cluster.evicted - self._regrouped_for:
            self._log("warning", "database member regrouping", "the cluster lost its majority before the eviction")
            self._regrouped_for = cluster.evicted
            self._isolated_s = time.monotonic()
            self._evictor.isolate(is_isolated=True)

    def _stopped(self) -> set[str]:
        """The members whose servers were stopped when they last responded, and have left the cluster."""
        with self._lock:
            waiting = {name for name, heard in self._heard.items() if heard.report.phase is Phase.WAITING}
        return waiting - self._in_cluster.keys()

    def _votes(self, own: Report, age_s_max: float) -> dict[str, Vote]:
        """Of the operational members that have the same database and the same list of members."""
        with self._lock:
            recent = [heard.report for heard in self._heard.values() if time.monotonic() - heard.asked_s <= age_s_max]
        return {
            report.name: report.vote
            for report in (own, *recent)
            if report.vote is not None
            and report.is_operational
            and report.lineage.branch == own.lineage.branch
            and sorted(report.members) == sorted(own.members)
        }

    def _set_excluded(self, excluded: Mapping[str, str]) -> None:
        before = self._excluded
        self._excluded = excluded
        with self._lock:
            for name in excluded:
                link = self._links[name]
                self._links[name] = sick_members.note_exclusion(link, time.monotonic(), is_new=name not in before)
        for name in excluded.keys() - before.keys():
            reason = f"{name}: {describe_symptom(excluded[name])}"
            cure = "with enough free space" if excluded[name] == Symptom.DISK_FULL else "of good probes"
            retry = f"it may return after {self._links[name].hold_s:.0f} s {cure}"
            self._log("warning", "database member excluded", f"{reason}; {retry}")
        for name in before.keys() - excluded.keys():
            self._log("info", "database member readmitted", name)

    def _publish(self) -> None:
        excluded = self._excluded
        # The gateway and the file host beside a full member delay nothing, so they keep serving.
        sick = {name for name, symptom in excluded.items() if symptom != Symptom.DISK_FULL}
        # Members that share an address, as on one test machine, say nothing about the gateways at that address.
        shared = {probe.address for name, probe in self._probes.items() if name not in sick}
        shared |= {probe.local_address for probe in self._probes.values()}
        rows = []
        bad_links = self._bad_links()
        copied = {name: report.copied_percent for name, report in self.recent_reports().items()}
        for name, probe in self._probes.items():
            machine = probe.address if name in sick and probe.address not in shared else ""
            symptoms = excluded.get(name, ""), machine, bad_links.get(name, "")
            rows.append(PeerRow(name, self._links[name].is_poor, *symptoms, copied.get(name)))
        if rows != self._published[0] or time.monotonic() - self._published[1] >= _PUBLISH_SECONDS:
            self._evictor.publish(rows)
            self._published = rows, time.monotonic()
        if machines := {row.machine for row in rows if row.machine}:
            self._evictor.end_transactions(machines)
