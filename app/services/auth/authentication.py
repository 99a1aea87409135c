"""Authentication: who sends a request, and what the signature says about its body.

A signature is verified before anything else is read, whatever the payload. A request without one is anonymous; a
malformed signature is an error, never anonymous. See docs/internals/identity.md.
"""

import json
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections import OrderedDict
from collections.abc import Callable, Mapping
from hashlib import sha256
from hmac import compare_digest
from ipaddress import IPv6Address, ip_address, ip_network
from typing import Final, NamedTuple

from app.core import checksums
from app.core.auth import sigv2, sigv4
from app.core.auth.aws_chunked import AwsChunkedBody
from app.core.auth.sigv4 import ALGORITHM
from app.core.checksums import Hasher
from app.core.cluster import Account, ClusterState, User, find_access_key_holder, principal_of_user
from app.core.cluster.sessions import REPLICATOR, Session, resolve_session
from app.core.cluster.state import is_user_enabled
from app.core.errors import CommandRefused, Corrupt, S3Error
from app.core.limits import (
    ADMIN_ADDRESSES_MAX,
    ADMIN_FAILURES_FREE,
    ADMIN_FAILURES_KEPT_SECONDS,
    ADMIN_KEY_CHARS_COUNTED,
    ADMIN_WAIT_SECONDS_MAX,
    BEARER_SECONDS_MAX,
    BEARER_SECONDS_MIN,
    BEARER_TOKEN_CHARS_MAX,
    CALLERS_KEPT_MAX,
    CLOCK_DIFFERENCE_MS_MAX,
    OFFLOAD_BYTES_MIN,
)
from app.core.model import Body
from app.core.policy.document import Principal
from app.core.s3 import post_object
from app.ports.cluster import Cluster
from app.runtime.tasks import ThreadPool
from app.services.context import ANONYMOUS_CALLER, Caller, UploadBody

# Access keys and session tokens, resolved in the present control state.


UnsealSecret = Callable[[str, bytes], str]
"""(access key, sealed secret) -> secret. Raises Corrupt."""


class SessionTokenReader(NamedTuple):
    """Opens session tokens. `open`: raises S3Error InvalidToken for a token not made by this cluster. `catch_up`:
    returns when this process has that version of the control state, or after a short wait without it."""

    open: Callable[[str], Session]
    now_ms: Callable[[], int]
    catch_up: Callable[[int], object] = lambda _: None


class Credential(NamedTuple):
    """The holder of an access key. `secret`: None when the key is inactive or its holder disabled; no signature is
    valid then."""

    caller: Caller
    secret: str | None

    def __repr__(self) -> str:
        """Without the secret."""
        return f"Credential({self.caller!r})"


class _CachedCaller(NamedTuple):
    """A caller in one version of the control state. `sealed`: the encrypted secret, None as in Credential."""

    caller: Caller
    sealed: bytes | None


