"""`zapfs cluster`: runs managers, file hosts, gateways and a database on this machine, for evaluation.

A node that ends is reported and not started again, so that one can watch how the others continue.
"""

import argparse
import base64
import fcntl
import json
import os
import random
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

from app.adapters.galera.programs import has_mariadb
from app.cli.admin.client import AdminClient, AdminCredentials, RequestRefused
from app.cli.output import print_error, print_line
from app.cli.serve.local_database import database_command
from app.cli.serve.role_plan import BINDS, DATABASE, FILE_HOST, GATEWAY, MANAGER, ClusterWiring, Member
from app.cli.serve.role_processes import (
    INHERITED_VARIABLES,
    STOP_ORDER,
    ZAPFS,
    ClusterProcess,
    is_ready,
    process_of_member,
    run_migration,
    stop_processes,
)
from app.config.settings import ROLES, SETTINGS, SettingsError, resolve_settings, variable_of
from app.core.callbacks import do_nothing
from app.core.limits import MEMBER_PORTS
from app.operations.node import credentials
from app.operations.node.data_dir import CannotStart, DataDir
from app.runtime.durable_files import make_directory, write_durably
from app.runtime.presence import exists, is_dir
from app.runtime.process import die_with_parent

# --- the plan: directory, secrets, addresses, and a settings file for each node


HOST: Final = "127.0.0.1"
PLAN_FILE: Final = "cluster.json"
_PORTS: Final = range(12_000, 32_000)  # below the ports of outgoing connections
_PORT_TRIES: Final = 1_000

_CALLED: Final[Mapping[str, str]] = {MANAGER: "manager", FILE_HOST: "file", GATEWAY: "gateway"}
_FIRST: Final[Mapping[str, int]] = {
    "grpc_bind": 8050,
    "raft_bind": 8051,
    "admin_bind": 8060,
    "s3_bind": 8082,
    "ops_bind": 8085,
    "blob_bind": 8081,
    "database": 8306,
}
"""Ports of the first node of each role; each further node adds a hundred."""


@dataclass(frozen=True, slots=True)
class ClusterSize:
    """Numbers of nodes, of devices of each file host, and of workers of each gateway and file host. `databases`: 0
    keeps the number of the last plan."""

    managers: int = 3
    gateways: int = 2
    hosts: int = 6
    devices: int = 2
    workers: int = 1
    databases: int = 0

    def members(self) -> list[tuple[str, str]]:
        """(role, node id) of every node, in the order of their start."""
        counts = {MANAGER: self.managers, FILE_HOST: self.hosts, GATEWAY: self.gateways}
        return [(kind, f"{_CALLED[kind]}-{number}") for kind, count in counts.items() for number in range(1, count + 1)]


@dataclass(frozen=True, slots=True)
class PlanOptions:
    """Options of a plan. `database`: use a database server. `extra`: role or node id -> additional settings.
    `advertised`: another loopback address for connections between nodes, so that tests can cut them. `usual_ports`: use
    the documented ports if they are free. `ports`: where all other ports are chosen from. `database_hosts`: the
    addresses of the database's members, if they are not on loopback."""

    database: bool
    extra: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    advertised: str = HOST
    usual_ports: bool = True
    ports: range = _PORTS
    database_hosts: Sequence[str] = ()


@dataclass(slots=True)
class ClusterPlan:
    """The nodes and secrets of a cluster in its directory."""

    root: Path
    shape: ClusterSize
    options: PlanOptions
    kept: dict[str, Any] = field(repr=False)
    members: list[Member] = field(default_factory=list)
    databases: list[Member] = field(default_factory=list)
    """The members of a replicated database; none for a single server."""

    @property
    def logs(self) -> Path:
        """Directory of the output of all nodes."""
        return self.root / "logs"

    @property
    def access_key(self) -> str:
        """Credential of the root account."""
        return str(self.kept["access_key"])

    @property
    def secret_key(self) -> str:
        """Credential of the root account."""
        return str(self.kept["secret_key"])

    def port(self, name: str, usual: int, count: int = 1) -> int:
        """The port with this name, the first of `count` consecutive ones; chosen now if there is none yet."""
        ports: dict[str, int] = self.kept["ports"]
        if name not in ports:
            taken = set(ports.values())
            usable = self.options.usual_ports and _are_free(usual, count, taken)
            ports[name] = usual if usable else free_ports(self.options.ports, taken, count)
            ports |= {f"{name}+{offset}": ports[name] + offset for offset in range(1, count)}
        return ports[name]

    def of_kind(self, kind: str) -> list[Member]:
        """The nodes of a role, in order."""
        return [member for member in self.members if member.kind == kind]


