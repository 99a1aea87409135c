"""The admin API as a WSGI application: authentication, permissions, health, metrics and errors as JSON.

`AdminAuthenticator.handle` is the only way to an endpoint. It authenticates the caller, asks for every permission the
endpoint names, responds, and records the call for the audit log. Only /health and /ready are open to everybody.
Manual: docs/reference/admin-api.md
"""

import hmac
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Any, Final, NamedTuple

from flask import Blueprint, Flask, Response, request
from pydantic import BaseModel, ValidationError
from werkzeug.routing import Rule

from app.api.admin.endpoints import (
    NO_CONDITION_KEYS,
    SYSTEM_SCOPE,
    AdminRequest,
    Endpoint,
    RawResponse,
    add_routes,
    error_response,
    json_response,
    with_openapi_endpoint,
)
from app.api.admin.probes import MetricsAccess, Probes
from app.core.auth import sigv4
from app.core.callbacks import do_nothing
from app.core.cluster import find_access_key_holder
from app.core.cluster.site import FOLLOWER, OWN_KEY_REQUIRED
from app.core.errors import CommandRefused, Conflict, Full, Missing, RemoteUnavailable, S3Error, StoreError, Unavailable
from app.core.limits import ADMIN_BODY_BYTES_MAX
from app.core.policy.evaluation import Effect
from app.core.typed_text import decode_text, parse_json
from app.ports.cluster import Cluster
from app.runtime.telemetry.tolerated import warn
from app.services.auth.authentication import BEARER_PREFIX, BearerTokens, CredentialStore, LoginThrottle
from app.services.auth.authorization import AuthorizationRequest, evaluate, require_allowed, with_entity_keys
from app.services.context import Caller, ClockAndIds, RequestContext, RequestFacts, RequestTrace

SIGNING_SERVICE: Final = "zapfs"
UNAUTHENTICATED: Final = Caller("", "", "", "")
_LARGE_BODY_BYTES: Final = 1 << 20  # a larger body is read only after its declared hash has a valid signature
_FAILED_LOGIN_CODES: Final = frozenset(
    {"SignatureDoesNotMatch", "InvalidAccessKeyId", "InvalidToken", "InvalidBearerToken", "AccessDenied"}
)
_BEARER: Final = "bearer "
_BEARER_THROTTLE_KEY: Final = "bearer tokens"  # all bearer tokens share one throttle; no access key has this name
_UNAVAILABLE: Final = "the database or another service is unavailable; the server log has the cause"
_OWN_KEY_ONLY: Final = (
    "This site is a follower, which only its own root key can administer. Use that key, or run the command on one of "
    "its machines. Users, keys and buckets are changed at the primary."
)
_OPERATORS_ONLY: Final = "This operation requires the operator's account."


class AdminCallRecord(NamedTuple):
    """A finished call of an endpoint, for the audit log. `error`: its code, "" for success."""

    context: RequestContext
    action: str
    resource: str
    remote: str
    status: int
    error: str


RecordAdminCall = Callable[[AdminCallRecord], object]


