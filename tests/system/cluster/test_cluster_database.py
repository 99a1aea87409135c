"""A cluster whose database is emptied, replaced by an older dump, and restored."""

import json
import os
import shutil
import subprocess
import tomllib
from pathlib import Path

from app.adapters.metadata import mysql
from tests.chaos.accidents import damage
from tests.support.cluster.local_cluster import client, running
from tests.support.server import ROOT, ZAPFS, clean_environment
from tests.support.waiting import eventually
from tests.system.recovery_page import SCENARIOS, run_line

SHAPE = ("--managers", "1", "--gateways", "1", "--hosts", "1", "--devices", "1", "--any-ports")


class Operator:
    """The commands of an operator of the cluster in `root`."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._kept = json.loads((root / "cluster.json").read_text())
        self.config = root / "gateway-1.toml"
        self.settings = tomllib.loads(self.config.read_text())
        self._gateway = f"http://127.0.0.1:{self._kept['ports']['gateway-1.ops_bind']}"

    @property
    def _database(self) -> mysql.MysqlAddress:
        return mysql.parse_mysql_url(self.settings["metadata_url"])

    def zapfs(self, *words: str) -> "subprocess.CompletedProcess[str]":
        keys = clean_environment(ZAPFS_ACCESS_KEY=self._kept["access_key"], ZAPFS_SECRET_KEY=self._kept["secret_key"])
        where = ["--json", "--endpoint", self._gateway] if words[0] == "admin" else ["--config", str(self.config)]
        return subprocess.run([*ZAPFS, *words, *where], cwd=ROOT, env=keys, capture_output=True, text=True, check=False)

    def follow(self, lines: list[str]) -> None:
        """Run lines of the manual."""
        keys = {"ZAPFS_ACCESS_KEY": self._kept["access_key"], "ZAPFS_SECRET_KEY": self._kept["secret_key"]}
        for line in lines:
            line = line.replace("/etc/zapfs/metadata.toml", str(self.config))
            run_line(line, self._root, self._root, {**keys, "ZAPFS_ENDPOINT": self._gateway})

    def ready(self) -> str:
        """The body of /ready, and its status."""
        command = ["curl", "-s", "--write-out", "%{http_code}", f"{self._gateway}/ready"]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    def get(self, key: str) -> tuple[int, bytes]:
        response = client(self._root).call("GET", f"/kept/{key}")
        return response.status, response.body

    def dump(self) -> list[str]:
        return damage.dump(self._database)

    def replace_database(self, dump: list[str]) -> None:
        """The connections of the gateway stay open."""
        damage.load(self._database, dump)


def assert_refused(operator: Operator, root: Path, reason: str) -> None:
    for key in ("first", "second") * 4:
        status, body = operator.get(key)
        assert (status, b"<Code>ServiceUnavailable</Code>" in body) == (503, True), body
    assert client(root).call("PUT", "/other").status == 503
    assert eventually(lambda: reason in operator.ready() and operator.ready().endswith("503")), operator.ready()
    assert operator.zapfs("admin", "gc", "run").returncode != 0


def test_gateway_refuses_a_wrong_database_until_the_right_one_returns_or_it_is_accepted(tmp_path: Path) -> None:
    root, first, second = tmp_path / "cluster", os.urandom(100_000), os.urandom(100_000)
    with running(root, shape=SHAPE):
        operator = Operator(root)
        assert client(root).call("PUT", "/kept").status == 200
        assert client(root).call("PUT", "/kept/first", first).status == 200
        older = operator.dump()
        assert client(root).call("PUT", "/kept/second", second).status == 200
        complete = operator.dump()
        assert eventually(lambda: [json.loads(path.read_text())[1] for path in root.rglob("database.json")] == [3])

        operator.replace_database([])
        assert_refused(operator, root, "lacks its tables")
        refused = operator.zapfs("migrate")
        assert (refused.returncode, "--new-database" in refused.stderr) == (1, True), refused.stderr
        assert operator.zapfs("migrate", "--new-database").returncode == 0
        assert_refused(operator, root, "is empty")
        assert operator.zapfs("fsck").returncode == 1

        operator.replace_database(older)
        assert_refused(operator, root, "zapfs admin cluster accept-database")

        operator.replace_database(complete)
        assert (operator.get("first"), operator.get("second")) == ((200, first), (200, second))
        assert eventually(lambda: operator.ready().endswith("200"))

        operator.replace_database(older)
        assert json.loads(operator.zapfs("admin", "cluster", "accept-database").stdout)["accepted"]
        assert (operator.get("first"), operator.get("second")[0]) == ((200, first), 404)
        assert eventually(lambda: operator.ready().endswith("200"))
        assert "gc resume" in operator.ready()
        assert json.loads(operator.zapfs("admin", "gc", "run").stdout)["paused"]

        operator.replace_database(complete)
        assert_refused(operator, root, "older copy")
        operator.follow(SCENARIOS["cluster"])
        assert operator.get("second") == (200, second)
        assert eventually(lambda: "gc resume" not in operator.ready())
    assert [path.name for path in root.rglob("*.log") if "Traceback" in path.read_text(errors="replace")] == []


def test_gateway_that_starts_without_its_sqlite_database_serves_nothing(tmp_path: Path) -> None:
    root = tmp_path / "cluster"
    with running(root) as process:
        assert client(root).call("PUT", "/kept").status == 200
        process.terminate()
        assert process.wait(60) == 0
    operator = Operator(root)
    shutil.rmtree(Path(operator.settings["data_dir"]) / "metadata")
    assert "--new-database" in operator.zapfs("migrate").stderr
    command = [*ZAPFS, "metadata", "--config", str(operator.config)]
    gateway = subprocess.Popen(command, cwd=ROOT, env=clean_environment(), stderr=subprocess.DEVNULL)
    try:
        assert eventually(lambda: "is empty" in operator.ready(), 60)
        assert_refused(operator, root, "accept-database")
        assert operator.zapfs("admin", "cluster", "accept-database").returncode == 0
        assert eventually(lambda: operator.get("first")[0] == 404)
    finally:
        gateway.terminate()
        gateway.wait(60)


def test_gateway_records_the_position_of_its_last_write_at_shutdown(tmp_path: Path) -> None:
    root = tmp_path / "cluster"

    def positions() -> list[int]:
        return [json.loads(path.read_text())[1] for path in root.rglob("database.json")]

    with running(root, shape=SHAPE) as process:
        assert client(root).call("PUT", "/kept").status == 200
        assert eventually(lambda: positions() == [1])  # the next periodic record is a second away
        assert client(root).call("PUT", "/kept/last", b"acknowledged").status == 200
        process.terminate()
        assert process.wait(60) == 0
    assert positions() == [2]
