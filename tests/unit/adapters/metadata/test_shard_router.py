"""The router follows a changed list of shards, waits for a failover, and stops waiting for a shard that stays down."""

from collections.abc import Callable
from types import SimpleNamespace

import gevent
import pytest
from gevent.event import Event

from app.adapters.metadata.mysql_errors import ShardUnreachable, TopologyUnreachable
from app.adapters.metadata.shards import ShardRouter
from app.core import limits
from app.core.errors import OutcomeUnknown, Unavailable
from app.core.partitions import Shard, parse_shards

TWO = parse_shards(["-80", "80-"])
THREE = parse_shards(["-80", "80-c0", "c0-"])


class Keyspace:
    """Shards in memory. `faults`: by shard name, what happens before each operation."""

    def __init__(self) -> None:
        self.serving = TWO
        self.faults: dict[str, Callable[[], object]] = {}
        self.attempts: list[str] = []
        self.router = ShardRouter(TWO, lambda: self.serving, self.open)

    def open(self, shard: Shard):
        def run(_partition: int, work):
            self.attempts.append(shard.name)
            self.faults.get(shard.name, bool)()
            if shard not in self.serving:
                raise ShardUnreachable("replaced")
            return work(SimpleNamespace(shard=shard, execute=lambda _: SimpleNamespace(fetchall=list)))

        return SimpleNamespace(read=run, change=run, close=bool)

    def name_of(self, partition: int) -> str:
        return self.router.database(partition).change(lambda db: db.shard.name)


def failing(error: Exception) -> Callable[[], None]:
    def fail() -> None:
        raise error

    return fail


@pytest.fixture
def keyspace(monkeypatch: pytest.MonkeyPatch) -> Keyspace:
    monkeypatch.setattr(limits, "SHARD_RETRY_SECONDS", 0.001)
    return Keyspace()


def test_an_operation_on_all_shards_is_repeated_on_the_new_ones_after_a_split(keyspace: Keyspace) -> None:
    keyspace.serving = THREE
    results = keyspace.router.on_each(lambda shard: keyspace.name_of(shard.first))
    assert results.all() == ["-80", "80-c0", "c0-"]


def test_a_change_is_repeated_until_the_new_primary_accepts_it(keyspace: Keyspace) -> None:
    keyspace.faults["80-"] = failing(ShardUnreachable("no healthy tablet"))
    waiting = gevent.spawn(keyspace.name_of, 200)
    while len(keyspace.attempts) < 3:
        gevent.sleep(0.001)
    assert keyspace.name_of(5) == "-80"
    keyspace.faults.clear()
    assert waiting.get() == "80-"


def test_a_change_of_unknown_outcome_is_not_repeated_even_after_a_split(keyspace: Keyspace) -> None:
    keyspace.faults["80-"] = failing(OutcomeUnknown("lost"))
    keyspace.serving = THREE
    with pytest.raises(OutcomeUnknown):
        keyspace.name_of(200)
    assert keyspace.attempts == ["80-"]


def test_only_one_probe_waits_for_a_shard_that_stays_down(keyspace: Keyspace, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SQL_RETRY_SECONDS_MAX", 0.02)
    monkeypatch.setattr(limits, "SHARD_PROBE_WAIT_SECONDS", 0.01)
    keyspace.faults["80-"] = failing(ShardUnreachable("no healthy tablet"))
    for _ in range(2):
        with pytest.raises(Unavailable, match="no healthy tablet"):
            keyspace.name_of(200)
    responds = Event()
    keyspace.faults["80-"] = responds.wait
    keyspace.attempts.clear()
    for _ in range(3):
        results = keyspace.router.on_each(lambda shard: keyspace.name_of(shard.first))
        assert (list(results.results.values()), list(results.errors)) == (["-80"], [TWO[1]])
    assert keyspace.attempts.count("80-") == 1
    with pytest.raises(Unavailable):
        results.all()
    responds.set()
    gevent.idle()
    assert keyspace.name_of(200) == "80-"


def test_waiting_for_the_topology_service_is_no_failure_of_the_shard(keyspace: Keyspace, monkeypatch) -> None:
    monkeypatch.setattr(limits, "SQL_RETRY_SECONDS_MAX", 0.02)
    keyspace.faults["80-"] = failing(TopologyUnreachable("the topology service does not respond"))
    for _ in range(2):
        with pytest.raises(TopologyUnreachable):
            keyspace.name_of(200)
    keyspace.faults.clear()
    keyspace.attempts.clear()
    assert keyspace.name_of(200) == "80-"
    assert keyspace.attempts == ["80-"]  # no probe


def test_a_change_is_repeated_after_a_failover_while_the_list_of_shards_hangs(keyspace: Keyspace, monkeypatch) -> None:
    monkeypatch.setattr(limits, "SHARD_PROBE_WAIT_SECONDS", 0.01)
    responds = Event()
    keyspace.router = ShardRouter(TWO, lambda: responds.wait() and TWO, keyspace.open)

    def fail_once() -> None:
        keyspace.faults.clear()
        raise ShardUnreachable("no healthy tablet")

    keyspace.faults["80-"] = fail_once
    with gevent.Timeout(30):
        assert keyspace.name_of(200) == "80-"
    responds.set()
