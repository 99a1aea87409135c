"""The audit log: its lines, a bounded queue for each sink (file or webhook), the file, and the search in it.

Requests never wait for a sink. A full queue drops new lines, counts them, and reports their number in a line of its own
once there is room. Lines in a queue are lost when the process is killed: at most AUDIT_WAITING_MAX of them, usually
those of the last AUDIT_FLUSH_SECONDS. See docs/internals/background.md.
"""

import json
import os
import re
import stat
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, NamedTuple

from app.core.callbacks import do_nothing
from app.core.errors import Unavailable
from app.core.limits import (
    AUDIT_DISORDER_MS,
    AUDIT_LINE_BYTES_MAX,
    AUDIT_SEARCHED_BYTES_MAX,
    AUDIT_WAITING_MAX,
    AUDIT_WRITE_BYTES_MAX,
    TRACE_TEXT_CHARS_MAX,
)
from app.runtime.telemetry import metrics
from app.runtime.telemetry.backwards import end_of_time, lines_backwards
from app.runtime.telemetry.statuses import is_status
from app.runtime.telemetry.tolerated import warn_on_error

Deliver = Callable[[Sequence[bytes]], object]
"""Delivers all of the lines or raises Unavailable; then the same lines are delivered again."""

FILE_SINK: Final = "file"
WEBHOOK_SINK: Final = "webhook"


class AuditQueue:
    """Lines for one sink, FILE_SINK or WEBHOOK_SINK. Call `flush` periodically, and never twice at once."""

    def __init__(self, name: str, deliver: Deliver, make_dropped_line: Callable[[str, int], bytes]) -> None:
        """Create an empty queue.

        `make_dropped_line` returns the line that reports a number of dropped lines: (sink, count) -> line.
        """
        self._name = name
        self._deliver = deliver
        self._make_dropped_line = make_dropped_line
        self._lines: deque[bytes] = deque()
        self._dropped = 0
        self.on_queued: Callable[[], object] = do_nothing
        metrics.expect_audit_sink(name)

    def put(self, line: bytes) -> None:
        """Queue a line; a full queue drops it."""
        if len(self._lines) < AUDIT_WAITING_MAX:
            self._lines.append(line)
        else:
            self._dropped += 1
            metrics.count_audit_dropped(self._name)
        self.on_queued()

    def is_empty(self) -> bool:
        return not self._lines and not self._dropped

    def flush(self) -> None:
        """Deliver all lines in the queue. Raises Unavailable; lines not delivered stay in the queue."""
        while self._lines or self._dropped:
            batch = self._batch()
            dropped = self._dropped
            report = [self._make_dropped_line(self._name, dropped)] if dropped else []
            self._deliver([*batch, *report])
            self._dropped -= dropped
            for _ in batch:
                self._lines.popleft()

    def _batch(self) -> list[bytes]:
        """The oldest lines of the queue, at most AUDIT_WRITE_BYTES_MAX bytes."""
        batch, bytes_left = [], AUDIT_WRITE_BYTES_MAX
        for line in self._lines:
            bytes_left -= len(line)
            if bytes_left < 0:
                break
            batch.append(line)
        return batch

    def flush_or_drop(self) -> None:
        """Perform `flush` at the end of the process: lines that cannot be delivered count as dropped."""
        try:
            self.flush()
        except Unavailable:
            for _ in self._lines:
                metrics.count_audit_dropped(self._name)
            raise


def dropped_line_maker(now_ms: Callable[[], int], node: str, worker: int) -> Callable[[str, int], bytes]:
    """The `make_dropped_line` of an AuditQueue, for one process."""
    return lambda sink, count: dropped_line(now_ms(), sink, count, node, worker)


_CHARS_MAX: Final = AUDIT_LINE_BYTES_MAX // 16
"""Length of each text in a line that would be too long. JSON escapes take up to 12 bytes for a character."""
_PIECE_BYTES_MAX: Final = 13 * _CHARS_MAX  # an escaped object key or piece of text, with its name


class AuditEntry(NamedTuple):
    """One audited request. The fields are documented in docs/reference/monitoring.md.

    `event`: admin, query (IAM and STS) or s3. `action`: "admin:CreateUser", "iam:CreateUser", "GetObject". `arn`,
    `account_id`, `access_key_id`: "" for anonymous callers and failed authentication. `code`: the error code, "" for
    success. `reason`: which policy decided, where one did. `role`, `node`, `worker`: the process that wrote the line.
    """

    event: str
    at_ms: int
    request_id: str
    action: str
    resource: str
    arn: str
    account_id: str
    access_key_id: str
    remote: str
    status: int
    code: str
    reason: str = ""
    role: str = ""
    node: str = ""
    worker: int = 0
    person: str = ""
    person_provider: str = ""
    person_subject: str = ""
    result: Mapping[str, Any] = {}
    parameters: Mapping[str, Any] = {}


