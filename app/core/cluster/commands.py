"""The commands that change the control state, one class each, and the contents of a seed file.

A command contains its id, its time and all random values, so that every manager computes the same state from it.
Accounts and entities are identified by name. Names of classes and fields are part of the log's format.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from app.core.cluster.machines import MachineReport, Roster
from app.core.cluster.origin import NO_ORIGIN, Origin
from app.core.cluster.people import SignInRules
from app.core.cluster.remotes import Remote, Tier
from app.core.cluster.site import Site
from app.core.cluster.state import (
    NO_LIMITS,
    AccessKey,
    Account,
    Entity,
    Holder,
    KmsKey,
    Limits,
    ManagedPolicy,
    PolicyVersion,
    Scope,
    ServiceTerms,
    User,
)
from app.core.health.silences import Silence
from app.core.placement.cluster_map import Conversion, Device, GroupMap, HealSettings, Node, Profile
from app.core.typed_json import OMITTED_IF_DEFAULT

# Cluster and placement. layout_transitions.py applies these.


@dataclass(frozen=True, slots=True)
class FoundCluster:
    """Bootstraps a cluster: sets its id (32 hex digits) and the number of placement groups (a power of two)."""

    command_id: str
    cluster_id: str
    groups: int


@dataclass(frozen=True, slots=True)
class BindDatabase:
    """Sets the database (id of 32 hex digits) with the cluster's metadata. Sent by the first gateway.

    Another database raises InvalidInput: garbage collection with the wrong database would delete all data as orphans.
    """

    command_id: str
    database_id: str


@dataclass(frozen=True, slots=True)
class RecordDatabase:
    """Records a position that the cluster's database has reached; never lowers it. Another database raises
    InvalidInput, unless an operator has accepted it (`replace`). Needs the formats DATABASE_POSITIONS."""

    command_id: str
    database_id: str
    position: int
    replace: bool = False


@dataclass(frozen=True, slots=True)
class RecordPartitions:
    """As RecordDatabase, for the partitions other than 0: see DatabaseMark. Needs the formats SPREAD_BUCKETS."""

    command_id: str
    database_id: str
    positions: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class RegisterNode:
    """Registers a file host with its devices (device id -> capacity in bytes), at each of its starts.

    New devices wait until an operator adds them; known ones keep number and state. InvalidInput when a device belongs
    to another node.
    """

    command_id: str
    node_id: str
    address: str
    zone: str
    devices: Mapping[str, int]
    now_ms: int


@dataclass(frozen=True, slots=True)
class SetDeviceState:
    """Changes the state of devices, given by number, to in, draining or out. `silent`: out only because their node
    sends no heartbeats; they return when it does. Drained devices are removed by RemoveDevices."""

    command_id: str
    numbers: tuple[int, ...]
    state: str
    silent: bool = False


@dataclass(frozen=True, slots=True)
class ReplaceDevices:
    """As three SetDeviceState, to in, draining and out, but with one new epoch for all: the new devices take the places
    of the old ones, and no other fragment moves. From format level DEVICE_REPLACEMENT."""

    command_id: str
    added: tuple[int, ...]
    draining: tuple[int, ...]
    out: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class RemoveDevices:
    """Removes devices that no layout contains, and nodes without a remaining device."""

    command_id: str
    numbers: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class PutProfile:
    """Defines a storage class, or redefines it for new writes. The profile's number is assigned when the command is
    applied."""

    command_id: str
    profile: Profile


@dataclass(frozen=True, slots=True)
class GroupsMoved:
    """Reports groups of a width as complete under `epoch`: every fragment is at its home and verified. The last
    report ends the previous epoch. Ignored unless `epoch` is the current one."""

    command_id: str
    epoch: int
    width: int
    groups: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class PutHealSettings:
    """Replaces the settings of one `kind` of healing (repair, rebalance, scrub) for all file hosts."""

    command_id: str
    kind: str
    settings: HealSettings


@dataclass(frozen=True, slots=True)
class MoveDevices:
    """Assigns devices to the node that has their disks now, and puts them in. From format level LAYOUT_CHANGES."""

    command_id: str
    numbers: tuple[int, ...]
    node_id: str


@dataclass(frozen=True, slots=True)
class SpreadOverZones:
    """Begins an epoch whose maps tolerate as many zone failures as the devices allow, unless the current ones do. From
    format level ZONES."""

    command_id: str


@dataclass(frozen=True, slots=True)
class PutConversion:
    """Starts a conversion, or records its progress. Ignored if it has finished, or if a later one has started. From
    format level LAYOUT_CHANGES."""

    command_id: str
    conversion: Conversion


@dataclass(frozen=True, slots=True)
class RetireProfiles:
    """Records whether former profiles are without chunks. From format level LAYOUT_CHANGES."""

    command_id: str
    numbers: tuple[int, ...]
    retired: bool


LayoutCommand = (
    FoundCluster
    | BindDatabase
    | RecordDatabase
    | RecordPartitions
    | RegisterNode
    | SetDeviceState
    | ReplaceDevices
    | RemoveDevices
    | PutProfile
    | GroupsMoved
    | PutHealSettings
    | MoveDevices
    | SpreadOverZones
    | PutConversion
    | RetireProfiles
)


# Addresses of managers, and what all nodes read.


@dataclass(frozen=True, slots=True)
class PutManagerAddress:
    """Sets a manager's gRPC address (HOST:PORT)."""

    command_id: str
    node_id: str
    address: str


