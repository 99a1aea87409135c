"""Tokens of OIDC issuers.

An account that may register a provider chooses which host is contacted, and anybody with a token chooses when. So keys
of issuers are fetched under these rules:

- Only GET over HTTPS, without credentials of ZapFS. Redirects are not followed.
- Never to loopback, link-local or multicast addresses. Development mode allows loopback, and HTTP there. With
  HTTPS_PROXY, the proxy resolves host names, and its rules decide which addresses they may have.
- Size and time of a response are bounded, and an issuer is not asked again before a minimum interval.
- No part of a response is shown to users, except the claims that UserInfo returns for the subject of a valid token.

One issuer is the operator's own choice: the one at which people sign in to the web console (oidc_sign_in.py). It also
gets POST requests with a secret, and users are shown the name of its error.

Sources: https://openid.net/specs/openid-connect-discovery-1_0.html, RFC 7515, 7517, 7519, 8725. Manual:
docs/internals/identity.md.
"""

import hashlib
import http.client
import ipaddress
import re
import socket
import threading
from base64 import b64encode, urlsafe_b64encode
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol
from urllib.parse import SplitResult, unquote, urlsplit
from urllib.request import getproxies_environment, proxy_bypass

import jwt
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey

from app.adapters.client_tls import connection_failure, provider_context
from app.core import limits
from app.core.auth.oidc_discovery import discovery_url, read_configuration, read_object
from app.core.errors import Unavailable
from app.core.limits import OIDC_DOCUMENT_BYTES_MAX, OIDC_SECONDS_MAX
from app.ports.identity import IdentityRefused

SIGNATURE_ALGORITHMS: Final = {
    **dict.fromkeys(("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"), ("RSA", ("",))),
    "ES256": ("EC", ("P-256",)),
    "ES384": ("EC", ("P-384",)),
    "ES512": ("EC", ("P-521",)),
    "EdDSA": ("OKP", ("Ed25519", "Ed448")),
}
"""Accepted signature algorithms: type and curves of their keys (RFC 7518, 8037). "none" and shared secrets are not."""
_RSA_BITS_MIN: Final = 2048
_CLOCK_LEEWAY_SECONDS: Final = 60

_BEARER_TOKEN: Final = re.compile(r"[\x21-\x7e]+")


class FetchUrl(Protocol):
    def __call__(self, url: str, access_token: str = "", /) -> bytes:
        """The body that a GET of a URL responds with status 200. Raises Unavailable."""


class _IssuerKeys(NamedTuple):
    """An issuer's keys. `at_s`: when they were fetched. `failed`: why there are none, otherwise ""."""

    at_s: float
    keys: tuple[dict[str, Any], ...]
    failed: str = ""
    userinfo_url: str = ""
    is_pairwise: bool = False


class _PendingFetch:
    """An issuer whose keys are being fetched. `waiting`: the number of logins that wait for them."""

    __slots__ = ("turn", "waiting")

    def __init__(self) -> None:
        self.turn = threading.Lock()
        self.waiting = 0