def audit_lines(entry: AuditEntry, lines_max: int) -> list[bytes]:
    """JSON in ASCII with a newline, at most AUDIT_LINE_BYTES_MAX bytes each: texts of a longer line lose their ends.

    Parameters that do not fit follow in lines of the event "continued". If they need more than `lines_max` lines, the
    last has the field `truncated`.
    """
    head = _values(entry, TRACE_TEXT_CHARS_MAX)
    if len(line := _encode_line(head)) <= AUDIT_LINE_BYTES_MAX:
        return [line]
    head["parameters"] = {}
    short = _values(entry._replace(parameters={}, result={}), _CHARS_MAX // 12)
    lines = [head if _room(head) >= 0 else short]
    following = {**(head if _room(head) >= _PIECE_BYTES_MAX else short), "event": "continued"}
    room = _room(lines[0])
    for name, piece in _pieces(entry.parameters):
        size = len(_encode_line({name: piece}))
        if size > room and len(lines) < lines_max:
            lines.append({**following, "parameters": {}, "part": len(lines) + 1})
            room = _room(lines[-1])
        if size > room:
            lines[-1]["truncated"] = True
            break
        held = lines[-1]["parameters"]
        held[name] = held[name] + piece if name in held else piece
        room -= size
    return [_encode_line(values) for values in lines]


def _room(values: Mapping[str, Any]) -> int:
    return AUDIT_LINE_BYTES_MAX - len(_encode_line({**values, "truncated": True}))


def _pieces(parameters: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    """Divides lists and texts; a large object becomes JSON text. Short parameters come first, so that a long one
    cannot displace them."""
    texts = {name: json.dumps(value) for name, value in parameters.items()}
    for name in sorted(texts, key=lambda each: len(texts[each])):
        value = parameters[name]
        if len(texts[name]) <= _CHARS_MAX:
            yield name, value
        elif isinstance(value, list):
            yield from ((name, [item]) for item in value)
        else:
            text = value if isinstance(value, str) else texts[name]
            yield from ((name, text[at : at + _CHARS_MAX]) for at in range(0, len(text), _CHARS_MAX))


def dropped_line(at_ms: int, sink: str, count: int, node: str, worker: int) -> bytes:
    """The line that reports how many lines were dropped since the last such line."""
    values = {"time": _rfc3339(at_ms), "event": "dropped", "sink": sink, "count": count, "node": node, "worker": worker}
    return _encode_line(values)


def _values(entry: AuditEntry, chars_max: int) -> dict[str, Any]:
    values = {name: value[:chars_max] if isinstance(value, str) else value for name, value in entry._asdict().items()}
    del values["at_ms"]
    return {"time": _rfc3339(entry.at_ms), **values}


def _encode_line(values: Mapping[str, object]) -> bytes:
    return (json.dumps(values, separators=(",", ":")) + "\n").encode("ascii")


def _rfc3339(at_ms: int) -> str:
    """RFC 3339, UTC, with milliseconds."""
    return datetime.fromtimestamp(at_ms / 1000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


_READING: Final = re.compile(r"(\w+:)?(Get|List|Head|Search|Simulate|Diff|DryRun|Options|Preview|Generate|SignIn)")
"""Beginnings of actions that change nothing, with or without the service's name."""


def is_change(entry: AuditEntry, *, of_console: bool = False) -> bool:
    """Whether an administrator, or a user of the console, changed something. Sessions of STS are no change: programs
    begin them all the time."""
    administrative = (entry.event != "s3" or of_console) and not entry.action.startswith("sts:")
    return administrative and entry.status < 400 and not _READING.match(entry.action)


_FLAGS = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC | os.O_NOCTTY | os.O_NONBLOCK


class AuditFile:
    """The audit log's file, to which several processes append. It is reopened after log rotation moved it away.

    One per process; not thread-safe."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._fd = -1
        self._torn = False

    def write(self, lines: Sequence[bytes]) -> None:
        """Append lines. Raises Unavailable when the file did not take all of them: then write all of them again. A line
        that a full disk cut short stays in the file as a line of its own."""
        try:
            self._reopen_if_moved()
            text = (b"\n" if self._torn else b"") + b"".join(lines)
            written = os.write(self._fd, text)
        except OSError as error:
            raise Unavailable(f"{self._path}: {error.strerror}") from error
        self._torn = written < len(text)
        if self._torn:
            raise Unavailable(f"{self._path}: {written} of {len(text)} bytes were written: the disk is full")

    def close(self) -> None:
        """Close the file; the next write opens it again."""
        fd, self._fd = self._fd, -1
        if fd >= 0:
            os.close(fd)

    def rotate(self, bytes_max: int) -> None:
        """Move a file that is larger to PATH.1. Of all processes that write it, one calls this."""
        with (
            warn_on_error("history of changes not rotated", OSError, path=str(self._path)),
            suppress(FileNotFoundError),
        ):
            if self._path.stat().st_size > bytes_max:
                self._path.replace(self._path.with_name(self._path.name + ".1"))

    def _reopen_if_moved(self) -> None:
        """Open the file, also when the one that is open was moved away or deleted."""
        if self._fd >= 0:
            with suppress(FileNotFoundError):
                found, own = self._path.stat(), os.fstat(self._fd)
                if (found.st_dev, found.st_ino) == (own.st_dev, own.st_ino):
                    return
            self.close()
        self._fd = os.open(self._path, _FLAGS, 0o600)
        self._torn = False


# The search.


class AuditFilter(NamedTuple):
    """Which lines are wanted; "" and 0 stand for any. Upper and lower case are alike.

    `caller`: a part of the ARN, the account id, the access key, the address or the person. `action`: a part of it.
    `resource`: a part of it, of the parameters or of the result.
    `status`: "403", "4xx", or "error" for 400 and above. `changes`: only actions that change something. `since_ms`,
    `before_ms`: a range of time.
    """

    caller: str = ""
    action: str = ""
    resource: str = ""
    status: str = ""
    changes: bool = False
    since_ms: int = 0
    before_ms: int = 0

    def may_have(self, block: bytes) -> bool:
        """Whether a block of lines can have a wanted one. Most others need not be parsed."""
        if self.status and b'"status":' + self.status[:1].strip("e").encode("ascii") not in block:
            return False
        texts = (self.action, self.resource, self.caller)
        lower = block.lower()
        return all(json.dumps(text.lower())[1:-1].encode() in lower for text in texts if text.isascii())

    def matches(self, line: Mapping[str, Any]) -> bool:
        """Whether a line is wanted; its time is not looked at."""
        return (
            is_status(str(line.get("status", "")), self.status)
            and not (self.changes and _READING.match(str(line.get("action", ""))))
            and _is_part(self.action, line, "action")
            and _is_part(self.resource, line, "resource", "parameters", "result")
            and _is_part(self.caller, line, "arn", "account_id", "access_key_id", "remote", "person", "person_subject")
        )


class AuditPage(NamedTuple):
    """Lines that were found, newest first. `older`: where the next page begins, "" when all was searched.
    `searched_ms`: time of the oldest line that was looked at, 0 for none. `places`: where a page that continues behind
    each line begins."""

    lines: list[Mapping[str, Any]]
    older: str
    searched_ms: int
    places: list[str]


def search_audit_file(path: Path, wanted: AuditFilter, count: int, place: str = "") -> AuditPage:
    """The newest lines that match, at most `count`. The file before is searched too: PATH.1, as logrotate names it.

    Looks at AUDIT_SEARCHED_BYTES_MAX at most. `place`: `older` of the page before. Raises Unavailable for a file that
    cannot be read, and ValueError for a place that is in neither file.
    """
    found: list[Mapping[str, Any]] = []
    places: list[str] = []
    searched_ms, bytes_left = 0, AUDIT_SEARCHED_BYTES_MAX
    try:
        for reached, text, bytes_read in _newest_lines(path, place, wanted):
            line = _parse_line(text)
            if line is not None:
                searched_ms = line["time_ms"]
                if searched_ms < wanted.since_ms - AUDIT_DISORDER_MS:
                    break
                in_time = wanted.since_ms <= searched_ms and (searched_ms < wanted.before_ms or not wanted.before_ms)
                if in_time and wanted.matches(line):
                    found.append(line)
                    places.append(reached)
            bytes_left -= bytes_read
            if len(found) >= count or bytes_left <= 0:
                return AuditPage(found, reached, searched_ms, places)
    except OSError as error:
        raise Unavailable(f"{path}: {error.strerror}") from error
    return AuditPage(found, "", searched_ms, places)


def _newest_lines(path: Path, place: str, wanted: AuditFilter) -> Iterator[tuple[str, bytes, int]]:
    """(place, text, bytes read for it) of lines, newest first: all that can be wanted, and a few others.

    A place is the inode of a file and an offset in it, so it stays the same when the file is renamed.
    """
    inode, _, offset = place.partition(".")
    for one in (path, path.with_name(path.name + ".1")):
        try:
            status = one.stat()
        except FileNotFoundError:
            continue
        if not stat.S_ISREG(status.st_mode):
            raise Unavailable(f"{one} is not a searchable file")
        if inode not in ("", str(status.st_ino)):
            continue
        with one.open("rb", buffering=0) as file:
            end = min(int(offset), status.st_size) if inode else status.st_size
            if wanted.before_ms:
                end = end_of_time(file.fileno(), end, _time_of, wanted.before_ms + AUDIT_DISORDER_MS)
            for at, text in lines_backwards(file.fileno(), end, wanted.may_have):
                yield f"{status.st_ino}.{at}", text, end - at
                end = at
        inode = ""
    if inode:
        raise ValueError("the audit log was rotated after the previous page was read: repeat the search")


def _time_of(text: bytes) -> int | None:
    line = _parse_line(text)
    return None if line is None else int(line["time_ms"])


def _parse_line(text: bytes) -> Mapping[str, Any] | None:
    """A line with its time in milliseconds as `time_ms`; None for one that a full disk cut short."""
    try:
        line = json.loads(text)
        return {**line, "time_ms": int(datetime.fromisoformat(line["time"]).timestamp() * 1000)}
    except (ValueError, KeyError, TypeError):
        return None


def _is_part(wanted: str, line: Mapping[str, Any], *fields: str) -> bool:
    """Whether one of the fields has this text in it."""
    return not wanted or any(wanted.lower() in str(line.get(field, "")).lower() for field in fields)
