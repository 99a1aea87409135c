"""A replicated database of the tests' own: `zapfs database serve` on loopback, with real MariaDB and Galera."""

import base64
import json
import os
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import pymysql

from app.adapters.galera.peers import Peers
from app.adapters.metadata import mysql
from app.adapters.metadata.mysql_fence import shut_out_old_gateways
from app.adapters.node_tls import create_identity
from app.cli.serve.local_cluster import free_ports
from app.config.settings import Settings
from app.core.database_members import Phase
from app.core.limits import MEMBER_PORTS
from app.operations.storage.stores import migrate_database
from tests.support.ports import own_ports
from tests.support.server import ROOT, ZAPFS, clean_environment
from tests.support.waiting import wait_until

PASSWORD = "password-of-the-gateways"
SECONDS_MAX = 240.0


class Galera:
    """Members are numbered from 0, and named HOST:PORT. `prefixes`: of each supervisor's command line."""

    def __init__(self, root: Path, count: int = 3, host: str = "127.0.0.1", prefix: Sequence[str] = ()) -> None:
        self.prefixes = [prefix] * count
        self.root = root
        self.secret = os.urandom(32)
        first = free_ports(own_ports(), set(), count * MEMBER_PORTS)
        self.names = [f"{host}:{first + number * MEMBER_PORTS}" for number in range(count)]
        self.url = f"mysql://zapfs:{PASSWORD}@{','.join(self.names)}/zapfs"
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self._peers = Peers(self.names, create_identity(self.secret, "test"))
        for number, name in enumerate(self.names):
            settings = {
                "data_dir": str(self.directory(number)),
                "cluster_secret": base64.b64encode(self.secret).decode(),
                "database_members": self.names,
                "advertise": name,
                "database_password": PASSWORD,
                "database_memory": "32MiB",
            }
            self.config(number).write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
            self.config(number).chmod(0o600)

    def directory(self, number: int) -> Path:
        return self.root / f"member-{number}"

    def config(self, number: int) -> Path:
        return self.root / f"member-{number}.toml"

    def start(self, *numbers: int) -> None:
        """Start supervisors, without waiting for them."""
        for number in numbers:
            with (self.root / f"member-{number}.log").open("ab") as log:
                self.processes[number] = subprocess.Popen(
                    [*self.prefixes[number], *ZAPFS, "database", "serve", "--config", str(self.config(number))],
                    cwd=ROOT,
                    env=clean_environment(),
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    start_new_session=True,
                )

    def signal(self, number: int, which: signal.Signals) -> None:
        """Signal a member's supervisor and everything that it started."""
        signal_session(self.processes[number].pid, which)

    def kill(self, *numbers: int) -> None:
        for number in numbers:
            self.signal(number, signal.SIGKILL)
        for number in numbers:
            self.processes.pop(number).wait()

    def stop(self, *numbers: int) -> None:
        """One after another, as at an orderly shutdown."""
        for number in numbers:
            self.processes[number].terminate()
            assert self.processes.pop(number).wait(SECONDS_MAX) == 0

    def reports(self):
        return self._peers.collect()

    def wait_synced(self, *numbers: int) -> None:
        """By default for all that were started."""
        names = {self.names[number] for number in numbers or self.processes}
        wait_until(
            lambda: names <= {name for name, report in self.reports().items() if report.phase is Phase.SYNCED},
            SECONDS_MAX,
            describe=self.logs,
            interval_s=0.3,
        )

    def finalize(self) -> None:
        """As the gateways do after an upgrade. Returns when any member may be absent at a restart."""
        with mysql.cursor(mysql.parse_mysql_url(self.url)) as cursor:
            shut_out_old_gateways(cursor)
        self.wait_settled()

    def wait_settled(self) -> None:
        """Until all that were started are synced, and have no pledges."""

        def is_settled() -> bool:
            ballots = [one.ballot for one in self.reports().values() if one.phase is Phase.SYNCED and one.ballot]
            return sum(bool(one.members and not one.pledges) for one in ballots) == len(self.processes)

        wait_until(is_settled, SECONDS_MAX, describe=self.logs, interval_s=0.3)

    def command(self, number: int, *words: str) -> "subprocess.CompletedProcess[str]":
        """Run `zapfs database WORDS` with a member's settings."""
        command = [*ZAPFS, "database", *words, "--config", str(self.config(number))]
        return subprocess.run(command, cwd=ROOT, env=clean_environment(), capture_output=True, text=True, check=False)

    def connect(self, number: int):
        """A connection to one member as its administrator."""
        options = str(self.directory(number) / "client.cnf")
        return pymysql.connect(read_default_file=options, database="zapfs", autocommit=True, ssl_disabled=True)

    def sql(self, number: int, *statements: str):
        """Run statements on one member as its administrator; returns the rows of the last."""
        with self.connect(number) as link:
            cursor = link.cursor()
            for statement in statements:
                cursor.execute(statement)
            return cursor.fetchall()

    def writer(self) -> int:
        """The member that gateways use."""
        with mysql.cursor(mysql.parse_mysql_url(self.url)) as cursor:
            cursor.execute("SELECT @@wsrep_node_incoming_address")
            return self.names.index(cursor.fetchall()[0][0])

    def logs(self) -> str:
        lines = [
            f"{path.stem}: {line[:300]}"
            for path in sorted(self.root.glob("member-*.log"))
            for line in [one for one in path.read_text(errors="replace").splitlines() if "[Note]" not in one][-25:]
        ]
        return "\n".join(lines)


def signal_session(session: int, which: signal.Signals) -> None:
    """MariaDB and its transfer programs have process groups of their own."""
    for entry in Path("/proc").glob("[0-9]*"):
        with suppress(ProcessLookupError):
            if os.getsid(int(entry.name)) == session:
                os.kill(int(entry.name), which)


@contextmanager
def running_galera(root: Path, host: str = "127.0.0.1", prefix: Sequence[str] = ()) -> Iterator[Galera]:
    """Three synced members with a migrated database."""
    cluster = Galera(root, host=host, prefix=prefix)
    try:
        cluster.start(0, 1, 2)
        cluster.wait_synced()
        migrate_database(Settings(data_dir=root, metadata_url=cluster.url))
        yield cluster
    finally:
        cluster.kill(*cluster.processes)
