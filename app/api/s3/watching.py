"""MinIO's ListenBucketNotification and ListenNotification: `GET /BUCKET?events=` and `GET /?events=`.

The response is an endless stream with one JSON document per line. Loaded only with `minio_compatibility`.
"""

import json
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

import gevent

from app.api.s3.request import S3Request
from app.api.wsgi import UNKNOWN_LENGTH, Response
from app.core import limits
from app.core.errors import S3Error, StoreError, s3_error_of
from app.core.s3.compatibility import Extensions
from app.core.s3.minio_events import Watch
from app.core.s3.operations import parse_query
from app.ports.metadata import MetadataStore
from app.services.auth.authorization import Authorizer
from app.services.context import ClockAndIds, RequestContext
from app.services.s3.watching import Watcher

_PING: Final = b'{"Records":null}\n'
_HEADERS: Final = (("Content-Type", "text/event-stream"), ("Cache-Control", "no-cache"), ("X-Accel-Buffering", "no"))


class WatchDeps(NamedTuple):
    """The dependencies of event streams.

    `follow_state`: brings the control state up to date. `is_stopping`: whether the worker is shutting down.
    """

    store: MetadataStore
    guard: Authorizer
    sources: ClockAndIds
    extensions: Callable[[], Extensions]
    follow_state: Callable[[], None]
    is_stopping: Callable[[], bool]


class WatchHandlers:
    """One per worker process."""

    def __init__(self, deps: WatchDeps) -> None:
        self._deps = deps
        self._watchers: set[Watcher] = set()

    def listen(self, request: S3Request) -> Response:
        """The head of the response is sent once the watcher is registered."""
        deps, parameters = self._deps, request.parameters
        deps.extensions().require("Watching for events", "NotImplemented")
        if len(self._watchers) >= limits.WATCHERS_PER_WORKER_MAX:
            raise S3Error("SlowDown", f"This worker already has {len(self._watchers)} watchers.")
        items = (parse_query(item) for item in request.http.target.partition("?")[2].split("&"))
        events = sorted({item["events"] for item in items if "events" in item})
        watch = Watch(events, parameters.get("prefix", ""), parameters.get("suffix", ""))
        watcher = Watcher(deps.store, deps.guard, deps.sources, request.operation.bucket, watch)

        def close() -> None:
            self._watchers.discard(watcher)
            watcher.close()

        self._watchers.add(watcher)
        try:
            present_call = self._call_renewer(request)
            watcher.open(request.call, request.expected_owner)
        except BaseException:
            close()
            raise
        return Response(200, [*_HEADERS], self._stream(watcher, present_call), UNKNOWN_LENGTH, close)

    def _call_renewer(self, request: S3Request) -> Callable[[], RequestContext]:
        """A function for the call with the present time and permissions. It raises once the credentials are invalid."""
        token = request.headers.get("x-amz-security-token") or request.parameters.get("X-Amz-Security-Token", "")
        present_caller = request.access.follow_caller(request.call.caller, token)

        def present_call() -> RequestContext:
            self._deps.follow_state()
            return request.call._replace(caller=present_caller(), now_ms=self._deps.sources.now_ms())

        return present_call

    def _stream(self, watcher: Watcher, present_call: Callable[[], RequestContext]) -> Iterator[bytes]:
        """Pings keep proxies from closing the connection, and reveal a client that has left."""
        yield _PING
        sent_ms = self._deps.sources.now_ms()
        try:
            while not self._deps.is_stopping():
                call = present_call()
                lines = watcher.read(call)
                if lines or abs(call.now_ms - sent_ms) >= limits.WATCH_PING_MS:
                    yield from _checked(watcher, call, b"".join(lines or [_PING]))
                    sent_ms = call.now_ms
                gevent.sleep(limits.WATCH_POLL_SECONDS if lines is None else 0)
            yield _error_line(S3Error("ServiceUnavailable", "The server is stopping. Watch again."))
        except S3Error as error:
            yield _error_line(error)
        except StoreError as error:
            yield _error_line(s3_error_of(error))


def _checked(watcher: Watcher, call: RequestContext, data: bytes) -> Iterator[bytes]:
    """The data, if the caller may still watch. The last events of a deleted bucket are sent before the error."""
    try:
        watcher.check(call)
    except S3Error as error:
        if error.code != "NoSuchBucket":
            raise
        yield data
        if data == _PING:
            raise
    else:
        yield data


def _error_line(error: S3Error) -> bytes:
    """The last line. MinIO's SDKs reconnect silently after a stream that merely ends, but fail on this document."""
    return json.dumps({"Err": {"Code": error.code, "Message": error.message}}).encode() + b"\n"
