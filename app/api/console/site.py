"""Routing, sign-in and sign-out, protection against cross-site requests, and error pages.

Cookies are not isolated by port, so even a page in a public bucket on this host's S3 port is untrusted. There are two
threats from untrusted pages:

- Cross-site request forgery. Every request that changes state must carry the `csrf` value, which only console pages
  contain, and must not come from another origin.
- Session fixation through a planted cookie. A request with two session cookies is rejected. Over HTTPS, the cookie name
  has the "__Host-" prefix, so only this host can set it.
"""

import json
from collections.abc import Callable, Mapping
from functools import partial
from hashlib import sha256
from hmac import compare_digest
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import quote, unquote, urlsplit

from flask import Blueprint, Flask, Response, current_app, g, redirect, render_template, request, send_from_directory
from jinja2 import StrictUndefined
from werkzeug.exceptions import HTTPException

from app.api.console import formats, pages, provider_sign_in
from app.api.console.buckets.policy_editor import policy_warning
from app.api.console.context import ApiError, ConsoleContext, ConsoleParts, SessionKey, done_text
from app.api.console.health import Banner
from app.api.console.pages import Page
from app.api.console.people import providers
from app.api.console.provider_sign_in import SIGNED_OUT_COOKIE, SIGNED_OUT_SECONDS, ProviderSignIn
from app.api.console.sessions import COOKIE_CHARS_MAX, NAME, CookieSeal
from app.api.console.sign_in import SignIn, chosen_arn
from app.api.console.snapshots.contents import READING_PAGES, show_alias
from app.api.console.sub_path import serve_below
from app.api.console.texts import LANGUAGE, say, texts_below
from app.core.errors import CommandRefused, S3Error, StoreError
from app.core.limits import CONSOLE_FORM_BYTES_MAX, CONSOLE_SESSION_SECONDS
from app.core.snapshot_rules import ALIAS_SUFFIX
from app.runtime.presence import is_file
from app.services.auth.viewers import Viewer
from app.services.cluster.redundancy_history import has_stalled
from app.services.context import Caller

PREFIX: Final = "/console"
_STATIC: Final = Path(__file__).parent / "static"
_TYPES: Final = {".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml"}
_HEADERS: Final = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob:; "
    "media-src 'self' blob:; connect-src 'self'; frame-src 'self'; form-action 'self'; base-uri 'none'; "
    "frame-ancestors 'none'",
    "X-Frame-Options": "DENY",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cache-Control": "no-store",
}
_ENDED: Final = frozenset({"ExpiredToken", "InvalidToken", "InvalidAccessKeyId"})
"""Errors of a session that has ended: its time is over, or its user or key was disabled or deleted."""


class Authenticators(NamedTuple):
    """How people come in. `caller_of(access_key, token)`: raises S3Error when the session has ended. `provider`: None
    without an OIDC provider."""

    cookies: CookieSeal
    caller_of: Callable[[str, str], Caller]
    sign_in: SignIn
    provider: ProviderSignIn | None = None