class AdminAuthenticator:
    """Authenticates and authorizes the calls of one process.

    `record_call` gets a record of each finished call. Without `bearers`, bearer tokens are refused.
    """

    def __init__(
        self,
        cluster: Cluster,
        callers: CredentialStore,
        sources: ClockAndIds,
        *,
        scraping: MetricsAccess = MetricsAccess(),  # noqa: B008 -- a value that cannot change
        record_call: RecordAdminCall = lambda _: None,
        bearers: BearerTokens | None = None,
    ) -> None:
        self._cluster = cluster
        self._credentials = callers
        self._sources = sources
        self._metrics_access = scraping
        self._record_call = record_call
        self._bearer_tokens = bearers
        self._throttle = LoginThrottle(sources.now_ms)
        self.admit: Callable[[], None] = do_nothing  # raises S3Error while the control state is outdated

    def handle(self, endpoint: Endpoint, path_parameters: Mapping[str, str]) -> Response:
        """One call from authentication to response. Exceptions are recorded, then raised: the application's error
        handlers turn them into responses."""
        context = self._new_context()
        action, resource, status, error = endpoint.action, "", 500, "InternalError"
        try:
            self._check_large_body(endpoint)
            content = read_body(endpoint.body_bytes_max)
            context = context._replace(caller=self.authenticate(content), facts=_request_facts())
            account, account_id = self._target_account(endpoint, context.caller)
            body = _parse_body(endpoint, content)
            resource = endpoint.arn(account_id, path_parameters, body)
            if getattr(body, "dry_run", False):
                action = f"DryRun{action}"
            call = AdminRequest(context, account, path_parameters, request.args, body, content)
            note_parameters(context.stages, endpoint, call)
            self._require_own_key(endpoint, context.caller)
            require_permissions(context, endpoint, account_id, path_parameters, body)
            result = _run_handler(endpoint, call)
            note_result(context.stages, endpoint, result)
            response = _to_response(endpoint, result)
            status, error = response.status_code, ""
        except Exception as raised:
            status, error = getattr(raised, "status", 500), getattr(raised, "code", type(raised).__name__)
            raise
        finally:
            self.record(context, action, resource, status, error)
        response.headers["x-amz-request-id"] = context.request_id
        return response

    def _require_own_key(self, endpoint: Endpoint, caller: Caller) -> None:
        """An attacker at the primary could create any identity at its follower, so those may only read here."""
        site = self._cluster.state().site
        if site.role != FOLLOWER or endpoint.method == "GET" or endpoint.only_reads:
            return
        if not (caller.root and caller.long_term_key in site.own_keys):
            raise S3Error(OWN_KEY_REQUIRED, _OWN_KEY_ONLY)

    def _new_context(self) -> RequestContext:
        request_id = self._sources.new_id()[-8:].hex().upper()
        return RequestContext(UNAUTHENTICATED, request_id, self._sources.now_ms(), RequestTrace())

    def record(self, context: RequestContext, action: str, resource: str, status: int, error: str) -> None:
        """Record a finished call, or one of its steps, for the audit log."""
        self._record_call(AdminCallRecord(context, action, resource, request.remote_addr or "", status, error))

    def _check_large_body(self, endpoint: Endpoint) -> None:
        """Before a large body is read, the caller must have signed the hash that the request declares for it.
        `authenticate` compares that hash with the body's own, as for every request."""
        length = request.content_length or _LARGE_BODY_BYTES + 1
        if endpoint.body_bytes_max > _LARGE_BODY_BYTES and length > _LARGE_BODY_BYTES:
            declared_hash = request.headers.get("x-amz-content-sha256", "")
            if not declared_hash:
                raise S3Error("AccessDenied", "Send x-amz-content-sha256 with a body of this size.")
            self._authenticate_signed(_signed_request_of_hash(declared_hash))

    def authenticate(self, content: bytes) -> Caller:
        """The caller, by signature or bearer token. `content`: the whole body.

        Raises S3Error: AccessDenied without credentials, the code of the fault for wrong ones, TooManyFailures while
        the address or the key is throttled.
        """
        return self._authenticate_signed(signed_request(content))

    def _authenticate_signed(self, signed: sigv4.SignedRequest) -> Caller:
        self.admit()
        if (token := bearer_token()) is not None:
            return self._throttle_guesses(_BEARER_THROTTLE_KEY, lambda: self._verify_bearer_token(token))
        signature = sigv4.parse_signature(signed, SIGNING_SERVICE)
        # Presigned URLs are refused: they live for up to a week and are made to be passed on.
        if signature is None or signature.expires_s is not None:
            raise S3Error("AccessDenied", f"Sign this request (SigV4, service {SIGNING_SERVICE}).")
        return self._throttle_guesses(signature.access_key, lambda: self._verify_signature(signature, signed))

    def _verify_signature(self, signature: sigv4.SignatureV4, signed: sigv4.SignedRequest) -> Caller:
        found = self._credentials.lookup(signature.access_key, signature.token)
        secret = None if found is None else found.secret  # without one, verify_signature raises InvalidAccessKeyId
        sigv4.verify_signature(signature, signed, secret, self._sources.now_ms() / 1000)
        if found is None:
            raise S3Error("InvalidAccessKeyId")
        return found.caller

    def _verify_bearer_token(self, text: str) -> Caller:
        if not text.startswith(BEARER_PREFIX):
            raise S3Error("InvalidBearerToken", "This is not a bearer token of the admin API.")
        token = None if self._bearer_tokens is None else self._bearer_tokens.verify(text)
        found = None if token is None else self._credentials.lookup(token.access_key)
        if token is None or found is None or found.secret is None or not token.is_for_secret(found.secret):
            raise S3Error("InvalidBearerToken", reason="the token's access key or its owner is deleted or disabled")
        return found.caller

    def caller_with_secret(self, access_key: str, secret: str) -> Caller:
        """The holder of a long-term access key, who typed it with its secret. Raises S3Error for wrong ones,
        TooManyFailures as `authenticate`. The attempt is recorded as the action SignIn."""
        context = self._new_context()
        try:
            caller = self._throttle_guesses(access_key, lambda: self._verify_secret(access_key, secret))
        except S3Error as error:
            if find_access_key_holder(self._cluster.state(), access_key):  # other text may be a misplaced secret
                context.stages.parameters = {"access_key": access_key}
            self.record(context, "SignIn", "", error.status, error.code)
            raise
        self.record(context._replace(caller=caller), "SignIn", "", 200, "")
        return caller

    def _verify_secret(self, access_key: str, secret: str) -> Caller:
        found = self._credentials.lookup(access_key)
        if found is None or found.secret is None:
            raise S3Error("InvalidAccessKeyId")
        if not hmac.compare_digest(found.secret.encode(), secret.encode("utf-8", "replace")):
            raise S3Error("SignatureDoesNotMatch", "The secret key is wrong.")
        return found.caller

    def may(self, endpoint: Endpoint, caller: Caller, path_parameters: Mapping[str, str]) -> bool:
        """Whether the caller's account and policies allow an endpoint. Nothing is recorded; a call is authorized
        again."""
        state = self._cluster.state()
        account = state.accounts[state.by_account_id[caller.account_id]]
        if endpoint.scope == SYSTEM_SCOPE and not account.root:
            return False
        account_id = "" if endpoint.scope == SYSTEM_SCOPE else account.account_id
        context = RequestContext(caller, "", self._sources.now_ms(), RequestTrace(), _request_facts())
        named = {name: path_parameters.get(name, "*") for name in re.findall(r"\{(\w+)\*?\}", endpoint.path)}
        resource = (
            "*" if endpoint.resource is not None and not path_parameters else endpoint.arn(account_id, named, None)
        )
        decision = evaluate(context, AuthorizationRequest(f"admin:{endpoint.action}", resource, account_id))
        if endpoint.s3_permissions:
            return not endpoint.deniable or decision.effect is not Effect.EXPLICIT_DENY
        return decision.allowed

    def _throttle_guesses(self, access_key: str, verify: Callable[[], Caller]) -> Caller:
        """The result of `verify`. Failed logins are counted by address and key; above a limit `verify` is not
        called."""
        address = request.remote_addr or ""
        self._throttle.check(address, access_key)
        try:
            caller = verify()
        except S3Error as error:
            if error.code in _FAILED_LOGIN_CODES:
                self._throttle.record_failure(address, access_key)
            raise
        self._throttle.record_success(address, access_key)
        return caller

    def _target_account(self, endpoint: Endpoint, caller: Caller) -> tuple[str, str]:
        """Name and id of the account a call is about: the caller's own, or for the operator's account the one that
        ?account= names. The id is "" for endpoints of the whole system. Raises AccessDenied."""
        state = self._cluster.state()
        own = state.accounts[state.by_account_id[caller.account_id]]
        if own.root:
            name = request.args.get("account", own.name)
            if name not in state.accounts:
                raise CommandRefused("NoSuchEntity", f"The account with name {name} cannot be found.")
            return name, "" if endpoint.scope == SYSTEM_SCOPE else state.accounts[name].account_id
        if endpoint.scope == SYSTEM_SCOPE or request.args.get("account", own.name) != own.name:
            raise S3Error("AccessDenied", _OPERATORS_ONLY)
        return own.name, own.account_id

    def is_metrics_open(self, authorization: str) -> bool:
        """Whether a request with this Authorization header may read /metrics without a signature."""
        return self._metrics_access.allows(authorization)

    def require_root(self) -> bytes:
        """The request's body. Raises S3Error unless the operator's root signed the request, with no session."""
        content = read_body()
        caller = self.authenticate(content)
        if not caller.root or caller.session is not None:
            raise S3Error("AccessDenied", "This operation requires the root account.")
        return content


