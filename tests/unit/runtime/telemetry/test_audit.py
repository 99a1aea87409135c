"""The audit log: its lines' form and bound, queues that never wait, a file that is moved away, and the search."""

import json
import os
import subprocess
import sys

import pytest

from app.core.errors import Unavailable
from app.core.limits import AUDIT_LINE_BYTES_MAX, AUDIT_WAITING_MAX, AUDIT_WRITE_BYTES_MAX
from app.runtime.telemetry import audit
from app.runtime.telemetry.audit import (
    FILE_SINK,
    AuditEntry,
    AuditFile,
    AuditFilter,
    AuditQueue,
    audit_lines,
    dropped_line,
    dropped_line_maker,
    is_change,
    search_audit_file,
)
from tests.support.server import ROOT
from tests.support.waiting import SECONDS_MAX

NOW_MS = 1_700_000_000_123
ENTRY = AuditEntry("admin", NOW_MS, "ID", "admin:X", "arn:aws:zapfs:::x", "arn", "1" * 12, "AK", "127.0.0.1", 200, "")


def audit_line(entry):
    [line] = audit_lines(entry, 2)
    return line


def queue(deliver):
    return AuditQueue(FILE_SINK, deliver, dropped_line_maker(lambda: NOW_MS, "n", 1))


class Sink:
    """Takes lines unless it is `away`."""

    def __init__(self):
        self.lines: list[bytes] = []
        self.batches: list[int] = []
        self.away = False

    def __call__(self, lines):
        if self.away:
            raise Unavailable("away")
        self.lines += lines
        self.batches.append(sum(map(len, lines)))


def test_a_line_is_json_with_rfc_3339_time_and_every_field():
    reported = json.loads(audit_line(ENTRY))
    assert reported["time"] == "2023-11-14T22:13:20.123Z"
    assert reported.keys() == {"time", *ENTRY._fields} - {"at_ms"}
    assert audit_line(ENTRY).endswith(b"}\n")


@pytest.mark.parametrize("character", ["x", "\x00", "\U0001f600", "\n", '"'])
def test_any_record_is_one_bounded_line(character):
    long = character * 10_000
    entry = ENTRY._replace(resource=long, arn=long, reason=long, code=long, action=long, access_key_id=long)
    line = audit_line(entry)
    assert len(line) <= AUDIT_LINE_BYTES_MAX
    assert line.count(b"\n") == 1
    assert json.loads(line)["resource"].startswith(character)