def add_console(
    flask: Flask, parts: ConsoleParts, auth: Authenticators, report: Callable[[BaseException], None]
) -> None:
    """Add the console to the admin application. `report` gets unexpected exceptions."""
    site = _Site(parts, auth, report)
    blueprint = Blueprint("console", __name__, template_folder="templates")
    flask.jinja_env.undefined = StrictUndefined
    flask.jinja_env.trim_blocks = flask.jinja_env.lstrip_blocks = True
    flask.jinja_env.filters.update(formats.FILTERS)
    version = _static_version()
    flask.jinja_env.globals.update(
        say=say,
        policy_warning=policy_warning,
        texts_below=texts_below,
        language=LANGUAGE,
        static=lambda name: f"{PREFIX}/static/{version}/{name}",
        done_text=done_text,
        menu=pages.MENU,
        problem_of=Banner().problem,
        has_stalled=has_stalled,
    )
    blueprint.add_url_rule("/", "start", lambda: redirect(f"{PREFIX}/"))
    blueprint.add_url_rule(PREFIX, "without-slash", lambda: redirect(f"{PREFIX}/"))  # Flask's own has the inner port
    blueprint.add_url_rule(f"{PREFIX}/static/<version>/<path:name>", "static", _send_static)
    blueprint.add_url_rule(f"{PREFIX}/sign-in", "sign-in", site.show_sign_in)
    blueprint.add_url_rule(f"{PREFIX}/sign-in", "signed-in", site.sign_in, methods=["POST"])
    if auth.provider is not None:
        blueprint.add_url_rule(f"{PREFIX}/sign-in/provider", "to-provider", partial(site.to_provider, auth.provider))
        blueprint.add_url_rule(provider_sign_in.CALLBACK, "back", partial(site.back_from_provider, auth.provider))
    blueprint.add_url_rule(f"{PREFIX}/sign-out", "sign-out", site.sign_out, methods=["POST"])
    for number, page in enumerate(pages.PAGES):
        blueprint.add_url_rule(PREFIX + page.rule, f"page {number}", partial(site.show, page), methods=[page.method])
    blueprint.add_url_rule(f"{PREFIX}/<path:rest>", "unknown", site.show_unknown, methods=["GET", "POST"])
    blueprint.before_request(_refuse_foreign_page)
    blueprint.after_request(_add_headers)
    blueprint.register_error_handler(Exception, site.failed)
    flask.register_blueprint(blueprint)
    if parts.base:
        serve_below(flask, parts.base)


