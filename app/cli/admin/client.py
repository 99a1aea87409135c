"""`zapfs admin`: sends the request of one command to the admin API, and prints the response.

Exit codes: 0 done, 1 refused, 2 wrong arguments, 3 no response or the server is busy.
"""

import argparse
import json
import os
import ssl
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from http import HTTPStatus
from http.client import HTTPException
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final, NamedTuple, NoReturn
from urllib.parse import quote, unquote, urlsplit

from app.adapters.certificate_trust import certificate_remedy, default_context, trust_only
from app.cli import output
from app.cli.admin.commands import find_command
from app.cli.admin.policy_warnings import policy_warnings
from app.cli.admin.spec import AdminCommand
from app.cli.admin.spec import RequestRefused as RequestRefused
from app.cli.admin.spec import ServerUnavailable as ServerUnavailable
from app.cli.hints import with_options
from app.cli.login.profiles import LoginFailed, has_login
from app.cli.output import (
    EXIT_INTERRUPTED,
    EXIT_PIPE_CLOSED,
    OutputFailed,
    format_fields,
    format_json,
    format_size,
    format_table,
    print_error,
    print_lines,
)
from app.config.minio_credentials import minio_root_keys
from app.config.settings import DEFAULT_DATA_DIR, SETTINGS, Settings
from app.config.values import Bind
from app.config.volume import find_data_dir
from app.core.auth import sigv4
from app.core.callbacks import do_nothing
from app.core.cluster.site import OWN_KEY_REQUIRED
from app.core.cluster.versions import CONFIRM_HEADER, UNCONFIRMED_HEADER
from app.core.error_details import detail_of_earlier_release
from app.core.errors import StoreError
from app.core.foreign_text import Verbatim, printable
from app.core.health.verdict import HEALTH_HEADER
from app.core.typed_text import parse_toml
from app.operations.node import server_places
from app.operations.node.data_dir import MARKER, CannotStart, DataDir, is_stopped
from app.runtime.durable_files import sync_entry
from app.runtime.pem_files import PemError
from app.runtime.presence import exists
from roles.node import server_address, tls
from roles.node.server_address import ServerAddress

# --- requests, signed (SigV4) or with a bearer token


_SECONDS_MAX: Final = 60  # a garbage collection may take a while
_PROBE_SECONDS_MAX: Final = 5  # for each of several endpoints, before one is chosen
_SERVICE: Final = "zapfs"  # the service name in signatures: see app/api/admin/app.py
_NEEDS_DEVICES: Final = "a single server supports storage profiles only when `devices` is set (--devices DIR)"
_ENDPOINT_FORMS: Final = "HOST:PORT, http://HOST:PORT or https://HOST:PORT"
_BUSY_STATUSES: Final = frozenset({429, 502, 503, 504, 507})


class Absent(ServerUnavailable):
    """There is no admin API at the endpoint."""


@dataclass(frozen=True, slots=True)
class AdminCredentials:
    """An access key (with `session_token` if it is temporary), or a bearer `token`, which is preferred."""

    access_key: str = ""
    secret_key: str = field(default="", repr=False)
    session_token: str = field(default="", repr=False)
    token: str = field(default="", repr=False)

    def __post_init__(self) -> None:
        """Raises ValueError for characters that no header can have; the message does not quote them."""
        if not all(one.isascii() and one.isprintable() for one in (self.access_key, self.session_token, self.token)):
            raise ValueError("the access key or token contains invalid characters; only printable ASCII is allowed")


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """Follows no redirects: the admin API has none, and credentials must not go to another server."""

    def redirect_request(self, *_: Any) -> None:
        """No new request: the redirect is treated as an error."""


