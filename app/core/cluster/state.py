"""The control state and its parts, with the indices that find accounts and keys by what requests contain.

transitions.py changes the state. Mappings are never changed in place, so a state that was read stays as it is. Names
of classes and fields are part of stored formats.
"""

import json
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple, TypeVar

from app.core.cluster.machines import NO_ROSTER, MachineReport, Roster
from app.core.cluster.origin import NO_ORIGIN, Origin
from app.core.cluster.people import (
    DEFAULT_RULES,
    NOT_EXTERNAL,
    ExternalIdentity,
    Person,
    SignInRules,
    claim_keys,
    member_rule,
)
from app.core.cluster.remotes import Remote, Tier
from app.core.cluster.site import NO_SITE, Site
from app.core.health.silences import Silence
from app.core.limits import ROLE_SESSION_SECONDS
from app.core.model import iso_time
from app.core.placement.cluster_map import EMPTY_PLACEMENT, Placement
from app.core.placement.local_disks import NODE_ID
from app.core.policy.claims import LDAP_PROVIDER, Claims, known_claims
from app.core.policy.conditions import canonical_key
from app.core.policy.document import SERVICE_ACCOUNT_POLICY, AttachedPolicy, Principal, account_root
from app.core.policy.inspection import denials_of
from app.core.typed_json import OMITTED_IF_DEFAULT

# Mappings by name. As in IAM, names that differ only in case are equal.

V = TypeVar("V")


class Named(dict[str, V]):
    """A mapping that is not changed after its creation.

    Its copies share indices, which only grow and may therefore describe another copy. `seen`: the names in lower
    case. `users`: the names of users by unique ID and by `Person.key`. `by_claim`: for each provider and claim that
    was looked up, the names of users by its value.
    """

    __slots__ = ("by_claim", "seen", "users")
    seen: set[str]
    users: dict[str, str]
    by_claim: dict[tuple[str, str], dict[str, tuple[str, ...]]]

    def __init__(self, entries: Mapping[str, V]) -> None:
        super().__init__(entries)
        if isinstance(entries, Named) and len(entries.seen) + len(entries.users) <= 6 * len(entries) + 1:
            self.seen, self.users = entries.seen, entries.users
            self.by_claim = dict(entries.by_claim)  # an index that the original builds later lacks this copy's users
        else:
            self.seen, self.users, self.by_claim = set(), {}, {}
            for name, value in entries.items():
                self.index(name, value)

    def index(self, name: str, value: V) -> None:
        self.seen.add(name.lower())
        if isinstance(value, User):
            self.users.update(dict.fromkeys(value.identifiers, name))
            for (provider, claim), names in self.by_claim.items():
                _index_claim(names, provider, claim, value)

    def with_claim(self, provider: str, claim: str, value: str) -> list["User"]:
        """The external users with this value of a claim. Only the first call for a claim reads all users."""
        names = self.by_claim.get((provider, claim))
        if names is None:
            names = {}
            for entry in self.values():
                if isinstance(entry, User):
                    _index_claim(names, provider, claim, entry)
            self.by_claim[provider, claim] = names
        entries = (self.get(name) for name in names.get(value, ()))
        users = (entry for entry in entries if isinstance(entry, User) and entry.external.provider == provider)
        return [user for user in users if user.external.claims.get(claim) == (value,)]


def _index_claim(names: dict[str, tuple[str, ...]], provider: str, claim: str, user: "User") -> None:
    values = user.external.claims.get(claim, ()) if user.external.provider == provider else ()
    if len(values) == 1 and user.name not in names.get(values[0], ()):
        names[values[0]] = (*names.get(values[0], ()), user.name)


def is_name_taken(entries: Mapping[str, V], name: str) -> bool:
    """Whether a name exists, in any case."""
    folded = name.lower()
    if isinstance(entries, Named) and folded not in entries.seen:
        return False
    return name in entries or any(other.lower() == folded for other in entries)


def with_named(entries: Mapping[str, V], name: str, value: V) -> Mapping[str, V]:
    """A copy with an entry added or replaced."""
    copy = Named(entries)
    copy.index(name, value)
    copy[name] = value
    return copy


def without_named(entries: Mapping[str, V], name: str) -> Mapping[str, V]:
    """A copy without an entry."""
    copy = Named(entries)
    copy.pop(name, None)
    return copy


# Quotas and rate limits.


class Scope(NamedTuple):
    """What limits apply to. `kind`: account or bucket with its `name`, or all with ""."""

    kind: str
    name: str = ""

    @property
    def key(self) -> str:
        """The key in `ClusterState.limits`: "account/alice", "all/"."""
        return f"{self.kind}/{self.name}"


