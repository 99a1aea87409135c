"""Builds the web console into the admin application of a process."""

from collections.abc import Mapping, Sequence
from functools import partial
from secrets import token_urlsafe
from time import monotonic
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from flask import Flask, g, has_request_context

from app.adapters.kms.local import Sealer, SessionTokens
from app.adapters.node_http import KeptConnections
from app.adapters.s3_client import S3Clients
from app.api.admin.app import AdminAuthenticator
from app.api.admin.endpoints import SYSTEM_SCOPE, Endpoint
from app.api.console.context import ConsoleParts, MayCall
from app.api.console.provider_sign_in import ProviderSignIn
from app.api.console.sessions import CookieSeal
from app.api.console.sign_in import SignIn, SignInOptions
from app.api.console.site import Authenticators, add_console
from app.config.settings import DEV_ACCESS_KEY, DEV_SECRET_KEY
from app.config.values import Bind
from app.core.errors import CommandRefused, S3Error
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.operations.node import credentials
from app.ports.cluster import Cluster
from app.ports.nodes import ConsoleNodes
from app.services.auth.authentication import CredentialStore
from app.services.context import Caller, RequestContext, RequestTrace
from app.services.iam.sts import SecurityTokenService, SessionIssuer
from roles.admin.sessions import session_reader
from roles.control.sealing import viewer_seal
from roles.node import tls
from roles.node.inherited_config import InheritedConfig
from roles.node.process import WorkerProcess

_OF_GATEWAYS: Final = {
    "ListJobs": "/jobs",
    "GetJob": "/jobs/{job}",
    "CancelJob": "/jobs/{job}",
    **dict.fromkeys(
        (
            *("CreateSnapshot", "ListSnapshots", "LockSnapshot", "DeleteSnapshot", "DiffSnapshots", "ReadSnapshot"),
            *("PutSnapshotSchedule", "DeleteSnapshotSchedule", "RestoreBucket", "CloneSnapshot"),
        ),
        "/buckets/{bucket}/snapshots/{snapshot}",
    ),
}
"""The resource of each action that any account can use, but whose endpoint a manager does not have."""


class ConsoleDeps(NamedTuple):
    """The dependencies of the web console. `endpoints`: of this process's admin API."""

    cluster: Cluster
    sealer: Sealer
    authenticator: AdminAuthenticator
    endpoints: Sequence[Endpoint]
    nodes: ConsoleNodes


def add(flask: Flask, running: WorkerProcess, deps: ConsoleDeps) -> None:
    """Add the console, unless it is turned off. Its pages call the other endpoints of `flask`."""
    if running.config.settings.web_console:
        _add(flask, running, deps)


def _add(flask: Flask, running: WorkerProcess, deps: ConsoleDeps) -> None:
    settings, tokens = running.config.settings, SessionTokens(deps.sealer)
    store = CredentialStore(deps.cluster, deps.sealer.unseal, session_reader(deps.cluster, tokens))
    http, viewers = KeptConnections(), viewer_seal(deps.sealer)
    clients = S3Clients(
        http, settings.region, lambda: g.console.viewer_headers() if has_request_context() and "console" in g else {}
    )
    sts = _token_service(deps, tokens)

    def secret_of(access_key: str) -> str | None:
        found = store.lookup(access_key)
        return None if found is None else found.secret

    def caller_of(access_key: str, token: str) -> Caller:
        found = store.lookup(access_key, token)
        assert found is not None  # a token that opens has a holder, or lookup raises
        return found.caller

    parts = ConsoleParts(
        admin=flask.wsgi_app,
        may=_may(deps),
        http=http,
        nodes=deps.nodes,
        s3_client=clients.client,
        secret_of=secret_of,
        s3_url=partial(public_s3_url, running.config, deps.nodes),
        viewers=viewers,
        now_ms=now_ms,
        region=settings.region,
        cluster=bool(settings.node_id),
        s3_url_guessed=not settings.public_s3_url,
        base=urlsplit(settings.public_console_url).path,
        link_key=partial(_link_key, deps, sts),
        issuer=settings.oidc_issuer,
    )
    options = SignInOptions(
        example=(DEV_ACCESS_KEY, DEV_SECRET_KEY) if settings.dev else ("", ""),
        provider=settings.oidc_button if settings.oidc_issuer else "",
        roles=settings.oidc_roles,
    )
    sign_in = SignIn(partial(_begin_session, deps, sts), http, deps.nodes, viewers, options)
    box = deps.sealer.box("console cookie")
    cookies = CookieSeal(box.seal, box.open, tokens.open)
    add_console(
        flask,
        parts,
        Authenticators(cookies, caller_of, sign_in, _provider(running, sign_in, deps.sealer)),
        lambda error: running.log.failure("console page failed", error),
    )


