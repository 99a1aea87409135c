"""IAM: accounts, access keys, users, groups, roles, managed policies and OIDC providers; and their creation from a
seed file.

Names, paths, tags and policies are validated here, before they become part of a command. Whether the caller may do
this is checked before, by the API. See docs/internals/identity.md.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from app.core import limits
from app.core.cluster import (
    AccessKey,
    Account,
    AddKey,
    AddPolicyVersion,
    Attach,
    ClusterState,
    Command,
    Create,
    CreateAccount,
    Delete,
    DeleteAccount,
    DeleteInline,
    Detach,
    Entity,
    Group,
    Holder,
    ManagedPolicy,
    OidcProvider,
    Outcome,
    PolicyVersion,
    PutInline,
    RemoveKey,
    RemovePolicyVersion,
    Rename,
    Role,
    SetBoundary,
    SetDefaultVersion,
    SetDescription,
    SetDisabled,
    SetKeyActive,
    SetLimits,
    SetMember,
    SetOidcTrust,
    SetTags,
    SetTrust,
    User,
    Who,
    apply,
    entity_arn,
)
from app.core.cluster.commands import (
    ChangeExternalMembers,
    SeedAccount,
    SeedEntity,
    SeedKey,
    SetGroupDisabled,
    SetSignInRules,
)
from app.core.cluster.people import DEFAULT_RULES, NOT_EXTERNAL, ExternalIdentity, SignInRules, member_rule
from app.core.cluster.state import (
    ENTITY_FIELDS,
    EXTERNAL_USERS,
    MINIO_IDENTITIES,
    NO_LIMITS,
    SCOPE_ACCOUNT,
    SIGN_IN_RULES,
    Scope,
)
from app.core.errors import CommandRefused, S3Error
from app.core.policy import document as policy_document
from app.ports.metadata import MetadataStore
from app.services.auth.principals import PrincipalTranslator
from app.services.context import CommandSubmitter, ValueRule, value_rules
from app.services.iam.names import NAME_RULES, check_member_rules, check_person, check_sign_in_rules, check_tags


@dataclass(frozen=True, slots=True)
class EntityFields:
    """The fields of a new user, group, role, managed policy or OIDC provider, as far as its kind has them.
    `document`: the text of a managed policy, or a role's trust policy. `boundary`: ARN of a managed policy.
    `client_ids`, `thumbprints`, `sign_in`: of an OIDC provider. `external`: of a group. `provider`, `subject`: of a
    person."""

    path: str = "/"
    tags: Mapping[str, str] = field(default_factory=dict)
    boundary: str = ""
    document: str = ""
    session_seconds_max: int = limits.ROLE_SESSION_SECONDS
    description: str = ""
    client_ids: tuple[str, ...] = ()
    thumbprints: tuple[str, ...] = ()
    external: tuple[str, ...] = ()
    provider: str = ""
    subject: str = ""
    sign_in: SignInRules = DEFAULT_RULES


class Iam:
    """Manages the entities of accounts. Every change is durable on return and effective in every worker within a
    second.

    Raises CommandRefused with IAM's codes (InvalidInput, MalformedPolicyDocument, EntityAlreadyExists, NoSuchEntity,
    DeleteConflict, LimitExceeded), Unavailable, Full.
    """

    def __init__(self, commands: CommandSubmitter, principals: PrincipalTranslator | None = None) -> None:
        """Set up the service.

        `principals`: translates the principals of trust policies; by default with the cluster's own state.
        """
        self._commands = commands
        self._principals = principals or PrincipalTranslator(commands.cluster)

    def account(self, name: str) -> Account:
        """The account with this name. Raises NoSuchEntity."""
        account = self._commands.cluster.state().accounts.get(name)
        if account is None:
            raise CommandRefused("NoSuchEntity", f"The account with name {name} cannot be found.")
        return account

    def account_of_id(self, account_id: str) -> Account:
        """The account with this 12-digit id. Raises NoSuchEntity."""
        state = self._commands.cluster.state()
        account = state.accounts.get(state.by_account_id.get(account_id, ""))
        if account is None:
            raise CommandRefused("NoSuchEntity", f"The account with id {account_id} cannot be found.")
        return account

    def holder_of(self, access_key: str) -> Holder | None:
        """The account or user that has an access key, None for an unknown key."""
        return self._commands.cluster.state().by_access_key.get(access_key)

    def find(self, who: Who) -> Entity:
        """A user, group, role, managed policy or OIDC provider. Raises NoSuchEntity."""
        found: Entity | None = getattr(self.account(who.account), ENTITY_FIELDS[who.kind]).get(who.name)
        if found is None:
            raise CommandRefused("NoSuchEntity", f"The {who.kind} with name {who.name} cannot be found.")
        return found

    def readable_trust_policy(self, role: Role) -> str:
        """A role's trust policy with the present names of its principals."""
        return self._principals.ids_to_names(role.trust)

    def arn_of(self, account_id: str, kind: str, name: str) -> str:
        """The ARN of an entity. An entity that does not exist gets the ARN it would have at the path "/"."""
        state = self._commands.cluster.state()
        account = state.accounts.get(state.by_account_id.get(account_id, ""))
        entity: Entity | None = None if account is None else getattr(account, ENTITY_FIELDS[kind]).get(name)
        return f"arn:aws:iam::{account_id}:{kind}/{name}" if entity is None else entity_arn(account_id, entity)

    def create(self, who: Who, fields: EntityFields) -> Entity:
        """Create a user, group, role, managed policy or OIDC provider, as `who.kind` says."""
        NAME_RULES[who.kind].check("name", who.name)
        prefix = "policy_" if who.kind == "policy" else ""
        NAME_RULES[prefix + "path"].check("path", fields.path)
        NAME_RULES[prefix + "description"].check("description", fields.description)
        check_tags(fields.tags)
        if fields.provider or fields.subject:
            self._require_formats(EXTERNAL_USERS)
            check_person(self.account(who.account), fields.provider, fields.subject)
        if fields.external:
            self._require_formats(EXTERNAL_USERS)
            check_member_rules(self.account(who.account), fields.external)
        entity = _BUILDERS[who.kind](self, who.name, fields)
        self._commands.submit(lambda command_id: Create(command_id, who.account, entity))
        return entity

    def _user(self, name: str, fields: EntityFields) -> User:
        unique_id, now_ms = self._commands.unique_id("AIDA"), self._commands.now_ms()
        external = ExternalIdentity(fields.provider, fields.subject, name) if fields.provider else NOT_EXTERNAL
        return User(name, unique_id, now_ms, fields.path, fields.tags, boundary=fields.boundary, external=external)

    def _group(self, name: str, fields: EntityFields) -> Group:
        return Group(
            name,
            self._commands.unique_id("AGPA"),
            self._commands.now_ms(),
            fields.path,
            external=tuple(sorted(set(fields.external))),
        )

    def _role(self, name: str, fields: EntityFields) -> Role:
        return Role(
            name=name,
            unique_id=self._commands.unique_id("AROA"),
            created_ms=self._commands.now_ms(),
            trust=self._normalize_trust_policy(fields.document),
            path=fields.path,
            tags=fields.tags,
            boundary=fields.boundary,
            session_seconds_max=_check_session_seconds(fields.session_seconds_max),
            description=fields.description,
        )

    def _oidc_provider(self, name: str, fields: EntityFields) -> OidcProvider:
        _check_oidc(fields.client_ids, fields.thumbprints)
        if fields.sign_in != DEFAULT_RULES:
            self._require_formats(SIGN_IN_RULES)
            check_sign_in_rules(fields.sign_in, fields.client_ids)
        now_ms = self._commands.now_ms()
        return OidcProvider(name, now_ms, fields.client_ids, fields.thumbprints, fields.tags, sign_in=fields.sign_in)

    def _policy(self, name: str, fields: EntityFields) -> ManagedPolicy:
        now_ms = self._commands.now_ms()
        first = PolicyVersion("v1", normalize_policy(fields.document, policy_document.IDENTITY_POLICY), now_ms)
        return ManagedPolicy(
            name,
            self._commands.unique_id("ANPA"),
            now_ms,
            (first,),
            path=fields.path,
            description=fields.description,
            tags=fields.tags,
        )

    def delete(self, who: Who) -> None:
        """Delete an entity. Raises DeleteConflict while anything is attached to it or it is attached to anything."""
        self._commands.submit(lambda command_id: Delete(command_id, who))

    def put_inline(self, who: Who, policy: str, text: str) -> None:
        """Add or replace an inline policy."""
        NAME_RULES["policy"].check("policy name", policy)
        document = normalize_policy(text, policy_document.IDENTITY_POLICY)
        self._commands.submit(lambda command_id: PutInline(command_id, who, policy, document))

    def delete_inline(self, who: Who, policy: str) -> None:
        """Delete an inline policy. Raises NoSuchEntity."""
        self._commands.submit(lambda command_id: DeleteInline(command_id, who, policy))

    def attach(self, who: Who, policy_arn: str) -> None:
        """Attach a managed policy of the same account, or a built-in one."""
        self._commands.submit(lambda command_id: Attach(command_id, who, policy_arn))

    def detach(self, who: Who, policy_arn: str) -> None:
        """Detach a managed policy. Raises NoSuchEntity when it is not attached."""
        self._commands.submit(lambda command_id: Detach(command_id, who, policy_arn))

    def set_boundary(self, who: Who, policy_arn: str) -> None:
        """Set the permissions boundary of a user or role; "" removes it."""
        self._check_kind(who, "user", "role")
        self._commands.submit(lambda command_id: SetBoundary(command_id, who, policy_arn))

    def set_tags(self, who: Who, tags: Mapping[str, str]) -> None:
        """Replace all tags of a user, role, managed policy or OIDC provider."""
        self._check_kind(who, "user", "role", "policy", "oidc-provider")
        check_tags(tags, getattr(self.find(who), "tags", {}))
        self._commands.submit(lambda command_id: SetTags(command_id, who, tags))

    def set_trust(self, who: Who, document: str, session_seconds_max: int) -> None:
        """Replace a role's trust policy and its maximum session duration."""
        text, seconds = self._normalize_trust_policy(document), _check_session_seconds(session_seconds_max)
        self._commands.submit(lambda command_id: SetTrust(command_id, who, text, seconds))

    def set_session_seconds(self, who: Who, seconds: int) -> None:
        """Set a role's maximum session duration. Its trust policy is kept, even if it names deleted principals."""
        role = self.find(who)
        assert isinstance(role, Role)
        seconds_max = _check_session_seconds(seconds)
        self._commands.submit(lambda command_id: SetTrust(command_id, who, role.trust, seconds_max))

    def _normalize_trust_policy(self, document: str) -> str:
        text = normalize_policy(document, policy_document.TRUST_POLICY)
        try:
            return self._principals.names_to_ids(text)
        except S3Error as error:
            raise CommandRefused("MalformedPolicyDocument", error.message) from None

    def set_description(self, who: Who, description: str) -> None:
        """Set a role's description."""
        self._check_kind(who, "role")
        NAME_RULES["description"].check("description", description)
        self._commands.submit(lambda command_id: SetDescription(command_id, who, description))

    def set_oidc_trust(self, who: Who, client_ids: tuple[str, ...], thumbprints: tuple[str, ...]) -> None:
        """Replace the audiences and thumbprints of an OIDC provider."""
        _check_oidc(client_ids, thumbprints)
        self._commands.submit(lambda command_id: SetOidcTrust(command_id, who, client_ids, thumbprints))

    def change_provider(
        self, who: Who, client_ids: tuple[str, ...], thumbprints: tuple[str, ...], rules: SignInRules
    ) -> None:
        """Replace the audiences, thumbprints and rules of an OIDC provider. Nothing changes if any is invalid."""
        provider = self.find(who)
        assert isinstance(provider, OidcProvider)
        if rules != provider.sign_in:
            self._require_formats(SIGN_IN_RULES)
            check_sign_in_rules(rules, client_ids)
        self.set_oidc_trust(who, client_ids, thumbprints)
        if rules != provider.sign_in:
            self._commands.submit(lambda command_id: SetSignInRules(command_id, who, rules))

    def rename(self, who: Who, name: str, path: str) -> None:
        """Change the name and path of a user or group. Keys, policies and the unique id stay. Raises
        EntityAlreadyExists."""
        self._check_kind(who, "user", "group")
        NAME_RULES[who.kind].check("name", name)
        NAME_RULES["path"].check("path", path)
        self._commands.submit(lambda command_id: Rename(command_id, who, name, path))

    def set_disabled(self, holder: Holder, disabled: bool) -> None:
        """Disable or enable an account or a user, with all access keys and sessions. Raises DeleteConflict for the
        operator's account."""
        self._commands.submit(lambda command_id: SetDisabled(command_id, holder, disabled))

    def set_group_disabled(self, who: Who, disabled: bool) -> None:
        """The members of a disabled group are denied everything. Raises UpgradeInProgress."""
        self._require_formats(MINIO_IDENTITIES)
        self._commands.submit(lambda command_id: SetGroupDisabled(command_id, who, disabled))

    def change_external_members(self, who: Who, add: Sequence[str], remove: Sequence[str]) -> None:
        """Add and remove rules of a group, in any spelling. Raises NoSuchEntity for removing one that it lacks."""
        self._require_formats(EXTERNAL_USERS)
        group = self.find(who)
        assert isinstance(group, Group)
        present, unwanted = set(map(member_rule, group.external)), set(map(member_rule, remove))
        if missing := [rule for rule in remove if member_rule(rule) not in present]:
            raise CommandRefused("NoSuchEntity", f"The group {who.name} has no external member {missing[0][:200]}.")
        added = tuple(rule for rule in add if member_rule(rule) not in present)
        check_member_rules(self.account(who.account), added)
        removed = tuple(rule for rule in group.external if member_rule(rule) in unwanted)
        self._commands.submit(lambda command_id: ChangeExternalMembers(command_id, who, added, removed))

    def _require_formats(self, level: int) -> None:
        if not self._commands.cluster.state().all_nodes_read(level):
            raise CommandRefused("UpgradeInProgress", "Some nodes of the cluster run an earlier release. Upgrade them.")

    def set_member(self, account: str, group: str, user: str, member: bool) -> None:
        """Add a user to a group, or remove it."""
        self._commands.submit(lambda command_id: SetMember(command_id, account, group, user, member))

    def add_version(self, who: Who, document: str, default: bool) -> None:
        """Add a version to a managed policy."""
        version = PolicyVersion(
            "", normalize_policy(document, policy_document.IDENTITY_POLICY), self._commands.now_ms()
        )
        self._commands.submit(lambda command_id: AddPolicyVersion(command_id, who, version, default))

    def remove_version(self, who: Who, version_id: str) -> None:
        """Delete a version of a managed policy. Raises DeleteConflict for the default version."""
        self._commands.submit(lambda command_id: RemovePolicyVersion(command_id, who, version_id))

    def set_default_version(self, who: Who, version_id: str) -> None:
        """Set the version of a managed policy that is in effect."""
        self._commands.submit(lambda command_id: SetDefaultVersion(command_id, who, version_id))

    @staticmethod
    def _check_kind(who: Who, *kinds: str) -> None:
        if who.kind not in kinds:
            raise CommandRefused("InvalidInput", f"this cannot be set for a {who.kind}")


