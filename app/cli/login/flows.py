"""The requests of a sign-in: the device flow (RFC 8628) and token renewal at an issuer, and the exchange at STS."""

import ssl
import time
import urllib.error
import urllib.request
from base64 import urlsafe_b64encode
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from hashlib import sha256
from http.client import HTTPException
from ipaddress import ip_address
from secrets import token_urlsafe
from typing import Any, Final, NamedTuple
from urllib.parse import urlencode, urlsplit
from xml.etree.ElementTree import Element

from defusedxml import ElementTree

from app.adapters.certificate_trust import certificate_remedy, default_context
from app.cli.login.profiles import LoginFailed, Offer, SavedLogin, load_login, locked, save_login
from app.cli.output import print_error
from app.core.auth.oidc_discovery import discovery_url, read_configuration, read_object
from app.core.foreign_text import shell_word
from app.core.limits import OIDC_DOCUMENT_BYTES_MAX
from app.runtime import pem_files

_SECONDS_MAX: Final = 30
_POLL_SECONDS: Final = 5  # the default and the increment of RFC 8628
_RENEWAL_SECONDS: Final = 1_200  # botocore asks again for every request in the last 15 minutes
_SCOPES: Final = "openid profile email"
_CREDENTIALS: Final = ("AccessKeyId", "SecretAccessKey", "SessionToken", "Expiration")
_OUTAGE_ADVICE: Final = " An administrator can find the cause in the server's log, or with `zapfs admin test-sign-in`."
_ADVICE: Final = dict.fromkeys(
    ("invalid_client", "unauthorized_client"), "; the client must be a public client that allows the device flow"
)


def require_encrypted(url: str) -> None:
    """Raises LoginFailed for a URL that would send a password or token through the network unencrypted."""
    with suppress(ValueError):
        scheme, host = urlsplit(url).scheme, urlsplit(url).hostname
        if host and (scheme == "https" or (scheme == "http" and (host == "localhost" or ip_address(host).is_loopback))):
            return
    raise LoginFailed(f"{url} must begin with https://; http:// is accepted only for a loopback address")


def _send(login: SavedLogin, url: str, form: Mapping[str, str] | None = None) -> bytes:
    """The body of a response with any status. Redirects are not followed."""
    require_encrypted(url)
    opener = urllib.request.OpenerDirector()
    opener.add_handler(urllib.request.HTTPHandler())
    if urlsplit(url).scheme == "https":
        opener.add_handler(urllib.request.ProxyHandler())
        opener.add_handler(urllib.request.HTTPSHandler(context=_trust(login.ca_file)))
    try:
        with opener.open(url, None if form is None else urlencode(form).encode(), _SECONDS_MAX) as response:
            return bytes(response.read(OIDC_DOCUMENT_BYTES_MAX))
    except (OSError, HTTPException, ValueError) as error:
        cause = error.reason if isinstance(error, urllib.error.URLError) else error
        if isinstance(cause, ssl.SSLCertVerificationError):
            step = certificate_remedy(cause) or "for a private CA, use --ca-file"
            raise LoginFailed(f"the certificate of {url} is not trusted ({cause.verify_message}); {step}") from None
        raise LoginFailed(f"{url} is unreachable: {cause}") from None


def _trust(ca_file: str) -> ssl.SSLContext:
    context = default_context()
    try:
        if ca_file:
            pem_files.trust(context, pem_files.read_file(ca_file, pem_files.parse_authorities))
    except (OSError, pem_files.PemError) as error:
        raise LoginFailed(f"the CA file {error}") from None
    return context


