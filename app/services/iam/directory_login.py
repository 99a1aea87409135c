"""Issues credentials to the users of an LDAP directory."""

from collections.abc import Callable
from contextlib import ExitStack
from functools import cache
from typing import Final, NamedTuple

from app.core import limits
from app.core.cluster import Account
from app.core.cluster.people import ExternalIdentity, Person
from app.core.cluster.sessions import LDAP
from app.core.cluster.state import find_user
from app.core.errors import CommandRefused, S3Error
from app.core.policy.claims import LDAP_PROVIDER, normal_ldap_value
from app.core.policy.document import Principal
from app.ports.identity import DirectoryUser, IncompleteEntry, UserDirectory
from app.services.auth.authentication import LoginThrottle
from app.services.context import RequestContext
from app.services.iam.directory_names import DirectoryNames, NamedDn, Restricting, dn_lookup, former_dns
from app.services.iam.external_users import ExternalUsers, is_role_arn, local_name, refuse_disabled, user_grant
from app.services.iam.sts import (
    IssuedCredentials,
    RoleAssumption,
    SessionGrant,
    SessionIssuer,
    SessionOptions,
    check_trust,
    find_role,
    party_of_role,
    seconds_of,
)

LDAP_ACTION: Final = "sts:AssumeRoleWithLDAPIdentity"
_FAILED: Final = "The username or password is wrong, or no group or role is mapped to this user."


class DirectoryRole(NamedTuple):
    """The role of a group's members, or of one user."""

    dn: str
    role_arn: str


def directory_identity(
    entry: DirectoryUser,
    account: Account,
    asked_ms: int,
    restricting: Callable[[], Restricting],
    exists: Callable[[NamedDn], bool],
) -> ExternalIdentity:
    """The directory's statement. It is newer than that in `account`, whatever the clocks of the nodes show.

    Raises IncompleteEntry if the person's groups have vanished with all others, because a policy may deny one of them.
    """
    person = Person(LDAP_PROVIDER, entry.entry_id, entry.username)
    claims = {"user": (entry.dn,), "username": (entry.username,), "groups": tuple(sorted(entry.groups))}
    known = find_user(account, person.key)
    if entry.are_groups_hidden and known and known.external.claims.get("groups"):
        raise IncompleteEntry(
            "the directory shows no group at all; check ldap_group_base and the rights of ldap_bind_dn"
        )
    claims |= former_dns(entry, known.external.claims if known else {}, account, restricting, exists)
    stated_ms = max(asked_ms, known.external.stated_ms + 1) if known else asked_ms
    return ExternalIdentity(*person, {name: values for name, values in claims.items() if values}, stated_ms=stated_ms)


def mapped_roles(roles: tuple[DirectoryRole, ...], entry: DirectoryUser) -> list[str]:
    """The ARNs of the roles that `ldap_role_map` gives an entry, in its order."""
    names = set(map(normal_ldap_value, (entry.dn, *entry.groups)))
    return [role.role_arn for role in roles if normal_ldap_value(role.dn) in names]


class DirectoryLogin:
    """Signs in with a name and password. One per process. Raises as WebIdentityLogin, and TooManyFailures.

    `throttle`: guessed passwords are stopped here, because failures at the directory may lock its users out.
    """

    def __init__(
        self,
        users: ExternalUsers,
        session_issuer: SessionIssuer,
        directory: UserDirectory | None,
        roles: tuple[DirectoryRole, ...],
        throttle: LoginThrottle,
        names: DirectoryNames,
    ) -> None:
        self._names = names
        self._users = users
        self._session_issuer = session_issuer
        self._directory = directory
        self._roles = roles
        self._throttle = throttle

    @property
    def is_configured(self) -> bool:
        return self._directory is not None

    def sign_in(
        self, call: RequestContext, username: str, password: str, options: SessionOptions, role_arn: str = ""
    ) -> IssuedCredentials:
        """Credentials of the role `role_arn` if it is mapped to the person, else of the person's user, else of the
        first mapped role. Other roles in `role_arn` are ignored, because SDKs require a value."""
        call.stages.person = Person(LDAP_PROVIDER, "", username[: limits.LDAP_NAME_CHARS_MAX])
        entry = self._authenticate(call.facts.remote, username, password)
        if refusal := entry.refusal(call.now_ms):
            raise S3Error("AccessDenied", f"The sign-in is refused: {refusal}.")
        account = self._users.account_of("" if is_role_arn(role_arn) else role_arn)
        identity = self._identity(entry, account, call.now_ms)
        call.stages.person = identity.person
        roles = mapped_roles(self._roles, entry)
        if role_arn in roles:
            return self._assume_role(call, identity, role_arn, options)
        if user := self._users.admit(account, identity):
            grant = user_grant(LDAP, account, user, options)
            return self._session_issuer.issue(account, grant, options.policy, options.policy_arns)
        if not roles:
            raise S3Error("AccessDenied", _FAILED, reason="no group or role is mapped to the user")
        return self._assume_role(call, identity, roles[0], options)

    def _identity(self, entry: DirectoryUser, account: Account, now_ms: int) -> ExternalIdentity:
        """Most sign-ins look up no DN, and need no further connection."""
        directory = self._directory
        assert directory is not None
        with ExitStack() as connections:
            lookup = cache(lambda: dn_lookup(connections.enter_context(directory.searching())))
            return directory_identity(entry, account, now_ms, cache(self._names.restricting), lambda dn: lookup()(dn))

    def _assume_role(
        self, call: RequestContext, identity: ExternalIdentity, role_arn: str, options: SessionOptions
    ) -> IssuedCredentials:
        keys, name = identity.condition_keys(""), local_name(identity.person)
        principal = Principal("web-identity", "", "", name=LDAP_PROVIDER, keys=keys)
        account, role = find_role(self._users.cluster, call, principal, LDAP_ACTION, role_arn)
        refuse_disabled(self._users.cluster.state(), account, identity)
        check_trust(call, principal, LDAP_ACTION, RoleAssumption(account, role, name))
        seconds = seconds_of(options.seconds, limits.ROLE_SESSION_SECONDS, role.session_seconds_max)
        grant = SessionGrant(LDAP, party_of_role(account, role), (), name, seconds, keys)
        return self._session_issuer.issue(account, grant, options.policy, options.policy_arns)

    def _authenticate(self, address: str, username: str, password: str) -> DirectoryUser:
        if self._directory is None:
            raise CommandRefused("InvalidAction", "No LDAP directory is configured (ldap_url).")
        # Directories accept a name with an empty password as an anonymous login.
        if not username or not password or len(username) + len(password) > limits.LDAP_NAME_CHARS_MAX:
            raise S3Error("AccessDenied", _FAILED)
        name = normal_ldap_value(username)
        self._throttle.check(address, name)
        entry = self._directory.authenticate(username, password)
        if entry is None:
            self._throttle.record_failure(address, name)
            raise S3Error("AccessDenied", _FAILED, reason="the directory rejected the username or password")
        self._throttle.record_success(address, name)
        return entry