_BUILDERS: Final[Mapping[str, Callable[[Iam, str, EntityFields], Entity]]] = {
    "user": Iam._user,
    "group": Iam._group,
    "role": Iam._role,
    "policy": Iam._policy,
    "oidc-provider": Iam._oidc_provider,
}


def normalize_policy(text: str, kind: str) -> str:
    """The text of a valid policy, as stored: without insignificant whitespace if it is longer than
    POLICY_SPACED_CHARS_MAX. `kind`: as for parse_policy. Raises CommandRefused MalformedPolicyDocument."""
    try:
        policy = policy_document.parse_policy(text, kind)
        if kind == policy_document.TRUST_POLICY:
            policy_document.check_trust_policy(policy)
    except S3Error as error:
        raise CommandRefused("MalformedPolicyDocument", error.message) from None
    if len(text) <= limits.POLICY_SPACED_CHARS_MAX:
        return text
    return json.dumps(json.loads(text), ensure_ascii=False, separators=(",", ":"))


def _check_oidc(client_ids: tuple[str, ...], thumbprints: tuple[str, ...]) -> None:
    for client_id in client_ids:
        NAME_RULES["client_id"].check("a client id", client_id)
    for thumbprint in thumbprints:
        NAME_RULES["thumbprint"].check("a thumbprint", thumbprint)


