"""One request of a signed-in user. Pages call the admin API and S3 through it, with that user's credentials."""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from io import BytesIO
from typing import Any, Final, NamedTuple, Protocol
from urllib.parse import quote, unquote_to_bytes, urlsplit

from flask import g, redirect, render_template
from werkzeug.wrappers import Response

from app.api.console.rights import Rights
from app.api.console.texts import say
from app.core.auth import sigv4
from app.core.cluster.people import person_of
from app.core.cluster.sessions import LDAP, WEB_IDENTITY
from app.core.limits import KIB, PRESIGN_SECONDS_MAX
from app.ports.nodes import ConsoleNodes, HttpResponse, NodeAddress, NodeHttp, Readable
from app.services.auth.viewers import HEADER, Viewer, ViewerSeal
from app.services.context import Caller, RequestContext, RequestFacts, RequestTrace

ADMIN_SERVICE: Final = "zapfs"
_PAGES_MAX: Final = 50
_ERROR_BYTES_MAX: Final = 64 * KIB


class ApiError(Exception):
    """An API refused a request of a page. `request_id`: with it, "why was this refused?" finds the decision."""

    def __init__(self, status: int, code: str, message: str, request_id: str = "") -> None:
        super().__init__(f"{code}: {message}")
        self.status, self.code, self.message, self.request_id = status, code, message, request_id


class Wsgi(Protocol):
    """The admin API of this process."""

    def __call__(self, environ: dict[str, Any], start_response: Callable[..., Any], /) -> Iterable[bytes]: ...


class MayCall(Protocol):
    """Whether policies allow a caller an action of the admin API."""

    def __call__(self, caller: Caller, action: str, parameters: Mapping[str, str], /) -> bool: ...


@dataclass(frozen=True, slots=True)
class ConsoleParts:
    """The dependencies of console requests. `admin`: the admin API of this process. `s3_client(address, access_key,
    secret, token)`: a boto3 client. `secret_of(access_key)`: None for a key that does not exist or is disabled.
    `s3_url(host)`: where people reach S3, if they reached the console at this host name. `cluster`: the node belongs to
    a cluster of several machines. `s3_url_guessed`: public_s3_url is not set. `base`: the path of public_console_url,
    before /console. `link_key(call, bucket, key, seconds)`: the access key, secret and token for a share link of an
    external user. `issuer`: oidc_issuer.
    """

    admin: Wsgi
    may: MayCall
    http: NodeHttp
    nodes: ConsoleNodes
    s3_client: Callable[[NodeAddress, str, str, str], Any]
    secret_of: Callable[[str], str | None]
    s3_url: Callable[[str], str]
    viewers: ViewerSeal
    now_ms: Callable[[], int]
    region: str
    cluster: bool = False
    s3_url_guessed: bool = False
    base: str = ""
    link_key: Callable[[RequestContext, str, str, int], tuple[str, str, str]] | None = None
    issuer: str = ""


class SessionKey(NamedTuple):
    """The temporary credentials of a session, and the value that forms have to send back (`csrf`)."""

    access_key: str
    secret: str
    token: str
    csrf: str

    def __repr__(self) -> str:
        """Without secrets."""
        return f"SessionKey({self.access_key!r})"