def _provider(running: WorkerProcess, sign_in: SignIn, sealer: Sealer) -> ProviderSignIn | None:
    """The OIDC provider at which people can sign in."""
    settings = running.config.settings
    if not settings.oidc_issuer:
        return None
    # Here, because of the memory of what they load.
    from app.adapters.identity_providers import IssuerHttpClient
    from app.adapters.oidc_sign_in import OidcClient, OidcSignIn

    client = OidcClient(
        settings.oidc_issuer, settings.oidc_client_id, settings.oidc_client_secret, settings.oidc_scopes
    )
    provider = OidcSignIn(
        client,
        IssuerHttpClient(own_machine=settings.dev, ca_file=settings.identity_ca_file),
        monotonic,
        lambda reason: running.log.write("warning", "sign-in provider refused a code", reason=reason),
    )
    box = sealer.box("console sign-in")
    return ProviderSignIn(
        provider, sign_in, box.seal, box.open, lambda: token_urlsafe(32), now_ms, settings.public_console_url
    )


def public_s3_url(config: InheritedConfig, nodes: ConsoleNodes, host: str) -> str:
    """Where people reach S3 who reached the console at `host`."""
    settings = config.settings
    own = f"{tls.scheme(settings, tls.S3)}://{Bind(host, config.s3_port)}"
    url = (settings.public_s3_url or (nodes.s3().url if settings.node_id else own)).lower()
    # Signatures cover the Host header, which browsers send in lower case and without the default port.
    return url.removesuffix(":443" if url.startswith("https:") else ":80")


def _may(deps: ConsoleDeps) -> MayCall:
    by_action = {endpoint.action: endpoint for endpoint in deps.endpoints}

    def may(caller: Caller, action: str, parameters: Mapping[str, str]) -> bool:
        if action in _OF_GATEWAYS:
            path = _OF_GATEWAYS[action]
            if action == "RestoreBucket" and "snapshot" not in parameters:
                path = "/buckets/{bucket}"
            return deps.authenticator.may(Endpoint("GET", path, action, "", lambda _: None), caller, parameters)
        # What other nodes serve is shown to the operator's users who may do it everywhere, and decided there for all.
        elsewhere = Endpoint("GET", "/", action, "", lambda _: None, SYSTEM_SCOPE, resource=lambda *_: "*")
        return deps.authenticator.may(by_action.get(action, elsewhere), caller, parameters)

    return may


def _token_service(deps: ConsoleDeps, tokens: SessionTokens) -> SecurityTokenService:
    issuer = SessionIssuer(deps.cluster, tokens.seal, CLOCK_AND_IDS, credentials.generator())
    return SecurityTokenService(deps.cluster, issuer)


def _begin_session(deps: ConsoleDeps, sts: SecurityTokenService, access_key: str, secret: str) -> str:
    caller = deps.authenticator.caller_with_secret(access_key, secret)
    return sts.console_session(RequestContext(caller, "", now_ms(), RequestTrace())).token


def _link_key(
    deps: ConsoleDeps, sts: SecurityTokenService, call: RequestContext, bucket: str, key: str, seconds: int
) -> tuple[str, str, str]:
    """The credentials outlast the sign-in, so their creation is audited."""
    record = partial(deps.authenticator.record, call, "CreateShareLink", f"arn:aws:s3:::{bucket}/{key}")
    call.stages.parameters = {"seconds": seconds}
    try:
        issued = sts.link_session(call, bucket, key, seconds)
    except (S3Error, CommandRefused) as error:
        record(error.status, error.code)
        raise
    call.stages.result = {"access_key": issued.session.access_key}
    record(201, "")
    return issued.session.access_key, issued.session.secret, issued.token
