"""Traces of recent requests: one line per request in two alternating files per worker, found by request id, or listed.

A line has nothing of the request's query, headers or body, so it has no secrets. It does have the object key: who may
read it is decided in app/services/auth. Traces are not durable: a worker that is killed loses those of its last second.
"""

import heapq
import json
import os
import re
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, suppress
from functools import lru_cache
from math import inf
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol

from app.core.callbacks import do_nothing
from app.core.errors import Unavailable
from app.core.limits import (
    TRACE_FILE_BYTES,
    TRACE_FILES_MAX,
    TRACE_TEXT_CHARS_MAX,
    TRACE_UNWRITTEN_MAX,
    TRACES_RENDERED_TOGETHER,
    TRACES_SEARCHED_MAX,
)
from app.core.policy.evaluation import Decision
from app.runtime.presence import exists
from app.runtime.telemetry.backwards import end_of_time, lines_backwards
from app.runtime.telemetry.log import CompletedRequest
from app.runtime.telemetry.statuses import is_status

_quoted: Final = json.encoder.encode_basestring_ascii
_FORMER: Final = ".1"
_SECONDS: Final = re.compile(rb",([0-9]+\.[0-9]{6}),\{")
TRACE_FIELDS: Final = (
    "request_id",
    "time_ms",
    "operation",
    "method",
    "bucket",
    "key",
    "status",
    "code",
    "reason",
    "arn",
    "account_id",
    "access_key_id",
    "remote",
    "decision",
    "why",
    "bytes_in",
    "bytes_out",
    "seconds",
    "stages",
    "chunks",
    "node",
    "worker",
    "action",
    "policy_kind",
    "policy",
    "statement",
    "missing",
)
"""The fields of a line, in order. Lines have no field names, which halves their size."""
_FORMER_FIELDS: Final = TRACE_FIELDS.index("action")
"""Lines of earlier releases have this many."""


class TracedCaller(Protocol):
    """The part of services.context.Caller that a trace needs; this layer must not import services."""

    @property
    def account_id(self) -> str: ...
    @property
    def principal(self) -> Any: ...


class TracedStages(Protocol):
    """The part of services.context.RequestTrace that a trace needs."""

    decision: Decision | None
    chunks: int
    action: str


class TracedRequest(CompletedRequest, Protocol):
    """A completed request, with the fields that its log line does not have."""

    @property
    def caller(self) -> TracedCaller: ...
    @property
    def key(self) -> bytes: ...
    @property
    def marks(self) -> TracedStages: ...


class TraceWriter:
    """Writes the traces of one worker process. Call `flush` every second, and at the end of the process."""

    def __init__(self, directory: Path, node: str) -> None:
        self._directory = directory
        self._path = directory / str(os.getpid())
        self._writer = f"{_quoted(node)},{os.getpid()}"
        self._answered: list[tuple[TracedRequest, int]] = []  # to become lines, many at a time, which is faster
        self._lines: deque[str] = deque(maxlen=TRACE_UNWRITTEN_MAX)
        self._last: Decision | None = None  # most requests have the same decision as the one before
        self._last_json = _decision_json(None)
        self.on_queued: Callable[[], object] = do_nothing

    def add(self, record: TracedRequest, now_ms: int) -> None:
        """Queue the trace of a completed request. Takes a few microseconds at most, and no system call."""
        self._answered.append((record, now_ms))
        if len(self._answered) >= TRACES_RENDERED_TOGETHER:
            self._render()
        self.on_queued()

    def is_empty(self) -> bool:
        return not self._answered and not self._lines

    def _render(self) -> None:
        for record, now_ms in self._answered:
            self._lines.append(self._line(record, now_ms))
        self._answered.clear()

    def _line(self, record: TracedRequest, now_ms: int) -> str:
        caller, marks = record.caller, record.marks
        if marks.decision is not self._last:
            self._last, self._last_json = marks.decision, _decision_json(marks.decision)
        decided, decided_by = self._last_json
        stages = ",".join([f'"{name}":{seconds:.6f}' for name, seconds in record.stages.items()])
        return (
            f'["{record.request_id}",{now_ms},"{record.operation}",{_quoted(record.method)},{_quoted(record.bucket)},'
            f'{_quoted(record.key.decode("utf-8", "replace"))},{record.status},"{record.code}",'
            f'{_quoted(record.reason[:TRACE_TEXT_CHARS_MAX])},{_quoted(arn_of(caller))},"{caller.account_id}",'
            f'{_quoted(record.access_key_id)},"{record.remote}",{decided},{record.bytes_in},'
            f"{record.bytes_out},{record.seconds:.6f},{{{stages}}},{marks.chunks},{self._writer},"
            f"{_quoted(marks.action)},{decided_by}]\n"
        )

    def flush(self) -> None:
        """Write the queued traces. Raises Unavailable; they are then lost."""
        self._render()
        if not self._lines:
            return
        text = "".join(self._lines).encode("ascii")
        self._lines.clear()
        try:
            self._append(text)
        except OSError as error:
            raise Unavailable(f"{self._path}: {error.strerror}") from error

    def _append(self, text: bytes) -> None:
        self._directory.mkdir(exist_ok=True, mode=0o700)
        with suppress(FileNotFoundError):
            if self._path.stat().st_size + len(text) > TRACE_FILE_BYTES:
                self._path.replace(self._path.with_suffix(_FORMER))
        if not exists(self._path):
            _prune(self._directory)
        with self._path.open("ab") as file:
            file.write(text)


