"""Creates the users, groups, roles and policies that another store has exported.

Everything is tried on a copy of the control state first. What cannot be created is left out and reported. An import
can be repeated: it applies the source's changes to the users it created, unless they were changed here too.
"""

import hmac
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from app.core.cluster import Account, Role, User, Who
from app.core.cluster.commands import CreateUserWithKey, SeedAccount, SeedEntity, SeedPolicy, UpdateServiceAccount
from app.core.cluster.identity_exports import AWS, SEAWEEDFS, IdentityExport, read_export
from app.core.cluster.identity_names import ORIGIN_TAG, LocalNames, digest, permissions_digest
from app.core.cluster.state import (
    ENTITY_FIELDS,
    MINIO_IDENTITIES,
    SERVICE_ACCOUNT_PATH,
    Holder,
    ServiceTerms,
    find_access_key_holder,
    principal_of_user,
)
from app.core.errors import CommandRefused, Missing, S3Error, Unavailable
from app.core.limits import IDENTITY_EXPORT_BYTES_MAX, MIB
from app.core.policy.document import IDENTITY_POLICY
from app.core.policy.minio import USER_NAME_TAG
from app.ports.remotes import RemoteRefusal, Remotes
from app.services.context import ClockAndIds, CommandSubmitter
from app.services.iam.iam import Accounts, DryRunCluster, Iam, InvalidSeed, Seeder, normalize_policy

_PERMISSIONS_TAG: Final = "imported-permissions"
"""The digest of a user's permissions after its last import. If it still matches, they have no local changes."""


class ImportReport(NamedTuple):
    """A line for each thing. `incomplete`: the remarks on what the source has and this server does not."""

    source: str
    created: list[str]
    refused: list[str]
    remarks: list[str]
    incomplete: list[str]


class Sealing(NamedTuple):
    """The functions that encrypt and decrypt secret keys.

    `seal(access_key, secret)` encrypts a secret for storage; `unseal(access_key, sealed)` decrypts it.
    """

    seal: Callable[[str, str], bytes]
    unseal: Callable[[str, bytes], str]


class IdentityImport:
    """Imports identities from another server by submitting `commands` to the cluster."""

    def __init__(self, commands: CommandSubmitter, sources: ClockAndIds, sealing: Sealing) -> None:
        self._commands = commands
        self._sources = sources
        self._sealing = sealing

    def require_operator(self, account_id: str) -> None:
        """Raises AccessDenied for any other account: remotes belong to the operator."""
        state = self._commands.cluster.state()
        if not state.accounts[state.by_account_id[account_id]].root:
            raise S3Error("AccessDenied", "Only the operator's account can import users from a remote.")

    def run(self, account: str, content: bytes, *, dry_run: bool, root_user: str = "") -> ImportReport:
        """Create in an account what a file has. `root_user`: see read_export. Raises CommandRefused for a file that
        cannot be read."""
        cluster = self._commands.cluster
        export = read_export(content, cluster.state().accounts[account].account_id, self._commands.now_ms(), root_user)
        trial = DryRunCluster(cluster.state())

        def submitter(to: DryRunCluster) -> CommandSubmitter:
            return CommandSubmitter(to, self._sources, self._commands.identities)

        plan = _Plan(account, export, trial, submitter, self._sealing)
        plan.make()
        for command in () if dry_run else trial.commands:
            outcome = cluster.submit(command)
            if outcome.error:  # the later commands rely on this one, which may have attached a Deny
                plan.refused.append(f"the import stopped at a concurrent change; run it again: {outcome.message}")
                break
        remarks = list(dict.fromkeys(export.remarks))
        return ImportReport(export.source, plan.created, plan.refused, remarks, export.incomplete)


