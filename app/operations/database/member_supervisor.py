"""The supervisor of one member of the replicated database. It runs MariaDB, and carries out the decisions of
app/core/database_members.py and database_majority.py.

Manual: docs/reference/database.md.
"""

import math
import os
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from typing import Any, Final

from app.adapters.galera import programs
from app.adapters.galera.directory import MemberDirectory
from app.adapters.galera.disk_probe import DiskProbe
from app.adapters.galera.peers import Peers
from app.adapters.galera.server import NO_HISTORY, GaleraPosition, MemberServer, ServerStatus
from app.adapters.galera.system_tables import upgrade_system_tables
from app.core.callbacks import always_false, empty_dict
from app.core.database_ballots import Ballot
from app.core.database_confirmation import (
    UNCONFIRMED_SECONDS,
    acknowledges_alone,
    ballot_after_flush,
    is_unconfirmed,
    may_confirm,
)
from app.core.database_majority import loses_nothing, next_step, situation
from app.core.database_members import (
    ANY_DONOR,
    DISK_HANG_SECONDS,
    Action,
    Data,
    MemberDecision,
    MemberLineage,
    Phase,
    Report,
    Reports,
    choose_donors,
    exclusions,
    must_leave,
    stop_reason,
)
from app.core.errors import Corrupt, StoreError, Unavailable
from app.core.health.database_space import MEMBER_BALLAST_BYTES, DatabaseSpace
from app.operations.database.member_copies import SetAsideCopies
from app.operations.node.data_dir import CannotStart, DataDir, free_space_for_start, mark_finalized
from app.runtime.ballast import holding_ballast
from app.runtime.telemetry.tolerated import warn_on_error

ORDER_SECONDS: Final = 15.0
"""An order to continue without members expires unless the operator's command repeats it."""
_POLL_SECONDS: Final = 0.5
_SYNCED_POLL_SECONDS: Final = 1.0
_SYNCED_COLLECT_SECONDS: Final = 5.0  # each report costs a TLS handshake
_STALE_SECONDS: Final = 20.0  # a supervisor that hangs for longer no longer reports SYNCED
_RECHECK_SECONDS: Final = 30.0  # between two recoveries of damaged data
_RETRY_SECONDS_MAX: Final = 30.0
_FULL_DISK_RETRY_SECONDS: Final = 10.0
STOP_SECONDS: Final = 14 * 60.0  # flushing a large buffer pool takes minutes; the systemd unit allows 15
_UNSYNCED_STOP_SECONDS: Final = 10.0
_SLOW_DISK_SECONDS: Final = 2.0
_FULL_COPY_AFTER: Final = 2  # failed starts, before a member stops trying an incremental transfer
_NO_VOTE: Final = "until all members have been synced, this one takes part only in a restart of all"