def arn_of(caller: TracedCaller) -> str:
    """The ARN of the caller, "" for an anonymous one. Called for every request, so it creates no principal."""
    principal = caller.principal
    if principal is not None:
        return str(principal.arn)
    return f"arn:aws:iam::{caller.account_id}:root" if caller.account_id else ""


@lru_cache(1_024)
def _decision_json(decision: Decision | None) -> tuple[str, str]:
    """The fields `decision` and `why`, and those from `policy_kind` on."""
    if decision is None:
        return '"",""', '"","","",""'
    decided = f'"{decision.effect.value}",{_quoted(decision.reason[:TRACE_TEXT_CHARS_MAX])}'
    by = (decision.kind, decision.name[:TRACE_TEXT_CHARS_MAX], decision.statement_name, decision.missing)
    return decided, ",".join(map(_quoted, by))


def find_trace(directory: Path, request_id: str) -> Mapping[str, Any] | None:
    """The trace of a request that a worker of this node responded; None when it is not written yet, or overwritten.

    `request_id`: as in the response. Reads at most 2 * TRACE_FILES_MAX files.
    """
    wanted = f"\n[{_quoted(request_id)},".encode("ascii")
    for path in _newest_first(directory):
        try:
            content = path.read_bytes()
        except FileNotFoundError:
            continue  # renamed or pruned since it was listed
        begin = content.rfind(wanted) + 1
        if (begin or content.startswith(wanted[1:])) and (end := content.find(b"\n", begin)) > 0:
            return _trace(json.loads(content[begin:end]))
    return None


def _trace(values: list[Any]) -> Mapping[str, Any]:
    """The trace with these values. Raises ValueError for another number of them."""
    missing = len(TRACE_FIELDS) - _FORMER_FIELDS if len(values) == _FORMER_FIELDS else 0
    return dict(zip(TRACE_FIELDS, [*values, *[""] * missing], strict=True))


class TraceFilter(NamedTuple):
    """Which requests are listed; "" and 0 stand for any.

    `status`: "404", "5xx", or "error" for 400 and above. `caller`: a part of the ARN, or the access key. `prefix`:
    beginning of the object's key. `slower_s`: took at least so long. `before_ms`: completed before this time.
    """

    account_id: str = ""
    bucket: str = ""
    prefix: str = ""
    operation: str = ""
    status: str = ""
    caller: str = ""
    slower_s: float = 0.0
    before_ms: int = 0

    def pattern(self) -> re.Pattern[bytes]:
        """Found in every block of lines that has a wanted one; most other blocks need not be parsed."""
        if self.status:
            digits = "[45][0-9][0-9]" if self.status == "error" else self.status.replace("x", "[0-9]")
            return re.compile(f'",{digits},"'.encode("ascii"))
        exact = (self.bucket, self.account_id)
        text = next((_quoted(one) for one in exact if one), "") or _quoted(self.caller or self.prefix)[1:-1]
        if not text and self.slower_s >= 1:
            return re.compile(rb",[1-9][0-9]*\.[0-9]{6},\{")
        return re.compile(re.escape(text.encode("ascii")))

    def matches(self, trace: Mapping[str, Any]) -> bool:
        """Whether a request is wanted; its time is not looked at."""
        return (
            (not self.account_id or trace["account_id"] == self.account_id)
            and (not self.bucket or trace["bucket"] == self.bucket)
            and trace["key"].startswith(self.prefix)
            and (not self.operation or trace["operation"].lower() == self.operation.lower())
            and is_status(str(trace["status"]), self.status)
            and (not self.caller or self.caller in trace["arn"] or self.caller == trace["access_key_id"])
            and trace["seconds"] >= self.slower_s
        )


