"""Jobs of the web console: work that goes on while people look at other pages."""

from types import SimpleNamespace
from typing import Any

import pytest
from gevent.event import Event

from app.api.admin.console.objects import jobs
from app.api.admin.console.visit import ApiError


def person(name: str) -> Any:
    return SimpleNamespace(caller=SimpleNamespace(identity=SimpleNamespace(arn=f"arn:aws:iam::1:user/{name}")))


@pytest.fixture(autouse=True)
def _fresh(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(jobs, "_jobs", type(jobs._jobs)())
    monkeypatch.setattr(jobs, "_PATIENCE_SECONDS", 0.01)


@pytest.fixture
def go():
    event = Event()
    yield event
    event.set()


def test_a_job_goes_on_and_tells_how_far_it_is(go: Event):
    def work(job: jobs.Job) -> None:
        job.count(3, [("a", "locked")])
        go.wait()
        job.count(4)

    job = jobs.start(person("ann"), "bucket", "delete", work, total=7)
    assert job.told() == {"done": 3, "total": 7, "failed": 1, "ended": False}
    assert job.error == ""
    assert jobs.running(person("ann"), "bucket") == [job]
    go.set()
    job.ended.wait(10)
    assert (job.done, job.failures, job.error) == (7, [("a", "locked")], "")
    assert jobs.running(person("ann"), "bucket") == []
    assert jobs.find(person("ann"), "bucket", job.id) is job


def test_nobody_sees_the_jobs_of_others(go: Event):
    job = jobs.start(person("ann"), "bucket", "delete", lambda _: go.wait())
    for whom, bucket in ((person("bob"), "bucket"), (person("ann"), "other")):
        assert jobs.running(whom, bucket) == []
        with pytest.raises(ApiError, match="job was not found"):
            jobs.find(whom, bucket, job.id)


def test_a_job_that_is_stopped_ends_before_its_next_step(go: Event):
    def work(job: jobs.Job) -> None:
        job.count(1)
        go.wait()
        job.count(1)
        raise AssertionError("it went on")

    job = jobs.start(person("ann"), "bucket", "copy", work)
    job.stopping = True
    go.set()
    job.ended.wait(10)
    assert (job.done, job.error) == (2, "You stopped the job.")


def test_a_refusal_ends_a_job_with_its_reason():
    def work(job: jobs.Job) -> None:
        raise ApiError(403, "ExpiredToken", "The provided token has expired.")

    assert jobs.start(person("ann"), "bucket", "copy", work).error == "The provided token has expired."


def test_one_person_cannot_take_all_places(go: Event):
    for _ in range(jobs._RUNNING_OF_ONE_MAX):
        jobs.start(person("ann"), "bucket", "copy", lambda _: go.wait())
    with pytest.raises(ApiError, match="Too many jobs"):
        jobs.start(person("ann"), "bucket", "copy", lambda _: go.wait())
    jobs.start(person("bob"), "bucket", "copy", lambda _: go.wait())
