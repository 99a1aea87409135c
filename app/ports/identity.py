"""The ports of external identity providers: OIDC issuers and an LDAP directory.

They only authenticate. What a federated user may do is decided by a role's trust policy. See
docs/internals/identity.md.
"""

from collections.abc import Mapping
from typing import NamedTuple, Protocol


class IdentityRefused(Exception):
    """A web identity token was refused. `code`: InvalidIdentityToken, ExpiredTokenException or IDPCommunicationError,
    as in STS. The message holds nothing of the token."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message


class OidcTokenVerifier(Protocol):
    """Verifies tokens of OIDC issuers."""

    def issuer_of(self, token: str) -> str:
        """The issuer URL in a token that is not verified yet. Raises IdentityRefused for a malformed token."""

    def claims(self, token: str, issuer: str, audiences: tuple[str, ...]) -> Mapping[str, object]:
        """The claims of a token after its signature, issuer, times and audience are verified. The audience is `azp`,
        else `aud`, and must be one of `audiences`. May take seconds when the issuer's keys must be fetched. Raises
        IdentityRefused."""


class DirectoryUser(NamedTuple):
    """A user's distinguished name and those of the user's groups, as the directory spells them."""

    dn: str
    groups: tuple[str, ...]


class UserDirectory(Protocol):
    """A directory that verifies passwords."""

    def authenticate(self, username: str, password: str) -> DirectoryUser | None:
        """The user of this name and password; None when the password is wrong, or when no entry or several match the
        name. Raises Unavailable when the directory does not respond."""


class SignInAttempt(NamedTuple):
    """A sign-in under way at an OIDC provider. `state`, `nonce`, `verifier`: unpredictable texts that only this browser
    and this server know. `redirect_uri`: where the provider sends the browser back to."""

    state: str
    nonce: str
    verifier: str
    redirect_uri: str


class ProvenIdentity(NamedTuple):
    """The result of a sign-in at an OIDC provider.

    `token`: an id token of this sign-in; its signature is not verified yet. `name`: how the provider calls the
    person.
    """

    token: str
    name: str


class SignInProvider(Protocol):
    """The OIDC provider at which people sign in to the web console. Raises IdentityRefused with a message for
    display."""

    def address(self, attempt: SignInAttempt) -> str:
        """The provider's page for a sign-in."""

    def identity(self, attempt: SignInAttempt, code: str) -> ProvenIdentity:
        """Who signed in, for the code with which the browser came back."""
