"""The MariaDB process of a member: recovery of its position, start, status and stop."""

import os
import re
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import pymysql

from app.adapters.galera import programs
from app.adapters.galera.configuration import (
    ADMINISTRATOR,
    LocalAccess,
    MemberOptions,
    accounts_script,
    client_options,
    requirement_statement,
    server_options,
)
from app.adapters.metadata.mysql_fence import LAST_ROW, is_finalized
from app.adapters.node_tls import TlsIdentity
from app.core.database_members import ANY_DONOR, Donors, MemberLineage
from app.core.errors import Corrupt, Unavailable
from app.core.health.database_space import ALONE_TABLE, CLUSTER_PREFIX, MEMBER_DISK_TABLE, DatabaseSpace
from app.runtime import service_manager
from app.runtime.durable_files import write_shared
from app.runtime.process import descendants, die_with_parent, reap_orphans
from app.runtime.telemetry.tolerated import warn_on_error

NO_HISTORY: Final = "00000000-0000-0000-0000-000000000000"
_RECOVERED: Final = re.compile(r"Recovered position: ([0-9a-f-]{36}):(-?\d+)")
_QUERY_SECONDS_MAX: Final = 5
_POLL_SECONDS: Final = 0.1
_STATUS: Final = (
    "SHOW GLOBAL STATUS WHERE Variable_name IN "
    "('wsrep_ready', 'wsrep_cluster_status', 'wsrep_local_state', 'wsrep_last_committed', 'wsrep_cluster_size', "
    "'wsrep_incoming_addresses')"
)
_WRITER: Final = f"SET STATEMENT lock_wait_timeout = 0 FOR {LAST_ROW.format('zapfs.writer_fence')}"
_CAUGHT_UP: Final = ("2", "4")  # donor, synced


class GaleraPosition(NamedTuple):
    """A write in Galera's order. `history`: a UUID."""

    history: str = NO_HISTORY
    number: int = -1


class ServerStatus(NamedTuple):
    """The Galera status of a running server.

    `has_majority`: it is in Galera's primary component. `is_caught_up`: it also has all the cluster's writes.
    """

    has_majority: bool
    is_caught_up: bool
    position: int
    cluster_size: int
    in_cluster: tuple[str, ...] = ()  # the names of the members; one that has just joined can be missing


class AdministratorSession:
    """A session on the local server that is opened when needed. Its changes are not replicated. Not thread-safe."""

    def __init__(self, local: LocalAccess) -> None:
        self._local = local
        self._connection: pymysql.Connection[pymysql.cursors.Cursor] | None = None

    def query(self, statement: str) -> Sequence[tuple[str, str]]:
        """The rows of a statement with two columns or none. Raises MySQLError and OSError."""
        try:
            if self._connection is None:
                self._connection = pymysql.connect(
                    unix_socket=str(self._local.socket),
                    user=ADMINISTRATOR,
                    password=self._local.password,
                    autocommit=None,
                    init_command="SET SESSION wsrep_on = OFF",
                    ssl_disabled=True,
                    connect_timeout=_QUERY_SECONDS_MAX,
                    read_timeout=_QUERY_SECONDS_MAX,
                )
            cursor = self._connection.cursor()
            cursor.execute(statement)
            return [(str(name), str(value)) for name, value in cursor.fetchall()]
        except (pymysql.MySQLError, OSError):
            self.close()
            raise

    def close(self) -> None:
        if self._connection is not None:
            with suppress(pymysql.MySQLError, OSError):  # it is usually lost already, and has no transaction
                self._connection.close()
            self._connection = None


