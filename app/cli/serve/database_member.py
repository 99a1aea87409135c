"""`zapfs database serve`, `members` and `continue-without`: the commands of the replicated database.

Manual: docs/reference/database.md.
"""

import argparse
import os
import signal
import socket
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from app.adapters.galera import programs
from app.adapters.galera.commit_probe import CommitProbe
from app.adapters.galera.configuration import LocalAccess, MemberAddress, MemberOptions
from app.adapters.galera.directory import MemberDirectory
from app.adapters.galera.eviction import Evictor
from app.adapters.galera.link_probe import LinkProbe
from app.adapters.galera.peers import Peers, report_as_json, serve_reports
from app.adapters.galera.server import MemberServer
from app.adapters.node_tls import TlsIdentity, create_identity, socket_context
from app.cli.output import describe_resources, format_json, format_size, print_error, print_line
from app.cli.serve.database_probe import serve_probes
from app.cli.serve.listeners import listen
from app.config.settings import Settings
from app.core.cluster.database import ACCEPT_COMMAND
from app.core.database_members import Data, Phase, Report, Reports, exclusions
from app.core.errors import StoreError
from app.core.placement.database_report import describe_copy
from app.core.sick_members import Symptom, describe_link, describe_symptom
from app.operations.database.member_supervisor import MemberSupervisor
from app.operations.database.member_watch import MemberWatch
from app.operations.node import data_dir
from app.operations.node.data_dir import CannotStart, InvalidSetting
from app.operations.node.node_directory import NodeDirectory
from app.runtime import process, service_manager
from app.runtime.durable_files import write_durably
from app.runtime.new_directories import is_litter
from app.runtime.presence import exists, is_file, matching
from app.runtime.telemetry.log import Log
from app.runtime.telemetry.tolerated import send_warnings_to, warn_on_error

_POLL_SECONDS: Final = 1.0
_CONTINUE_SECONDS_MAX: Final = 600.0
_SOCKET_PATH_BYTES_MAX: Final = 107
_UNQUOTABLE: Final = frozenset("\"';\\\n")  # in MariaDB's options and the scripts of a state transfer


def run(given: argparse.Namespace, settings: Settings) -> int:
    """Returns 0, 1 after a failure, or 2 for a mistake in the settings."""
    try:
        if not settings.cluster_secret or not settings.database_members:
            raise InvalidSetting(
                "cluster_secret and database_members are required; specify the member's --config, or run the command "
                "as root on a voting node"
            )
        identity = _identity(settings)
        if given.verb == "serve":
            return _serve(settings, identity)
        if given.verb == "members":
            return _show_members(given, settings, identity)
        return _continue_without(given, settings, identity)
    except CannotStart as error:
        print_error(str(error))
        return error.code


def synced_check(settings: Settings) -> Callable[[], bool]:
    """A function that asks the members, at most once a second, whether all are synced."""
    peers = Peers(settings.database_members, _identity(settings))

    def is_synced() -> bool:
        time.sleep(_POLL_SECONDS)
        return _count_synced(peers.collect()) == len(settings.database_members)

    return is_synced


def _identity(settings: Settings) -> TlsIdentity:
    if settings.database_secret:
        return create_identity(settings.database_secret, "database", settings.database_secret_secondary)
    return create_identity(settings.cluster_secret, "database", settings.cluster_secret_secondary)


def _own_name(settings: Settings) -> str:
    name = settings.advertise.lower()
    if name not in settings.database_members:
        raise InvalidSetting(f"advertise must be one of database_members: {', '.join(settings.database_members)}")
    return name