def fetch_minio_export(remotes: Remotes, name: str) -> tuple[bytes, str]:
    """The archive of `mc admin cluster iam export`, and the access key that has read it. Raises CommandRefused."""
    content = bytearray()
    try:
        remote = remotes.get(name)
        response = remote.call("get_object", Bucket="minio", Key="admin/v3/export-iam")
        with closing(response["Body"]) as body:
            if "ETag" in response:  # anyone who can write to a bucket named minio could otherwise create users
                raise Unavailable("the response is a stored object")
            while piece := body.read(MIB):
                content += piece
                if len(content) > IDENTITY_EXPORT_BYTES_MAX:
                    raise Unavailable(f"the export exceeds {IDENTITY_EXPORT_BYTES_MAX} bytes")
    except Missing as error:
        raise CommandRefused("NoSuchEntity", str(error)) from error
    except (RemoteRefusal, Unavailable) as error:
        advice = "This requires MinIO and the permission admin:ExportIAM. To migrate without users, pass --no-users."
        if isinstance(error, Unavailable):
            advice = f"Check that the source is running. {advice}"
        raise CommandRefused("RemoteRefused", f"The users of {name} cannot be read: {error}. {advice}") from error
    return bytes(content), remote.remote.access_key


class _Plan:
    """Applies an export to `trial`, which records the commands."""

    def __init__(
        self,
        account: str,
        export: IdentityExport,
        trial: DryRunCluster,
        submitter: Callable[[DryRunCluster], CommandSubmitter],
        sealing: Sealing,
    ) -> None:
        self._account_name = account
        self._export = export
        self._trial = trial
        self._submitter = submitter
        self._sealing = sealing
        self._names = LocalNames(export)
        self._seen: set[tuple[str, str]] = set()
        self._users: set[str] = set()
        self.created: list[str] = []
        self.refused = [f"{name}: {reason}" for name, reason in export.unreadable.items()]

    def make(self) -> None:
        services = {each.name: each for each in self._export.entities if self._becomes_service_account(each)}
        unused = {each.boundary for each in services.values() if each.boundary}
        for policy in self._export.policies:
            if policy.name not in unused:
                self._step("policy", policy.name, partial(self._policy, policy))
        for entity in self._export.entities:
            apply = self._service_account if services.get(entity.name) is entity else self._entity
            self._step(entity.kind, entity.name, partial(apply, entity))
        for entity in self._export.entities:
            if entity.kind == "user" and not self._names.is_accepted(entity):
                self._disable_earlier_import(entity)
        for user in self._account(self._submitter(self._trial)).users.values():
            is_imported = user.tags.get(ORIGIN_TAG, "").startswith(f"{self._export.source}:")
            if is_imported and user.name not in self._users and not user.disabled:
                self._export.report_missing(
                    f"user {user.name} was imported earlier but not by this import; if it was removed from the "
                    "source, disable it"
                )

    def _disable_earlier_import(self, refused: SeedEntity) -> None:
        """What was refused this time may be a new restriction of a user that exists here."""
        commands = self._submitter(self._trial)
        for user in self._account(commands).users.values():
            if user.tags.get(ORIGIN_TAG) == self._names.origin(refused) and not user.disabled:
                Iam(commands).set_disabled(Holder(self._account_name, user.name), True)
                self.created.append(f"user {user.name} of {self._account_name} is disabled: it cannot be updated")

    def _account(self, commands: CommandSubmitter) -> Account:
        return commands.cluster.state().accounts[self._account_name]

    def _step(self, kind: str, name: str, apply: Callable[[CommandSubmitter], tuple[str, list[str]]]) -> None:
        """Apply all commands for one thing, or none. `apply` returns its local name and lines on what it did."""
        attempt = DryRunCluster(self._trial.state())
        try:
            if (kind, name) in self._seen:
                raise CommandRefused("EntityAlreadyExists", f"the file has a second {kind} with this name")
            self._seen.add((kind, name))
            local, lines = apply(self._submitter(attempt))
        except (InvalidSeed, CommandRefused) as error:
            cause = error.__cause__ if isinstance(error, InvalidSeed) else error
            self.refused.append(f"{name}: {getattr(cause, 'message', cause)}")
            return
        for command in attempt.commands:
            self._trial.submit(command)
        self._names.accept(kind, name, local)
        self._users |= {local} if kind == "user" else set()
        self.created += lines
        if local != name:
            self._export.remarks.append(f"{name} is imported as {local}")

    def _create(self, commands: CommandSubmitter, seed: SeedAccount) -> list[str]:
        return Seeder(commands, self._sealing.seal).create_missing((seed,)).made

    def _policy(self, source: SeedPolicy, commands: CommandSubmitter) -> tuple[str, list[str]]:
        seed = self._names.policy(self._account(commands), source)
        return seed.name, self._create(commands, SeedAccount(self._account_name, policies=(seed,)))

    def _entity(self, source: SeedEntity, commands: CommandSubmitter) -> tuple[str, list[str]]:
        account = self._account(commands)
        is_disabled = source.kind == "user" and source.name in self._export.disabled
        seed = self._names.entity(account, source)
        existing = getattr(account, ENTITY_FIELDS[seed.kind]).get(seed.name)
        if isinstance(existing, User | Role):
            return seed.name, self._revisit(commands, existing, seed, is_disabled=is_disabled)
        # Keys come last, so that an interrupted import leaves no user who can sign in without its restrictions.
        lines = self._create(commands, SeedAccount(account.name, entities=(replace(seed, keys=()),)))
        if seed.kind == "user":
            holder = Holder(account.name, seed.name)
            self._check_user_name(commands, source.name, seed.name)
            self._record_permissions(commands, seed.name)
            if is_disabled:
                Iam(commands).set_disabled(holder, True)
                lines.append(f"user {seed.name} of {account.name} remains disabled")
            for key in seed.keys:
                Accounts(commands, self._sealing.seal).add_key(holder, key.access_key, key.secret_key)
        return seed.name, lines

    def _becomes_service_account(self, source: SeedEntity) -> bool:
        """One that an earlier release imported stays a user, because policies may name it since."""
        if source.kind != "user" or source.name not in self._export.services or not source.keys:
            return False
        _, user = find_access_key_holder(self._trial.state(), source.name) or (None, None)
        if self._trial.state().all_nodes_read(MINIO_IDENTITIES) and (user is None or user.service.parent):
            return True
        self._export.remarks.append(
            f"service account {source.name} is an independent user here; to bind it to its parent, delete it and "
            "import again when all nodes are upgraded"
        )
        return False

    def _service_account(self, source: SeedEntity, commands: CommandSubmitter) -> tuple[str, list[str]]:
        account, terms = self._account(commands), self._export.services[source.name]
        parent = account.users[self._names.user_name(terms.parent)].unique_id if terms.parent else account.account_id
        terms = replace(terms, parent=parent, policy=terms.policy and normalize_policy(terms.policy, IDENTITY_POLICY))
        terms = replace(terms, description=_import_mark(terms))
        seed = self._names.entity(account, replace(source, inline={}, attached=(), boundary="", groups=()))
        is_disabled = source.name in self._export.disabled
        if seed.name in account.users:
            lines = self._revoke(commands, account.users[seed.name], seed, is_disabled=is_disabled)
            return seed.name, lines + self._update_terms(commands, self._account(commands).users[seed.name], terms)
        draft = self._submitter(DryRunCluster(commands.cluster.state()))  # validates the name, and seals the key
        self._create(draft, SeedAccount(account.name, entities=(replace(seed, path=SERVICE_ACCOUNT_PATH),)))
        user = replace(self._account(draft).users[seed.name], service=terms, disabled=is_disabled)
        commands.submit(lambda command_id: CreateUserWithKey(command_id, account.name, user))
        return seed.name, [f"service account {seed.name} of {account.name}{' remains disabled' if is_disabled else ''}"]

    def _update_terms(self, commands: CommandSubmitter, user: User, terms: ServiceTerms) -> list[str]:
        old, who = user.service, Who(self._account_name, "user", user.name)
        if old.parent != terms.parent:
            raise CommandRefused("EntityAlreadyExists", "it has another parent here; delete it and import again")
        if _import_mark(old) == _import_mark(terms):
            return []
        if old.description != _import_mark(old):
            self._export.report_missing(
                f"service account {user.name} was changed locally and differs from the source; to replace it, delete "
                "it and import again"
            )
            return []
        terms = replace(terms, name=old.name)
        commands.submit(lambda command_id: UpdateServiceAccount(command_id, who, old, terms, user.disabled, ()))
        return [f"service account {user.name} of {who.account} was updated with the source's permissions"]

    def _check_user_name(self, commands: CommandSubmitter, source_name: str, name: str) -> None:
        """Only MinIO's policies are translated for users who have another name here."""
        account = self._account(commands)
        if name != source_name and self._export.source == SEAWEEDFS:
            policies = principal_of_user(account, account.users[name]).identity
            if any("aws:username" in policy.text.lower() for policy in policies):
                raise CommandRefused("InvalidInput", "its policies refer to its user name, which cannot be kept")

    def _record_permissions(self, commands: CommandSubmitter, name: str) -> None:
        if self._export.source != AWS:
            account = self._account(commands)
            user = account.users[name]
            tags = {**user.tags, _PERMISSIONS_TAG: permissions_digest(account, user)}
            Iam(commands).set_tags(Who(account.name, "user", name), tags)

    def _revisit(
        self, commands: CommandSubmitter, existing: User | Role, seed: SeedEntity, *, is_disabled: bool
    ) -> list[str]:
        """Compare a user or role that exists with the source's."""
        account = self._account(commands)
        lines = self._revoke(commands, existing, seed, is_disabled=is_disabled) if isinstance(existing, User) else []
        name_tag = {tag: value for tag, value in seed.tags.items() if tag == USER_NAME_TAG}
        wanted = replace(existing, inline=seed.inline, attached=seed.attached, boundary=seed.boundary, tags=name_tag)
        wanted = replace(wanted, groups=seed.groups) if isinstance(wanted, User) else wanted
        present = permissions_digest(account, existing)
        if present == permissions_digest(account, wanted):
            return lines
        if isinstance(existing, User) and existing.tags.get(_PERMISSIONS_TAG) == present:
            self._replace_permissions(commands, self._account(commands).users[seed.name], seed)
            return [*lines, f"user {seed.name} of {account.name} was updated with the source's permissions"]
        self._export.report_missing(
            f"{seed.kind} {seed.name} already exists with permissions that differ from the source, and is unchanged; "
            "to replace them, delete it and import again"
        )
        return lines

    def _revoke(self, commands: CommandSubmitter, user: User, seed: SeedEntity, *, is_disabled: bool) -> list[str]:
        """Refuse the credentials that the source refuses. Nothing is enabled again."""
        holder, lines = Holder(self._account_name, user.name), []
        if is_disabled and not user.disabled:
            Iam(commands).set_disabled(holder, True)
            lines.append(f"user {user.name} of {holder.account} is disabled, as it is at the source")
        elif user.disabled and not is_disabled:
            self._export.remarks.append(
                f"user {user.name} is disabled locally but not at the source, and stays disabled"
            )
        secrets = {key.access_key: key.secret_key for key in seed.keys}
        for key in user.keys:
            secret = secrets.pop(key.access_key, None)
            is_changed = secret is not None and not hmac.compare_digest(
                secret.encode(errors="replace"), self._sealing.unseal(key.access_key, key.sealed_secret).encode()
            )
            if is_changed:
                self._export.report_missing(
                    f"key {key.access_key} has a different secret at the source, and is inactive locally; create it "
                    "again"
                )
            if key.active and (is_changed or key.access_key in self._export.revoked_keys):
                Accounts(commands, self._sealing.seal).set_key_active(holder, key.access_key, False)
                lines.append(f"key {key.access_key} of {user.name} is inactive")
        for access_key in secrets:
            self._export.report_missing(
                f"user {user.name} already exists without the key {access_key}, which is skipped"
            )
        return lines

    def _replace_permissions(self, commands: CommandSubmitter, user: User, seed: SeedEntity) -> None:
        """The user is disabled meanwhile: half of its policies may allow more than all of them."""
        iam, who, holder = (
            Iam(commands),
            Who(self._account_name, "user", user.name),
            Holder(self._account_name, user.name),
        )
        iam.set_disabled(holder, True)
        for name in user.inline:
            iam.delete_inline(who, name)
        for arn in user.attached:
            iam.detach(who, arn)
        for group in user.groups:
            iam.set_member(who.account, group, user.name, False)
        for name, text in seed.inline.items():
            iam.put_inline(who, name, text)
        for arn in seed.attached:
            iam.attach(who, arn)
        for group in seed.groups:
            iam.set_member(who.account, group, user.name, True)
        iam.set_boundary(who, seed.boundary)
        iam.set_tags(who, {**user.tags, **seed.tags})
        self._record_permissions(commands, user.name)
        iam.set_disabled(holder, user.disabled)


def _import_mark(terms: ServiceTerms) -> str:
    """A description that serves as _PERMISSIONS_TAG, because the tags of a service account cannot be changed."""
    return f"imported with permissions {digest(terms.policy, terms.expires_ms)}"
