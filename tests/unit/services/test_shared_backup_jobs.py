"""Gateways take turns at backups, and see each other's jobs."""

import os
from contextlib import closing

import pytest
from gevent.event import Event

from app.adapters.metadata.store import SqliteStore
from app.backup.services import shared_jobs
from app.backup.services.shared_jobs import SharedBackupJobs
from app.core.callbacks import do_nothing
from app.core.errors import Conflict, Unavailable
from app.services.context import ClockAndIds
from migrations.run import migrate_sqlite


@pytest.fixture
def gateway(tmp_path, monkeypatch):
    monkeypatch.setattr(shared_jobs, "_PUBLISH_SECONDS", 0.005)
    migrate_sqlite(tmp_path / "zapfs.db")
    with closing(SqliteStore(tmp_path / "zapfs.db")) as store:

        def start(name, now_ms=1_000):
            sources = ClockAndIds(lambda: now_ms, lambda: os.urandom(16))
            return SharedBackupJobs(store, name, sources, do_nothing, do_nothing)

        yield start


def until_cancelled(job):
    while not Event().wait(0.001):
        job.progress.advance(1)


def await_state(jobs, state):
    while [job.state for job in jobs.latest()[:1]] != [state]:
        Event().wait(0.001)


def test_job_of_one_gateway_is_shown_excluded_and_cancelled_by_another(gateway):
    first, second = gateway("first"), gateway("second")
    first.start("backup", "/b", until_cancelled)
    await_state(second, "running")
    assert not second.is_own_turn()
    with pytest.raises(Conflict, match="another gateway"):
        second.start("prune", "/b", do_nothing)
    for observer in (gateway("first"), gateway("second", now_ms=100_000)):  # after a restart, and after a silence
        assert "first stopped" in observer.latest()[0].error
    assert second.cancel(60)
    assert [(job.node, job.error) for job in second.latest()] == [("first", "cancelled")]
    first.close()


@pytest.mark.parametrize("succeeds", [True, False])
def test_gateway_goes_first_after_its_success_and_last_after_its_failure(gateway, succeeds):
    def work(_):
        if not succeeds:
            raise Unavailable("unreachable")

    first, second = gateway("first"), gateway("second")
    first.start("backup", "/b", work)
    await_state(first, "done" if succeeds else "failed")
    preferred, other = (first, second) if succeeds else (second, first)
    assert preferred.is_own_turn()
    assert [other.is_own_turn() for _ in range(3)] == [False, False, True]
    second.start("backup", "/b", do_nothing)  # the lease is free as soon as the result is shown
    second.close()