class CredentialStore:
    """Finds credentials in the control state held in memory. One per process."""

    def __init__(self, cluster: Cluster, unseal: UnsealSecret, tokens: SessionTokenReader | None = None) -> None:
        """Start with an empty cache. `tokens`: None where temporary credentials are not accepted."""
        self._cluster = cluster
        self._unseal = unseal
        self._tokens = tokens
        self._missed = 0
        self._state: ClusterState | None = None
        self._cache: OrderedDict[str, _CachedCaller] = OrderedDict()  # of that state

    def lookup(self, access_key: str, token: str = "") -> Credential | None:
        """The holder of an access key, None when there is none. `token`: the session token, "" for a long-term key.

        Raises S3Error InvalidToken (also for a token of another access key, or of a user or role deleted or disabled
        since), ExpiredToken; Corrupt for a secret that cannot be decrypted.
        """
        if token:
            return self._in_session(access_key, token)
        cached = self._lookup_key(access_key)
        if cached is None:
            return None
        return Credential(cached.caller, None if cached.sealed is None else self._unseal(access_key, cached.sealed))

    def _in_session(self, access_key: str, token: str) -> Credential:
        if self._tokens is None:
            raise S3Error("InvalidToken")
        session = self._tokens.open(token)
        if session.access_key != access_key:
            raise S3Error("InvalidToken")
        # A session that was issued while the clock was ahead would otherwise last until that date.
        if not session.issued_ms - CLOCK_DIFFERENCE_MS_MAX <= self._tokens.now_ms() < session.expires_ms:
            raise S3Error("ExpiredToken")
        state = self._state_at_least(session.version, self._tokens)
        cached = self._cache.get(token)
        if cached is None:
            caller = caller_of_session(state, session)
            if caller is None:
                text = "The session has ended, because its user or role was removed, disabled or lost access."
                raise S3Error("InvalidToken", text, reason="the session's user or role was deleted or disabled")
            cached = self._add_to_cache(token, _CachedCaller(caller, None))
        return Credential(cached.caller, session.secret)

    def _state_at_least(self, version: int, tokens: SessionTokenReader) -> ClusterState:
        """The present control state, if possible not older than `version`: the session may have been issued by
        another worker a moment ago. A version that does not arrive (it may be from before a restored backup) is
        awaited only once."""
        state = self._now()
        if self._missed < version > state.version:
            tokens.catch_up(version)
            state = self._now()
            if state.version < version:
                self._missed = version
        return state

    def _lookup_key(self, access_key: str) -> _CachedCaller | None:
        state = self._now()
        cached = self._cache.get(access_key)
        if cached is None:
            cached = _caller_of_key(state, access_key)
            if cached is not None:
                self._add_to_cache(access_key, cached)
        return cached

    def _now(self) -> ClusterState:
        state = self._cluster.state()
        if state is not self._state:
            # Compared by identity: after a restored backup, a version number may occur a second time.
            self._cache.clear()
            self._state = state
        return state

    def _add_to_cache(self, name: str, cached: _CachedCaller) -> _CachedCaller:
        """Cache credentials, and evict the oldest beyond the limit.

        `name`: an access key or a session token. Tokens are longer than any access key, so the two never collide.
        """
        self._cache[name] = cached
        while len(self._cache) > CALLERS_KEPT_MAX:
            self._cache.popitem(last=False)
        return cached


def _caller_of_key(state: ClusterState, access_key: str) -> _CachedCaller | None:
    """The caller of an access key, with every policy that applies to them."""
    found = find_access_key_holder(state, access_key)
    if found is None:
        return None
    account, user = found
    enabled = not account.disabled and (user is None or is_user_enabled(state, account, user))
    keys = account.keys if user is None else user.keys
    sealed = next((key.sealed_secret for key in keys if key.access_key == access_key and key.active), None)
    return _CachedCaller(caller_of(account, user, access_key), sealed if enabled else None)


def caller_of_session(state: ClusterState, session: Session) -> Caller | None:
    """The caller of a session, expired or not; None if an identity that it depends on was deleted or disabled."""
    found = resolve_session(state, session)
    if found is None:
        return None
    account, principal = found
    if session.kind == REPLICATOR:
        writer = Principal("service", session.name, account.account_id)
        return caller_of(account, None, session.access_key)._replace(root=True, principal=writer, session=session)
    # Only a session of the root user itself is root. A federated user of it has the permissions of its session
    # policy.
    root = account.root and principal.kind == "root"
    return caller_of(account, None, session.access_key)._replace(root=root, principal=principal, session=session)


def caller_of(account: Account, user: User | None, access_key: str) -> Caller:
    """The account's root user, or one of its users, calling with an access key."""
    return Caller(
        account_id=account.account_id,
        canonical_id=account.canonical_id,
        display_name=account.shown_name,
        access_key_id=access_key,
        # Users of the operator's account have only the permissions that their policies give.
        root=account.root and user is None,
        principal=None if user is None else principal_of_user(account, user),
    )


class VerifiedCaller(NamedTuple):
    """A caller whose signature is valid. `seed`: verifies the chunks of a body that has signed ones, else None. The
    other fields are condition keys of policies, see RequestFacts."""

    caller: Caller
    seed: sigv4.SeedSignature | None
    auth_type: str = ""
    signature_version: str = ""
    signature_age_ms: int | None = None

    def __repr__(self) -> str:
        """Without the seed, which contains a signing key."""
        return f"VerifiedCaller({self.caller!r})"


VERIFIED_ANONYMOUS = VerifiedCaller(ANONYMOUS_CALLER, None)


