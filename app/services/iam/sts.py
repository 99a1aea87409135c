"""STS: temporary credentials for callers with an account here, and the trust policies of roles.

Nothing is stored: a session is a token, encrypted by the cluster. Its permissions are evaluated with every request
that it signs. See docs/internals/identity.md.
https://docs.aws.amazon.com/STS/latest/APIReference/API_AssumeRole.html
"""

import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from app.core import limits
from app.core.cluster import Account, ClusterState, Role, User
from app.core.cluster.sessions import (
    ASSUMED_ROLE,
    CONSOLE,
    FEDERATED_USER,
    LDAP,
    ROLE,
    ROOT,
    SESSION,
    USER,
    WEB_IDENTITY,
    Party,
    Session,
    limit_expiry,
)
from app.core.cluster.state import entity_arn, find_user, policy_text
from app.core.errors import CommandRefused, S3Error
from app.core.policy import document
from app.core.policy.claims import OMITTED_KEY
from app.core.policy.document import TRUST_POLICY, PolicyRequest, Principal, parse_policy
from app.core.policy.evaluation import Decision, Effect, decide, is_trusted
from app.core.policy.s3_context import ResourceFacts, S3Context
from app.core.typed_text import parse_json
from app.ports.cluster import Cluster
from app.services.auth.authorization import (
    AuthorizationRequest,
    evaluate,
    require_allowed,
    temporary_credentials_denial,
)
from app.services.context import ClockAndIds, CredentialGenerator, RequestContext
from app.services.iam.iam import normalize_policy
from app.services.iam.names import NAME_RULES, check_tags

# Issuing a session: its access key, secret, policies, tags and expiry.


_SMALL_CLAIM_CHARS: Final = 512  # a subject, DN or ARN, which every token keeps
_NO_TAGS: Final[Mapping[str, str]] = {}


class SessionGrant(NamedTuple):
    """Who gets a session, and for how many `seconds`. `policy_chars_max`: of its inline policy. The other fields are
    those of Session."""

    kind: str
    acts: Party
    chain: tuple[Party, ...]
    name: str
    seconds: int
    keys: Mapping[str, tuple[str, ...]] = {}
    source_identity: str = ""
    policy_chars_max: int = limits.SESSION_POLICY_CHARS_MAX


class IssuedCredentials(NamedTuple):
    """Temporary credentials, which are shown only once. `arn` and `unique_id`: of the session as a caller.
    `packed_percent`: size of the token, in percent of the largest allowed."""

    session: Session
    token: str
    arn: str
    unique_id: str
    packed_percent: int

    def __repr__(self) -> str:
        """Without the token: reprs end up in logs."""
        return f"IssuedCredentials({self.arn!r})"