def note_parameters(trace: RequestTrace, endpoint: Endpoint, call: AdminRequest) -> None:
    """Keep the path, query and body of a call for the audit log. Of a body without a shape, only the size is kept."""
    if endpoint.method == "GET":
        return
    query = {name: call.query[name] for name in ("account", *endpoint.query) if name in call.query}
    size = {"body_bytes": len(call.content)} if call.content else {}
    body = size if call.body is None else call.body.model_dump(mode="json", exclude_unset=True)
    trace.parameters = {**query, **call.path_parameters, **body}


def note_result(trace: RequestTrace, endpoint: Endpoint, result: object) -> None:
    """Keep the response of a call for the audit log."""
    if endpoint.method != "GET" and isinstance(result, BaseModel):
        trace.result = vars(result)


def require_permissions(
    context: RequestContext, endpoint: Endpoint, account_id: str, path_parameters: Mapping[str, str], body: Any
) -> None:
    """Raises AccessDenied unless the caller's policies allow this call. `account_id`: "" for the whole system."""
    target = AuthorizationRequest("", endpoint.arn(account_id, path_parameters, body), account_id)
    for permission in _authorization_requests(endpoint, target, path_parameters, body):
        is_optional = endpoint.s3_permissions and permission.action == f"admin:{endpoint.action}"
        if not is_optional or (endpoint.deniable and evaluate(context, permission).effect is Effect.EXPLICIT_DENY):
            require_allowed(context, permission)


