"""`zapfs node run`: runs the roles of a machine, restarts each one that exits, and follows the roster.

The roles are forked from this process, so that they share its modules and its release. It therefore has no threads.
"""

import argparse
import os
import select
import signal
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import Final

from setproctitle import setproctitle

from app.cli.node import shared
from app.cli.node.installed_software import InstalledSoftware
from app.cli.node.own_address import has_address
from app.cli.node.plan import ROLE_NAMES, MachinePlan, read_plan
from app.cli.node.restart import Restart, execute_again
from app.cli.node.startup import prepare_start
from app.cli.output import print_error, print_line
from app.cli.serve import listeners, prefork
from app.cli.serve.prefork import ForkedProcess
from app.cli.serve.probes import Probe
from app.cli.serve.role_plan import DATABASE, FILE_HOST, GATEWAY, MANAGER, Member
from app.cli.serve.role_processes import STOP_ORDER, ClusterProcess, stop_processes
from app.cli.serve.role_start import serve_role
from app.cli.serve.watchdog import Watchdog
from app.config.settings import SettingsError, resolve_settings
from app.core.cluster.machines import DATABASE_PORT, VOTING_NODES, MachineReport, Roster
from app.core.errors import Corrupt
from app.core.placement.machine_check import MachineCheck
from app.operations.node.data_dir import CannotStart, is_marked_finalized, take_lock, tolerating_full_disk, why_lost
from app.operations.node.node_directory import read_received_roster, received_roster_file
from app.runtime import process, service_manager
from app.runtime.durable_files import write_volatile
from app.runtime.presence import exists
from roles.node import inherited_config, tls

_TASK: Final = "preparation"
_STEP_SECONDS: Final = 1.0
_BACKOFF_SECONDS_MAX: Final = 5.0
_MISTAKE_BACKOFF_SECONDS: Final = 30.0  # after exit code 2, which only an operator can fix
_SOFTWARE_SECONDS: Final = 5.0
_ADDRESS_SECONDS: Final = 20.0  # without its address, before the node stops its roles and waits for it
_STABLE_SECONDS: Final = 60.0
_STOP_MARGIN_SECONDS: Final = 15.0  # beyond shutdown_timeout_s
_DATABASE_STOP_SECONDS: Final = 14.5 * 60  # the member allows its server 14 minutes
_ROSTER_SOURCES: Final = (MANAGER, GATEWAY, FILE_HOST)
_STOPS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
_SHARED_MODULES: Final = (
    *inherited_config.GUNICORN_MODULES,
    "app.cli.serve.cluster_node",
    "app.adapters.node_tls",
    "app.adapters.kms.local",
    "app.runtime.telemetry.log",
)
"""What most roles would load separately."""


class _Forked(BaseException):
    """Unwinds the supervisor's stack in a new child, which then runs `member`."""

    def __init__(self, member: Member) -> None:
        self.member = member


@dataclass(slots=True)
class _Child:
    """A role or a preparation, across its restarts."""

    process: ClusterProcess | None = None
    started_s: float = 0.0
    due_s: float = 0.0
    failures: int = 0
    is_ready: bool = False
    is_stopping: bool = False
    problem: str = "is starting"


class _Status:
    """What the node waits for, as systemd, the log and the commands on this machine see it."""

    def __init__(self, plan: MachinePlan) -> None:
        self._name = plan.machine.name
        self._file = plan.directory.status_file
        self._shown: str | None = None

    def show(self, text: str) -> None:
        if text != self._shown:
            self._shown = text
            service_manager.show_status(text or "all roles have started; `zapfs admin check` shows the health")
            print_line(f"node {self._name}: {text or 'all roles are ready'}")
            with tolerating_full_disk():
                write_volatile(self._file, text)