def _serve(settings: Settings, identity: TlsIdentity) -> int:
    os.umask(0o077)
    options = _member_options(settings)
    directory = MemberDirectory(settings.data_dir, settings.database_dir or settings.data_dir / "mysql")
    if any(_UNQUOTABLE & set(str(path)) for path in (directory.root, directory.data)):
        raise InvalidSetting("data_dir and database_dir cannot contain quotes, semicolons or backslashes")
    if directory.root.is_relative_to(directory.data):
        raise InvalidSetting("data_dir cannot be in database_dir, which a state transfer replaces")
    for name, path in ("data_dir", directory.root), ("database_dir", directory.data):
        data_dir.check_creation(name, path, initialize=settings.initialize, is_node=settings.node_dir is not None)
    try:
        provider = programs.require_galera()
    except StoreError as error:
        raise InvalidSetting(str(error)) from error
    claim_directory(directory)
    if settings.node_dir:
        mark_first_start(NodeDirectory(settings.node_dir), directory, len(options.members))
    listener = _listen(options)
    process.adopt_orphans()
    process.raise_open_file_limit()
    log = unbuffered_log(settings.log_level)
    send_warnings_to(log)
    log.write("info", "database member starting", reason=_describe_memory(options))

    def write_log(level: str, event: str, reason: str) -> None:
        log.write(level, event, reason=reason)
        service_manager.show_status(f"{event}: {reason}" if reason else event)

    with _socket_path(directory.root) as path:
        local = LocalAccess(directory.root, directory.data, path, provider, os.urandom(16).hex())
        others = [name for name in options.members if name != options.name]
        peers = Peers(others, identity)
        report = Report(options.name, options.members, Phase.CHECKING)
        supervisor = MemberSupervisor(report, directory, MemberServer(options, local, identity), peers, write_log)
        supervisor.read_ballot()
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: supervisor.stopping.set())
        if settings.database_probe_bind:
            serve_probes(
                listen(settings.database_probe_bind, settings.backlog, "probe"), lambda: supervisor.respond(())
            )
        members = _WatchedMembers(settings, supervisor, local, identity, write_log)
        supervisor.members = members.current
        supervisor.probed = members.recent_reports
        if settings.node_dir:
            supervisor.requires_certificate = NodeDirectory(settings.node_dir).requires_certificate
        serve_reports(listener, identity, members.respond)
        service_manager.notify("READY=1")
        supervisor.run()
    return 0


