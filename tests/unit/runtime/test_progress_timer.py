"""A time limit that applies to the silence of another process, and not to the delays of this one."""

import itertools

import gevent
import pytest
from gevent.event import Event

from app.runtime import progress_timer
from app.runtime.progress_timer import ProgressTimer, reporting_progress
from app.runtime.transfer_activity import report_activity


def test_silence_raises_the_error_inside_the_block_and_never_after_it():
    with pytest.raises(LookupError), ProgressTimer(0.01, LookupError()):
        Event().wait(60)
    assert not Event().wait(0.05)


def test_time_in_which_the_event_loop_did_not_run_hardly_counts(monkeypatch):
    clock = itertools.count(step=1000)
    monkeypatch.setattr(progress_timer, "monotonic", lambda: next(clock))
    with ProgressTimer(3) as timer:
        Event().wait(0.25)
    assert 0 < timer.silent_seconds < 3


@pytest.mark.parametrize("source", ["activity", "progress", "polled"])
def test_progress_restarts_the_timer(monkeypatch, source):
    monkeypatch.setattr(progress_timer, "_POLL_SECONDS", 0.001)
    values = {"progress": 0, "polled": 0}
    with ProgressTimer(0.3, progress=lambda: values["progress"]), reporting_progress(lambda: values["polled"]):
        for _ in range(50):
            Event().wait(0.01)
            if source == "activity":
                report_activity()
            else:
                values[source] += 1
        with pytest.raises(TimeoutError):
            Event().wait(60)
    gevent.idle()
