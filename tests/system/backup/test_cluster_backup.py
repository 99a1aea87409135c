"""`zapfs backup` on the gateways of a cluster."""

import os

import pytest

from tests.support.backup.backup_cluster import cluster_at
from tests.support.backup.backups import MIB, put, read_everything, server_at, store_every_kind, zapfs
from tests.support.waiting import wait_until


@pytest.mark.cluster
@pytest.mark.timeout(900)
def test_gateways_share_one_incremental_backup_that_restores_as_a_server(tmp_path):
    destination = tmp_path / "backups"
    with cluster_at(tmp_path / "cluster", gateways=2, server_backup_to=str(destination)) as cluster:

        def jobs(node="gateway-2"):
            return cluster.json("backup", "status", node=node)["jobs"]

        objects, complete_upload = store_every_kind(client := cluster.client())
        for number in range(300):
            put(client, objects, f"small/{number}", os.urandom(15_000))
        wait_until(lambda: {job["state"] for job in jobs()} == {"done"}, 120, describe=jobs)
        first = cluster.json("backup", "create")
        assert [job["node"] for job in jobs() if job["job_id"] == first["job_id"]] == ["gateway-1"]
        put(client, objects, "new", os.urandom(50_000))
        (tmp_path / "cluster/gateway-2/backup-cache/mirror.db").unlink(missing_ok=True)
        second = cluster.json("backup", "create", node="gateway-2")["result"]
        assert (second["objects"], second["copied_chunks"]) == (len(objects), 1)
        assert second["written_bytes"] < MIB < second["database_bytes"] / 4

        (tmp_path / "cluster/gateway-1/backup-cache/mirror.db").write_bytes(b"damaged" * 1_000)
        assert cluster.json("backup", "create")["result"]["objects"] == len(objects)
        wait_until(lambda: cluster.admin().request("GET", "/v1/cluster")["metadata"]["backup"]["last_ms"], 60)
        key = cluster.plan.kept["iam_master_key"]
    server = server_at(tmp_path, "server", environment={"ZAPFS_IAM_MASTER_KEY": key})
    zapfs(server, "backup", "restore", destination)
    with server:
        assert read_everything(server) == objects
        complete_upload(server.client())
