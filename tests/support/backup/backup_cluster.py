"""Small clusters of real processes, and the commands that an operator runs on their gateways."""

import json
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from app.adapters.metadata import mysql
from app.cli.serve.local_cluster import ClusterSize, LocalCluster, PlanOptions, write_plan
from app.config.settings import GATEWAY
from tests.support.ports import own_ports
from tests.support.server import ROOT, ZAPFS, clean_environment, sdk_client


class BackupCluster(LocalCluster):
    def url(self, node: str, bind: str) -> str:
        return "http://{}:{}".format(*self.members[node].bind(bind))

    def client(self, node: str = "gateway-1", **options: Any) -> Any:
        keys = {"aws_access_key_id": self.plan.access_key, "aws_secret_access_key": self.plan.secret_key}
        return sdk_client("s3", endpoint_url=self.url(node, "s3_bind"), region_name="us-east-1", **keys | options)

    def command(self, *words: object, node: str = "gateway-1") -> list[str]:
        is_admin = words[0] == "admin" and node.startswith("gateway")
        endpoint = ["--endpoint", self.url(node, "ops_bind")] if is_admin else []
        return [*ZAPFS, *map(str, words), "--config", str(self.members[node].config), *endpoint]

    def run(self, *words: object, node: str = "gateway-1", code: int | None = 0) -> "subprocess.CompletedProcess[str]":
        """Run a command with the settings of a node, and check its exit code unless `code` is None."""
        command = self.command(*words, node=node)
        done = subprocess.run(command, cwd=ROOT, env=clean_environment(), capture_output=True, text=True, check=False)
        assert code in (None, done.returncode), f"{words}\n{done.stdout}\n{done.stderr}"
        assert "Traceback" not in done.stderr, done.stderr
        return done

    def json(self, *words: object, node: str = "gateway-1") -> Any:
        return json.loads(self.run(*words, "--json", node=node).stdout)

    def stop_node(self, node: str, how: int = signal.SIGTERM) -> None:
        self.processes[node].signal(how)
        assert self.processes[node].wait(120)

    def start_node(self, node: str) -> None:
        self.processes[node].start(None)
        self.wait_ready([self.members[node]], poll_pause)

    def await_gateways(self) -> None:
        self.wait_ready(self.plan.of_kind(GATEWAY), poll_pause)

    def lose_database(self) -> None:
        with mysql.cursor(mysql.parse_mysql_url(self.members["gateway-1"].settings["metadata_url"])) as cursor:
            cursor.execute("DROP DATABASE zapfs")
            cursor.execute("CREATE DATABASE zapfs")

    def destroy(self) -> None:
        self.stop()
        shutil.rmtree(self.plan.root)


@contextmanager
def cluster_at(
    root: Path, gateways: int = 1, hosts: int = 1, *, database: bool = True, **settings: Any
) -> Iterator[BackupCluster]:
    """A running cluster with one manager and one device per host. `settings`: of the gateways."""
    root.mkdir(exist_ok=True)
    options = PlanOptions(database=database, extra={GATEWAY: settings}, usual_ports=False, ports=own_ports())
    cluster = BackupCluster(write_plan(root, ClusterSize(1, gateways, hosts, 1), options))
    try:
        cluster.start(poll_pause)
        yield cluster
    finally:
        cluster.stop()


poll_pause = partial(time.sleep, 0.1)  # between two polls
