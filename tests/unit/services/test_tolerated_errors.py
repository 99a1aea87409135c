"""Work that is skipped because of a damaged record is logged."""

import json

from app.core.model import Task
from app.services.jobs.queue import JobQueue
from app.services.jobs.records import QUEUE, UNFINISHED
from app.services.replication.config import ROUTES
from app.services.replication.routes import routes


def test_damaged_replication_route_is_logged_and_the_others_are_listed(zapfs, caplog):
    zapfs.store.note_put(f"{ROUTES}00/damaged", b"[")
    zapfs.store.note_put(f"{ROUTES}01/intact", json.dumps(["source", "remote", "target"]).encode())
    assert [route.bucket for route in routes(zapfs.store)] == ["source"]
    assert f"damaged replication route skipped, key {ROUTES}00/damaged" in caplog.text


def test_damaged_job_is_logged_but_one_of_a_later_release_is_not(zapfs, caplog):
    queue = JobQueue(zapfs.store)
    zapfs.store.tasks_put(QUEUE, [Task(UNFINISHED + b"later", 0, json.dumps([1_000, {}]).encode())])
    assert (queue.unfinished(), caplog.text) == ([], "")
    zapfs.store.tasks_put(QUEUE, [Task(UNFINISHED + b"damaged", 0, b"[")])
    assert queue.unfinished() == []
    assert "damaged job skipped" in caplog.text