class SessionIssuer:
    """Issues sessions. One per process. `seal`: returns the encrypted token of a session."""

    def __init__(
        self, cluster: Cluster, seal: Callable[[Session], str], sources: ClockAndIds, identities: CredentialGenerator
    ) -> None:
        self._cluster = cluster
        self._seal = seal
        self._sources = sources
        self._identities = identities

    def issue(
        self,
        account: Account,
        grant: SessionGrant,
        policy: str,
        policy_arns: tuple[str, ...],
        tags: Mapping[str, str] = _NO_TAGS,
        transitive: tuple[str, ...] = (),
    ) -> IssuedCredentials:
        """Issue credentials. `policy`: an inline session policy. `policy_arns`: managed policies of `account`.
        `transitive`: keys of the tags that sessions of further roles inherit.

        Raises CommandRefused MalformedPolicyDocument, PackedPolicyTooLarge, ValidationError.
        """
        _check_policies(account, policy, policy_arns, grant.policy_chars_max)
        _check_tags(tags, transitive)
        now_ms = self._sources.date().now_ms
        expires_ms = limit_expiry(self._cluster.state(), (grant.acts, *grant.chain), now_ms + grant.seconds * 1000)
        if expires_ms <= now_ms:
            raise S3Error("AccessDenied", "The service account has expired. Use other credentials.")
        session = Session(
            grant.kind,
            "ASIA" + self._identities.access_key()[4:],
            self._identities.secret_key(),
            grant.acts,
            issued_ms=now_ms,
            expires_ms=expires_ms // 1000 * 1000,  # responses give the expiry in seconds
            chain=grant.chain,
            name=grant.name,
            policies=(policy,) if policy else (),
            policy_arns=policy_arns,
            tags=tags,
            transitive=transitive,
            source_identity=grant.source_identity,
            keys=grant.keys,
            version=self._cluster.state().version,
        )
        session, token = self._seal_within_size(session)
        if len(token) > limits.SESSION_TOKEN_CHARS_MAX:
            raise CommandRefused(
                "PackedPolicyTooLarge", "The combined size of the session's policies and tags is too large."
            )
        percent = -(-100 * len(token) // limits.SESSION_TOKEN_CHARS_MAX)
        return IssuedCredentials(session, token, *self._caller_names(account, session), percent)

    def _seal_within_size(self, session: Session) -> tuple[Session, str]:
        """The token of a session, from which the largest lists of claims are omitted if necessary."""
        token = self._seal(session)
        sizes = {key: sum(map(len, values)) for key, values in session.keys.items() if not key.startswith("zapfs:")}
        for key in sorted(sizes, key=sizes.__getitem__, reverse=True):
            is_small = sum(sizes.values()) <= limits.SESSION_DOCUMENT_BYTES_MAX // 8  # it must also decompress
            if (is_small and len(token) <= limits.SESSION_CLAIMS_CHARS_MAX) or sizes.pop(key) <= _SMALL_CLAIM_CHARS:
                break
            keys = {**session.keys, OMITTED_KEY: (*session.keys.get(OMITTED_KEY, ()), key)}
            del keys[key]
            session = replace(session, keys=keys)
            token = self._seal(session)
        return session, token

    def _caller_names(self, account: Account, session: Session) -> tuple[str, str]:
        if session.acts.kind == USER and session.kind in (WEB_IDENTITY, LDAP):
            user = find_user(self._cluster.state().accounts.get(account.name, account), session.acts.unique_id)
            return entity_arn(account.account_id, user) if user else "", session.acts.unique_id
        return _arn_and_unique_id(account.account_id, session)


def _arn_and_unique_id(account_id: str, session: Session) -> tuple[str, str]:
    """ARN and unique id of the session in responses; "" for a session of GetSessionToken."""
    if session.acts.kind == ROLE:
        name = f"{session.acts.name}/{session.name}"
        return f"arn:aws:sts::{account_id}:assumed-role/{name}", f"{session.acts.unique_id}:{session.name}"
    if session.kind == FEDERATED_USER:
        return f"arn:aws:sts::{account_id}:federated-user/{session.name}", f"{account_id}:{session.name}"
    return "", ""


def _check_policies(account: Account, policy: str, policy_arns: tuple[str, ...], chars_max: int) -> None:
    if len(policy) > chars_max:
        raise CommandRefused("ValidationError", f"A session policy may have at most {chars_max} characters.")
    if policy:
        normalize_policy(policy, document.IDENTITY_POLICY)
    if len(policy_arns) > limits.SESSION_POLICY_ARNS_MAX:
        raise CommandRefused(
            "ValidationError", f"A session may have at most {limits.SESSION_POLICY_ARNS_MAX} managed policies."
        )
    for policy_arn in policy_arns:
        if not policy_text(account, policy_arn):
            raise CommandRefused("ValidationError", f"There is no policy {policy_arn[:300]} in the session's account.")


def _check_tags(tags: Mapping[str, str], transitive: tuple[str, ...]) -> None:
    if len(tags) > limits.ENTITY_TAGS_MAX:
        raise CommandRefused("ValidationError", f"A session may have at most {limits.ENTITY_TAGS_MAX} tags.")
    if len({name.lower() for name in tags}) < len(tags):
        raise CommandRefused("ValidationError", "Two tag keys differ only in case.")
    try:
        check_tags(tags)
    except CommandRefused as refused:
        raise CommandRefused("ValidationError", refused.message) from None
    if set(transitive) - tags.keys():
        raise CommandRefused("ValidationError", "A transitive tag key is not among the session's tags.")


_ROOT_CANNOT_ASSUME: Final = "Roles may not be assumed by root accounts."


@dataclass(frozen=True, slots=True)
class SessionOptions:
    """The options of a request for a session; "" and () for none. `name`: of the session. `policy`: an inline
    session policy; `policy_arns`: managed ones. `seconds`: None for the default duration."""

    name: str = ""
    policy: str = ""
    policy_arns: tuple[str, ...] = ()
    tags: Mapping[str, str] = field(default_factory=dict)
    transitive: tuple[str, ...] = ()
    source_identity: str = ""
    external_id: str = ""
    seconds: int | None = None


class CallerIdentity(NamedTuple):
    """The response of GetCallerIdentity."""

    account_id: str
    user_id: str
    arn: str


class SecurityTokenService:
    """Issues credentials to callers with an account here. One per process. Raises CommandRefused with STS's codes
    (ValidationError, MalformedPolicyDocument, PackedPolicyTooLarge), S3Error AccessDenied."""

    def __init__(self, cluster: Cluster, session_issuer: SessionIssuer) -> None:
        self._cluster = cluster
        self._session_issuer = session_issuer

    def caller_identity(self, call: RequestContext) -> CallerIdentity:
        """The caller's identity, which needs no permission. Raises MissingAuthenticationToken."""
        caller = require_caller(call)
        return CallerIdentity(caller.account_id, caller.unique_id, caller.arn)

    def account_of_key(self, call: RequestContext, access_key: str) -> str:
        """The id of the account that has a long-term access key. Raises ValidationError for an unknown key."""
        require_caller(call)
        require_allowed(call, AuthorizationRequest("sts:GetAccessKeyInfo", "*", call.caller.account_id))
        state = self._cluster.state()
        holder = state.by_access_key.get(access_key)
        if holder is None:
            raise CommandRefused("ValidationError", "There is no such access key.")
        return state.accounts[holder.account].account_id

    def assume_role(self, call: RequestContext, role_arn: str, options: SessionOptions) -> IssuedCredentials:
        """Credentials of a role. Its trust policy must allow the caller; for a role of another account the caller's
        own policies must allow it too. A role assumed by a role's session lasts an hour at most, and inherits the
        session's transitive tags."""
        check_names(options, "role_session_name")
        principal = require_caller(call)
        session = call.caller.session
        if principal.kind == "root":
            raise S3Error("AccessDenied", _ROOT_CANNOT_ASSUME)
        account, role = find_role(self._cluster, call, principal, "sts:AssumeRole", role_arn)
        is_chained = session is not None and session.acts.kind == ROLE
        inherited_tags = (
            {name: session.tags[name] for name in session.transitive if name in session.tags} if session else {}
        )
        if any(options.tags.get(name, value) != value for name, value in inherited_tags.items()):
            raise CommandRefused("ValidationError", "The value of a transitive tag of the session cannot be changed.")
        source_identity = session.source_identity if session else ""
        if source_identity and options.source_identity not in ("", source_identity):
            raise S3Error("AccessDenied", "The source identity of a session cannot be changed.")
        source_identity = source_identity or options.source_identity
        tags = {**options.tags, **inherited_tags}
        transitive = tuple(dict.fromkeys((*options.transitive, *inherited_tags)))
        assumption = RoleAssumption(account, role, options.name, tags, transitive, source_identity, options.external_id)
        check_trust(call, principal, "sts:AssumeRole", assumption)
        seconds_max = limits.SESSION_ROOT_SECONDS_MAX if is_chained else role.session_seconds_max
        grant = SessionGrant(
            ASSUMED_ROLE,
            party_of_role(account, role),
            self._session_chain(call),
            options.name,
            seconds_of(options.seconds, limits.ROLE_SESSION_SECONDS, seconds_max),
            keys=session.keys if session else {},
            source_identity=source_identity,
        )
        if len(grant.chain) > limits.SESSION_CHAIN_MAX:
            raise S3Error("AccessDenied", f"A chain of sessions may have at most {limits.SESSION_CHAIN_MAX} roles.")
        return self._session_issuer.issue(account, grant, options.policy, options.policy_arns, tags, transitive)

    def is_local_arn(self, arn: str) -> bool:
        """Whether an ARN names an account of this server."""
        return any(account_id in self._cluster.state().by_account_id for account_id in arn.split(":")[4:5])

    def own_session(self, call: RequestContext, options: SessionOptions) -> IssuedCredentials:
        """MinIO's AssumeRole: credentials with the caller's own permissions, narrowed by the session policies. Only
        an explicit deny of sts:AssumeRole prevents it. A longer duration than a session may have is shortened. Tags
        are ignored, because no trust policy could restrict them."""
        principal, account = self._long_term(call, "sts:AssumeRole"), self._account(call)
        request = AuthorizationRequest("sts:AssumeRole", "*", account.account_id)
        if evaluate(call, request).effect is Effect.EXPLICIT_DENY:
            require_allowed(call, request)
        if options.source_identity:
            raise CommandRefused("ValidationError", "A source identity requires a role.")
        requested = options.seconds and min(options.seconds, limits.SESSION_SECONDS_MAX)
        seconds = seconds_of(requested, limits.ROLE_SESSION_SECONDS, limits.SESSION_SECONDS_MAX)
        # No policy restricts a root user, so its narrowed session is that of a federated user.
        is_federated = principal.kind == "root" and bool(options.policy or options.policy_arns)
        kind, name = (FEDERATED_USER, ROOT) if is_federated else (SESSION, "")
        chars_max = limits.SESSION_DOCUMENT_BYTES_MAX // 8  # leaves room for UTF-8 and JSON's escapes
        grant = SessionGrant(kind, self._party(call), (), name, seconds, policy_chars_max=chars_max)
        policy = options.policy and _translate_session_policy(options.policy)
        return self._session_issuer.issue(account, grant, policy, options.policy_arns)

    def session_token(self, call: RequestContext, seconds: int | None) -> IssuedCredentials:
        """Credentials for the caller, with all permissions except those for IAM and STS, and without a session
        policy."""
        principal = self._long_term(call, "sts:GetSessionToken")
        grant = SessionGrant(SESSION, self._party(call), (), "", _long_term_seconds(principal, seconds))
        return self._session_issuer.issue(self._account(call), grant, "", ())

    def console_session(self, call: RequestContext) -> IssuedCredentials:
        """Credentials for the caller, who signed in to the web console with a long-term access key: they may do all
        that the caller may."""
        self._long_term(call, "sts:GetSessionToken")
        grant = SessionGrant(CONSOLE, self._party(call), (), "", limits.CONSOLE_SESSION_SECONDS)
        return self._session_issuer.issue(self._account(call), grant, "", ())

    def link_session(self, call: RequestContext, bucket: str, key: str, seconds: int) -> IssuedCredentials:
        """Credentials for a share link of an external user. They outlast the sign-in, but can only read one object, and
        only while the user can. Their secret must not leave the server."""
        account, _ = signed_in_user(self._cluster.state(), call)
        arn = f"arn:aws:s3:::{bucket}/{key}"
        request = AuthorizationRequest("admin:CreateShareLink", arn, account.account_id)
        if evaluate(call, request).effect is Effect.EXPLICIT_DENY:
            require_allowed(call, request)
        if not 0 < seconds <= limits.LINK_SECONDS_MAX:
            raise CommandRefused("ValidationError", f"A link can last up to {limits.LINK_SECONDS_MAX} seconds.")
        literal = re.sub(r"[*?$]", r"${\g<0>}", arn)
        statement = {"Effect": "Allow", "Action": ["s3:GetObject", "s3:GetObjectVersion"], "Resource": literal}
        policy = json.dumps({"Version": document.LATEST, "Statement": statement}, ensure_ascii=False)
        session = call.caller.session
        assert session is not None
        grant = SessionGrant(
            SESSION, session.acts, session.chain, "", seconds, session.keys, policy_chars_max=len(policy)
        )
        return self._session_issuer.issue(account, grant, policy, ())

    def federation_token(self, call: RequestContext, options: SessionOptions) -> IssuedCredentials:
        """Credentials for another person, named `options.name`: allowed is what both the caller's policies and the
        session policies allow."""
        check_names(options, "name")
        principal = self._long_term(call, "sts:GetFederationToken")
        account = self._account(call)
        resource = f"arn:aws:sts::{account.account_id}:federated-user/{options.name}"
        keys = {f"aws:requesttag/{name}": (value,) for name, value in options.tags.items()}
        for action in ("sts:GetFederationToken", *(("sts:TagSession",) if options.tags else ())):
            require_allowed(call, AuthorizationRequest(action, resource, account.account_id, keys))
        seconds = _long_term_seconds(principal, options.seconds)
        grant = SessionGrant(FEDERATED_USER, self._party(call), (), options.name, seconds)
        return self._session_issuer.issue(account, grant, options.policy, options.policy_arns, options.tags)

    def _long_term(self, call: RequestContext, action: str) -> Principal:
        principal = require_caller(call)
        if call.caller.session is not None:
            raise S3Error("AccessDenied", f"Cannot call {action.partition(':')[2]} with session credentials")
        return principal

    def _account(self, call: RequestContext) -> Account:
        state = self._cluster.state()
        return state.accounts[state.by_account_id[call.caller.account_id]]

    def _party(self, call: RequestContext) -> Party:
        """The caller, who signed with a long-term access key, as the origin of a session."""
        account, access_key, principal = self._account(call), call.caller.access_key_id, call.caller.identity
        # By the key: the principal of a service account is its parent, whose permissions the session must not get.
        holder = self._cluster.state().by_access_key.get(access_key)
        user = account.users.get(holder.user) if holder is not None and holder.account == account.name else None
        keys = account.keys if user is None else user.keys
        key_ms = next((key.created_ms for key in keys if key.access_key == access_key), 0)
        if principal.kind == "root":
            return Party(ROOT, account.account_id, account.created_ms, access_key=access_key, key_ms=key_ms)
        named = user or principal
        return Party(USER, account.account_id, account.created_ms, named.name, named.unique_id, access_key, key_ms)

    def _session_chain(self, call: RequestContext) -> tuple[Party, ...]:
        session = call.caller.session
        return (self._party(call),) if session is None else (*session.chain, session.acts)


def _translate_session_policy(text: str) -> str:
    """A session policy written for MinIO, by AWS's rules. Raises ValidationError, MalformedPolicyDocument."""
    from app.core.policy import minio  # most servers do not need it

    if len(text) > limits.SESSION_POLICY_CHARS_MAX:
        chars_max = limits.SESSION_POLICY_CHARS_MAX
        raise CommandRefused("ValidationError", f"A session policy may have at most {chars_max} characters.")
    try:
        statements, losses = minio.translate_identity_policy(parse_json(text))
    except ValueError as error:
        raise CommandRefused("MalformedPolicyDocument", f"The session policy {error}") from None
    except S3Error as error:
        raise CommandRefused("MalformedPolicyDocument", error.message) from None
    if losses or not statements:
        reason = losses[0] if losses else "no statement applies to any request"
        raise CommandRefused("MalformedPolicyDocument", f"The session policy cannot be used: {reason}.")
    return minio.policy_text(statements)


def require_caller(call: RequestContext) -> Principal:
    """The caller as a principal. Raises S3Error MissingAuthenticationToken for an anonymous caller."""
    if not call.caller.account_id:
        raise S3Error("MissingAuthenticationToken")
    return call.caller.identity


def signed_in_user(state: ClusterState, call: RequestContext) -> tuple[Account, User]:
    """The external user whose sign-in made the request. Raises AccessDenied for other credentials, including the
    user's keys and restricted sessions, which must not create anything that exceeds them."""
    session = call.caller.session
    if session and session.kind in (WEB_IDENTITY, LDAP) and not (session.policies or session.policy_arns):
        account = state.accounts[state.by_account_id[call.caller.account_id]]
        if user := find_user(account, session.acts.unique_id):
            return account, user
    raise S3Error("AccessDenied", "Sign in through OIDC or LDAP for this, without a role or a session policy.")


def check_names(options: SessionOptions, name: str) -> None:
    """Raises ValidationError for an invalid session name, source identity or external id. `name`: the rule for the
    name."""
    values = {name: options.name, "source_identity": options.source_identity, "external_id": options.external_id}
    for field_name, value in values.items():
        if (value or field_name == name) and not NAME_RULES[field_name].pattern.fullmatch(value):
            raise CommandRefused("ValidationError", f"{field_name} must be {NAME_RULES[field_name].text}")


def seconds_of(requested: int | None, default: int, maximum: int) -> int:
    """The duration of a session in seconds. Raises ValidationError for one out of bounds."""
    seconds = min(default, maximum) if requested is None else requested
    if not limits.SESSION_SECONDS_MIN <= seconds <= maximum:
        raise CommandRefused(
            "ValidationError",
            f"The requested DurationSeconds must be in the range {limits.SESSION_SECONDS_MIN}..{maximum}.",
        )
    return seconds


def _long_term_seconds(principal: Principal, requested: int | None) -> int:
    """The duration of a session requested with a long-term access key. For a root user it is at most an hour: longer
    requests are shortened, not refused.

    https://docs.aws.amazon.com/STS/latest/APIReference/API_GetSessionToken.html
    """
    seconds = seconds_of(requested, limits.SESSION_SECONDS, limits.SESSION_SECONDS_MAX)
    return min(seconds, limits.SESSION_ROOT_SECONDS_MAX) if principal.kind == "root" else seconds


def find_role(
    cluster: Cluster, call: RequestContext, principal: Principal, action: str, role_arn: str
) -> tuple[Account, Role]:
    """The role with this ARN. An absent role raises AccessDenied, as one that may not be assumed does, so that its
    existence is not revealed."""
    state = cluster.state()
    parts = role_arn.split(":", 5)
    if len(parts) != 6 or parts[:4] != ["arn", "aws", "iam", ""] or not parts[5].startswith("role/"):
        raise CommandRefused("ValidationError", f"{role_arn[:80]} is not the ARN of a role")
    account = state.accounts.get(state.by_account_id.get(parts[4], ""))
    role = None if account is None else account.roles.get(role_arn.rpartition("/")[2])
    if account is None or role is None or account.disabled or entity_arn(account.account_id, role) != role_arn:
        who = principal.arn or "the bearer of the token"
        raise S3Error("AccessDenied", f"User: {who} is not authorized to perform: {action} on resource: {role_arn}")
    return account, role


def party_of_role(account: Account, role: Role) -> Party:
    """A role as a party of a session."""
    return Party(ROLE, account.account_id, account.created_ms, role.name, role.unique_id)


# Whether a principal may assume a role, by the role's trust policy and the principal's own policies.


_NO_TRUST = Decision(Effect.IMPLICIT_DENY, missing="resource")


class RoleAssumption(NamedTuple):
    """A role to be assumed, and the properties of the session that trust policies may restrict."""

    account: Account
    role: Role
    session_name: str
    tags: Mapping[str, str] = {}
    transitive: tuple[str, ...] = ()
    source_identity: str = ""
    external_id: str = ""

    def condition_keys(self) -> dict[str, tuple[str, ...]]:
        """They as condition keys, in lower case."""
        keys: dict[str, tuple[str, ...]] = {f"aws:requesttag/{name}": (value,) for name, value in self.tags.items()}
        keys |= {f"iam:resourcetag/{name}": (value,) for name, value in self.role.tags.items()}
        if self.tags:
            keys["aws:tagkeys"] = tuple(self.tags)
        if self.transitive:
            keys["sts:transitivetagkeys"] = self.transitive
        texts = {
            "sts:rolesessionname": self.session_name,
            "sts:externalid": self.external_id,
            "sts:sourceidentity": self.source_identity,
        }
        return keys | {name: (value,) for name, value in texts.items() if value}


def check_trust(call: RequestContext, principal: Principal, action: str, assumption: RoleAssumption) -> None:
    """Raises AccessDenied unless the principal may assume the role, with the session's tags and source identity."""
    actions = [action]
    if assumption.tags:
        actions.append("sts:TagSession")
    if assumption.source_identity:
        actions.append("sts:SetSourceIdentity")
    resource = entity_arn(assumption.account.account_id, assumption.role)
    for needed in actions:
        decision = _decide_trust(call, principal, needed, assumption)
        if not decision.allowed:
            who = principal.arn or "the bearer of the token"
            text = f"User: {who} is not authorized to perform: {needed} on resource: {resource}"
            raise S3Error("AccessDenied", text, reason=decision.reason)


def _decide_trust(call: RequestContext, principal: Principal, action: str, assumption: RoleAssumption) -> Decision:
    if (denial := temporary_credentials_denial(call, action)) is not None:
        return denial
    account, role = assumption.account, assumption.role
    resource = ResourceFacts(account.account_id, resource_tags=role.tags, more=assumption.condition_keys())
    request = PolicyRequest(
        principal=principal,
        action=action,
        resource=entity_arn(account.account_id, role),
        resource_account=account.account_id,
        context=S3Context(call.facts, principal, call.now_ms, resource),
        canonical_id=call.caller.canonical_id if principal.account_id else "",
    )
    try:
        trust = parse_policy(role.trust, TRUST_POLICY)
    except S3Error:
        return _NO_TRUST
    # The caller's own policies alone are not enough: the trust policy must allow it itself.
    return decide(request, trust) if is_trusted(request, trust) else _NO_TRUST
