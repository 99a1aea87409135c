"""Users, groups, policies and service accounts as MinIO has them, stored as the IAM entities of one account.

MinIO's user is an access key; here it is a user with that key. Policies are translated (app/core/policy/minio.py) and
keep their original text for display. Whether the caller may do this is checked before, by the API. See
docs/reference/minio.md.
"""

import hmac
import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from app.core import limits
from app.core.cluster import (
    AccessKey,
    Account,
    Command,
    Group,
    Holder,
    ManagedPolicy,
    PolicyVersion,
    User,
    Who,
    commands,
)
from app.core.cluster.entity_transitions import arns_using_policy
from app.core.cluster.identity_names import digest
from app.core.cluster.state import (
    BUILT_IN_POLICIES,
    BUILT_IN_POLICY_PREFIX,
    MINIO_IDENTITIES,
    SERVICE_ACCOUNT_PATH,
    ServiceTerms,
    entity_arn,
    find_user,
    group_names,
    is_name_taken,
)
from app.core.errors import CommandRefused, S3Error
from app.core.policy import minio
from app.core.policy.document import IDENTITY_POLICY, LATEST
from app.services.context import CommandSubmitter, value_rules
from app.services.iam.iam import CreatedKey, EntityFields, Iam, normalize_policy
from app.services.iam.identity_import import Sealing
from app.services.iam.names import NAME_RULES

_RULES: Final = value_rules(
    access_key=(r"[A-Za-z0-9_.@+'!#$&~^-]{3,128}", "3..128 letters, digits or one of _.@+'!#$&~^-"),
    secret_key=(r"[^\x00-\x1f\x7f\ud800-\udfff]{8,256}", "8..256 characters without control characters"),
    label=(r"[^\x00-\x1f\x7f\ud800-\udfff]{0,256}", "up to 256 characters without control characters"),
)
_NOT_IN_NAMES: Final = re.compile(r"[^A-Za-z0-9_+=,.@-]")
_DAY_MS: Final = 86_400_000
_NAME_STEM_CHARS: Final = 53  # with a dash and a digest, the longest name of a user


def _allow(*actions: str) -> minio.Json:
    return {"Effect": "Allow", "Action": list(actions), "Resource": ["arn:aws:s3:::*"]}


_DIAGNOSES: Final = "BandwidthMonitor ConsoleLog OBDInfo Profiling Prometheus ServerInfo ServerTrace TopLocksInfo"
BUILT_IN: Final[Mapping[str, minio.Json]] = {
    name: {"Version": LATEST, "Statement": statements}
    for name, statements in {
        "readonly": [_allow("s3:GetBucketLocation", "s3:GetObject")],
        "readwrite": [_allow("s3:*")],
        "writeonly": [_allow("s3:PutObject")],
        "diagnostics": [_allow(*(f"admin:{action}" for action in _DIAGNOSES.split()))],
        "consoleAdmin": [*({"Effect": "Allow", "Action": [each]} for each in ("admin:*", "kms:*")), _allow("s3:*")],
    }.items()
}
"""The policies that every MinIO server has. Each becomes a managed policy of the account when it is first attached."""


class TranslatedPolicy(NamedTuple):
    """A MinIO policy (`source`) and its translation (`text`), which is the one evaluated."""

    text: str
    source: str


def translate(document: object) -> TranslatedPolicy:
    """Raises CommandRefused MalformedPolicyDocument, also for a policy that would have another effect here."""
    try:
        # The calls that other administrative actions allow are rejected for everybody.
        translation = minio.translate_identity_policy(document, admin_losses=False)
    except S3Error as error:
        raise CommandRefused("MalformedPolicyDocument", error.message) from None
    if translation.losses:
        raise CommandRefused("MalformedPolicyDocument", f"The policy cannot be translated: {translation.losses[0]}")
    source = json.dumps(document, separators=(",", ":"))
    if len(source) > limits.MINIO_POLICY_BYTES_MAX:
        raise CommandRefused("MalformedPolicyDocument", f"The policy exceeds {limits.MINIO_POLICY_BYTES_MAX} bytes.")
    return TranslatedPolicy(normalize_policy(minio.policy_text(translation.statements), IDENTITY_POLICY), source)


