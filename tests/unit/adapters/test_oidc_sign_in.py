"""What ZapFS asks an OIDC provider when people sign in, and which responses it refuses."""

import json
from base64 import urlsafe_b64encode
from typing import Any
from urllib.parse import parse_qs

import pytest

from app.adapters.oidc_sign_in import OidcClient, OidcSignIn
from app.core.errors import Unavailable
from app.ports.identity import IdentityRefused, SignInAttempt

ISSUER = "https://id.example.com/realms/company"
ATTEMPT = SignInAttempt("state", "nonce", "verifier", "https://console.example.com/console/sign-in/callback")
CONFIGURATION = {
    "issuer": ISSUER,
    "authorization_endpoint": f"{ISSUER}/authorize?realm=x",
    "token_endpoint": f"{ISSUER}/token",
}


def token(**claims: str) -> str:
    return f"e30.{urlsafe_b64encode(json.dumps(claims).encode()).decode().rstrip('=')}.signature"


class Provider:
    """Responds from memory."""

    def __init__(self, answer: object = None, **configuration: Any) -> None:
        self.configuration = CONFIGURATION | configuration
        self.answer = {"id_token": token(nonce="nonce", email="eve@example.com")} if answer is None else answer
        self.sent: list[tuple[dict[str, str], dict[str, list[str]]]] = []
        self.fetched = 0

    def get(self, url: str) -> bytes:
        assert url == f"{ISSUER}/.well-known/openid-configuration"
        self.fetched += 1
        if "away" in self.configuration:
            raise Unavailable("no answer")
        return json.dumps(self.configuration).encode()

    def send(self, method: str, url: str, headers: dict[str, str], content: bytes = b"") -> tuple[int, bytes]:
        assert (method, url) == ("POST", f"{ISSUER}/token")
        self.sent.append((headers, parse_qs(content.decode())))
        return 200, json.dumps(self.answer).encode()


def sign_in(provider: Provider, secret: str = "s e&cret") -> OidcSignIn:
    return OidcSignIn(OidcClient(ISSUER, "zapfs", secret, "openid email"), provider, lambda: 0.0)


def test_client_secret_is_sent_as_provider_requires():
    in_header, in_form, public = (
        Provider(),
        Provider(token_endpoint_auth_methods_supported=["client_secret_post"]),
        Provider(),
    )
    assert sign_in(in_header).identity(ATTEMPT, "code").name == "eve@example.com"
    sign_in(in_form).identity(ATTEMPT, "code")
    sign_in(public, secret="").identity(ATTEMPT, "code")
    [(header, form)], [(no_header, whole)], [(nothing, _)] = in_header.sent, in_form.sent, public.sent
    assert header["Authorization"] == "Basic emFwZnM6cytlJTI2Y3JldA=="
    assert (form["code_verifier"], "client_secret" in form) == (["verifier"], False)
    assert "client_id" not in form
    assert (whole["client_id"], whole["client_secret"]) == (["zapfs"], ["s e&cret"])
    assert "Authorization" not in no_header | nothing


def test_the_address_keeps_the_providers_own_query_and_the_configuration_is_fetched_once():
    provider = Provider()
    made = sign_in(provider)
    assert made.address(ATTEMPT).startswith(f"{ISSUER}/authorize?realm=x&response_type=code&client_id=zapfs&")
    made.address(ATTEMPT)
    assert provider.fetched == 1


@pytest.mark.parametrize(
    ("provider", "said"),
    [
        (Provider(issuer="https://other.example.com"), "identifies itself as https://other.example.com"),
        (Provider(token_endpoint="http://id.example.com/token"), "does not use HTTPS"),
        (Provider(token_endpoint=None), "has no token_endpoint"),
        (Provider(away=True), "is unreachable (no answer)"),
        (Provider(answer=[]), "did not return a JSON object"),
        (Provider(answer={"id_token": "x"}), "did not return a JSON"),
        (Provider(answer={"id_token": token(sub="eve")}), "another sign-in"),
        (Provider(answer={"id_token": token(nonce="other")}), "another sign-in"),
    ],
)
def test_untrusted_response_is_rejected(provider: Provider, said: str):
    with pytest.raises(IdentityRefused, match=said.replace("(", r"\(").replace(")", r"\)")):
        sign_in(provider).identity(ATTEMPT, "code")


def test_the_providers_description_of_a_refusal_is_reported():
    provider, reported = Provider(), []
    provider.send = lambda *_: (400, b'{"error": "invalid_request", "error_description": "No such redirect URI."}')
    with pytest.raises(IdentityRefused, match="invalid_request"):
        OidcSignIn(OidcClient(ISSUER, "zapfs", "", "openid"), provider, lambda: 0.0, reported.append).identity(
            ATTEMPT, "c"
        )
    assert reported == ["400 invalid_request: No such redirect URI."]
