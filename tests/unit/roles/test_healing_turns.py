"""The turns of healing share their process with heartbeats and the checks of devices."""

from unittest.mock import Mock

import gevent

from app.core.limits import HEAL_PAGES_MAX
from app.runtime.tasks import PeriodicTask
from roles.storage.node_devices import run_without_pause
from tests.support.waiting import until


def test_full_turns_that_never_wait_let_other_greenlets_run_between_them():
    events = []
    tasks = []

    def run_every(name, interval_s, step):
        tasks.append(PeriodicTask(name, interval_s, step, Mock()))
        return tasks[0]

    def turn():
        events.append("turn")
        gevent.spawn(events.append, "other")
        return HEAL_PAGES_MAX if events.count("turn") < 2 else 0

    run_without_pause(Mock(run_every=run_every), "compare", turn)
    tasks[0].start()
    tasks[0].run_now()
    until(lambda: len(events) >= 4)
    tasks[0].stop()
    assert events[:3] == ["turn", "other", "turn"]