class MemberSupervisor:
    """Starts and supervises the MariaDB server of one database member.

    `run` needs the main thread, whose death kills the server. `respond` may be called from any thread.

    `log(level, event, reason)` writes a record.
    """

    def __init__(
        self,
        report: Report,
        directory: MemberDirectory,
        server: MemberServer,
        peers: Peers,
        log: Callable[[str, str, str], None],
    ) -> None:
        self.stopping = threading.Event()
        self._report = report
        self._reported_at = time.monotonic()
        self._directory = directory
        self._copies = SetAsideCopies(directory, log)
        self._server = server
        self._peers = peers
        self._log = log
        self._order: tuple[Sequence[str], float] = (), 0.0
        self._position = GaleraPosition()
        self._status = ServerStatus(False, False, -1, 0)  # when the server was last caught up
        self._confirmable_at = 0.0  # when its commits could last be acknowledged
        self._is_alone = False  # as the gateways see it; the report follows together with the next position
        self._failed_starts = 0
        self._upgrade_failure = ""
        self.members: Callable[[], tuple[str, ...]] = lambda: report.members
        """The current list of members. Called in the main thread before each round of reports."""
        self.probed: Callable[[], Reports] = empty_dict
        """The reports that link probes have just received."""
        self.requires_certificate: Callable[[], bool] = always_false
        """Whether clients need one now. Called before each start, and every second while the server is synced."""

    def respond(self, without: Sequence[str]) -> Report:
        """The member's report. `without`: an operator's order, if not empty."""
        if without:
            self._order = without, time.monotonic() + ORDER_SECONDS
        report = self._report
        if report.is_operational and time.monotonic() - self._reported_at > _STALE_SECONDS:
            return replace(report, phase=Phase.DETACHED, detail="the supervisor is blocked", is_operational=False)
        return report

    def read_ballot(self) -> None:
        """Before the first report, which must not deny a promise. Raises OSError."""
        try:
            self._report = replace(self._report, ballot=self._directory.read_ballot())
        except Corrupt as error:
            self._log("error", "database ballot lost", f"{error}; {_NO_VOTE}")

    def run(self) -> None:
        """Run the server, and start it again whenever that is safe, until `stopping` is set."""
        while not self.stopping.is_set():
            has_failed = False
            try:
                self._check_data()
                if decision := self._wait_for_decision():
                    self._failed_starts += 1
                    lineage = self._start(decision)
                    with DiskProbe(self._directory.data, time.monotonic) as disk, self._ballast():
                        self._supervise(lineage, disk)
            except (StoreError, OSError) as error:
                # A full disk says nothing about the data, so it must not lead to a full copy.
                if not self._is_disk_full():
                    self._failed_starts += 1
                if not self.stopping.is_set():
                    self._publish(Phase.CHECKING, str(error), "error")
                has_failed = True
            finally:
                self._server.kill()
            if self._failed_starts:
                self.stopping.wait(min(2.0 ** min(self._failed_starts - 1, 5), _RETRY_SECONDS_MAX))
            elif has_failed:
                self.stopping.wait(_FULL_DISK_RETRY_SECONDS)

    def _is_disk_full(self) -> bool:
        disk = self._report.disk
        return disk is not None and disk.is_full

    def _measure_disk(self) -> DatabaseSpace:
        """Also while the server is stopped, because the others readmit a full member on this report. Raises OSError."""
        disk = self._directory.space()
        self._report = replace(self._report, bytes_free=disk.free, bytes_total=disk.total)
        return disk

    def _ballast(self) -> AbstractContextManager[None]:
        """MariaDB aborts if a rollback finds no space."""
        path = DataDir(self._directory.root).ballast
        path.parent.mkdir(exist_ok=True)
        return holding_ballast(path, MEMBER_BALLAST_BYTES, self._directory.data)

    def _check_data(self) -> None:
        free_space_for_start(DataDir(self._directory.root))
        self._measure_disk()
        self._publish(Phase.CHECKING, "reading the position", version=programs.installed_version())
        data, lineage = self._directory.examine()
        self._position, detail = GaleraPosition(), ""
        if data in (Data.INTACT, Data.SINGLE):
            self._server.configure(lineage)
            try:
                recovered = self._server.recover(self.stopping.is_set)
            except Corrupt as error:
                data, detail = Data.DAMAGED, str(error)
            else:
                number = max(recovered.number, self._directory.saved_position(recovered.history))
                self._position = recovered._replace(number=number) if data is Data.INTACT else GaleraPosition()
        elif data is Data.DAMAGED:
            detail = f"{self._directory.data} is neither empty nor a readable member's directory"
        if detail:
            self._log("error", "database member damaged", detail)
        position, token = self._position.number, os.urandom(8).hex()
        if data is Data.INTACT and (ballot := self._report.ballot):
            is_described = self._directory.is_joining() or ballot.describes(lineage.branch, position)
            if position < 0 or ballot.database_id != lineage.database_id or not is_described:
                self._log("warning", "database ballot lost", f"it belongs to other data; {_NO_VOTE}")
                self._store_ballot(None)
        self._publish(Phase.WAITING, f"the data is {data}", data=data, lineage=lineage, position=position, token=token)

    def _wait_for_decision(self) -> MemberDecision | None:
        """None if the data must be checked again, because an operator may have changed it, or MariaDB."""
        earlier: Reports = {}
        began, files = time.monotonic(), self._directory.examine()
        seen: set[object] = set()
        seen_at = began
        while not self.stopping.is_set():
            self._measure_disk()
            latest = self._collect()
            if self._directory.examine() != files or programs.installed_version() != self._report.version:
                return None
            if situation(latest) != seen:
                seen, seen_at = situation(latest), time.monotonic()
            decision = next_step(self._report, earlier, latest, self._without(), time.monotonic() - seen_at)
            if decision.action is Action.PROMISE:
                self._store_ballot(decision.ballot)
            elif decision.action not in (Action.WAIT, Action.QUEUE):
                return decision
            failures = "".join(f" ({name}: {why})" for name, why in self._peers.failures.items())
            copied_percent = 0 if decision.action is Action.QUEUE else None
            self._publish(Phase.WAITING, decision.reason + failures, copied_percent=copied_percent)
            if self._report.data is Data.DAMAGED and time.monotonic() - began > _RECHECK_SECONDS:
                return None
            earlier = latest
            self.stopping.wait(_POLL_SECONDS)
        return None

    def _start(self, decision: MemberDecision) -> MemberLineage:
        """Returns the lineage that the member has once it is synced."""
        before, lineage = self._report, decision.lineage
        is_bootstrap = decision.action is Action.BOOTSTRAP
        detail = decision.reason
        if self._failed_starts > 1:
            detail += f"; this is attempt {self._failed_starts}, and the member's log shows why the others failed"
        self._is_alone = is_bootstrap
        phase = Phase.BOOTSTRAPPING if is_bootstrap else Phase.JOINING
        self._publish(phase, detail, lineage=lineage, acknowledges_alone=is_bootstrap)
        if not loses_nothing(before, decision):
            self._copies.keep_spares()
        if is_bootstrap:
            self._store_ballot(decision.ballot)
            self._prepare_bootstrap(before, lineage)
        else:
            self._prepare_join(before, decision)
            self._copies.make_room(_database_bytes(self._collect()))
        self._follow_requirement()
        self._server.configure(lineage, ANY_DONOR if is_bootstrap else choose_donors(before, self._collect()))
        self._server.start(self._position, bootstrap=is_bootstrap)
        return lineage

    def _store_ballot(self, ballot: Ballot | None) -> None:
        """Release 0.6.0 would keep no promise, so it must not run this member again. Raises OSError."""
        if ballot is not None:
            try:
                mark_finalized(self._directory.root)
            except (CannotStart, ValueError) as error:
                raise OSError(f"{self._directory.root} cannot be marked as finalized: {error}") from error
        self._directory.write_ballot(ballot)
        self._report = replace(self._report, ballot=ballot)

    def _prepare_bootstrap(self, before: Report, lineage: MemberLineage) -> None:
        directory = self._directory
        if before.data in (Data.EMPTY, Data.INCOMPLETE):
            if before.data is Data.INCOMPLETE:  # every complete copy is lost, so an operator may want even this one
                self._copies.add("no member has a complete copy", is_spare=False)
            directory.begin_copy()
            programs.install_database(directory.data, "--innodb-log-file-size=16M")
        if self._failed_starts > 1:
            directory.forget_cache()
        if self._position.history == NO_HISTORY:
            directory.forget_history()
        else:
            directory.allow_bootstrap(*self._position)
        directory.complete(lineage)

    def _prepare_join(self, before: Report, decision: MemberDecision) -> None:
        if before.ballot:  # the floor before the data is moved, and the new branch only afterwards
            self._store_ballot(replace(before.ballot, floor=before.rank))
        if decision.action is Action.SET_ASIDE:
            self._copies.add(decision.reason, is_spare=loses_nothing(before, decision))
        elif before.data is Data.INCOMPLETE:
            self._directory.discard_transfer()
            if self._directory.has_files():  # with the marker, they are the rest of data that was being set aside
                reason = "the directory has files from an interrupted copy"
                self._copies.add(reason, is_spare=not self._directory.has_marker())
        if (
            before.data is not Data.INTACT
            or decision.action is Action.SET_ASIDE
            or self._failed_starts > _FULL_COPY_AFTER
        ):
            self._position = GaleraPosition()
            self._directory.forget_history()
        self._directory.begin_copy()
        self._store_ballot(decision.ballot)

    def _supervise(self, lineage: MemberLineage, disk: DiskProbe) -> None:
        """Follow the server until it exits or must stop."""
        is_admitted, state, since = False, None, time.monotonic()
        latest: Reports = {}
        collect_at = self._confirmable_at = since
        while (code := self._server.exit_code()) is None:
            if is_admitted and disk.blocked_seconds() >= DISK_HANG_SECONDS:
                self._publish(Phase.DETACHED, f"the disk of {self._directory.data} does not complete writes", "error")
            else:
                is_admitted = self._observe(lineage, {**latest, **self.probed()}, is_admitted=is_admitted)
            is_settled = self._report.phase is Phase.SYNCED and not lineage.is_alone
            if is_settled and (probed := self._probed_if_all_synced()):
                latest = probed
            elif not is_settled or time.monotonic() >= collect_at:
                latest, collect_at = self._collect(), time.monotonic() + _SYNCED_COLLECT_SECONDS
            if is_admitted and must_leave(self._report, disk.blocked_seconds(), latest):
                self._publish(Phase.CHECKING, "stopping: its disk hangs. It rejoins when the disk responds", "error")
                return
            others = [report for report in latest.values() if report.name != self._report.name]
            if lineage.is_alone and any(report.lineage == lineage._replace(is_alone=False) for report in others):
                lineage = lineage._replace(is_alone=False)
                self._directory.complete(lineage)
            now = self._report.phase, any(report.phase is Phase.SYNCED for report in others)
            if now != state or disk.blocked_seconds() >= _SLOW_DISK_SECONDS:  # no restart cures a stalled disk
                state, since = now, time.monotonic()
            reason = stop_reason(self._report, time.monotonic() - since, latest, self._without())
            reason = reason or self._follow_ballot({**latest, **self.probed()})
            is_synced = self._report.phase is Phase.SYNCED
            if reason or self.stopping.wait(_SYNCED_POLL_SECONDS if is_synced else _POLL_SECONDS):
                self._publish(Phase.CHECKING, f"stopping: {reason or 'requested'}", "warning" if reason else "info")
                is_member = is_synced and self._report.name not in exclusions(latest)
                self._server.stop(STOP_SECONDS if is_member else _UNSYNCED_STOP_SECONDS)
                self._failed_starts = 0
                return
        self._publish(Phase.CHECKING, f"mariadbd exited with code {code}; its messages are above", "error")

    def _observe(self, lineage: MemberLineage, latest: Reports, *, is_admitted: bool) -> bool:
        """Publish the server's state, and admit writes when it is first synced. Returns whether they are admitted."""
        disk = self._measure_disk()
        if self._report.phase is Phase.SYNCED:
            self._follow_confirmers(latest)
        status = self._server.status()
        if status is not None and status.is_caught_up and not (is_admitted or may_confirm(self._report, latest)):
            self._publish(Phase.JOINING, "it waits until two synced members have noticed it", copied_percent=100)
        elif status is not None and status.is_caught_up:
            self._serve(lineage, status, disk, is_admitted=is_admitted)
            is_admitted = True
        elif status is not None and status.has_majority:
            if is_admitted:
                self._publish(Phase.JOINING, "catching up", is_operational=True)
        elif is_admitted or status is not None:
            detail = "it is not part of a majority" if status else "mariadbd does not respond"
            self._publish(Phase.DETACHED, detail, "warning", is_operational=is_admitted and status is not None)
        if self._report.phase is Phase.JOINING and not is_admitted:
            percent = min(100 * self._directory.received_bytes() // (_database_bytes(latest) or math.inf), 100)
            self._report = replace(self._report, copied_percent=max(int(percent), self._report.copied_percent or 0))
        return is_admitted

    def _serve(self, lineage: MemberLineage, status: ServerStatus, disk: DatabaseSpace, *, is_admitted: bool) -> None:
        self._status = status
        self._server.publish_space(disk)
        self._follow_requirement()
        own: dict[str, Any] = {"acknowledges_alone": self._is_alone, "table_bytes": self._directory.table_bytes()}
        own["is_writer"], own["is_finalized"] = self._server.fence()
        if not is_admitted:
            self._directory.complete(lineage)
            self._upgrade_failure = self._upgrade_system_tables()
            self._server.set_alone(is_alone=self._is_alone)
            self._server.admit_writes()
            self._failed_starts = 0
        own |= {"is_operational": True, "position": status.position}
        self._publish(Phase.SYNCED, self._upgrade_failure, data=Data.INTACT, lineage=lineage, **own)
        with warn_on_error("spare copies not deleted", OSError):
            self._copies.release_space()

    def _follow_confirmers(self, latest: Reports) -> None:
        """Tell the gateways whether they must have commits confirmed."""
        is_alone = acknowledges_alone(self._report, self._status.cluster_size, latest)
        if is_alone and not self._is_alone:
            self._log("info", "database member alone", "no other member is synced, so new writes are on one disk")
        self._is_alone |= is_alone  # a statement that fails may still take effect
        with warn_on_error("the need for confirmations is not published", Unavailable):
            self._server.set_alone(is_alone=is_alone)
            self._is_alone = is_alone

    def _follow_ballot(self, latest: Reports) -> str:
        """Returns why the member must stop, if it must."""
        own, size = self._report, self._status.cluster_size
        ballot = ballot_after_flush(own, size, self._status.in_cluster, latest)
        if own.phase is Phase.SYNCED and ballot != own.ballot:
            with warn_on_error("the ballot is not updated", Unavailable, OSError):
                self._server.flush_received()
                self._store_ballot(ballot)
        if not is_unconfirmed(self._report, size, latest):
            self._confirmable_at = time.monotonic()
        is_overdue = time.monotonic() - self._confirmable_at >= UNCONFIRMED_SECONDS
        return "no other member can confirm its writes" if is_overdue else ""

    def _follow_requirement(self) -> None:
        with warn_on_error("the requirement of client certificates is not applied", Unavailable, OSError):
            is_required = self.requires_certificate()
            if self._server.require_certificate(is_required=is_required):
                reason = "required" if is_required else "not required, because a machine runs release 0.5.0"
                self._log("info" if is_required else "warning", "database client certificates", reason)

    def _upgrade_system_tables(self) -> str:
        """Returns why that failed. The member serves anyway, because ZapFS's own tables do not depend on it."""
        try:
            if upgrade_system_tables(self._server.local):
                self._log("info", "database system tables upgraded", f"for MariaDB {self._report.version}")
        except StoreError as error:
            self._log("error", "database system tables not upgraded", str(error))
            return f"its system tables are not upgraded; fix this and restart the member: {error}"
        return ""

    def _probed_if_all_synced(self) -> Reports | None:
        """The reports of all members without new connections; None unless all are synced and their list is the same."""
        reports = {**self.probed(), self._report.name: self._report}
        is_complete = reports.keys() == set(self._report.members) and self.members() == self._report.members
        return reports if is_complete and all(report.phase is Phase.SYNCED for report in reports.values()) else None

    def _collect(self) -> Reports:
        members = self.members()
        if members != self._report.members:
            self._peers.set_members([name for name in members if name != self._report.name])
            self._server.set_members(members)
            self._report = replace(self._report, members=members)
            self._log("info", "database members changed", ", ".join(members))
        return self._peers.collect() | {self._report.name: self._report}

    def _without(self) -> Sequence[str]:
        without, until = self._order
        return without if time.monotonic() < until and self._report.name not in without else ()

    def _publish(self, phase: Phase, detail: str, level: str = "info", **changes: Any) -> None:
        if (phase, detail) != (self._report.phase, self._report.detail):
            self._log(level, f"database member {phase}", detail)
        changes = {"is_operational": False, "copied_percent": None, **changes}
        changes["installed_version"] = programs.installed_version() or self._report.installed_version
        self._report = replace(self._report, phase=phase, detail=detail, **changes)
        self._reported_at = time.monotonic()


def _database_bytes(latest: Reports) -> int:
    """Of a full copy; 0 if that is unknown."""
    return max((report.table_bytes for report in latest.values() if report.phase is Phase.SYNCED), default=0)