def claim_directory(root: Path) -> int:
    """Create the directory, readable by this user only, and lock it. Returns the lock's descriptor. Raises
    CannotStart."""
    try:
        make_directory(root, 0o700, parents=True)
        others = [path.name for path in root.iterdir() if path.name != "lock"] if not exists(root / PLAN_FILE) else []
        if others:
            raise CannotStart(
                f"{root} is not empty and is not a cluster directory: it contains {min(others)} but no {PLAN_FILE}. "
                "Choose another --dir"
            )
        fd = os.open(root / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        os.close(fd)
        raise CannotStart(f"{root} is in use by another cluster") from error
    except OSError as error:
        raise CannotStart(f"{root} cannot be used: {error.strerror}") from error
    return fd


def write_plan(root: Path, size: ClusterSize, options: PlanOptions) -> ClusterPlan:
    """Plan the cluster and write its files into the claimed directory. Raises CannotStart, OSError."""
    if not options.database and size.gateways > 1:
        raise CannotStart(
            "several gateways require a shared database; install MariaDB (mariadbd), or run one gateway on SQLite"
        )
    plan = ClusterPlan(root, size, options, _load_secrets(root))
    plan.logs.mkdir(exist_ok=True)
    _plan_databases(plan)
    managers = [
        f"{options.advertised}:{_port(plan, node_id, 'grpc_bind')}"
        for kind, node_id in size.members()
        if kind == MANAGER
    ]
    for kind, node_id in size.members():
        settings = {
            **_settings(plan, kind, node_id, managers),
            **options.extra.get(kind, {}),
            **options.extra.get(node_id, {}),
        }
        member = Member(kind, node_id, root / f"{node_id}.toml", settings)
        member.write()
        plan.members.append(member)
    write_durably(root / PLAN_FILE, json.dumps(plan.kept, indent=1).encode() + b"\n")
    return plan


def _plan_databases(plan: ClusterPlan) -> None:
    """The first member converts the single server of an earlier plan."""
    before = plan.kept.get("databases", 1)
    count = plan.kept["databases"] = plan.shape.databases or before
    if count < before:
        raise CannotStart(f"this cluster has {before} database members, and their number cannot be reduced")
    if count == 1:
        return
    if not plan.options.database:
        raise CannotStart("a replicated database requires MariaDB (mariadbd), and cannot be combined with --sqlite")
    names = {}
    for number, host in enumerate(plan.options.database_hosts or [HOST] * count, 1):
        node_id = f"database-{number}"
        names[node_id] = f"{host}:{plan.port(node_id, _FIRST['database'] + 100 * number, MEMBER_PORTS)}"
    single = plan.root / "mariadb" / "data"
    for node_id, name in names.items():
        settings = {
            **_wiring(plan, (), list(names.values())).settings(DATABASE, node_id, plan.root / node_id),
            "advertise": name,
            "database_memory": "64MiB",
            **({"database_dir": str(single)} if exists(single) and not plan.databases else {}),
            **plan.options.extra.get(node_id, {}),
        }
        plan.databases.append(Member(DATABASE, node_id, plan.root / f"{node_id}.toml", settings))
        plan.databases[-1].write()


def _load_secrets(root: Path) -> dict[str, Any]:
    """The secrets and ports of an earlier plan, or new ones."""
    path = root / PLAN_FILE
    kept = json.loads(path.read_bytes()) if exists(path) else {}
    return {
        "cluster_secret": base64.b64encode(os.urandom(32)).decode(),
        "iam_master_key": base64.b64encode(os.urandom(32)).decode(),
        "access_key": credentials.new_access_key(),
        "secret_key": credentials.new_secret_key(),
        "database_password": os.urandom(16).hex(),
        "metrics_token": os.urandom(20).hex(),
        "ports": {},
        **kept,
    }


def _port(plan: ClusterPlan, node_id: str, bind: str) -> int:
    number = int(node_id.rpartition("-")[2]) - 1
    usual = _FIRST[bind] + 100 * number + (1 if node_id.startswith("file") and bind == "ops_bind" else 0)
    return plan.port(f"{node_id}.{bind}", usual)


def database_port(plan: ClusterPlan) -> int:
    """The port of the database server."""
    return plan.port("database", _FIRST["database"])


def _wiring(plan: ClusterPlan, managers: Sequence[str], databases: Sequence[str]) -> ClusterWiring:
    master_key = {"iam_master_key": plan.kept["iam_master_key"]}
    return ClusterWiring(plan.kept["cluster_secret"], master_key, plan.kept["database_password"], managers, databases)


def _settings(plan: ClusterPlan, kind: str, node_id: str, managers: list[str]) -> dict[str, Any]:
    """The settings of a node. Advertised addresses have the same ports."""
    databases = [member.settings["advertise"] for member in plan.databases]
    if kind == GATEWAY and plan.options.database and not databases:
        databases = [f"{HOST}:{database_port(plan)}"]
    settings = {
        **_wiring(plan, managers, databases).settings(kind, node_id, plan.root / node_id),
        "metrics_token": plan.kept["metrics_token"],
        **{name: f"{HOST}:{_port(plan, node_id, name)}" for name in BINDS[kind]},
    }
    if kind == MANAGER:
        settings |= _manager_settings(plan, node_id, managers)
    else:
        settings["workers"] = plan.shape.workers
    if kind == FILE_HOST:
        settings["devices"] = [str(path) for path in device_directories(plan, node_id)]
    if plan.options.advertised != HOST:
        settings["advertise"] = f"{plan.options.advertised}:{_port(plan, node_id, BINDS[kind][0])}"
    return settings


def _manager_settings(plan: ClusterPlan, node_id: str, managers: list[str]) -> dict[str, Any]:
    """The first manager starts the cluster, the others join it. Both settings are ignored once there is a log."""
    first = f"{MANAGER}-1"
    return {
        "root_access_key": plan.access_key,
        "root_secret_key": plan.secret_key,
        **({"bootstrap": True} if node_id == first else {"join_manager": managers[0], "managers": []}),
    }


def device_directories(plan: ClusterPlan, node_id: str) -> list[Path]:
    """The directories of a file host's devices."""
    return [plan.root / "devices" / f"{node_id}-{number}" for number in range(1, plan.shape.devices + 1)]


def _free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("0.0.0.0", port))  # noqa: S104 -- only a check; nodes may use another address
        except OSError:
            return False
    return True


