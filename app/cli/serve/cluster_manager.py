"""`zapfs manager`: checks the settings, then starts and watches the core process and the admin API.

The core binds its own addresses, because it is not run by gunicorn.
"""

import os
import socket
import time
from dataclasses import dataclass
from importlib.metadata import version

from app.adapters.kms.local import Sealer
from app.cli.health import write_health_url
from app.cli.output import describe_resources, print_line, print_lines
from app.cli.serve import disk_checks, prefork
from app.cli.serve import supervisor as cli_supervisor
from app.cli.serve.listeners import listen, local_address, open_listeners
from app.cli.serve.probes import Probe, warn_about_certificates
from app.config.settings import Settings
from app.config.values import Bind
from app.core.errors import StoreError
from app.core.health.database_space import ballast_size
from app.operations.clock import CLOCK_AND_IDS
from app.operations.node import credentials, data_dir
from app.operations.node.credentials import RootCredentials
from app.operations.node.data_dir import DataDir, InvalidSetting
from app.runtime import service_manager
from app.runtime.ballast import holding_ballast
from app.runtime.presence import exists
from roles.control import control_plane, manager_bootstrap
from roles.node import inherited_config, server_address, tls
from roles.node.inherited_config import InheritedConfig


@dataclass(frozen=True, slots=True)
class ManagerStart:
    """What the checks before the start opened and found. `root`: credentials generated for a new cluster."""

    settings: Settings
    directory: DataDir
    lock: int
    admin: socket.socket
    admin_port: int
    root: RootCredentials | None


def run(settings: Settings) -> int:
    """Serve until stopped; returns the exit code, see Supervisor.run."""
    roles = inherited_config.MANAGER_CORE, inherited_config.MANAGER_ADMIN
    prefork.share(inherited_config.GUNICORN_MODULES)
    return cli_supervisor.run_front_process(lambda: _serve(settings), roles)


def _serve(settings: Settings) -> int:
    with service_manager.long_step("checking the data directory"):
        prepared = _prepare_start(settings)
    if prepared.root is not None and prepared.root.generated_now:  # printed first: they are printed only once
        print_lines(credentials.credential_lines(prepared.root))
    probe = Probe(local_address(prepared.admin), "/ready", tls.is_encrypted(settings, tls.ADMIN))
    log = data_dir.WatchedDirectory(settings.raft_dir)

    def lost() -> str:
        directory = prepared.directory
        return data_dir.why_lost(directory.root, prepared.lock) or log.why_lost() or data_dir.why_stopped(directory)

    supervisor = cli_supervisor.Supervisor(_children(prepared), settings.shutdown_timeout_s, float("inf"), lost)
    with holding_ballast(prepared.directory.ballast, ballast_size(settings.disk_reserve_bytes)):
        return supervisor.run([probe], lambda: _announce(prepared))


def _prepare_start(settings: Settings) -> ManagerStart:
    """Check and open everything; the most likely mistakes come first. Raises CannotStart."""
    manager_bootstrap.own_member(settings)
    keys = credentials.node_master_keys(settings)
    if not keys:
        raise InvalidSetting(
            "iam_master_key is required: it encrypts stored secrets, and must be the same on every manager and gateway"
        )
    if settings.dev and not all(b.loopback for b in (settings.admin_bind, settings.grpc_bind, settings.raft_bind)):
        raise InvalidSetting("dev: the development credentials are public, so all addresses must be loopback addresses")
    warn_about_certificates(settings)
    directory = DataDir(settings.data_dir)
    data_dir.check_creation("data_dir", directory.root, initialize=settings.initialize)
    data_dir.check_creation("raft_dir", settings.raft_dir, initialize=settings.initialize)
    lock = data_dir.claim(directory.root, "", time.time_ns() // 1_000_000, f"manager {settings.node_id}")
    (admin,) = open_listeners({"admin": settings.admin_bind}, settings.backlog, os.environ)
    for bind, what in ((settings.grpc_bind, "control"), (settings.raft_bind, "Raft")):
        listen(
            bind, settings.backlog, what
        ).close()  # the core binds it itself; this only finds out early whether the port is free
    data_dir.create_directories(directory)
    server_address.write_server_address(directory, local_address(admin), settings)
    write_health_url(directory.root, tls.scheme(settings, tls.ADMIN), local_address(admin))
    disk_checks.warn_about_disks([directory.root, settings.raft_dir])
    root = None
    if settings.bootstrap:
        try:
            sealer = Sealer(keys[0], os.urandom, keys[1:])
            if not exists(settings.raft_dir):
                control_plane.check_seed(settings, sealer, CLOCK_AND_IDS)
                if credentials.configured_root(settings) is None:
                    root = credentials.generated_root(directory, sealer)
        except StoreError as error:
            raise cli_supervisor.refusal_for(error) from error
    return ManagerStart(settings, directory, lock, admin, admin.getsockname()[1], root)


def _children(prepared: ManagerStart) -> list[cli_supervisor.ChildProcess]:
    def child_config(role: str, listener: int) -> InheritedConfig:
        keys = credentials.node_master_keys(prepared.settings)
        return InheritedConfig(role, prepared.settings, keys, listener, os.getpid(), 0, prepared.admin_port)

    core = cli_supervisor.prepare_child(
        child_config(inherited_config.MANAGER_CORE, -1), None, prepared.lock, prepared.directory.metrics
    )
    admin = cli_supervisor.prepare_child(
        child_config(inherited_config.MANAGER_ADMIN, prepared.admin.fileno()),
        prepared.admin,
        prepared.lock,
        prepared.directory.metrics,
    )
    return [core, admin]


def _announce(prepared: ManagerStart) -> None:
    settings = prepared.settings
    print_line(f"ZapFS {version('zapfs')} manager {settings.node_id} is ready")
    admin = f"{tls.scheme(settings, tls.ADMIN)}://{Bind(settings.admin_bind.host, prepared.admin_port)}"
    print_line(f"  admin    {admin}  (web console; /health /ready /metrics)")
    print_line(f"  control  {settings.grpc_bind}")
    print_line(f"  Raft     {settings.raft_bind}, log in {settings.raft_dir}")
    print_line(f"  limits   {describe_resources()}")
