"""Console sign-in through an OIDC provider: the authorization code flow with PKCE.

Sources: https://openid.net/specs/openid-connect-core-1_0.html#CodeFlowAuth, RFC 7636, RFC 9700.
"""

import binascii
import re
import threading
from base64 import b64encode, urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from hmac import compare_digest
from typing import Any, Final, Protocol, TypeVar
from urllib.parse import quote_plus, urlencode

from app.core.auth.oidc_discovery import discovery_url, read_configuration, read_object
from app.core.callbacks import do_nothing
from app.core.errors import Unavailable
from app.core.limits import OIDC_KEYS_SECONDS, OIDC_TOKEN_CHARS_MAX, OIDC_WAITING_MAX
from app.ports.identity import IdentityRefused, ProvenIdentity, SignInAttempt

_ERROR_NAME: Final = re.compile(r"[a-z_]{1,64}")
_Answer = TypeVar("_Answer")
_NAME_CLAIMS: Final = ("preferred_username", "email", "sub")
_CLIENT_WRONG: Final = frozenset({"invalid_client", "unauthorized_client"})


class IssuerHttp(Protocol):
    """Sends requests to the issuer. Raises Unavailable."""

    def get(self, url: str) -> bytes: ...

    def send(
        self, method: str, url: str, headers: Mapping[str, str], content: bytes | None = None
    ) -> tuple[int, bytes]: ...


@dataclass(frozen=True, slots=True)
class OidcClient:
    """ZapFS as the provider knows it. `secret`: "" for a public client."""

    issuer: str
    client_id: str
    secret: str = field(repr=False)
    scopes: str


class OidcSignIn:
    """A SignInProvider. One per process. `monotonic`: seconds. `report`: gets the provider's own description of a
    refusal, which is for the operator."""

    def __init__(
        self,
        client: OidcClient,
        http: IssuerHttp,
        monotonic: Callable[[], float],
        report: Callable[[str], object] = do_nothing,
    ) -> None:
        self._report = report
        self._client = client
        self._http = http
        self._monotonic = monotonic
        self._configuration: tuple[float, Mapping[str, Any]] | None = None
        self._free = threading.BoundedSemaphore(OIDC_WAITING_MAX)

    def address(self, attempt: SignInAttempt) -> str:
        """See SignInProvider."""
        endpoint = self._endpoint("authorization_endpoint")
        challenge = urlsafe_b64encode(sha256(attempt.verifier.encode()).digest()).rstrip(b"=").decode()
        query = {
            "response_type": "code",
            "client_id": self._client.client_id,
            "redirect_uri": attempt.redirect_uri,
            "scope": self._client.scopes,
            "state": attempt.state,
            "nonce": attempt.nonce,
            "code_challenge": challenge,
            "code_challenge_method": "S256",
            **({"prompt": "login"} if attempt.fresh else {}),
        }
        return f"{endpoint}{'&' if '?' in endpoint else '?'}{urlencode(query)}"

    def identity(self, attempt: SignInAttempt, code: str) -> ProvenIdentity:
        """See SignInProvider."""
        form = {
            "grant_type": "authorization_code",
            "code": code,
            "redirect_uri": attempt.redirect_uri,
            "client_id": self._client.client_id,
            "code_verifier": attempt.verifier,
        }
        headers = {"Content-Type": "application/x-www-form-urlencoded", "Accept": "application/json"}
        endpoint = self._endpoint("token_endpoint")
        if self._client.secret and self._wants_secret_in_form():
            form["client_secret"] = self._client.secret
        elif self._client.secret:
            pair = f"{quote_plus(self._client.client_id)}:{quote_plus(self._client.secret)}"
            del form["client_id"]  # RFC 6749, 4.1.3; Okta rejects it beside the header
            headers["Authorization"] = f"Basic {b64encode(pair.encode()).decode()}"
        response = self._ask(lambda: self._http.send("POST", endpoint, headers, urlencode(form).encode()))
        if response[0] != 200:
            refusal = _object(response[1])
            self._report(f"{response[0]} {refusal.get('error', '')}: {refusal.get('error_description', '')}")
        token = _token_of(*response)
        claims = _claims_of(token)
        if not compare_digest(str(claims.get("nonce", "")).encode(), attempt.nonce.encode()):
            raise IdentityRefused(
                "InvalidIdentityToken", "The provider's response belongs to another sign-in. Try again."
            )
        name = next((str(claims[name]) for name in _NAME_CLAIMS if claims.get(name)), "")
        return ProvenIdentity(token, name, str(_object(response[1]).get("access_token") or ""))

    def _wants_secret_in_form(self) -> bool:
        """Whether the provider accepts the secret only there. Without a word it accepts it in the header."""
        methods = self._discover().get("token_endpoint_auth_methods_supported") or ["client_secret_basic"]
        return "client_secret_basic" not in methods and "client_secret_post" in methods

    def _endpoint(self, name: str) -> str:
        endpoint = self._discover().get(name)
        if not isinstance(endpoint, str) or not endpoint.startswith(("https://", "http://")):
            raise _unreachable(f"has no {name}")
        if self._client.issuer.startswith("https://") and not endpoint.startswith("https://"):
            raise _unreachable(f"has a {name} that does not use HTTPS")
        return endpoint

    def _discover(self) -> Mapping[str, Any]:
        """The provider's configuration, at most OIDC_KEYS_SECONDS old."""
        now_s = self._monotonic()
        if self._configuration is None or now_s - self._configuration[0] > OIDC_KEYS_SECONDS:
            document = self._ask(lambda: self._http.get(discovery_url(self._client.issuer)))
            try:
                self._configuration = now_s, read_configuration(document, self._client.issuer)
            except ValueError as error:
                raise _unreachable(str(error)) from None
        return self._configuration[1]

    def _ask(self, request: Callable[[], _Answer]) -> _Answer:
        """The response to a request, of which only a bounded number wait at a time."""
        if not self._free.acquire(blocking=False):
            raise _unreachable("is busy with other sign-ins. Try again")
        try:
            return request()
        except Unavailable as error:
            raise _unreachable(f"is unreachable ({error})") from None
        finally:
            self._free.release()


def _token_of(status: int, document: bytes) -> str:
    """The id token in a response of the token endpoint. Raises IdentityRefused for an error."""
    response = _object(document)
    token = response.get("id_token")
    if status == 200 and isinstance(token, str) and len(token) <= OIDC_TOKEN_CHARS_MAX:
        return token
    error = str(response.get("error", ""))
    if error in _CLIENT_WRONG:
        text = "The sign-in provider rejected the client credentials. Check oidc_client_id and oidc_client_secret."
    elif error == "invalid_grant":
        text = "The sign-in has expired or was already used. Try again."
    else:
        text = f"The sign-in provider returned {error if _ERROR_NAME.fullmatch(error) else status} without an ID token."
    raise IdentityRefused("InvalidIdentityToken", text)


def _claims_of(token: str) -> Mapping[str, Any]:
    """The claims of a token that is not verified yet. Raises IdentityRefused."""
    part = token.partition(".")[2].partition(".")[0]
    try:
        return _object(urlsafe_b64decode(part + "=" * (-len(part) % 4)))
    except binascii.Error:
        raise _unreachable("did not return a JSON Web Token") from None


def _object(document: bytes) -> Mapping[str, Any]:
    try:
        return read_object(document)
    except ValueError as error:
        raise _unreachable(str(error)) from None


def _unreachable(what: str) -> IdentityRefused:
    return IdentityRefused("IDPCommunicationError", f"The sign-in provider {what}.")
