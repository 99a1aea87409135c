"""`zapfs server`: checks and prepares the data directory, then starts and watches the processes."""

import math
import os
import socket
import sqlite3
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import Final

from app.adapters.cluster.state_journal import STATE_FILE
from app.adapters.kms.local import Sealer
from app.adapters.standby.link import read_link
from app.cli.health import write_health_url
from app.cli.output import describe_resources, print_error, print_line, print_lines
from app.cli.serve import disk_checks, prefork
from app.cli.serve import supervisor as cli_supervisor
from app.cli.serve.committer_process import CommitterProcess
from app.cli.serve.database_watch import DatabaseWatch
from app.cli.serve.listeners import local_address, open_listeners
from app.cli.serve.probes import Probe, warn_about_certificates
from app.cli.serve.starting import responding_to_probes
from app.config.settings import DEV_SECRET_KEY, Settings
from app.config.values import Bind
from app.config.volume import minio_volume
from app.core.errors import StoreError, Unavailable
from app.core.health.database_space import ballast_size
from app.core.limits import READY_SECONDS_MAX
from app.core.model import make_id
from app.core.s3.incomplete_uploads import EXPIRY_NOTE, EXPIRY_NOTE_DOCUMENT
from app.operations.database import database_run
from app.operations.database.database_choice import Start, choose_database
from app.operations.database.database_scrub import DatabaseScrub
from app.operations.database.standby_upkeep import prepare_standbys, publish_start
from app.operations.node import credentials, data_dir
from app.operations.node.credentials import RootCredentials
from app.operations.node.data_dir import CannotStart, DataDir
from app.operations.node.server_places import Survey
from app.operations.storage import stores
from app.operations.storage.disk_preparation import abandon_disk_locks, prepare_storage
from app.runtime import service_manager
from app.runtime.ballast import holding_ballast
from app.runtime.crash_log import record_crashes
from app.runtime.minio_drives import MINIO_SYSTEM
from app.runtime.presence import exists
from app.runtime.process import descendants, return_large_blocks
from app.runtime.processors import machine_budget
from app.services.context import ClockAndIds
from migrations.run import MigrationError
from roles.control import control_plane
from roles.jobs.notification_targets import check_targets
from roles.node import inherited_config, server_address, tls
from roles.node.inherited_config import InheritedConfig

_RESTARTS_MAX: Final = 5  # on another copy of the database; then the server ends
_RESTARTS_SECONDS: Final = 300.0


@dataclass(frozen=True, slots=True)
class PreparedServer:
    """What the checks before the start opened and found."""

    settings: Settings
    directory: DataDir
    lock: int
    s3: socket.socket
    admin: socket.socket
    ports: tuple[int, int]
    master_keys: tuple[bytes, ...] = field(repr=False)
    root: RootCredentials
    why_stop: Callable[[], str] = lambda: ""


def run(settings: Settings) -> int:
    """Serve until stopped; returns the exit code, see Supervisor.run."""
    roles = [inherited_config.SERVER_S3, inherited_config.MANAGER]
    if settings.devices:
        roles.append(inherited_config.COPY_KEEPER)
    if inherited_config.has_committer(settings):
        roles.append(inherited_config.COMMITTER)
    if machine_budget().is_small:  # both save memory, and cost time
        prefork.share(inherited_config.modules_of(inherited_config.SERVER_S3))
        return_large_blocks()
    return cli_supervisor.run_front_process(lambda: _serve(settings), roles)


def _serve(settings: Settings) -> int:
    """Serve from the best copy of the database. When that is lost or damaged, start again on another one."""
    warn_about_certificates(settings)
    check_targets(settings)
    sockets, failed, restarts = Sockets(), None, deque[float](maxlen=_RESTARTS_MAX)
    current: Sequence[Path] = ()
    if settings.metadata_url:
        return _serve_with_sql_server(settings, sockets)
    data_dir.require_unmoved_database(settings.data_dir)
    while True:
        with _long_start(settings, sockets), _minio_volume(settings) as take_over:
            start, prepared = _choose_and_prepare(settings, failed, sockets, current)
            prepared = take_over(prepared)
        code, watch = _serve_from(start, prepared, sockets)
        if not watch.restarts:
            return code
        restarts.append(time.monotonic())
        if len(restarts) == _RESTARTS_MAX and restarts[-1] - restarts[0] < _RESTARTS_SECONDS:
            raise CannotStart(f"the database failed {_RESTARTS_MAX} times in a row; check the disks and the memory")
        failed, current = watch.failed, [start.directory, *watch.standby_paths()]


@contextmanager
def _long_start(settings: Settings, sockets: "Sockets") -> Iterator[None]:
    with (
        service_manager.long_step("checking the data directory"),
        responding_to_probes(settings, tls.ADMIN, lambda: sockets.kept(settings)[1]),
    ):
        yield


