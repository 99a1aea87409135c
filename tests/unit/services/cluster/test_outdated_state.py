"""A gateway stops when another one has recorded a control state that it lacks, and only then."""

from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import gevent
import pytest

from app.adapters.metadata.store import SqliteStore
from app.core import limits
from app.core.cluster import ClusterState
from app.core.cluster.database import DatabaseMark
from app.core.cluster.restore_transitions import RESTORED_VERSION_STEP
from app.core.cluster.versions import ControlVersion
from app.core.errors import S3Error, Unavailable
from app.core.garbage_collection import Pause
from app.services.cluster.outdated_state import StateGuard, record_version
from migrations.run import migrate_sqlite
from tests.support.waiting import until

LAG_SECONDS = int(limits.CONTROL_LAG_SECONDS_MAX)


class World:
    """The managers' state, a clock, and two gateways on one database."""

    def __init__(self, path: Path) -> None:
        self.now_s = 0.0
        self.state = ClusterState(version=5)
        self.first = Gateway(path, self)
        self.second = Gateway(path, self)

    def change(self) -> None:
        self.state = replace(self.state, version=self.state.version + 1)

    def run(self, seconds: int) -> None:
        for _ in range(seconds):
            self.now_s += 1
            self.first.step()
            self.second.step()

    def serving(self) -> tuple[bool, bool]:
        return not self.first.guard.is_outdated(), not self.second.guard.is_outdated()


class Gateway:
    """The agent process of a gateway, and its connection to the managers."""

    def __init__(self, path: Path, world: World) -> None:
        self.world = world
        self.is_connected = True
        self.own = world.state
        self.store = SqliteStore(path)
        self.database = self.store.verify_against(DatabaseMark, lambda: world.now_s, 0, self.state)
        self.guard = self.new_guard()
        self.database.restrict(self.guard.require_current)

    def new_guard(self, *, is_starting: bool = False) -> StateGuard:
        options = {} if is_starting else {"starting_seconds": 0.0}
        return StateGuard(self.database, self.state, lambda _: self.read_barrier(), lambda: self.world.now_s, **options)

    def state(self) -> ClusterState:
        return self.own

    def is_current(self) -> bool:
        return self.is_connected

    def read_barrier(self) -> None:
        if self.is_connected:
            self.own = self.world.state

    def step(self) -> None:
        self.read_barrier()
        record_version(self.database, self.guard.check(), self.own, self)


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    migrate_sqlite(tmp_path / "shared.db")
    world = World(tmp_path / "shared.db")
    with closing(world.first.store), closing(world.second.store):
        world.run(2)
        yield world


def cut_off_second(world: World) -> None:
    world.second.is_connected = False
    world.change()
    world.run(LAG_SECONDS + 1)


def test_gateway_that_misses_a_change_stops_after_the_limit_and_resumes_with_it(world):
    world.second.is_connected = False
    world.change()
    world.run(LAG_SECONDS - 1)
    assert world.serving() == (True, True)
    world.run(2)
    assert world.serving() == (True, False)
    assert [condition.code for condition in world.second.guard.conditions()] == ["control_state_outdated"]
    world.second.own = world.state
    assert world.serving() == (True, True)


def test_background_work_of_an_outdated_gateway_cannot_use_the_database(world):
    cut_off_second(world)
    with pytest.raises(Unavailable, match="lacks changes"):
        world.second.store.lease_take("replication", "second", 0, 1_000)
    with pytest.raises(Unavailable, match="lacks changes"):
        world.second.store.notes_scan("", "", 1)
    assert world.first.store.lease_take("replication", "first", 0, 1_000)


def test_without_managers_the_gateways_with_the_last_change_serve(world):
    world.second.is_connected = False
    world.change()
    world.run(1)
    world.first.is_connected = False
    world.run(60)
    assert world.serving() == (True, False)


def test_change_that_no_gateway_received_stops_none(world):
    world.first.is_connected = world.second.is_connected = False
    world.change()
    world.run(60)
    assert world.serving() == (True, True)


def test_gateway_that_is_always_some_seconds_behind_keeps_serving(world):
    world.second.is_connected = False
    history = [world.state] * (LAG_SECONDS - 2)
    for _ in range(60):
        world.change()
        history.append(world.state)
        world.second.own = history.pop(0)
        world.run(1)
        assert world.serving() == (True, True)