@dataclass(frozen=True, slots=True)
class RemoveManagerAddress:
    """Removes a manager's address; does nothing without one. The last one cannot be removed (InvalidInput)."""

    command_id: str
    node_id: str


@dataclass(frozen=True, slots=True)
class RaiseFormats:
    """Lets nodes write formats up to this level, because every node reads them. Never lowers it. Managers of releases
    that do not know the level end."""

    command_id: str
    formats: int


@dataclass(frozen=True, slots=True)
class PutRoster:
    """Replace the machines, unless another change has taken this revision."""

    command_id: str
    roster: Roster


@dataclass(frozen=True, slots=True)
class PutMachineReport:
    """Record what a machine has applied."""

    command_id: str
    name: str
    report: MachineReport


ManagerCommand = PutManagerAddress | RemoveManagerAddress | RaiseFormats | PutRoster | PutMachineReport


# Restoring a backup into an empty control state: BeginRestore, any number of RestorePiece, EndRestore.


@dataclass(frozen=True, slots=True)
class RestoredLayout:
    """A placement without its maps. `previous_epoch`: -1 without a transition in progress. No profile is restored as
    retired, because it may have been used again since the backup."""

    groups: int
    nodes: tuple[Node, ...]
    devices: tuple[Device, ...]
    profiles: tuple[Profile, ...]
    classes: Mapping[str, int]
    healing: Mapping[str, HealSettings]
    current_epoch: int
    previous_epoch: int
    staged: bool
    automatic: bool
    numbered: int
    conversions: tuple[Conversion, ...] = field(default=(), metadata=OMITTED_IF_DEFAULT)
    reserved: int = field(default=0, metadata=OMITTED_IF_DEFAULT)
    zoning: str = field(default="", metadata=OMITTED_IF_DEFAULT)


@dataclass(frozen=True, slots=True)
class RestoredMap:
    """The map of a width in the previous or the current epoch; `pending`: groups of the current one."""

    width: int
    previous: bool
    groups: GroupMap
    pending: tuple[int, ...] = ()
    interim: GroupMap = field(default=(), metadata=OMITTED_IF_DEFAULT)


