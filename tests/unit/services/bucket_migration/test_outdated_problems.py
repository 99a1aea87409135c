"""A problem of an earlier attempt is not reported as the current one."""

from itertools import count

import pytest

from app.api.admin.migrations import _shape
from app.cli.admin import migration_run
from app.core.s3.migration import Obstacle
from tests.support.remotes.migrated_bucket import NAME, Move
from tests.support.remotes.migration_source import GONE, OtherStore, fail

PAST = 1_799_000_000_000


@pytest.fixture
def move(zapfs):
    """It is stalled in the middle of a pass."""
    there = OtherStore()
    for number in range(20):
        there.put(f"k{number:02}", b"data", PAST)
    there.page = 2
    move = Move(zapfs, there, started=True)
    there.faults["k08"] = lambda: there.faults.update({NAME: fail(GONE)})
    progress = move.turns()
    assert (progress.obstacle, bool(progress.marker.key)) == (Obstacle.SOURCE_UNREACHABLE, True)
    return move


@pytest.mark.parametrize("is_repaired", [True, False])
def test_run_waits_for_an_attempt_that_began_after_the_command(move, monkeypatch, is_repaired):
    monkeypatch.setattr(migration_run, "_POLL_SECONDS", 0)
    if is_repaired:
        move.there.faults.clear()
    move.zapfs.later(1)
    before, polls = _shape(move.admin.resume("m")).model_dump(), count()

    def send(*_):
        number = next(polls)
        assert number < 100, "it waits forever"
        if number == 50:  # a busy machine
            move.turns(1)
        return _shape(move.admin.find("m")).model_dump()

    (bucket,) = migration_run._Run(send, {"name": "m"})._wait(before)["buckets"]
    assert next(polls) > 50
    assert (bucket["passes"], bool(bucket["problem"])) == (is_repaired, not is_repaired)


def test_problem_ends_as_soon_as_a_retry_copies_something(move):
    seen = []
    move.there.faults = {"k19": lambda: seen.append(move.admin.find("m").progress[NAME].problem)}
    assert (move.turns().passes, seen[-1]) == (1, "")


def test_run_copies_changed_tags_before_it_judges_the_finish(monkeypatch):
    differences = iter([1, 0])
    calls = []
    run = migration_run._Run(lambda _, path, __: calls.append(path.rpartition("/")[2]), {"name": "m", "finish": True})
    monkeypatch.setattr(run, "_wait", lambda _: {"state": "finished", "buckets": []})
    monkeypatch.setattr(run, "_show", lambda *_: None)
    monkeypatch.setattr(migration_run, "format_report", lambda _: [])
    report = {"ended": "now", "problem": "", "complete": True}
    monkeypatch.setattr(run, "_verify", lambda: report | {"buckets": [{"different": next(differences)}]})
    run._complete({})
    assert (calls, run._faults) == (["resume", "finish"], [])
