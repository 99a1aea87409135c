"""The ports of external identity providers: OIDC issuers and an LDAP directory.

They only authenticate and describe people. See docs/internals/identity.md.
"""

from collections.abc import Mapping
from contextlib import AbstractContextManager
from typing import NamedTuple, Protocol

from app.core.errors import Unavailable


class IdentityRefused(Exception):
    """A web identity token was refused. `code`: InvalidIdentityToken, ExpiredTokenException or IDPCommunicationError,
    as in STS. The message holds nothing of the token. `cause` may reveal the network, so only operators see it."""

    def __init__(self, code: str, message: str, cause: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.for_operator = f"{message.rstrip('.')}: {cause}" if cause else message


class OidcTokenVerifier(Protocol):
    """Verifies tokens of OIDC issuers."""

    def issuer_of(self, token: str) -> str:
        """The issuer URL in a token that is not verified yet. Raises IdentityRefused for a malformed token."""

    def claims(self, token: str, issuer: str, audiences: tuple[str, ...]) -> Mapping[str, object]:
        """The claims of a token after its signature, issuer, times and audience are verified. The audience is `azp`,
        else `aud`, and must be one of `audiences`. May take seconds when the issuer's keys must be fetched. Raises
        IdentityRefused."""

    def user_info(self, issuer: str, claims: Mapping[str, object], access_token: str) -> Mapping[str, object]:
        """The claims of the UserInfo endpoint about the subject of a verified token. Raises IdentityRefused."""

    def has_pairwise_subjects(self, issuer: str) -> bool:
        """Whether the issuer gives a person another `sub` in each client. Raises IdentityRefused."""

    def require_keys(self, issuer: str) -> None:
        """Raises IdentityRefused unless the issuer's signing keys are available."""


class DirectoryUser(NamedTuple):
    """An entry of the directory. `dn`, `groups`: as the directory spells them. `username`: the entry's login name, in
    lower case. `entry_id`: its UUID, which survives a move and is never reused; without one, its DN."""

    dn: str
    groups: tuple[str, ...]
    username: str
    entry_id: str
    is_disabled: bool = False
    are_groups_hidden: bool = False  # the directory shows no group at all, as while it is being loaded
    expires_ms: int | None = None  # when the account ends; None for never
    unreadable: str = ""  # why the account's state or groups are unknown; "" if they are known

    def refusal(self, now_ms: int) -> str | None:
        """Why the directory gives this person no access; None if it does."""
        if self.is_disabled:
            return "the entry is disabled in the directory"
        if self.expires_ms is not None and self.expires_ms <= now_ms:
            return "the account has expired in the directory"
        return self.unreadable or None


class IncompleteEntry(Unavailable):
    """The directory responds, but one user or the user's groups cannot be determined."""


class DirectorySearch(Protocol):
    """Reads entries without their passwords. Raises Unavailable."""

    def find(self, username: str, entry_id: str = "") -> DirectoryUser | None:
        """The entry with a login name; with `entry_id`, that entry under any name. Raises IncompleteEntry."""

    def has_users(self) -> bool:
        """Whether any entry with a login name is visible."""

    def has_dn(self, dn: str, *, is_group: bool) -> bool:
        """Whether an entry is visible below the base of groups, or below that of users."""


class UserDirectory(Protocol):
    """A directory that verifies passwords."""

    def authenticate(self, username: str, password: str) -> DirectoryUser | None:
        """The user of this name and password; None when the password is wrong, or when no entry or several match the
        name. Raises Unavailable when the directory does not respond."""

    def searching(self) -> AbstractContextManager[DirectorySearch]:
        """Open one connection for several searches. Raises Unavailable."""


class SignInAttempt(NamedTuple):
    """A sign-in under way at an OIDC provider. `state`, `nonce`, `verifier`: unpredictable texts that only this browser
    and this server know. `redirect_uri`: where the provider sends the browser back to. `fresh`: the provider
    must ask for credentials, although it has a session."""

    state: str
    nonce: str
    verifier: str
    redirect_uri: str
    fresh: bool = False


class ProvenIdentity(NamedTuple):
    """The result of a sign-in at an OIDC provider.

    `token`: an id token of this sign-in; its signature is not verified yet. `name`: how the provider calls the
    person. `access_token`: for the provider's UserInfo endpoint.
    """

    token: str
    name: str
    access_token: str = ""


class SignInProvider(Protocol):
    """The OIDC provider at which people sign in to the web console. Raises IdentityRefused with a message for
    display."""

    def address(self, attempt: SignInAttempt) -> str:
        """The provider's page for a sign-in."""

    def identity(self, attempt: SignInAttempt, code: str) -> ProvenIdentity:
        """Who signed in, for the code with which the browser came back."""