def _are_free(first: int, count: int, taken: set[int]) -> bool:
    return all(port not in taken and _free(port) for port in range(first, first + count))


def free_ports(ports: range, taken: set[int], count: int) -> int:
    """The first of `count` consecutive ports that are neither in use nor `taken`. Raises CannotStart."""
    firsts = ports[: max(0, len(ports) - count + 1)]
    for port in random.SystemRandom().sample(firsts, min(len(firsts), _PORT_TRIES)):
        if _are_free(port, count, taken):
            return port
    raise CannotStart(f"too few ports are free from {ports[0]} to {ports[-1]}; choose another range with --port-range")


# --- start and stop


READY_SECONDS_MAX: Final = 120.0
_SYNCED_SECONDS_MAX: Final = 600.0  # members copy the database one after another
_STOP_SECONDS_MAX: Final = 40.0
_STEP_SECONDS: Final = 0.1


class LocalCluster:
    """Starts and stops the processes of a plan. `say` gets a line for each step of the start. `zapfs`: the command line
    of the program, which may be of another release. Not thread-safe."""

    def __init__(
        self, plan: ClusterPlan, say: Callable[[str], object] = do_nothing, zapfs: Sequence[str] = ZAPFS
    ) -> None:
        self.plan = plan
        self._say = say
        self._zapfs = zapfs
        self.members = {member.node_id: member for member in plan.members}
        self.processes = {name: process_of_member(one, plan.logs, zapfs) for name, one in self.members.items()}
        self.databases = {one.node_id: process_of_member(one, plan.logs, zapfs) for one in plan.databases}
        """The members of a replicated database or, after the start, the single server."""

    def start(self, pause: Callable[[], None], at_birth: Callable[[], None] | None = None) -> None:
        """Start all nodes; return when all are ready and every device is in the layout. `pause` is called while
        waiting, and may raise. Raises CannotStart if a process ended or took too long."""
        shape = self.plan.shape
        self._say("1 of 4: the database" + ("" if self.plan.options.database else ", SQLite in the gateway"))
        self._start_database(pause, at_birth)
        self._say("2 of 4: the first manager, which bootstraps the cluster")
        first, *others = self.plan.of_kind(MANAGER)
        # Managers with a log are members already; the first one has no majority without them.
        voting = [member for member in others if is_dir(Path(member.settings["raft_dir"]))]
        joining = [member for member in others if member not in voting]
        for member in (first, *voting, *self.plan.of_kind(FILE_HOST), *self.plan.of_kind(GATEWAY)):
            self.processes[member.node_id].start(at_birth)
        self.wait_ready([first], pause)  # the others join it
        self._say(f"3 of 4: the other managers ({shape.managers - 1}) and the file hosts ({shape.hosts})")
        for member in joining:
            self.processes[member.node_id].start(at_birth)
        self.wait_ready([*others, *self.plan.of_kind(FILE_HOST)], pause)
        self._say(f"4 of 4: devices ({shape.hosts * shape.devices}) and gateways ({shape.gateways})")
        self._wait_until(self._devices_added, "the devices are not in the layout", pause)
        self.wait_ready(self.plan.of_kind(GATEWAY), pause)

    def wait_ready(self, members: Iterable[Member], pause: Callable[[], None]) -> None:
        """Return when these nodes are ready. Raises CannotStart."""
        for member in members:
            self._wait_until(partial(is_ready, member.ready_at), f"{member.node_id} is not ready", pause)
            if member.kind == FILE_HOST:  # its workers start after the agent that knows the managers
                workers = member.bind("blob_bind")
                self._wait_until(partial(is_ready, workers), f"{member.node_id} does not accept data yet", pause)

    def admin(self, member: Member | None = None) -> AdminClient:
        """A client with root credentials for a manager, by default the first."""
        host, port = (member or self.plan.of_kind(MANAGER)[0]).bind("admin_bind")
        return AdminClient(f"http://{host}:{port}", self._root(), "us-east-1")

    def ended(self) -> list[ClusterProcess]:
        """Processes that ended by themselves."""
        return [process for process in self._all() if process.ended() is not None]

    def stop(self, hurried: Callable[[], bool] = lambda: False) -> list[str]:
        """Stop gateways, then file hosts, managers and the database. Returns the names of those that had to be
        killed."""
        killed = []
        for kind in STOP_ORDER:
            processes = self.databases.values() if kind == DATABASE else self._processes_of(kind)
            killed += stop_processes(processes, _STOP_SECONDS_MAX, hurried)
        return killed

    # --- within

    def _root(self) -> AdminCredentials:
        """The root credentials in force, which an operator may have changed; before the first start, the planned
        ones."""
        settings = resolve_settings({}, {}, self.plan.of_kind(MANAGER)[0].config)
        with suppress(CannotStart):
            root = credentials.installed_root(settings, DataDir(settings.data_dir))
            return AdminCredentials(root.access_key, root.secret_key)
        return AdminCredentials(self.plan.access_key, self.plan.secret_key)

    def _all(self) -> list[ClusterProcess]:
        return [*self.processes.values(), *self.databases.values()]

    def _processes_of(self, kind: str) -> list[ClusterProcess]:
        return [self.processes[member.node_id] for member in self.plan.of_kind(kind)]

    def _start_database(self, pause: Callable[[], None], at_birth: Callable[[], None] | None) -> None:
        plan = self.plan
        if not plan.options.database:
            return
        if plan.databases:
            for process in self.databases.values():
                process.start(at_birth)
            self._wait_synced(pause)
        else:
            port, password = database_port(plan), str(plan.kept["database_password"])
            command = database_command(plan.root / "mariadb", port, password)
            self.databases["mariadb"] = ClusterProcess("mariadb", command, plan.logs / "mariadb.log")
            self.databases["mariadb"].start(at_birth)
            self._wait_until(lambda: _listens(port), "mariadb is not ready", pause)
        gateway = self.plan.of_kind(GATEWAY)[0]
        self._wait_until(
            partial(run_migration, gateway, plan.logs, self._zapfs),
            f"the schema migration fails; the cause is in {plan.logs / 'migrate.log'}",
            pause,
        )

    def _wait_synced(self, pause: Callable[[], None]) -> None:
        from app.cli.serve.database_member import synced_check  # loads TLS and the driver

        is_synced = synced_check(resolve_settings({}, {}, self.plan.databases[0].config))
        self._wait_until(is_synced, "the database members are not synced", pause, _SYNCED_SECONDS_MAX)

    def _devices_added(self) -> bool:
        """Add waiting devices to the layout; returns whether all devices are in it."""
        expected = self.plan.shape.hosts * self.plan.shape.devices
        with suppress(RequestRefused):
            client = self.admin()
            states = [device["state"] for device in client.request("GET", "/v1/cluster/devices")["devices"]]
            if len(states) < expected:
                return False
            if "waiting" in states:
                client.request("POST", "/v1/cluster/add", {"waiting": True})
            return "waiting" not in states
        return False

    def _wait_until(
        self, done: Callable[[], bool], trouble: str, pause: Callable[[], None], seconds: float = READY_SECONDS_MAX
    ) -> None:
        deadline = time.monotonic() + seconds
        while not done():
            for process in self.ended():
                raise CannotStart(f"{process.name} exited with code {process.ended()}: {process.last_line()}")
            if time.monotonic() > deadline:
                raise CannotStart(f"{trouble} after {seconds:.0f} seconds")
            pause()