@dataclass(frozen=True, slots=True)
class Limits:
    """0 means no limit. `bytes`, `objects`: quotas over all stored versions. `requests_per_s`, `bytes_per_s`: rates;
    bytes of request and response bodies together."""

    bytes: int = 0
    objects: int = 0
    requests_per_s: int = 0
    bytes_per_s: int = 0


NO_LIMITS: Final = Limits()
SCOPE_ACCOUNT: Final = "account"
SCOPE_BUCKET: Final = "bucket"
SCOPE_ALL: Final = "all"


# Refusals, and steps shared by all transitions.


class Refused(Exception):
    """The command has no effect. `outcome`: its error code and message."""

    def __init__(self, error: str, message: str) -> None:
        super().__init__(message)
        self.outcome = Outcome(error, message)


def with_entry(mapping: Mapping[str, V], name: str, value: V) -> dict[str, V]:
    """A copy with an entry added or replaced."""
    copy = dict(mapping)
    copy[name] = value
    return copy


def without_entries(mapping: Mapping[str, V], *names: str) -> dict[str, V]:
    """A copy without some entries."""
    copy = dict(mapping)
    for name in names:
        copy.pop(name, None)
    return copy


def check_limit(count: int, most: int, what: str) -> None:
    """Raises Refused LimitExceeded when `count`, the number after the change, is above `most`."""
    if count > most:
        raise Refused("LimitExceeded", f"Cannot exceed quota for {what}: {most}")


def no_such(kind: str, name: str) -> Refused:
    """NoSuchEntity, worded as in IAM."""
    return Refused("NoSuchEntity", f"The {kind} with name {name} cannot be found.")


# Accounts, and their users, groups, roles, managed policies and OIDC providers.

ACTIVE: Final = "Active"
INACTIVE: Final = "Inactive"


@dataclass(frozen=True, slots=True)
class AccessKey:
    """A stored access key.

    `sealed_secret`: encrypted, and bound to the access key. `created_ms`: 0 for keys of releases that did not
    store it.
    """

    access_key: str
    sealed_secret: bytes
    active: bool = True
    created_ms: int = 0

    @property
    def status(self) -> str:
        """The status as IAM names it."""
        return ACTIVE if self.active else INACTIVE


@dataclass(frozen=True, slots=True)
class ServiceTerms:
    """Makes a user a service account, which acts as its parent and has no permissions of its own.

    `parent`: the unique id of a user, or the account id for the account itself; "" for an ordinary user. `policy`:
    restricts the parent's permissions, "" for none; `source`: as in PolicyVersion. `expires_ms`: 0 for never.
    """

    parent: str = ""
    policy: str = ""
    source: str = ""
    expires_ms: int = 0
    name: str = ""
    description: str = ""


NO_SERVICE_TERMS: Final = ServiceTerms()
SERVICE_ACCOUNT_PATH: Final = "/service-accounts/"
_KEY_CREATION: Final = ("iam:CreateAccessKey", "admin:CreateAccessKey", "admin:CreateAccountKey", "admin:CreateAccount")


@dataclass(frozen=True, slots=True)
class User:
    """An IAM user.

    `path`: begins and ends with "/". `unique_id`: AIDA and 17 characters, never reused. `inline`: policy name ->
    text. `attached`: ARNs of managed policies. `boundary`: ARN of one, "" for none. `groups`: names. `disabled`: the
    user's keys, and the sessions started with them, are refused.
    """

    name: str
    unique_id: str
    created_ms: int
    path: str = "/"
    tags: Mapping[str, str] = field(default_factory=dict)
    inline: Mapping[str, str] = field(default_factory=dict)
    attached: tuple[str, ...] = ()
    boundary: str = ""
    groups: tuple[str, ...] = ()
    keys: tuple[AccessKey, ...] = ()
    disabled: bool = False
    service: ServiceTerms = field(default=NO_SERVICE_TERMS, metadata=OMITTED_IF_DEFAULT)
    external: ExternalIdentity = field(default=NOT_EXTERNAL, metadata=OMITTED_IF_DEFAULT)

    @property
    def identifiers(self) -> tuple[str, ...]:
        """The values by which `find_user` finds the user."""
        return (self.unique_id, self.external.person.key) if self.external.provider else (self.unique_id,)


@dataclass(frozen=True, slots=True)
class Group:
    """As User, with an AGPA id. Its members are the users whose `groups` contain it, and the external users who match
    a rule in `external`. `disabled`: its members are denied everything."""

    name: str
    unique_id: str
    created_ms: int
    path: str = "/"
    inline: Mapping[str, str] = field(default_factory=dict)
    attached: tuple[str, ...] = ()
    disabled: bool = field(default=False, metadata=OMITTED_IF_DEFAULT)
    external: tuple[str, ...] = field(default=(), metadata=OMITTED_IF_DEFAULT)