class AdminClient:
    """Sends requests to one endpoint with one set of credentials."""

    def __init__(
        self, endpoint: str, identity: AdminCredentials, region: str, trust: ssl.SSLContext | None = None
    ) -> None:
        """Validate and store the endpoint.

        `trust`: for https; None for the system's certificates. Raises ValueError for an endpoint that is not an HTTP
        URL.
        """
        parts = urlsplit(endpoint)
        if parts.scheme not in ("http", "https") or not parts.hostname or parts.port == 0:
            raise ValueError(f"the endpoint must be {_ENDPOINT_FORMS}, not {endpoint!r}")
        self._endpoint = endpoint.rstrip("/")
        self._identity = identity
        self._region = region
        self.own_identity: Callable[[], AdminCredentials | None] = do_nothing  # for a follower that refuses the other
        self._opener = urllib.request.build_opener(_NoRedirects, urllib.request.HTTPSHandler(context=trust))

    def request(self, method: str, path: str, content: Mapping[str, Any] | None = None) -> Any:
        """The JSON of the response, None if it has no body. Raises RequestRefused."""
        text = self.request_bytes(method, path, b"" if content is None else json.dumps(content).encode())
        try:
            response = json.loads(text) if text else None
        except ValueError:
            self._raise_not_admin_api("the response is not JSON")
        if response is not None and not isinstance(response, dict):
            self._raise_not_admin_api("the response is not a JSON object")
        return response

    def request_all_pages(self, method: str, path: str, content: Mapping[str, Any] | None = None) -> Any:
        """As `request`, with all pages of a list in one response. Raises RequestRefused."""
        response = self.request(method, path, content)
        whole = response
        while isinstance(response, dict) and isinstance(response.get("next"), str) and response["next"]:
            further = f"{path}{'&' if '?' in path else '?'}after={quote(response['next'], '')}"
            response = self.request(method, further, content)
            for name, value in response.items():
                whole[name] = whole[name] + value if isinstance(value, list) else value
        return whole

    def request_bytes(self, method: str, path: str, body: bytes = b"") -> bytes:
        """The body of the response. Raises RequestRefused."""
        try:
            return self._send(method, path, body)
        except RequestRefused as error:
            own = self.own_identity() if error.code == OWN_KEY_REQUIRED else None
            if own is None:
                raise
        self._identity = own
        return self._send(method, path, body)

    def _send(self, method: str, path: str, body: bytes) -> bytes:
        request = urllib.request.Request(  # noqa: S310 -- the operator's own endpoint
            self._endpoint + path, body or None, self._headers(method, path, body), method=method
        )
        try:
            with self._opener.open(request, timeout=_SECONDS_MAX) as response:
                content: bytes = response.read()
                _warn_of_unconfirmed(response.headers.get(UNCONFIRMED_HEADER, ""))
                return content
        except urllib.error.HTTPError as error:
            self._raise_refused(error, f"{method} {path.partition('?')[0]}")
        except (TimeoutError, ConnectionError) as error:  # until the request is sent, these arrive as URLError
            is_late = isinstance(error, TimeoutError)
            cause = f"did not respond within {_SECONDS_MAX} s" if is_late else "closed the connection"
            advice = "" if method == "GET" else "; the command may still take effect, so check before you repeat it"
            raise ServerUnavailable(f"{self._endpoint} {cause}{advice}") from error
        except HTTPException as error:
            raise Absent(
                f"{self._endpoint} closed the connection or is not an HTTP server: {type(error).__name__}"
            ) from error
        except (OSError, ValueError) as error:
            reason = getattr(error, "reason", error)
            if isinstance(reason, ssl.SSLCertVerificationError):
                step = certificate_remedy(reason) or f"for a private CA, use --ca-file FILE or {CA_VARIABLE}"
                text = f"{self._endpoint}: its certificate is not trusted: {reason.verify_message}; {step}"
                raise Absent(text) from error
            if isinstance(reason, ssl.SSLError):
                raise Absent(
                    f"the TLS connection to {self._endpoint} failed: {reason}. If the server does not use TLS, begin "
                    "the endpoint with http://"
                ) from error
            raise Absent(f"{self._endpoint} is unreachable: {reason}") from error

    def readiness(self) -> tuple[int, bool]:
        """The status of /ready, and whether it has a verdict, which a node lacks during its start. Raises Absent."""
        try:
            with self._opener.open(f"{self._endpoint}/ready", timeout=_PROBE_SECONDS_MAX) as response:
                return int(response.status), HEALTH_HEADER in response.headers
        except urllib.error.HTTPError as error:
            error.close()
            return error.code, HEALTH_HEADER in error.headers
        except (OSError, HTTPException, ValueError) as error:
            raise Absent(f"{self._endpoint} is unreachable: {getattr(error, 'reason', error)}") from error

    def _raise_refused(self, error: urllib.error.HTTPError, request: str) -> NoReturn:
        """Raises RequestRefused or ServerUnavailable for an error response."""
        text = b""
        try:
            text = error.read()
            document = json.loads(text)
            code, reason = document["error"], f"{document['error']}: {document['message']}"
            detail = document.get("detail") or detail_of_earlier_release(code, document["message"])
        except (ValueError, KeyError, TypeError, OSError, HTTPException):
            if error.code in _BUSY_STATUSES:
                raise ServerUnavailable(f"{self._endpoint} returned HTTP {error.code}; try again later") from error
            if b"https://" in text and error.code == HTTPStatus.BAD_REQUEST:
                raise Absent(f"{self._endpoint} uses TLS: begin the endpoint with https://") from error
            self._raise_not_admin_api(f"{error.code}")
        if code == "NoSuchPath" and not detail:  # otherwise the node has explained it
            reason = f"{code}: {self._endpoint} does not provide {request}"
            if "/v1/cluster/machines" in request:
                reason += "; only a cluster that was created by `zapfs node init` has machines"
            elif "/v1/cluster" in request or request.endswith("/profile"):
                reason += f"; {_NEEDS_DEVICES}"
        raise (ServerUnavailable if error.code in _BUSY_STATUSES else RequestRefused)(reason, code, detail) from error

    def _raise_not_admin_api(self, how: str) -> NoReturn:
        raise Absent(f"{self._endpoint} is not a ZapFS admin API ({how}); check the host and port")

    def _headers(self, method: str, path: str, body: bytes) -> dict[str, str]:
        kind = {"content-type": "application/json", CONFIRM_HEADER: "gateways"}
        if self._identity.token:
            return {"authorization": f"Bearer {self._identity.token}", **kind}
        return {**self._signed(method, path, body), **kind}

    def _signed(self, method: str, path: str, body: bytes) -> dict[str, str]:
        """The headers of a signed request, Authorization among them."""
        identity = self._identity
        headers = {"host": urlsplit(self._endpoint).netloc}
        if identity.session_token:
            headers["x-amz-security-token"] = identity.session_token
        credentials = sigv4.Credentials(identity.access_key, identity.secret_key, self._region, _SERVICE)
        return sigv4.sign(credentials, method, path, headers, time.time(), sigv4.body_sha256(body))


