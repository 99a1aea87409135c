"""A tablet: one MySQL server and the vttablet in front of it."""

from collections.abc import Sequence
from pathlib import Path

from tests.support.ports import free_port
from tests.support.vitess import programs
from tests.support.vitess.cpu_limit import CpuLimit
from tests.support.vitess.daemon import UNPRIVILEGED_USER, Daemon, flags, is_listening, responds, run

CELL = "test"


class Tablet:
    """Installed when made. `vttablet` is the start of its command: the program, and the flags of the topology."""

    def __init__(self, root: Path, number: int, keyspace: str, shard: str, vttablet: Sequence[str]) -> None:
        self.keyspace = keyspace
        self.shard = shard
        self.alias = f"{CELL}-{number:010}"
        self._directory = root / self.alias
        self._mysql_port = free_port()
        self._grpc_port = free_port()
        self._limit: CpuLimit | None = None
        run("cp", "--recursive", programs.empty_data_directory(), self._directory)
        self.mysqld = Daemon(self._mysqld_command(number), root / f"{self.alias}-mysqld.log")
        self.vttablet = Daemon(
            [*vttablet, *self._vttablet_flags()], root / f"{self.alias}-vttablet.log", UNPRIVILEGED_USER
        )
        self._directory.chmod(0o755)  # vttablet connects to the socket in it

    def url(self, database: str = "") -> str:
        """The MySQL server itself, with all privileges. The default database is that of the keyspace."""
        return f"mysql://root@127.0.0.1:{self._mysql_port}/{database or f'vt_{self.keyspace}'}"

    def limit_cpu(self, share: float) -> None:
        """Both processes together get this share of one core, until the tablet ends."""
        self._limit = self._limit or CpuLimit(share)
        self._limit.add(self.mysqld.pid)
        self._limit.add(self.vttablet.pid)

    def wait_for_mysqld(self) -> None:
        self.mysqld.wait_until(lambda: responds(self.url("mysql")))

    def wait_for_vttablet(self) -> None:
        self.vttablet.wait_until(lambda: is_listening(self._grpc_port))

    def kill(self) -> None:
        self.mysqld.kill()
        self.vttablet.kill()

    def end(self) -> None:
        self.kill()
        if self._limit is not None:
            self._limit.remove()
            self._limit = None
        run("rm", "--recursive", self._directory)

    def _mysqld_command(self, number: int) -> list[str]:
        """Vitess's configuration for this version of MySQL, and the values of its template `default.cnf`."""
        settings = self._directory / "my.cnf"
        settings.write_text("[mysqld]\n" + (programs.vitess() / "config" / "mycnf" / "mysql84.cnf").read_text())
        values = {
            "datadir": self._directory,
            "tmpdir": self._directory,
            "socket": self._directory / "socket",
            "pid-file": self._directory / "pid",
            "bind-address": "127.0.0.1",
            "port": self._mysql_port,
            "server-id": number,
            "relay-log": "relay",
            "innodb-lock-wait-timeout": 20,
            "max-allowed-packet": "64M",
            "max-connections": 500,
        }
        return [str(programs.mysqld()), f"--defaults-file={settings}", *programs.MYSQL_OPTIONS, *flags(values)]

    def _vttablet_flags(self) -> list[str]:
        values = {
            "tablet-path": self.alias,
            "tablet-hostname": "127.0.0.1",
            "init-keyspace": self.keyspace,
            "init-shard": self.shard,
            "init-tablet-type": "replica",
            "db-socket": self._directory / "socket",
            "service-map": "grpc-queryservice,grpc-tabletmanager,grpc-updatestream",
            "health-check-interval": "5s",  # as in Vitess's examples
        }
        return [*flags(values), *listen_flags(self._grpc_port)]


def listen_flags(grpc_port: int) -> list[str]:
    """The addresses of a Vitess server."""
    return flags(
        {"bind-address": "127.0.0.1", "port": free_port(), "grpc-bind-address": "127.0.0.1", "grpc-port": grpc_port}
    )


def start_tablets(tablets: Sequence[Tablet]) -> None:
    """Start the processes that are not running, in parallel."""
    for tablet in tablets:
        tablet.mysqld.start()
    for tablet in tablets:
        tablet.wait_for_mysqld()
        tablet.vttablet.start()
    for tablet in tablets:
        tablet.wait_for_vttablet()