@dataclass(frozen=True, slots=True)
class Role:
    """As User, with an AROA id. `trust`: text of the trust policy, which decides who may assume the role."""

    name: str
    unique_id: str
    created_ms: int
    trust: str
    path: str = "/"
    tags: Mapping[str, str] = field(default_factory=dict)
    inline: Mapping[str, str] = field(default_factory=dict)
    attached: tuple[str, ...] = ()
    boundary: str = ""
    session_seconds_max: int = ROLE_SESSION_SECONDS
    description: str = ""


@dataclass(frozen=True, slots=True)
class PolicyVersion:
    """One version of a managed policy.

    `version_id`: v1, v2, … A number is never reused within its policy. `source`: the MinIO policy that `text`
    was translated from, "" for none.
    """

    version_id: str
    text: str
    created_ms: int
    source: str = field(default="", metadata=OMITTED_IF_DEFAULT)


@dataclass(frozen=True, slots=True)
class ManagedPolicy:
    """A managed IAM policy with its versions.

    `unique_id`: ANPA and 17 characters. `versions`: oldest first. `last`: the highest version number ever used.
    """

    name: str
    unique_id: str
    created_ms: int
    versions: tuple[PolicyVersion, ...]
    default: str = "v1"
    path: str = "/"
    last: int = 1
    description: str = ""
    tags: Mapping[str, str] = field(default_factory=dict)

    @property
    def text(self) -> str:
        """The text of the default version; "" if that is missing, which no policy evaluation reads as an allow."""
        return next((version.text for version in self.versions if version.version_id == self.default), "")


@dataclass(frozen=True, slots=True)
class OidcProvider:
    """An issuer whose tokens AssumeRoleWithWebIdentity accepts. `name`: its URL without the scheme. `client_ids`:
    accepted audiences. `thumbprints`: stored and returned only; TLS is verified by the system's trusted certificates.
    `unique_id`: always "".

    https://docs.aws.amazon.com/IAM/latest/APIReference/API_CreateOpenIDConnectProvider.html
    """

    name: str
    created_ms: int
    client_ids: tuple[str, ...] = ()
    thumbprints: tuple[str, ...] = ()
    tags: Mapping[str, str] = field(default_factory=dict)
    path: str = "/"
    unique_id: str = ""
    sign_in: SignInRules = field(default=DEFAULT_RULES, metadata=OMITTED_IF_DEFAULT)


@dataclass(frozen=True, slots=True)
class Account:
    """An account with its IAM entities.

    `account_id`: 12 digits. `canonical_id`: S3's owner id, 64 hex digits unless chosen otherwise. `root`: may
    administer the system. `display_name`: shown beside the canonical id, "" for the name. `keys`: the account's own
    access keys. Users, groups, roles, managed policies and OIDC providers: by name. `disabled`: all credentials of
    the account are refused.
    """

    account_id: str
    canonical_id: str
    name: str
    email: str
    created_ms: int
    keys: tuple[AccessKey, ...] = ()
    root: bool = False
    display_name: str = ""
    users: Mapping[str, User] = field(default_factory=dict)
    groups: Mapping[str, Group] = field(default_factory=dict)
    roles: Mapping[str, Role] = field(default_factory=dict)
    policies: Mapping[str, ManagedPolicy] = field(default_factory=dict)
    disabled: bool = False
    oidc_providers: Mapping[str, OidcProvider] = field(default_factory=dict)

    def __post_init__(self) -> None:
        if not isinstance(self.users, Named):
            object.__setattr__(self, "users", Named(self.users))

    @property
    def shown_name(self) -> str:
        """The name that S3 returns beside the canonical id."""
        return self.display_name or self.name


Entity = User | Group | Role | ManagedPolicy | OidcProvider
ENTITY_FIELDS: Final[Mapping[str, str]] = {
    "user": "users",
    "group": "groups",
    "role": "roles",
    "policy": "policies",
    "oidc-provider": "oidc_providers",
}
"""Kind of an entity -> the field of Account that contains it."""
ENTITY_KINDS: Final[Mapping[type, str]] = {
    User: "user",
    Group: "group",
    Role: "role",
    ManagedPolicy: "policy",
    OidcProvider: "oidc-provider",
}


class Holder(NamedTuple):
    """The owner of an access key, by names. `user`: "" for the account itself."""

    account: str
    user: str = ""


def entity_arn(account_id: str, entity: Entity) -> str:
    """The ARN of a user, group, role, managed policy or OIDC provider."""
    return f"arn:aws:iam::{account_id}:{ENTITY_KINDS[type(entity)]}{entity.path}{entity.name}"