class FailoverClient(AdminClient):
    """Uses the first of several endpoints that is ready. Only reads are repeated at another one."""

    def __init__(self, endpoints: str, clients: Sequence[AdminClient]) -> None:
        self._endpoint = endpoints
        self._clients = clients
        self._chosen: AdminClient | None = None

    def request_bytes(self, method: str, path: str, body: bytes = b"") -> bytes:
        """See AdminClient."""
        left = list(self._clients)
        failure: ServerUnavailable | None = None
        while True:
            try:
                client = self._chosen = self._chosen or _first_ready(left)
            except Absent:
                if failure is not None:
                    raise failure from None
                raise
            try:
                return client.request_bytes(method, path, body)
            except ServerUnavailable as error:
                left.remove(client)
                self._chosen, failure = None, error
                if method != "GET" or not left:
                    raise


def _first_ready(clients: Sequence[AdminClient]) -> AdminClient:
    """Without a ready one, the first that responds: it may serve the command that fixes it. A node that is still
    starting has no admin API, and comes last. Raises Absent."""
    responding: list[AdminClient] = []
    starting: list[AdminClient] = []
    reasons = []
    for client in clients:
        try:
            status, has_verdict = client.readiness()
            if status == HTTPStatus.OK:
                return client
            (responding if has_verdict else starting).append(client)
        except Absent as error:
            reasons.append(str(error))
    if not (responding or starting):
        raise Absent("; ".join(reasons))
    return (responding or starting)[0]


def _warn_of_unconfirmed(header: str) -> None:
    """The command still succeeds: its change is stored, and a gateway may be stopped on purpose."""
    if header:
        names = ", ".join(map(unquote, header.split(",")))
        print_error(
            f"warning: the change is stored, but these gateways have not confirmed it: {names}. They may still accept "
            "revoked credentials. If that is urgent, stop them; `zapfs admin cluster status` shows their state"
        )


_POLL_SECONDS: Final = 2
_POLL_FAILURES_MAX: Final = 30  # in a row, while waiting for a job
_REFUSED: Final = 1
_USAGE_ERROR: Final = 2
_UNAVAILABLE: Final = 3