class Authenticator:
    """Verifies signatures with the control state held in memory. One per worker process."""

    def __init__(self, callers: CredentialStore, offload: ThreadPool) -> None:
        self._callers = callers
        self._offload = offload

    def authenticate(self, request: sigv4.SignedRequest, now_ms: int) -> VerifiedCaller:
        """The caller of an S3 request, VERIFIED_ANONYMOUS without a signature.

        Raises AccessDenied (expired, unsigned headers), InvalidAccessKeyId (also for an inactive key),
        SignatureDoesNotMatch, RequestTimeTooSkewed, InvalidToken, ExpiredToken, and the errors of malformed
        signatures.
        """
        of_v4 = request.headers.get("authorization", "").startswith(ALGORITHM)
        claim = (None if of_v4 else sigv2.parse_signature(request)) or sigv4.parse_signature(request)
        if claim is None:
            return VERIFIED_ANONYMOUS
        credential = self._callers.lookup(claim.access_key, claim.token)
        secret = None if credential is None else credential.secret
        if isinstance(claim, sigv2.SignatureV2):
            sigv2.verify_signature(claim, request, secret, now_ms / 1000)
        else:
            sigv4.verify_signature(claim, request, secret, now_ms / 1000)
        if credential is None or secret is None:
            raise S3Error("InvalidAccessKeyId")
        if isinstance(claim, sigv2.SignatureV2):
            return VerifiedCaller(credential.caller, None, _auth_type(claim.presigned), "AWS")
        presigned = claim.expires_s is not None
        age_ms = now_ms - claim.time_s * 1000 if presigned else None
        return VerifiedCaller(
            credential.caller, sigv4.seed_signature(claim, secret), _auth_type(presigned), ALGORITHM, age_ms
        )

    def authenticate_query(self, request: sigv4.SignedRequest, service: str, now_ms: int) -> VerifiedCaller:
        """The caller of an IAM or STS request: Signature Version 4 for that service, over the whole body
        (`body_sha256`). Returns VERIFIED_ANONYMOUS without a signature. Raises as `authenticate`."""
        claim = sigv4.parse_signature(request, service)
        if claim is None:
            return VERIFIED_ANONYMOUS
        credential = self._callers.lookup(claim.access_key, claim.token)
        sigv4.verify_signature(claim, request, None if credential is None else credential.secret, now_ms / 1000)
        if credential is None:
            raise S3Error("InvalidAccessKeyId")
        presigned = claim.expires_s is not None
        age_ms = now_ms - claim.time_s * 1000 if presigned else None
        return VerifiedCaller(credential.caller, None, _auth_type(presigned), ALGORITHM, age_ms)

    def authenticate_form(self, claim: post_object.FormSignature) -> VerifiedCaller:
        """The caller of an upload by HTML form. Raises InvalidAccessKeyId, SignatureDoesNotMatch, InvalidToken,
        ExpiredToken."""
        credential = self._callers.lookup(claim.access_key, claim.token)
        secret = None if credential is None else credential.secret
        post_object.verify_form_signature(claim, secret)
        if credential is None:
            raise S3Error("InvalidAccessKeyId")
        return VerifiedCaller(credential.caller, None, "POST", "AWS" if claim.scope is None else ALGORITHM)

    def follow_caller(self, caller: Caller, token: str) -> Callable[[], Caller]:
        """For a long response: a function that returns the authenticated caller with its present permissions. It
        raises InvalidAccessKeyId, InvalidToken or ExpiredToken once the credentials are no longer valid."""
        if caller is ANONYMOUS_CALLER:
            return lambda: caller
        token = token if caller.session is not None else ""
        first = self._callers.lookup(caller.access_key_id, token)

        def present() -> Caller:
            found = self._callers.lookup(caller.access_key_id, token)
            if first is None or found is None or found.secret is None or found.secret != first.secret:
                raise S3Error("InvalidAccessKeyId")
            return found.caller

        return present

    def upload_body(self, identity: VerifiedCaller, headers: Mapping[str, str], body: Body) -> UploadBody:
        """The body without its aws-chunked framing, which is verified while it is read, and the checksums the client
        declared.

        Reads nothing yet. Raises MissingContentLength, InvalidDigest, InvalidRequest for malformed declarations.
        """
        declared = checksums.parse_checksum_headers(headers)
        framing = sigv4.framing_of(headers)
        if framing is None:
            return UploadBody(body, declared)
        decoded = AwsChunkedBody(
            body,
            sigv4.decoded_length(headers),
            framing,
            seed=identity.seed,
            announced=sigv4.announced_trailers(headers),
            hash_update=self._hash_update,
        )
        return UploadBody(decoded, declared, lambda: decoded.trailers)

    def _hash_update(self, hasher: Hasher, view: memoryview) -> None:
        """Hash a signed chunk as it arrives. Large ones are hashed in another thread."""
        if len(view) < OFFLOAD_BYTES_MIN:
            hasher.update(view)
        else:
            self._offload.call(hasher.update, view)


