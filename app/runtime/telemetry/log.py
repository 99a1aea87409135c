"""The log: one JSON line per record on standard error.

Records have the fields of LogFields and no others, so that no secret is logged by accident. Lines are shorter than
PIPE_BUF and are written only when the pipe takes them whole, so that lines of several processes never mix. Requests
never wait for the log: when standard error is not read, lines are dropped, counted and reported.
"""

import json
import logging
import os
import select
import traceback
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any, Final, Protocol, TypedDict, Unpack

from gevent import monkey

from app.core.callbacks import do_nothing
from app.core.errors import describe_error
from app.core.limits import LOG_BUFFER_LINES_MAX, LOG_LINE_BYTES_MAX

LEVELS: Final[Mapping[str, int]] = {"debug": 10, "info": 20, "warning": 30, "error": 40}


class FailureFields(TypedDict, total=False):
    """The fields of a failure's record, besides those made from the exception."""

    request_id: str
    operation: str
    method: str
    bucket: str
    key: str
    status: int
    code: str
    caller: str
    access_key_id: str
    remote: str
    bytes_in: int
    bytes_out: int
    seconds: float
    stages: Mapping[str, float]
    task: str
    role: str
    pid: int
    worker: int
    account: str
    count: int
    logger: str
    path: str


class LogFields(FailureFields, total=False):
    """All fields of a record, besides time, level and event."""

    reason: str
    traceback: str
    trace: str  # the same as `traceback`, which earlier releases called so


FIELD_NAMES: Final = frozenset(LogFields.__annotations__)
"""For callers that are not type-checked."""

_quoted: Final = json.encoder.encode_basestring_ascii
_encode: Final = json.JSONEncoder(separators=(",", ":"), default=repr, check_circular=False).encode
_STDERR: Final = 2
_REASON_CHARS_MAX: Final = 400
_EVENT_CHARS_MAX: Final = 1_200
_TEXT_CHARS_MAX: Final = 3_600  # of one field; the whole line has at most LOG_LINE_BYTES_MAX
_TRACEBACK_FRAMES_MAX: Final = 8


class CompletedRequest(Protocol):
    """The log fields of a completed request. The server makes `request_id`, `operation`, `code` and `remote`, so they
    need no JSON escapes."""

    @property
    def request_id(self) -> str: ...
    @property
    def operation(self) -> str: ...
    @property
    def method(self) -> str: ...
    @property
    def bucket(self) -> str: ...
    @property
    def status(self) -> int: ...
    @property
    def code(self) -> str: ...
    @property
    def reason(self) -> str: ...
    @property
    def access_key_id(self) -> str: ...
    @property
    def remote(self) -> str: ...
    @property
    def bytes_in(self) -> int: ...
    @property
    def bytes_out(self) -> int: ...
    @property
    def seconds(self) -> float: ...
    @property
    def stages(self) -> Mapping[str, float]: ...


class Log:
    """Buffers lines for a file descriptor. Call `flush` every LOG_FLUSH_SECONDS, unless it `is_empty`.

    `now_ms` returns milliseconds since the epoch, UTC. `on_queued` is called after each line, in the writing thread.
    """

    def __init__(self, level: str, now_ms: Callable[[], int], fd: int = _STDERR) -> None:
        self._threshold = LEVELS[level]
        self._now_ms = now_ms
        self._fd = fd
        self._lines: deque[bytes] = deque()
        self._dropped = 0
        self.on_queued: Callable[[], object] = do_nothing
        # This one is never waited for. The patched one of gevent takes as long as ten requests' lines.
        self._poll: select.poll = monkey.get_original("select", "poll")()
        self._poll.register(fd, select.POLLOUT)

    def wants(self, level: str) -> bool:
        """Whether records of this level are written; lets callers skip the work of making one."""
        return LEVELS[level] >= self._threshold

    def write(self, level: str, event: str, **fields: Unpack[LogFields]) -> None:
        """Queue one record. Fields that are None or "" are left out. Never raises: a name outside LogFields is
        reported without its value, and an unknown level counts as error."""
        if level not in LEVELS:
            level = "error"
        if LEVELS[level] < self._threshold:
            return
        if len(self._lines) >= LOG_BUFFER_LINES_MAX:
            self._dropped += 1
            return
        known: Mapping[str, object] = fields
        if not fields.keys() <= FIELD_NAMES:
            known = {name: value for name, value in fields.items() if name in FIELD_NAMES}
            known["unknown_fields"] = sorted(fields.keys() - FIELD_NAMES)
        try:
            line = _record_line(self._now_ms(), level, event, known)
        except Exception as error:  # noqa: BLE001 -- the caller may be handling a failure, and must get to record it
            reason = f"the fields of this record cannot be written: {type(error).__name__}"
            line = _record_line(self._now_ms(), level, event if type(event) is str else "", {"reason": reason})
        self._lines.append(line)
        self.on_queued()

    def request(self, level: str, record: CompletedRequest) -> None:
        """Queue the record of a completed request. Its fields are fixed, so it costs a third of `write`."""
        if LEVELS[level] < self._threshold:
            return
        if len(self._lines) >= LOG_BUFFER_LINES_MAX:
            self._dropped += 1
            return
        line = (
            f'{{"time":{self._now_ms() / 1000},"level":"{level}","event":"request","request_id":"{record.request_id}",'
            f'"operation":"{record.operation}","method":{_quoted(record.method)},"bucket":{_quoted(record.bucket)},'
            f'"status":{record.status},"code":"{record.code}","reason":{_quoted(record.reason[:_REASON_CHARS_MAX])},'
            f'"access_key_id":{_quoted(record.access_key_id)},"remote":"{record.remote}","bytes_in":{record.bytes_in},'
            f'"bytes_out":{record.bytes_out},"seconds":{record.seconds:.6f},"stages":{_encode_value(record.stages)}}}\n'
        )
        if len(line) > LOG_LINE_BYTES_MAX:
            self.write(level, "request", request_id=record.request_id, operation=record.operation, status=record.status)
        else:
            self._lines.append(line.encode("ascii"))
            self.on_queued()

    def failure(self, event: str, error: BaseException, **fields: Unpack[FailureFields]) -> None:
        """Queue an error record with the end of the traceback. Exceptions must not have secrets in their text."""
        text = _format_traceback(error)
        self.write("error", event, reason=describe_error(error), traceback=text, trace=text, **fields)

    def is_empty(self) -> bool:
        return not self._lines and not self._dropped

    def flush(self) -> None:
        """Write as many lines as the descriptor takes without blocking."""
        if self._dropped and len(self._lines) < LOG_BUFFER_LINES_MAX:
            dropped, self._dropped = self._dropped, 0
            self.write("error", "log lines dropped: standard error is not being read", count=dropped)
        while self._lines and self._writable():
            batch = self._batch()
            try:
                os.write(self._fd, batch)
            except OSError:
                return  # standard error is closed: there is nowhere to report it

    def _writable(self) -> bool:
        # A pipe polls writable when PIPE_BUF bytes fit, and a write of at most that many is atomic: pipe(7).
        return any(event & select.POLLOUT for _, event in self._poll.poll(0))

    def _batch(self) -> bytes:
        lines = [self._lines.popleft()]
        size = len(lines[0])
        while self._lines and size + len(self._lines[0]) <= LOG_LINE_BYTES_MAX:
            size += len(self._lines[0])
            lines.append(self._lines.popleft())
        return b"".join(lines)