def run(given: argparse.Namespace, settings: Settings) -> int:
    """Run one `zapfs admin` command. Returns the exit code; if it is not 0, stderr has a line with the reason."""
    command = find_command(given)
    try:
        client = connect(given, settings)
        command.check(vars(given))
        if command.runs is not None:
            if manager := vars(given).get("manager_endpoint"):
                given.send_to_manager = connect(
                    argparse.Namespace(**vars(given) | {"endpoint": manager}), settings
                ).request
            reconnect = {"reconnect": lambda: _reconnect(client, given, settings).request}
            return command.runs(client.request, vars(given) | reconnect) or 0
        response = _send_with_fallback(client, command, given)
        waits = command.settled is not None and given.wait and not vars(given).get("dry_run")
        return _wait(client, command, given, response) if waits else 0
    except (OSError, ValueError) as error:
        print_error(Verbatim(f"invalid arguments: {printable(_error_text(error))}"))
        return command.error_code or _USAGE_ERROR
    except Absent as error:
        print_error(f"{error}{'' if given.endpoint else '; use --endpoint URL for a server at another address'}")
        return _UNAVAILABLE
    except ServerUnavailable as error:
        print_error(str(error))
        return _UNAVAILABLE
    except (RequestRefused, CannotStart) as error:
        print_error(str(error))
        return command.error_code or _REFUSED
    except KeyboardInterrupt as interrupt:
        unanswered = "interrupted before the response arrived; the server may still have executed the request"
        print_error(str(interrupt) or unanswered)
        return EXIT_INTERRUPTED
    except OutputFailed as error:
        if error.code != EXIT_PIPE_CLOSED:
            print_error(f"the command succeeded, but {error}")
        return error.code


def _error_text(error: OSError | ValueError) -> str:
    """The message of an error, with the name of the file if it is about one."""
    named = isinstance(error, OSError) and error.filename and error.strerror
    return f"{error.filename}: {error.strerror}" if named else str(error)  # type: ignore[union-attr]


def _send_with_fallback(client: AdminClient, command: AdminCommand, given: argparse.Namespace) -> Any:
    try:
        return _send_command(client, command, given)
    except RequestRefused as error:
        if command.fallback is None or error.code != "NoSuchPath":
            raise
    return _send_command(client, command.fallback, given)


def _send_command(client: AdminClient, command: AdminCommand, given: argparse.Namespace) -> Any:
    """Send the request, then print and return the response. Raises OSError and ValueError for wrong arguments,
    RequestRefused, OutputFailed."""
    chosen = vars(given)
    target = command.request_target(chosen)
    if command.saves:
        _save_response(client.request_bytes, command, target, Path(chosen[command.saves]))
        print_error("the file has no objects; `zapfs backup create` backs up everything")  # only `admin backup` saves
        return None
    if command.sends:
        body = command.reads(Path(chosen[command.sends])) if chosen[command.sends] else b""
        text = client.request_bytes(command.method, target, body)
        response = json.loads(text) if text else None
    else:
        content = None if command.content is None else command.content(chosen)
        if command.warns_first and content is not None and not content.get("dry_run"):
            _print_warnings(_dry_run(client, command.method, target, content))
        response = client.request_all_pages(command.method, target, content)
        if command.shows_warnings and not chosen.get("dry_run"):
            _print_warnings(response)
        for warning in policy_warnings(content):
            print_error(f"warning: {warning}")
    if not chosen.get("detach"):
        response = final_response(client, command, response)
    print_lines([format_json(response)] if given.json else _format_response(command, given, response))
    if reason := command.failure(response):
        raise RequestRefused(reason)
    with suppress(RequestRefused):
        for warning in command.warnings(client.request, chosen):
            print_error(f"warning: {warning}")
    return response


def _dry_run(client: AdminClient, method: str, target: str, content: Mapping[str, Any]) -> Any:
    """None after a refusal, because only the change itself decides that. Raises ServerUnavailable."""
    try:
        return client.request(method, target, {**content, "dry_run": True})
    except ServerUnavailable:
        raise
    except RequestRefused:
        return None


def _print_warnings(response: Mapping[str, Any] | None) -> None:
    """Releases before 0.7.0 send none."""
    for warning in (response or {}).get("warnings", ()):
        print_error(f"warning: {warning}")