def _check_session_seconds(seconds: int) -> int:
    if not limits.ROLE_SESSION_SECONDS <= seconds <= limits.ROLE_SESSION_SECONDS_MAX:
        bounds = f"{limits.ROLE_SESSION_SECONDS}..{limits.ROLE_SESSION_SECONDS_MAX}"
        raise CommandRefused("InvalidInput", f"the maximum session duration must be {bounds} seconds")
    return seconds


# Accounts, and the access keys of accounts and users.


_RULES: Final[Mapping[str, ValueRule]] = value_rules(
    name=(r"[A-Za-z0-9+=,.@_-]{1,64}", "1..64 letters, digits or one of +=,.@_-"),
    access_key=(r"[A-Za-z0-9_.@+'-]{3,128}", "3..128 letters, digits or one of _.@+'-"),
    secret_key=(r"[\x21-\x7e]{8,128}", "8..128 printable ASCII characters without spaces"),
    account_id=(r"[0-9]{12}", "12 digits"),
    canonical_id=(r"[A-Za-z0-9_-]{1,64}", "1..64 letters, digits, '_' or '-'"),
    display_name=(r"[^\x00-\x1f\x7f]{1,128}", "1..128 characters without control characters"),
    email=(r"[^\s@]{1,64}@[^\s@]{1,190}", "an e-mail address"),
)