def find_user(account: Account, identifier: str) -> User | None:
    """The user with a unique ID or a `Person.key`, in constant time unless the user was deleted or renamed."""
    assert isinstance(account.users, Named)
    name = account.users.users.get(identifier)
    if name is None:
        return None
    user: User | None = account.users.get(name)
    if user is not None and identifier in user.identifiers:
        return user
    return next((each for each in account.users.values() if identifier in each.identifiers), None)


def find_managed_policy(account: Account, policy_arn: str) -> ManagedPolicy | None:
    """The account's own managed policy with this ARN; None for any other, built-in ones included."""
    policy = account.policies.get(policy_arn.rpartition("/")[2])
    return policy if policy is not None and entity_arn(account.account_id, policy) == policy_arn else None


# KMS keys.

ENABLED: Final = "Enabled"
DISABLED: Final = "Disabled"
PENDING_DELETION: Final = "PendingDeletion"
"""The deletion is not confirmed: the key is unusable, and keeps its material."""
PENDING_DESTRUCTION: Final = "PendingDestruction"
"""The material is destroyed at `deletion_ms`. The admin API shows this as PendingDeletion."""
DELETED: Final = "Deleted"
SSE_S3_KEY: Final = "aws/s3"
"""Id of the key for SSE-S3. Clients cannot name it, and it cannot be disabled."""
DEFAULT_KMS_ALIAS: Final = "alias/aws/s3"
"""Alias of the key that SSE-KMS uses when a request names none, as on AWS."""


@dataclass(frozen=True, slots=True)
class KmsKey:
    """A KMS key with its versions.

    `versions`: encrypted materials of 32 bytes, or those of a key service (core/key_services.py), newest last. A
    version's number is its index, which never changes. `arn`: arn:aws:kms:REGION:ACCOUNT:key/ID. `aliases`: begin with
    "alias/". `deletion_ms`: the end of the waiting period of a deletion, 0 without one. A Deleted key has no
    versions. `only_if_unused`: the deletion has no consent to make objects unreadable; in the state PendingDeletion,
    such objects were found.
    """

    key_id: str
    arn: str
    created_ms: int
    versions: tuple[bytes, ...]
    aliases: tuple[str, ...] = ()
    description: str = ""
    state: str = ENABLED
    deletion_ms: int = 0
    only_if_unused: bool = field(default=False, metadata=OMITTED_IF_DEFAULT)

    @property
    def enabled(self) -> bool:
        """Whether the key can encrypt and decrypt."""
        return self.state == ENABLED


def kms_key_name(name: str) -> str:
    """The key id or alias in a client's key name: an id, an alias, or the ARN of either."""
    if name.startswith("arn:"):
        resource = name.split(":", 5)[-1]
        return resource.removeprefix("key/")
    return name


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a command. `error`: "" when it took effect, else AWS's error name (EntityAlreadyExists,
    NoSuchEntity, DeleteConflict, LimitExceeded, InvalidInput, NotFoundException …). `message`: the reason."""

    error: str = ""
    message: str = ""


POLICIES_WITH_IDS: Final = 1
"""Level of formats: bucket and trust policies may contain unique ids of users and roles."""
REMOTES: Final = 1
"""Level of formats: there are remotes and tiers, and buckets that share their versions with them."""
KEY_SERVICES: Final = 1
"""Level of formats: services outside the cluster hold material of KMS keys."""
DATABASE_POSITIONS: Final = 2
"""Level of formats: the control state records the position of the gateways' database."""
KEY_DESTRUCTION: Final = 3
"""Level of formats: the material of KMS keys is destroyed after their waiting period."""
MINIO_IDENTITIES: Final = 4
"""Level of formats: service accounts, disabled groups, translated policies, and the commands that change them."""
MINIO_EXTENSIONS: Final = 4
"""Level of formats: lifecycle and notification rules may have MinIO's extensions, and buckets may have watchers."""
SNAPSHOTS: Final = 5
"""Level of formats: buckets may have snapshots and schedules for them."""
DEVICE_REPLACEMENT: Final = 6
"""Level of formats: the command ReplaceDevices."""
SILENCES: Final = 7
"""Level of formats: health conditions can be silenced."""
LAYOUT_CHANGES: Final = 7
"""Level of formats: transitions are superseded and cancelled, devices change hosts, and profiles are converted."""
CHECKED_KEY_DELETION: Final = 7
"""Level of formats: the destruction of a KMS key may depend on its being unused."""
INCARNATIONS: Final = 7
"""Level of formats: states are imported and merged, and every node states its incarnation to file hosts."""
EXTERNAL_USERS: Final = 7
"""Level of formats: users of identity providers, and external members of groups."""
ZONES: Final = 8
"""Level of formats: layouts keep their tolerance of zone failures, and the command SpreadOverZones."""
MACHINES: Final = 8
"""Level of formats: the roster of `zapfs node`, and its commands."""
SPREAD_BUCKETS: Final = 8
"""Level of formats: buckets outside partition 0, and the command RecordPartitions."""
SIGN_IN_RULES: Final = 8
"""Level of formats: the field `sign_in` of OIDC providers, and the command SetSignInRules."""
MINIO_VERSION_IDS: Final = 8
"""Level of formats: a migration from MinIO numbers versions so that they are shown with MinIO's ids."""
SHARED_SETTINGS: Final = 9
"""Level of formats: the shared settings in the roster and in the machines' reports. Managers follow new addresses."""
SECOND_SITE: Final = 10
"""Level of formats: the field `site` and its commands, marks of buckets, and the queue of changes."""
FINALIZED: Final = 11
"""Level of formats: all that release 0.6.0 cannot read. Only the finalization of an upgrade sets it; see upgrade.py."""
ROLLBACK_FORMATS: Final = SECOND_SITE
"""The level that the previous release reads. It is written as soon as all nodes read it."""
SERVER_FORMATS: Final = 7
"""The level that a server with devices records until it is finalized. It selects the rules of a server's layout, also
afterwards, but limits no feature: see `ClusterState.all_nodes_read`."""
FORMATS: Final = FINALIZED
"""The newest level of formats that this release reads. A form that the release before cannot read gets the next level,
and is written only if `ClusterState.all_nodes_read` it. 0: what commit 4eb2e79 reads."""