def _record_line(now_ms: int, level: str, event: str, fields: Mapping[str, object]) -> bytes:
    """One record of at most LOG_LINE_BYTES_MAX bytes. Texts that are too long keep their end, where a traceback names
    the error."""
    line = _render_record(now_ms, level, event, fields)
    chars_max = _TEXT_CHARS_MAX
    while len(line) > LOG_LINE_BYTES_MAX and chars_max > 1:
        chars_max = chars_max * 3 // 4
        cut = {name: value[-chars_max:] if isinstance(value, str) else value for name, value in fields.items()}
        line = _render_record(now_ms, level, event[:chars_max], cut)
    if len(line) > LOG_LINE_BYTES_MAX:
        line = _render_record(now_ms, level, event[: _REASON_CHARS_MAX // 2], {})
    return line.encode("ascii")


def _format_traceback(error: BaseException) -> str:
    return "".join(traceback.format_exception(error, limit=-_TRACEBACK_FRAMES_MAX))[-_TEXT_CHARS_MAX:]


def _render_record(now_ms: int, level: str, event: str, fields: Mapping[str, object]) -> str:
    """Assembles the JSON by hand, which is several times faster than json.dumps."""
    parts = [f'{{"time":{now_ms / 1000},"level":"{level}","event":{_quoted(event[:_EVENT_CHARS_MAX])}']
    for name, value in fields.items():
        kind = type(value)
        if kind is str:
            if value:
                parts.append(f',"{name}":{_quoted(value[-_TEXT_CHARS_MAX:])}')  # type: ignore[index]
        elif kind is int:
            parts.append(f',"{name}":{value}')
        elif kind is float:
            parts.append(f',"{name}":{value:.6f}')
        elif value is not None:
            parts.append(f',"{name}":{_encode_value(value)}')
    return "".join(parts) + "}\n"


def _encode_value(value: object) -> str:
    """JSON of a value that is no text or number: stages (seconds by name) with microseconds, anything else by json."""
    if isinstance(value, dict):
        try:
            return "{" + ",".join([f"{_quoted(name)}:{seconds:.6f}" for name, seconds in value.items()]) + "}"
        except (TypeError, ValueError):
            return _encode(value)
    return _encode(value)


class JsonFormatter(logging.Formatter):
    """Formats records of libraries (gunicorn, werkzeug), which use the logging module, as Log does."""

    def format(self, record: logging.LogRecord) -> str:
        """One JSON line, without the newline."""
        fields: dict[str, object] = {"logger": record.name, "pid": record.process}
        if record.exc_info and record.exc_info[1] is not None:
            fields["traceback"] = fields["trace"] = _format_traceback(record.exc_info[1])
        now_ms = int(record.created * 1000)
        return _record_line(now_ms, record.levelname.lower(), record.getMessage(), fields).decode().rstrip("\n")


def library_logging(level: str) -> dict[str, object]:
    """A configuration for logging.config.dictConfig: records of libraries are written from `level` on, but never those
    below warning."""
    library_level = level if LEVELS[level] >= LEVELS["warning"] else "warning"
    return {
        "version": 1,
        "disable_existing_loggers": False,
        "formatters": {"json": {"()": JsonFormatter}},
        "handlers": {"stderr": {"class": "logging.StreamHandler", "formatter": "json", "stream": "ext://sys.stderr"}},
        "root": {"level": library_level.upper(), "handlers": ["stderr"]},
        "loggers": {
            "gunicorn.error": {"level": library_level.upper(), "handlers": ["stderr"], "propagate": False},
            "gunicorn.access": {"level": "CRITICAL", "handlers": [], "propagate": False},
        },
    }


def lock_logging_natively() -> None:
    """Let native threads log through the logging module. With the locks that gevent's patch gives it, one that finds a
    lock taken may never continue, and stops the hub too."""
    native_lock = monkey.get_original("_thread", "RLock")
    module: Any = logging
    module._lock = native_lock()
    for reference in module._handlerList:
        handler = reference()
        if handler is not None:
            handler.lock = native_lock()