class MemberServer:
    """At most one process at a time. The caller must have adopted orphans, and must have no other children."""

    def __init__(self, options: MemberOptions, local: LocalAccess, identity: TlsIdentity) -> None:
        self._options = options
        self.local = local
        self._identity = identity
        self._process: subprocess.Popen[bytes] | None = None
        self._session = AdministratorSession(local)

    def set_members(self, members: tuple[str, ...]) -> None:
        """For the next `configure`. A running server accepts new members without it."""
        self._options = replace(self._options, members=members)

    def require_certificate(self, *, is_required: bool) -> bool:
        """Of new connections to the running server, or else from the next `configure`. Returns whether that is a
        change. Raises Unavailable, and the next call then tries again."""
        options = replace(self._options, requires_certificate=is_required)
        if options == self._options:
            return False
        if self._process is not None:
            try:
                self._session.query(requirement_statement(options))
            except (pymysql.MySQLError, OSError) as error:
                raise Unavailable(f"the local MariaDB: {error}") from error
        self._options = options
        return True

    def configure(self, lineage: MemberLineage, donors: Donors = ANY_DONOR) -> None:
        """Write the server's files. Members of different branches get different cluster names, so that Galera never
        merges them. Raises StoreError, and OSError if the listen address cannot be resolved."""
        local, identity = self.local, self._identity
        listen = str(socket.getaddrinfo(self._options.bind.strip("[]"), None)[0][4][0])
        name = CLUSTER_PREFIX + lineage.branch
        options = self._options
        if options.extra:
            options = replace(options, provider=programs.provider_options(options.extra))
        (local.root / "tls").mkdir(mode=0o700, exist_ok=True)
        for file, content in {
            "tls/key.pem": identity.key,
            "tls/certificate.pem": identity.certificate,
            "tls/authority.pem": identity.authority,
            "accounts.sql": accounts_script(self._options, local).encode(),
            "client.cnf": client_options(local).encode(),
            "server.cnf": server_options(options, local, listen, name, donors).encode(),
        }.items():
            write_shared(local.root / file, content)

    def recover(self, is_stopping: Callable[[], bool]) -> GaleraPosition:
        """Run InnoDB's crash recovery, which can take minutes; returns the last durable write.

        Raises Corrupt if the data is the cause of a failure. Raises Unavailable if the recovery was interrupted, or if
        the server fails on an empty directory too, as with a wrong option, too little memory or a full disk.
        """
        log = self.local.root / "recovery.log"
        if position := self._recover(self.local.data, log, is_stopping):
            return position
        failure = f"{programs.first_error(log.read_text(errors='replace'))} (see {log})"
        empty = self.local.root / "empty"
        shutil.rmtree(empty, ignore_errors=True)
        empty.mkdir()
        try:
            if not self._recover(empty, empty / "recovery.log", is_stopping):
                raise Unavailable(f"MariaDB cannot start; check database_options and database_memory: {failure}")
        finally:
            shutil.rmtree(empty, ignore_errors=True)
        raise Corrupt(f"MariaDB cannot open {self.local.data}: {failure}")

    def _recover(self, data: Path, log: Path, is_stopping: Callable[[], bool]) -> GaleraPosition | None:
        with log.open("wb") as output:
            process = self._spawn(["--wsrep-recover", "--skip-log-error", f"--datadir={data}"], output.fileno())
        while process.poll() is None and not is_stopping():
            time.sleep(_POLL_SECONDS)
        code = process.poll()
        self.kill()
        if code is None or code in (-signal.SIGKILL, -signal.SIGTERM):
            raise Unavailable("the recovery was interrupted")
        found = _RECOVERED.search(log.read_text(errors="replace"))
        return GaleraPosition(found[1], int(found[2])) if found and code == 0 else None

    def start(self, position: GaleraPosition, *, bootstrap: bool, output: int | None = None) -> None:
        """Start the server, which writes its log to `output`, or to this process's standard error. Raises OSError."""
        start = f"--wsrep-start-position={position.history}:{position.number}"
        self._spawn([start, *(["--wsrep-new-cluster"] if bootstrap else [])], output)

    def exit_code(self) -> int | None:
        """None while the server runs."""
        if self._process is None:
            return 0
        reap_orphans({self._process.pid})
        return self._process.poll()

    def status(self) -> ServerStatus | None:
        """None if the server does not respond, as during its start and a state transfer."""
        try:
            found = dict(self._session.query(_STATUS))
        except (pymysql.MySQLError, OSError):
            return None
        has_majority = found.get("wsrep_cluster_status") == "Primary"
        is_caught_up = has_majority and found["wsrep_ready"] == "ON" and found["wsrep_local_state"] in _CAUGHT_UP
        position = int(found.get("wsrep_last_committed", -1))
        names = tuple(name for name in found.get("wsrep_incoming_addresses", "").split(",") if ":" in name)
        return ServerStatus(has_majority, is_caught_up, position, int(found.get("wsrep_cluster_size", 0)), names)

    def set_alone(self, *, is_alone: bool) -> None:
        """Tell the gateways whether a commit needs no second disk. Raises Unavailable."""
        begin = f"INSERT IGNORE INTO {ALONE_TABLE} VALUES (1, UNIX_TIMESTAMP())"  # noqa: S608 -- a constant
        try:
            self._session.query(begin if is_alone else f"DELETE FROM {ALONE_TABLE}")  # noqa: S608 -- a constant
        except (pymysql.MySQLError, OSError) as error:
            raise Unavailable(f"the local MariaDB: {error}") from error

    def publish_space(self, disk: DatabaseSpace) -> None:
        """Show the free bytes of the disk to the gateways."""
        row = f"1, {disk.free}, {disk.total}, UNIX_TIMESTAMP()"
        with warn_on_error("free space not published", pymysql.MySQLError):  # gateways see the age of the last row
            self._session.query(f"REPLACE INTO {MEMBER_DISK_TABLE} VALUES ({row})")  # noqa: S608 -- numbers only

    def fence(self) -> tuple[bool, bool]:
        """Whether gateways use this member, and whether old ones are shut out. Both are false if that is unknown, as
        before the first schema migration."""
        with suppress(pymysql.MySQLError, OSError):  # the table may not exist yet; `status` reports a lost server
            for slot, writer in self._session.query(_WRITER):
                return writer == self._options.name, is_finalized(int(slot))
        return False, False

    def flush_received(self) -> None:
        """Wait until the writes up to the last `status` are on the disk, as a causal read does. Raises Unavailable."""
        try:
            self._session.query("SET SESSION wsrep_on = ON, wsrep_sync_wait = 1")
            self._session.query("SELECT 1, 1")
        except (pymysql.MySQLError, OSError) as error:
            raise Unavailable(f"the local MariaDB: {error}") from error
        finally:
            self._session.close()  # the other statements must not be replicated

    def admit_writes(self) -> None:
        """Let gateways use the server. Raises Unavailable."""
        try:
            self._session.query("SET GLOBAL read_only = OFF")
        except (pymysql.MySQLError, OSError) as error:
            raise Unavailable(f"read_only cannot be switched off: {error}") from error

    def stop(self, seconds: float) -> None:
        """Shut the server down, or kill it after `seconds`, which loses nothing that it has acknowledged."""
        self._session.close()
        if self._process is not None:
            self._process.terminate()
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(seconds)
        self.kill()

    def kill(self) -> None:
        """Kill the server and the programs of a state transfer, which would keep writing to its directory."""
        self._session.close()
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None
        while left := descendants():
            for pid in left:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            time.sleep(_POLL_SECONDS)
            reap_orphans(())

    def _spawn(self, arguments: Sequence[str], output: int | None) -> "subprocess.Popen[bytes]":
        """In a process group of its own, because a failing server signals its whole group."""
        environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith("ZAPFS_") and name not in service_manager.VARIABLES
        }
        defaults = f"--defaults-file={self.local.root / 'server.cnf'}"
        self._process = subprocess.Popen(  # noqa: S603 -- found on this machine, with our own arguments
            [programs.find_program(programs.SERVER), defaults, *programs.user_options(), *arguments],
            env=environment | {"PATH": programs.search_path()},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            process_group=0,
            preexec_fn=partial(die_with_parent, os.getpid()),
        )
        return self._process