@dataclass(frozen=True, slots=True)
class ClusterState:
    """The whole control state. `version`: grows by one with each command, by more at the end of a restore.

    `accounts`: by name. `by_access_key`: the holder of each key; the other `by_…` map to account names, `by_email`
    from lower-case addresses. `kms_keys`: by id; `kms_aliases`: alias -> id. `limits`: by `Scope.key`. `outcomes`: of
    the newest commands, by command id.

    `cluster_id`: 32 hex digits, "" on a server without devices. `database_id`: of the database that the gateways
    share, "" until the first gateway sets it. `placement`: which devices hold which data. `managers`: node id -> gRPC
    address.

    `restored`: id of the restore that this state began with, "" without one. `staged`: the contents received by a
    restore under way, not in force. `imported`: id of the last restore that replaced only identities and keys.
    `restored` also names the incarnation, and `origin` says whether it has replaced its original.

    `formats`: the newest level that every node of a cluster reads; see `all_nodes_read`.

    `remotes`: other S3 servers by name. `tiers`: by storage class. `database_position`: one that the database has
    reached, and `partition_positions` those of its other partitions; see database.py.
    """

    version: int = 0
    accounts: Mapping[str, Account] = field(default_factory=dict)
    kms_keys: Mapping[str, KmsKey] = field(default_factory=dict)
    outcomes: Mapping[str, Outcome] = field(default_factory=dict)
    by_access_key: Mapping[str, Holder] = field(default_factory=dict)
    by_canonical_id: Mapping[str, str] = field(default_factory=dict)
    by_account_id: Mapping[str, str] = field(default_factory=dict)
    by_email: Mapping[str, str] = field(default_factory=dict)
    kms_aliases: Mapping[str, str] = field(default_factory=dict)
    cluster_id: str = ""
    database_id: str = ""
    placement: Placement = EMPTY_PLACEMENT
    managers: Mapping[str, str] = field(default_factory=dict)
    limits: Mapping[str, Limits] = field(default_factory=dict)
    restored: str = ""
    staged: "Staged | None" = None
    formats: int = 0
    remotes: Mapping[str, Remote] = field(default_factory=dict)
    tiers: Mapping[str, Tier] = field(default_factory=dict)
    database_position: int = 0
    partition_positions: tuple[int, ...] = ()
    silences: tuple[Silence, ...] = ()
    imported: str = ""
    origin: Origin = NO_ORIGIN
    roster: Roster = NO_ROSTER
    machine_reports: Mapping[str, MachineReport] = field(default_factory=dict)  # by machine name
    site: Site = NO_SITE

    @property
    def is_single_server(self) -> bool:
        """Whether this is the state of `zapfs server`. With devices it has a cluster id and a layout, but no managers.
        A cluster that was converted from a server has that layout too, and managers."""
        return not self.cluster_id or (not self.managers and self.placement.nodes.keys() == {NODE_ID})

    def all_nodes_read(self, level: int) -> bool:
        """Whether the formats of a level may be written, because no node of an older release can still meet them."""
        return self.written_formats >= level

    @property
    def written_formats(self) -> int:
        """The highest level that may be written, for display. All processes of a server run the same release."""
        level = min(self.formats, FORMATS)
        return max(level, ROLLBACK_FORMATS) if self.is_single_server else level

    @property
    def is_finalized(self) -> bool:
        """Whether the previous release is excluded for good."""
        return self.all_nodes_read(FINALIZED)

    @property
    def layout_formats(self) -> int:
        """The level whose rules the layout follows. Finalization gives a server no rules for zones."""
        is_server = not self.managers and self.placement.nodes.keys() <= {NODE_ID}  # also before its first disk
        return SERVER_FORMATS if is_server and self.is_finalized else self.formats

    @property
    def operator(self) -> Account | None:
        """The operator's account, which is usually the first."""
        return next((account for account in self.accounts.values() if account.root), None)

    def limits_of(self, scope: Scope) -> Limits:
        """The limits of a scope."""
        return self.limits.get(scope.key, NO_LIMITS)

    def kms_key(self, client_name: str) -> KmsKey | None:
        """The KMS key of an id, an alias, or the ARN of either, in any state; None when there is none."""
        name = kms_key_name(client_name)
        return self.kms_keys.get(self.kms_aliases.get(name, name))


