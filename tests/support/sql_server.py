"""A MariaDB or MySQL server of the tests' own: in a temporary directory, on a unix socket, for any user, root too.

Tests run on Debian's MariaDB. ZAPFS_TESTS_ON=mysql-8.4.2 takes that version of MySQL from conda-forge instead
(`make mysql`). ZAPFS_TESTS_ON=vitess puts Vitess in front of MySQL (`make vitess`).
"""

import atexit
import json
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Sequence
from functools import cache
from pathlib import Path

import gevent

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql import Connection, parse_mysql_url
from app.cli.serve.local_cluster import free_ports
from app.core.errors import Unavailable
from migrations.run import migrate_mysql
from tests.support.fetched import fetch_from_conda_forge
from tests.support.ports import own_ports
from tests.support.waiting import wait_until

KEPT = ("schema_migration", "key_lock")  # between two tests; the slots of locks say nothing
START_SECONDS_MAX = 60
ON = os.environ.get("ZAPFS_TESTS_ON", "mariadb")
ON_MYSQL = ON.startswith("mysql-")
ON_VITESS = ON == "vitess"


class SqlServer:
    """Installed when made; `start` and `kill` as often as wanted."""

    user = "root"

    def __init__(self, *options: str) -> None:
        self._directory = tempfile.TemporaryDirectory(prefix="zapfs-sql-")
        self.root = Path(self._directory.name)
        self.options = options
        self._process: subprocess.Popen[bytes] | None = None
        done = subprocess.run(self._install(), capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr

    def _install(self) -> Sequence[str]:
        """The command that fills the data directory."""
        raise NotImplementedError

    def _program(self) -> str:
        raise NotImplementedError

    def _of_all(self) -> list[str]:
        """A tmpdir of its own too: the names of temporary tables hold little more than a process id."""
        own = ["--no-defaults", f"--datadir={self.root / 'data'}", f"--tmpdir={self.root}"]
        return [*own, *(["--user=root"] if os.geteuid() == 0 else [])]

    def start(self, *options: str) -> None:
        """Returns when it responds."""
        command = [self._program(), *self._of_all(), f"--socket={self.root / 's'}"]
        command += ["--skip-networking", "--skip-name-resolve", "--max-connections=500"]
        command += ["--innodb-buffer-pool-size=64M", f"--pid-file={self.root / 'pid'}", *self.options, *options]
        with (self.root / "log").open("ab") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=log)
        with gevent.Timeout(START_SECONDS_MAX):
            while not self._answers():
                gevent.sleep(0.05)

    def _answers(self) -> bool:
        assert self._process is not None
        assert self._process.poll() is None, (self.root / "log").read_text()[-2000:]
        try:
            mysql.drop_connection(mysql.connect(parse_mysql_url(self.url("mysql"))))
        except Unavailable:
            return False
        return True

    def kill(self, how: int = signal.SIGKILL) -> None:
        """As a crash would; returns when it is gone."""
        assert self._process is not None
        self._process.send_signal(how)
        self._process.wait()
        self._process = None

    def signal(self, number: int) -> None:
        assert self._process is not None
        self._process.send_signal(number)

    def url(self, database: str = "zapfs", user: str = "", socket: Path | None = None) -> str:
        return f"mysql://{user or self.user}@localhost/{database}?socket={socket or self.root / 's'}"

    def connect(self, database: str = "zapfs") -> Connection:
        return mysql.connect(parse_mysql_url(self.url(database)))

    def make(self, database: str = "zapfs") -> str:
        """A migrated database; its URL."""
        connection = self.connect("mysql")
        connection.cursor().execute(f"CREATE DATABASE {database}")
        mysql.drop_connection(connection)
        connection = self.connect(database)
        migrate_mysql(connection.cursor())
        mysql.drop_connection(connection)
        return self.url(database)

    def wipe(self, database: str = "zapfs") -> None:
        """Every row goes."""
        connection = self.connect(database)
        cursor = connection.cursor()
        cursor.execute("SHOW TABLES")
        tables = [name for (name,) in cursor.fetchall() if name not in KEPT]
        cursor.execute(";".join(f"DELETE FROM {name}" for name in tables))
        while cursor.nextset():
            pass
        mysql.drop_connection(connection)

    def end(self) -> None:
        if self._process is not None:
            self.kill()
        self._directory.cleanup()


class Mariadb(SqlServer):
    """Debian's."""

    def _install(self) -> Sequence[str]:
        return ["mariadb-install-db", *self._of_all(), "--auth-root-authentication-method=normal", "--skip-test-db"]

    def _program(self) -> str:
        return "mariadbd"