@dataclass(frozen=True, slots=True)
class BeginRestore:
    """Starts a restore of the control state.

    `restore_id`: 32 hex digits, new for each restore. `version`: of the backup. `is_import`: the cluster keeps its
    identity and layout; see merging.py. It, `silences` and `origin` need the formats INCARNATIONS.
    """

    command_id: str
    restore_id: str
    version: int
    cluster_id: str
    database_id: str
    layout: RestoredLayout
    is_import: bool = field(default=False, metadata=OMITTED_IF_DEFAULT)
    silences: tuple[Silence, ...] = field(default=(), metadata=OMITTED_IF_DEFAULT)
    origin: Origin = field(default=NO_ORIGIN, metadata=OMITTED_IF_DEFAULT)


@dataclass(frozen=True, slots=True)
class RestorePiece:
    """A part of a backup, in any order. An account comes first with its keys, then under the same name with more of
    its users, groups, roles, policies and providers."""

    command_id: str
    restore_id: str
    accounts: tuple[Account, ...] = ()
    kms_keys: tuple[KmsKey, ...] = ()
    limits: Mapping[str, Limits] = field(default_factory=dict)
    maps: tuple[RestoredMap, ...] = ()


@dataclass(frozen=True, slots=True)
class EndRestore:
    """Puts the restored contents in force. `pieces`: the number of commands that had them; RestoreIncomplete when some
    are missing."""

    command_id: str
    restore_id: str
    pieces: int


@dataclass(frozen=True, slots=True)
class RestoreRemotes:
    """A further piece of a backup, for backups that have remotes."""

    command_id: str
    restore_id: str
    remotes: tuple[Remote, ...]
    tiers: tuple[Tier, ...]


@dataclass(frozen=True, slots=True)
class MergeSurvivor:
    """Adds the parts of a replaced state that stored data depends on; see merging.py. `version`: of that state. From
    format level INCARNATIONS."""

    command_id: str
    restore_id: str
    version: int
    layout: RestoredLayout
    maps: tuple[RestoredMap, ...]
    kms_keys: tuple[KmsKey, ...]
    remotes: tuple[Remote, ...]
    tiers: tuple[Tier, ...]


@dataclass(frozen=True, slots=True)
class ConfirmRestore:
    """Records that this incarnation has replaced its original. From format level INCARNATIONS."""

    command_id: str
    restore_id: str


RestoreCommand = BeginRestore | RestorePiece | RestoreRemotes | EndRestore | MergeSurvivor | ConfirmRestore


# Accounts, their entities, KMS keys and limits.


class Who(NamedTuple):
    """An entity of an account. `kind`: user, group, role, policy or oidc-provider."""

    account: str
    kind: str
    name: str


@dataclass(frozen=True, slots=True)
class CreateAccount:
    command_id: str
    account: Account


@dataclass(frozen=True, slots=True)
class DeleteAccount:
    """Deletes an account with everything in it. The root account cannot be deleted."""

    command_id: str
    name: str


@dataclass(frozen=True, slots=True)
class PutRoot:
    """Creates the root account. If it exists, only its keys are replaced."""

    command_id: str
    account: Account


@dataclass(frozen=True, slots=True)
class AddKey:
    command_id: str
    holder: Holder
    key: AccessKey


@dataclass(frozen=True, slots=True)
class RemoveKey:
    command_id: str
    holder: Holder
    access_key: str


@dataclass(frozen=True, slots=True)
class SetKeyActive:
    command_id: str
    holder: Holder
    access_key: str
    active: bool


@dataclass(frozen=True, slots=True)
class Create:
    """Creates a user, group, role, managed policy or OIDC provider."""

    command_id: str
    account: str
    entity: Entity


@dataclass(frozen=True, slots=True)
class Delete:
    """Deletes an entity. As in IAM it must not have or be used by other entities (DeleteConflict)."""

    command_id: str
    who: Who


@dataclass(frozen=True, slots=True)
class PutInline:
    """Creates or replaces an inline policy of a user, group or role."""

    command_id: str
    who: Who
    policy: str
    text: str


@dataclass(frozen=True, slots=True)
class DeleteInline:
    command_id: str
    who: Who
    policy: str


@dataclass(frozen=True, slots=True)
class Attach:
    """Attaches a managed policy to a user, group or role. Does nothing when it is attached."""

    command_id: str
    who: Who
    policy_arn: str