def _listens(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), 1.0):  # a failed connection is the result
        return True
    return False


# --- the command


class _StopRequested(Exception):
    """A signal asked for a stop."""


class _StopSignals:
    """Counts the signals that ask for a stop."""

    def __init__(self) -> None:
        self.count = 0
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, self._asked)

    def _asked(self, *_: object) -> None:
        self.count += 1

    def pause(self) -> None:
        """Wait shortly. Raises _StopRequested after a signal."""
        if self.count:
            raise _StopRequested
        time.sleep(_STEP_SECONDS)


def settings_of_environment(environment: Mapping[str, str]) -> dict[str, dict[str, Any]]:
    """Role -> additional settings. ZAPFS_BUCKETS is passed on, and settings that nodes do not inherit
    are named in a warning. Raises SettingsError."""
    passed = variable_of("buckets")
    buckets = resolve_settings({}, {passed: environment[passed]} if passed in environment else {}).buckets
    of_nodes = {variable_of(name) for name, setting in SETTINGS.items() if set(setting.metadata["roles"]) & {*ROLES}}
    if ignored := sorted(
        name for name in environment.keys() & (of_nodes - {passed}) if not name.startswith(INHERITED_VARIABLES)
    ):
        print_error(f"warning: `zapfs cluster` does not pass these variables to its nodes: {', '.join(ignored)}")
    return {GATEWAY: {"buckets": list(buckets)}} if buckets else {}