@contextmanager
def _minio_volume(settings: Settings) -> Iterator[Callable[[PreparedServer], PreparedServer]]:
    """Checks MinIO's files, if the volume has any. Yields the function that begins or resumes their takeover."""
    volume = minio_volume(settings)
    if volume is None or not os.path.lexists(volume / MINIO_SYSTEM):
        if settings.minio_takeover_from and not exists(settings.data_dir / data_dir.MARKER):
            raise CannotStart(f"minio_takeover_from: {volume} has no {MINIO_SYSTEM}; mount MinIO's volume there")
        yield lambda prepared: prepared
        return
    from app.cli.serve.takeover import Takeover  # most servers do not need it

    def take_over(prepared: PreparedServer) -> PreparedServer:
        takeover.prepare(prepared.settings, prepared.master_keys, prepared.root.access_key)
        return replace(prepared, why_stop=takeover.why_stop)

    takeover = Takeover(settings, volume)
    with takeover.starting():
        yield take_over


def _serve_with_sql_server(settings: Settings, sockets: "Sockets") -> int:
    """The database is not in the data directory, and has no standbys there."""
    root = settings.data_dir
    with _long_start(settings, sockets), _minio_volume(settings) as take_over:
        data_dir.check_creation("data_dir", root, initialize=settings.initialize)
        lock = data_dir.claim(root, os.urandom(16).hex(), _now_ms())
        prepared = _prepare_start(settings, Start(Survey((root,), None, {}, {}), root, lock, None), sockets)
        prepared = take_over(prepared)
    return _supervise(prepared, sockets, partial(data_dir.why_lost, root, lock))[0]


def _choose_and_prepare(
    settings: Settings, failed: Path | None, sockets: "Sockets", current: Sequence[Path] = ()
) -> tuple[Start, PreparedServer]:
    """A start that has created a standby in the configured data directory begins again, to serve from there.
    `current`: the complete copies of the run that has just ended."""
    start = choose_database(settings, failed, current)
    prepared = _prepare_start(replace(settings, data_dir=start.directory), start, sockets, is_failover=bool(failed))
    home = str(start.survey.configured[0])
    if failed or all(standby.target != home for standby in read_link(prepared.directory.database).standbys):
        return start, prepared
    for listener in (prepared.s3, prepared.admin):
        listener.close()
    os.close(start.lock)
    start = choose_database(settings)
    again = _prepare_start(replace(settings, data_dir=start.directory), start, sockets)
    return start, replace(again, root=prepared.root) if prepared.root.generated_now else again


def _serve_from(start: Start, prepared: PreparedServer, sockets: "Sockets") -> tuple[int, DatabaseWatch]:
    watch = DatabaseWatch(start, prepared.settings)
    code, was_stopped = _supervise(prepared, sockets, watch.why_lost, watch.scrub)
    if code:
        watch.scrub.halt()
        watch.check_again()
    watch.close(is_clean=not code)
    watch.restarts &= not was_stopped
    return code, watch


def _supervise(
    prepared: PreparedServer, sockets: "Sockets", why_lost: Callable[[], str], scrub: DatabaseScrub | None = None
) -> tuple[int, bool]:
    """Run the children to their end; returns the exit code, and whether a signal asked for the stop."""
    settings = prepared.settings
    probes = [
        Probe(local_address(prepared.admin), "/ready", tls.is_encrypted(settings, tls.ADMIN)),
        Probe(local_address(prepared.s3), encrypted=tls.is_encrypted(settings, tls.S3)),
    ]
    ready_seconds = math.inf if settings.metadata_url else READY_SECONDS_MAX  # an operator may have to accept it
    supervisor = cli_supervisor.Supervisor(
        _children(prepared), settings.shutdown_timeout_s, ready_seconds, lambda: why_lost() or prepared.why_stop()
    )
    if inherited_config.has_committer(settings):
        config = InheritedConfig(inherited_config.COMMITTER, settings, (), -1, os.getpid(), *prepared.ports)
        supervisor.replaceable.append(CommitterProcess(config, prepared.lock, prepared.directory.metrics))
    supervisor.at_stop = sockets.close
    if scrub is not None:
        supervisor.before_drain = scrub.stop

    def on_ready() -> None:
        if scrub is not None:
            scrub.start()
        _announce(prepared)

    with holding_ballast(prepared.directory.ballast, ballast_size(settings.disk_reserve_bytes)):
        return supervisor.run(probes, on_ready), supervisor.was_stopped


class Sockets:
    """The listening sockets. They stay open in this process, so that connections wait while the server starts again
    on another copy of its database."""

    def __init__(self) -> None:
        self._kept: list[socket.socket] = []
        self._opening = threading.Lock()

    def open(self, settings: Settings) -> list[socket.socket]:
        """The sockets of S3 and of the admin API, for one run. Raises CannotStart."""
        return [kept.dup() for kept in self.kept(settings)]

    def kept(self, settings: Settings) -> list[socket.socket]:
        """As `open`, but the caller must not close them. Thread-safe."""
        with self._opening:
            if not self._kept:
                binds = {"S3": settings.s3_bind, "admin": settings.admin_bind}
                self._kept = open_listeners(binds, settings.backlog, os.environ)
            return self._kept

    def close(self) -> None:
        """Accept no more connections once the children do not."""
        while self._kept:
            self._kept.pop().close()


