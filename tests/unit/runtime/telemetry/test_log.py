"""Log lines: their form, their bounds, and that nothing ever waits for a reader."""

import json
import logging
import os
import subprocess
import sys
from types import SimpleNamespace

import pytest

from app.runtime.telemetry.log import JsonFormatter, Log, library_logging

NOW_MS = 1_700_000_000_123


@pytest.fixture
def pipe():
    read, write = os.pipe()
    os.set_blocking(read, False)
    yield read, write
    os.close(read)
    os.close(write)


def written(read: int) -> list[dict]:
    try:
        return [json.loads(line) for line in os.read(read, 1 << 20).splitlines()]
    except BlockingIOError:
        return []


def test_a_record_is_one_line_of_json_with_time_level_event_and_its_fields(pipe):
    log = Log("info", lambda: NOW_MS, pipe[1])
    log.write("info", "request", request_id="AB", status=200, seconds=0.0012345678, stages={"list": 0.5}, code="")
    log.flush()
    [record] = written(pipe[0])
    assert record == {
        "time": NOW_MS / 1000,
        "level": "info",
        "event": "request",
        "request_id": "AB",
        "status": 200,
        "seconds": 0.001235,
        "stages": {"list": 0.5},
    }


def test_request_is_logged_in_same_format(pipe):
    log = Log("info", lambda: NOW_MS, pipe[1])
    log.request("info", answered(bucket='a"b', stages={"list": 0.5}))
    log.request("debug", answered())
    log.flush()
    [record] = written(pipe[0])
    assert record["time"] == NOW_MS / 1000
    assert (record["event"], record["operation"], record["bucket"]) == ("request", "GetObject", 'a"b')
    assert record["stages"] == {"list": 0.5}


def test_a_request_with_overlong_texts_still_leaves_its_line(pipe):
    log = Log("info", lambda: NOW_MS, pipe[1])
    log.request("info", answered(bucket="ß" * 10_000, reason="ß" * 10_000))
    log.flush()
    assert written(pipe[0])[0]["request_id"] == "AB"


def answered(**changes):
    fields = dict.fromkeys(("code", "reason", "bucket", "remote"), "") | {
        "request_id": "AB",
        "operation": "GetObject",
        "method": "GET",
        "status": 200,
        "access_key_id": "AKIA",
        "bytes_in": 0,
        "bytes_out": 4096,
        "seconds": 0.001,
        "stages": {},
    }
    return SimpleNamespace(**(fields | changes))


def test_records_below_the_level_are_not_written(pipe):
    log = Log("warning", lambda: NOW_MS, pipe[1])
    log.write("info", "request", status=200)
    log.write("error", "request", status=500)
    log.flush()
    assert [record["status"] for record in written(pipe[0])] == [500]
    assert not log.wants("info")


def test_an_unknown_field_is_named_without_its_value(pipe):
    log = Log("info", lambda: NOW_MS, pipe[1])
    log.write("info", "request", secret_key="hunter2", bucket="b")
    log.flush()
    [record] = written(pipe[0])
    assert (record["bucket"], record["unknown_fields"]) == ("b", ["secret_key"])
    assert "hunter2" not in json.dumps(record)


class UnprintableError(Exception):
    def __str__(self):
        raise RuntimeError

    __repr__ = __str__


def test_logging_never_raises(pipe):
    log, circular = Log("info", lambda: NOW_MS, pipe[1]), []
    circular.append(circular)
    log.write("fatal", "unknown level")
    log.write("info", "unprintable", reason=UnprintableError())
    log.write("info", "circular", stages=circular)
    log.failure("unprintable error", UnprintableError())
    log.flush()
    events = [record["event"] for record in written(pipe[0])]
    assert events == ["unknown level", "unprintable", "circular", "unprintable error"]


def test_a_reader_that_stopped_costs_lines_which_are_counted_and_never_blocks(pipe, monkeypatch):
    monkeypatch.setattr("app.runtime.telemetry.log.LOG_BUFFER_LINES_MAX", 1_000)
    log = Log("info", lambda: NOW_MS, pipe[1])
    for number in range(5_000):
        log.write("info", "request", status=number)
        log.flush()
    seen = []
    for _ in range(200):
        seen += written(pipe[0])
        log.flush()
    dropped = sum(record["count"] for record in seen if "count" in record)
    assert dropped > 0
    assert len([record for record in seen if "status" in record]) + dropped == 5_000


def test_a_failure_carries_the_end_of_its_traceback(pipe):
    log = Log("info", lambda: NOW_MS, pipe[1])
    try:
        raise RuntimeError("broken" + "!" * 5_000)
    except RuntimeError as error:
        log.failure("task failed", error, task="gc")
    log.flush()
    [record] = written(pipe[0])
    assert record["task"] == "gc"
    assert record["reason"]
    assert record["traceback"].endswith("!\n")
    assert len(record["traceback"]) > 1_000
    assert record["trace"] == record["traceback"]  # the name in earlier releases


def test_a_failure_of_a_library_carries_its_traceback_too():
    error = RuntimeError("broken")
    record = logging.LogRecord("gunicorn.error", logging.ERROR, "", 0, "failed", (), (RuntimeError, error, None))
    fields = json.loads(JsonFormatter().format(record))
    assert fields["traceback"] == fields["trace"] == "RuntimeError: broken\n"


def test_records_of_libraries_have_the_same_form():
    record = logging.LogRecord("gunicorn.error", logging.WARNING, "", 0, "late by %s\n", ("1 s",), None)
    assert json.loads(JsonFormatter().format(record))["event"] == "late by 1 s\n"


def test_libraries_are_never_chattier_than_warnings():
    configured = library_logging("debug")
    assert configured["root"]["level"] == "WARNING"
    assert library_logging("error")["root"]["level"] == "ERROR"


THREADS_LOG = """
from gevent import monkey
monkey.patch_all()
import logging, os, gevent
from app.runtime.telemetry import log
logging.basicConfig(stream=open(os.devnull, "w"))
log.lock_logging_natively()
ended = []
def serve():
    for _ in range(5000):
        logging.warning("x")
    ended.append(True)
for _ in range(3):
    monkey.get_original("_thread", "start_new_thread")(serve, ())
while len(ended) < 3:
    logging.warning("x")
    gevent.sleep(0.01)
print("ended", flush=True)
os._exit(0)
"""


def test_native_threads_log_at_once_and_none_waits_forever():
    done = subprocess.run([sys.executable, "-c", THREADS_LOG], capture_output=True, text=True, timeout=60, check=True)
    assert done.stdout == "ended\n"