@pytest.mark.parametrize("character", ["x", "\x01", "\U0001f600"])
def test_long_parameters_continue_in_bounded_lines(character):
    key = character * (1024 // len(character.encode()))
    parameters = {"keys": [key] * 50, "document": key * 20, "bucket": "b"}
    entry = ENTRY._replace(resource=key, parameters=parameters)
    whole, cut = audit_lines(entry, 256), audit_lines(entry, 2)
    assert max(map(len, whole + cut)) <= AUDIT_LINE_BYTES_MAX
    parts = [json.loads(line)["parameters"] for line in whole]
    assert [each for part in parts for each in part.get("keys", ())] == parameters["keys"]
    assert "".join(part.get("document", "") for part in parts) == parameters["document"]
    first, last = map(json.loads, cut)
    assert (first["resource"], first["parameters"]["bucket"]) == (key, "b")
    assert (last["event"], last["request_id"], last["part"], last["truncated"]) == ("continued", "ID", 2, True)


def test_full_queue_drops_new_records_and_reports_count_later():
    sink = Sink()
    sink.away = True
    waiting = queue(sink)
    for number in range(AUDIT_WAITING_MAX + 7):
        waiting.put(b"%d\n" % number)
    with pytest.raises(Unavailable):
        waiting.flush()
    sink.away = False
    waiting.flush()
    numbers = [line for line in sink.lines if line.strip().isdigit()]
    assert numbers == [b"%d\n" % number for number in range(AUDIT_WAITING_MAX)]
    [reported] = [json.loads(line) for line in sink.lines if b"dropped" in line]
    assert (reported["event"], reported["sink"], reported["count"]) == ("dropped", FILE_SINK, 7)
    assert max(sink.batches) <= AUDIT_WRITE_BYTES_MAX + len(dropped_line(NOW_MS, FILE_SINK, 7, "n", 1))
    waiting.flush()
    assert len(sink.lines) == AUDIT_WAITING_MAX + 1


def test_undelivered_records_are_dropped_at_shutdown():
    sink = Sink()
    sink.away = True
    waiting = queue(sink)
    waiting.put(b"x\n")
    with pytest.raises(Unavailable):
        waiting.flush_or_drop()


def test_rotated_file_is_recreated_with_owner_only_access(tmp_path):
    path = tmp_path / "audit.log"
    file = AuditFile(path)
    file.write([b"one\n", b"two\n"])
    path.rename(tmp_path / "audit.log.1")
    file.write([b"three\n"])
    assert ((tmp_path / "audit.log.1").read_bytes(), path.read_bytes()) == (b"one\ntwo\n", b"three\n")
    assert path.stat().st_mode & 0o777 == 0o600
    file.close()
    file.write([b"four\n"])
    assert path.read_bytes() == b"three\nfour\n"
    file.close()


def test_unwritable_file_is_unavailable_and_unread_pipe_does_not_block(tmp_path):
    with pytest.raises(Unavailable):
        AuditFile(tmp_path / "missing" / "audit.log").write([b"x\n"])
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(Unavailable):
        AuditFile(tmp_path / "pipe").write([b"x\n"])


WRITER = """
import sys
from pathlib import Path
from app.runtime.telemetry.audit import AuditFile
file = AuditFile(Path(sys.argv[1]))
for turn in range(100):
    file.write([(f"{sys.argv[2]}-{turn}-{number}-" + "x" * 700 + "\\n").encode() for number in range(20)])
"""


def test_lines_of_several_processes_do_not_mix(tmp_path):
    path = tmp_path / "audit.log"
    root = ROOT
    writers = [subprocess.Popen([sys.executable, "-c", WRITER, str(path), name], cwd=root) for name in "abc"]
    assert [writer.wait(SECONDS_MAX) for writer in writers] == [0, 0, 0]
    lines = path.read_text().splitlines()
    expected = {f"{name}-{turn}-{number}-" + "x" * 700 for name in "abc" for turn in range(100) for number in range(20)}
    assert len(lines) == 6_000
    assert set(lines) == expected


def log(path, numbers, **changes):
    """A file with a line for each number, a second apart; the request id is the number."""
    path.write_bytes(
        b"".join(
            audit_line(ENTRY._replace(request_id=str(number), at_ms=NOW_MS + number * 1_000, **changes))
            for number in numbers
        )
    )


def found(page):
    return [int(line["request_id"]) for line in page.lines]


def test_the_newest_lines_are_found_first_page_by_page_also_while_the_file_is_rotated(tmp_path):
    path = tmp_path / "audit.log"
    assert search_audit_file(path, AuditFilter(), 5) == ([], "", 0, [])
    log(path, range(10))
    page = search_audit_file(path, AuditFilter(), 4)
    assert (found(page), page.searched_ms) == ([9, 8, 7, 6], NOW_MS + 6_000)
    path.rename(tmp_path / "audit.log.1")
    log(path, range(10, 12))
    page = search_audit_file(path, AuditFilter(), 4, page.older)
    assert found(page) == [5, 4, 3, 2]
    assert found(search_audit_file(path, AuditFilter(), 4)) == [11, 10, 9, 8]
    page = search_audit_file(path, AuditFilter(), 4, page.older)
    assert (found(page), page.older) == ([1, 0], "")
    with pytest.raises(ValueError, match="rotated"):
        search_audit_file(path, AuditFilter(), 4, "1.0")


def test_lines_are_filtered_by_caller_action_resource_time_and_outcome(tmp_path):
    path = tmp_path / "audit.log"
    entries = [
        ENTRY._replace(request_id="0", action="iam:CreateUser", resource="arn:aws:iam::1:user/Jürgen", arn="arn:x:Ada"),
        ENTRY._replace(request_id="1", action="admin:ListUsers", status=403, remote="10.1.2.3"),
        ENTRY._replace(request_id="2", action="GetObject", status=503),
        ENTRY._replace(request_id="3", action="admin:DeleteUser", at_ms=NOW_MS + 90_000),
    ]
    path.write_bytes(
        b'{"time":"2023\nno line\n[]\n' + b"".join(map(audit_line, entries)) + dropped_line(NOW_MS, "file", 3, "n", 1)
    )
    expected = {
        AuditFilter(action="createuser"): [0],
        AuditFilter(caller="ada"): [0],
        AuditFilter(caller="10.1."): [1],
        AuditFilter(resource="user/jürgen"): [0],
        AuditFilter(status="error"): [2, 1],
        AuditFilter(status="4xx"): [1],
        AuditFilter(changes=True, action="user"): [3, 0],
        AuditFilter(since_ms=NOW_MS + 1): [3],
        AuditFilter(before_ms=NOW_MS + 1): [2, 1, 0],
    }
    assert {
        wanted: found(search_audit_file(path, wanted._replace(caller=wanted.caller or "a"), 9)) for wanted in expected
    } == expected
    assert search_audit_file(path, AuditFilter(), 1).lines[0]["count"] == 3


def test_an_old_time_in_a_large_log_is_found_without_reading_all_of_it(tmp_path, monkeypatch):
    path = tmp_path / "audit.log"
    log(path, range(20_000))
    read = []
    pread = os.pread
    monkeypatch.setattr(os, "pread", lambda fd, size, at: read.append(size) or pread(fd, size, at))
    assert found(search_audit_file(path, AuditFilter(before_ms=NOW_MS + 1_000_000), 2)) == [999, 998]
    assert sum(read) < path.stat().st_size / 2


def test_a_search_reads_a_bounded_part_and_can_be_continued(tmp_path, monkeypatch):
    monkeypatch.setattr(audit, "AUDIT_SEARCHED_BYTES_MAX", 3_000)
    path = tmp_path / "audit.log"
    log(path, range(100))
    wanted, turns = AuditFilter(since_ms=NOW_MS, before_ms=NOW_MS + 1_000), 1
    page = search_audit_file(path, wanted, 5)
    assert page.lines == []
    while page.older:
        page = search_audit_file(path, wanted, 5, page.older)
        turns += 1
    assert found(page) == [0]
    assert turns > 5


def test_a_pipe_is_not_searched(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(Unavailable, match="not a searchable file"):
        search_audit_file(tmp_path / "pipe", AuditFilter(), 1)


def test_change_log_has_admin_changes_and_is_bounded(tmp_path):
    changes = [
        ENTRY._replace(event=event, action=action, status=status)
        for event, action, status in (
            ("admin", "admin:CreateUser", 201),
            ("query", "iam:DeleteUser", 200),
            ("admin", "admin:CreateUser", 403),
            ("admin", "admin:GetHistory", 200),
            ("query", "sts:AssumeRole", 200),
            ("s3", "DeleteObject", 204),
        )
    ]
    assert [is_change(entry) for entry in changes] == [True, True, False, False, False, False]
    file = AuditFile(tmp_path / "changes.log")
    file.rotate(3)  # there is none yet
    for line in (b"one\n", b"two\n", b"three\n"):
        file.write([line])
        file.rotate(5)
    file.close()
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == {"changes.log.1": b"three\n"}
