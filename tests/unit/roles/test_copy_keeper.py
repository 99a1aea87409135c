"""Steps of the copy keeper that stall or fail, on the files of a real server."""

import errno
import itertools
import json
import threading
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import Mock

import pytest

from app.adapters.standby import files, seeding
from app.adapters.standby.link import read_link
from app.core.limits import BUSY_WAIT_FACTOR, COPY_RETRY_SECONDS, COPY_STUCK_SECONDS_MAX
from app.operations.database import standby_upkeep, standbys
from app.operations.database.standby_upkeep import StandbyPlacement, StandbyUpkeep
from app.runtime.stalls import BlockCounters, Completions
from roles import copy_keeper
from tests.support.stopped_server import Machine, contents
from tests.support.waiting import wait_until


@pytest.fixture
def machine(tmp_path, monkeypatch) -> Machine:
    made = Machine(tmp_path, monkeypatch, "abcd")
    made.run("one")
    made.start()
    assert made.standbys() == ["a", "b"]
    return made


@pytest.fixture(autouse=True)
def busy_disks(machine, monkeypatch) -> set[Path]:
    """The standbys whose disks complete the writes of other processes; by default none."""
    busy, writes = set(), itertools.count(1)

    def counters_of(path):
        return Mock(read=lambda: Completions(writes=next(writes) if path in busy else 0))

    monkeypatch.setattr(BlockCounters, "of", counters_of)
    return busy


class Keeper:
    """One job of the copy keeper, with a clock that the test advances."""

    def __init__(self, machine: Machine, kind) -> None:
        self.now = 0.0
        self.log = Mock()
        self.job = copy_keeper._Job(kind(machine.in_use, self.log), self.log, lambda: self.now)

    def step(self, after_s: float = 0.0) -> None:
        self.now += after_s
        self.job.poll()
        wait_until(lambda: self.job._call is None or self.job._call.is_ready)

    def close(self) -> None:
        self.job._task.close()
        self.job._thread.close()


@contextmanager
def stalled(keeper: Keeper, monkeypatch, owner, name: str):
    """Begin a step, and stall it after its first call of a function. After the block, it continues to its end."""
    function = getattr(owner, name)
    first = threading.Lock()
    reached = threading.Event()
    released = threading.Event()

    def stalling(*arguments, **options):
        result = function(*arguments, **options)
        if first.acquire(blocking=False):
            reached.set()
            released.wait()
        return result

    monkeypatch.setattr(owner, name, stalling)
    keeper.job.poll()
    call = keeper.job._call
    try:
        wait_until(reached.is_set)
        keeper.job.poll()  # notes the progress so far
        yield
    finally:
        released.set()
        wait_until(lambda: call.is_ready)


def test_abandoned_upkeep_neither_disturbs_its_successor_nor_ends_a_standby(machine, monkeypatch):
    keeper = Keeper(machine, StandbyUpkeep)
    problems = iter(["is damaged"])  # what the stalled step has found is out of date when it continues
    monkeypatch.setattr(standby_upkeep, "_apply_and_verify", lambda *_: next(problems, ""))
    forget = files.ServerFiles.forget
    users = {}
    monkeypatch.setattr(
        files.ServerFiles,
        "forget",
        lambda self: users.setdefault(self, set()).add(threading.get_ident()) or forget(self),
    )
    with stalled(keeper, monkeypatch, standby_upkeep, "_apply_and_verify"):
        keeper.step(COPY_STUCK_SECONDS_MAX)
        before = contents(machine.root)
    keeper.close()
    assert contents(machine.root) == before
    assert machine.standbys() == ["a", "b"]
    assert {len(threads) for threads in users.values()} == {1}


@pytest.mark.parametrize(("busy", "periods"), [(0, 1), (1, 1), (2, BUSY_WAIT_FACTOR)])
def test_upkeep_gets_more_time_while_every_disk_that_it_waits_for_is_writing(
    machine, monkeypatch, busy_disks, busy, periods
):
    busy_disks.update(Path(each.target) for each in read_link(machine.directory.database).standbys[:busy])
    keeper, waiting, released = Keeper(machine, StandbyUpkeep), [], threading.Event()
    monkeypatch.setattr(standby_upkeep, "_apply_and_verify", lambda *_: waiting.append(1) or (released.wait() and ""))
    keeper.job.poll()
    call = keeper.job._call
    try:
        wait_until(lambda: len(waiting) == 2)
        assert seconds_until_abandoned(keeper) == periods * COPY_STUCK_SECONDS_MAX
    finally:
        released.set()
        wait_until(lambda: call.is_ready and keeper.job._call.is_ready)
        keeper.close()