class _Site:
    def __init__(self, parts: ConsoleParts, auth: Authenticators, report: Callable[[BaseException], None]) -> None:
        self._parts = parts
        self._auth = auth
        self._report = report

    def show(self, page: Page, **parameters: str) -> Any:
        """A page of the table, for a signed-in person."""
        key = self._session_key()
        if key is None:
            return self._to_sign_in()
        if request.method not in ("GET", "HEAD") and not compare_digest(_sent_csrf(), key.csrf):
            raise ApiError(403, "AccessDenied", say("site.form_too_old"))
        if parameters.get("bucket", "").endswith(ALIAS_SUFFIX) and page.rule not in READING_PAGES:
            return show_alias(self._context(key), page.rule, parameters["bucket"])
        return page.show(self._context(key), **parameters)

    def show_unknown(self, rest: str) -> Any:
        """The page for addresses that do not exist."""
        raise ApiError(404, "NoSuchPage", say("site.no_such_page", path=rest[:200]))

    def _session_key(self) -> SessionKey | None:
        value = _cookie(NAME)
        return self._auth.cookies.read(value) if value else None

    def _context(self, key: SessionKey) -> ConsoleContext:
        caller = self._auth.caller_of(key.access_key, key.token)
        viewer = Viewer(request.remote_addr or "", request.is_secure)
        console: ConsoleContext = ConsoleContext(
            self._parts, key, caller, viewer, urlsplit(f"//{request.host}").hostname or ""
        )
        g.console = console
        return console

    # --- signing in and out

    def show_sign_in(self) -> Response:
        """The form."""
        return self._sign_in_page()

    def sign_in(self) -> Any:
        """Begin a session, or show the form again with the reason why not."""
        request.max_content_length = CONSOLE_FORM_BYTES_MAX
        viewer = Viewer(request.remote_addr or "", request.is_secure)
        try:
            token = self._auth.sign_in.begin(request.form, viewer)
        except (S3Error, CommandRefused, ApiError) as error:
            response = self._sign_in_page(error.message or error.code)
            response.status_code = getattr(error, "status", 403)
            return response
        return self._begin(token, request.form.get("next", ""))

    def to_provider(self, provider: ProviderSignIn) -> Any:
        """Send the browser to the OIDC provider."""
        origin, following = request.host_url.rstrip("/"), _local_path(request.args.get("next", ""))
        is_test = "test" in request.args
        role = provider_sign_in.TEST if is_test else chosen_arn(request.args.get("role", ""))
        try:
            address, value = provider.begin(origin, following, role, fresh=is_test or bool(_cookie(SIGNED_OUT_COOKIE)))
        except ApiError as error:
            return self._sign_in_page(error.message)
        response = redirect(address, 303)
        _set_cookie(response, provider_sign_in.COOKIE, value, provider_sign_in.SECONDS_MAX)
        return response

    def back_from_provider(self, provider: ProviderSignIn) -> Any:
        """Begin a session for a person whom the provider sent back."""
        viewer = Viewer(request.remote_addr or "", request.is_secure)
        try:
            identity, role, following = provider.finish(_cookie(provider_sign_in.COOKIE), request.args)
            if role == provider_sign_in.TEST:
                response = self.show(Page("GET", "", partial(providers.show_token_test, identity=identity)))
            else:
                response = self._begin(provider.session(identity, role, viewer), following)
                _set_cookie(response, SIGNED_OUT_COOKIE, "", 0)
        except ApiError as error:
            response = self._sign_in_page(error.message)
            _set_cookie(response, SIGNED_OUT_COOKIE, "1", SIGNED_OUT_SECONDS)  # the person may have another identity
        _set_cookie(response, provider_sign_in.COOKIE, "", 0)
        return response

    def _begin(self, token: str, following: str) -> Any:
        """Begin a session in this browser, and show the page asked for."""
        value = self._auth.cookies.write(token)
        if len(value) > COOKIE_CHARS_MAX:
            return self._sign_in_page(say("site.session_too_large"))
        response = redirect(_local_path(following), 303)
        _set_cookie(response, NAME, value, CONSOLE_SESSION_SECONDS)
        return response

    def sign_out(self) -> Any:
        """End the session in this browser."""
        response = redirect(f"{PREFIX}/sign-in", 303)
        _set_cookie(response, NAME, "", 0)
        if self._auth.provider is not None:
            _set_cookie(response, SIGNED_OUT_COOKIE, "1", SIGNED_OUT_SECONDS)
        return response

    def _to_sign_in(self, reason: str = "") -> Any:
        if wants_json():
            return _json_error(401, "SignedOut", say("site.signed_out"))
        path = request.full_path.rstrip("?") if request.method == "GET" else _page_of_form(self._parts.base)
        return redirect(f"{PREFIX}/sign-in?next={quote(path, safe='')}{reason}", 303)

    def _sign_in_page(self, error: str = "") -> Response:
        return Response(
            render_template(
                "sign_in.html",
                error=error,
                ended="ended" in request.args,
                next=_local_path(request.values.get("next", "")),
                options=self._auth.sign_in.options(),
                choice=request.values.get("as", "").strip()[:200],
                access_key=request.form.get("access_key", ""),
            ),
            mimetype="text/html",
        )

    # --- errors

    def failed(self, error: Exception) -> Any:
        """The page, or for scripts the JSON, that says why a request failed."""
        failure = self._as_api_error(error)
        if failure.code in _ENDED:
            return self._to_sign_in("&ended")
        if wants_json():
            return _json_error(failure.status, failure.code, failure.message, failure.request_id)
        console = g.get("console")
        text = render_template("error.html", console=console, error=failure)
        return Response(text, failure.status, mimetype="text/html")

    def _as_api_error(self, error: Exception) -> ApiError:
        if isinstance(error, ApiError):
            return error
        if isinstance(error, S3Error | CommandRefused):
            return ApiError(error.status, error.code, error.message)
        if isinstance(error, StoreError):
            is_signed_in = "console" in g  # the text can name the addresses of nodes
            return ApiError(503, type(error).__name__, str(error) if is_signed_in else say("site.unavailable"))
        details = getattr(error, "response", None)  # botocore's ClientError
        if isinstance(details, Mapping) and "Error" in details:
            about, more = details["Error"], details.get("ResponseMetadata", {})
            status = int(more.get("HTTPStatusCode", 500))
            return ApiError(status, about.get("Code", ""), about.get("Message", ""), more.get("RequestId", ""))
        if isinstance(error, HTTPException) and error.code and error.code < 500:
            return ApiError(error.code, error.name, error.description or "")
        self._report(error)
        return ApiError(500, "InternalError", say("site.bug"))


