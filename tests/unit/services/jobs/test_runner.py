"""Jobs survive crashes and lost leases, follow their submitter's current permissions, and can be paced or stopped."""

from dataclasses import replace

import pytest

from app.core.cluster import AccessKey, Limits
from app.core.cluster.sessions import CONSOLE, USER, Party, Session
from app.core.errors import CommandRefused, S3Error, Unavailable
from app.core.garbage_collection import Pause
from app.core.model import Task
from app.services.auth.authentication import caller_of_session
from app.services.background.pauses import add_pause, end_pause
from app.services.jobs import admin, runner
from app.services.jobs.queue import KEPT_MS, expire_jobs
from app.services.jobs.records import QUEUE
from tests.support.in_process_server import OTHER

KEYS = [f"k{number}" for number in range(10)]
S3 = {"Action": "s3:*"}


def test_a_job_resumes_after_a_crash_and_counts_each_key_once(zapfs):
    before = zapfs.fill(*KEYS)
    job_id = zapfs.submit("copy", target_bucket=zapfs.bucket("other").name)
    zapfs.crash_before_save(job_id, 5)
    assert (len(zapfs.contents("other")), zapfs.queue.status(job_id).counts) == (8, {"copied": 4})
    status = zapfs.finish(job_id, zapfs.new_runner("first"))
    assert (status.state, status.total, status.counts) == ("succeeded", 10, {"copied": 10})
    assert zapfs.contents("other") == before


def test_another_node_takes_over_only_when_the_lease_has_ended(zapfs):
    zapfs.fill(*KEYS)
    job_id, second = zapfs.submit("delete"), zapfs.new_runner("second")
    zapfs.crash_before_save(job_id, 4)
    second.run(job_id)
    assert len(zapfs.contents()) == 6
    zapfs.zapfs.now_ms += runner.LEASE_MS
    second.run(job_id)
    assert (zapfs.contents(), zapfs.queue.status(job_id).state) == ({}, "succeeded")


def test_a_worker_that_lost_its_lease_harms_neither_the_status_nor_newer_objects(zapfs):
    zapfs.fill(*KEYS)
    job_id, finished = zapfs.submit("delete"), []

    def stall():
        zapfs.zapfs.now_ms += runner.LEASE_MS
        finished.append(zapfs.finish(job_id, zapfs.new_runner("second")))
        zapfs.put("k0", b"written after the job")

    zapfs.before("delete_current", 1, stall)
    zapfs.runner.run(job_id)
    assert zapfs.contents() == {"k0": b"written after the job"}
    assert [zapfs.queue.status(job_id)] == finished


def test_a_job_waits_while_the_database_is_unavailable(zapfs):
    def fail():
        raise Unavailable("the database is restarting")

    zapfs.fill(*KEYS)
    job_id = zapfs.submit("tag", tags={"a": "b"})
    zapfs.before("version_amend", 2, fail)
    zapfs.runner.run(job_id)
    assert zapfs.queue.status(job_id).error == "Waiting: the database is restarting"
    status = zapfs.finish(job_id)
    assert (status.state, status.counts, status.error) == ("succeeded", {"tagged": 10}, "")


def test_a_cancelled_job_stops_after_its_page(zapfs):
    zapfs.fill(*KEYS)
    job_id = zapfs.submit("delete")
    zapfs.before("delete_current", 1, lambda: zapfs.jobs.cancel(zapfs.call(), job_id))
    status = zapfs.finish(job_id)
    assert (status.state, status.counts, list(zapfs.contents())) == ("cancelled", {"deleted": 4}, KEYS[4:])
    queued = zapfs.submit("delete")
    assert zapfs.jobs.cancel(zapfs.call(), queued).state == "cancelled"
    zapfs.runner.run(queued)
    assert list(zapfs.contents()) == KEYS[4:]


@pytest.mark.parametrize(("rate", "limits"), [(2, {}), (0, {"bucket/bucket": Limits(requests_per_s=2)})])
def test_a_job_keeps_to_its_rate_and_to_that_of_its_bucket(zapfs, rate, limits):
    zapfs.fill(*KEYS[:7])
    zapfs.limits = limits
    zapfs.update_state()
    job_id, begun_ms = zapfs.submit("delete", rate=rate), zapfs.zapfs.now_ms
    zapfs.runner.run(job_id)
    assert zapfs.queue.status(job_id).finished_ms - begun_ms == 3_000  # of the test's clock


def test_each_key_is_authorized_and_the_report_is_bounded(zapfs, monkeypatch):
    monkeypatch.setattr(runner, "REPORTED_KEYS_MAX", 3)
    zapfs.fill(*KEYS, "own")
    user = zapfs.user("mia", {"Action": "s3:ListBucket"}, {**S3, "Resource": "arn:aws:s3:::bucket/own"})
    status = zapfs.run("delete", user)
    assert (status.state, status.counts, list(zapfs.contents())) == ("incomplete", {"deleted": 1, "failed": 10}, KEYS)
    assert [(each.key, each.reason[:12]) for each in status.problems] == [(key, "AccessDenied") for key in KEYS[:3]]


def test_a_prefix_needs_the_permission_to_list_it(zapfs):
    zapfs.fill("a/1", "b/1")
    listing = {"Action": "s3:ListBucket", "Condition": {"StringLike": {"s3:prefix": "a/*"}}}
    user = zapfs.user("mia", listing, {"Action": "s3:DeleteObject"})
    with pytest.raises(S3Error, match="AccessDenied"):
        zapfs.submit("delete", user, prefixes=("b/",))
    assert zapfs.run("delete", user, prefixes=("a/",), keys=("b/1",)).counts == {"deleted": 2}