def final_response(client: AdminClient, command: AdminCommand, response: Any) -> Any:
    """Poll while the response is pending. Raises RequestRefused."""
    if command.progress is None:
        while path := command.pending(response):
            time.sleep(_POLL_SECONDS)
            response = client.request("GET", path)
        return response
    shown, failures = "", 0
    try:
        while path := command.pending(response):
            if (line := command.progress(response)) != shown:
                print_error(shown := line)
            try:
                response, failures = client.request("GET", path), 0
            except ServerUnavailable as error:
                failures += 1
                if failures > _POLL_FAILURES_MAX:
                    raise ServerUnavailable(f"{error}; the job continues, see `zapfs admin job list`") from error
                time.sleep(_POLL_SECONDS)
    except KeyboardInterrupt:
        raise KeyboardInterrupt(
            "stopped waiting; the job continues unless you run `zapfs admin job cancel JOB`"
        ) from None
    return response


def _save_response(send: Any, command: AdminCommand, target: str, path: Path) -> None:
    """Save the response in a new file, readable by its owner only and durable. Raises OSError, RequestRefused."""
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb", buffering=0) as file:
        try:
            content = send(command.method, target)
            _write(file, content, path)
        except BaseException:  # also on Ctrl-C: half a backup must not stay
            path.unlink()
            raise
    print_lines([f"{path}: {format_size(len(content))}"])


def _write(file: Any, content: bytes, path: Path) -> None:
    left = memoryview(content)
    try:
        while left:
            left = left[file.write(left) :]
        os.fsync(file.fileno())
        sync_entry(path)
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(path)) from error


def _wait(client: AdminClient, command: AdminCommand, given: argparse.Namespace, response: Any) -> int:
    def progress(status: Any) -> output.ProgressReport:
        assert command.settled is not None
        left = command.outcome(client.request, response)
        return command.settled(status) or left

    try:
        output.wait_until_done(lambda: client.request("GET", "/v1/cluster"), progress, given.verb)
    except output.WorkFailed as error:
        raise RequestRefused(str(error)) from error
    except KeyboardInterrupt:
        print_error("stopped waiting; the operation continues, and `zapfs admin cluster status` shows its progress")
        return EXIT_INTERRUPTED
    return 0


def _format_response(command: AdminCommand, given: argparse.Namespace, response: Any) -> list[str]:
    """The lines to print for a response."""
    if command.shown is not None:
        return command.shown(with_options(response, vars(given)))
    if response is None:
        return [f"{' '.join(filter(None, (given.subject, given.verb)))}: done"]
    if given.verb.endswith("list"):
        return format_table(next(iter(response.values()), []), command.columns)
    return format_fields(response) + (["The secret is not shown again."] if "secret_key" in response else [])


# --- endpoint and credentials: from options, a profile, the environment, or the data directory of a local server


PROFILES_VARIABLE: Final = "ZAPFS_PROFILES"
PROFILE_VARIABLE: Final = "ZAPFS_PROFILE"
ENDPOINT_VARIABLE: Final = "ZAPFS_ENDPOINT"
CA_VARIABLE: Final = "ZAPFS_CA_FILE"
_BIND_VARIABLE: Final = "ZAPFS_ADMIN_BIND"
_PROFILES: Final = Path("~/.config/zapfs/profiles.toml")
_FIELDS: Final = ("access_key", "secret_key", "session_token", "token")
_OTHERS: Final = 0o077


class _Profile(NamedTuple):
    """One table of the profiles file; "" for what it does not have. Commas separate several endpoints."""

    endpoint: str
    identity: AdminCredentials
    ca_file: str = ""


