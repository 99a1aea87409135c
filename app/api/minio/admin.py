"""MinIO's admin API: the table of its routes, authentication, and errors in the form that its clients display.

A call is authenticated before its handler runs, and the handler authorizes it before any key is derived.
"""

from collections.abc import Callable, Mapping
from hashlib import sha256
from typing import Final
from urllib.parse import parse_qs

from app.api.iam.app import QueryOutcome
from app.api.minio import policies, server, service_accounts, users
from app.api.minio.request import AdminCall, AdminDeps, AdminRoute, invalid, json_response
from app.api.minio.unsupported import unsupported_call
from app.api.wsgi import Request, Response, read_whole
from app.core.auth.sigv4 import SignedRequest
from app.core.errors import CommandRefused, Conflict, Full, S3Error, Unavailable, s3_error_of
from app.core.limits import POLICY_BYTES_MAX
from app.services.auth.authentication import VERIFIED_ANONYMOUS, VerifiedCaller
from app.services.context import ANONYMOUS_CALLER, Caller, RequestContext
from app.services.iam.minio_identities import MinioIdentities

_ADMIN: Final = "/minio/admin/"
PREFIX: Final = f"{_ADMIN}v3/"
ROUTES: Final[Mapping[tuple[str, str], AdminRoute]] = {
    (route.method, PREFIX + route.path): route
    for route in (*users.ROUTES, *policies.ROUTES, *service_accounts.ROUTES, *server.ROUTES)
}
BODY_BYTES_MAX: Final = POLICY_BYTES_MAX  # the largest bodies contain a policy
_PARAMETERS_MAX: Final = 1_000
_ERRORS: Final[Mapping[str, tuple[str, int]]] = {
    "NoSuchUser": ("XMinioAdminNoSuchUser", 404),
    "NoSuchGroup": ("XMinioAdminNoSuchGroup", 404),
    "NoSuchPolicy": ("XMinioAdminNoSuchPolicy", 404),
    "NoSuchServiceAccount": ("XMinioInvalidIAMCredentials", 404),
    "AccessKeyInUse": ("XMinioInvalidIAMCredentials", 403),
    "GroupNotEmpty": ("XMinioAdminGroupNotEmpty", 400),
    "PolicyInUse": ("XMinioIAMPolicyInUse", 400),
    "AlreadyApplied": ("XMinioAdminPolicyChangeAlreadyApplied", 400),
    "InvalidInput": ("XMinioAdminInvalidArgument", 400),
    "MalformedPolicyDocument": ("XMinioMalformedIAMPolicy", 400),
    "OtherVersion": ("XMinioAdminVersionMismatch", 426),  # newer clients then repeat the call with version 3
}
"""Code of a refusal -> the code and status that MinIO's clients know."""


class MinioAdminApi:
    """The admin API of one worker process."""

    def __init__(self, deps: AdminDeps) -> None:
        self._deps = deps

    def answer(self, request: Request, call: RequestContext, note: Callable[[QueryOutcome], None]) -> Response:
        """The response. `call`: anonymous so far. `note` gets the outcome. Raises only unexpected exceptions."""
        path, identity = request.target.partition("?")[0], VERIFIED_ANONYMOUS
        route = ROUTES.get((request.method, path))
        operation = f"minio:{route.operation}" if route else "UnsupportedMinioCall"
        try:
            if route is None:
                raise _without_route(path)
            body = _read_body(request)
            identity = self._authenticate(request, body, call.now_ms)
            note(QueryOutcome(operation, identity, None))
            facts = call.facts._replace(auth_type=identity.auth_type, signature_version=identity.signature_version)
            return self._run(route, request, body, call._replace(caller=identity.caller, facts=facts))
        except S3Error as raised:
            error, code, status = raised, raised.code, raised.status
        except (Conflict, Full, Unavailable) as raised:
            error = s3_error_of(raised)
            code, status = error.code, error.status
        except CommandRefused as raised:
            code, status = _ERRORS.get(raised.code, (raised.code, raised.status))
            error = S3Error("InvalidRequest", raised.message, reason=f"{raised.code}: {raised.message}")
        note(QueryOutcome(operation, identity, error))
        document = {"Code": code, "Message": error.message, "Resource": path, "RequestId": call.request_id}
        response = json_response(document, status)
        response.headers += [("Retry-After", "1")] if status == 503 else []
        return Response(status, response.headers) if request.method == "HEAD" else response

    def _authenticate(self, request: Request, body: bytes, now_ms: int) -> VerifiedCaller:
        path, _, query = request.target.partition("?")
        signed = SignedRequest(request.method, path, query, request.headers, sha256(body).hexdigest())
        identity = self._deps.authenticator.authenticate_query(signed, "s3", now_ms)
        if identity.caller is ANONYMOUS_CALLER or identity.signature_age_ms is not None:
            # Presigned URLs live for up to a week and are made to be passed on.
            raise S3Error("AccessDenied", "Sign this request with the Authorization header.")
        return identity

    def _run(self, route: AdminRoute, request: Request, body: bytes, context: RequestContext) -> Response:
        deps = self._deps
        if deps.submitter.cluster.state().cluster_id:
            deps.catch_up()  # the previous command of a script may have gone to another gateway
        token = request.headers.get("x-amz-security-token", "")
        credential = deps.credentials.lookup(context.caller.access_key_id, token)
        if credential is None or credential.secret is None or _ids(credential.caller) != _ids(context.caller):
            raise S3Error("InvalidAccessKeyId")
        account = deps.submitter.cluster.state().by_account_id[context.caller.account_id]
        identities = MinioIdentities(deps.submitter, deps.secrets, account)
        context, query = context._replace(caller=credential.caller), _parse_query(route, request.target)
        context.stages.parameters = {name: ",".join(values) for name, values in query.items()}
        call = AdminCall(deps, context, identities, query, body, credential.secret, route.actions)
        return route.handler(call)


def _ids(caller: Caller) -> tuple[str, str]:
    return caller.account_id, caller.identity.unique_id


def _without_route(path: str) -> Exception:
    if path.startswith(_ADMIN) and not path.startswith(PREFIX):
        return CommandRefused("OtherVersion", "ZapFS serves version 3 of MinIO's admin API only; or use `zapfs admin`.")
    return unsupported_call(path)


def _read_body(request: Request) -> bytes:
    declared = request.body.length
    most = BODY_BYTES_MAX if declared is None else declared
    content = read_whole(request.body, most) if most <= BODY_BYTES_MAX else None
    if content is None:
        raise S3Error("MaxMessageLengthExceeded", f"The body exceeds {BODY_BYTES_MAX} bytes.")
    body = bytearray(content.length or 0)
    content.receive(memoryview(body))
    return bytes(body)


def _parse_query(route: AdminRoute, target: str) -> dict[str, list[str]]:
    """Parameters with an empty value are left out."""
    try:
        query = parse_qs(target.partition("?")[2], errors="strict", max_num_fields=_PARAMETERS_MAX)
    except ValueError:
        raise invalid(f"The query is not UTF-8, or has more than {_PARAMETERS_MAX} parameters.") from None
    if unknown := query.keys() - route.parameters:
        raise S3Error("NotImplemented", f"ZapFS does not support the option {min(unknown)[:64]!a} of this call.")
    return query
