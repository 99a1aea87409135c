"""Decides which nodes serve a request to a manager or gateway.

A request that this node has no route for goes to a node of the other kind, so a new endpoint needs no declaration.
Only the endpoints in views.py ask several nodes. A forwarded request is never forwarded again.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from itertools import chain
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qsl

from flask import Flask
from werkzeug.exceptions import HTTPException, MethodNotAllowed, NotFound
from werkzeug.wrappers import Response
from werkzeug.wsgi import ClosingIterator, get_input_stream

from app.api.admin.endpoints import LOCAL_NODE, PREFIX, error_response, json_response
from app.api.admin.routing import relay, views
from app.api.admin.routing.peers import AdminPeers, describe_failures
from app.api.admin.routing.receiver import IS_FORWARDED, Environ, Receiver, serve_locally
from app.api.admin.routing.relay import CallerRequest, NodeFailed, Reply
from app.core import limits
from app.core.error_details import NO_GATEWAY, NO_MANAGER, SERVER_ONLY
from app.core.errors import S3Error
from app.ports.nodes import GATEWAY, MANAGER, AdminNode

_CALLER_KEYS: Final = (
    *("REQUEST_METHOD", "RAW_URI", "PATH_INFO", "QUERY_STRING", "HTTP_", "CONTENT_"),
    *("REMOTE_ADDR", "SERVER_NAME", "wsgi.url_scheme"),
)
_OLDER_CONSOLE_KEY: Final = "HTTP_X_ZAPFS_VIEWER"  # the console of 0.4.0 merges the responses of the gateways itself
_SERVER_ONLY: Final = {
    "disks": "Only a single server has this path. In a cluster, use `zapfs admin cluster`.",
    "checkpoints": "Only a single server has checkpoints. In a cluster, use `zapfs backup`.",
}
_READS: Final = ("GET", "HEAD")
_NEXT_STEPS: Final = {
    MANAGER: "Start a manager, and check that gateways can reach its grpc_bind and admin_bind.",
    GATEWAY: "Start a gateway, and check that managers can reach its ops_bind.",
}


class RouterDeps(NamedTuple):
    """The dependencies of the router."""

    kind: str  # of this node
    peers: AdminPeers
    receiver: Receiver
    catch_up: Callable[[int], object]  # waits a limited time for that version of the control state
    forwards_console: bool = False  # the pages of the managers' console are served too


class _Page(NamedTuple):
    """The whole response of one node."""

    status: int
    headers: list[tuple[str, str]]
    content: bytes

    def response(self) -> Response:
        return Response(self.content, self.status, self.headers)


def add_router(flask: Flask, deps: RouterDeps) -> None:
    """Route the requests of `flask`. Call it before the console is added, whose pages use the router too."""
    flask.wsgi_app = _Router(flask, deps)  # type: ignore[method-assign]


class _Router:
    def __init__(self, flask: Flask, deps: RouterDeps) -> None:
        self._flask = flask
        self._local = flask.wsgi_app
        self._deps = deps
        self._peers = deps.peers
        self._other_kind = GATEWAY if deps.kind == MANAGER else MANAGER

    def __call__(self, environ: Environ, start_response: Callable[..., Any]) -> Iterable[bytes]:
        if IS_FORWARDED in environ or _OLDER_CONSOLE_KEY in environ:
            return self._local(environ, start_response)
        try:
            result = self._route(environ)
        except S3Error as error:  # from the caller's body
            result = error_response(error.status, error.code, error.message)
        except HTTPException as error:
            result = error_response(error.code or 400, "IncompleteBody", "The request body is incomplete.")
        if isinstance(result, Reply):
            start_response(f"{result.status} {HTTPStatus(result.status).phrase}", result.headers)
            return ClosingIterator(result.pieces, result.close)  # type: ignore[arg-type]
        return (self._local if result is None else result)(environ, start_response)

    def _route(self, environ: Environ) -> Response | Reply | None:
        """Returns None if this node serves the request."""
        path = environ["PATH_INFO"]
        if path == relay.PATH:
            return self._deps.receiver.respond(environ, self._flask.wsgi_app)
        if not path.startswith(f"{PREFIX}/"):
            is_page = self._deps.forwards_console and (path.endswith("/") or "/console/" in f"{path}/")
            return self._forward(environ, self._peers.others(MANAGER)) if is_page else None
        if reason := _SERVER_ONLY.get(path.split("/")[2]):
            return error_response(404, "NoSuchPath", reason, SERVER_ONLY)
        if environ["REQUEST_METHOD"] == "GET" and (views.find_view(path) or path in views.OWN_PATHS):
            return self._show(environ)
        try:
            self._flask.url_map.bind_to_environ(environ).match()
        except (NotFound, MethodNotAllowed) as error:
            reply = self._forward(environ, self._peers.others(self._other_kind))
            if isinstance(error, MethodNotAllowed) and isinstance(reply, Reply) and _is_unknown_path(reply):
                reply.close()
                return None
            return reply
        return None

    # --- one node

    def _forward(self, environ: Environ, nodes: Sequence[AdminNode]) -> Response | Reply:
        """Try the nodes in turn. Only a read goes to another node after one may have received it."""
        read = partial(get_input_stream(environ).read, limits.RELAY_FRAME_BYTES)
        first = read()
        is_repeatable = environ["REQUEST_METHOD"] in _READS and not first
        request = CallerRequest(_caller_environ(environ), chain([first], iter(read, b"")) if first else ())
        reasons = {}
        for node in nodes:
            try:
                reply = self._peers.forward(node, request, limits.RELAY_SILENT_SECONDS_MAX, is_last=node is nodes[-1])
                reply = _with_beginning(reply)
            except NodeFailed as error:
                if error.may_have_run and not is_repeatable:
                    return _outcome_unknown(node, error)
                reasons[node.node_id] = str(error)
                continue
            if not is_repeatable:
                self._deps.catch_up(reply.version)  # so that the caller's next request sees its change
            return reply
        return _unavailable(nodes[0].kind if nodes else self._other_kind, reasons)

    # --- several nodes

    def _show(self, environ: Environ) -> Response | Reply | None:
        query = dict(reversed(parse_qsl(environ.get("QUERY_STRING", ""))))  # the first value counts, as in Flask
        chosen = self._peers.node_id if query.get("node") == LOCAL_NODE else query.get("node", "")
        view = views.find_view(environ["PATH_INFO"])
        kinds = view.kinds if view else (MANAGER, GATEWAY)
        is_asked = self._deps.kind in kinds and chosen in ("", self._peers.node_id)
        others = [node for node in self._peers.others(*kinds) if chosen in ("", node.node_id)]
        if chosen and not is_asked and not others:
            return error_response(404, "NoSuchEntity", f"The cluster has no {' or '.join(kinds)} named {chosen}.")
        if view is not None:
            return self._show_view(environ, view, query, others, is_asked=is_asked)
        if not is_asked:
            return self._forward(environ, others)
        return self._show_openapi(environ) if environ["PATH_INFO"].endswith(".json") and not chosen else None

    def _show_view(
        self,
        environ: Environ,
        view: views.View,
        query: Mapping[str, str],
        others: Sequence[AdminNode],
        *,
        is_asked: bool,
    ) -> Response:
        body = get_input_stream(environ).read(limits.ADMIN_BODY_BYTES_MAX + 1)
        pages: dict[str, _Page] = {}
        if is_asked:
            own = pages[self._peers.node_id] = _read_page(serve_locally(self._local, environ, [body]))
            is_found = view.merge is None and own.status == 200
            if is_found or (400 <= own.status < 500 and own.status != 404):  # the others would refuse it too
                return own.response()
        request = CallerRequest(_caller_environ(environ), [body])
        found, reasons = self._peers.ask_all(
            others, lambda node: _read_page(self._peers.forward(node, request, limits.RELAY_VIEW_SECONDS_MAX))
        )
        return _merge(view, query, dict(sorted((pages | found).items())), reasons)

    def _show_openapi(self, environ: Environ) -> Response:
        """Without a node of the other kind, the document has this node's endpoints and says so."""
        own = _read_page(serve_locally(self._local, environ, ()))
        if own.status != 200:
            return own.response()
        document = json.loads(own.content)
        other = self._forward(environ, self._peers.others(self._other_kind))
        if isinstance(other, Reply) and (page := _read_page(other)).status == 200:
            return json_response(views.merge_openapi(document, json.loads(page.content)))
        document["info"]["x-incomplete"] = f"no {self._other_kind} responded, so their endpoints are missing"
        return json_response(document)


