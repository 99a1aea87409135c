"""Jobs of empty queues are left out, and are woken by the check that finds their work."""

import pytest

from app.core.errors import Unavailable
from app.services.background.pending_work import CHECK_SECONDS, PendingWork


class World:
    def __init__(self):
        self.now_s = 0.0
        self.queues, self.notes, self.woken = set(), set(), []
        self.is_reachable = True
        self.pending = PendingWork(self, lambda: self.now_s)
        self.events = self.pending.signal(["events"])
        self.resync = self.pending.signal(["replicate "], ["resync/"])
        self.events.run_now = lambda: self.woken.append("events")
        self.resync.run_now = lambda: self.woken.append("resync")
        self.run_for(10)

    def prefixes_in_use(self, queues, notes, is_hint):
        if not self.is_reachable:
            raise Unavailable("no response")
        return self.queues.intersection(queues), self.notes.intersection(notes)

    def run_for(self, seconds):
        for _ in range(int(seconds / CHECK_SECONDS)):
            self.now_s += CHECK_SECONDS
            self.pending.check()

    def raised(self):
        return self.events.is_raised(), self.resync.is_raised()


def test_new_work_wakes_only_its_own_job_and_only_once():
    world = World()
    assert world.raised() == (False, False)
    world.notes.add("resync/")
    world.run_for(CHECK_SECONDS)
    assert world.woken == ["resync"]
    world.run_for(60)
    assert (world.woken, world.raised()) == (["resync"], (False, True))


def test_a_job_runs_again_after_its_last_task_and_then_rests():
    world = World()
    world.queues.add("events")
    world.run_for(1)
    world.queues.clear()
    world.run_for(3)
    assert world.raised() == (True, False)
    world.run_for(3)
    assert world.raised() == (False, False)


def test_a_job_that_is_woken_locally_does_not_wait_for_the_check():
    world = World()
    world.events.wake()
    assert (world.woken, world.raised()) == (["events"], (True, False))


def test_all_jobs_run_while_the_check_fails():
    world = World()
    world.is_reachable = False
    world.now_s += 3
    with pytest.raises(Unavailable):
        world.pending.check()
    assert world.raised() == (True, True)


def test_a_resting_job_is_woken_also_by_a_check_that_is_late():
    world = World()
    world.now_s += 3
    world.queues.add("events")
    world.pending.check()
    assert world.woken == ["events"]