def run(given: argparse.Namespace) -> int:
    """Run the cluster until a signal. Returns 0 after a stop, 1 with a line on stderr if it could not start."""
    os.umask(0o077)
    database = has_mariadb() and not given.sqlite
    gateways = given.gateways or (ClusterSize().gateways if database else 1)
    size = ClusterSize(given.managers, gateways, given.hosts, given.devices, given.workers, given.databases or 0)
    if min(given.managers, gateways, given.hosts, given.devices, given.workers) < 1:
        print_error("--managers, --gateways, --hosts, --devices and --workers must be 1 or more")
        return 2
    try:
        extra = settings_of_environment(os.environ)
    except SettingsError as error:
        print_error("; ".join(error.mistakes))
        return 2
    started = time.monotonic()
    try:
        lock = claim_directory(given.dir.absolute())
        usual_ports = not (given.any_ports or given.port_range)
        options = PlanOptions(database, extra, usual_ports=usual_ports, ports=given.port_range or _PORTS)
        plan = write_plan(given.dir.absolute(), size, options)
    except (CannotStart, OSError) as error:
        print_error(str(error))
        return 1
    stops, cluster = _StopSignals(), LocalCluster(plan, print_line)
    launcher = os.getpid()
    try:
        if not database:
            print_line("No database server is used. Metadata is stored in SQLite, so the cluster has one gateway.")
        print_line(f"Starting a cluster in {plan.root}")
        cluster.start(stops.pause, lambda: die_with_parent(launcher))
        _announce(plan, time.monotonic() - started)
        _watch(cluster, stops)
    except _StopRequested:
        pass
    except (CannotStart, OSError) as error:
        print_error(str(error))
        return 1
    finally:
        print_line("Stopping: gateways, file hosts, managers, database.")
        asked = stops.count
        for name in cluster.stop(lambda: stops.count > max(1, asked)):
            print_error(f"{name} did not stop in time and was killed")
        os.close(lock)
    return 0