@dataclass(frozen=True, slots=True)
class NewAccount:
    """The fields of a new account. "" is replaced by a generated value, except for the e-mail address and the
    display name."""

    name: str
    access_key: str = ""
    secret_key: str = field(default="", repr=False)
    account_id: str = ""
    canonical_id: str = ""
    display_name: str = ""
    email: str = ""


@dataclass(frozen=True, slots=True)
class CreatedKey:
    """A new access key with its secret, which is shown only once."""

    access_key: str
    secret_key: str

    def __repr__(self) -> str:
        """Without the secret: reprs end up in logs."""
        return f"CreatedKey({self.access_key!r})"


class Accounts:
    """Manages accounts and access keys. `seal(access_key, secret)`: encrypts a secret for storage. `store`: None on
    managers, which have no access to the database.

    Every change is durable on return and effective in every worker within a second. Raises CommandRefused,
    Unavailable, Full.
    """

    def __init__(
        self, commands: CommandSubmitter, seal: Callable[[str, str], bytes], store: MetadataStore | None = None
    ) -> None:
        self._commands = commands
        self._seal = seal
        self._store = store

    def all(self) -> list[Account]:
        """Every account in order of name. Secrets stay encrypted."""
        return [account for _, account in sorted(self._commands.cluster.state().accounts.items())]

    def create(self, new: NewAccount) -> tuple[Account, CreatedKey]:
        """Create an account with one access key. Raises InvalidInput, EntityAlreadyExists for a name, id or key in
        use, LimitExceeded."""
        _RULES["name"].check("name", new.name)
        for name in ("account_id", "canonical_id", "display_name", "email"):
            if getattr(new, name):
                _RULES[name].check(name, getattr(new, name))
        key, created = self._new_key(new.access_key, new.secret_key)
        random = self._commands.identities.random
        account = Account(
            account_id=new.account_id or "".join(str(byte % 10) for byte in random(12)),
            canonical_id=new.canonical_id or random(32).hex(),
            name=new.name,
            email=new.email,
            created_ms=self._commands.now_ms(),
            keys=(key,),
            display_name=new.display_name,
        )
        self._commands.submit(lambda command_id: CreateAccount(command_id, account))
        return account, created

    def delete(self, name: str) -> None:
        """Delete an account and its users, whose access keys stop working. Its buckets remain. Raises NoSuchEntity,
        DeleteConflict for the operator's account and for one with snapshots."""
        account = self._commands.cluster.state().accounts.get(name)
        if self._store is not None and account is not None and not account.root:
            for bucket in self._store.buckets_with_snapshots(account.canonical_id, 1):
                text = (
                    f"The account's bucket {bucket} has snapshots. Delete them first, or disable the account instead."
                )
                raise CommandRefused("DeleteConflict", text)
        self._commands.submit(lambda command_id: DeleteAccount(command_id, name))

    def keys(self, holder: Holder) -> tuple[AccessKey, ...]:
        """The access keys of an account or a user. Raises NoSuchEntity."""
        account = self._commands.cluster.state().accounts.get(holder.account)
        if account is None or (holder.user and holder.user not in account.users):
            raise CommandRefused(
                "NoSuchEntity", f"The account or user {'/'.join(filter(None, holder))} cannot be found."
            )
        return account.users[holder.user].keys if holder.user else account.keys

    def add_key(self, holder: Holder, access_key: str = "", secret_key: str = "") -> CreatedKey:
        """Add an access key; "" is generated. Raises NoSuchEntity, EntityAlreadyExists, LimitExceeded."""
        key, created = self._new_key(access_key, secret_key)
        self._commands.submit(lambda command_id: AddKey(command_id, holder, key))
        return created

    def remove_key(self, holder: Holder, access_key: str) -> None:
        """Delete an access key. Raises NoSuchEntity, DeleteConflict for the operator's last key."""
        self._commands.submit(lambda command_id: RemoveKey(command_id, holder, access_key))

    def set_key_active(self, holder: Holder, access_key: str, active: bool) -> None:
        """Activate or deactivate an access key. Requests signed with an inactive key are refused. Raises as
        `remove_key`."""
        self._commands.submit(lambda command_id: SetKeyActive(command_id, holder, access_key, active))

    def _new_key(self, access_key: str, secret_key: str) -> tuple[AccessKey, CreatedKey]:
        generator = self._commands.identities
        created = CreatedKey(access_key or generator.access_key(), secret_key or generator.secret_key())
        _RULES["access_key"].check("access_key", created.access_key)
        _RULES["secret_key"].check("secret_key", created.secret_key)
        sealed = self._seal(created.access_key, created.secret_key)
        return AccessKey(created.access_key, sealed, created_ms=self._commands.now_ms()), created