class IssuerSession:
    """Obtains tokens from the issuer of a sign-in. Raises LoginFailed."""

    def __init__(self, login: SavedLogin) -> None:
        self._login = login
        self._client = login.client
        issuer = self._client.issuer
        try:
            document = _send(login, discovery_url(issuer))
            # As on the server, a provider's name may lack the slash at the end.
            named = read_object(document).get("issuer")
            is_same = not login.issuer and isinstance(named, str) and named.rstrip("/") == issuer.rstrip("/")
            self._configuration = read_configuration(document, str(named) if is_same else issuer)
        except ValueError as error:
            raise LoginFailed(f"the issuer {error}; check --issuer") from None

    def device_flow(self) -> Mapping[str, Any]:
        """Ask the person to confirm in a browser, and wait for the tokens."""
        verifier = token_urlsafe(32)  # Keycloak can require PKCE in this flow too
        challenge = urlsafe_b64encode(sha256(verifier.encode()).digest()).rstrip(b"=").decode()
        pkce = {"code_challenge": challenge, "code_challenge_method": "S256"}
        scopes = self._client.scopes or self._default_scopes()
        begun = self._post("device_authorization_endpoint", scope=scopes, **pkce)
        if (
            begun.get("error") == "invalid_scope" and not self._client.scopes
        ):  # the issuer has them, but not this client
            begun = self._post("device_authorization_endpoint", scope=_SCOPES, **pkce)
        _granted(begun, "device_code")
        # Google uses the name verification_url.
        address = (
            begun.get("verification_uri_complete") or begun.get("verification_uri") or begun.get("verification_url")
        )
        if not address:
            raise LoginFailed("the issuer returned no address at which to confirm the sign-in")
        print_error(f"open {address} in a browser, and confirm the code {begun.get('user_code')}")
        interval, deadline = (
            float(begun.get("interval", _POLL_SECONDS)),
            time.monotonic() + float(begun.get("expires_in", 600)),
        )
        grant = {"grant_type": "urn:ietf:params:oauth:grant-type:device_code", "device_code": begun["device_code"]}
        while time.monotonic() < deadline:
            time.sleep(interval)
            response = self._post("token_endpoint", code_verifier=verifier, **grant)
            if response.get("error") == "slow_down":
                interval += _POLL_SECONDS
            elif response.get("error") != "authorization_pending":
                return _granted(response, "id_token")
        raise LoginFailed("the code has expired; run the command again")

    def _default_scopes(self) -> str:
        """With the scopes for groups and for a refresh token, if the issuer has them."""
        supported = self._configuration.get("scopes_supported")
        # Keycloak renews without offline_access, and refuses that scope to people who lack the role of that name.
        is_keycloak = "/protocol/openid-connect/" in str(self._configuration.get("token_endpoint"))
        wanted = ("groups",) if is_keycloak else ("groups", "offline_access")
        return " ".join([_SCOPES, *(scope for scope in wanted if isinstance(supported, list) and scope in supported)])

    def renew(self) -> Mapping[str, Any]:
        response = self._post("token_endpoint", grant_type="refresh_token", refresh_token=self._login.refresh_token)
        return _granted(response, "id_token")

    def _post(self, endpoint: str, **form: str) -> Mapping[str, Any]:
        url = self._configuration.get(endpoint)
        if not isinstance(url, str):
            raise LoginFailed(f"the issuer has no {endpoint}; sign in to the console and create an access key instead")
        secret = {"client_secret": self._client.client_secret} if self._client.client_secret else {}
        try:
            return read_object(_send(self._login, url, {"client_id": self._client.client_id, **secret, **form}))
        except ValueError as error:
            raise LoginFailed(f"{url} {error}") from None


def _granted(response: Mapping[str, Any], member: str) -> Mapping[str, Any]:
    if isinstance(response.get(member), str):
        return response
    error = str(response.get("error") or f"no {member}")
    description = f" ({response['error_description']})" if response.get("error_description") else ""
    raise LoginFailed(f"the issuer returned {error}{description}{_ADVICE.get(error, '')}")


def with_password(login: SavedLogin, password: str) -> SavedLogin:
    """Sign in with LDAP. Raises LoginFailed."""
    return _exchange(login, Action="AssumeRoleWithLDAPIdentity", LDAPUsername=login.ldap_user, LDAPPassword=password)