@dataclass(frozen=True, slots=True)
class Staged:
    """A restore under way. `contents`: what was received, without indices. `pieces`: number of commands received."""

    restore_id: str
    pieces: int
    contents: ClusterState


def build_state(
    version: int, accounts: Iterable[Account], kms_keys: Iterable[KmsKey], outcomes: Mapping[str, Outcome]
) -> ClusterState:
    """A state with new indices, from stored contents. Single changes update the indices instead."""
    by_name = {account.name: account for account in accounts}
    by_id = {key.key_id: key for key in kms_keys}
    holders: dict[str, Holder] = {}
    emails: dict[str, str] = {}
    for account in by_name.values():
        holders.update(access_key_holders(account))
        if account.email:
            # In old releases two accounts could share an address. It belongs to the older one.
            emails.setdefault(account.email.lower(), account.name)
    return ClusterState(
        version=version,
        accounts=by_name,
        kms_keys=by_id,
        outcomes=outcomes,
        by_access_key=holders,
        by_canonical_id={account.canonical_id: account.name for account in by_name.values()},
        by_account_id={account.account_id: account.name for account in by_name.values()},
        by_email=emails,
        kms_aliases={alias: key.key_id for key in by_id.values() for alias in key.aliases},
    )


def without_indices(state: ClusterState) -> ClusterState:
    """A state's contents without indices and outcomes. `build_state` restores the indices."""
    return replace(
        state, by_access_key={}, by_canonical_id={}, by_account_id={}, by_email={}, kms_aliases={}, outcomes={}
    )


def access_key_holders(account: Account) -> dict[str, Holder]:
    """Access key -> holder, for the keys of the account and its users."""
    found = {key.access_key: Holder(account.name) for key in account.keys}
    for user in account.users.values():
        found |= {key.access_key: Holder(account.name, user.name) for key in user.keys}
    return found


def find_access_key_holder(state: ClusterState, access_key: str) -> tuple[Account, User | None] | None:
    """The account of an access key, and the user unless it is the account's own key. None for an unknown key."""
    holder = state.by_access_key.get(access_key)
    if holder is None:
        return None
    account = state.accounts[holder.account]
    return account, account.users[holder.user] if holder.user else None


# Built-in managed policies, available to every account.

BUILT_IN_POLICY_PREFIX: Final = "arn:aws:iam::aws:policy/"


def _allowing(*actions: str) -> str:
    statement = {"Effect": "Allow", "Action": list(actions), "Resource": "*"}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


BUILT_IN_POLICIES: Final[Mapping[str, str]] = {
    BUILT_IN_POLICY_PREFIX + "AdministratorAccess": _allowing("*"),
    BUILT_IN_POLICY_PREFIX + "AmazonS3FullAccess": _allowing("s3:*", "s3-object-lambda:*"),
    BUILT_IN_POLICY_PREFIX + "AmazonS3ReadOnlyAccess": _allowing(
        "s3:Get*", "s3:List*", "s3:Describe*", "s3-object-lambda:Get*", "s3-object-lambda:List*"
    ),
    BUILT_IN_POLICY_PREFIX + "IAMFullAccess": _allowing("iam:*"),
    BUILT_IN_POLICY_PREFIX + "IAMReadOnlyAccess": _allowing(
        "iam:GenerateCredentialReport",
        "iam:GenerateServiceLastAccessedDetails",
        "iam:Get*",
        "iam:List*",
        "iam:SimulateCustomPolicy",
        "iam:SimulatePrincipalPolicy",
    ),
}