def _auth_type(presigned: bool) -> str:
    return "REST-QUERY-STRING" if presigned else "REST-HEADER"


# Throttling of guessed credentials: after some failures, each further one doubles the wait before the next attempt.


_EVERY_KEY: Final = ""
_DOUBLINGS_MAX: Final = 16  # far beyond the longest wait


class TooManyFailures(S3Error):
    """No credentials are checked before the seconds in Retry-After are over."""

    def __init__(self, retry_after_s: int) -> None:
        message = "Too many failed logins from this address: wait before the next attempt."
        super().__init__("SlowDown", message, headers={"Retry-After": str(retry_after_s)})
        self.status = 429


class _Failures(NamedTuple):
    number: int
    last_ms: int

    def free_at_ms(self) -> int:
        """When the next attempt is allowed."""
        over = min(self.number - ADMIN_FAILURES_FREE - 1, _DOUBLINGS_MAX)
        return 0 if over < 0 else self.last_ms + 1000 * min(ADMIN_WAIT_SECONDS_MAX, 1 << over)


class LoginThrottle:
    """One per process. Failures are counted by address, and by address and access key; the latest ADMIN_ADDRESSES_MAX
    are kept."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._failed: OrderedDict[tuple[str, str], _Failures] = OrderedDict()
        self._succeeded: OrderedDict[tuple[str, str], int] = OrderedDict()

    def check(self, address: str, access_key: str) -> None:
        """Raises TooManyFailures while this address, or this access key from it, has to wait."""
        now_ms, network = self._now_ms(), _client_network(address)
        login = (network, access_key[:ADMIN_KEY_CHARS_COUNTED])
        counted = [login] if self._has_logged_in(login, now_ms) else [login, (network, _EVERY_KEY)]
        left_ms = max(self._failures_of(each, now_ms).free_at_ms() for each in counted) - now_ms
        if left_ms > 0:
            raise TooManyFailures(-(-left_ms // 1000))

    def record_failure(self, address: str, access_key: str) -> None:
        """Count a failed login."""
        now_ms, network = self._now_ms(), _client_network(address)
        # The address comes last, so that trying many keys does not evict its own count.
        for login in dict.fromkeys([(network, access_key[:ADMIN_KEY_CHARS_COUNTED]), (network, _EVERY_KEY)]):
            self._failed[login] = _Failures(self._failures_of(login, now_ms).number + 1, now_ms)
            self._failed.move_to_end(login)
        while len(self._failed) > ADMIN_ADDRESSES_MAX:
            self._failed.popitem(last=False)

    def record_success(self, address: str, access_key: str) -> None:
        """Reset the count of this key from this address. The address keeps its count: the owner of one key must not
        guess others freely."""
        login = (_client_network(address), access_key[:ADMIN_KEY_CHARS_COUNTED])
        self._failed.pop(login, None)
        self._succeeded[login] = self._now_ms()
        self._succeeded.move_to_end(login)
        while len(self._succeeded) > ADMIN_ADDRESSES_MAX:
            self._succeeded.popitem(last=False)

    def _failures_of(self, login: tuple[str, str], now_ms: int) -> _Failures:
        found = self._failed.get(login)
        if found is None or now_ms - found.last_ms > ADMIN_FAILURES_KEPT_SECONDS * 1000:
            return _Failures(0, 0)
        return found

    def _has_logged_in(self, login: tuple[str, str], now_ms: int) -> bool:
        last_ms = self._succeeded.get(login)
        return last_ms is not None and now_ms - last_ms <= ADMIN_FAILURES_KEPT_SECONDS * 1000


def _client_network(address: str) -> str:
    """The addresses of one client: an IPv4 address, or the /64 that an IPv6 customer has at least (RFC 6177)."""
    try:
        parsed = ip_address(address)
    except ValueError:
        return address
    if not isinstance(parsed, IPv6Address):
        return address
    return str(parsed.ipv4_mapped or ip_network((parsed, 64), strict=False))


# Accounts by canonical id and by e-mail address.


class AccountDirectory:
    """Looks accounts up in the control state held in memory. One per worker process."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def state(self) -> ClusterState:
        """The newest control state of this process."""
        return self._cluster.state()

    def account_id(self, canonical_id: str) -> str:
        """The account's 12-digit id, "" when there is no such account."""
        account = self._account(canonical_id)
        return "" if account is None else account.account_id

    def display_name(self, canonical_id: str) -> str:
        """The name that S3 shows beside the canonical id, "" when there is no such account."""
        account = self._account(canonical_id)
        return "" if account is None else account.display_name or account.name

    def canonical_id_of_email(self, email: str) -> str:
        """The account with this e-mail address in any capitalisation, "" when there is none."""
        state = self._cluster.state()
        name = state.by_email.get(email.lower())
        return "" if name is None else state.accounts[name].canonical_id

    def _account(self, canonical_id: str) -> Account | None:
        state = self._cluster.state()
        name = state.by_canonical_id.get(canonical_id)
        return None if name is None else state.accounts[name]