class Mysql(SqlServer):
    """Its root has a password, which the server checks by caching_sha2_password."""

    user = "root:se%2Fcret"
    version = ON.removeprefix("mysql-")

    def _install(self) -> Sequence[str]:
        (self.root / "first.sql").write_text("ALTER USER root@localhost IDENTIFIED BY 'se/cret';\n")
        return [self._program(), *self._of_all(), "--initialize-insecure", f"--init-file={self.root / 'first.sql'}"]

    def _program(self) -> str:
        return str(fetch_from_conda_forge(f"mysql-server =={self.version}") / "bin" / "mysqld")


class Vitess(Mysql):
    """Runs `vtcombo` from PATH, which is vtgate and its tablets in one process, in front of one MySQL server.

    It refuses to run as root, so root starts it as the user nobody.
    """

    version = "8.4.2"
    KEYSPACES = (("zapfs", ("0",)), ("restored", ("0",)), ("sharded", ("-80", "80-")))

    def __init__(self, *options: str) -> None:
        program = shutil.which("vtcombo")
        assert program, "vtcombo is not in PATH: install Vitess"
        super().__init__(*options)
        self._vtcombo = program
        self._front: subprocess.Popen[bytes] | None = None

    def start(self, *options: str) -> None:
        super().start(*options)
        with mysql.cursor(parse_mysql_url(self.url("mysql"))) as cursor:
            for keyspace, shards in self.KEYSPACES:
                for shard in shards:
                    cursor.execute(f"CREATE DATABASE IF NOT EXISTS `vt_{keyspace}_{shard}`")
        user = "nobody" if os.geteuid() == 0 else None
        if user:
            shutil.chown(self.root, user)
        (self.root / "vtgate").unlink(missing_ok=True)
        environment = {"VTDATAROOT": str(self.root), "HOME": str(self.root), "USER": "vitess"}
        with (self.root / "log").open("ab") as log:
            self._front = subprocess.Popen(
                self._command(), stdout=log, stderr=log, cwd=self.root, env=environment, user=user
            )
        wait_until(self._serves, 5 * START_SECONDS_MAX, describe=self._log, interval_s=0.5)

    def _command(self) -> list[str]:
        keyspaces = [{"name": name, "shards": [{"name": one} for one in shards]} for name, shards in self.KEYSPACES]
        port = free_ports(own_ports(), set(), 2)
        flags = {
            "json-topo": json.dumps({"keyspaces": [one | {"replica_count": 1} for one in keyspaces]}),
            "db-socket": self.root / "s",
            "mycnf-socket-file": self.root / "s",
            "mycnf-server-id": 1,
            **{f"db-{role}-user": "root" for role in ("app", "dba", "allprivs", "filtered")},
            **{f"db-{role}-password": "se/cret" for role in ("app", "dba", "allprivs", "filtered")},
            "bind-address": "127.0.0.1",
            "port": port,
            "grpc-bind-address": "127.0.0.1",
            "grpc-port": port + 1,
            "mysql-auth-server-impl": "none",
            "mysql-server-socket-path": self.root / "vtgate",
            "tablet-hostname": "localhost",
            "tablet-types-to-wait": "PRIMARY",
            "queryserver-config-transaction-cap": 100,
        }
        return [self._vtcombo, *(f"--{name}={value}" for name, value in flags.items())]

    def _log(self) -> str:
        return (self.root / "log").read_text(errors="replace")[-3000:]

    def _serves(self) -> bool:
        assert self._front is not None
        assert self._front.poll() is None, self._log()
        try:
            mysql.drop_connection(self.connect())
        except Unavailable:
            return False
        return True

    def url(self, database: str = "zapfs", user: str = "", socket: Path | None = None) -> str:
        """The database `mysql` is reached directly."""
        return super().url(database, user, socket or self.root / ("s" if database == "mysql" else "vtgate"))

    def make(self, database: str = "zapfs") -> str:
        with mysql.cursor(parse_mysql_url(self.url(database))) as cursor:
            migrate_mysql(cursor)
        return self.url(database)

    def kill(self, how: int = signal.SIGKILL) -> None:
        if self._front is not None:
            self._front.kill()
            self._front.wait()
            self._front = None
        super().kill(how)


def made(*options: str) -> SqlServer:
    """A server of the kind that ZAPFS_TESTS_ON names."""
    return (Vitess if ON_VITESS else Mysql if ON_MYSQL else Mariadb)(*options)


@cache
def shared(*options: str) -> SqlServer:
    """One of this process, with one migrated database; gone when the process ends."""
    one = made(*options)
    atexit.register(one.end)
    one.start()
    one.make()
    return one
