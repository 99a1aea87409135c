"""A cluster serves whenever vtgate does, also without Vitess's topology service. `make vitess` runs this."""

import json
import os
import signal
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest
from botocore.config import Config

from app.adapters.metadata import mysql
from app.adapters.metadata.vitess import SHOW_SHARDS
from migrations.run import migrate_mysql
from tests.support.backup.backup_cluster import BackupCluster, cluster_at
from tests.support.server import ROOT
from tests.support.vitess.cluster import VitessCluster
from tests.support.vitess.daemon import responds
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.system, pytest.mark.cluster, pytest.mark.timeout(900)]

BUCKETS = ("one", "two", "three")
ONE_ATTEMPT = Config(retries={"total_max_attempts": 1})
TOPOLOGY = "topology_unreachable"


@contextmanager
def migrated_vitess(*shards: str) -> Iterator[VitessCluster]:
    vitess = VitessCluster(shards)
    vitess.start()
    try:
        address = mysql.parse_mysql_url(vitess.url())
        for shard in mysql.list_shards(address):
            with mysql.cursor(address.of_shard(shard)) as cursor:
                migrate_mysql(cursor)
        yield vitess
    finally:
        vitess.end()


@contextmanager
def without_topology(vitess: VitessCluster, how: str) -> Iterator[None]:
    if how == "suspended":
        os.kill(vitess.etcd.pid, signal.SIGSTOP)
    else:
        vitess.etcd.kill()
    try:
        wait_until(lambda: not responds(vitess.url(), SHOW_SHARDS))  # vtgate's cache has expired
        yield
    finally:
        vitess.etcd.start()
        os.kill(vitess.etcd.pid, signal.SIGCONT)


def condition_codes(cluster: BackupCluster) -> set[str]:
    status = cluster.run("admin", "cluster", "status", "--json", node="manager-1", code=None)
    return {condition["code"] for condition in json.loads(status.stdout)["health"]["conditions"]}


def use_buckets(cluster: BackupCluster, key: str) -> None:
    s3 = cluster.client(config=ONE_ATTEMPT)
    s3.create_bucket(Bucket=key)
    assert {*BUCKETS, key} <= {bucket["Name"] for bucket in s3.list_buckets()["Buckets"]}
    assert s3.list_objects_v2(Bucket=key)["KeyCount"] == 0
    with pytest.raises(s3.exceptions.NoSuchBucket):
        s3.get_object(Bucket="missing", Key=key)
    for bucket in BUCKETS:
        for body in (b"inline", os.urandom(200_000)):
            s3.put_object(Bucket=bucket, Key=key, Body=body)
            assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == body
        s3.delete_object(Bucket=bucket, Key=key)


@pytest.mark.parametrize("shards", [("0",), ("-80", "80-")], ids=["one-shard", "two-shards"])
def test_a_cluster_serves_and_restarts_without_the_topology_service_and_reports_it(shards, tmp_path):
    with (
        migrated_vitess(*shards) as vitess,
        cluster_at(tmp_path / "cluster", database=False, metadata_url=vitess.url(), spread_buckets="always") as cluster,
    ):
        for bucket in BUCKETS:
            cluster.client().create_bucket(Bucket=bucket)
        for how in ("suspended", "stopped"):
            with without_topology(vitess, how):
                use_buckets(cluster, how)
                wait_until(lambda: TOPOLOGY in condition_codes(cluster))
                assert not condition_codes(cluster) & {"shard_unavailable", "gateway_unready", "no_gateway"}
                cluster.run("database", "backup", "--to", tmp_path / f"backup-{how}")
                cluster.stop_node("gateway-1")
                cluster.start_node("gateway-1")
                use_buckets(cluster, f"{how}-restarted")
                wait_until(lambda: TOPOLOGY in condition_codes(cluster))
            wait_until(lambda: TOPOLOGY not in condition_codes(cluster), 180)


def test_a_process_that_missed_a_reshard_finds_the_new_shards_without_the_topology_service(tmp_path):
    with migrated_vitess("0") as vitess:
        with cluster_at(
            tmp_path / "cluster", database=False, metadata_url=vitess.url(), spread_buckets="always"
        ) as one:
            for bucket in BUCKETS:
                one.client().create_bucket(Bucket=bucket)
            owner = one.client().list_buckets()["Owner"]["ID"]
        with closing(mysql.MysqlStore(vitess.url(), 2)) as store:
            vitess.apply_vschema(json.loads((ROOT / "deploy/vitess/vschema.json").read_text()))
            vitess.reshard("0", ("-80", "80-"))
            with without_topology(vitess, "suspended"):
                assert store.buckets_count(owner) == len(BUCKETS)
                assert [shard.name for shard in store.by_shard()] == ["-80", "80-"]