# Bearer tokens of the admin API. A token is valid as long as the long-term access key and secret it was made with.


BEARER_PREFIX: Final = "zapfs_"  # recognised by people, and by scanners for leaked secrets

SealToken = Callable[[bytes], bytes]
UnsealToken = Callable[[bytes], bytes]
"""Raises Corrupt for bytes that were not sealed as a token by this cluster."""


class NewBearerToken(NamedTuple):
    """A new token, which is shown only once. `expires_ms`: since the epoch."""

    token: str
    expires_ms: int

    def __repr__(self) -> str:
        """Without the token: reprs end up in logs."""
        return f"NewBearerToken(expires_ms={self.expires_ms})"


class BearerTokenClaims(NamedTuple):
    """The access key a token was made for, and a digest of its secret at that time."""

    access_key: str
    digest: str

    def is_for_secret(self, secret: str) -> bool:
        """Whether the key still has the same secret."""
        return compare_digest(self.digest, _secret_digest(secret))


class BearerTokens:
    """Creates and verifies bearer tokens. One per process."""

    def __init__(self, seal: SealToken, unseal: UnsealToken, now_ms: Callable[[], int]) -> None:
        self._seal = seal
        self._unseal = unseal
        self._now_ms = now_ms

    def mint(self, caller: Caller, secret: str, seconds: int) -> NewBearerToken:
        """A token for the caller's access key, which has this secret. Raises CommandRefused InvalidInput, S3Error
        AccessDenied for temporary credentials."""
        if not BEARER_SECONDS_MIN <= seconds <= BEARER_SECONDS_MAX:
            raise CommandRefused("InvalidInput", f"seconds must be {BEARER_SECONDS_MIN}..{BEARER_SECONDS_MAX}")
        if caller.session is not None:
            raise S3Error("AccessDenied", "Temporary credentials cannot create a token: use a long-term access key.")
        expires_ms = self._now_ms() + seconds * 1000
        sealed = self._seal(json.dumps([caller.access_key_id, expires_ms, _secret_digest(secret)]).encode())
        return NewBearerToken(BEARER_PREFIX + urlsafe_b64encode(sealed).rstrip(b"=").decode("ascii"), expires_ms)

    def verify(self, token: str) -> BearerTokenClaims:
        """The claims of a token. Raises S3Error InvalidBearerToken, ExpiredBearerToken."""
        text = token.removeprefix(BEARER_PREFIX)
        if text == token or not text.isascii() or len(token) > BEARER_TOKEN_CHARS_MAX:
            raise S3Error("InvalidBearerToken")
        try:
            sealed = urlsafe_b64decode(text + "=" * (-len(text) % 4))
            # Base64 can write the same bytes in several ways. Only the one that was issued is valid.
            if urlsafe_b64encode(sealed).rstrip(b"=").decode("ascii") != text:
                raise S3Error("InvalidBearerToken")
            access_key, expires_ms, digest = json.loads(self._unseal(sealed))
        except (Corrupt, ValueError):
            raise S3Error("InvalidBearerToken") from None
        # A longer remaining time means that the token was issued while the clock was ahead.
        if not 0 < expires_ms - self._now_ms() <= BEARER_SECONDS_MAX * 1000 + CLOCK_DIFFERENCE_MS_MAX:
            raise S3Error("ExpiredBearerToken")
        return BearerTokenClaims(str(access_key), str(digest))


def _secret_digest(secret: str) -> str:
    return sha256(b"zapfs bearer token\0" + secret.encode()).hexdigest()