def seconds_until_abandoned(keeper: Keeper, seconds_max: float = 2 * BUSY_WAIT_FACTOR * COPY_STUCK_SECONDS_MAX):
    """Poll every second. Returns None if the step is still awaited after `seconds_max`."""
    call, began = keeper.job._call, keeper.now
    while keeper.now - began <= seconds_max:
        keeper.job.poll()
        if keeper.job._call is not call:
            return keeper.now - began
        keeper.now += 1
    return None


@pytest.mark.parametrize(("busy", "periods"), [(0, 1), (1, BUSY_WAIT_FACTOR)])
def test_verifying_a_standby_has_its_own_time_and_depends_on_its_disk_alone(
    machine, monkeypatch, busy_disks, busy, periods
):
    first = read_link(machine.directory.database).standbys[0]
    busy_disks.add(Path(first.target))
    keeper, applied, verifying, verified = Keeper(machine, StandbyUpkeep), *(threading.Event() for _ in range(3))
    monkeypatch.setattr(
        standby_upkeep, "_apply_and_verify", lambda one, *_: (one.attempt != first.attempt or applied.wait()) and ""
    )
    monkeypatch.setattr(StandbyUpkeep, "_verify_files", lambda *_: verifying.set() or (verified.wait() and ""))
    keeper.job.poll()
    call = keeper.job._call
    try:
        wait_until(lambda: list(keeper.job._task.completed_writes()) == [first.attempt])
        assert seconds_until_abandoned(keeper, 2 * COPY_STUCK_SECONDS_MAX) is None
        if not busy:
            busy_disks.clear()
        applied.set()
        wait_until(verifying.is_set)
        assert seconds_until_abandoned(keeper) == periods * COPY_STUCK_SECONDS_MAX
    finally:
        applied.set()
        verified.set()
        wait_until(lambda: call.is_ready and keeper.job._call.is_ready)
        keeper.close()


def test_a_disk_that_writes_now_and_then_does_not_excuse_one_that_hangs():
    keeper, released = Mock(now=0), threading.Event()
    task = Mock(step=lambda _: released.wait(), completed_writes=lambda: {1: 0, 2: keeper.now // 10})
    keeper.job = copy_keeper._Job(task, Mock(), lambda: keeper.now)
    keeper.job.poll()
    try:
        assert seconds_until_abandoned(keeper) == COPY_STUCK_SECONDS_MAX
    finally:
        released.set()
        keeper.job._thread.close()


@pytest.mark.parametrize(
    ("owner", "name"),
    [
        (standbys, "choose_targets"),
        (standbys, "_require_space"),
        (standbys, "inspect_database"),
        (standbys, "_make_room"),
        (seeding, "create_folder"),
        (seeding, "page_checksum"),
        (seeding, "_copy_file"),
        (seeding, "_verify_logs"),
    ],
)
def test_abandoned_creation_of_a_standby_changes_no_file_when_it_continues(machine, monkeypatch, owner, name):
    standbys.end_standby(machine.directory, read_link(machine.directory.database).standbys[0].attempt)
    keeper = Keeper(machine, StandbyPlacement)
    with stalled(keeper, monkeypatch, owner, name):
        keeper.step(COPY_STUCK_SECONDS_MAX)
        keeper.step()
        assert len(machine.standbys()) == 2
        before = contents(machine.root)
        link = read_link(machine.directory.database)
    keeper.close()
    changed = {path.name for path, _ in contents(machine.root).items() ^ before.items()}
    assert changed <= {"zapfs.db.link"}  # it withdraws its own attempt
    after = read_link(machine.directory.database).standbys
    assert set(after) <= set(link.standbys)
    assert len(after) == len(machine.standbys()) == 2


def test_unexpected_exception_is_logged_and_the_step_is_repeated(machine, monkeypatch):
    keeper = Keeper(machine, StandbyUpkeep)
    with monkeypatch.context() as faulty:
        faulty.setattr(files.ServerFiles, "_try_copy", Mock(side_effect=KeyError(2)))
        keeper.step()
        keeper.step()
    ((event, error),) = [call.args for call in keeper.log.failure.call_args_list]
    assert (event, repr(error)) == ("standby maintenance failed", "KeyError(2)")
    marker = Path(machine.place("a").root, "zapfs.json")
    marker.write_text("damaged")
    keeper.step(COPY_RETRY_SECONDS)
    keeper.close()
    assert json.loads(marker.read_text())


def test_step_that_fails_with_a_timeout_is_not_taken_for_a_stalled_one(machine, monkeypatch):
    keeper = Keeper(machine, StandbyUpkeep)
    failing = Mock(side_effect=OSError(errno.ETIMEDOUT, "Connection timed out"))
    monkeypatch.setattr(standby_upkeep, "read_link", failing)
    keeper.step()
    keeper.step()
    keeper.close()
    assert failing.call_count == 2
    assert "timed out" in keeper.log.write.call_args.kwargs["reason"]
