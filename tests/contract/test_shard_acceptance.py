"""Gateways record the positions of all shards, and a copy of a shard cannot replace one that is in use."""

import os
from contextlib import closing

import gevent
import pytest
from gevent.event import Event

from app.adapters.cluster.state_file import StateCodec
from app.adapters.metadata import mysql
from app.core.cluster import ClusterState, Command, Outcome, apply
from app.core.cluster.database import recorded_mark
from app.core.errors import CommandRefused, Unavailable, WrongDatabase
from app.core.partitions import partition_of
from app.core.placement.cluster_map import NodeHealth, NodeReport
from app.core.placement.database_report import REFUSED, UNREACHABLE, UP, DatabaseReport, ShardReport
from app.services.cluster.database_binding import BindingHooks, DatabaseBinding
from app.services.cluster.serving_gateways import ServingGateways
from app.services.context import ClockAndIds
from tests.support import shards
from tests.support.cluster.control_states import full_state
from tests.support.metadata_values import BUCKET, FIRST_BUCKET, bucket, inline

pytestmark = pytest.mark.system


class Gateway:
    """A gateway on two shards, with its managers. `others`: the shards' states, as another gateway reports them."""

    def __init__(self) -> None:
        self._state = ClusterState(accounts=full_state().accounts)
        self._now_s = 0.0
        self.others: tuple[str, ...] = ()
        self.url = shards.wiped_url()
        self.store = mysql.MysqlStore(self.url, 2)
        database = self.store.verify_against(lambda: recorded_mark(self._state), self._clock, 0, self.state)
        serving = ServingGateways("own", "address", self._health, self._clock)
        hooks = BindingHooks(lambda _: None, lambda *_: None, self._clock, other_gateways=serving.observe)
        self.binding = DatabaseBinding(database, self, ClockAndIds(int, lambda: os.urandom(16)), hooks)

    def _clock(self) -> float:
        self._now_s += 1
        return self._now_s

    def _health(self) -> dict[str, NodeHealth]:
        reports = DatabaseReport(shards=tuple(map(ShardReport, shards.SHARDS, self.others)))
        report = NodeReport("other", "metadata", 0, database="address", database_report=reports)
        return {"other": NodeHealth("other", True, 0, report)} if self.others else {}

    def state(self) -> ClusterState:
        return self._state

    def submit(self, command: Command) -> Outcome:
        self._state, outcome = apply(self._state, command)
        return outcome

    def lose_positions(self, number: int) -> None:
        address = mysql.parse_mysql_url(self.url)
        with mysql.cursor(address.of_shard(mysql.list_shards(address)[number])) as cursor:
            cursor.execute("DELETE FROM partition_position" if number else "DELETE FROM write_position")


@pytest.fixture
def gateway():
    made = Gateway()
    with closing(made.store):
        made.binding.check()
        made.store.bucket_create(bucket())
        made.store.bucket_create(bucket("first", FIRST_BUCKET))
        made.store.commit(inline(b"key"))
        made.binding.check()
        made.binding.check_others()
        made.binding.record()
        yield made


def test_a_new_gateway_refuses_an_older_shard_by_the_control_state(gateway: Gateway) -> None:
    decoded = StateCodec().decode(StateCodec().encode(gateway.state()))
    assert recorded_mark(decoded).position_of(partition_of(BUCKET)) == 2
    gateway.lose_positions(1)
    with closing(mysql.MysqlStore(gateway.url, 1)) as store:
        store.verify_against(lambda: recorded_mark(decoded), float, 0)
        with pytest.raises(WrongDatabase, match=r"shard 40- .* older copy"):
            store.bucket_get("bucket")


@pytest.mark.parametrize("number", [0, 1], ids=["first", "second"])
def test_an_older_shard_is_accepted_only_if_the_other_gateways_refuse_it_too(gateway: Gateway, number: int) -> None:
    gateway.lose_positions(number)
    for state in (UP, UNREACHABLE):
        gateway.others = (UP, state) if number else (state, UP)
        with pytest.raises(CommandRefused, match="in use by other"):
            gateway.binding.accept()
    gateway.others = (UP, REFUSED) if number else (REFUSED, UP)
    assert gateway.binding.accept().accepted
    assert [found.name for found in gateway.store.buckets_scan("", "", "", 9)] == ["bucket", "first"]
    assert not gateway.binding.accept().accepted


def test_a_shard_that_hangs_is_given_up_after_the_time_for_a_failover(gateway: Gateway, monkeypatch) -> None:
    monkeypatch.setattr(mysql, "SQL_RETRY_SECONDS_MAX", 0.05)
    monkeypatch.setattr(mysql.ConnectionPool, "take", lambda _: Event().wait())
    with gevent.Timeout(60), pytest.raises(Unavailable, match="shard 40-: no response"):
        gateway.store.current(BUCKET, b"key")


def test_a_bucket_is_found_while_the_first_shard_hangs(gateway: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    def hang_on_first(database, *args):
        if not database._shard.first:
            responds.wait()
        return run_once(database, *args)

    responds = Event()
    run_once = mysql.MysqlDatabase._run_once
    monkeypatch.setattr(mysql.MysqlDatabase, "_run_once", hang_on_first)
    try:
        with gevent.Timeout(60):
            assert gateway.store.bucket_get("bucket").bucket_id == BUCKET
    finally:
        responds.set()
