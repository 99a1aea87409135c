"""Sessions: temporary credentials as a value and as a document, and their principal in the current control state.

Sessions are not stored. The encrypted session token contains the whole session.

https://docs.aws.amazon.com/IAM/latest/UserGuide/id_credentials_temp.html
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from typing import Any, Final, NamedTuple

from app.core.cluster.people import person_of
from app.core.cluster.state import (
    EMPTY_POLICY,
    Account,
    ClusterState,
    Role,
    User,
    entity_arn,
    find_user,
    is_person_disabled,
    is_user_enabled,
    policy_text,
    principal_of_role,
    principal_of_user,
    service_denials,
)
from app.core.model import iso_time
from app.core.policy.document import AttachedPolicy, Principal

ASSUMED_ROLE: Final = "assumed-role"
FEDERATED_USER: Final = "federated-user"
SESSION: Final = "session"
CONSOLE: Final = "console"
WEB_IDENTITY: Final = "web-identity"
LDAP: Final = "ldap"
REPLICATOR: Final = "replicator"
"""The server writes local replicas that it has authorized for the ARN in `Session.name`. Never issued to a client."""

ROOT: Final = "root"
USER: Final = "user"
ROLE: Final = "role"
OIDC_PROVIDER: Final = "oidc-provider"

_FORM: Final = 1


class Party(NamedTuple):
    """An identity that a session depends on. The session ends when it is deleted or disabled.

    `kind`: root, user, role or oidc-provider. `account_ms`: when the account was created, which distinguishes it from
    a later one with the same id. `unique_id` does the same for users and roles (for a provider: its creation time).
    `access_key`: the long-term key that the session was started with, "" for none; `key_ms`: when that was created.
    """

    kind: str
    account_id: str
    account_ms: int
    name: str = ""
    unique_id: str = ""
    access_key: str = ""
    key_ms: int = 0


@dataclass(frozen=True, slots=True)
class Session:
    """Temporary credentials. `kind`: assumed-role, federated-user, session, console, web-identity or
    ldap.

    `acts`: the identity whose permissions apply. `chain`: who started the session, first one first; empty for a
    user's own session. `name`: of the session. `policies`: texts of session policies; `policy_arns`: managed ones, in
    the account of `acts`. `tags`: session tags; those in `transitive` pass to sessions started by this one. `keys`:
    canonical condition keys from the identity provider. `issued_ms`, `expires_ms`: ms since the epoch. `version`: of
    the control state at issue; a node with an older state must wait for it.
    """

    kind: str
    access_key: str
    secret: str = field(repr=False)
    acts: Party
    issued_ms: int
    expires_ms: int
    chain: tuple[Party, ...] = ()
    name: str = ""
    policies: tuple[str, ...] = ()
    policy_arns: tuple[str, ...] = ()
    tags: Mapping[str, str] = field(default_factory=dict)
    transitive: tuple[str, ...] = ()
    source_identity: str = ""
    keys: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    version: int = 0


def encode(session: Session) -> bytes:
    """The document of a session."""
    values = {item.name: getattr(session, item.name) for item in fields(session)}
    kept = {name: dict(value) if isinstance(value, Mapping) else value for name, value in values.items() if value}
    return json.dumps([_FORM, kept], separators=(",", ":"), ensure_ascii=False).encode()


def decode(document: bytes) -> Session:
    """The session in a document. Only for decrypted tokens of this cluster. Raises ValueError for another format."""
    form, kept = json.loads(document)
    if form != _FORM:
        raise ValueError(f"the session has format {form}; this release reads format {_FORM}")
    values: dict[str, Any] = dict(kept)
    try:
        values["acts"] = Party(*values["acts"])
        values["chain"] = tuple(Party(*party) for party in values.get("chain", ()))
        for name in ("policies", "policy_arns", "transitive"):
            values[name] = tuple(values.get(name, ()))
        values["keys"] = {name: tuple(found) for name, found in values.get("keys", {}).items()}
        return Session(**values)
    except (KeyError, TypeError) as error:
        raise ValueError("not a session document") from error


# The principal of a session in the current control state.

_ALLOW_ALL_POLICY: Final = '{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"*","Resource":"*"}]}'


class Standing(NamedTuple):
    """The account that a session belongs to, and its principal."""

    account: Account
    principal: Principal


class _Found(NamedTuple):
    account: Account
    entity: User | Role | None


def resolve_session(state: ClusterState, session: Session) -> Standing | None:
    """None when an identity that the session depends on was deleted or disabled, or lost the key it was started
    with."""
    acts = _resolve_party(state, session.acts)
    if acts is None or any(_resolve_party(state, party) is None for party in session.chain):
        return None
    account, entity = acts
    principal = _session_principal(account, entity, session)
    for origin in filter(None, (_resolve_party(state, party) for party in session.chain)):
        if isinstance(origin.entity, User):  # a role does not shed a person's claims or a service account's terms
            identity = (*service_denials(origin.account, origin.entity), *principal.identity)
            principal = replace(
                principal, identity=identity, keys=principal_of_user(origin.account, origin.entity).keys
            )
    session_policies = (
        *(AttachedPolicy("session", "inline", text) for text in session.policies),
        *(
            AttachedPolicy("session", policy_arn, policy_text(account, policy_arn) or EMPTY_POLICY)
            for policy_arn in session.policy_arns
        ),
    )
    if session.kind == FEDERATED_USER and not session_policies:
        # Without a session policy, only resource policies that name a federated user allow it anything.
        session_policies = (AttachedPolicy("session", "none", EMPTY_POLICY),)
    # Session tags override the role's tags of the same name, in any case.
    session_tag_names = {name.lower() for name in session.tags}
    tags = {name: value for name, value in principal.tags.items() if name.lower() not in session_tag_names} | dict(
        session.tags
    )
    keys = {**principal.keys, **_session_condition_keys(session)}
    principal = replace(principal, session=principal.session + session_policies, tags=tags, keys=keys)
    person = person_of(principal)
    is_disabled = person is not None and is_person_disabled(state, account, person, keys)
    return None if is_disabled else Standing(account, principal)


def limit_expiry(state: ClusterState, parties: tuple[Party, ...], expires_ms: int) -> int:
    """Shorten the life of a session to that of a service account among its parties."""
    return min([expires_ms, *(user.service.expires_ms or expires_ms for user in _users(state, parties))])


def _users(state: ClusterState, parties: tuple[Party, ...]) -> list[User]:
    found = (_resolve_party(state, party) for party in parties)
    return [each.entity for each in found if each is not None and isinstance(each.entity, User)]


def _resolve_party(state: ClusterState, party: Party) -> _Found | None:
    account = state.accounts.get(state.by_account_id.get(party.account_id, ""))
    if account is None or account.created_ms != party.account_ms or account.disabled:
        return None
    entity: User | Role | None = None
    if party.kind == USER:
        entity = find_user(account, party.unique_id)
        if entity is None or not is_user_enabled(state, account, entity):
            return None
    elif party.kind == ROLE:
        entity = account.roles.get(party.name)
        if entity is None or entity.unique_id != party.unique_id:
            return None
    elif party.kind == OIDC_PROVIDER:
        provider = account.oidc_providers.get(party.name)
        if provider is None or str(provider.created_ms) != party.unique_id:
            return None
    if party.access_key and not _has_key(account, entity, party):
        return None
    return _Found(account, entity)


def _has_key(account: Account, entity: User | Role | None, party: Party) -> bool:
    keys = entity.keys if isinstance(entity, User) else account.keys
    began = (party.access_key, party.key_ms)
    return any((key.access_key, key.created_ms) == began and key.active for key in keys)


def _session_principal(account: Account, entity: User | Role | None, session: Session) -> Principal:
    account_id = account.account_id
    if isinstance(entity, Role):
        return replace(
            principal_of_role(account, entity),
            arn=f"arn:aws:sts::{account_id}:assumed-role/{entity.name}/{session.name}",
            unique_id=f"{entity.unique_id}:{session.name}",
            role_arn=entity_arn(account_id, entity),
        )
    own = principal_of_user(account, entity)
    if session.kind != FEDERATED_USER:
        return own
    identity = own.identity if entity is not None else (AttachedPolicy("inline", ROOT, _ALLOW_ALL_POLICY),)
    return Principal(
        "federated",
        f"arn:aws:sts::{account_id}:federated-user/{session.name}",
        account_id,
        unique_id=f"{account_id}:{session.name}",
        identity=identity,
        boundary=own.boundary,
        session=own.session,
        keys=own.keys,
    )


def _session_condition_keys(session: Session) -> dict[str, tuple[str, ...]]:
    """The condition keys of every request of the session."""
    keys = {
        **session.keys,
        "aws:tokenissuetime": (iso_time(session.issued_ms),),
        "aws:multifactorauthpresent": ("false",),
        "sts:authentication": ("true",),
    }
    if session.source_identity:
        keys["aws:sourceidentity"] = (session.source_identity,)
    if session.acts.kind == ROLE:
        keys["sts:rolesessionname"] = (session.name,)
    return keys