def _authorization_requests(
    endpoint: Endpoint, target: AuthorizationRequest, path_parameters: Mapping[str, str], body: Any
) -> Iterator[AuthorizationRequest]:
    """Every permission a call needs. `target`: the call's resource and account."""
    entity = None if endpoint.entity is None else endpoint.entity(target.account_id, path_parameters)
    keys = NO_CONDITION_KEYS if endpoint.keys is None else endpoint.keys(path_parameters, body)
    yield with_entity_keys(replace(target, action=f"admin:{endpoint.action}", keys=keys), entity)
    if endpoint.extra_permissions is not None:
        for extra in endpoint.extra_permissions(target.account_id, path_parameters, body):
            action = f"admin:{extra.action or endpoint.action}"
            yield with_entity_keys(AuthorizationRequest(action, extra.resource, target.account_id, extra.keys), entity)


def _request_facts() -> RequestFacts:
    headers = {name.lower(): value for name, value in request.headers.items()}
    signed_by = ("", "") if bearer_token() is not None else ("REST-HEADER", "AWS4-HMAC-SHA256")
    return RequestFacts(headers, request.remote_addr or "", request.is_secure, *signed_by)


def bearer_token() -> str | None:
    """The request's bearer token, None without one (RFC 6750, 2.1)."""
    header = request.headers.get("Authorization", "")
    return header[len(_BEARER) :].strip() if header[: len(_BEARER)].lower() == _BEARER else None


def _parse_body(endpoint: Endpoint, content: bytes) -> Any:
    """The body as the endpoint's shape. Raises S3Error InvalidRequest, which names the first wrong field."""
    if endpoint.body is None:
        return None
    try:
        text = decode_text(content).strip() or "{}"
        parse_json(text)  # pydantic accepts duplicate keys
    except ValueError as error:
        raise S3Error("InvalidRequest", f"The request body {error}.") from None
    try:
        return endpoint.body.model_validate_json(text)
    except ValidationError as error:
        first = error.errors(include_url=False, include_context=False, include_input=False)[0]
        field = ".".join(str(part) for part in first["loc"])
        raise S3Error("InvalidRequest", f"{field}: {first['msg']}" if field else first["msg"]) from None


def _to_response(endpoint: Endpoint, result: BaseModel | RawResponse | None) -> Response:
    if result is None:
        return Response(status=204)
    if isinstance(result, RawResponse):
        return Response(result.content, endpoint.status, content_type=result.content_type)
    return json_response(result.model_dump(mode="json"), endpoint.status)


def read_body(bytes_max: int = ADMIN_BODY_BYTES_MAX) -> bytes:
    """The whole body of the request. Raises S3Error MaxMessageLengthExceeded."""
    content = request.stream.read(bytes_max + 1)
    if len(content) > bytes_max:
        raise S3Error("MaxMessageLengthExceeded")
    return bytes(content)


def signed_request(content: bytes) -> sigv4.SignedRequest:
    """The request as its signature covers it: with the raw target, not the decoded path."""
    return _signed_request_of_hash(sha256(content).hexdigest())


def _signed_request_of_hash(digest: str) -> sigv4.SignedRequest:
    path, _, query = str(request.environ["RAW_URI"]).partition("?")
    headers = {name.lower(): value for name, value in request.headers.items()}
    return sigv4.SignedRequest(request.method, path, query, headers, digest)


