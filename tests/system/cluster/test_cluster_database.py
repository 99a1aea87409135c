"""A cluster whose database is emptied, replaced by an older dump, and restored, and one whose shards fail."""

import json
import os
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql import MysqlStore
from tests.chaos.accidents import damage
from tests.support import sql_server
from tests.support.cluster.local_cluster import client, running
from tests.support.server import ROOT, ZAPFS, clean_environment
from tests.support.shards import BreakableShards
from tests.support.waiting import eventually, wait_until
from tests.system.recovery_page import SCENARIOS, run_line

pytestmark = pytest.mark.cluster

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
    lines = [line for path in root.rglob("*.log") for line in path.read_text(errors="replace").splitlines()]
    assert not (failures := "\n".join(line for line in lines if "Traceback" in line)), failures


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


# Shards.

LOW, HIGH = "-80", "80-"
_WITH_URL = """
import runpy
from app.cli.serve import local_cluster
local_cluster.settings_of_environment = lambda _: {{local_cluster.GATEWAY: {{"metadata_url": {url!r}}}}}
runpy.run_module("app.cli", run_name="__main__")
"""


@pytest.fixture
def database() -> Iterator[BreakableShards]:
    server = sql_server.Mariadb()
    server.start()
    yield BreakableShards(server, "private_user")
    server.end()


def unusable_shards(operator: Operator) -> dict[str, str]:
    """The message and next step for each, by the verdict of the managers."""
    shown = operator.zapfs("admin", "check")
    assert shown.stdout, shown.stderr
    health = json.loads(shown.stdout)
    found = [condition for condition in health["conditions"] if condition["code"] == "shard_unavailable"]
    if found:
        assert (health["state"], health["conditions"][0]) == ("critical", found[0])
        assert (health["readable"], health["writable"]) == (False, False)
    return {condition["subject"]: f"{condition['message']}: {condition['remedy']}" for condition in found}


def await_verdict(operator: Operator, causes: dict[str, str]) -> None:
    def matches() -> bool:
        found = unusable_shards(operator)
        return found.keys() == causes.keys() and all(cause in found[shard] for shard, cause in causes.items())

    wait_until(matches, describe=lambda: unusable_shards(operator))


def assert_only_unusable(operator: Operator, root: Path, shard: str, cause: str) -> None:
    await_verdict(operator, {shard: cause})
    working, failing = ("high", "low") if shard == LOW else ("low", "high")
    assert client(root).call("PUT", f"/{working}/more", os.urandom(100_000)).status == 200
    assert client(root).call("GET", f"/{working}/first").status == 200
    assert client(root).call("GET", f"/{failing}/first").status == 503
    ready = operator.ready()
    assert ready.endswith("200"), ready
    assert "a shard of the metadata database cannot be used" in ready
    assert "private_user" not in ready


def create_unseen_bucket(url: str) -> None:
    """Beside the bucket `high`, and without the gateway."""
    with closing(MysqlStore(url, 1)) as store:
        high = store.bucket_get("high")
        bucket = store.bucket_place(replace(high, name="unseen", bucket_id=bytes(1) + os.urandom(15)), high.bucket_id)
        store.bucket_create(bucket)


def test_verdict_names_each_unusable_shard_while_the_other_serves(tmp_path: Path, database: BreakableShards) -> None:
    root = tmp_path / "cluster"
    with running(root, zapfs=(sys.executable, "-c", _WITH_URL.format(url=database.url))):
        operator = Operator(root)
        for bucket in ("high", "low"):
            assert client(root).call("PUT", f"/{bucket}").status == 200
            assert client(root).call("PUT", f"/{bucket}/first", os.urandom(100_000)).status == 200
        create_unseen_bucket(database.url)
        database.copy(HIGH, "older")
        database.copy(HIGH, "empty", has_rows=False)

        database.stop(LOW)
        assert client(root).call("PUT", "/unseen/first", b"data").status == 200
        assert_only_unusable(operator, root, LOW, "is unreachable")
        assert f"shard {LOW}" in operator.zapfs("admin", "bucket", "list").stderr
        database.start(LOW)

        database.exchange(HIGH, "empty")
        assert_only_unusable(operator, root, HIGH, "is empty")
        checked = operator.zapfs("fsck")
        assert (checked.returncode, checked.stdout, f"shard {HIGH}" in checked.stderr) == (1, "", True), checked.stderr
        database.exchange(HIGH, "empty")

        database.exchange(LOW, HIGH)
        await_verdict(operator, {LOW: f"shard {LOW}", HIGH: "should have partitions 128 to 255"})
        wait_until(lambda: operator.ready().endswith("503"))
        database.exchange(LOW, HIGH)
        await_verdict(operator, {})

        database.exchange(HIGH, "older")
        assert_only_unusable(operator, root, HIGH, "zapfs admin cluster accept-database")
        assert json.loads(operator.zapfs("admin", "cluster", "accept-database").stdout)["accepted"]
        await_verdict(operator, {})
        assert [client(root).call("GET", f"/high/{key}").status for key in ("first", "more")] == [200, 404]
        shards = json.loads(operator.zapfs("admin", "cluster", "status").stdout)["metadata"]["shards"]
        assert [(shard["name"], shard["state"], shard["replicas"]) for shard in shards] == [
            (LOW, "up", 0),
            (HIGH, "up", 0),
        ]
        assert all(shard["size"]["bytes"] for shard in shards)
    lines = [line for path in root.rglob("*.log") for line in path.read_text(errors="replace").splitlines()]
    assert not (failures := "\n".join(line for line in lines if "Traceback" in line)), failures
