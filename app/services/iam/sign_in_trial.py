"""Shows an operator how a sign-in would end, or the cause of its failure. Nothing is stored or issued."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import NamedTuple

from app.core.cluster import Account, User, entity_arn, principal_of_user
from app.core.cluster.people import NOT_EXTERNAL, ExternalIdentity
from app.core.cluster.state import find_user, group_names, is_person_disabled, why_not_admitted
from app.core.errors import CommandRefused, S3Error, Unavailable
from app.core.policy.claims import LDAP_PROVIDER, PROVIDER_KEY
from app.core.policy.document import Principal
from app.ports.cluster import Cluster
from app.ports.identity import IdentityRefused, OidcTokenVerifier, UserDirectory
from app.services.context import ANONYMOUS_CALLER, RequestContext, RequestTrace
from app.services.iam.directory_login import LDAP_ACTION, DirectoryRole, directory_identity, mapped_roles
from app.services.iam.external_users import local_name
from app.services.iam.sts import RoleAssumption, check_trust, find_role
from app.services.iam.web_login import WEB_ACTION, find_provider, verify_token


class SignInOutcome(NamedTuple):
    """The result of a test. `problem`: why the sign-in fails, "" if it works. `user`: "" before the first sign-in."""

    problem: str = ""
    identity: ExternalIdentity = NOT_EXTERNAL
    user: str = ""
    groups: tuple[str, ...] = ()
    policies: tuple[str, ...] = ()
    roles: tuple[str, ...] = ()


class SignInTest(NamedTuple):
    """Tests the providers of this node. `issuers()`: a verifier without cached keys."""

    cluster: Cluster
    directory: UserDirectory | None
    roles: tuple[DirectoryRole, ...]
    issuers: Callable[[], OidcTokenVerifier]
    policy_claim: str

    def of_ldap_user(self, call: RequestContext, account: Account, username: str) -> SignInOutcome:
        """Everything but the password is checked."""
        if self.directory is None:
            return SignInOutcome("No LDAP directory is configured on this node (ldap_url).")
        try:
            with self.directory.searching() as search:
                entry = search.find(username)
            identity = directory_identity(entry, account, call.now_ms) if entry else NOT_EXTERNAL
        except Unavailable as error:
            return SignInOutcome(str(error))
        if entry is None:
            return SignInOutcome(
                "No entry below ldap_user_base matches ldap_user_filter and is visible to ldap_bind_dn."
            )
        if entry.is_disabled:
            return SignInOutcome("The entry is disabled in the directory.", identity)
        principal = Principal("web-identity", "", "", name=LDAP_PROVIDER, keys=identity.condition_keys(""))
        roles = self._trusting(call, principal, identity, mapped_roles(self.roles, entry))
        return self._outcome(account, identity, tuple(roles))

    def of_token(self, call: RequestContext, account: Account, token: str) -> SignInOutcome:
        """The token is verified as in a sign-in."""
        try:
            verified = verify_token(self.issuers(), account, token, self.policy_claim)
        except IdentityRefused as refused:
            return SignInOutcome(refused.for_operator)
        principal = Principal("web-identity", "", "", name=verified.keys[PROVIDER_KEY][0], keys=verified.keys)
        arns = [entity_arn(account.account_id, role) for _, role in sorted(account.roles.items())]
        roles = tuple(self._trusting(call, principal, verified.identity, arns))
        if verified.incompleteness:
            return SignInOutcome(verified.incompleteness, verified.identity, roles=roles)
        return self._outcome(account, verified.identity, roles)

    def of_issuer(self, account: Account, issuer: str) -> SignInOutcome:
        """Whether the issuer is a provider of the account, and its signing keys can be fetched."""
        url = issuer if "://" in issuer else f"https://{issuer}"
        try:
            provider = find_provider(account, url)
            self.issuers().require_keys(url)
        except IdentityRefused as refused:
            return SignInOutcome(refused.for_operator)
        problem = "" if provider.client_ids else "The provider has no client ID, so it accepts no token."
        return SignInOutcome(problem, ExternalIdentity(provider.name))

    def _trusting(
        self, call: RequestContext, principal: Principal, identity: ExternalIdentity, arns: list[str]
    ) -> Iterator[str]:
        call = call._replace(caller=ANONYMOUS_CALLER, stages=RequestTrace())
        action = LDAP_ACTION if identity.provider == LDAP_PROVIDER else WEB_ACTION
        for arn in arns:
            try:
                account, role = find_role(self.cluster, call, principal, action, arn)
                check_trust(call, principal, action, RoleAssumption(account, role, local_name(identity.person)))
            except (S3Error, CommandRefused):
                continue
            if not is_person_disabled(self.cluster.state(), account, identity.person):
                yield arn

    def _outcome(self, account: Account, identity: ExternalIdentity, roles: tuple[str, ...]) -> SignInOutcome:
        user = replace(find_user(account, identity.person.key) or User("", "", 0), external=identity)
        if account.disabled or is_person_disabled(self.cluster.state(), account, identity.person):
            return SignInOutcome(f"The {'account' if account.disabled else 'user'} is disabled.", identity, user.name)
        if reason := why_not_admitted(account, identity):
            problem = f"The sign-in is refused: {reason}. Map a claim with `zapfs admin group map`."
            return SignInOutcome("" if roles else problem, identity, user.name, roles=roles)
        policies = dict.fromkeys(policy.name for policy in principal_of_user(account, user).identity)
        return SignInOutcome("", identity, user.name, group_names(account, user), tuple(policies), roles)
