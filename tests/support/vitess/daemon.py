"""Runs and queries the servers of a cluster. Waiting blocks only the calling greenlet, in any thread."""

import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import gevent
import gevent.socket
import pymysql
from pymysql.constants import CLIENT

from app.adapters.metadata.mysql_address import parse_mysql_url

SECONDS_MAX = 180
UNPRIVILEGED_USER = "nobody" if os.geteuid() == 0 else None
"""Vitess's servers refuse to run as root."""


class Daemon:
    """A server process that can be killed and started again."""

    def __init__(self, command: Sequence[str | Path], log: Path, user: str | None = None) -> None:
        self.command = list(command)
        self.log = log
        self._user = user
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def is_started(self) -> bool:
        return self._process is not None

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def start(self) -> None:
        """Does nothing if it is started already."""
        if self._process is not None:
            return
        directory = self.log.parent
        environment = {"VTDATAROOT": str(directory), "HOME": str(directory), "USER": "vitess"}
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                self.command, stdout=log, stderr=log, cwd=directory, env=environment, user=self._user
            )

    def wait_until(self, condition: Callable[[], object]) -> None:
        """Fails with the end of the log if the process exits or the time is up."""
        assert self._process is not None
        deadline = time.monotonic() + SECONDS_MAX
        while not condition():
            is_waiting = self._process.poll() is None and time.monotonic() < deadline
            assert is_waiting, f"{self.log}:\n{self.log.read_text(errors='replace')[-3000:]}"
            gevent.sleep(0.1)

    def kill(self) -> None:
        """As a crash would; returns when the process is gone."""
        if self._process is not None:
            self._process.kill()
            _wait_for_exit(self._process)
            self._process = None


def run(*command: str | Path) -> str:
    """Run a command, and return its output. Raises AssertionError if it fails."""
    with tempfile.TemporaryFile("w+") as output, tempfile.TemporaryFile("w+") as errors:
        process = subprocess.Popen(command, stdout=output, stderr=errors, env={"PATH": os.defpath})
        try:
            status = _wait_for_exit(process)
        finally:
            process.kill()
        output.seek(0)
        errors.seek(0)
        assert status == 0, f"{' '.join(map(str, command))}:\n{output.read()}{errors.read()}"
        return output.read()


def _wait_for_exit(process: subprocess.Popen[bytes]) -> int:
    while (status := process.poll()) is None:
        gevent.sleep(0.02)
    return status


def flags(values: Mapping[str, object]) -> list[str]:
    return [f"--{name}={value}" for name, value in values.items()]


def is_listening(port: int) -> bool:
    with gevent.socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def connect(url: str) -> pymysql.Connection:
    """A plain connection in autocommit mode, without the session settings and checks of ZapFS."""
    address = parse_mysql_url(url)
    connection = pymysql.Connection(
        user=address.user,
        password=address.password,
        database=address.database,
        autocommit=None,
        client_flag=CLIENT.MULTI_STATEMENTS,
        read_timeout=SECONDS_MAX,
        defer_connect=True,
        ssl_disabled=True,
    )
    connection.connect(gevent.socket.create_connection((address.host, address.port)))
    return connection


def query(url: str, statement: str) -> list[tuple[Any, ...]]:
    """Run one statement on a new connection."""
    with closing(connect(url)) as connection:
        cursor = connection.cursor()
        cursor.execute(statement)
        return list(cursor.fetchall())


def responds(url: str, statement: str = "SELECT 1") -> bool:
    """Whether the statement succeeds and returns a row."""
    try:
        return bool(query(url, statement))
    except (pymysql.MySQLError, OSError):
        return False