def run_node(source: shared.SettingsSource, announce: Callable[[], object]) -> int:
    """Run until a signal, and return the exit code. `announce` is called when all roles are ready for the first time.
    In the processes of the roles, this returns their exit codes. Raises CannotStart, OSError, StoreError."""
    plan = read_plan(source.read())
    lock = take_lock(plan.directory.root)
    plan = prepare_start(source, _Status(plan).show)
    process.adopt_orphans()
    process.silence_grpc()
    prefork.share(_SHARED_MODULES)
    try:
        return NodeSupervisor(plan, source.config, lock, announce, source.hidden_devices(plan.settings)).run()
    except _Forked as forked:
        member = forked.member
    return _run_role(member)


def _run_role(member: Member) -> int:
    listeners.forget_flags()
    try:
        settings = resolve_settings({}, {}, member.config)
    except SettingsError as error:
        print_error(str(error))
        return 2
    if member.kind != DATABASE:
        return serve_role(member.kind, settings)
    from app.cli.serve import database_member  # the other roles do not need its modules

    return database_member.run(argparse.Namespace(verb="serve"), settings)


class NodeSupervisor:
    """Supervises the roles of `plan`. `config`: as in --config. `lock`: the descriptor of the node directory's lock."""

    def __init__(
        self,
        plan: MachinePlan,
        config: Path | None,
        lock: int,
        announce: Callable[[], object],
        hidden_devices: tuple[str, ...] = (),
    ) -> None:
        self._plan = plan
        self._hidden_devices = hidden_devices
        self._roles = plan.roles()
        self._lock = lock
        self._restart = Restart(plan.directory.root, config)
        self._announce: Callable[[], object] | None = announce
        self._release = version("zapfs")
        self._children = {kind: _Child() for kind in (*ROLE_NAMES, _TASK)}
        self._watchdog = Watchdog(service_manager.watchdog_seconds(os.environ))
        self._wake_r, self._wake_w = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._stops = 0
        self._received: dict[Path, tuple[int, int]] = {}  # inode and time of each file when it was last read
        self._gateway_members: tuple[str, ...] = ()
        self._turn_begun = plan.roster.restarts.turn_number  # this start is the restart of a saved turn
        self._turn_done = 0
        self._report: MachineReport | None = None
        self._status = _Status(plan)
        self._moves = plan.directory.read_moves()
        self._address = plan.machine.address
        self._address_seen_s = time.monotonic()
        self._installed = InstalledSoftware(Path(sys.argv[0]))
        self._software: MachineCheck | None = None
        self._software_due_s = 0.0

    def run(self) -> int:
        """Returns 0 after a signal. Raises CannotStart once the machine has left the cluster, OSError, StoreError."""
        signal.set_wakeup_fd(self._wake_w, warn_on_full_buffer=False)
        for number in _STOPS:
            if signal.getsignal(number) is not signal.SIG_IGN:  # stays ignored under nohup
                signal.signal(number, self._stop_asked)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        for kind in _ROSTER_SOURCES:  # a power failure can have damaged these files, and each role writes its own again
            received_roster_file(self._plan.data_dir(kind)).unlink(missing_ok=True)
        self._apply(self._plan)
        reason = ""
        try:
            while not self._stops and not (reason := self._why_restart()):
                self._step()
                self._pause()
        except Exception:
            self._stop_all()
            raise
        self._status.show("stopping")
        self._stop_all()
        if not self._stops:
            execute_again(reason)
        return 0

    def _stop_asked(self, *_: object) -> None:
        self._stops += 1

    def _pause(self) -> None:
        wake = select.poll()
        wake.register(self._wake_r, select.POLLIN)
        wake.poll(_STEP_SECONDS * 1000)
        with suppress(BlockingIOError):
            os.read(self._wake_r, 4096)

    def _step(self) -> None:
        if reason := why_lost(self._plan.directory.root, self._lock):
            raise CannotStart(reason)
        self._check_hanging()
        try:
            self._collect_exits()
            self._follow_roster()
            self._start_due()
            self._publish()
            self._publish_software()
            self._follow_finalization()
        except OSError as error:  # such as a full disk, which must not stop the roles that are running
            self._status.show(f"cannot update {self._plan.directory.root}: {error}")

    # --- the roster

    def _follow_roster(self) -> None:
        """Save a newer roster durably, and only then act on it."""
        plan = self._plan
        for path in (plan.data_dir(kind) for kind in _ROSTER_SOURCES if self._children[kind].process):
            with suppress(FileNotFoundError):  # the role has none yet, or is starting again
                found = received_roster_file(path).stat()
                if self._received.get(path) != (found.st_ino, found.st_mtime_ns):
                    self._take_roster(read_received_roster(path))
                    self._received[path] = found.st_ino, found.st_mtime_ns

    def _follow_finalization(self) -> None:
        """The previous release must not start any role, nor be accepted for a restart."""
        plan = self._plan
        if not plan.record.is_finalized and any(is_marked_finalized(plan.data_dir(kind)) for kind in _ROSTER_SOURCES):
            record = replace(plan.record, is_finalized=True)
            plan.directory.write_record(record)
            self._plan = replace(plan, record=record)

    def _take_roster(self, roster: Roster) -> None:
        plan = self._plan
        if plan.directory.read_moves() != self._moves:  # the node is about to restart
            return
        if plan.record.is_founding and roster.revision:
            plan.directory.write_record(replace(plan.record, is_founding=False))
        elif roster.revision <= plan.roster.revision:
            return
        plan.directory.write_roster(replace(roster, tokens=()))
        self._moves = tuple(move for move in self._moves if move in plan.directory.read_moves())
        self._apply(_with_renewed_certificates(read_plan(plan.settings)))

    def _apply(self, plan: MachinePlan) -> None:
        """Write the settings files, which each role reads at its next start, and stop the roles that are not needed."""
        roles = plan.roles()
        for kind in ROLE_NAMES:
            if kind in roles:
                roles[kind].write()
            else:
                plan.config(kind).unlink(missing_ok=True)
                self._ask_to_stop(kind)
        if len(plan.roster.voters) >= VOTING_NODES:
            plan.directory.tokens_file.unlink(missing_ok=True)
        if plan.pending_version != self._plan.pending_version:
            self._restart.forget()
        self._plan = plan
        self._roles = roles
        restarts = plan.roster.restarts
        if self._has_new_turn() and not restarts.is_whole_turn:
            self._turn_begun = restarts.turn_number
            self._ask_to_stop(GATEWAY)
        if not self._children[GATEWAY].is_ready and self._gateway_members != plan.roster.members:
            self._ask_to_stop(GATEWAY)  # it may be waiting for a writer that its settings do not list

    def _has_new_turn(self) -> bool:
        restarts = self._plan.roster.restarts
        return restarts.turn == self._plan.machine.name and restarts.turn_number != self._turn_begun

    def _why_restart(self) -> str:
        """Empty while the node continues. Its start carries out the requests of `move` and `continue-alone`."""
        plan = self._plan
        if exists(plan.directory.alone_file):
            return "`zapfs node continue-alone` has requested"
        with suppress(OSError):  # such as too many open files, which must not stop the roles
            if plan.machine.address != self._address or plan.directory.read_moves() != self._moves:
                return "`zapfs node move` has requested"
            if has_address(self._address):
                self._address_seen_s = time.monotonic()
            elif time.monotonic() - self._address_seen_s > _ADDRESS_SECONDS:
                return f"the address {self._address} is gone"
        if not (self._has_new_turn() and plan.roster.restarts.is_whole_turn):
            self._restart.forget()
        elif self._restart.is_possible(plan.pending_version):
            return f"`zapfs {'node configure' if plan.pending_version else 'admin node restart'}` has requested"
        return ""

    # --- the children

    def _ask_to_stop(self, kind: str) -> None:
        child = self._children[kind]
        if child.process is not None and not child.is_stopping:
            child.is_stopping = True
            child.is_ready = False
            child.process.signal(signal.SIGTERM)

    def _collect_exits(self) -> None:
        for kind, child in self._children.items():
            if child.process is None or (code := child.process.ended()) is None:
                continue
            with suppress(ProcessLookupError):  # what a killed role has left would keep its ports
                os.killpg(child.process.pid or 0, signal.SIGKILL)
            now_s = time.monotonic()
            restarted = self._children[kind] = _Child()
            if kind == _TASK and code == 0:
                self._plan.directory.write_record(
                    replace(self._plan.record, server="", migrated_by=self._release, needs_pause=False)
                )
                self._apply(read_plan(self._plan.settings))
            elif not child.is_stopping:
                restarted.failures = 1 if now_s - child.started_s > _STABLE_SECONDS else child.failures + 1
                pause_s = _MISTAKE_BACKOFF_SECONDS if code == 2 else min(restarted.failures, _BACKOFF_SECONDS_MAX)
                restarted.due_s = now_s + pause_s
                restarted.problem = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
                print_error(f"{child.process.name} {restarted.problem}; it starts again in {pause_s:.0f} s")
        process.reap_orphans({child.process.pid or 0 for child in self._children.values() if child.process})

    def _check_hanging(self) -> None:
        """The database member and a preparation wait for other programs, so their silence means nothing."""
        watched = (self._children[kind].process for kind in (MANAGER, FILE_HOST, GATEWAY))
        running = {role.pid: role for role in watched if role and role.pid and role.alive()}
        if pid := self._watchdog.poll(running):
            print_error(f"{running[pid].name} is not responding, and is killed")
            running[pid].signal(signal.SIGKILL)

    def _start_due(self) -> None:
        plan = self._plan
        is_prepared = not plan.machine.is_full or (
            plan.record.migrated_by == self._release and not plan.record.needs_pause
        )
        task = self._children[_TASK]
        if not is_prepared and _is_due(task) and self._can_prepare():
            command = [sys.executable, "-m", "app.cli.node.preparation", str(plan.directory.root)]
            preparation = ClusterProcess(self._preparation_name(), command, None)
            preparation.start(partial(process.die_with_parent, os.getpid()))
            task.process = preparation
            task.started_s = time.monotonic()
        for kind, member in self._roles.items():
            child = self._children[kind]
            if not is_prepared and (kind == GATEWAY or (kind == FILE_HOST and plan.record.server)):
                child.problem = f"waits for {self._preparation_name()}"
            elif kind == GATEWAY and plan.lacks_settings and not self._gateway_members:  # it has not served yet
                child.problem = "waits for the shared settings; `zapfs node run --check` shows any obstacle"
            elif _is_due(child):
                child.process = self._fork(member)
                child.started_s = time.monotonic()
                child.problem = "is starting"
                if kind == GATEWAY:
                    self._gateway_members = self._plan.roster.members

    def _preparation_name(self) -> str:
        if self._plan.record.needs_pause:
            return "the database"
        return "the takeover of the server" if self._plan.record.server else "the schema migration"

    def _can_prepare(self) -> bool:
        """An attempt takes a second of CPU time, so none is made before a database listens."""
        for voter in () if self._plan.record.is_founding else self._plan.roster.voters:
            with suppress(OSError), socket.create_connection((voter.address, DATABASE_PORT), 1.0):  # try the next
                return True
        return False

    def _fork(self, member: Member) -> ClusterProcess:
        """Raises _Forked in the child."""
        parent = os.getpid()
        sys.stdout.flush()
        process.prepare_fork()
        signal.pthread_sigmask(signal.SIG_BLOCK, _STOPS)  # the child must not take a stop for one of the node
        try:
            if (pid := os.fork()) == 0:
                self._leave_node(parent, member)
                raise _Forked(member)
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, _STOPS)
        child = ClusterProcess(member.node_id, (), None)
        child.adopt(ForkedProcess(pid))
        return child

    def _leave_node(self, parent: int, member: Member) -> None:
        os.setsid()
        process.die_with_parent(parent)
        signal.set_wakeup_fd(-1)
        for number in (*_STOPS, signal.SIGCHLD):
            signal.signal(number, signal.SIG_DFL)
        for descriptor in (self._wake_r, self._wake_w, self._lock):
            os.close(descriptor)
        setproctitle(f"zapfs-node-{ROLE_NAMES[member.kind]}")
        # With WATCHDOG_USEC alone, a role still detects its own hung processes, and exits.
        for name in (*(service_manager.VARIABLES - {"WATCHDOG_USEC"}), "HEALTH_URL_FILE"):
            os.environ.pop(name, None)

    def _stop_all(self) -> None:
        asked = max(1, self._stops)
        if self._stops:
            service_manager.notify("STOPPING=1", "STATUS=finishing running requests")

        def is_hurried() -> bool:
            self._watchdog.poll(())
            return self._stops > asked

        for kind in (_TASK, *STOP_ORDER):
            child = self._children[kind].process
            seconds = self._plan.settings.shutdown_timeout_s + _STOP_MARGIN_SECONDS
            seconds = _DATABASE_STOP_SECONDS if kind == DATABASE else seconds
            service_manager.extend_timeout(seconds + _STOP_MARGIN_SECONDS)
            for name in stop_processes([child] if child else [], seconds, is_hurried):
                print_error(f"{name} did not stop in time and was killed")

    # --- what the managers and the operator see

    def _publish(self) -> None:
        waiting = [text for kind, member in self._roles.items() if (text := self._why_unready(kind, member))]
        if not waiting:
            self._turn_done = self._turn_begun
        plan = self._plan
        report = MachineReport(
            plan.machine.number,
            self._release,
            plan.roster.members,
            self._gateway_members,
            self._turn_done,
            self._report.settings if self._report else plan.setting_digests(),
            self._problem(),
            plan.record.shared.version,
            plan.record.shared.base,
            self._report.overrides if self._report else shared.overridden(plan.settings, plan.record.shared.current),
        )
        if report != self._report:
            plan.directory.write_report(report)
            self._report = report
        self._status.show("; ".join(waiting))
        if not waiting and self._announce is not None:
            self._announce()
            self._announce = None

    def _publish_software(self) -> None:
        if time.monotonic() >= self._software_due_s:
            software = replace(self._installed.check(), hidden_devices=self._hidden_devices)
            if not self._plan.machine.is_full:
                software = replace(software, mariadb="")
            if software != self._software:
                self._plan.directory.write_software(software)
                self._software = software
            self._software_due_s = time.monotonic() + _SOFTWARE_SECONDS

    def _problem(self) -> str:
        """Every change of this text is a Raft command, so it has no counts or times."""
        children = ((member.node_id, self._children[kind]) for kind, member in self._roles.items())
        exited = ", ".join(name for name, child in children if child.failures and not child.is_ready)
        return self._restart.obstacle or (exited and f"{exited} has exited; run `journalctl -u zapfs-node` there")

    def _why_unready(self, kind: str, member: Member) -> str:
        """A role is probed only until it has been ready once. The gateways observe the database."""
        child = self._children[kind]
        if child.process is not None and not child.is_ready and not child.is_stopping:
            listener = tls.ADMIN if kind == MANAGER else tls.OPERATIONS
            reason = None
            if kind != DATABASE:
                host, port = member.ready_at
                reason = Probe(
                    (host.strip("[]"), port), "/ready", tls.is_encrypted(self._plan.settings, listener)
                ).reason()
            child.is_ready = reason is None
            child.problem = f"is not ready: {' '.join(reason.split())}" if reason else "is starting"
        return "" if child.is_ready else f"{member.node_id} {child.problem}"


def _with_renewed_certificates(plan: MachinePlan) -> MachinePlan:
    """Adopt shared settings that need no restart. Raises OSError."""
    try:
        pending = plan.pending_settings()
    except (CannotStart, Corrupt) as error:  # the check before the next restart reports it to the managers
        print_error(str(error))
        return plan
    if pending is None or plan.record.shared.needs_restart_for(pending):
        return plan
    shared.adopt(plan.directory, pending)
    return read_plan(plan.settings)


def _is_due(child: _Child) -> bool:
    return child.process is None and time.monotonic() >= child.due_s
