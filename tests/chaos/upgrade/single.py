"""A single machine: the server of an earlier release is stopped, and today's starts on its data directory.

In between, the port is closed. Clients of a balancer that holds their connections meanwhile see a delay.
"""

import os
import signal
import sqlite3
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from app.cli.serve.role_processes import ZAPFS, ClusterProcess, is_ready
from app.runtime.process import die_with_parent
from tests.chaos.upgrade.balancer import Balancer
from tests.chaos.upgrade.clients import Application, Load, client_of
from tests.chaos.upgrade.rolling import Outcome
from tests.support.ports import free_port
from tests.support.server import DEVELOPMENT

BUCKET = "load"
READY_SECONDS_MAX = 120.0
LOAD_SECONDS = 3.0
SMALL = b"small"
_FILL = """
WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < ?)
INSERT INTO {table} ({columns}) SELECT {values} FROM {table}, numbers WHERE ref_id = ?"""


class SingleMachine:
    """Its data directory outlives the server on it."""

    def __init__(self, root: Path) -> None:
        self.data = root / "data"
        self.s3, self.admin = ("127.0.0.1", free_port()), ("127.0.0.1", free_port())
        self._log = root / "server.log"
        self._process: ClusterProcess | None = None

    def start(self, zapfs: tuple[str, ...] = ZAPFS) -> None:
        """Return when it is ready."""
        binds = [f"--{name}-bind={host}:{port}" for name, (host, port) in (("s3", self.s3), ("admin", self.admin))]
        process = ClusterProcess("server", [*zapfs, "server", "--dev", f"--data-dir={self.data}", *binds], self._log)
        process.start(partial(die_with_parent, os.getpid()))
        self._process = process
        deadline = time.monotonic() + READY_SECONDS_MAX
        while not is_ready(self.admin):
            assert process.alive(), process.last_line()
            assert time.monotonic() < deadline, f"the server is not ready: {process.last_line()}"
            time.sleep(0.02)

    def stop(self) -> None:
        """As a service manager does."""
        if self._process is not None:
            self._process.signal(signal.SIGTERM)
            assert self._process.wait(60), "the server does not end"


def upgrade(root: Path, keys: int, zapfs: tuple[str, ...], say: Callable[[str], object]) -> Outcome:
    """Under load, on a database of at least so many keys. The client that tries once has no balancer."""
    root.mkdir()
    machine = SingleMachine(root)
    balancer = Balancer([(machine.s3, machine.admin)]).start()
    direct = "http://{}:{}".format(*machine.s3)
    try:
        machine.start(zapfs)
        owner = client_of(direct, DEVELOPMENT)
        owner.create_bucket(Bucket=BUCKET)
        owner.put_object(Bucket=BUCKET, Key="first", Body=SMALL)
        if keys:
            machine.stop()
            _fill(machine.data / "metadata" / "zapfs.db", keys)
            machine.start(zapfs)
        patient = Application(client_of(balancer.endpoint, DEVELOPMENT), BUCKET, "held", 1)
        once = Application(client_of(direct, DEVELOPMENT, attempts=1), BUCKET, "once", 1)
        load = Load([patient, once]).start()
        time.sleep(LOAD_SECONDS)
        begun = time.monotonic()
        machine.stop()
        stopped = time.monotonic()
        machine.start()
        say(f"stopped in {stopped - begun:.1f} s, ready {time.monotonic() - stopped:.1f} s later")
        time.sleep(LOAD_SECONDS)
        load.stop()
        for key in ("first", *([f"many/{keys:09}"] if keys else ())):
            assert owner.get_object(Bucket=BUCKET, Key=key)["Body"].read() == SMALL
    finally:
        balancer.close()
        machine.stop()
    return Outcome(patient.figures, once.figures)


def _fill(path: Path, keys: int) -> None:
    """Copies of the one object, each with rows of its own."""
    database = sqlite3.connect(path)
    with database:
        (ref_id,) = database.execute("SELECT ref_id FROM obj_head WHERE key = CAST('first' AS BLOB)").fetchone()
        own = {"key": "CAST(printf('many/%09d', n) AS BLOB)", "ref_id": "CAST(printf('%016d', n) AS BLOB)"}
        for table in ("content", "obj_head"):
            names = [row[1] for row in database.execute(f"PRAGMA table_info({table})")]
            values = ", ".join(own.get(name, name) for name in names)
            database.execute(_FILL.format(table=table, columns=", ".join(names), values=values), (keys, ref_id))
    database.close()
