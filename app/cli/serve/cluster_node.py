"""What `zapfs metadata` and `zapfs file` share: check the settings, then start and watch the processes of the node.

Each has workers, which serve requests, and an agent process, which talks to the managers and does background work.
"""

import os
import socket
import sqlite3
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache
from importlib.metadata import version

from app.adapters.cluster.state_journal import STATE_FILE
from app.cli.health import write_health_url
from app.cli.output import describe_resources, print_line
from app.cli.serve import disk_checks, prefork
from app.cli.serve import supervisor as cli_supervisor
from app.cli.serve.committer_process import CommitterProcess
from app.cli.serve.listeners import local_address, open_listeners
from app.cli.serve.probes import Probe, warn_about_certificates
from app.cli.serve.starting import responding_to_probes
from app.config.settings import Settings
from app.config.values import Bind
from app.core.blob_protocol import TLS_REQUIRE
from app.core.errors import StoreError
from app.core.health.database_space import ballast_size
from app.operations.node import data_dir
from app.operations.node.data_dir import CannotStart, DataDir, InvalidSetting
from app.runtime import service_manager
from app.runtime.ballast import holding_ballast
from migrations.run import MigrationError
from roles.node import inherited_config, server_address, tls
from roles.node.inherited_config import InheritedConfig


@dataclass(frozen=True, slots=True)
class NodeKind:
    """What differs between gateways and file hosts.

    `workers`, `agent`: the roles of the workers and of the agent process. `answers`: a path to which ready workers
    return 200, "" for any response to /. `wait` follows `prepare`, and responds on the listeners of the workers and
    of the agent process meanwhile. Both raise CannotStart, StoreError, MigrationError or OSError.
    """

    name: str
    serves: str
    bind: Callable[[Settings], Bind]
    workers: str
    agent: str
    answers: str
    prepare: Callable[[Settings], None]
    master_keys: Callable[[Settings], tuple[bytes, ...]]
    wait: Callable[[Settings, socket.socket, socket.socket], None] = lambda *_: None


@dataclass(frozen=True, slots=True)
class PreparedNode:
    """What the checks before the start opened and found. `ports`: of the workers and of the agent process."""

    settings: Settings
    directory: DataDir
    lock: int
    listeners: Sequence[socket.socket]
    ports: tuple[int, int]


def run(settings: Settings, kind: NodeKind) -> int:
    """Serve until stopped; returns the exit code, see Supervisor.run."""
    _release()
    prefork.share(inherited_config.modules_of(kind.workers))  # the agent process needs nearly all of them too
    roles = [kind.agent, kind.workers]
    if _has_committer(settings, kind):
        roles.append(inherited_config.GATEWAY_COMMITTER)
    return cli_supervisor.run_front_process(lambda: _serve(settings, kind), roles)


def _has_committer(settings: Settings, kind: NodeKind) -> bool:
    return kind.workers == inherited_config.GATEWAY and inherited_config.has_gateway_committer(settings)


@cache
def _release() -> str:
    """Read before the fork: the search of the installed packages would copy almost 1 MiB of shared pages."""
    return version("zapfs")


def _serve(settings: Settings, kind: NodeKind) -> int:
    with service_manager.long_step("checking the data directory"):
        prepared = _prepare_start(settings, kind)
    workers, agent = prepared.listeners
    probes = [
        Probe(local_address(agent), "/ready", tls.is_encrypted(settings, tls.OPERATIONS)),
        Probe(local_address(workers), kind.answers, tls.is_encrypted_role(settings, kind.workers)),
    ]

    def lost() -> str:
        return data_dir.why_lost(prepared.directory.root, prepared.lock) or data_dir.why_stopped(prepared.directory)

    supervisor = cli_supervisor.Supervisor(_children(prepared, kind), settings.shutdown_timeout_s, float("inf"), lost)
    if _has_committer(settings, kind):
        config = InheritedConfig(inherited_config.GATEWAY_COMMITTER, settings, (), -1, os.getpid(), *prepared.ports)
        supervisor.replaceable.append(CommitterProcess(config, prepared.lock, prepared.directory.metrics))
    with holding_ballast(prepared.directory.ballast, ballast_size(settings.disk_reserve_bytes)):
        return supervisor.run(probes, lambda: _announce(prepared, kind))