def _watch(cluster: LocalCluster, stops: _StopSignals) -> None:
    """Report each process that ends; return when none is left. Raises _StopRequested."""
    said: set[str] = set()
    while not said >= cluster.processes.keys():
        for process in cluster.ended():
            if process.name not in said:
                said.add(process.name)
                print_error(f"{process.name} exited with code {process.ended()}: {process.last_line()}")
                print_error(f"  it is not restarted automatically; to start it: {_restart_command(process)}")
        stops.pause()


def _restart_command(process: ClusterProcess) -> str:
    zapfs = str(Path(sys.executable).with_name("zapfs"))
    return " ".join([zapfs, *process.command[3:]] if process.command[0] == sys.executable else process.command)


def _announce(plan: ClusterPlan, seconds: float) -> None:
    print_line(f"The cluster in {plan.root} is ready after {seconds:.1f} s.")
    for member in plan.of_kind(GATEWAY):
        print_line(f"  S3          http://{member.settings['s3_bind']}   {member.node_id}")
    for member in plan.of_kind(MANAGER):
        print_line(f"  admin       http://{member.settings['admin_bind']}   {member.node_id}")
    for member in plan.of_kind(FILE_HOST):
        print_line(
            f"  file host   http://{member.settings['blob_bind']}   {member.node_id}, {plan.shape.devices} devices"
        )
    for member in plan.databases:
        print_line(f"  database    {member.settings['advertise']}   {member.node_id}")
    print_line(f"  logs        {plan.logs}")
    print_line(f"  credentials access_key and secret_key in {plan.root / 'cluster.json'}; in a shell:")
    read = "import json,sys; k=json.load(open(sys.argv[1])); print(k['access_key'], k['secret_key'])"
    print_line(
        f'    read -r AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY < <(python3 -c "{read}" {plan.root / "cluster.json"})'
    )
    print_line("    export AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY AWS_DEFAULT_REGION=us-east-1")
    print_line("    export ZAPFS_ACCESS_KEY=$AWS_ACCESS_KEY_ID ZAPFS_SECRET_KEY=$AWS_SECRET_ACCESS_KEY")
    print_line("Try:")
    print_line(f"  aws --endpoint-url=http://{plan.of_kind(GATEWAY)[0].settings['s3_bind']} s3 mb s3://first")
    print_line(f"  zapfs admin cluster status --endpoint http://{plan.of_kind(MANAGER)[0].settings['admin_bind']}")
    print_line("Ctrl-C stops the cluster.")