@pytest.mark.parametrize(
    "change",
    [
        {"disabled": True},
        {"keys": ()},
        {"keys": (AccessKey("AKmia", b"", active=False),)},
        {"unique_id": "AIDAANOTHER"},
        {"inline": {}},
    ],
    ids=["disabled", "key deleted", "key inactive", "user replaced", "policy removed"],
)
def test_a_job_stops_when_its_submitter_loses_access(zapfs, change):
    zapfs.fill(*KEYS)
    job_id = zapfs.submit("delete", zapfs.user("mia", S3))
    zapfs.before("task_amend", 4, lambda: zapfs.user("mia", S3, **change))
    assert (zapfs.finish(job_id).state, list(zapfs.contents())) == ("failed", KEYS[4:])


def test_a_job_stops_when_its_session_expires_and_stores_no_secret(zapfs):
    zapfs.fill(*KEYS)
    user, now_ms = zapfs.user("mia", S3), zapfs.zapfs.now_ms
    acts = Party(USER, user.account_id, 0, "mia", "AIDAmia")
    session = Session(CONSOLE, "ASIA1", "the-secret", acts, now_ms, now_ms + 1_500)
    job_id = zapfs.submit("delete", caller_of_session(zapfs.state(), session), rate=2)
    assert not any(b"the-secret" in task.body for task in zapfs.store.tasks_scan(QUEUE, b"", 10))
    zapfs.runner.run(job_id)
    status = zapfs.jobs.get(zapfs.zapfs.call(user), job_id)
    assert (status.state, "has expired" in status.error, list(zapfs.contents())) == ("failed", True, KEYS[4:])


def test_only_the_submitter_and_administrators_see_and_cancel_a_job(zapfs):
    zapfs.fill("k")
    mia, tom, boss = zapfs.user("mia", S3), zapfs.user("tom", S3), zapfs.user("boss", {"Action": "admin:*Job*"})
    job_id = zapfs.submit("delete", mia)
    for stranger in map(zapfs.zapfs.call, (tom, OTHER)):
        assert zapfs.jobs.page(stranger, "") == ([], "")
        for attempt in (zapfs.jobs.get, zapfs.jobs.cancel):
            with pytest.raises(CommandRefused, match="NoSuchEntity"):
                attempt(stranger, job_id)
    assert [[job.job_id for job in zapfs.jobs.page(zapfs.zapfs.call(each), "")[0]] for each in (mia, boss)] == [
        [job_id]
    ] * 2
    assert zapfs.jobs.cancel(zapfs.zapfs.call(boss), job_id).state == "cancelled"


def test_unfinished_jobs_are_limited_and_finished_ones_are_listed_in_pages_until_they_expire(zapfs, monkeypatch):
    monkeypatch.setattr(admin, "_LISTED_MAX", 5)
    zapfs.fill("k")
    ids = [zapfs.submit("tag", tags={"a": "b"}) for _ in range(admin.UNFINISHED_OF_USER_MAX)]
    with pytest.raises(CommandRefused, match="LimitExceeded"):
        zapfs.submit("delete")
    for job_id in ids[1:]:
        zapfs.finish(job_id)
    listed, after = zapfs.jobs.page(zapfs.call(), "")
    while after:
        page, after = zapfs.jobs.page(zapfs.call(), after)
        listed += page
    assert [job.job_id for job in listed] == [ids[0], *ids[:0:-1]]
    assert not expire_jobs(zapfs.store, zapfs.zapfs.now_ms)
    assert expire_jobs(zapfs.store, zapfs.zapfs.now_ms + KEPT_MS)
    assert zapfs.store.tasks_count(QUEUE) == 2  # the definition and status of the unfinished job


@pytest.mark.parametrize("resumed", [False, True])
def test_a_deletion_that_a_restored_backup_brings_back_does_not_resume(zapfs, resumed):
    before = zapfs.fill("k")
    job_id = zapfs.submit("delete")
    add_pause(zapfs.store, Pause("the database was restored", zapfs.call().now_ms, lifecycle=True))
    if resumed:
        end_pause(zapfs.store)
    assert (zapfs.finish(job_id).state, zapfs.contents()) == ("failed", before)
    assert zapfs.run("delete").state == "succeeded"


def test_a_job_of_a_later_release_is_left_to_other_nodes(zapfs):
    before = zapfs.fill("k")
    job_id = zapfs.submit("delete")
    definition = zapfs.store.tasks_scan(QUEUE, b"", 1)[0]
    zapfs.store.tasks_put(
        QUEUE, [Task(*definition[:2], definition.body.replace(b'"rate"', b'"later_option":"x","rate"'))]
    )
    zapfs.runner.run(job_id)
    assert (zapfs.queue.status(job_id).is_finished, zapfs.contents()) == (False, before)


def test_a_job_does_not_touch_a_new_bucket_of_the_same_name(zapfs):
    job_id, old = zapfs.submit("delete"), zapfs.bucket()
    zapfs.store.bucket_delete(old.bucket_id)
    zapfs.store.bucket_create(replace(old, bucket_id=zapfs.zapfs.sources.new_id()))
    before = zapfs.fill("k")
    assert ("created again" in zapfs.finish(job_id).error, zapfs.contents()) == (True, before)