def check_cluster_settings(settings: Settings, *binds: Bind) -> None:
    """Check the settings that every gateway and file host needs. Raises InvalidSetting."""
    if not settings.node_id:
        raise InvalidSetting("node_id is required: set it to the permanent name of this node in the cluster")
    if not settings.cluster_secret:
        raise InvalidSetting(
            "cluster_secret is required: set it to 32 bytes in base64, the same on every node of the cluster"
        )
    if not settings.managers:
        raise InvalidSetting(
            "managers is required: set it to the control plane address (grpc_bind) of each manager, as HOST:PORT"
        )
    if settings.dev and not all(bind.loopback for bind in binds):
        raise InvalidSetting("dev: the development credentials are public, so all addresses must be loopback addresses")


def _prepare_start(settings: Settings, kind: NodeKind) -> PreparedNode:
    """Check and open everything; the most likely mistakes come first. Raises CannotStart."""
    bind = kind.bind(settings)
    check_cluster_settings(settings, bind, settings.ops_bind)
    warn_about_certificates(settings)
    directory = DataDir(settings.data_dir)
    data_dir.check_creation("data_dir", directory.root, initialize=settings.initialize)
    lock = data_dir.claim(directory.root, "", time.time_ns() // 1_000_000, f"{kind.name} {settings.node_id}")
    binds = {kind.serves: bind, "operations": settings.ops_bind}
    listeners = open_listeners(binds, settings.backlog, os.environ)
    data_dir.create_directories(directory)
    write_health_url(directory.root, tls.scheme(settings, tls.OPERATIONS), local_address(listeners[1]))
    try:
        with responding_to_probes(settings, tls.OPERATIONS, lambda: listeners[1]):
            kind.prepare(settings)
        kind.wait(settings, *listeners)
    except (StoreError, MigrationError) as error:
        raise cli_supervisor.refusal_for(error) from error
    except (OSError, sqlite3.Error) as error:
        raise CannotStart(
            f"{kind.name} {settings.node_id}: {error}{disk_checks.full_disk_hint(directory.root)}"
        ) from error
    admin = local_address(listeners[1]) if kind.workers == inherited_config.GATEWAY else None
    server_address.write_server_address(directory, admin, settings, tls.OPERATIONS)
    disk_checks.warn_about_disks([directory.root])
    workers, agent = (listener.getsockname()[1] for listener in listeners)
    return PreparedNode(settings, directory, lock, listeners, (workers, agent))


def _children(prepared: PreparedNode, kind: NodeKind) -> list[cli_supervisor.ChildProcess]:
    """The agent process first: the workers need the control state that it writes, unless an earlier start left one."""
    keys = kind.master_keys(prepared.settings)
    agent, workers = (
        cli_supervisor.prepare_child(
            InheritedConfig(role, prepared.settings, keys, listener.fileno(), os.getpid(), *prepared.ports),
            listener,
            prepared.lock,
            prepared.directory.metrics,
        )
        for role, listener in ((kind.agent, prepared.listeners[1]), (kind.workers, prepared.listeners[0]))
    )
    workers.needs = prepared.directory.cluster / STATE_FILE
    return [agent, workers]


def _served_scheme(settings: Settings, kind: NodeKind) -> str:
    """The blob port follows node_tls instead of tls_listeners. With prefer, it still accepts plaintext."""
    if kind.workers == inherited_config.FILE_HOST:
        return "https" if settings.node_tls == TLS_REQUIRE else "http"
    return tls.scheme_of_role(settings, kind.workers)


def _announce(prepared: PreparedNode, kind: NodeKind) -> None:
    settings = prepared.settings
    workers, agent = prepared.ports
    print_line(f"ZapFS {_release()} {kind.name} {settings.node_id} is ready")
    served = f"{_served_scheme(settings, kind)}://{Bind(kind.bind(settings).host, workers)}"
    operations = f"{tls.scheme(settings, tls.OPERATIONS)}://{Bind(settings.ops_bind.host, agent)}"
    print_line(f"  {kind.serves:<11} {served}  ({settings.workers} workers)")
    print_line(f"  {'operations':<11} {operations}  (/health /ready /metrics)")
    print_line(f"  {'limits':<11} {describe_resources()}")
