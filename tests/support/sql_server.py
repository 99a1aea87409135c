"""A MariaDB or MySQL server of the tests' own: in a temporary directory, on a unix socket, for any user, root too.

Tests run on Debian's MariaDB. ZAPFS_TESTS_ON=mysql-8.4.2 takes that version of MySQL from conda-forge instead
(`make mysql`). ZAPFS_TESTS_ON=vitess starts a Vitess cluster (`make vitess`).
"""

import atexit
import os
import signal
import subprocess
import tempfile
from collections.abc import Sequence
from functools import cache
from pathlib import Path

import gevent
from pymysql.cursors import Cursor

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql import Connection, parse_mysql_url
from app.core.errors import Unavailable
from app.core.limits import VITESS_ROWS_MAX
from migrations.run import migrate_mysql
from tests.support.fetched import fetch_from_conda_forge
from tests.support.vitess.cluster import VitessCluster

KEPT = ("schema_migration", "key_lock")  # between two tests; the slots of locks say nothing
START_SECONDS_MAX = 60
ON = os.environ.get("ZAPFS_TESTS_ON", "mariadb")
ON_MYSQL = ON.startswith("mysql-")
ON_VITESS = ON == "vitess"


def wipe_tables(cursor: Cursor) -> None:
    """Delete the rows of a database. Vitess limits how many one statement may delete."""
    cursor.execute("SHOW TABLES")
    tables = [name for (name,) in cursor.fetchall() if name not in KEPT]
    while tables:
        cursor.execute(";".join(f"DELETE FROM {name} LIMIT {VITESS_ROWS_MAX}" for name in tables))
        deleted = [cursor.rowcount]
        while cursor.nextset():
            deleted.append(cursor.rowcount)
        tables = [name for name, rows in zip(tables, deleted, strict=True) if rows == VITESS_ROWS_MAX]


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
        connection.cursor().execute(f"CREATE DATABASE `{database}`")
        mysql.drop_connection(connection)
        connection = self.connect(database)
        migrate_mysql(connection.cursor())
        mysql.drop_connection(connection)
        return self.url(database)

    def make_sharded(self, database: str, shards: Sequence[str]) -> str:
        """A migrated database for each shard, named DATABASE:SHARD; their common URL."""
        for shard in shards:
            self.make(f"{database}:{shard}")
        return f"{self.url(database)}&shards={','.join(shards)}"

    def wipe(self, database: str = "zapfs") -> None:
        """Every row goes."""
        connection = self.connect(database)
        wipe_tables(connection.cursor())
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


class Vitess(SqlServer):
    """A Vitess cluster with the keyspaces `zapfs` and `restored`. It starts only once, and takes no options."""

    def __init__(self) -> None:
        self.cluster = VitessCluster(shards=("0",))
        self.root = self.cluster.root

    def start(self, *options: str) -> None:
        assert not options
        self.cluster.start()
        self.cluster.add_keyspace("restored", ("0",))

    def url(self, database: str = "zapfs", user: str = "", socket: Path | None = None) -> str:
        """The database `mysql` is that of the first shard's primary, which is reached directly."""
        if database == "mysql":
            return self.cluster.primary(self.cluster.shards()[0]).url(database)
        return self.cluster.url(database)

    def make(self, database: str = "zapfs") -> str:
        address = parse_mysql_url(self.url(database))
        for shard in mysql.list_shards(address):
            with mysql.cursor(address.of_shard(shard)) as cursor:
                migrate_mysql(cursor)
        return self.url(database)

    def make_sharded(self, database: str, shards: Sequence[str]) -> str:
        self.cluster.add_keyspace(database, shards)
        return self.make(database)

    def end(self) -> None:
        self.cluster.end()


def made(*options: str) -> SqlServer:
    """A server of the kind that ZAPFS_TESTS_ON names."""
    if ON_VITESS:
        return Vitess()
    return (Mysql if ON_MYSQL else Mariadb)(*options)


@cache
def shared(*options: str) -> SqlServer:
    """One of this process, with one migrated database; gone when the process ends."""
    one = made(*options)
    atexit.register(one.end)
    one.start()
    one.make()
    return one