@dataclass(frozen=True, slots=True)
class Detach:
    command_id: str
    who: Who
    policy_arn: str


@dataclass(frozen=True, slots=True)
class SetBoundary:
    """Sets the permissions boundary of a user or role; "" removes it."""

    command_id: str
    who: Who
    policy_arn: str


@dataclass(frozen=True, slots=True)
class SetTags:
    """Replaces all tags of a user, role, managed policy or OIDC provider."""

    command_id: str
    who: Who
    tags: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class SetTrust:
    """Sets a role's trust policy and longest session."""

    command_id: str
    who: Who
    trust: str
    session_seconds_max: int


@dataclass(frozen=True, slots=True)
class SetDescription:
    """Sets a role's description."""

    command_id: str
    who: Who
    description: str


@dataclass(frozen=True, slots=True)
class SetOidcTrust:
    """Replaces the audiences and thumbprints of an OIDC provider."""

    command_id: str
    who: Who
    client_ids: tuple[str, ...]
    thumbprints: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class SetSignInRules:
    """Replaces the rules of an OIDC provider. Needs SIGN_IN_RULES."""

    command_id: str
    who: Who
    rules: SignInRules


@dataclass(frozen=True, slots=True)
class Rename:
    """Changes name and path of a user or group, which keeps its unique id and everything else."""

    command_id: str
    who: Who
    name: str
    path: str


@dataclass(frozen=True, slots=True)
class SetDisabled:
    """Disables or enables an account or a user. The root account itself cannot be disabled."""

    command_id: str
    holder: Holder
    disabled: bool


@dataclass(frozen=True, slots=True)
class SetMember:
    """Adds a user to a group or removes it. Does nothing when that is so already."""

    command_id: str
    account: str
    group: str
    user: str
    member: bool


@dataclass(frozen=True, slots=True)
class AddPolicyVersion:
    """Adds a version to a managed policy. Its id is assigned when the command is applied; `version.version_id` is
    ignored."""

    command_id: str
    who: Who
    version: PolicyVersion
    default: bool


@dataclass(frozen=True, slots=True)
class RemovePolicyVersion:
    """Removes a version of a managed policy, except the default one (DeleteConflict)."""

    command_id: str
    who: Who
    version_id: str


@dataclass(frozen=True, slots=True)
class SetDefaultVersion:
    command_id: str
    who: Who
    version_id: str


@dataclass(frozen=True, slots=True)
class CreateKmsKey:
    command_id: str
    key: KmsKey


@dataclass(frozen=True, slots=True)
class RotateKmsKey:
    """Adds new key material as the newest version. Older versions still decrypt.

    Material is encrypted for its version number. `expected`: the number of versions at that time; Conflict if it
    changed.
    """

    command_id: str
    key_id: str
    expected: int
    sealed: bytes


@dataclass(frozen=True, slots=True)
class SetKmsKeyState:
    """Changes the state of a KMS key. `state`: Enabled, Disabled or PendingDeletion; the latter with `deletion_ms`."""

    command_id: str
    key_id: str
    state: str
    deletion_ms: int = 0


@dataclass(frozen=True, slots=True)
class ScheduleKmsKeyDestruction:
    """Sets the state PendingDestruction, which SetKmsKeyState cancels. Needs the formats KEY_DESTRUCTION, and
    CHECKED_KEY_DELETION for `only_if_unused`."""

    command_id: str
    key_id: str
    deletion_ms: int
    only_if_unused: bool = field(default=False, metadata=OMITTED_IF_DEFAULT)


@dataclass(frozen=True, slots=True)
class SuspendKmsKeyDestruction:
    """Makes the destruction that is scheduled for `deletion_ms` wait for confirmation, because objects use the key."""

    command_id: str
    key_id: str
    deletion_ms: int


@dataclass(frozen=True, slots=True)
class DestroyKmsKey:
    """Removes a key's material, if its destruction is still scheduled for `deletion_ms`."""

    command_id: str
    key_id: str
    deletion_ms: int