class OidcIssuers:
    """Verifies tokens of OIDC issuers (PyJWT), and caches the issuers' keys.

    `monotonic`: seconds. `now_s`: seconds since the epoch. `plain_http`: accept issuers at http:// too.
    """

    def __init__(
        self, fetch: FetchUrl, monotonic: Callable[[], float], now_s: Callable[[], float], *, plain_http: bool = False
    ) -> None:
        self._fetch = fetch
        self._monotonic = monotonic
        self._now_s = now_s
        self._schemes = ("https://", "http://") if plain_http else ("https://",)
        self._cache: OrderedDict[str, _IssuerKeys] = OrderedDict()
        self._pending: dict[str, _PendingFetch] = {}  # by issuer: one fetch at a time for each
        self._pending_lock = threading.Lock()

    def issuer_of(self, token: str) -> str:
        """See OidcTokenVerifier."""
        if len(token) > limits.OIDC_TOKEN_CHARS_MAX:
            raise _invalid("The token is too long.")
        try:
            claims = jwt.decode(token, options={"verify_signature": False})
        except (jwt.PyJWTError, ValueError, RecursionError):
            raise _invalid("The token is not a JSON Web Token.") from None
        issuer = claims.get("iss")
        if not isinstance(issuer, str) or not issuer.startswith(self._schemes):
            raise _invalid("The token has no issuer with an https URL.")
        return issuer

    def claims(self, token: str, issuer: str, audiences: tuple[str, ...]) -> Mapping[str, object]:
        """See OidcTokenVerifier."""
        try:
            header = jwt.get_unverified_header(token)
        except jwt.PyJWTError:
            raise _invalid("The token is not a JSON Web Token.") from None
        algorithm = header.get("alg")
        if not isinstance(algorithm, str) or algorithm not in SIGNATURE_ALGORITHMS:
            raise _invalid(
                "The token's signature algorithm is not supported. The issuer must use a public-key algorithm, such "
                "as RS256."
            )
        key = self._signing_key(issuer, str(header.get("kid", "")), algorithm)
        try:
            claims: dict[str, object] = jwt.decode(
                token,
                key,
                algorithms=[algorithm],
                issuer=issuer,
                options={"require": ["iss", "sub", "aud", "exp", "iat"], "verify_aud": False, "verify_exp": False},
                leeway=_CLOCK_LEEWAY_SECONDS,
            )
        except jwt.MissingRequiredClaimError as error:
            raise _invalid(
                f"The token has no {error.claim} claim. Send an ID token, or add the claim at the issuer."
            ) from None
        except jwt.ImmatureSignatureError:
            raise _invalid("The token is not valid yet. Check the clocks of the issuer and this server.") from None
        except jwt.InvalidSignatureError:
            raise _invalid("The token's signature is wrong.") from None
        except (jwt.PyJWTError, ValueError, TypeError, OverflowError):
            raise _invalid("The token has a malformed claim.") from None
        self._check(claims, audiences)
        return claims

    def user_info(self, issuer: str, claims: Mapping[str, object], access_token: str) -> Mapping[str, object]:
        """See OidcTokenVerifier."""
        is_usable = len(access_token) <= limits.OIDC_TOKEN_CHARS_MAX and _BEARER_TOKEN.fullmatch(access_token)
        if not is_usable or ("at_hash" in claims and claims["at_hash"] not in _token_hashes(access_token)):
            raise _invalid("The access token does not belong to the ID token.")
        url = self._issuer_keys(issuer).userinfo_url
        try:
            if not url.startswith(self._schemes):
                raise ValueError("the configuration has no usable userinfo_endpoint")
            with self._reserve_fetch(issuer):
                info = read_object(self._fetch(url, access_token))
        except (Unavailable, ValueError) as error:
            text = "The issuer's UserInfo endpoint could not be read."
            raise IdentityRefused("IDPCommunicationError", text, str(error)) from None
        if info.get("sub") != claims["sub"]:
            raise _invalid("The access token does not belong to the ID token.")
        return info

    def has_pairwise_subjects(self, issuer: str) -> bool:
        """See OidcTokenVerifier."""
        return self._issuer_keys(issuer).is_pairwise

    def require_keys(self, issuer: str) -> None:
        """See OidcTokenVerifier."""
        if not self._issuer_keys(issuer).keys:
            raise _unreachable("The issuer publishes no signing keys.")

    def _check(self, claims: Mapping[str, object], audiences: tuple[str, ...]) -> None:
        expires = claims["exp"]
        if not isinstance(expires, int | float) or expires + _CLOCK_LEEWAY_SECONDS <= self._now_s():
            raise IdentityRefused("ExpiredTokenException", "The token has expired.")
        audience = claims.get("azp") or claims["aud"]
        token_audiences = audience if isinstance(audience, list) else [audience]
        if not any(name in audiences for name in token_audiences if isinstance(name, str)):
            cause = f"the token is for {audience}, but the provider's client IDs are {list(audiences)}"
            raise IdentityRefused("InvalidIdentityToken", "Incorrect token audience", cause)
        if isinstance(claims["iat"], bool):
            raise _invalid("The token has a malformed claim.")
        if not isinstance(claims["sub"], str) or not claims["sub"]:
            raise _invalid("The token has no subject.")

    def _signing_key(self, issuer: str, key_id: str, algorithm: str) -> Any:
        jwk = self._find_key(self._issuer_keys(issuer), key_id, algorithm)
        if jwk is None:
            # The issuer may have new keys.
            jwk = self._find_key(self._issuer_keys(issuer, limits.OIDC_REFRESH_SECONDS_MIN), key_id, algorithm)
        if jwk is None:
            raise _invalid("The issuer does not have the key that signed the token.")
        try:
            key = jwt.PyJWK(jwk, algorithm).key
        except (jwt.PyJWTError, ValueError, KeyError, TypeError):
            raise _invalid("The issuer's key cannot be read.") from None
        if isinstance(key, RSAPublicKey) and key.key_size < _RSA_BITS_MIN:
            raise _invalid(f"The issuer's key is shorter than {_RSA_BITS_MIN} bits.")
        return key

    def _find_key(self, keys: _IssuerKeys, key_id: str, algorithm: str) -> dict[str, Any] | None:
        kind, curves = SIGNATURE_ALGORITHMS[algorithm]
        candidates = [
            key
            for key in keys.keys
            if key.get("kty") == kind
            and key.get("crv", "") in curves
            and key.get("use", "sig") == "sig"
            and key.get("alg", algorithm) == algorithm
            and (not key_id or key.get("kid") == key_id)
        ]
        # Without a key id in the token, only one key may match.
        return candidates[0] if len(candidates) == 1 or (key_id and candidates) else None

    def _issuer_keys(self, issuer: str, age_s_max: float = limits.OIDC_KEYS_SECONDS) -> _IssuerKeys:
        """The issuer's keys, at most `age_s_max` seconds old. Raises IdentityRefused.

        After a failure the issuer is not asked again for OIDC_RETRY_SECONDS.
        """
        keys = self._cached_keys(issuer, age_s_max)
        if keys is None:
            with self._reserve_fetch(issuer) as fetch, fetch.turn:
                keys = self._cached_keys(issuer, age_s_max) or self._fetch_keys(issuer)
        if keys.failed:
            raise IdentityRefused("IDPCommunicationError", "The issuer's keys could not be fetched.", keys.failed)
        return keys

    @contextmanager
    def _reserve_fetch(self, issuer: str) -> Iterator[_PendingFetch]:
        """Wait for an issuer's keys, among a bounded number of logins.

        Each issuer has a bound of its own, so that one that does not respond delays no logins at others.
        """
        with self._pending_lock:
            fetch = self._pending.get(issuer) or _PendingFetch()
            others = len(self._pending.keys() - {issuer})
            if fetch.waiting >= limits.OIDC_WAITING_MAX or others >= limits.OIDC_ASKED_AT_ONCE_MAX:
                raise _unreachable("Too many logins are waiting for issuers' keys. Try again.")
            self._pending[issuer] = fetch
            fetch.waiting += 1
        try:
            yield fetch
        finally:
            with self._pending_lock:
                fetch.waiting -= 1
                if not fetch.waiting:
                    del self._pending[issuer]

    def _cached_keys(self, issuer: str, age_s_max: float) -> _IssuerKeys | None:
        keys = self._cache.get(issuer)
        if keys is None:
            return None
        age_limit_s = limits.OIDC_RETRY_SECONDS if keys.failed else age_s_max
        return keys if self._monotonic() - keys.at_s < age_limit_s else None

    def _fetch_keys(self, issuer: str) -> _IssuerKeys:
        before = self._cache.get(issuer)
        try:
            configuration = read_configuration(self._fetch(discovery_url(issuer)), issuer)
            url = configuration.get("jwks_uri")
            if not isinstance(url, str) or not url.startswith(self._schemes):
                raise ValueError("the configuration has no usable jwks_uri")
            jwks = read_object(self._fetch(url)).get("keys")
            jwks = jwks[: limits.OIDC_KEYS_MAX] if isinstance(jwks, list) else []
            keys = _IssuerKeys(
                self._monotonic(),
                tuple(jwk for jwk in jwks if isinstance(jwk, dict)),
                userinfo_url=str(configuration.get("userinfo_endpoint", "")),
                is_pairwise=configuration.get("subject_types_supported") == ["pairwise"],
            )
        except (Unavailable, ValueError) as error:
            # Known keys stay valid while the issuer cannot be reached.
            kept = before if before is not None and before.keys else _IssuerKeys(0, (), str(error))
            keys = kept._replace(at_s=self._monotonic())
        self._cache[issuer] = keys
        self._cache.move_to_end(issuer)
        while len(self._cache) > limits.OIDC_ISSUERS_KEPT_MAX:
            self._cache.popitem(last=False)
        return keys


