"""Traces of requests: what a line says, that files are bounded, and that what is recent is found and listed."""

import os
from types import SimpleNamespace

import pytest

from app.core.errors import Unavailable
from app.core.limits import TRACE_FILE_BYTES, TRACE_FILES_MAX
from app.core.policy.evaluation import Decision, Effect
from app.runtime.telemetry import traces as module
from app.runtime.telemetry.traces import TraceFilter, TraceWriter, find_trace, list_traces
from app.services.context import ALLOWED_AS_OWNER, ANONYMOUS_CALLER, Caller, RequestTrace

NOW_MS = 1_700_000_000_123


def record(request_id="A" * 16, caller=ANONYMOUS_CALLER, decision=None, key=b"key"):
    marks = RequestTrace()
    marks.decision = decision
    marks.chunks = 3
    marks.add("receive", 0.25)
    return SimpleNamespace(
        request_id=request_id, operation="GetObject", method="GET", bucket="b", key=key, status=200, code="",
        reason='of "words"', access_key_id=caller.access_key_id, remote="127.0.0.1", bytes_in=1, bytes_out=2,
        seconds=0.5, stages=marks.seconds, caller=caller, marks=marks,
    )  # fmt: skip


def test_written_trace_is_found_with_all_fields(tmp_path):
    traces = TraceWriter(tmp_path / "traces", "node-1")
    decision = Decision(Effect.EXPLICIT_DENY, "boundary", "b\n", "Never", 0)
    traces.add(record(caller=Caller("1" * 12, "c", "d", "AK"), decision=decision, key='k\n"ä'.encode()), NOW_MS)
    assert find_trace(tmp_path / "traces", "A" * 16) is None
    traces.flush()
    found = find_trace(tmp_path / "traces", "A" * 16)
    assert found is not None
    assert (found["key"], found["reason"], found["stages"]) == ('k\n"ä', 'of "words"', {"receive": 0.25})
    assert (found["decision"], found["why"]) == ("explicit deny", decision.reason)
    assert (found["arn"], found["chunks"], found["node"]) == (f"arn:aws:iam::{'1' * 12}:root", 3, "node-1")
    assert (found["time_ms"], found["worker"]) == (NOW_MS, os.getpid())
    assert (found["policy_kind"], found["policy"], found["statement"]) == ("boundary", "b\n", "Never")
    assert find_trace(tmp_path / "traces", "B" * 16) is None
    assert find_trace(tmp_path / "traces", '"key":"k') is None


def test_anonymous_trace_without_decision_has_empty_fields(tmp_path):
    traces = TraceWriter(tmp_path, "")
    traces.add(record(), NOW_MS)
    traces.add(record("C" * 16, decision=ALLOWED_AS_OWNER), NOW_MS)
    traces.flush()
    anonymous, owners = find_trace(tmp_path, "A" * 16), find_trace(tmp_path, "C" * 16)
    assert anonymous is not None
    assert owners is not None
    assert (anonymous["arn"], anonymous["decision"], anonymous["why"]) == ("", "", "")
    assert owners["why"].startswith("allow: root credentials of the bucket owner")


def test_key_resembling_another_trace_does_not_match_it(tmp_path):
    traces = TraceWriter(tmp_path, "")
    traces.add(record("D" * 16, key=b'\n["EEEEEEEEEEEEEEEE",'), NOW_MS)
    traces.flush()
    assert find_trace(tmp_path, "E" * 16) is None


def test_two_files_of_a_bounded_size_take_turns(tmp_path):
    traces = TraceWriter(tmp_path, "")
    number = 0
    while not tmp_path.joinpath(f"{os.getpid()}.1").exists():
        for _ in range(1_000):
            number += 1
            traces.add(record(f"{number:016X}", key=b"k" * 900), NOW_MS)
        traces.flush()
    traces.add(record("F" * 16), NOW_MS)
    traces.flush()
    assert len(list(tmp_path.iterdir())) == 2
    assert all(path.stat().st_size <= TRACE_FILE_BYTES for path in tmp_path.iterdir())
    assert find_trace(tmp_path, "F" * 16) is not None
    assert find_trace(tmp_path, f"{number:016X}") is not None