def _refuse_foreign_page() -> None:
    """Raises ApiError for a request that changes something and that a page of another origin caused the browser to
    send."""
    if request.method in ("GET", "HEAD"):
        return
    details = request.headers.get("Sec-Fetch-Site")  # browsers send it over HTTPS and on loopback
    origin = request.headers.get("Origin")
    if details is not None:
        foreign = details != "same-origin"
    else:
        foreign = origin is not None and urlsplit(origin).netloc != request.host
    if foreign and details is None and urlsplit(origin or "").hostname == urlsplit(f"//{request.host}").hostname:
        raise ApiError(403, "AccessDenied", say("site.other_port", origin=origin, host=request.host))
    if foreign:
        raise ApiError(403, "AccessDenied", say("site.foreign_page"))


def _page_of_form(base: str) -> str:
    """The page from which a form was submitted. Editors restore their text when it is opened with #draft."""
    page = urlsplit(request.referrer or "")
    page = page._replace(path=page.path.removeprefix(base))
    adapter = current_app.url_map.bind("")
    if not page.path.startswith(f"{PREFIX}/") or adapter.match(unquote(page.path), "GET")[0].endswith(".unknown"):
        return f"{PREFIX}/"  # also for a page that was itself the result of a form
    return f"{page.path}{'?' if page.query else ''}{page.query}#draft"


def wants_json() -> bool:
    """Whether a script of the console asks, not a person's browser."""
    return request.headers.get("Accept", "").startswith("application/json")


def _sent_csrf() -> str:
    """From a header for scripts, otherwise from the form."""
    sent = request.headers.get("x-csrf")
    if sent is None:
        request.max_content_length = CONSOLE_FORM_BYTES_MAX
        sent = request.form.get("csrf", "")
    return sent if sent.isascii() else ""


def _cookie(name: str) -> str:
    """The cookie's value, "" without one, and for two of the name."""
    sent = (item.strip().partition("=") for item in request.headers.get("Cookie", "").split(";"))
    values = [value for each, _, value in sent if each == _cookie_name(name)]
    return values[0] if len(values) == 1 else ""


def _cookie_name(name: str) -> str:
    return f"__Host-{name}" if request.is_secure else name


def _set_cookie(response: Any, name: str, value: str, seconds: int) -> None:
    """Set a cookie that no script can read, for `seconds`; 0 deletes it."""
    response.set_cookie(
        _cookie_name(name), value, seconds, path="/", secure=request.is_secure, httponly=True, samesite="Lax"
    )


def _local_path(path: str) -> str:
    """A path of the console, whatever an address asks for."""
    return path if path.startswith(f"{PREFIX}/") and "\\" not in path and "\n" not in path else f"{PREFIX}/"


def _json_error(status: int, code: str, message: str, request_id: str = "") -> Response:
    text = json.dumps({"error": code, "message": message, "request_id": request_id})
    return Response(text, status, mimetype="application/json")


def _add_headers(response: Response) -> Response:
    """A page may have set other values, such as for previews."""
    for name, value in _HEADERS.items():
        response.headers.setdefault(name, value)
    return response


def _send_static(version: str, name: str) -> Response:
    """A style or script. Its address changes with its content, so browsers keep it."""
    response = send_from_directory(_STATIC, name, mimetype=_TYPES.get(Path(name).suffix))
    response.headers["Cache-Control"] = "public, max-age=31536000, immutable"
    return response


def _static_version() -> str:
    files = sorted(path for path in _STATIC.rglob("*") if is_file(path))
    return sha256(b"".join(path.read_bytes() for path in files)).hexdigest()[:12]