def _merge(view: views.View, query: Mapping[str, str], pages: Mapping[str, _Page], silent: dict[str, str]) -> Response:
    good = {node: page for node, page in pages.items() if page.status == 200}
    lacking = {node for node, page in pages.items() if view.merge is None and page.status == 404}
    failed = {node: page for node, page in pages.items() if node not in good and node not in lacking}
    reasons = silent | {node: _error_text(page) for node, page in failed.items()}
    if not good and (refusal := next((page for page in failed.values() if page.status < 500), None)):
        return refusal.response()
    if not good and not reasons:
        return pages[min(lacking)].response() if lacking else _unavailable(GATEWAY, {})
    if not good or (reasons and view.needs_all and query.get("partial") != "true"):
        message = f"The result is unknown, because these nodes did not respond: {describe_failures(reasons)}."
        advice = " Add partial=true for the results of the others." if good else ""
        return error_response(503, "Unavailable", message + advice)
    first = next(iter(good.values()))
    if view.merge is None:
        return first.response()
    merged = view.merge(
        views.Responses({node: json.loads(page.content) for node, page in good.items()}, query, reasons)
    )
    unreachable = [{"node": node, "reason": reason} for node, reason in sorted(reasons.items())]
    response = json_response(merged | {"nodes": list(good), "unreachable": unreachable})
    response.headers.update([pair for pair in first.headers if pair[0].lower() == "x-amz-request-id"])
    return response