def _token_hashes(access_token: str) -> list[str]:
    """The values that `at_hash` has with the accepted algorithms: the first half of a digest."""
    data = access_token.encode()
    digests = [hashlib.new(name, data).digest() for name in ("sha256", "sha384", "sha512")]
    digests.append(hashlib.shake_256(data).digest(114))  # Ed448
    return [urlsafe_b64encode(digest[: len(digest) // 2]).rstrip(b"=").decode() for digest in digests]


def _invalid(message: str) -> IdentityRefused:
    return IdentityRefused("InvalidIdentityToken", message)


def _unreachable(message: str) -> IdentityRefused:
    return IdentityRefused("IDPCommunicationError", message)


_PIECE_BYTES = 16_384
_ADDRESSES_MAX = 4  # of one host name, tried in turn


class IssuerHttpClient:
    """Fetches small documents from hosts that users have chosen, under the rules at the top of this file.

    `own_machine`: for development, allow loopback addresses, and HTTP to them.
    """

    def __init__(self, *, own_machine: bool = False, ca_file: Path | None = None) -> None:
        self._ca_file = ca_file
        self._own_machine = own_machine

    def get(self, url: str, access_token: str = "") -> bytes:
        """The body of a response with status 200. Raises Unavailable for every other outcome."""
        authorization = {"Authorization": f"Bearer {access_token}"} if access_token else {}
        status, body = self.send("GET", url, {"Accept": "application/json", **authorization})
        if status != 200:
            raise Unavailable(f"the issuer returned status {status}")
        return body

    def send(
        self, method: str, url: str, headers: Mapping[str, str], content: bytes | None = None
    ) -> tuple[int, bytes]:
        """Status and body of a response. Raises Unavailable without one."""
        try:
            parts = urlsplit(url)
            if parts.scheme not in ("https", "http") or not parts.hostname or parts.username or parts.fragment:
                raise Unavailable("the URL is not allowed")
            secure = parts.scheme == "https"
            connection = http.client.HTTPConnection(parts.hostname, parts.port or (443 if secure else 80))
            # The socket's timeout applies to each read. This one ends a response that comes byte by byte.
            deadline = threading.Timer(OIDC_SECONDS_MAX, _shut_down, [connection])
            deadline.daemon = True
            try:
                proxy = self._proxy_for(parts.hostname, connection.port) if secure else None
                if proxy is None:
                    connection.sock = self._connect(parts.hostname, connection.port, secure)
                else:
                    connection.sock = _connect_proxy(proxy)
                deadline.start()
                if proxy is not None:
                    _open_tunnel(connection, proxy)
                if secure:
                    connection.sock = provider_context(self._ca_file).wrap_socket(
                        connection.sock, server_hostname=parts.hostname, do_handshake_on_connect=False
                    )
                    connection.sock.do_handshake()
                path = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
                # Providers derive their issuer URL from Host, so it must not gain a default port.
                own = {"Host": parts.netloc, "User-Agent": "ZapFS", "Connection": "close"}
                connection.request(method, path, content, {**headers, **own})
                response = connection.getresponse()
                return response.status, self._read_body(response)
            finally:
                deadline.cancel()
                connection.close()
        except (OSError, http.client.HTTPException, ValueError) as error:
            raise Unavailable(f"the issuer cannot be reached: {connection_failure(error)}") from None

    def _proxy_for(self, host: str, port: int) -> SplitResult | None:
        """The proxy that HTTPS_PROXY and NO_PROXY choose; None for a direct connection, which checks the address."""
        proxies = getproxies_environment()
        if not proxies.get("https") or proxy_bypass(f"{host}:{port}"):
            return None
        if host.rstrip(".").rpartition(".")[2] == "localhost":
            return None
        with suppress(socket.gaierror):  # a name, which only the proxy may be able to resolve
            literal = socket.getaddrinfo(host, port, flags=socket.AI_NUMERICHOST)[0][4][0]
            if _address(str(literal)).is_loopback or not self._is_allowed_address(str(literal), True):
                return None
        url = proxies["https"].strip()
        proxy = urlsplit(url if "://" in url else f"http://{url}")
        if proxy.scheme != "http" or not proxy.hostname:
            raise Unavailable("HTTPS_PROXY must have the form http://HOST:PORT")
        return proxy

    def _connect(self, host: str, port: int, secure: bool) -> socket.socket:
        addresses = [str(info[4][0]) for info in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)]
        allowed = [address for address in addresses if self._is_allowed_address(address, secure)][:_ADDRESSES_MAX]
        if not allowed:
            raise Unavailable(
                "the issuer's address is not allowed: loopback and link-local addresses and HTTP are refused"
            )
        timeout_s = OIDC_SECONDS_MAX / len(allowed)
        for address in allowed[:-1]:
            with suppress(OSError):  # the error of the last address is raised
                return _connected(address, port, timeout_s)
        return _connected(allowed[-1], port, timeout_s)

    def _is_allowed_address(self, text: str, secure: bool) -> bool:
        address = _address(text)
        if address.is_loopback:
            return self._own_machine
        # Private addresses are allowed, because an operator's own issuer often has one.
        return secure and not (address.is_link_local or address.is_multicast or address.is_unspecified)

    def _read_body(self, response: http.client.HTTPResponse) -> bytes:
        body = b""
        while piece := response.read1(_PIECE_BYTES):
            body += piece
            if len(body) > OIDC_DOCUMENT_BYTES_MAX:
                raise Unavailable(f"the issuer's response exceeds {OIDC_DOCUMENT_BYTES_MAX} bytes")
        return body


def _address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    address = ipaddress.ip_address(text.partition("%")[0])
    return getattr(address, "ipv4_mapped", None) or address


def _connect_proxy(proxy: SplitResult) -> socket.socket:
    try:
        return _connected(proxy.hostname or "", proxy.port or 80, OIDC_SECONDS_MAX)
    except OSError as error:
        advice = "for a direct connection, add the issuer to NO_PROXY"
        raise Unavailable(f"HTTPS_PROXY cannot be reached: {connection_failure(error)}; {advice}") from None


def _open_tunnel(connection: http.client.HTTPConnection, proxy: SplitResult) -> None:
    host = connection.host.encode("idna").decode()
    target = f"[{host}]:{connection.port}" if ":" in host else f"{host}:{connection.port}"
    lines = [f"CONNECT {target} HTTP/1.1", f"Host: {target}"]
    if proxy.username:
        pair = f"{unquote(proxy.username)}:{unquote(proxy.password or '')}"
        lines.append(f"Proxy-Authorization: Basic {b64encode(pair.encode()).decode()}")
    connection.sock.sendall("\r\n".join([*lines, "", ""]).encode())
    with http.client.HTTPResponse(connection.sock, method="CONNECT") as response:
        response.begin()
    if response.status != 200:
        advice = "allow the issuer there, or add it to NO_PROXY"
        raise Unavailable(f"HTTPS_PROXY returned status {response.status}; {advice}")


def _connected(address: str, port: int, timeout_s: float) -> socket.socket:
    connection = socket.create_connection((address, port), timeout=timeout_s)
    connection.settimeout(OIDC_SECONDS_MAX)
    return connection


def _shut_down(connection: http.client.HTTPConnection) -> None:
    with suppress(OSError, AttributeError):  # the connection was closed meanwhile
        connection.sock.shutdown(socket.SHUT_RDWR)