@dataclass(frozen=True, slots=True)
class SetLimits:
    """Sets the limits of a scope; NO_LIMITS removes them. Limits of a bucket belong to its name: they can exist
    before the bucket, and remain after it."""

    command_id: str
    scope: Scope
    limits: Limits


@dataclass(frozen=True, slots=True)
class PutSilence:
    """Add a silence, or replace that of the same code and subject. Expired ones are removed."""

    command_id: str
    silence: Silence


@dataclass(frozen=True, slots=True)
class RemoveSilence:
    """End a silence."""

    command_id: str
    code: str
    subject: str


# Other S3 servers. remote_transitions.py applies these.


@dataclass(frozen=True, slots=True)
class PutRemote:
    """Adds a remote (`new`), or replaces it."""

    command_id: str
    remote: Remote
    new: bool


@dataclass(frozen=True, slots=True)
class RemoveRemote:
    """Removes a remote that no tier uses (else DeleteConflict)."""

    command_id: str
    name: str


@dataclass(frozen=True, slots=True)
class PutTier:
    """Stores the data of a storage class at a remote."""

    command_id: str
    tier: Tier


@dataclass(frozen=True, slots=True)
class RemoveTier:
    """Removes a tier. The sender has verified that no object is stored there."""

    command_id: str
    storage_class: str


RemoteCommand = PutRemote | RemoveRemote | PutTier | RemoveTier


# The second site. site_transitions.py applies these. They need SECOND_SITE.


@dataclass(frozen=True, slots=True)
class SetSite:
    """Replaces the value `old` (else ConcurrentModification). `root_keys`: added to the root account."""

    command_id: str
    old: Site
    new: Site
    root_keys: tuple[AccessKey, ...] = ()


@dataclass(frozen=True, slots=True)
class EndFollowedImport:
    """Ends a restore at a follower: its accounts, KMS keys and limits replace those in force.

    `stamp`: of the site. `digest`: the primary's, of these contents. `deletion_ms`: when KMS keys are destroyed that
    the primary no longer has.
    """

    command_id: str
    restore_id: str
    pieces: int
    stamp: str
    digest: str
    deletion_ms: int


SiteCommand = SetSite | EndFollowedImport


# Secrets encrypted under a new master key.


class Resealed(NamedTuple):
    """A secret encrypted under a new key. It replaces exactly `old`."""

    name: str
    old: bytes
    sealed: bytes


@dataclass(frozen=True, slots=True)
class Reseal:
    """Replaces secrets by newly encrypted ones. `name`: the access key, or `Remote.secret_name`. Secrets changed
    meanwhile stay."""

    command_id: str
    secrets: tuple[Resealed, ...]


@dataclass(frozen=True, slots=True)
class ResealMaterial:
    """Replaces all materials of a KMS key by newly encrypted ones. `versions`: in order, with empty names."""

    command_id: str
    key_id: str
    versions: tuple[Resealed, ...]


# What MinIO's admin API does in one step. identity_transitions.py applies these. They need MINIO_IDENTITIES.


@dataclass(frozen=True, slots=True)
class CreateUserWithKey:
    """Creates a user or a service account together with its access key."""

    command_id: str
    account: str
    user: User


@dataclass(frozen=True, slots=True)
class ReplaceKey:
    """Replaces the holder's key that has the same access key, which ends the sessions started with it."""

    command_id: str
    holder: Holder
    key: AccessKey


@dataclass(frozen=True, slots=True)
class UpdateServiceAccount:
    """Replaces the terms `old` (else ConcurrentModification) and the status. `keys`: replace those with the same
    access keys."""

    command_id: str
    who: Who
    old: ServiceTerms
    terms: ServiceTerms
    disabled: bool
    keys: tuple[AccessKey, ...] = ()


@dataclass(frozen=True, slots=True)
class RemoveUser:
    """Deletes a user with its keys, policies, memberships and service accounts."""

    command_id: str
    who: Who