def test_idle_gateways_write_nothing(world, monkeypatch):
    for gateway in (world.first, world.second):
        monkeypatch.setattr(gateway.database, "record_control_version", pytest.fail)
    world.run(30)


def test_recording_does_not_advance_the_position_which_would_change_the_state_again(world):
    before = world.first.database.find().position
    world.change()
    world.run(1)
    assert world.first.database.control_version() == ControlVersion("", 6)
    assert world.first.database.find().position == before


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (("", 5), ("a", RESTORED_VERSION_STEP)),
        (("a", RESTORED_VERSION_STEP + 50), ("b", RESTORED_VERSION_STEP)),  # one backup, restored twice
        (("", 50), ("", 20)),  # the managers' disks were rolled back
    ],
)
def test_gateways_that_follow_restored_managers_serve(world, before, after):
    world.state = ClusterState(restored=before[0], version=before[1])
    world.run(2)
    world.state = ClusterState(restored=after[0], version=after[1])
    world.run(2)
    world.first.is_connected = world.second.is_connected = False
    world.run(60)
    assert world.serving() == (True, True)


@pytest.mark.parametrize("version", [5, RESTORED_VERSION_STEP + 50])
def test_gateway_that_misses_a_restore_stops_even_with_a_higher_version(world, version):
    world.state = ClusterState(restored="a" if version > 5 else "", version=version)
    world.run(2)
    world.second.is_connected = False
    world.state = ClusterState(restored="b", version=RESTORED_VERSION_STEP)
    world.run(LAG_SECONDS + 2)
    assert world.serving() == (True, False)


def test_accepted_database_loses_the_version_of_another_incarnation(world):
    world.first.is_connected = world.second.is_connected = False
    world.first.database.record_control_version(ControlVersion("other", RESTORED_VERSION_STEP))
    world.first.database.accept(Pause("restored", 0))
    world.run(60)
    assert world.serving() == (True, True)


@pytest.mark.parametrize("document", [b"", b"\xff", b"[]", b'{"version": 9}', b'{"restored": "", "version": 1e999}'])
def test_damaged_record_is_the_oldest_version(document):
    assert ControlVersion.decode(document) == ControlVersion()


def test_idle_or_restarted_worker_refuses_its_first_requests(world):
    cut_off_second(world)
    worker = world.second.new_guard()
    requests = [gevent.spawn(pytest.raises, S3Error, worker.admit) for _ in range(3)]
    assert [request.get().value.status for request in requests] == [503] * 3


def test_requests_to_a_starting_worker_wait_until_its_agent_has_the_missed_changes(world):
    cut_off_second(world)
    worker = world.second.new_guard(is_starting=True)
    request = gevent.spawn(worker.admit)
    until(worker.is_outdated)
    gevent.idle()
    assert not request.ready()
    world.second.own = world.state
    request.get()


def test_starting_worker_that_stays_outdated_refuses_the_requests_that_have_waited(world):
    cut_off_second(world)
    worker = world.second.new_guard(is_starting=True)
    request = gevent.spawn(pytest.raises, S3Error, worker.admit)
    until(worker.is_outdated)
    world.now_s += 15
    assert request.get(timeout=30).value.status == 503


def test_idle_worker_waits_for_a_change_that_is_on_its_way(world):
    world.change()
    world.first.step()
    world.second.new_guard().admit()
    assert world.second.own == world.state


def test_worker_that_was_idle_for_nearly_the_limit_waits_for_a_change_too(world):
    world.now_s += LAG_SECONDS - 0.1
    world.change()
    world.first.step()
    world.second.guard.check()
    world.now_s += 0.2
    assert world.serving() == (True, True)


def test_worker_reads_once_a_second_and_keeps_its_verdict_while_the_database_fails(world, monkeypatch):
    cut_off_second(world)
    worker = world.second.new_guard()
    worker.check()
    reads = []

    def fail() -> ControlVersion:
        reads.append(world.now_s)
        raise Unavailable("the database is down")

    monkeypatch.setattr(world.second.database, "control_version", fail)
    for _ in range(20):
        world.now_s += 0.125
        with pytest.raises(S3Error):
            worker.admit()
    assert len(reads) == 3
    world.second.new_guard().admit()  # this one cannot tell
