"""Shows an operator how a sign-in would end, or the cause of its failure. Nothing is stored or issued."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from app.core.cluster import Account, User, entity_arn, principal_of_user
from app.core.cluster.people import NOT_EXTERNAL, ExternalIdentity
from app.core.cluster.state import find_user, group_names, is_identity_disabled, known_identity, why_not_admitted
from app.core.errors import CommandRefused, S3Error, Unavailable
from app.core.policy.claims import LDAP_PROVIDER, PROVIDER_KEY
from app.core.policy.document import Principal
from app.ports.cluster import Cluster
from app.ports.identity import IdentityRefused, OidcTokenVerifier, UserDirectory
from app.services.context import ANONYMOUS_CALLER, RequestContext, RequestTrace
from app.services.iam.directory_login import LDAP_ACTION, DirectoryRole, directory_identity, mapped_roles
from app.services.iam.directory_names import DirectoryNames, dn_lookup
from app.services.iam.external_users import local_name
from app.services.iam.sts import RoleAssumption, check_trust, find_role
from app.services.iam.token_identity import Tokens, find_provider, verify_token, why_incomplete
from app.services.iam.web_login import WEB_ACTION

_PAIRWISE: Final = (
    "The issuer gives a person another subject in each client, so one person can become several users. Use one client, "
    "or name a claim that is the same in all with `zapfs admin oidc-provider update --subject-claim`."
)


class SignInOutcome(NamedTuple):
    """The result of a test. `problem`: why the sign-in fails, "" if it works. `user`: "" before the first sign-in."""

    problem: str = ""
    identity: ExternalIdentity = NOT_EXTERNAL
    user: str = ""
    groups: tuple[str, ...] = ()
    policies: tuple[str, ...] = ()
    roles: tuple[str, ...] = ()
    warning: str = ""


class SignInTest(NamedTuple):
    """Tests the providers of this node. `issuers()`: a verifier without cached keys."""

    cluster: Cluster
    directory: UserDirectory | None
    roles: tuple[DirectoryRole, ...]
    issuers: Callable[[], OidcTokenVerifier]
    policy_claim: str
    names: DirectoryNames

    def of_ldap_user(self, call: RequestContext, account: Account, username: str) -> SignInOutcome:
        """Everything but the password is checked."""
        if self.directory is None:
            return SignInOutcome("No LDAP directory is configured on this node (ldap_url).")
        try:
            with self.directory.searching() as search:
                entry = search.find(username)
                if entry is None:
                    return SignInOutcome(
                        "No entry below ldap_user_base matches ldap_user_filter and is visible to ldap_bind_dn."
                    )
                identity = directory_identity(entry, account, call.now_ms, self.names.restricting, dn_lookup(search))
        except Unavailable as error:
            return SignInOutcome(str(error))
        if refusal := entry.refusal(call.now_ms):
            return SignInOutcome(f"{refusal[0].upper()}{refusal[1:]}.", identity)
        principal = Principal("web-identity", "", "", name=LDAP_PROVIDER, keys=identity.condition_keys(""))
        roles = self._trusting(call, principal, identity, mapped_roles(self.roles, entry))
        return self._outcome(account, identity, tuple(roles))

    def of_token(self, call: RequestContext, account: Account, token: str) -> SignInOutcome:
        """The token is verified as in a sign-in. An access token can follow it after white space."""
        tokens = Tokens(*token.split(maxsplit=1))
        try:
            verified = verify_token(self.issuers(), account, tokens, self.policy_claim)
        except IdentityRefused as refused:
            return SignInOutcome(refused.for_operator)
        principal = Principal("web-identity", "", "", name=verified.keys[PROVIDER_KEY][0], keys=verified.keys)
        arns = [entity_arn(account.account_id, role) for _, role in sorted(account.roles.items())]
        roles = tuple(self._trusting(call, principal, verified.identity, arns))
        shown = known_identity(account, verified.identity)
        if problem := why_incomplete(account, verified, self.policy_claim):
            return SignInOutcome(problem, shown, roles=roles)
        return self._outcome(account, verified.identity, roles)._replace(identity=shown)

    def of_issuer(self, account: Account, issuer: str) -> SignInOutcome:
        """Whether the issuer is a provider of the account, and its signing keys can be fetched."""
        url = issuer if "://" in issuer else f"https://{issuer}"
        try:
            provider = find_provider(account, url)
            issuers = self.issuers()
            issuers.require_keys(url)
            is_pairwise = issuers.has_pairwise_subjects(url)
        except IdentityRefused as refused:
            return SignInOutcome(refused.for_operator)
        problem = "" if provider.client_ids else "The provider has no client ID, so it accepts no token."
        is_split = (
            is_pairwise and len(provider.client_ids) > 1 and provider.sign_in.subject_claim_at(provider.name) == "sub"
        )
        return SignInOutcome(problem, ExternalIdentity(provider.name), warning=_PAIRWISE if is_split else "")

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
            if not is_identity_disabled(self.cluster.state(), account, identity):
                yield arn

    def _outcome(self, account: Account, identity: ExternalIdentity, roles: tuple[str, ...]) -> SignInOutcome:
        user = replace(find_user(account, identity.person.key) or User("", "", 0), external=identity)
        if account.disabled or is_identity_disabled(self.cluster.state(), account, identity):
            return SignInOutcome(f"The {'account' if account.disabled else 'user'} is disabled.", identity, user.name)
        if reason := why_not_admitted(account, identity):
            problem = f"The sign-in is refused: {reason}. Map a claim with `zapfs admin group map`."
            return SignInOutcome("" if roles else problem, identity, user.name, roles=roles)
        policies = dict.fromkeys(policy.name for policy in principal_of_user(account, user).identity)
        return SignInOutcome("", identity, user.name, group_names(account, user), tuple(policies), roles)
