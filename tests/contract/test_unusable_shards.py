"""Commands that open a sharded database without a gateway name the shard that they cannot use."""

import itertools
import os
import time
from contextlib import closing
from types import SimpleNamespace

import pytest

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql_replicas import ShardObservers
from app.config.settings import Settings
from app.core import limits
from app.core.cluster import ClusterState
from app.core.errors import WrongDatabase
from app.core.partitions import in_partition
from app.operations.database import gateway_database
from app.operations.node.data_dir import DataDir
from app.services.cluster.shard_status import shard_conditions
from app.services.cluster.shard_watch import ShardWatch
from tests.support import metadata_values, sql_server
from tests.support.shards import BreakableShards

pytestmark = pytest.mark.system

STATE = ClusterState(database_id="d" * 32)
BUCKETS = {"a": (16, 1), "b": (17, 4), "c": (18, 0), "d": (19, 2), "e": (20, 3), "high": (200, 1)}  # partition, objects
_numbers = itertools.count()


@pytest.fixture(scope="module")
def server():
    server = sql_server.Mariadb()
    server.start()
    yield server
    server.end()


@pytest.fixture
def gateway(server, tmp_path, monkeypatch):
    """It has seen changes on both shards since the copies `older-80` and `older80-` were made."""
    monkeypatch.setattr(gateway_database, "saved_state", lambda _: STATE)
    shards = BreakableShards(server, f"shards{next(_numbers)}")
    settings = Settings(data_dir=tmp_path, metadata_url=shards.url)
    DataDir(tmp_path).cluster.mkdir()
    store, database = gateway_database.open_verified(settings, lambda: STATE)
    with closing(store):
        database.ensure_id(STATE.database_id)
        for shard in shards.shards:
            shards.copy(shard, f"older{shard}")
        for name, (partition, objects) in BUCKETS.items():
            source = in_partition(bytes(16), partition)
            bucket = store.bucket_place(metadata_values.bucket(name, bytes(1) + os.urandom(15)), source)
            store.bucket_create(bucket)
            for number in range(objects):
                store.commit(metadata_values.inline(b"%d" % number, bucket_id=bucket.bucket_id))
        gateway_database.RememberedMark(settings).write(database.verify().at_least(database.verify_others().mark))
        yield SimpleNamespace(shards=shards, settings=settings, store=store, database=database)


def assert_named(gateway, shard, cause):
    watch = ShardWatch(gateway.database, time.monotonic)
    while any(report.state == "unknown" for report in watch.reports()):
        watch.check()
    messages = {condition.subject: condition.message for condition in shard_conditions(watch.reports())}
    assert messages[shard].startswith(f"shard {shard} of the metadata database ")
    assert cause in messages[shard]
    with pytest.raises(WrongDatabase, match=f"shard {shard}"):
        gateway_database.refusal_reason(gateway.settings)


@pytest.mark.parametrize(("shard", "other"), [("-80", "80-"), ("80-", "-80")])
def test_stopped_older_empty_or_swapped_shard_is_named(gateway, shard, other):
    shards = gateway.shards
    shards.stop(shard)
    assert_named(gateway, shard, "is unreachable")
    shards.start(shard)
    shards.copy(shard, "empty", has_rows=False)
    for replacement, cause in ((f"older{shard}", "is an older copy"), ("empty", "is empty"), (other, "")):
        shards.exchange(shard, replacement)
        assert_named(gateway, shard, cause)
        shards.exchange(shard, replacement)
    assert gateway_database.refusal_reason(gateway.settings) == ""

    with closing(gateway_database.open_for_check(gateway.settings, is_in_use=True)) as checked:
        shards.exchange(shard, "empty")
        with pytest.raises(WrongDatabase, match=f"shard {shard}"):
            checked.chunks_walk(b"", 1)
    shards.drop_tables(shard)
    assert_named(gateway, shard, "lacks its tables")
    with pytest.raises(WrongDatabase, match=f"shard {shard} of the metadata database is empty"):
        gateway_database.refuse_empty_database(gateway.settings, "--new-database")


def test_each_shard_is_measured_and_observed_by_itself(gateway, monkeypatch):
    monkeypatch.setattr(limits, "SHARD_MEASURE_BUCKETS", 2)
    watch = ShardWatch(gateway.database, time.monotonic)
    while any(report.state == "unknown" for report in watch.reports()):
        watch.check()
    watch.measure(gateway.store, int)
    low, high = (report.size for report in watch.reports())
    assert (low.buckets, low.objects, high.buckets, high.objects) == (5, 10, 1, 1)
    assert [(bucket.name, bucket.objects) for bucket in low.largest] == [("b", 4), ("e", 3), ("d", 2)]
    assert 0 < low.bytes < gateway.store.database_server_bytes()

    gateway.shards.stop("80-")
    with closing(ShardObservers(time.monotonic)) as observers:
        observed = observers.observe(mysql.parse_mysql_url(gateway.shards.url), gateway.database.shards())
    assert [found.members[0].is_writer for found in observed.values()] == [True, False]