class TracePage(NamedTuple):
    """Requests that were found. `searched_ms`: all requests completed since then were examined. `more`: whether there
    may be older ones."""

    traces: list[Mapping[str, Any]]
    searched_ms: int
    more: bool


def list_traces(directory: Path, wanted: TraceFilter, count: int, *, slowest: bool = False) -> TracePage:
    """The newest requests of this node that match, or the `slowest` ones, at most `count`. Parses no more than
    TRACES_SEARCHED_MAX. A page ends with all requests of one millisecond, so it can have a few more."""
    found: list[tuple[float, int, Mapping[str, Any]]] = []  # seconds, place among the newest, trace
    last_ms = searched = 0
    more = False
    with ExitStack() as files:
        sources = []
        for path in _newest_first(directory):
            with suppress(FileNotFoundError):
                sources.append(_newest_lines(files.enter_context(path.open("rb")).fileno(), wanted))
        for time_ms, line in heapq.merge(*sources, key=lambda timed: -timed[0]):
            more = searched >= TRACES_SEARCHED_MAX or (len(found) >= count and not slowest)
            if more and time_ms != last_ms:
                break
            more, searched, last_ms = False, searched + 1, time_ms
            seconds, full = _seconds_of(line), len(found) >= count
            if seconds < wanted.slower_s or (slowest and full and seconds <= found[0][0]):
                continue
            trace = _parse_trace(line)
            if trace is None or not wanted.matches(trace):
                continue
            one = trace["seconds"], -searched, trace
            if not slowest:
                found.append(one)
            elif not full:
                heapq.heappush(found, one)
            else:
                heapq.heapreplace(found, one)
    return TracePage([trace for _, _, trace in (sorted(found, reverse=True) if slowest else found)], last_ms, more)


def _seconds_of(line: bytes) -> float:
    """How long the request of a line took, without parsing all of it; infinite if that cannot be seen."""
    found = _SECONDS.search(line)
    return float(found[1]) if found else inf


def _newest_lines(fd: int, wanted: TraceFilter) -> Iterator[tuple[int, bytes]]:
    """The time and text of lines before the wanted time, newest first: all that can be wanted, and a few others."""
    end, before_ms = os.fstat(fd).st_size, wanted.before_ms
    if before_ms:
        end = end_of_time(fd, end, _time_of, before_ms)
    search = wanted.pattern().search
    for _, line in lines_backwards(fd, end, lambda block: search(block) is not None):
        time_ms = _time_of(line)
        if time_ms is not None and (time_ms < before_ms or not before_ms):
            yield time_ms, line


def _time_of(line: bytes) -> int | None:
    """The time of a line; None for one that was cut off."""
    number = line.split(b",", 2)[1:2]
    return int(number[0]) if number and number[0].isdigit() else None


def _parse_trace(line: bytes) -> Mapping[str, Any] | None:
    """The trace of a line; None for one that was cut off."""
    try:
        return _trace(json.loads(line))
    except (ValueError, TypeError):
        return None


def _newest_first(directory: Path) -> list[Path]:
    """The trace files, newest first; at most 2 * TRACE_FILES_MAX."""
    found: list[tuple[int, Path]] = []
    with suppress(FileNotFoundError):
        for entry in os.scandir(directory):
            with suppress(FileNotFoundError):
                found.append((entry.stat().st_mtime_ns, Path(entry.path)))
    return [path for _, path in sorted(found, reverse=True)][: 2 * TRACE_FILES_MAX]


def _prune(directory: Path) -> None:
    """Delete the files written longest ago, to make room for a new one. A worker whose file is deleted creates it
    again."""
    for path in _newest_first(directory)[TRACE_FILES_MAX - 1 :]:
        path.unlink(missing_ok=True)
