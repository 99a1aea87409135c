"""OIDC sign-in: the redirect to the provider, and the callback with the authorization code.

The sign-in state is kept in a separate encrypted cookie for ten minutes, so the callback URL does not work in another
browser.
"""

import json
import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Mapping
from hmac import compare_digest
from typing import Final, NamedTuple

from app.api.console.context import ApiError
from app.api.console.sign_in import SignIn
from app.api.console.texts import say
from app.core.errors import Corrupt
from app.ports.identity import IdentityRefused, ProvenIdentity, SignInAttempt, SignInProvider
from app.services.auth.viewers import Viewer
from app.services.iam.external_users import is_role_arn

COOKIE: Final = "zapfs-sign-in"
SECONDS_MAX: Final = 600
CALLBACK: Final = "/console/sign-in/callback"
SIGNED_OUT_COOKIE: Final = "zapfs-signed-out"
"""Set by Sign out, so that the provider asks for credentials at the next sign-in."""
SIGNED_OUT_SECONDS: Final = 365 * 86_400
TEST: Final = "test"
"""In place of a role: show the outcome on the Providers page, and keep the current session."""


class _Begun(NamedTuple):
    """What the cookie holds. `following`: the page to show afterwards. `role`: the ARN of the chosen role
    or account, "" for none."""

    attempt: SignInAttempt
    following: str
    role: str
    expires_ms: int


class ProviderSignIn(NamedTuple):
    """Signs users in through an OIDC provider.

    `seal`, `unseal`: a cipher for this purpose alone. `random()`: an unpredictable text of 43 characters. `origin`:
    of the console as browsers see it, "" for the address in the request.
    """

    provider: SignInProvider
    sign_in: SignIn
    seal: Callable[[bytes], bytes]
    unseal: Callable[[bytes], bytes]
    random: Callable[[], str]
    now_ms: Callable[[], int]
    origin: str = ""

    def begin(self, origin: str, following: str, role: str, *, fresh: bool) -> tuple[str, str]:
        """The provider's page for a new sign-in, and the value of the cookie. Raises ApiError."""
        if role != TEST and is_role_arn(role) and role not in self.sign_in.options().roles:
            raise ApiError(400, "InvalidRequest", say("site.provider.no_such_role"))
        redirect_uri = f"{self.origin or origin}{CALLBACK}"
        attempt = SignInAttempt(self.random(), self.random(), self.random(), redirect_uri, fresh)
        begun = _Begun(attempt, following, role, self.now_ms() + SECONDS_MAX * 1000)
        try:
            address = self.provider.address(attempt)
        except IdentityRefused as refused:
            raise ApiError(502, refused.code, refused.message) from None
        kept = [attempt[:4], *begun[1:]]  # without `fresh`: the callback can reach a manager of 0.3.0
        return address, urlsafe_b64encode(self.seal(json.dumps(kept).encode())).decode("ascii")

    def finish(self, cookie: str, query: Mapping[str, str]) -> tuple[ProvenIdentity, str, str]:
        """Who signed in, the chosen role, and the page to show. `query`: of the callback. Raises ApiError."""
        begun = self._read(cookie)
        if begun is None or not compare_digest(query.get("state", "").encode(), begun.attempt.state.encode()):
            raise ApiError(400, "InvalidRequest", say("site.provider.too_late"))
        if "code" not in query:
            denied = query.get("error") == "access_denied"
            error = re.sub(r"[^a-z_]", "", query.get("error", ""))[:64]
            raise ApiError(
                403, "AccessDenied", say("site.provider.denied") if denied else say("site.provider.failed", error=error)
            )
        try:
            identity = self.provider.identity(begun.attempt, query["code"])
        except IdentityRefused as refused:
            raise ApiError(502, refused.code, refused.message) from None
        return identity, begun.role, begun.following

    def session(self, identity: ProvenIdentity, role: str, viewer: Viewer) -> str:
        """The token of a new session. Raises ApiError."""
        try:
            return self.sign_in.begin_with_token(identity, role, viewer)
        except ApiError as refused:
            if "sts:AssumeRoleWithWebIdentity" not in refused.message:
                raise
        raise ApiError(403, "AccessDenied", say("site.provider.not_trusted", name=identity.name))

    def _read(self, cookie: str) -> _Begun | None:
        """What `begin` wrote, None for anything else or after its time."""
        try:
            attempt, following, role, expires_ms = json.loads(self.unseal(urlsafe_b64decode(cookie)))
        except (Corrupt, ValueError):
            return None
        return _Begun(SignInAttempt(*attempt), following, role, expires_ms) if expires_ms > self.now_ms() else None
