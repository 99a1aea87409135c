"""Receives what other nodes send with relay.py."""

import io
import json
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from werkzeug.wrappers import Response
from werkzeug.wsgi import get_input_stream

from app.api.admin.routing import relay
from app.api.admin.routing.frames import Cipher, read_frames, write_frames
from app.api.admin.routing.relay import Reply
from app.core.errors import Corrupt, S3Error, StoreError
from app.core.limits import RELAY_TICKETS_MAX

IS_FORWARDED: Final = "zapfs.forwarded"
"""In the environ of a request that this node must serve itself."""
_HEADER_KEY: Final = "HTTP_" + relay.HEADER.upper().replace("-", "_")

Environ = dict[str, Any]
Wsgi = Callable[[Environ, Callable[..., Any]], Iterable[bytes]]


class StateVersions(NamedTuple):
    """The version of this node's control state. `catch_up(version)` waits a limited time for one."""

    current: Callable[[], int]
    catch_up: Callable[[int], object]


class Receiver:
    """The receiving side. `procedures`: by name, for other nodes. They return JSON values and raise StoreError."""

    def __init__(
        self, node_id: str, cipher: Cipher, versions: StateVersions, procedures: Mapping[str, Callable[[str], Any]]
    ) -> None:
        self._node_id = node_id
        self._cipher = cipher
        self._versions = versions
        self._procedures = procedures
        self._tickets: dict[bytes, None] = {}  # issued and not used yet, oldest first

    def respond(self, environ: Environ, application: Wsgi) -> Response:
        """Respond to a request for relay.PATH. `application` serves the request in it."""
        try:
            token = bytes.fromhex(environ.get(_HEADER_KEY, ""))
            if environ["REQUEST_METHOD"] == "GET":
                return self._issue_ticket(token)
            del self._tickets[token]
            head, pieces = read_frames(self._cipher, relay.REQUEST + token, get_input_stream(environ))
        except (Corrupt, KeyError, ValueError):  # the sender lacks the master key, or repeats a request
            return Response(status=403)
        return self._seal_reply(token, self._run(environ, application, head, pieces))

    def _issue_ticket(self, hello: bytes) -> Response:
        node_id, _ = json.loads(self._cipher.open(hello, relay.HELLO))
        if node_id != self._node_id:
            return Response(status=relay.WRONG_NODE)
        ticket = os.urandom(16)
        self._tickets[ticket] = None
        if len(self._tickets) > RELAY_TICKETS_MAX:
            del self._tickets[next(iter(self._tickets))]
        return Response(self._cipher.seal(ticket, hello), content_type="application/octet-stream")

    def _seal_reply(self, ticket: bytes, reply: Reply) -> Response:
        head = {"status": reply.status, "headers": reply.headers, "version": self._versions.current()}
        frames = write_frames(self._cipher, relay.RESPONSE + ticket, head, reply.pieces)
        response = Response(frames, content_type="application/octet-stream")
        response.call_on_close(reply.close)
        return response

    def _run(self, outer: Environ, application: Wsgi, head: Mapping[str, Any], pieces: Iterator[bytes]) -> Reply:
        if "procedure" in head:
            return self._call(head["procedure"], head["argument"])
        self._versions.catch_up(head["version"])
        server = {name: value for name, value in outer.items() if name.startswith(("wsgi.", "SERVER_", "SCRIPT_"))}
        return serve_locally(application, {**server, **head["environ"]}, pieces)

    def _call(self, procedure: str, argument: str) -> Reply:
        try:
            return Reply(200, [], [json.dumps(self._procedures[procedure](argument)).encode()])
        except StoreError as error:
            return Reply(503, [], [json.dumps(str(error)).encode()])


def serve_locally(application: Wsgi, environ: Environ, body: Iterable[bytes]) -> Reply:
    """Run a request in this process, without forwarding it."""
    stream = io.BufferedReader(_PieceReader(iter(body)))
    environ = {**environ, "wsgi.input": stream, "wsgi.input_terminated": True, IS_FORWARDED: True}
    started: list[Any] = []
    pieces = application(environ, lambda *head: started.extend(head))  # Flask starts the response before it returns
    return Reply(int(started[0].split()[0]), list(started[1]), pieces, getattr(pieces, "close", lambda: None))


class _PieceReader(io.RawIOBase):
    def __init__(self, pieces: Iterator[bytes]) -> None:
        self._pieces = pieces
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        try:
            self._rest = self._rest or memoryview(next(self._pieces, b""))
        except Corrupt as error:
            raise S3Error("IncompleteBody", reason=str(error)) from error
        size = min(len(buffer), len(self._rest))
        buffer[:size] = self._rest[:size]
        self._rest = self._rest[size:]
        return size