# Creation of what a seed file lists, if it does not exist yet.


class SeedResult(NamedTuple):
    """The result of applying a seed file.

    `made`: one line for each thing created. `keys`: access keys with generated secrets, by "HOLDER/KEY".
    """

    made: list[str]
    keys: dict[str, CreatedKey]


class InvalidSeed(Exception):
    """Something in the seed file cannot be created. `name`: of the entry that is wrong."""

    def __init__(self, name: str, reason: str) -> None:
        super().__init__(reason)
        self.name = name


class DryRunCluster:
    """A Cluster that applies commands to a copy of the state and records them. A seed is created here first, so that
    the real cluster receives either all of its commands or none."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        self.commands: list[Command] = []

    def state(self) -> ClusterState:
        return self._state

    def submit(self, command: Command) -> Outcome:
        self._state, outcome = apply(self._state, command)
        self.commands.append(command)
        return outcome

    def close(self) -> None:
        """Holds nothing."""


class _UntranslatedPrincipals(PrincipalTranslator):
    """Leaves the names of principals in policies unchanged."""

    def names_to_ids(self, text: str) -> str:
        return text


class Seeder:
    """Creates the contents of a seed file. `commands`: of a DryRunCluster. `seal`: as in Accounts."""

    def __init__(self, commands: CommandSubmitter, seal: Callable[[str, str], bytes]) -> None:
        self._commands = commands
        self._accounts = Accounts(commands, seal)
        self._iam = Iam(commands, _UntranslatedPrincipals(commands.cluster))
        self._made: list[str] = []
        self._keys: dict[str, CreatedKey] = {}

    def create_missing(self, accounts: tuple[SeedAccount, ...]) -> SeedResult:
        """Create everything that does not exist yet. Raises InvalidSeed."""
        for account in accounts:
            self._step(account.name, lambda account=account: self._account(account))  # type: ignore[misc]
            for policy in account.policies:
                who = Who(account.name, "policy", policy.name)
                fields = EntityFields(policy.path, document=policy.text, description=policy.description)
                self._step(policy.name, partial(self._create, who, fields))
            for entity in account.entities:
                self._step(entity.name, partial(self._entity, account.name, entity))
        for account in accounts:
            for entity in account.entities:
                if entity.kind == "role":
                    self._step(entity.name, partial(self._translate_trust_policy, account.name, entity))
        return SeedResult(self._made, self._keys)

    @staticmethod
    def _step(name: str, make: Callable[[], object]) -> None:
        try:
            make()
        except CommandRefused as refused:
            raise InvalidSeed(name, f"{name}: {refused.message}") from refused

    def _account(self, seed: SeedAccount) -> None:
        if seed.name not in self._commands.cluster.state().accounts:
            new = NewAccount(
                seed.name,
                seed.key.access_key,
                seed.key.secret_key,
                seed.account_id,
                seed.canonical_id,
                seed.display_name,
                seed.email,
            )
            _, key = self._accounts.create(new)
            self._note_generated_key(seed.name, seed.key, key)
            self._made.append(f"account {seed.name}")
        scope = Scope(SCOPE_ACCOUNT, seed.name)
        if seed.limits != NO_LIMITS and self._commands.cluster.state().limits_of(scope) == NO_LIMITS:
            self._commands.submit(lambda command_id: SetLimits(command_id, scope, seed.limits))
            self._made.append(f"limits of account {seed.name}")

    def _create(self, who: Who, fields: EntityFields) -> bool:
        """Create an entity unless it exists. Returns whether it was created."""
        if who.name in _entities_of_kind(self._commands.cluster.state(), who):
            return False
        self._iam.create(who, fields)
        self._made.append(f"{who.kind} {who.name} of {who.account}")
        return True

    def _entity(self, account: str, seed: SeedEntity) -> None:
        who = Who(account, seed.kind, seed.name)
        boundary = self._arn(account, seed.boundary) if seed.boundary else ""
        if not self._create(who, EntityFields(seed.path, seed.tags, boundary, seed.trust)):
            return  # an existing entity is left as administrators changed it
        for policy, text in seed.inline.items():
            self._iam.put_inline(who, policy, text)
        for policy_name in seed.attached:
            self._iam.attach(who, self._arn(account, policy_name))
        for group in seed.groups:
            self._iam.set_member(account, group, seed.name, True)
        for key in seed.keys:
            created = self._accounts.add_key(Holder(account, seed.name), key.access_key, key.secret_key)
            self._note_generated_key(f"{account}/{seed.name}", key, created)

    def _translate_trust_policy(self, account: str, seed: SeedEntity) -> None:
        """Replace the principals' names by unique ids. This is done last, because a role may trust an entity that is
        created after it."""
        role = self._commands.cluster.state().accounts[account].roles[seed.name]
        Iam(self._commands).set_trust(Who(account, "role", seed.name), role.trust, role.session_seconds_max)

    def _arn(self, account: str, policy_name: str) -> str:
        if policy_name.startswith("arn:"):
            return policy_name
        found = self._iam.account(account)
        policy = found.policies.get(policy_name)
        if policy is None:
            raise CommandRefused("NoSuchEntity", f"there is no policy named {policy_name} in account {account}")
        return entity_arn(found.account_id, policy)

    def _note_generated_key(self, holder: str, seed: SeedKey, created: CreatedKey) -> None:
        if not seed.secret_key:
            self._keys[f"{holder}/{created.access_key}"] = created


def _entities_of_kind(state: ClusterState, who: Who) -> Mapping[str, object]:
    account = state.accounts[who.account]
    by_kind: Mapping[str, Mapping[str, object]] = {
        "user": account.users,
        "group": account.groups,
        "role": account.roles,
        "policy": account.policies,
    }
    return by_kind[who.kind]