# Principals: users and roles with all policies that apply to them.

EMPTY_POLICY: Final = '{"Version":"2012-10-17","Statement":[]}'


def principal_of_user(account: Account, user: User | None) -> Principal:
    """The principal of a user, or of the account itself when `user` is None."""
    if user is None:
        return account_root(account.account_id)
    if user.service.parent:
        return _principal_of_service_account(account, user)
    external = known_identity(account, user.external)
    return Principal(
        "user",
        entity_arn(account.account_id, user),
        account.account_id,
        name=user.name,
        unique_id=user.unique_id,
        tags=user.tags,
        identity=(*_own_policies(account, user), *_group_policies(account, user), *_claimed_policies(account, user)),
        boundary=_boundary_policy(account, user),
        keys=external.condition_keys(account.account_id) if external.provider else {},
    )


def parent_user(account: Account, user: User) -> User | None:
    """The user that a service account belongs to; None for one of the account itself, and for an ordinary user."""
    return find_user(account, user.service.parent) if user.service.parent else None


def is_user_enabled(state: ClusterState, account: Account, user: User) -> bool:
    """Whether the user's credentials are accepted. Those of a service account need an enabled parent."""
    if user.external.provider:
        return not (is_identity_disabled(state, account, user.external) or why_not_admitted(account, user.external))
    if user.disabled or user.service.parent in ("", account.account_id):
        return not user.disabled
    parent = parent_user(account, user)
    return parent is not None and is_user_enabled(state, account, parent)


def sign_in_rules(account: Account, provider: str) -> SignInRules:
    """The default for LDAP, and for a provider that the account does not have."""
    found = account.oidc_providers.get(provider)
    return found.sign_in if found else DEFAULT_RULES


def known_identity(account: Account, identity: ExternalIdentity) -> ExternalIdentity:
    """A statement with only the claims that decisions may rely on. It must not be stored."""
    if identity.provider in ("", LDAP_PROVIDER):
        return identity
    optional = sign_in_rules(account, identity.provider).optional_claims
    return replace(identity, claims=known_claims(identity.claims, optional))


def users_of_subject(account: Account, provider: str, claim: str, value: str) -> list[User]:
    """The users whose subject claim has a value, and one that was created with it as the subject. There can be several,
    because release 0.4.0 created one for each `sub`."""
    assert isinstance(account.users, Named)
    named = find_user(account, Person(provider, value, "").key)
    linked = [] if claim == "sub" else account.users.with_claim(provider, claim, value)
    return [named, *linked] if named else linked


def is_person_disabled(state: ClusterState, account: Account, person: Person, keys: Claims) -> bool:
    """Whether any user of the person is disabled in this account, or in the operator's, which applies to all. `keys`:
    the person's claims as condition keys."""
    accounts = [each for each in (account, state.operator) if each is not None]
    subjects = {("sub", person.subject)}
    for claim in {
        "sub",
        *(sign_in_rules(each, person.provider).subject_claim_at(person.provider) for each in accounts),
    }:
        subjects.update((claim, value) for value in keys.get(canonical_key(f"{person.provider}:{claim}"), ()))
    return any(
        user.disabled
        for each in accounts
        for claim, value in subjects
        for user in users_of_subject(each, person.provider, claim, value)
    )


def is_identity_disabled(state: ClusterState, account: Account, identity: ExternalIdentity) -> bool:
    """As `is_person_disabled`, for a provider's statement."""
    return is_person_disabled(state, account, identity.person, claim_keys(identity.provider, identity.claims))


def why_not_admitted(account: Account, identity: ExternalIdentity) -> str:
    """Why a person has no access as a user of the account; "" with access."""
    if identity.removed:
        return "the directory's entry is removed, disabled, expired or unreadable"
    if identity.provider != LDAP_PROVIDER and identity.provider not in account.oidc_providers:
        return "the OIDC provider was deleted"
    if any(name in account.policies for name in identity.policies) or _mapped_groups(account, identity):
        return ""
    return "no group has the person as an external member"


def group_names(account: Account, user: User) -> tuple[str, ...]:
    """The groups that the user was added to, and those whose external members include the user."""
    if not user.external.provider:
        return user.groups
    return tuple(dict.fromkeys((*user.groups, *_mapped_groups(account, user.external))))


def _mapped_groups(account: Account, identity: ExternalIdentity) -> list[str]:
    matching = known_identity(account, identity).memberships()
    return sorted(
        name
        for name, group in account.groups.items()
        if group.external and not matching.isdisjoint(map(member_rule, group.external))
    )


def _claimed_policies(account: Account, user: User) -> Iterator[AttachedPolicy]:
    for policy in filter(None, map(account.policies.get, user.external.policies)):
        yield AttachedPolicy("managed", entity_arn(account.account_id, policy), policy.text)


