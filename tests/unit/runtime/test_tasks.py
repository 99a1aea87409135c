"""Background tasks: their rhythm, their failures and their end."""

from itertools import pairwise
from types import SimpleNamespace

import gevent
import pytest

from app.runtime import tasks
from app.runtime.tasks import PeriodicTask
from tests.support.waiting import until


def ignore(name, error):
    raise AssertionError(f"{name}: {error!r}")


def test_a_task_is_called_again_and_again_until_it_is_stopped():
    calls = []
    task = PeriodicTask("sweep", 0.01, lambda: calls.append(1), ignore)
    task.start()
    task.start()
    until(lambda: len(calls) >= 3)
    task.stop()
    seen = len(calls)
    gevent.sleep(0.05)
    assert len(calls) == seen


def test_failure_is_reported_and_next_run_still_happens():
    failures = []

    def fail():
        raise OSError("disk")

    task = PeriodicTask("sweep", 0.01, fail, lambda name, error: failures.append((name, str(error))))
    task.start()
    until(lambda: len(failures) >= 2)
    task.stop()
    assert set(failures) == {("sweep", "disk")}


def test_a_report_that_fails_too_does_not_end_the_task():
    calls = []

    def fails():
        calls.append(1)
        raise OSError("the disk is gone")

    def reports(name, error):
        raise error

    task = PeriodicTask("sweep", 0.01, fails, reports)
    task.start()
    until(lambda: len(calls) > 1)
    task.stop()
    assert len(calls) > 1


def test_the_first_call_waits_one_interval():
    calls = []
    task = PeriodicTask("sweep", 10, lambda: calls.append(1), ignore)
    task.start()
    gevent.sleep(0.02)
    task.stop()
    assert calls == []


def test_a_poke_brings_the_next_call_forward():
    calls = []
    task = PeriodicTask("sweep", 10, lambda: calls.append(1), ignore)
    task.start()
    task.run_now()
    gevent.sleep(0.02)
    task.stop()
    assert calls == [1]


def test_stop_waits_for_the_call_in_progress():
    ended = []
    task = PeriodicTask("sweep", 10, lambda: (gevent.sleep(0.05), ended.append(1)), ignore)
    task.start()
    task.run_now()
    gevent.sleep(0.01)
    task.stop()
    assert ended == [1]


def test_stop_kills_a_call_that_does_not_end():
    task = PeriodicTask("sweep", 10, lambda: gevent.sleep(60), ignore)
    task.start()
    task.run_now()
    gevent.sleep(0.01)
    with gevent.Timeout(2):
        task.stop(timeout_s=0.01)


def test_a_stopped_task_may_start_again():
    calls = []
    task = PeriodicTask("sweep", 0.01, lambda: calls.append(1), ignore)
    task.start()
    task.stop()
    calls.clear()
    task.start()
    until(lambda: calls)
    task.stop()
    assert calls


def test_an_interval_of_nothing_is_refused():
    with pytest.raises(ValueError, match="positive"):
        PeriodicTask("sweep", 0, lambda: None, ignore)


@pytest.mark.parametrize("process_id", [1, 4711, 32_768, 4_194_303])
def test_the_tasks_of_a_process_run_at_the_same_moments(monkeypatch, process_id):
    monkeypatch.setattr(tasks, "getpid", lambda: process_id)
    moments = []
    for interval_s in (0.25, 0.5, 1.0, 60.0):
        for chance in (0.0, 0.4, 0.999):
            task = PeriodicTask("sweep", interval_s, lambda: None, ignore, uniform=lambda: chance)  # noqa: B023
            for now_s in (7.0, 7.11, 1e6 + 0.2):
                monkeypatch.setattr(tasks, "monotonic", lambda: now_s)  # noqa: B023
                pause_s = task._pause_s()
                assert 0 < pause_s <= interval_s * (1 + tasks.JITTER) + tasks._MOMENT_S / 2 + 1e-6
                moments.append(now_s + pause_s)
    for moment_s in moments:
        periods = (moment_s - moments[0]) / tasks._MOMENT_S
        assert periods == pytest.approx(round(periods), abs=1e-6)


@pytest.mark.parametrize("interval_s", [0.25, 0.5, 1.0, 2.0, 5.0])
@pytest.mark.parametrize("start_s", [7.0, 7.3, 7.55, 7.8])
def test_a_task_keeps_its_interval_and_shares_the_moments_of_whole_seconds(monkeypatch, interval_s, start_s):
    now_s = start_s
    monkeypatch.setattr(tasks, "monotonic", lambda: now_s)
    second_s = now_s + tasks.seconds_to_moment(1.0)
    task = PeriodicTask("sweep", interval_s, lambda: None, ignore, uniform=lambda: 0.9)
    runs = []
    for _ in range(4):
        now_s += task._pause_s()
        runs.append(round(now_s - second_s, 6))
        now_s += 0.01
    assert [later - earlier for earlier, later in pairwise(runs)] == [interval_s] * 3
    assert runs[0] % min(interval_s, 1.0) == 0


@pytest.fixture
def flushing(monkeypatch):
    """A resting task that empties a queue, with moments 10 ms apart."""
    monkeypatch.setattr(tasks, "_MOMENT_S", 0.01)
    monkeypatch.setattr(tasks, "_REST_S", 600.0)
    queue, batches = [], []

    def flush():
        batches.append(queue[:])
        queue.clear()

    task = PeriodicTask("flush", 0.01, flush, ignore)
    task.is_idle = lambda: not queue
    task.start()
    yield SimpleNamespace(task=task, queue=queue, batches=batches)
    task.stop()


def test_an_idle_task_rests_until_another_thread_resumes_it(flushing):
    def add(line):
        flushing.queue.append(line)
        flushing.task.resume()

    threads = tasks.ThreadPool(1)
    for line in range(3):
        until(lambda: flushing.task._is_resting)
        threads.call(add, line)
        until(lambda: not flushing.queue)
    threads.close()
    assert flushing.batches == [[0], [1], [2]]


def test_a_resting_task_can_be_run_and_stopped_at_once(flushing):
    until(lambda: flushing.task._is_resting)
    flushing.task.run_now()
    until(lambda: flushing.batches)
    with gevent.Timeout(30):
        flushing.task.stop(600)
    assert flushing.batches == [[]]


def test_a_resting_task_still_runs_without_being_resumed(monkeypatch):
    monkeypatch.setattr(tasks, "_MOMENT_S", 0.01)
    monkeypatch.setattr(tasks, "_REST_S", 0.04)
    calls = []
    task = PeriodicTask("flush", 600, lambda: calls.append(1), ignore)
    task.is_idle = lambda: True
    task.start()
    until(lambda: len(calls) >= 2)
    task.stop()
    assert len(calls) >= 2


def test_a_job_backs_off_while_it_fails_and_returns_to_its_interval(monkeypatch):
    waits, outcomes = [], iter([False] * 4 + [True])

    def step():
        if not next(outcomes):
            raise OSError("disk")

    def wait(_event, seconds):
        waits.append(round(seconds, 3))
        task._stopping = len(waits) == 6

    monkeypatch.setattr("app.runtime.tasks._MOMENT_S", 2.0)
    task = PeriodicTask("sweep", 1, step, lambda *_: None, uniform=lambda: 0.5)
    task.backoff_s_max = 10
    monkeypatch.setattr(tasks, "wait_or_set", wait)
    task._run()
    assert waits == [1, 2, 4, 8, 10, 1]