def unbuffered_log(level: str) -> Log:
    """Writes each record at once, from any thread: the supervisor has no loop that could flush regularly."""
    log = Log(level, lambda: time.time_ns() // 1_000_000)
    flushing = threading.RLock()  # a flush may log that lines were dropped

    def flush() -> None:
        with flushing:
            log.flush()

    log.on_queued = flush
    return log


def _describe_memory(options: MemberOptions) -> str:
    return f"{describe_resources()}; database_memory is {format_size(options.memory_bytes)}"


class _WatchedMembers:
    """The list of members and their probes. Under `zapfs node`, the list follows the machine's saved roster."""

    def __init__(
        self,
        settings: Settings,
        supervisor: MemberSupervisor,
        local: LocalAccess,
        identity: TlsIdentity,
        log: Callable[[str, str, str], None],
    ) -> None:
        self._name = _own_name(settings)
        self._members = settings.database_members
        self._node_dir = settings.node_dir
        self._supervisor = supervisor
        self._local = local
        self._context = socket_context(identity, server=False)
        self._log = log
        self._start_watch()

    def respond(self, without: Sequence[str] = ()) -> Report:
        return self._watch.annotate(self._supervisor.respond(without))

    def recent_reports(self) -> dict[str, Report]:
        return self._watch.recent_reports()

    def current(self) -> tuple[str, ...]:
        """Raises OSError and StoreError."""
        if self._node_dir is None:
            return self._members
        members = NodeDirectory(self._node_dir).read_roster().members
        if members != self._members and self._name in members:  # otherwise the node is about to stop this member
            self._members = members
            self._ending.set()
            self._watch.close()
            self._start_watch()
        return self._members

    def _start_watch(self) -> None:
        probes = {name: LinkProbe(name, self._context, time.monotonic) for name in self._members if name != self._name}
        self._watch = MemberWatch(probes, Evictor(self._local), self._log)
        self._ending = threading.Event()
        self._watch.start(self.respond, CommitProbe(self._local), self._ending)


def mark_first_start(node: NodeDirectory, directory: MemberDirectory, members: int) -> None:
    """A machine's first member has never had a write, unlike one that has lost its files. Marked as an interrupted
    copy, it does not keep a stopped database from starting. Raises OSError."""
    if not exists(node.member_file):
        if members > 1 and directory.examine()[0] is Data.EMPTY:
            directory.begin_copy()
        write_durably(node.member_file, b"")


def claim_directory(directory: MemberDirectory) -> int:
    """Returns the lock of the supervisor's directory. At a conversion, that directory may already contain the single
    server's files, and nothing else. Raises CannotStart."""
    identity = "database", time.time_ns() // 1_000_000, "database member"
    if [path for path in matching(directory.root) if path.suffix != ".tmp" and not is_litter(path.name)] == [
        directory.data
    ]:
        data_dir.create_marker(directory.root, *identity)
    return data_dir.claim(directory.root, *identity)


def _member_options(settings: Settings) -> MemberOptions:
    name, extra = _own_name(settings), settings.database_options
    if not settings.database_password:
        raise InvalidSetting("database_password is required, and must be the password in the gateways' metadata_url")
    if extra and not (is_file(extra) and os.access(extra, os.R_OK)):
        raise InvalidSetting(f"database_options: {extra} is not a readable file")
    bind = settings.database_bind or MemberAddress.of(name).host
    passwords = settings.database_password, settings.database_migration_password
    options = MemberOptions(
        name, settings.database_members, bind, settings.database_memory, *passwords, extra, settings.zone
    )
    return replace(options, secondary_password=settings.database_password_secondary)


def _listen(options: MemberOptions) -> socket.socket:
    host, port = MemberAddress(options.bind, MemberAddress.of(options.name).port).supervisor
    try:
        family, *_, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        return socket.create_server(address, family=family)
    except OSError as error:
        raise CannotStart(f"cannot listen on {options.bind}:{port}: {error.strerror}") from error


@contextmanager
def _socket_path(root: Path) -> Iterator[Path]:
    path = root / "mariadbd.sock"
    if len(os.fsencode(path)) <= _SOCKET_PATH_BYTES_MAX:
        yield path
        return
    with tempfile.TemporaryDirectory(prefix="zapfs-") as short:
        yield Path(short, path.name)


def _show_members(given: argparse.Namespace, settings: Settings, identity: TlsIdentity) -> int:
    names = [_own_name(settings)] if given.local else settings.database_members
    peers, deadline = Peers(names, identity), time.monotonic() + given.wait
    while True:
        reports = peers.collect()
        has_bad_link = not given.local and any(report.bad_links for report in reports.values())
        is_healthy = _count_synced(reports) == len(names) and not has_bad_link
        if is_healthy or time.monotonic() >= deadline:
            break
        time.sleep(_POLL_SECONDS)
    if given.json:
        unreachable: dict[str, dict[str, Any]] = {
            name: {"name": name, "phase": "unreachable", "detail": why} for name, why in peers.failures.items()
        }
        members = [unreachable.get(name) or report_as_json(reports[name]) for name in names]
        excluded = exclusions(reports)
        for member in members:
            member["symptom"] = excluded.get(member["name"], "")
        print_line(format_json({"healthy": is_healthy, "members": members}, indent=2))
    else:
        _print_members(names, reports, peers)
    return int(not is_healthy)


def _count_synced(reports: Reports) -> int:
    """Of the largest group of synced members that have the same database."""
    admitted = [report for report in reports.values() if report.name not in exclusions(reports)]
    lineages = [report.lineage.branch for report in admitted if report.phase is Phase.SYNCED]
    return max(map(lineages.count, lineages), default=0)


def _print_members(names: Sequence[str], reports: Reports, peers: Peers) -> None:
    rows = [("MEMBER", "STATE", "POSITION", "DETAIL")]
    excluded = exclusions(reports)
    for name in names:
        if name in excluded:
            rows.append((name, "excluded", "-", _exclusion_detail(name, reports)))
        elif report := reports.get(name):
            links = (describe_link(peer, symptom) for peer, symptom in sorted(report.bad_links.items()))
            detail = "; ".join(filter(None, (report.detail, *_redundancy(report), *links, _other_installed(report))))
            rows.append((name, report.phase, str(report.position) if report.position >= 0 else "-", detail))
        else:
            rows.append((name, "unreachable", "-", peers.failures[name]))
    width = max(len(row[0]) for row in rows)
    versions = ["VERSION", *((reports[name].version if name in reports else "") or "-" for name in names)]
    for (name, state, position, detail), version in zip(rows, versions, strict=True):
        print_line(f"{name:{width}}  {state:13}  {position:>10}  {version:8}  {detail}".rstrip())


def _redundancy(report: Report) -> Iterator[str]:
    if report.copied_percent:
        yield describe_copy(report.copied_percent)
    if report.phase is Phase.SYNCED and report.acknowledges_alone and len(report.members) > 1:
        yield "new writes are only on its disk"
    elif report.phase is Phase.SYNCED and len(report.members) > 1 and not (report.ballot and report.ballot.members):
        yield "a restart would need all members"


def _other_installed(report: Report) -> str:
    is_same = report.installed_version == report.version
    return "" if is_same else f"its next start uses MariaDB {report.installed_version}"


def _exclusion_detail(name: str, reports: Reports) -> str:
    symptom = exclusions(reports)[name]
    if holds := [report.returning[name] for report in reports.values() if name in report.returning]:
        cure = "its disk has space" if symptom == Symptom.DISK_FULL else "its probes are good"
        return f"{cure} again, and it may return in {min(holds)} s; the symptom was {symptom}"
    disk = reports[name].disk if name in reports else None
    if symptom == Symptom.DISK_FULL and disk is not None:
        return f"{describe_symptom(symptom)}: {format_size(disk.free)} free, and it needs {format_size(disk.ample)}"
    return describe_symptom(symptom)


def _continue_without(given: argparse.Namespace, settings: Settings, identity: TlsIdentity) -> int:
    names = settings.database_members
    machines = _machine_names(settings)
    without = [_member_named(word, names, machines) for word in given.members]
    peers = Peers(names, identity)
    reports = peers.collect()
    _print_members(names, reports, peers)
    if _runs_without(names, without, reports):
        print_line(f"The database is already running without {', '.join(without)}, so nothing was changed.")
        return 0
    _require_reason_to_continue(names, without, reports)
    if not given.new_database and not any(report.data in (Data.INTACT, Data.SINGLE) for report in reports.values()):
        raise CannotStart(
            "no remaining member has reported a copy of the database, so nothing was changed. To start with an empty "
            "database and restore a backup into it, add --new-database"
        )
    print_line(
        f"Writes that only {', '.join(without)} had will be lost. Make sure that these members are stopped and not "
        "merely unreachable: otherwise two databases accept writes. Start them again only one at a time, while this "
        "database runs, because two can restart their old data by themselves."
    )
    if not given.yes:
        raise CannotStart("nothing was changed; repeat the command with --yes to continue")
    deadline = time.monotonic() + _CONTINUE_SECONDS_MAX
    while not _count_synced(reports := peers.collect(without)):
        if time.monotonic() > deadline:
            _print_members(names, reports, peers)
            raise CannotStart(f"no member is synced after {_CONTINUE_SECONDS_MAX:.0f} s; see the members' logs")
        time.sleep(_POLL_SECONDS)
    print_line(f"The database is running. If the gateways report that it lacks writes, run `{ACCEPT_COMMAND}`.")
    return 0


def _machine_names(settings: Settings) -> dict[str, str]:
    """Under `zapfs node`, the name of each member's machine. Addresses must also work if the roster is damaged."""
    if settings.node_dir is not None:
        with warn_on_error("the names of the machines are unknown", OSError, StoreError):
            return {voter.database: voter.name for voter in NodeDirectory(settings.node_dir).read_roster().voters}
    return {}


def _member_named(word: str, names: Sequence[str], machines: Mapping[str, str]) -> str:
    """A host is enough if it has one member."""
    wanted = word.strip().lower()
    found = [name for name in names if wanted in (name, MemberAddress.of(name).host, machines.get(name))]
    if len(found) != 1:
        listed = ", ".join(f"{machines[name]} ({name})" if name in machines else name for name in names)
        raise InvalidSetting(
            f"{word} does not name one of {'the voting nodes' if machines else 'database_members'}: {listed}"
        )
    return found[0]


def _runs_without(names: Sequence[str], without: Sequence[str], reports: Reports) -> bool:
    """As after a restart by a majority. Any other minority may not have noticed a failure yet."""
    synced = [report for report in reports.values() if report.phase is Phase.SYNCED]
    is_stable = 2 * _count_synced(reports) > len(names) or any(one.ballot and one.acknowledges_alone for one in synced)
    return is_stable and not any(report.name in without for report in synced)


def _require_reason_to_continue(names: Sequence[str], without: Sequence[str], reports: Reports) -> None:
    if _count_synced(reports):
        raise CannotStart(
            "the database is running, so nothing was changed. A member with an empty directory joins it. If most "
            "members have just failed, the others may not have detected it yet: repeat the command in a minute"
        )
    if set(names) <= set(without):
        raise CannotStart("at least one member must remain")
    has_copy = any(report.data is Data.INTACT for report in reports.values())
    blocking = (Data.DAMAGED, Data.EMPTY) if has_copy else (Data.DAMAGED,)
    for name in names:
        report = reports.get(name)
        is_waiting = report is not None and report.phase is Phase.WAITING
        is_unknown = report is None or (is_waiting and report.data not in (Data.INTACT, Data.SINGLE))
        if name in without and not is_unknown:
            raise CannotStart(f"{name} responds and may have the latest writes, so nothing was changed")
        if name not in without and (report is None or (is_waiting and report.data in blocking)):
            raise CannotStart(f"the position of {name} is unknown too; repair that member, or name it as well")
