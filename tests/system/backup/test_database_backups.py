"""Gateways back up their database on a schedule, and resume with a restored one."""

import json
import os
import subprocess
import time
from pathlib import Path

import pytest

from app.adapters.metadata import mysql
from app.cli.serve.local_cluster import ClusterSize, LocalCluster, PlanOptions, write_plan
from app.config.settings import GATEWAY
from tests.support.cluster.local_cluster import client
from tests.support.ports import own_ports
from tests.support.server import ROOT, ZAPFS, clean_environment
from tests.support.waiting import wait_until

DATABASES = int(os.environ.get("ZAPFS_TESTS_DATABASES", "1"))
"""3 runs the same test on Galera."""


@pytest.mark.cluster
@pytest.mark.timeout(900)
def test_running_gateways_resume_with_a_database_restored_from_their_own_backup(tmp_path: Path) -> None:
    settings = {"database_backup_to": str(tmp_path / "backups"), "database_backup_interval_s": 5}
    (root := tmp_path / "cluster").mkdir()
    options = PlanOptions(database=True, extra={GATEWAY: settings}, usual_ports=False, ports=own_ports())
    cluster = LocalCluster(write_plan(root, ClusterSize(1, 2, 1, 1, databases=DATABASES), options))
    gateway = cluster.plan.of_kind(GATEWAY)[0]

    def zapfs(*words: str) -> str:
        keys = {"ZAPFS_ACCESS_KEY": cluster.plan.access_key, "ZAPFS_SECRET_KEY": cluster.plan.secret_key}
        command = [*ZAPFS, *words]
        done = subprocess.run(
            command, cwd=ROOT, env=clean_environment(**keys), capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def backup() -> dict:
        return cluster.admin().request("GET", "/v1/cluster")["metadata"]["backup"] or {"last_ms": None}

    try:
        cluster.start(lambda: time.sleep(0.1))
        objects = {"/bucket/inline": b"small", "/bucket/chunked": bytes(range(256)) * 1_000}
        assert client(root).call("PUT", "/bucket").status == 200
        assert [client(root).call("PUT", *each).status for each in objects.items()] == [200, 200]
        written_ms = time.time() * 1000
        wait_until(lambda: (backup()["last_ms"] or 0) > written_ms, 120, describe=backup, interval_s=0.5)
        manager = "http://{}:{}".format(*cluster.members["manager-1"].bind("admin_bind"))
        shown = zapfs("admin", "cluster", "status", "--endpoint", manager)
        assert f"; every 5 s to {settings['database_backup_to']}" in shown
        assert shown.count("(Galera): synced") == (DATABASES if DATABASES > 1 else 0)
        assert "risk        all gateways run on the host 127.0.0.1" in shown
        assert "backup failed" not in shown
        kinds = json.loads(zapfs("backup", "status", "--json", "--endpoint", manager))["kinds"]
        assert (kinds[1]["kind"], kinds[1]["destination"]) == ("database", settings["database_backup_to"])

        with mysql.cursor(mysql.parse_mysql_url(gateway.settings["metadata_url"])) as cursor:
            cursor.execute("DROP DATABASE zapfs")
            cursor.execute("CREATE DATABASE zapfs")
        assert json.loads(zapfs("database", "restore", "--json", "--config", str(gateway.config)))["versions"] == 2

        for path, body in objects.items():
            wait_until(lambda path=path, body=body: client(root).call("GET", path).body == body, 60)
        operations = "http://{}:{}".format(*gateway.bind("ops_bind"))
        assert "the database was restored" in zapfs("admin", "gc", "status", "--endpoint", operations)
        restored_ms = time.time() * 1000
        wait_until(lambda: (backup()["last_ms"] or 0) > restored_ms, 120, describe=backup, interval_s=0.5)
    finally:
        cluster.stop()