def connect(given: argparse.Namespace, settings: Settings) -> AdminClient:
    """A client with the endpoint and credentials that apply. Raises CannotStart without credentials or for a wrong
    profile, OSError for files that cannot be read, Absent if the data directory has no running server."""
    directory = settings.data_dir
    with suppress(CannotStart, StoreError, OSError):  # the command may be meant for another server
        settings = server_places.with_database(settings)  # after a failover, the address and keys are on a disk
    name = given.profile or os.environ.get(PROFILE_VARIABLE, "")
    profile = _load_profile(name) if name else _Profile("", AdminCredentials())
    chosen = _unless_empty(profile.identity) or _from_environment()
    identity = chosen or _given_root(settings)
    has_flag = bool(vars(given).get("data_dir"))
    has_bind = bool(os.environ.get(_BIND_VARIABLE))
    is_named = (has_flag or directory != find_data_dir(DEFAULT_DATA_DIR.absolute())) and not has_bind
    recorded = server_address.read_server_address(DataDir(settings.data_dir))
    local = recorded if is_named or not identity else ServerAddress()
    endpoint = given.endpoint or profile.endpoint or os.environ.get(ENDPOINT_VARIABLE)
    ca_file = given.ca_file or profile.ca_file or os.environ.get(CA_VARIABLE)
    is_explicit = bool(endpoint or chosen)
    trust = None
    is_default = False
    here = ServerAddress() if endpoint else recorded
    if not (endpoint or here.endpoint) and settings.cluster_secret and vars(given).get("command") == "backup":
        endpoint, trust = _local_gateway(settings)
    elif not endpoint:
        # A restored copy has the keys of its original, whose admin_bind the settings file may name.
        is_chosen = settings.cluster_secret or (vars(given).get("command") == "backup" and has_flag)
        is_default = settings.admin_bind == SETTINGS["admin_bind"].default and not has_bind
        endpoint = here.endpoint if is_chosen and here.endpoint else _local_endpoint(settings, local, here)
        trust = trust_only(here.certificate) if here.certificate and endpoint == here.endpoint else None
    urls = [with_scheme(text.strip()) for text in endpoint.split(",")]
    if ca_file and any(url.startswith("https:") for url in urls):
        trust = _trust_file(ca_file)
    has_local_keys = not identity and exists(settings.data_dir / MARKER)
    identity = identity or _root_credentials(settings, local)
    is_local = is_default and (has_flag or (has_local_keys and not settings.cluster_secret))
    if is_local and is_stopped(directory) and is_stopped(settings.data_dir):  # another server may have its address now
        raise Absent(f"the server of {directory} is unreachable: it is not running")
    clients = [AdminClient(url, identity, settings.region, trust) for url in urls]
    if not is_explicit:
        clients[0].own_identity = partial(_installed_root, settings, recorded)
    return clients[0] if len(clients) == 1 else FailoverClient(" or ".join(urls), clients)


def _reconnect(client: AdminClient, given: argparse.Namespace, settings: Settings) -> AdminClient:
    """A client for the address that the local node has now; `client` while a restart is still writing its files."""
    try:
        return connect(given, settings)
    except (CannotStart, StoreError, OSError, Absent):
        return client


def with_scheme(endpoint: str) -> str:
    """The endpoint as a URL. Without a scheme, a loopback address means http and any other host means https, so that
    tokens and new secret keys never cross a network unencrypted by default. Raises ValueError."""
    if "@" in endpoint:  # not quoted in the error, because it may contain a password
        raise ValueError("the endpoint must not contain credentials; set ZAPFS_ACCESS_KEY and ZAPFS_SECRET_KEY instead")
    if "://" in endpoint:
        return endpoint
    try:
        parts = urlsplit(f"//{endpoint}")
        host = "" if parts.netloc.endswith(":") or parts.port == 0 else parts.hostname or ""
    except ValueError:
        host = ""
    if not host:
        raise ValueError(f"the endpoint must be {_ENDPOINT_FORMS}, not {endpoint!r}")
    try:
        is_local = ip_address(host).is_loopback
    except ValueError:
        is_local = host == "localhost"
    return f"{'http' if is_local else 'https'}://{endpoint}"


def _trust_file(path: str) -> ssl.SSLContext:
    """Raises CannotStart for a file that cannot be used."""
    try:
        return default_context(Path(path).expanduser())
    except (OSError, PemError) as error:
        raise CannotStart(f"the CA file {error}") from error


def _unless_empty(identity: AdminCredentials) -> AdminCredentials | None:
    return identity if identity.access_key or identity.token else None


def _from_environment() -> AdminCredentials | None:
    """ZAPFS_TOKEN, or ZAPFS_ACCESS_KEY and ZAPFS_SECRET_KEY with ZAPFS_SESSION_TOKEN. Raises CannotStart."""
    given = AdminCredentials(**{name: os.environ.get(f"ZAPFS_{name.upper()}", "") for name in _FIELDS})
    if not given.token and bool(given.access_key) != bool(given.secret_key):
        raise CannotStart("ZAPFS_ACCESS_KEY and ZAPFS_SECRET_KEY must be set together")
    return _unless_empty(given)