def _prepare_start(settings: Settings, start: Start, sockets: Sockets, *, is_failover: bool = False) -> PreparedServer:
    """Check and open everything. During a failover clients are waiting, so new standbys are created afterwards. Raises
    CannotStart."""
    directory = DataDir(settings.data_dir)
    s3, admin = sockets.open(settings)
    data_dir.create_directories(directory)
    try:
        database_run.take_over(start, settings, print_line)
        sealed = exists(directory.cluster / STATE_FILE) or exists(directory.secrets / credentials.ROOT_FILE)
        keys = credentials.master_keys(settings, directory, create=not sealed and settings.restore_from is None)
        sealer = Sealer(keys[0], os.urandom, keys[1:])
        sources = ClockAndIds(_now_ms, lambda: make_id(_now_ms(), os.urandom(10)))
        is_new = not sealed and not exists(directory.database) and settings.restore_from is None
        if not exists(directory.database):
            control_plane.check_seed(settings, sealer, sources)
        root = control_plane.prepare_control_state(directory, sealer, sources, settings, print_line)
        if root.generated_now:  # printed before anything else can fail: they are printed only once
            print_lines(credentials.credential_lines(root))
        if settings.metadata_url:
            stores.migrate_metadata(settings)
        else:
            notes = [(EXPIRY_NOTE, EXPIRY_NOTE_DOCUMENT)] if is_new and settings.minio_compatibility else []
            database_run.begin_run(start, print_error, notes)
        if is_failover and descendants():
            abandon_disk_locks(settings)
        record_crashes(directory.root)
        prepare_storage(settings, sources, print_error)
        if not settings.metadata_url:
            publish_start(settings)
            if not is_failover:
                prepare_standbys(settings, print_error)
    except (StoreError, MigrationError) as error:
        if isinstance(error, Unavailable) and (hint := disk_checks.full_disk_hint(directory.root)):
            raise CannotStart(f"data directory {directory.root}: {error}{hint}") from error
        raise cli_supervisor.refusal_for(error) from error
    except (OSError, sqlite3.Error) as error:
        raise CannotStart(
            f"data directory {directory.root}: {error}{disk_checks.full_disk_hint(directory.root)}"
        ) from error
    write_health_url(directory.root, tls.scheme(settings, tls.ADMIN), local_address(admin))
    server_address.write_server_address(directory, local_address(admin), settings)
    disk_checks.warn_about_disks([directory.root], settings.disk_reserve_bytes)
    ports = (s3.getsockname()[1], admin.getsockname()[1])
    return PreparedServer(settings, directory, start.lock, s3, admin, ports, keys, root)


def _children(prepared: PreparedServer) -> list[cli_supervisor.ChildProcess]:
    """The gunicorn masters of S3 and of the admin API, in the order of their start; with several disks also the process
    that maintains the standbys."""
    children = [
        cli_supervisor.prepare_child(
            InheritedConfig(
                role, prepared.settings, prepared.master_keys, listener.fileno(), os.getpid(), *prepared.ports
            ),
            listener,
            prepared.lock,
            prepared.directory.metrics,
        )
        for role, listener in ((inherited_config.SERVER_S3, prepared.s3), (inherited_config.MANAGER, prepared.admin))
    ]
    if not prepared.settings.metadata_url and read_link(prepared.directory.database).has_disks:
        config = InheritedConfig(inherited_config.COPY_KEEPER, prepared.settings, (), -1, os.getpid(), *prepared.ports)
        children.append(cli_supervisor.prepare_child(config, None, prepared.lock, prepared.directory.metrics))
    return children


def _announce(prepared: PreparedServer) -> None:
    settings, root = prepared.settings, prepared.root
    s3 = f"{tls.scheme(settings, tls.S3)}://{Bind(settings.s3_bind.host, prepared.ports[0])}"
    admin = f"{tls.scheme(settings, tls.ADMIN)}://{Bind(settings.admin_bind.host, prepared.ports[1])}"
    print_line(f"ZapFS {version('zapfs')} is ready")
    workers = "1 worker" if settings.workers == 1 else f"{settings.workers} workers"
    print_line(f"  S3     {s3}  ({workers}, region {settings.region})")
    print_line(f"  admin  {admin}  (web console; /health /ready /metrics)")
    print_line(f"  data   {prepared.directory.root}")
    print_line(f"  limits {describe_resources()}")
    if not (root.generated_now or settings.dev or sys.stdout.isatty()):
        return  # a restart in a journal
    shown = settings.dev and root.secret_key == DEV_SECRET_KEY
    endpoint = settings.public_s3_url or s3
    print_line("Try:")
    print_line(f"  {admin}/ in a browser, or")
    print_line(f"  export AWS_ACCESS_KEY_ID={root.access_key} AWS_DEFAULT_REGION={settings.region}")
    print_line(f"  export AWS_SECRET_ACCESS_KEY={root.secret_key if shown else '...'}")
    print_line(f"  aws --endpoint-url={endpoint} s3 mb s3://first")
    print_line(f"  aws --endpoint-url={endpoint} s3 cp README.md s3://first/")
    print_line(f"  aws --endpoint-url={endpoint} s3 ls s3://first")


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