def shown_name(user: User) -> str:
    """The user's name in MinIO's API. It differs from its name here where IAM's rules for names are stricter."""
    original = user.tags.get(minio.USER_NAME_TAG, "")
    return original if any(key.access_key == original for key in user.keys) else user.name


def policy_names(holder: User | Group) -> list[str]:
    """The names of the attached policies, sorted."""
    return sorted(arn.rpartition("/")[2] for arn in holder.attached)


def shown_version(policy: ManagedPolicy) -> PolicyVersion:
    """The version in force."""
    return next(version for version in policy.versions if version.version_id == policy.default)


class MinioIdentities:
    """The identities of the account `account_name`. Every change is durable on return.

    Raises CommandRefused with IAM's codes, and NoSuchUser, NoSuchGroup, NoSuchPolicy, NoSuchServiceAccount,
    AccessKeyInUse, GroupNotEmpty, PolicyInUse, UpgradeInProgress; Unavailable, Full.
    """

    def __init__(self, submitter: CommandSubmitter, sealing: Sealing, account_name: str) -> None:
        self._submitter = submitter
        self._sealing = sealing
        self._name = account_name
        self._iam = Iam(submitter)

    @property
    def account(self) -> Account:
        """The account as it is now."""
        return self._iam.account(self._name)

    def _submit(self, make: Callable[[str], Command]) -> None:
        if not self._submitter.cluster.state().all_nodes_read(MINIO_IDENTITIES):
            text = "Some nodes of the cluster run an earlier release. Upgrade them, or use `zapfs admin`."
            raise CommandRefused("UpgradeInProgress", text)
        self._submitter.submit(make)

    def _who(self, entity: User | Group) -> Who:
        return Who(self._name, "user" if isinstance(entity, User) else "group", entity.name)

    # --- users

    def users(self) -> list[User]:
        """All users, without service accounts."""
        return [user for user in self.account.users.values() if not user.service.parent]

    def find_user(self, name: str) -> User | None:
        """The user with this name in MinIO's API, None without one."""
        for user in (self.key_holder(name), self.account.users.get(name)):
            if user is not None and not user.service.parent and shown_name(user) == name:
                return user
        return None

    def user(self, name: str) -> User:
        """Raises NoSuchUser."""
        user = self.find_user(name)
        if user is None:
            raise CommandRefused("NoSuchUser", f"The user {name} does not exist.")
        return user

    def key_holder(self, access_key: str) -> User | None:
        """The account's user or service account that has an access key."""
        holder = self._iam.holder_of(access_key)
        return self.account.users.get(holder.user) if holder is not None and holder.account == self._name else None

    def local_name(self, access_key: str) -> str:
        """The name here for a new user or service account."""
        if NAME_RULES["user"].pattern.fullmatch(access_key) and not is_name_taken(self.account.users, access_key):
            return access_key
        return f"{_NOT_IN_NAMES.sub('_', access_key)[:_NAME_STEM_CHARS]}-{digest(access_key)}"

    def create_user(self, name: str, secret: str, *, disabled: bool) -> None:
        """Create a user whose access key is its name."""
        user = self._new_user(name, secret)
        tags = {} if user.name == name else {minio.USER_NAME_TAG: name}
        user = replace(user, tags=tags, disabled=disabled)
        self._submit(lambda command_id: commands.CreateUserWithKey(command_id, self._name, user))

    def set_secret(self, user: User, secret: str) -> None:
        """Set the secret of the key that is named after the user. An unchanged secret keeps its sessions."""
        name, holder = shown_name(user), Holder(self._name, user.name)
        key = self._new_key(name, secret)
        old = next((each for each in user.keys if each.access_key == name), None)
        if old is None:
            self._submit(lambda command_id: commands.AddKey(command_id, holder, key))
        elif not old.active or not self._has_secret(old, secret):
            self._submit(lambda command_id: commands.ReplaceKey(command_id, holder, key))

    def set_disabled(self, entity: User | Group, disabled: bool) -> None:
        """Disable or enable a user with its service accounts, or a group with its members."""
        if isinstance(entity, User):
            self._iam.set_disabled(Holder(self._name, entity.name), disabled)
        else:
            self._iam.set_group_disabled(self._who(entity), disabled)

    def remove_user(self, user: User) -> None:
        """Delete a service account, or a user with everything that belongs to it."""
        self._submit(lambda command_id: commands.RemoveUser(command_id, self._who(user)))

    def _new_user(self, access_key: str, secret: str) -> User:
        key = self._new_key(access_key, secret)
        if self._iam.holder_of(access_key) is not None:
            raise CommandRefused("AccessKeyInUse", f"The access key {access_key} is already in use.")
        return User(self.local_name(access_key), self._submitter.unique_id("AIDA"), key.created_ms, keys=(key,))

    def _new_key(self, access_key: str, secret: str) -> AccessKey:
        _RULES["access_key"].check("The access key", access_key)
        _RULES["secret_key"].check("The secret key", secret)
        return AccessKey(access_key, self._sealing.seal(access_key, secret), created_ms=self._submitter.now_ms())

    def _has_secret(self, key: AccessKey, secret: str) -> bool:
        return hmac.compare_digest(self._sealing.unseal(key.access_key, key.sealed_secret).encode(), secret.encode())

    # --- groups

    def group(self, name: str) -> Group:
        """Raises NoSuchGroup."""
        group = self.account.groups.get(name)
        if group is None:
            raise CommandRefused("NoSuchGroup", f"The group {name} does not exist.")
        return group

    def members(self, group: Group) -> list[User]:
        return [user for user in self.users() if group.name in user.groups]

    def add_members(self, name: str, users: Iterable[User]) -> None:
        """Add users to a group, which is created if necessary."""
        if name not in self.account.groups:
            self._iam.create(Who(self._name, "group", name), EntityFields())
        for user in users:
            self._iam.set_member(self._name, name, user.name, True)

    def remove_members(self, group: Group, users: Iterable[User]) -> None:
        for user in users:
            self._iam.set_member(self._name, group.name, user.name, False)

    def remove_group(self, group: Group) -> None:
        """Delete a group without members, whatever policies it has."""
        if group.external or self.members(group):
            raise CommandRefused("GroupNotEmpty", f"The group {group.name} has members: remove them first.")
        self.change_attached(group, (), group.attached)
        for name in group.inline:
            self._iam.delete_inline(self._who(group), name)
        self._iam.delete(self._who(group))

    # --- policies

    def policies(self) -> list[str]:
        """The names of all policies, sorted."""
        return sorted({*BUILT_IN, *self.account.policies})

    def policy_document(self, name: str) -> minio.Json:
        """A policy as it was written for MinIO, or else as it is stored. Raises NoSuchPolicy."""
        policy, aws_arn = self.account.policies.get(name), BUILT_IN_POLICY_PREFIX + name
        if policy is None and name in BUILT_IN:
            return BUILT_IN[name]
        if policy is None and aws_arn not in BUILT_IN_POLICIES:
            raise CommandRefused("NoSuchPolicy", f"The policy {name} does not exist.")
        return dict(json.loads(shown_version(policy).source or policy.text if policy else BUILT_IN_POLICIES[aws_arn]))

    def combined_policy(self, user: User | None) -> minio.Json:
        """The statements of the policies attached to a user and its groups; for None, those of an administrator."""
        if user is None:
            return BUILT_IN["consoleAdmin"]
        holders: list[User | Group] = [user, *map(self.group, group_names(self.account, user))]
        statements = []
        for name in sorted({name for holder in holders for name in policy_names(holder)}):
            found = self.policy_document(name).get("Statement") or []
            statements += found if isinstance(found, list) else [found]
        return {"Version": LATEST, "Statement": statements}

    def put_policy(self, name: str, document: object) -> None:
        """Create or replace a policy."""
        NAME_RULES["policy"].check("The policy name", name)
        if name not in BUILT_IN and name not in self.account.policies and name.lower() in map(str.lower, BUILT_IN):
            # The built-in policy could not be attached afterwards.
            raise CommandRefused("EntityAlreadyExists", f"The name {name} differs only in case from a built-in one.")
        if not document:
            raise CommandRefused("MalformedPolicyDocument", "The policy has no statement.")
        translated, old, now_ms = translate(document), self.account.policies.get(name), self._submitter.now_ms()
        if old is None or (old.text, shown_version(old).source) != translated:
            version = PolicyVersion("v1", translated.text, now_ms, translated.source)
            policy = ManagedPolicy(name, self._submitter.unique_id("ANPA"), now_ms, (version,))
            self._submit(lambda command_id: commands.PutTranslatedPolicy(command_id, self._name, policy))

    def remove_policy(self, name: str) -> None:
        """Delete a policy with all its versions. Does nothing if there is none, as MinIO does."""
        policy, who = self.account.policies.get(name), Who(self._name, "policy", name)
        if name in BUILT_IN:
            raise CommandRefused("InvalidInput", f"The built-in policy {name} cannot be removed.")
        if policy is None:
            return
        if arns_using_policy(self.account, self.policy_arn(name)):
            raise CommandRefused("PolicyInUse", f"The policy {name} is in use: detach it first.")
        for version in policy.versions:
            if version.version_id != policy.default:
                self._iam.remove_version(who, version.version_id)
        self._iam.delete(who)

    def policy_arn(self, name: str, holder: User | Group | None = None) -> str:
        """The ARN of a policy. One that is attached to `holder` may be one of AWS's. Raises NoSuchPolicy."""
        account = self.account
        for arn in holder.attached if holder else ():
            if arn.rpartition("/")[2] == name:
                return arn
        if name in account.policies:
            return entity_arn(account.account_id, account.policies[name])
        if name not in BUILT_IN:
            raise CommandRefused("NoSuchPolicy", f"The policy {name} does not exist.")
        return self._iam.arn_of(account.account_id, "policy", name)

    def change_attached(self, holder: User | Group, attach: Sequence[str], detach: Sequence[str]) -> None:
        """Attach and detach policies, given by ARN, in one step."""
        for name in (arn.rpartition("/")[2] for arn in attach):
            if name in BUILT_IN and name not in self.account.policies:
                self.put_policy(name, BUILT_IN[name])
        who = self._who(holder)
        self._submit(lambda command_id: commands.ChangeAttached(command_id, who, tuple(attach), tuple(detach)))

    # --- service accounts

    def parent_id(self, parent: User | None) -> str:
        """The value of ServiceTerms.parent for a user, or for the account itself."""
        return self.account.account_id if parent is None else parent.unique_id

    def service_accounts(self) -> dict[str, list[User]]:
        """The service accounts that have a key, by the id of their parent."""
        found: dict[str, list[User]] = {}
        for _, user in sorted(self.account.users.items()):
            if user.service.parent and user.keys:
                found.setdefault(user.service.parent, []).append(user)
        return found

    def find_service_account(self, access_key: str) -> User | None:
        user = self.key_holder(access_key)
        return user if user is not None and user.service.parent else None

    def create_service_account(self, terms: ServiceTerms, access_key: str, secret: str) -> CreatedKey:
        """An empty access key or secret is generated."""
        generator = self._submitter.identities
        created = CreatedKey(access_key or generator.access_key(), secret or generator.secret_key())
        self._check_terms(terms, ServiceTerms())
        user = replace(self._new_user(created.access_key, created.secret_key), path=SERVICE_ACCOUNT_PATH, service=terms)
        self._submit(lambda command_id: commands.CreateUserWithKey(command_id, self._name, user))
        return created

    def update_service_account(self, user: User, terms: ServiceTerms, secret: str, disabled: bool | None) -> None:
        """An empty `secret` and a `disabled` of None keep the present values."""
        self._check_terms(terms, user.service)
        old = user.keys[0]
        key = replace(self._new_key(old.access_key, secret), active=old.active) if secret else old
        key = replace(key, active=True) if disabled is False else key
        keys, who, status = (
            () if key == old else (key,),
            self._who(user),
            user.disabled if disabled is None else disabled,
        )
        self._submit(
            lambda command_id: commands.UpdateServiceAccount(command_id, who, user.service, terms, status, keys)
        )

    def _check_terms(self, terms: ServiceTerms, old: ServiceTerms) -> None:
        _RULES["label"].check("The name", terms.name)
        _RULES["label"].check("The description", terms.description)
        if terms.expires_ms not in (0, old.expires_ms) and terms.expires_ms <= self._submitter.now_ms():
            raise CommandRefused("InvalidInput", "The expiration is in the past.")
        parent, days = find_user(self.account, terms.parent), limits.OWN_KEY_DAYS_MAX
        if (
            parent
            and parent.external.provider
            and not 0 < terms.expires_ms <= self._submitter.now_ms() + days * _DAY_MS
        ):
            raise CommandRefused("InvalidInput", f"A key of an external user must expire within {days} days.")