def _principal_of_service_account(account: Account, user: User) -> Principal:
    """The parent, so that policies which name it apply too. A service account of the account itself is an
    administrator, but never the root user, whom no policy could restrict."""
    terms, parent = user.service, parent_user(account, user)
    if parent is None:
        attached = (BUILT_IN_POLICY_PREFIX + "AdministratorAccess",) if terms.parent == account.account_id else ()
        parent = replace(user, service=NO_SERVICE_TERMS, attached=attached)
    principal = principal_of_user(account, parent)
    own = (AttachedPolicy(SERVICE_ACCOUNT_POLICY, user.name, terms.policy),) if terms.policy else ()
    return replace(principal, identity=(*service_denials(account, user), *principal.identity), session=own)


def service_denials(account: Account, user: User) -> tuple[AttachedPolicy, ...]:
    """The policies that keep a service account, and the roles that it assumes, from escaping its terms."""
    denials = _expiry_policies(user)
    if user.service.policy:  # another key of the parent, or of one of its service accounts, would escape the policy
        parent = entity_arn(account.account_id, parent_user(account, user) or user)
        siblings = f"arn:aws:iam::{account.account_id}:user{SERVICE_ACCOUNT_PATH}*"
        wider = [parent, siblings, f"arn:aws:zapfs:::accounts/{account.name}/*"]
        denials += (AttachedPolicy("inline", f"{user.name}/keys", _denying_all(Action=_KEY_CREATION, Resource=wider)),)
    return denials


def _expiry_policies(user: User) -> tuple[AttachedPolicy, ...]:
    """For an expiring service account and its sessions: they end with it, and create no key that would outlast it."""
    if not user.service.expires_ms:
        return ()
    expired = {"DateGreaterThanEquals": {"aws:CurrentTime": iso_time(user.service.expires_ms)}}
    return (
        AttachedPolicy("inline", f"{user.name}/expiration", _denying_all(Condition=expired)),
        AttachedPolicy("inline", f"{user.name}/lasting-keys", _denying_all(Action=_KEY_CREATION)),
    )


def _denying_all(**elements: object) -> str:
    statement = {"Effect": "Deny", "Action": "*", "Resource": "*", **elements}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def principal_of_role(account: Account, role: Role) -> Principal:
    """The principal of a role without a session; sessions.py adds the session's name and policies."""
    return Principal(
        "role",
        entity_arn(account.account_id, role),
        account.account_id,
        unique_id=role.unique_id,
        tags=role.tags,
        identity=tuple(_own_policies(account, role)),
        boundary=_boundary_policy(account, role),
    )


def _own_policies(account: Account, entity: User | Role) -> Iterator[AttachedPolicy]:
    for name, text in entity.inline.items():
        yield AttachedPolicy("inline", name, text)
    yield from _attached_policies(account, entity, "managed")


def _group_policies(account: Account, user: User) -> Iterator[AttachedPolicy]:
    """A group to which an external user may or may not belong contributes only its Deny statements."""
    names = group_names(account, user)
    for group in (account.groups[name] for name in names if name in account.groups):
        yield from policies_of_group(account, group)
    if user.external.provider:
        known = known_identity(account, user.external)
        for group in account.groups.values():
            if group.external and group.name not in names and known.unknown_rules(group.external):
                for policy in policies_of_group(account, group):
                    if denials := denials_of(policy.text):
                        yield AttachedPolicy(policy.kind, policy.name, denials)


def policies_of_group(account: Account, group: Group) -> Iterator[AttachedPolicy]:
    """The policies that a group gives its members."""
    if group.disabled:
        yield AttachedPolicy("group-inline", f"{group.name}/disabled", _denying_all())
    for name, text in group.inline.items():
        yield AttachedPolicy("group-inline", f"{group.name}/{name}", text)
    yield from _attached_policies(account, group, "group-managed")


def _attached_policies(account: Account, entity: User | Group | Role, kind: str) -> Iterator[AttachedPolicy]:
    for policy_arn in entity.attached:
        text = policy_text(account, policy_arn)
        if text:
            yield AttachedPolicy(kind, policy_arn, text)


def _boundary_policy(account: Account, entity: User | Role) -> AttachedPolicy | None:
    if not entity.boundary:
        return None
    return AttachedPolicy("boundary", entity.boundary, policy_text(account, entity.boundary) or EMPTY_POLICY)


def policy_text(account: Account, policy_arn: str) -> str:
    """The text in force of a managed policy, of the account or built-in; "" when there is none."""
    policy = find_managed_policy(account, policy_arn)
    return BUILT_IN_POLICIES.get(policy_arn, "") if policy is None else policy.text
