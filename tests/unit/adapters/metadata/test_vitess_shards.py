"""Vitess's topology service is asked only when the shards' own rows cannot answer. `make vitess` uses a real one."""

from types import SimpleNamespace

import pymysql
import pytest

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql_errors import ShardUnreachable, TopologyUnreachable
from app.adapters.metadata.vitess import SHOW_SHARDS
from app.core.errors import Unavailable
from app.core.partitions import parse_shards, shard_of_range
from app.services.cluster.shard_watch import TopologyWatch

UPPER = parse_shards(["-80", "80-"])[1]


@pytest.fixture
def require_shard(monkeypatch):
    """Checks UPPER on a shard with the `stored` range. `listed`: None if the topology service does not respond."""

    def check(stored, listed):
        def rows_of(statement):
            if statement != SHOW_SHARDS:
                return [stored]
            if listed is None:
                raise pymysql.OperationalError(1105, "keyspace names fetch error")
            return [(f"zapfs/{name}",) for name in listed]

        monkeypatch.setattr(mysql, "run_statements", lambda _, __, sent: [(rows_of(each), 1) for each in sent])
        connection = SimpleNamespace(keyspace="zapfs", partition=None, is_vitess=True, thread_id=int)
        mysql.Pipeline(connection, UPPER, UPPER.first).require_shard()

    return check


def test_only_a_shard_with_other_partitions_than_expected_needs_the_topology_service(require_shard):
    require_shard((0x80, 0x100), None)
    for stored in ((0x80, 0xC0), (0, 0x100), (None, None)):
        with pytest.raises(TopologyUnreachable, match="topology service"):
            require_shard(stored, None)
        with pytest.raises(ShardUnreachable, match="has replaced shard 80-"):
            require_shard(stored, ["-80", "80-c0", "c0-"])
        require_shard(stored, ["-80", "80-"])  # the check of its identity then refuses it


@pytest.mark.parametrize("names", [["0"], ["-01", "01-"], ["-40", "40-c0", "c0-"]])
def test_a_range_of_partitions_has_the_name_that_vitess_gives_it(names):
    assert [shard_of_range(shard.first, shard.end).name for shard in parse_shards(names)] == names


def test_the_topology_service_is_reported_from_its_second_failed_check_until_it_responds():
    outcomes = iter(["slow", "", "down", "down", "down", "", "down", Unavailable("vtgate is down")])

    def find_problem():
        if isinstance(outcome := next(outcomes), Exception):
            raise outcome
        return outcome

    watch = TopologyWatch(find_problem)
    reported = []
    for _ in range(8):
        watch.check()
        reported.append("".join(condition.code for condition in watch.conditions()))
    assert reported == ["", "", "", "topology_unreachable", "topology_unreachable", "", "", ""]