def _given_root(settings: Settings) -> AdminCredentials | None:
    keys = settings.root_keys
    return None if keys is None else AdminCredentials(*keys)


def _root_credentials(settings: Settings, local: ServerAddress) -> AdminCredentials:
    """The root credentials of the server that uses this data directory, or else MinIO's. Raises CannotStart."""
    from app.operations.node import credentials  # what reads them takes longer to load than all the rest of a command

    if not settings.iam_master_key and not settings.iam_master_key_file:
        settings = replace(settings, iam_master_key_file=local.master_key_file)
    try:
        root = credentials.installed_root(settings, DataDir(settings.data_dir))
    except CannotStart:
        if keys := minio_root_keys(os.environ):  # last, because they may be those of a migration's source
            return AdminCredentials(*keys)
        raise
    return AdminCredentials(root.access_key, root.secret_key)


def _installed_root(settings: Settings, local: ServerAddress) -> AdminCredentials | None:
    """The first root key in the data directory, which at a follower is its own. The configured one may be shared."""
    try:
        return _root_credentials(settings, local)
    except CannotStart:
        return None


def _local_endpoint(settings: Settings, local: ServerAddress, here: ServerAddress) -> str:
    """The address of the local server: admin_bind if it is set, else the one in the data directory. `here`: the address
    in the data directory, which also says whether it uses TLS."""
    if local.endpoint and settings.admin_bind == SETTINGS["admin_bind"].default:
        return local.endpoint
    address = Bind(settings.admin_bind.local_host, settings.admin_bind.port)
    encrypted = tls.is_encrypted(settings, tls.ADMIN) or here.endpoint == f"https://{address}"
    return f"{'https' if encrypted else 'http'}://{address}"


def _local_gateway(settings: Settings) -> tuple[str, ssl.SSLContext | None]:
    """The operations address of a gateway that has recorded none, as 0.4.0 does not, and trust in its certificate."""
    address = Bind(settings.ops_bind.local_host, settings.ops_bind.port)
    certificate = server_address.read_server_address(DataDir(settings.data_dir)).certificate
    return f"{tls.scheme(settings, tls.OPERATIONS)}://{address}", trust_only(certificate) if certificate else None


def _load_profile(name: str) -> _Profile:
    """Raises CannotStart if the profile is missing, or if other users can read the file."""
    path = Path(os.environ.get(PROFILES_VARIABLE) or _PROFILES.expanduser())
    try:
        with path.open("rb") as file:
            if os.fstat(file.fileno()).st_mode & _OTHERS:
                raise CannotStart(f"{path} is accessible to other users; run chmod 600 on it")
            found = parse_toml(file.read())
    except FileNotFoundError as error:
        if has_login(name):
            return _login_profile(name)
        raise CannotStart(f"the profiles file {path} does not exist; create it or set ZAPFS_PROFILES") from error
    except ValueError as error:
        raise CannotStart(f"{path} {error}") from error
    if name not in found and has_login(name):
        return _login_profile(name)
    return _parse_profile(f"{path}: profile {name}", found.get(name))


def _login_profile(name: str) -> _Profile:
    """The credentials that `zapfs login` saved. Its endpoint is that of S3, and therefore not used."""
    from app.cli.login.flows import current_credentials

    try:
        saved = current_credentials(name)
    except LoginFailed as error:
        raise CannotStart(str(error)) from None
    return _Profile("", AdminCredentials(saved["AccessKeyId"], saved["SecretAccessKey"], saved["SessionToken"]))


def _parse_profile(where: str, table: object) -> _Profile:
    if not isinstance(table, Mapping):
        raise CannotStart(f"{where} does not exist")
    endpoints = table.get("endpoint")
    if isinstance(endpoints, list) and endpoints and all(isinstance(endpoint, str) for endpoint in endpoints):
        table = {**table, "endpoint": ",".join(endpoints)}
    for name, value in table.items():
        if name not in ("endpoint", "ca_file", *_FIELDS) or not isinstance(value, str):
            raise CannotStart(f"{where}: {name} is an unknown key, or its value is not a string")
    if ("access_key" in table) != ("secret_key" in table):
        raise CannotStart(f"{where}: access_key and secret_key must be set together")
    identity = AdminCredentials(**{name: table.get(name, "") for name in _FIELDS})
    return _Profile(table.get("endpoint", ""), identity, table.get("ca_file", ""))