@dataclass(frozen=True, slots=True)
class AdminApi:
    """The contents of one role's admin API."""

    probed: Probes
    endpoints: Sequence[Endpoint] = ()


class _LazyRule(Rule):
    """Compiles the functions that build URLs only when one is called. For all routes they would take 1.7 MiB."""

    def _compile_builder(self, append_unknown: bool = True) -> Callable[..., tuple[str, str]]:
        compile_builder = super()._compile_builder
        return lambda rule, /, **values: compile_builder(append_unknown)(rule, **values)


def admin_application(
    authenticator: AdminAuthenticator,
    api: AdminApi,
    report: Callable[[BaseException], None],
) -> Flask:
    """The WSGI application. Errors are returned as {"error", "message"}; `report` gets unexpected exceptions."""
    flask = Flask("zapfs-admin", static_folder=None)
    flask.url_rule_class = _LazyRule
    # No CORS preflight succeeds, so pages of other origins cannot use the admin API.
    flask.config["PROVIDE_AUTOMATIC_OPTIONS"] = False
    flask.url_map.merge_slashes = False  # "//" in a path gets 404, not a redirect
    flask.before_request(_refuse_double_slash)
    blueprint = Blueprint("admin", __name__)
    _add_probe_routes(blueprint, authenticator, api.probed)
    if api.endpoints:
        add_routes(blueprint, authenticator.handle, with_openapi_endpoint(api.endpoints))
    _add_error_handlers(blueprint, report)
    flask.register_blueprint(blueprint)
    return flask


def _add_probe_routes(blueprint: Blueprint, authenticator: AdminAuthenticator, probes: Probes) -> None:
    @blueprint.get("/health")
    def health() -> Response:
        return Response("up\n", content_type="text/plain")

    @blueprint.get("/ready")
    def ready() -> Response:
        status, text, headers = probes.readiness(request.query_string.decode("latin-1"))
        return Response(text, status, headers, content_type="text/plain")

    @blueprint.get("/metrics")
    def metrics() -> Response:
        if not authenticator.is_metrics_open(request.headers.get("Authorization", "")):
            authenticator.require_root()
        text, content_type = probes.exposition()
        return Response(text, content_type=content_type)


def _refuse_double_slash() -> Response | None:
    """Flask routes "//v1" like "/v1", but a proxy's rule that blocks "/v1" may let "//v1" pass."""
    return _no_such_path() if str(request.environ["PATH_INFO"]).startswith("//") else None


def _no_such_path() -> Response:
    return error_response(404, "NoSuchPath", "The admin API has no such path.")


_STORE_ERROR_STATUS: Final = {Missing: 404, Conflict: 409, Full: 507}


def _run_handler(endpoint: Endpoint, call: AdminRequest) -> BaseModel | RawResponse | None:
    """The text of an outage names hosts, databases and shards, so it is only for those who operate the system."""
    try:
        return endpoint.handler(call)
    except Unavailable as error:
        if call.call.caller.root or endpoint.scope == SYSTEM_SCOPE or isinstance(error, RemoteUnavailable):
            raise
        warn("admin request failed", error)
        error.args = (_UNAVAILABLE,)
        raise


def _add_error_handlers(blueprint: Blueprint, report: Callable[[BaseException], None]) -> None:
    @blueprint.app_errorhandler(404)
    def unknown(_: Exception) -> Response:
        return _no_such_path()

    @blueprint.app_errorhandler(405)
    def not_allowed(_: Exception) -> Response:
        return error_response(405, "MethodNotAllowed", "This path does not support this method.")

    @blueprint.app_errorhandler(Exception)
    def failed(error: Exception) -> Response:
        if isinstance(error, S3Error | CommandRefused):
            response = error_response(error.status, error.code, error.message)
            response.headers.update(getattr(error, "headers", {}))
            if error.status == 401:  # only wrong bearer tokens get 401 (RFC 6750, 3.1)
                response.headers["WWW-Authenticate"] = 'Bearer error="invalid_token"'
            return response
        if isinstance(error, StoreError):
            status = next((s for kind, s in _STORE_ERROR_STATUS.items() if isinstance(error, kind)), 503)
            return error_response(status, type(error).__name__, str(error))
        report(error)
        return error_response(500, "InternalError", "Internal error. The server log has the traceback.")
