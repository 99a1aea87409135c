"""A slow download holds only its own object, on a server and across gateways."""

import os
from contextlib import closing

import pytest

from tests.support.backup.backup_cluster import cluster_at
from tests.support.backup.backups import MIB, server_at, zapfs_json
from tests.support.waiting import wait_until

COLLECTION = {"gc_grace_s": 1, "gc_interval_s": 1}


def delete_during_downloads(clients, status):
    """Each client downloads an object of its own, which is deleted together with one in another bucket."""
    films = {f"film-{number}": os.urandom(48 * MIB) for number in range(len(clients))}
    writer = clients[0]
    for bucket in ("films", "camera"):
        writer.create_bucket(Bucket=bucket)
    writer.put_object(Bucket="camera", Key="clip", Body=os.urandom(8 * MIB))
    bodies = {}
    for client, (key, data) in zip(clients, films.items(), strict=True):
        writer.put_object(Bucket="films", Key=key, Body=data)
        bodies[key] = client.get_object(Bucket="films", Key=key)["Body"]
        writer.delete_object(Bucket="films", Key=key)
    used = status()["chunks"]["bytes_live"]
    writer.delete_object(Bucket="camera", Key="clip")

    wait_until(lambda: status()["chunks"]["bytes_live"] <= used - 8 * MIB, 60, describe=status)
    holds = status()["held"]["holds"]
    assert [(hold["reason"], hold["stored_bytes"] // (48 * MIB)) for hold in holds] == [("read", 1)] * len(films)
    for key, body in bodies.items():
        with closing(body):
            assert body.read() == films[key]
    wait_until(lambda: status()["chunks"]["bytes_live"] == 0, 60, describe=status)
    return {hold["description"] for hold in holds}


def test_slow_download_from_a_server_holds_only_its_object(tmp_path):
    environment = {f"ZAPFS_{name.upper()}": str(value) for name, value in COLLECTION.items()}
    with server_at(tmp_path, "server", environment=environment) as server:
        nodes = delete_during_downloads([server.client()], lambda: zapfs_json(server, "admin", "gc", "status"))
    assert nodes == {"this server"}


@pytest.mark.cluster
@pytest.mark.timeout(300)
def test_slow_downloads_from_two_gateways_hold_only_their_objects(tmp_path):
    with cluster_at(tmp_path / "cluster", gateways=2, **COLLECTION) as cluster:
        clients = [cluster.client(node) for node in ("gateway-1", "gateway-2")]
        nodes = delete_during_downloads(clients, lambda: cluster.json("admin", "gc", "status"))
    assert nodes == {"gateway-1", "gateway-2"}