def _caller_environ(environ: Environ) -> dict[str, str]:
    return {name: value for name, value in environ.items() if name.startswith(_CALLER_KEYS)}


def _with_beginning(reply: Reply) -> Reply:
    """Read a short response completely, so that a failure can still be reported as one. Raises NodeFailed."""
    pieces: Iterator[bytes] = iter(reply.pieces)
    beginning = b""
    try:
        while len(beginning) < limits.RELAY_FRAME_BYTES and (piece := next(pieces, b"")):
            beginning += piece
    except BaseException:
        reply.close()
        raise
    is_whole = len(beginning) < limits.RELAY_FRAME_BYTES
    return reply._replace(pieces=[beginning] if is_whole else chain([beginning], pieces))


def _is_unknown_path(reply: Reply) -> bool:
    return reply.status == 404 and isinstance(reply.pieces, list) and b'"NoSuchPath"' in reply.pieces[0]


def _read_page(reply: Reply) -> _Page:
    try:
        return _Page(reply.status, reply.headers, b"".join(reply.pieces))
    finally:
        reply.close()


def _error_text(page: _Page) -> str:
    try:
        error = json.loads(page.content)
        return f"{error['error']}: {error['message']}"
    except (ValueError, KeyError, TypeError):
        return f"HTTP {page.status}"


def _outcome_unknown(node: AdminNode, error: NodeFailed) -> Response:
    message = (
        f"The request was sent to {node.node_id}, which did not respond ({error}). It may still take effect, so check "
        "before you repeat it."
    )
    return error_response(504, "OutcomeUnknown", message)


def _unavailable(kind: str, reasons: Mapping[str, str]) -> Response:
    cause = f"there is no response from {describe_failures(reasons)}" if reasons else f"no {kind} is up"
    message = f"This request needs a {kind}, but {cause}. {_NEXT_STEPS[kind]}"
    return error_response(503, "Unavailable", message, NO_GATEWAY if kind == GATEWAY else NO_MANAGER)