@dataclass(slots=True)
class ConsoleContext:
    """One request of a signed-in person. `host`: the host name in the browser's address."""

    parts: ConsoleParts
    key: SessionKey = field(repr=False)
    caller: Caller
    viewer: Viewer
    host: str
    call: RequestContext = field(init=False, repr=False)
    rights: Rights = field(init=False)
    unreachable: set[str] = field(init=False, default_factory=set)  # nodes whose data the page lacks

    def __post_init__(self) -> None:
        facts = RequestFacts({}, self.viewer.address, self.viewer.secure, "REST-HEADER", "AWS4-HMAC-SHA256")
        self.call = RequestContext(self.caller, "", self.parts.now_ms(), RequestTrace(), facts)
        self.rights = Rights(self.call, self._own_access)

    def _own_access(self, actions: list[str], paths: Sequence[str]) -> list[list[str]]:
        if not self.caller.root:
            try:
                return list(self.admin("POST", "/v1/own-access", {"actions": actions, "paths": paths})["allowed"])
            except ApiError as error:
                if error.code != "NoSuchPath":  # a gateway of 0.3.0 cannot tell, so everything is offered
                    raise
        return [actions] * len(paths)

    @property
    def name(self) -> str:
        """The display name of the signed-in user: the user's name, or the account's."""
        identity = self.caller.identity
        if person := person_of(identity):
            return person.name
        return identity.name or (identity.arn.rpartition("/")[2] if identity.role_arn else self.caller.display_name)

    @property
    def is_external(self) -> bool:
        """Whether the person signed in through OIDC or LDAP as a user, not with a role or a key."""
        session = self.caller.session
        return session is not None and session.kind in (LDAP, WEB_IDENTITY) and not self.caller.identity.role_arn

    @property
    def operator(self) -> bool:
        """The person is of the operator's account, which alone may see the machines."""
        return self.caller.root or self.may("GetConfiguration")

    def may(self, action: str, **parameters: str) -> bool:
        """Whether the person may call an action of the admin API, such as "CreateUser". `parameters`: of the endpoint's
        path. For menus and buttons; the call itself is authorized again."""
        return self.parts.may(self.caller, action, parameters)

    # --- the admin API

    def admin(self, method: str, path: str, content: object = None) -> Any:
        """The JSON that the admin API returns, None for an empty response. `path`: as "/v1/iam/users?after=x".
        Raises ApiError."""
        body = b"" if content is None else json.dumps(content).encode()
        return _parse_json_response(*self._ask_here(method, path, body))

    def admin_view(self, path: str) -> Any:
        """The JSON of a GET that covers all nodes. The page names those that did not respond. Raises ApiError."""
        response = self.admin("GET", path)
        self.unreachable.update(node["node"] for node in response["unreachable"])
        return response

    def admin_all(self, path: str) -> Any:
        """The response to a GET with all pages of its list, of which there may be _PAGES_MAX."""
        response = whole = self.admin("GET", path)
        for _ in range(_PAGES_MAX):
            if not response.get("next"):
                break
            response = self.admin("GET", f"{path}{'&' if '?' in path else '?'}after={quote(response['next'], safe='')}")
            for name, value in response.items():
                whole[name] = whole[name] + value if isinstance(value, list) else value
        return whole

    def _ask_here(self, method: str, path: str, body: bytes) -> tuple[int, bytes, str]:
        """(status, body, request id) of this process's own admin API, called without a connection."""
        target, _, query = path.partition("?")
        headers = self._signed(ADMIN_SERVICE, method, path, "console", sigv4.body_sha256(body))
        environ: dict[str, Any] = {
            "REQUEST_METHOD": method,
            "SCRIPT_NAME": "",
            "PATH_INFO": unquote_to_bytes(target).decode("latin-1"),
            "QUERY_STRING": query,
            "RAW_URI": path,
            "SERVER_NAME": "console",
            "SERVER_PORT": "80",
            "SERVER_PROTOCOL": "HTTP/1.1",
            "REMOTE_ADDR": self.viewer.address,
            "CONTENT_TYPE": "application/json",
            "CONTENT_LENGTH": str(len(body)),
            "wsgi.url_scheme": "https" if self.viewer.secure else "http",
            "wsgi.input": BytesIO(body),
            "wsgi.errors": BytesIO(),
            "wsgi.version": (1, 0),
            "wsgi.multithread": True,
            "wsgi.multiprocess": False,
            "wsgi.run_once": False,
            **{f"HTTP_{name.upper().replace('-', '_')}": value for name, value in headers.items()},
        }
        started: list[Any] = []
        pieces = self.parts.admin(environ, lambda *head: started.append(head))
        try:
            content = b"".join(pieces)
        finally:
            getattr(pieces, "close", lambda: None)()
        status, answered = started[0][:2]
        return int(status.split()[0]), content, dict(answered).get("x-amz-request-id", "")

    def _signed(
        self, service: str, method: str, target: str, host: str, digest: str, more: Mapping[str, str] | None = None
    ) -> dict[str, str]:
        access_key, secret, token, _ = self.key
        credentials = sigv4.Credentials(access_key, secret, self.parts.region, service)
        headers = {"host": host, "x-amz-security-token": token, **(more or {})}
        return sigv4.sign(credentials, method, target, headers, self.parts.now_ms() / 1000, digest)

    def viewer_headers(self) -> dict[str, str]:
        """Passes the user's address to another ZapFS process."""
        return {HEADER: self.parts.viewers.write(self.viewer)}

    # --- S3

    @property
    def s3(self) -> Any:
        """A boto3 client with the person's credentials. Its ClientErrors need no handling: the site responds with a
        page that says why."""
        access_key, secret, token, _ = self.key
        return self.parts.s3_client(self.parts.nodes.s3(), access_key, secret, token)

    def send_to_s3(
        self, method: str, target: str, headers: Mapping[str, str] | None = None, body: bytes | Readable = b""
    ) -> HttpResponse:
        """Send a request to S3 and stream its response, which the caller closes: for bodies that boto3 would hold in
        memory or read twice. `target`: path and query, percent-encoded. `headers`: lower-case names; a body that is not
        bytes needs content-length. Raises Unavailable, and ApiError for a response of 400 or more."""
        address = self.parts.nodes.s3()
        more = {name: value for name, value in (headers or {}).items() if name != "content-length"}
        signed = self._signed("s3", method, target, urlsplit(address.url).netloc, sigv4.UNSIGNED_PAYLOAD, more)
        length = (headers or {}).get("content-length") or (str(len(body)) if isinstance(body, bytes) else "")
        sent = {**signed, **self.viewer_headers(), "content-length": length}
        response = self.parts.http.send(address, method, target, sent, body)
        if response.status >= 400:
            content = response.read(_ERROR_BYTES_MAX)
            response.close()
            raise s3_error(response.status, content, response.headers.get("x-amz-request-id", ""))
        return response

    def share_link(self, bucket: str, name: str, target: str, seconds: int) -> str:
        """A URL with which anybody can read an object for `seconds`, as long as this person may. It ends earlier with
        the key of the sign-in, or with the session of a role (`link_seconds_max`)."""
        base = self.parts.s3_url(self.host)
        headers = {"host": urlsplit(base).netloc}
        if self.is_external and self.parts.link_key is not None:
            key, secret, token = self.parts.link_key(self.call, bucket, name, seconds)
        else:
            key, secret, token = self._link_key()
        credentials = sigv4.Credentials(key, secret, self.parts.region)
        if token:
            target += f"{'&' if '?' in target else '?'}X-Amz-Security-Token={quote(token, safe='')}"
        return base + sigv4.presign(credentials, "GET", target, headers, self.parts.now_ms() / 1000, seconds)

    @property
    def link_seconds_max(self) -> int:
        """How long a link of `share_link` can be valid."""
        session = self.caller.session
        if session is None or self.is_external or not self._link_key()[2]:
            return PRESIGN_SECONDS_MAX
        return max(1, (session.expires_ms - self.parts.now_ms()) // 1000)

    def _link_key(self) -> tuple[str, str, str]:
        """(access key, secret, token) for links: the long-term key that the person signed in with, if there is one."""
        session = self.caller.session
        access_key = "" if session is None else session.acts.access_key
        secret = self.parts.secret_of(access_key) if access_key else None
        return (access_key, secret, "") if secret else self.key[:3]

    # --- responses

    def page(self, template: str, **values: object) -> Response:
        """A page made of a template."""
        status = 409 if "conflict" in g else 200  # see edits.py
        return Response(render_template(template, console=self, **values), status, mimetype="text/html")

    def go(self, path: str, said: str = "") -> Response:
        """Send the browser to another page of the console, which reports what was done. `said`: key of a text in
        done.toml, such as "bucket_created"."""
        mark = f"{'&' if '?' in path else '?'}done={said}" if said else ""
        return redirect(f"{path}{mark}", 303)


def done_text(name: str) -> str:
    """The notice about the previous action, "" for an unknown name: the address may come from anybody."""
    try:
        return say(f"done.{name}")
    except KeyError:
        return ""


def _parse_json_response(status: int, body: bytes, request_id: str) -> Any:
    """Raises ApiError for an error."""
    if status < 400:
        return json.loads(body) if body else None
    try:
        details = json.loads(body)
        raise ApiError(status, details["error"], details["message"], request_id)
    except (ValueError, KeyError, TypeError):
        raise ApiError(status, str(status), body[:200].decode("utf-8", "replace"), request_id) from None


def s3_error(status: int, document: bytes, request_id: str) -> ApiError:
    """The error in a response of S3, IAM or STS."""
    from defusedxml import ElementTree

    try:
        root = ElementTree.fromstring(document)
        code, message = (root.findtext(f".//{{*}}{name}") for name in ("Code", "Message"))
        return ApiError(status, code or str(status), message or "", request_id)
    except (ElementTree.ParseError, ValueError):
        return ApiError(status, str(status), "", request_id)