def test_files_of_workers_that_are_gone_make_room(tmp_path):
    for number in range(TRACE_FILES_MAX + 5):
        path = tmp_path / f"{10_000_000 + number}"
        path.write_text("[]\n")
        os.utime(path, (number, number))
    traces = TraceWriter(tmp_path, "")
    traces.add(record(), NOW_MS)
    traces.flush()
    assert len(list(tmp_path.iterdir())) == TRACE_FILES_MAX
    assert find_trace(tmp_path, "A" * 16) is not None


def test_traces_that_cannot_be_written_are_forgotten_and_no_bug(tmp_path):
    (tmp_path / "file").touch()
    traces = TraceWriter(tmp_path / "file", "")
    traces.add(record(), 1)
    with pytest.raises(Unavailable):
        traces.flush()
    traces.flush()


def ids(page):
    return [trace["request_id"] for trace in page.traces]


def write(directory, *lines):
    """Traces of three workers; each line is (request id, time in ms, changes of the record)."""
    for worker in range(3):
        traces = TraceWriter(directory, "n")
        traces._path = directory / str(worker)
        for request_id, at_ms, changes in lines[worker::3]:
            one = record(request_id)
            one.__dict__.update(changes)
            traces.add(one, at_ms)
        traces.flush()


def test_the_requests_of_all_workers_are_listed_newest_first_in_pages_without_gaps(tmp_path):
    write(tmp_path, *((str(number), 1_000 + number // 2, {}) for number in range(20)))
    (tmp_path / "0").open("ab").write(b'["cut off",1005')
    page = list_traces(tmp_path, TraceFilter(), 5)
    assert sorted(ids(page), key=int) == ["14", "15", "16", "17", "18", "19"]  # whole milliseconds
    assert (page.searched_ms, page.more) == (1_007, True)
    seen = ids(page)
    while page.more:
        page = list_traces(tmp_path, TraceFilter(before_ms=page.searched_ms), 5)
        seen += ids(page)
    assert sorted(seen, key=int) == [str(number) for number in range(20)]
    assert list_traces(tmp_path / "none", TraceFilter(), 5) == ([], 0, False)


def test_listed_requests_match_filter(tmp_path):
    caller = Caller("1" * 12, "c", "d", "AK")
    write(
        tmp_path,
        ("ok", 1, {"key": "ü/1".encode()}),
        ("slow", 2, {"seconds": 2.5, "bucket": "other"}),
        ("missing", 3, {"status": 404, "operation": "HeadObject"}),
        ("broken", 4, {"status": 503, "seconds": 0.6}),
        ("own", 5, {"caller": caller, "access_key_id": "AK"}),
    )
    expected = {
        TraceFilter(status="error"): ["broken", "missing"],
        TraceFilter(status="5xx"): ["broken"],
        TraceFilter(status="404"): ["missing"],
        TraceFilter(slower_s=0.6): ["broken", "slow"],
        TraceFilter(bucket="other"): ["slow"],
        TraceFilter(prefix="ü/"): ["ok"],
        TraceFilter(operation="headobject"): ["missing"],
        TraceFilter(caller="AK"): ["own"],
        TraceFilter(caller=f"{'1' * 12}:root"): ["own"],
        TraceFilter(account_id="1" * 12): ["own"],
        TraceFilter(before_ms=3): ["slow", "ok"],
        TraceFilter(status="error", bucket="other"): [],
    }
    assert {wanted: ids(list_traces(tmp_path, wanted, 9)) for wanted in expected} == expected
    assert ids(list_traces(tmp_path, TraceFilter(), 2, slowest=True)) == ["slow", "broken"]


def test_a_search_without_a_match_ends_and_says_how_far_it_came(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "TRACES_SEARCHED_MAX", 10)
    write(tmp_path, *((str(number), 1_000 + number, {}) for number in range(30)))
    assert list_traces(tmp_path, TraceFilter(operation="PutObject"), 5) == ([], 1_020, True)
    assert list_traces(tmp_path, TraceFilter(status="404"), 5) == ([], 1_000, False)  # nothing had to be parsed


def test_older_requests_of_a_large_file_are_found_without_reading_all_of_it(tmp_path, monkeypatch):
    write(tmp_path, *((str(number), 1_000 + number, {}) for number in range(12_000)))
    read = []
    pread = os.pread
    monkeypatch.setattr(os, "pread", lambda fd, size, at: read.append(size) or pread(fd, size, at))
    page = list_traces(tmp_path, TraceFilter(before_ms=2_000), 3)
    assert ids(page) == ["999", "998", "997"]
    assert sum(read) < sum(path.stat().st_size for path in tmp_path.iterdir()) / 2