def with_tokens(login: SavedLogin, tokens: Mapping[str, Any]) -> SavedLogin:
    """Sign in with the response of an issuer. Raises LoginFailed."""
    access = access_token(login, tokens)
    more = {"WebIdentityAccessToken": access} if access else {}
    return _exchange(login, Action="AssumeRoleWithWebIdentity", WebIdentityToken=tokens["id_token"], **more)


def access_token(login: SavedLogin, tokens: Mapping[str, Any]) -> str:
    """The access token if the server needs it, otherwise "". It may give access to more than claims."""
    return str(tokens.get("access_token") or "") if login.client.userinfo else ""


class OfferedSignIns(NamedTuple):
    """How people can sign in at a server."""

    has_directory: bool
    providers: list[Offer]


def offered_sign_ins(login: SavedLogin) -> OfferedSignIns:
    """Ask the server. One of release 0.4.0 offers nothing. Raises LoginFailed."""
    response = _ask_sts(login, Action="GetSignInOptions")
    fields = _fields(response)
    if "Ldap" not in fields and fields.get("Code") != "InvalidAction":
        raise _refusal(login, fields)
    members = (_fields(member) for member in response.iterfind(".//{*}member"))
    providers = [
        Offer(
            f"https://{member.get('Name', '')}",
            member.get("ClientId", ""),
            member.get("ClientSecret", ""),
            member.get("Scopes", ""),
            member.get("UserInfo") == "true",
        )
        for member in members
    ]
    return OfferedSignIns(fields.get("Ldap") == "true", providers)


def _ask_sts(login: SavedLogin, **form: str) -> Element:
    body = _send(login, login.endpoint.rstrip("/") + "/", {"Version": "2011-06-15", "RoleArn": login.role, **form})
    try:
        response: Element = ElementTree.fromstring(body)
    except (ElementTree.ParseError, ValueError):
        raise _refusal(login, {}) from None
    return response


def _fields(element: Element) -> dict[str, str]:
    return {each.tag.rpartition("}")[2]: each.text or "" for each in element.iter()}


def _refusal(login: SavedLogin, fields: Mapping[str, str]) -> LoginFailed:
    if "Code" not in fields:
        return LoginFailed(f"{login.endpoint} is not an S3 endpoint; check the port in --endpoint")
    advice = _OUTAGE_ADVICE if fields["Code"] == "ServiceUnavailable" else ""
    return LoginFailed(f"{fields['Code']}: {fields.get('Message', '')}{advice}")


def _exchange(login: SavedLogin, **form: str) -> SavedLogin:
    fields = _fields(_ask_sts(login, **form))
    if not all(fields.get(name) for name in _CREDENTIALS):
        raise _refusal(login, fields)
    return replace(login, arn=fields.get("Arn", ""), credentials={name: fields[name] for name in _CREDENTIALS})


def current_credentials(profile: str) -> Mapping[str, str]:
    """The saved credentials, renewed at the issuer if they expire soon. Never prompts. Raises LoginFailed, OSError."""
    with locked(profile):
        login, cause = load_login(profile), ""
        if _seconds_left(login) < _RENEWAL_SECONDS and login.refresh_token:
            try:
                tokens = IssuerSession(login).renew()
                login = replace(login, refresh_token=tokens.get("refresh_token") or login.refresh_token)
                save_login(profile, login)  # the old token is spent, even if the server is unreachable
                login = with_tokens(login, tokens)
                save_login(profile, login)
            except LoginFailed as error:
                cause = f" and cannot be renewed: {error}"
    if _seconds_left(login) <= 0:
        state = f"the sign-in has expired{cause}" if login.credentials else "you are not signed in"
        raise LoginFailed(f"{state}; run `zapfs login --profile {shell_word(profile)}`")
    return login.credentials


def _seconds_left(login: SavedLogin) -> float:
    return datetime.fromisoformat(login.credentials["Expiration"]).timestamp() - time.time() if login.credentials else 0