@dataclass(frozen=True, slots=True)
class ChangeAttached:
    """Attaches and detaches managed policies together: some of them may allow more than all."""

    command_id: str
    who: Who
    attach: tuple[str, ...]
    detach: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class SetGroupDisabled:
    command_id: str
    who: Who
    disabled: bool


@dataclass(frozen=True, slots=True)
class PutTranslatedPolicy:
    """Creates a managed policy with one version. If it exists, that version is added as its default, in place of the
    oldest one if there is no room."""

    command_id: str
    account: str
    policy: ManagedPolicy


@dataclass(frozen=True, slots=True)
class PutExternalUser:
    """Stores `user.external` in the person's user, unless that has a newer statement. Needs EXTERNAL_USERS.

    A person without a user gets `user`, under the first free one of `names`. Without names, no user is created.
    """

    command_id: str
    account: str
    user: User
    names: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ChangeExternalMembers:
    """Adds and removes external members of a group. Needs EXTERNAL_USERS."""

    command_id: str
    who: Who
    add: tuple[str, ...]
    remove: tuple[str, ...]


IdentityCommand = (
    CreateUserWithKey
    | PutExternalUser
    | ChangeExternalMembers
    | ReplaceKey
    | UpdateServiceAccount
    | RemoveUser
    | ChangeAttached
    | SetGroupDisabled
    | PutTranslatedPolicy
)
AccountCommand = CreateAccount | DeleteAccount | PutRoot | AddKey | RemoveKey | SetKeyActive | SetDisabled | Rename
EntityCommand = (
    Create
    | Delete
    | PutInline
    | DeleteInline
    | Attach
    | Detach
    | SetBoundary
    | SetTags
    | SetTrust
    | SetDescription
    | SetOidcTrust
    | SetSignInRules
    | SetMember
    | AddPolicyVersion
    | RemovePolicyVersion
    | SetDefaultVersion
)
KmsCommand = (
    CreateKmsKey | RotateKmsKey | SetKmsKeyState | ScheduleKmsKeyDestruction | SuspendKmsKeyDestruction | DestroyKmsKey
)
SystemCommand = SetLimits | Reseal | ResealMaterial | PutSilence | RemoveSilence
Command = (
    AccountCommand
    | EntityCommand
    | IdentityCommand
    | KmsCommand
    | SystemCommand
    | RemoteCommand
    | LayoutCommand
    | ManagerCommand
    | RestoreCommand
    | SiteCommand
)


# The contents of a seed file (iam.toml): accounts and entities of a new control state.


@dataclass(frozen=True, slots=True)
class SeedKey:
    """Empty fields are generated."""

    access_key: str = ""
    secret_key: str = field(default="", repr=False)


@dataclass(frozen=True, slots=True)
class SeedPolicy:
    """A managed policy."""

    name: str
    text: str
    path: str = "/"
    description: str = ""


@dataclass(frozen=True, slots=True)
class SeedEntity:
    """A user, group or role; fields that its kind does not have are empty. `inline`: name -> text. `attached`,
    `boundary`: names of the account's own managed policies, or ARNs."""

    kind: str
    name: str
    path: str = "/"
    tags: Mapping[str, str] = field(default_factory=dict)
    inline: Mapping[str, str] = field(default_factory=dict)
    attached: tuple[str, ...] = ()
    boundary: str = ""
    groups: tuple[str, ...] = ()
    keys: tuple[SeedKey, ...] = ()
    trust: str = ""


@dataclass(frozen=True, slots=True)
class SeedAccount:
    """An account declared in the seed file.

    `name`: "root" for the root account, which exists already and keeps its key. `entities`: groups before users.
    """

    name: str
    email: str = ""
    display_name: str = ""
    account_id: str = ""
    canonical_id: str = ""
    key: SeedKey = SeedKey()
    limits: Limits = NO_LIMITS
    policies: tuple[SeedPolicy, ...] = ()
    entities: tuple[SeedEntity, ...] = ()
