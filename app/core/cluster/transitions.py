"""Applies commands to the control state: apply(state, command) -> (state, outcome).

- Every manager must compute the same state from the same commands, also one of a later release. Only the messages of
  refusals may differ. Whether a policy text is valid is therefore checked before a command is made, never here.
- A change copies only the mappings that it touches, and updates the indices instead of rebuilding them.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import reduce
from typing import Any, Final

from app.core import limits
from app.core.cluster import commands, identity_transitions, layout_transitions, remote_transitions
from app.core.cluster.commands import (
    BeginRestore,
    Command,
    EndRestore,
    PutManagerAddress,
    RaiseFormats,
    RemoveManagerAddress,
    RestoredLayout,
    RestoredMap,
    RestorePiece,
    RestoreRemotes,
    Who,
)
from app.core.cluster.key_deletion import KEY_DELETION_TRANSITIONS, destroyed_key_count, existing_kms_key
from app.core.cluster.layout_transitions import with_staged_epoch_begun
from app.core.cluster.merging import with_imported, with_survivor
from app.core.cluster.remotes import SEALED_AS
from app.core.cluster.state import (
    BUILT_IN_POLICIES,
    DEFAULT_KMS_ALIAS,
    ENABLED,
    ENTITY_FIELDS,
    ENTITY_KINDS,
    NO_LIMITS,
    PENDING_DELETION,
    PENDING_DESTRUCTION,
    SCOPE_ACCOUNT,
    SSE_S3_KEY,
    AccessKey,
    Account,
    ClusterState,
    Entity,
    Group,
    Holder,
    KmsKey,
    ManagedPolicy,
    OidcProvider,
    Outcome,
    Refused,
    Role,
    Scope,
    Staged,
    User,
    access_key_holders,
    build_state,
    check_limit,
    entity_arn,
    find_managed_policy,
    is_name_taken,
    no_such,
    with_entry,
    with_named,
    without_entries,
    without_named,
)
from app.core.limits import (
    ACCESS_KEYS_MAX,
    ACCOUNTS_MAX,
    KMS_KEYS_MAX,
    KMS_VERSIONS_MAX,
    LIMITS_MAX,
    MANAGERS_MAX,
    SILENCES_MAX,
)
from app.core.placement.cluster_map import Layout, Placement

# Addresses of managers, and what all nodes read.


def _put_manager(state: ClusterState, command: PutManagerAddress) -> ClusterState:
    managers = with_entry(state.managers, command.node_id, command.address)
    check_limit(len(managers), MANAGERS_MAX, "Managers")
    return replace(state, managers=managers)


def _remove_manager(state: ClusterState, command: RemoveManagerAddress) -> ClusterState:
    managers = without_entries(state.managers, command.node_id)
    if not managers:
        raise Refused("InvalidInput", "the last manager cannot be removed")
    return replace(state, managers=managers)


def _raise_formats(state: ClusterState, command: RaiseFormats) -> ClusterState:
    return with_staged_epoch_begun(replace(state, formats=max(state.formats, command.formats)))


MANAGER_TRANSITIONS: Final[Mapping[type, Callable[[ClusterState, Any], ClusterState]]] = {
    PutManagerAddress: _put_manager,
    RaiseFormats: _raise_formats,
    RemoveManagerAddress: _remove_manager,
}


# Restores: the contents of a backup are collected in `staged`, then replace the state.

RESTORED_VERSION_STEP: Final = 1 << 32
"""A restored state gets the next multiple as its version: higher than any that followers saw before a restore."""


def why_in_use(state: ClusterState) -> str:
    """The reason why this control state is in use; "" when it has nothing but the root account."""
    return why_has_identities(state) or ("a backup was restored into it" if state.restored or state.imported else "")


def why_has_identities(state: ClusterState) -> str:
    """Names the identities that exist besides the root account; "" without any."""
    if any(not account.root for account in state.accounts.values()):
        return "it has accounts"
    for account in state.accounts.values():
        for kind, field_name in ENTITY_FIELDS.items():
            if getattr(account, field_name):
                return f"its root account has entities of kind {kind}"
    return ""


def why_not_empty(state: ClusterState) -> str:
    """The reason why this control state must not be replaced; "" when it has only what every start creates."""
    reason = why_in_use(state)
    if reason:
        return reason
    if state.placement.nodes or state.placement.devices:
        return "file hosts have joined it"
    if state.database_id:
        return "gateways have bound a database to it"
    if state.limits:
        return "it has limits"
    if state.remotes:
        return "it has remotes"
    own = {SSE_S3_KEY, state.kms_aliases.get(DEFAULT_KMS_ALIAS, SSE_S3_KEY)}
    if state.kms_keys.keys() - own or any(len(key.versions) > 1 for key in state.kms_keys.values()):
        return "it has KMS keys"
    return ""


def _begin_restore(state: ClusterState, command: BeginRestore) -> ClusterState:
    _check_empty(state, command.is_import)
    if not command.is_import and bool(state.cluster_id) != bool(command.cluster_id):
        text = (
            "A cluster backup can only be restored into a cluster, and a single-server backup only into a single "
            "server."
        )
        raise Refused("InvalidInput", text)
    contents = ClusterState(
        version=command.version,
        cluster_id=command.cluster_id,
        database_id=command.database_id,
        placement=_restored_placement(command.layout),
        silences=command.silences,
        origin=command.origin,
        imported=command.restore_id if command.is_import else "",
    )
    return replace(state, staged=Staged(command.restore_id, 0, contents))


def _check_empty(state: ClusterState, is_import: bool) -> None:
    reason = why_has_identities(state) if is_import else why_not_empty(state)
    if reason:
        raise Refused("NotEmpty", f"A backup can only be restored into an empty control state: {reason}.")


def _restored_placement(layout: RestoredLayout) -> Placement:
    return Placement(
        groups=layout.groups,
        nodes={node.node_id: node for node in layout.nodes},
        devices={device.number: device for device in layout.devices},
        profiles={profile.number: profile for profile in layout.profiles},
        classes=layout.classes,
        current=Layout(layout.current_epoch),
        previous=None if layout.previous_epoch < 0 else Layout(layout.previous_epoch),
        staged=layout.staged,
        automatic=layout.automatic,
        numbered=layout.numbered,
        healing=layout.healing,
        conversions=layout.conversions,
        reserved=layout.reserved,
    )


def _restore_piece(state: ClusterState, command: RestorePiece) -> ClusterState:
    staged = _staged_restore(state, command.restore_id)
    contents = staged.contents
    accounts = dict(contents.accounts)
    for account in command.accounts:
        known = accounts.get(account.name)
        accounts[account.name] = account if known is None else _merge_account(known, account)
    placement = contents.placement
    for restored_map in command.maps:
        placement = _with_restored_map(placement, restored_map)
    contents = replace(
        contents,
        accounts=accounts,
        kms_keys={**contents.kms_keys, **{key.key_id: key for key in command.kms_keys}},
        limits={**contents.limits, **command.limits},
        placement=placement,
    )
    return replace(state, staged=replace(staged, pieces=staged.pieces + 1, contents=contents))


def _restore_remotes(state: ClusterState, command: RestoreRemotes) -> ClusterState:
    staged = _staged_restore(state, command.restore_id)
    contents = replace(
        staged.contents,
        remotes={**staged.contents.remotes, **{remote.name: remote for remote in command.remotes}},
        tiers={**staged.contents.tiers, **{tier.storage_class: tier for tier in command.tiers}},
    )
    return replace(state, staged=replace(staged, pieces=staged.pieces + 1, contents=contents))


def _staged_restore(state: ClusterState, restore_id: str) -> Staged:
    if state.staged is None or state.staged.restore_id != restore_id:
        raise Refused(
            "RestoreSuperseded",
            "This restore is not in progress or was superseded by another one. Start the restore again.",
        )
    return state.staged


def _merge_account(known: Account, more: Account) -> Account:
    entities: dict[str, Any] = {
        name: {**getattr(known, name), **getattr(more, name)} for name in ENTITY_FIELDS.values()
    }
    return replace(known, **entities)


def _with_restored_map(placement: Placement, restored: RestoredMap) -> Placement:
    if restored.previous:
        former = placement.previous or Layout(0)
        return replace(placement, previous=replace(former, maps={**former.maps, restored.width: restored.groups}))
    current = replace(placement.current, maps={**placement.current.maps, restored.width: restored.groups})
    if restored.interim:
        placement = replace(placement, interim={**placement.interim, restored.width: restored.interim})
    pending = {**placement.pending, **({restored.width: frozenset(restored.pending)} if restored.pending else {})}
    return replace(placement, current=current, pending=pending)


def _end_restore(state: ClusterState, command: EndRestore) -> ClusterState:
    staged = _staged_restore(state, command.restore_id)
    if staged.pieces != command.pieces:
        raise Refused("RestoreIncomplete", f"{staged.pieces} of {command.pieces} pieces were received.")
    contents = staged.contents
    _check_empty(state, bool(contents.imported))
    if contents.imported:
        silences = contents.silences or state.silences
        return replace(with_imported(state, contents), staged=None, imported=contents.imported, silences=silences)
    version = (max(state.version, contents.version) // RESTORED_VERSION_STEP + 1) * RESTORED_VERSION_STEP
    whole = build_state(version - 1, contents.accounts.values(), contents.kms_keys.values(), state.outcomes)
    return replace(
        whole,
        cluster_id=contents.cluster_id,
        database_id=contents.database_id,
        placement=contents.placement,
        managers=state.managers,
        formats=state.formats,
        limits=contents.limits,
        restored=command.restore_id,
        remotes=contents.remotes,
        tiers=contents.tiers,
        silences=contents.silences,
        origin=contents.origin,
    )


def _check_incarnation(state: ClusterState, restore_id: str) -> None:
    if restore_id != state.restored:
        raise Refused("RestoreSuperseded", "The command is for another restore of this control state.")


def _merge_survivor(state: ClusterState, command: commands.MergeSurvivor) -> ClusterState:
    _check_incarnation(state, command.restore_id)
    survivor = ClusterState(
        version=command.version,
        kms_keys={key.key_id: key for key in command.kms_keys},
        placement=reduce(_with_restored_map, command.maps, _restored_placement(command.layout)),
        remotes={remote.name: remote for remote in command.remotes},
        tiers={tier.storage_class: tier for tier in command.tiers},
    )
    return with_survivor(state, survivor)


def _confirm_restore(state: ClusterState, command: commands.ConfirmRestore) -> ClusterState:
    _check_incarnation(state, command.restore_id)
    return replace(state, origin=replace(state.origin, is_copy=False, awaited=()))


RESTORE_TRANSITIONS: Final[Mapping[type, Callable[[ClusterState, Any], ClusterState]]] = {
    BeginRestore: _begin_restore,
    RestorePiece: _restore_piece,
    RestoreRemotes: _restore_remotes,
    EndRestore: _end_restore,
    commands.MergeSurvivor: _merge_survivor,
    commands.ConfirmRestore: _confirm_restore,
}


# Entities of an account: users, groups, roles, managed policies, OIDC providers.

_MOST: Final = {
    "group": limits.GROUPS_MAX,
    "role": limits.ROLES_MAX,
    "policy": limits.POLICIES_MAX,
    "oidc-provider": limits.OIDC_PROVIDERS_MAX,
}
_INLINE_CHARS_MAX: Final = {
    User: limits.USER_INLINE_CHARS_MAX,
    Group: limits.GROUP_INLINE_CHARS_MAX,
    Role: limits.ROLE_INLINE_CHARS_MAX,
}


def change_entity(account: Account, command: commands.EntityCommand) -> Account:
    """The account after the command. Raises Refused."""
    return ENTITY_TRANSITIONS[type(command)](account, command)


def find_entity(account: Account, who: Who) -> Any:
    """The entity. Raises Refused NoSuchEntity."""
    found = getattr(account, ENTITY_FIELDS[who.kind]).get(who.name)
    if found is None:
        raise no_such(who.kind, who.name)
    return found


def arns_using_policy(account: Account, policy_arn: str) -> list[str]:
    """The ARNs of the entities that a managed policy is attached to, or that have it as their boundary."""
    holders: list[User | Group | Role] = [*account.users.values(), *account.groups.values(), *account.roles.values()]
    return [
        entity_arn(account.account_id, holder)
        for holder in holders
        if policy_arn in holder.attached or (not isinstance(holder, Group) and holder.boundary == policy_arn)
    ]


def _with_entity(account: Account, entity: Entity) -> Account:
    field_name = ENTITY_FIELDS[ENTITY_KINDS[type(entity)]]
    fields: dict[str, Any] = {field_name: with_named(getattr(account, field_name), entity.name, entity)}
    return replace(account, **fields)


def _create(account: Account, command: commands.Create) -> Account:
    entity = command.entity
    kind = ENTITY_KINDS[type(entity)]
    existing: Mapping[str, Entity] = getattr(account, ENTITY_FIELDS[kind])
    # IAM keeps the case of names, but names must differ by more than case.
    if is_name_taken(existing, entity.name):
        raise Refused("EntityAlreadyExists", f"{kind.capitalize()} with name {entity.name} already exists.")
    if isinstance(entity, User):
        identity_transitions.check_new_user(account, entity)
    else:
        check_limit(len(existing) + 1, _MOST[kind], ENTITY_FIELDS[kind].capitalize() + "PerAccount")
    if isinstance(entity, ManagedPolicy):
        _check_size(entity.text, limits.MANAGED_POLICY_CHARS_MAX, "PolicySize")
    if isinstance(entity, Role):
        _check_size(entity.trust, limits.TRUST_POLICY_CHARS_MAX, "ACLSizePerRole")
    if isinstance(entity, OidcProvider):
        _check_audiences(entity.client_ids, entity.thumbprints)
    if not isinstance(entity, Group):
        check_limit(len(entity.tags), limits.ENTITY_TAGS_MAX, "TagsPerEntity")
    if isinstance(entity, User | Role) and entity.boundary:
        _check_attachable(account, entity.boundary)
    return _with_entity(account, entity)


def _delete(account: Account, command: commands.Delete) -> Account:
    entity = find_entity(account, command.who)
    if isinstance(entity, ManagedPolicy):
        _check_policy_unused(account, entity)
    elif not isinstance(entity, OidcProvider):
        _check_detached(account, entity)
    field_name = ENTITY_FIELDS[command.who.kind]
    fields: dict[str, Any] = {field_name: without_named(getattr(account, field_name), entity.name)}
    return replace(account, **fields)


def _check_policy_unused(account: Account, policy: ManagedPolicy) -> None:
    if arns_using_policy(account, entity_arn(account.account_id, policy)):
        raise Refused("DeleteConflict", "Cannot delete a policy attached to entities.")
    if len(policy.versions) > 1:
        text = (
            "This policy has more than one version. Before you delete a policy, you must delete the policy's versions."
        )
        raise Refused("DeleteConflict", f"{text} The default version is deleted with the policy.")


def _check_detached(account: Account, entity: User | Group | Role) -> None:
    if entity.attached:
        raise Refused("DeleteConflict", "Cannot delete entity, must detach all policies first.")
    if entity.inline:
        raise Refused("DeleteConflict", "Cannot delete entity, must delete policies first.")
    if isinstance(entity, User) and entity.keys:
        raise Refused("DeleteConflict", "Cannot delete entity, must delete access keys first.")
    if isinstance(entity, User) and entity.groups:
        raise Refused("DeleteConflict", "Cannot delete entity, must remove users from group first.")
    if isinstance(entity, Group) and entity.external:
        raise Refused("DeleteConflict", "Remove the external members first, with `zapfs admin group map --remove`.")
    if isinstance(entity, Group) and any(entity.name in user.groups for user in account.users.values()):
        raise Refused("DeleteConflict", "Cannot delete entity, must remove users from group first.")


def _put_inline(account: Account, command: commands.PutInline) -> Account:
    entity = find_entity(account, command.who)
    inline = with_entry(entity.inline, command.policy, command.text)
    _check_size("".join(inline.values()), _INLINE_CHARS_MAX[type(entity)], f"{command.who.kind} inline policies")
    return _with_entity(account, replace(entity, inline=inline))


def _delete_inline(account: Account, command: commands.DeleteInline) -> Account:
    entity = find_entity(account, command.who)
    if command.policy not in entity.inline:
        raise no_such("policy", command.policy)
    return _with_entity(account, replace(entity, inline=without_entries(entity.inline, command.policy)))


def _attach(account: Account, command: commands.Attach) -> Account:
    entity = find_entity(account, command.who)
    _check_attachable(account, command.policy_arn)
    if command.policy_arn in entity.attached:
        return account
    check_limit(len(entity.attached) + 1, limits.ATTACHED_POLICIES_MAX, f"PoliciesPer{command.who.kind.capitalize()}")
    return _with_entity(account, replace(entity, attached=(*entity.attached, command.policy_arn)))


def _detach(account: Account, command: commands.Detach) -> Account:
    entity = find_entity(account, command.who)
    if command.policy_arn not in entity.attached:
        raise Refused("NoSuchEntity", f"Policy {command.policy_arn} was not found.")
    return _with_entity(
        account, replace(entity, attached=tuple(arn for arn in entity.attached if arn != command.policy_arn))
    )


def _set_boundary(account: Account, command: commands.SetBoundary) -> Account:
    entity = find_entity(account, command.who)
    if command.policy_arn:
        _check_attachable(account, command.policy_arn)
    return _with_entity(account, replace(entity, boundary=command.policy_arn))


def _set_tags(account: Account, command: commands.SetTags) -> Account:
    entity = find_entity(account, command.who)
    check_limit(len(command.tags), limits.ENTITY_TAGS_MAX, "TagsPerEntity")
    return _with_entity(account, replace(entity, tags=command.tags))


def _set_trust(account: Account, command: commands.SetTrust) -> Account:
    role = find_entity(account, command.who)
    _check_size(command.trust, limits.TRUST_POLICY_CHARS_MAX, "ACLSizePerRole")
    return _with_entity(account, replace(role, trust=command.trust, session_seconds_max=command.session_seconds_max))


def _set_description(account: Account, command: commands.SetDescription) -> Account:
    return _with_entity(account, replace(find_entity(account, command.who), description=command.description))


def _set_oidc_trust(account: Account, command: commands.SetOidcTrust) -> Account:
    provider = find_entity(account, command.who)
    _check_audiences(command.client_ids, command.thumbprints)
    return _with_entity(account, replace(provider, client_ids=command.client_ids, thumbprints=command.thumbprints))


def _check_audiences(client_ids: tuple[str, ...], thumbprints: tuple[str, ...]) -> None:
    check_limit(len(client_ids), limits.OIDC_CLIENTS_MAX, "ClientIdsPerOpenIdConnectProvider")
    check_limit(len(thumbprints), limits.OIDC_THUMBPRINTS_MAX, "ThumbprintsPerOpenIdConnectProvider")


def with_renamed_entity(account: Account, who: Who, name: str, path: str) -> Account:
    """The account with another name and path for a user or group. Raises Refused."""
    entity: User | Group = find_entity(account, who)
    field_name = ENTITY_FIELDS[who.kind]
    others = without_named(getattr(account, field_name), who.name)
    if is_name_taken(others, name):
        raise Refused("EntityAlreadyExists", f"{who.kind.capitalize()} with name {name} already exists.")
    fields: dict[str, Any] = {field_name: with_named(others, name, replace(entity, name=name, path=path))}
    changed = replace(account, **fields)
    if isinstance(entity, Group):
        members = {
            user.name: replace(user, groups=tuple(name if group == who.name else group for group in user.groups))
            for user in changed.users.values()
            if who.name in user.groups
        }
        changed = replace(changed, users={**changed.users, **members})
    return changed


def _set_member(account: Account, command: commands.SetMember) -> Account:
    user: User = find_entity(account, Who(account.name, "user", command.user))
    find_entity(account, Who(account.name, "group", command.group))
    groups = tuple(name for name in user.groups if name != command.group)
    if command.member:
        check_limit(len(groups) + 1, limits.GROUPS_OF_USER_MAX, "GroupsPerUser")
        groups = (*groups, command.group)
    return _with_entity(account, replace(user, groups=groups))


def _add_version(account: Account, command: commands.AddPolicyVersion) -> Account:
    policy: ManagedPolicy = find_entity(account, command.who)
    check_limit(len(policy.versions) + 1, limits.POLICY_VERSIONS_MAX, "VersionsPerPolicy")
    _check_size(command.version.text, limits.MANAGED_POLICY_CHARS_MAX, "PolicySize")
    version = replace(command.version, version_id=f"v{policy.last + 1}")
    default = version.version_id if command.default else policy.default
    return _with_entity(
        account, replace(policy, versions=(*policy.versions, version), default=default, last=policy.last + 1)
    )


def _remove_version(account: Account, command: commands.RemovePolicyVersion) -> Account:
    policy = _policy_with_version(account, command.who, command.version_id)
    if command.version_id == policy.default:
        raise Refused("DeleteConflict", "Cannot delete the default version of a policy.")
    kept = tuple(version for version in policy.versions if version.version_id != command.version_id)
    return _with_entity(account, replace(policy, versions=kept))


def _set_default(account: Account, command: commands.SetDefaultVersion) -> Account:
    policy = _policy_with_version(account, command.who, command.version_id)
    return _with_entity(account, replace(policy, default=command.version_id))


def _policy_with_version(account: Account, who: Who, version_id: str) -> ManagedPolicy:
    policy: ManagedPolicy = find_entity(account, who)
    if all(version.version_id != version_id for version in policy.versions):
        raise Refused("NoSuchEntity", f"Policy version {version_id} was not found.")
    return policy


def _check_attachable(account: Account, policy_arn: str) -> None:
    """Raises Refused unless it is the ARN of a managed policy of the account, or of a built-in one."""
    if policy_arn not in BUILT_IN_POLICIES and find_managed_policy(account, policy_arn) is None:
        raise Refused("NoSuchEntity", f"Policy {policy_arn} does not exist or is not attachable. Name it by its ARN.")


def _check_size(text: str, most: int, what: str) -> None:
    """As in IAM, blanks do not count."""
    check_limit(len("".join(text.split())), most, what)


ENTITY_TRANSITIONS: Final[Mapping[type, Callable[[Account, Any], Account]]] = {
    commands.Create: _create,
    commands.Delete: _delete,
    commands.PutInline: _put_inline,
    commands.DeleteInline: _delete_inline,
    commands.Attach: _attach,
    commands.Detach: _detach,
    commands.SetBoundary: _set_boundary,
    commands.SetTags: _set_tags,
    commands.SetTrust: _set_trust,
    commands.SetDescription: _set_description,
    commands.SetOidcTrust: _set_oidc_trust,
    commands.SetMember: _set_member,
    commands.AddPolicyVersion: _add_version,
    commands.RemovePolicyVersion: _remove_version,
    commands.SetDefaultVersion: _set_default,
}
"""Command -> the function that applies it to an account. Raises Refused."""


OUTCOMES_REMEMBERED: Final = 1_024  # newest command ids, so that a repeated command returns its first outcome


def apply(state: ClusterState, command: Command) -> tuple[ClusterState, Outcome]:
    """The state after a command, and the outcome. Never raises. A repeated command id changes nothing and returns its
    first outcome."""
    known = state.outcomes.get(command.command_id)
    if known is not None:
        return state, known
    try:
        changed, outcome = _TRANSITIONS[type(command)](state, command), Outcome()
    except Refused as refused:
        changed, outcome = state, refused.outcome
    outcomes = with_entry(state.outcomes, command.command_id, outcome)
    while len(outcomes) > OUTCOMES_REMEMBERED:
        del outcomes[next(iter(outcomes))]
    return replace(changed, version=changed.version + 1, outcomes=outcomes), outcome


# --- accounts


def _create_account(state: ClusterState, command: commands.CreateAccount) -> ClusterState:
    account = replace(command.account, root=False)
    _check_new_account(state, account)
    return _with_account(state, account)


def _check_new_account(state: ClusterState, account: Account) -> None:
    taken = (
        account.name in state.accounts
        or account.canonical_id in state.by_canonical_id
        or account.account_id in state.by_account_id
        or (bool(account.email) and account.email.lower() in state.by_email)
    )
    if taken:
        text = "an account with this name, canonical id, account id or e-mail address already exists"
        raise Refused("EntityAlreadyExists", text)
    check_limit(len(state.accounts) + 1, ACCOUNTS_MAX, "Accounts")
    check_limit(len(account.keys), ACCESS_KEYS_MAX, "AccessKeysPerAccount")
    for key in account.keys:
        _check_new_key(state, key)


def _delete_account(state: ClusterState, command: commands.DeleteAccount) -> ClusterState:
    account = _account(state, command.name)
    if account.root:
        raise Refused("DeleteConflict", "the root account cannot be deleted")
    email = account.email.lower()
    return replace(
        state,
        accounts=without_entries(state.accounts, account.name),
        limits=without_entries(state.limits, Scope(SCOPE_ACCOUNT, account.name).key),
        by_access_key=without_entries(state.by_access_key, *access_key_holders(account)),
        by_canonical_id=without_entries(state.by_canonical_id, account.canonical_id),
        by_account_id=without_entries(state.by_account_id, account.account_id),
        by_email=without_entries(state.by_email, email)
        if state.by_email.get(email) == account.name
        else state.by_email,
    )


def _put_root(state: ClusterState, command: commands.PutRoot) -> ClusterState:
    old = next((a for a in state.accounts.values() if a.root), None)
    for key in command.account.keys:
        holder = state.by_access_key.get(key.access_key)
        if holder is not None and (old is None or holder != Holder(old.name)):
            raise _key_taken()
    if old is None:
        _check_new_account(state, command.account)
        return _with_account(state, replace(command.account, root=True))
    stripped = without_entries(state.by_access_key, *(key.access_key for key in old.keys))
    return _with_account(replace(state, by_access_key=stripped), replace(old, keys=command.account.keys))


def _with_account(state: ClusterState, account: Account) -> ClusterState:
    emails = state.by_email
    if account.email and account.email.lower() not in emails:
        emails = with_entry(emails, account.email.lower(), account.name)
    return replace(
        state,
        accounts=with_entry(state.accounts, account.name, account),
        by_access_key={**state.by_access_key, **access_key_holders(account)},
        by_canonical_id=with_entry(state.by_canonical_id, account.canonical_id, account.name),
        by_account_id=with_entry(state.by_account_id, account.account_id, account.name),
        by_email=emails,
    )


def _account(state: ClusterState, name: str) -> Account:
    account = state.accounts.get(name)
    if account is None:
        raise no_such("account", name)
    return account


# --- access keys


def _add_key(state: ClusterState, command: commands.AddKey) -> ClusterState:
    keys = _keys(state, command.holder)
    identity_transitions.refuse_lasting_key(state.accounts[command.holder.account], command.holder.user)
    check_limit(len(keys) + 1, ACCESS_KEYS_MAX, "AccessKeysPerUser")
    _check_new_key(state, command.key)
    changed = _with_keys(state, command.holder, (*keys, command.key))
    indexed = with_entry(state.by_access_key, command.key.access_key, command.holder)
    return replace(changed, by_access_key=indexed)


def _remove_key(state: ClusterState, command: commands.RemoveKey) -> ClusterState:
    keys = _keys(state, command.holder)
    _check_key(keys, command.access_key)
    if not command.holder.user and state.accounts[command.holder.account].root and len(keys) == 1:
        raise Refused("DeleteConflict", "the root account's last access key cannot be removed")
    changed = _with_keys(state, command.holder, tuple(key for key in keys if key.access_key != command.access_key))
    return replace(changed, by_access_key=without_entries(state.by_access_key, command.access_key))


def _set_key_active(state: ClusterState, command: commands.SetKeyActive) -> ClusterState:
    keys = _keys(state, command.holder)
    _check_key(keys, command.access_key)
    changed = tuple(
        replace(key, active=command.active) if key.access_key == command.access_key else key for key in keys
    )
    account = state.accounts[command.holder.account]
    if account.root and not command.holder.user and not any(key.active for key in changed):
        raise Refused("DeleteConflict", "the root account's last active access key must stay active")
    return _with_keys(state, command.holder, changed)


def _keys(state: ClusterState, holder: Holder) -> tuple[AccessKey, ...]:
    account = _account(state, holder.account)
    if not holder.user:
        return account.keys
    if holder.user not in account.users:
        raise no_such("user", holder.user)
    return account.users[holder.user].keys


def _with_keys(state: ClusterState, holder: Holder, keys: tuple[AccessKey, ...]) -> ClusterState:
    account = state.accounts[holder.account]
    if holder.user:
        user = replace(account.users[holder.user], keys=keys)
        account = replace(account, users=with_named(account.users, user.name, user))
    else:
        account = replace(account, keys=keys)
    return replace(state, accounts=with_entry(state.accounts, account.name, account))


def _check_key(keys: tuple[AccessKey, ...], access_key: str) -> None:
    if all(key.access_key != access_key for key in keys):
        raise no_such("Access Key", access_key)


def _check_new_key(state: ClusterState, key: AccessKey) -> None:
    if key.access_key in state.by_access_key:
        raise _key_taken()


def _key_taken() -> Refused:
    return Refused("EntityAlreadyExists", "another account or user has this access key")


def _set_disabled(state: ClusterState, command: commands.SetDisabled) -> ClusterState:
    account = _account(state, command.holder.account)
    if command.holder.user:
        user = account.users.get(command.holder.user)
        if user is None:
            raise no_such("user", command.holder.user)
        users = with_named(account.users, user.name, replace(user, disabled=command.disabled))
        account = replace(account, users=users)
    else:
        if account.root and command.disabled:
            raise Refused("DeleteConflict", "the root account cannot be disabled")
        account = replace(account, disabled=command.disabled)
    return replace(state, accounts=with_entry(state.accounts, account.name, account))


# --- entities


def _apply_entity_command(state: ClusterState, command: Any) -> ClusterState:
    who = getattr(command, "who", None)
    account = _account(state, command.account if who is None else who.account)
    changed = change_entity(account, command)
    user = who.name if who is not None and who.kind == "user" else getattr(command, "user", "")
    if user and isinstance(command, commands.Delete):
        return identity_transitions.without_user(state, account, account.users[user])
    identity_transitions.refuse_service_account(account, user)
    return replace(state, accounts=with_entry(state.accounts, changed.name, changed))


def _rename(state: ClusterState, command: commands.Rename) -> ClusterState:
    account = with_renamed_entity(_account(state, command.who.account), command.who, command.name, command.path)
    holders = state.by_access_key
    if command.who.kind == "user":
        keys = account.users[command.name].keys
        holders = {**holders, **{key.access_key: Holder(account.name, command.name) for key in keys}}
    return replace(state, accounts=with_entry(state.accounts, account.name, account), by_access_key=holders)


# --- KMS keys


def _create_kms_key(state: ClusterState, command: commands.CreateKmsKey) -> ClusterState:
    key = command.key
    check_limit(len(state.kms_keys) - destroyed_key_count(state) + 1, KMS_KEYS_MAX, "KmsKeys")
    check_limit(len(state.kms_keys) + 1, limits.KMS_KEY_IDS_MAX, "KmsKeyIds")
    names = (key.key_id, *key.aliases)
    if any(name in state.kms_keys or name in state.kms_aliases for name in names):
        raise Refused("EntityAlreadyExists", f"a key or alias named {key.key_id} already exists")
    aliases = {**state.kms_aliases, **dict.fromkeys(key.aliases, key.key_id)}
    return replace(state, kms_keys=with_entry(state.kms_keys, key.key_id, key), kms_aliases=aliases)


def _rotate_kms_key(state: ClusterState, command: commands.RotateKmsKey) -> ClusterState:
    key = existing_kms_key(state, command.key_id)
    if key.state in (PENDING_DELETION, PENDING_DESTRUCTION):
        raise Refused("KMSInvalidStateException", f"{key.arn} is pending deletion.")
    if len(key.versions) != command.expected:
        raise Refused("ConcurrentModification", f"{key.arn} was rotated by another request; try again.")
    check_limit(len(key.versions) + 1, KMS_VERSIONS_MAX, "RotationsPerKey")
    return _with_kms_key(state, replace(key, versions=(*key.versions, command.sealed)))


def _set_kms_key_state(state: ClusterState, command: commands.SetKmsKeyState) -> ClusterState:
    key = existing_kms_key(state, command.key_id)
    if key.key_id == SSE_S3_KEY and command.state != ENABLED:
        raise Refused("InvalidInput", "the SSE-S3 key cannot be disabled")
    deletion_ms = command.deletion_ms if command.state == PENDING_DELETION else 0
    return _with_kms_key(state, replace(key, state=command.state, deletion_ms=deletion_ms, only_if_unused=False))


def _with_kms_key(state: ClusterState, key: KmsKey) -> ClusterState:
    return replace(state, kms_keys=with_entry(state.kms_keys, key.key_id, key))


# --- limits, and secrets encrypted under a new master key


def _put_silence(state: ClusterState, command: commands.PutSilence) -> ClusterState:
    new = command.silence
    kept = [
        one
        for one in state.silences
        if (one.code, one.subject) != (new.code, new.subject) and one.is_active(new.since_ms)
    ]
    check_limit(len(kept) + 1, SILENCES_MAX, "Silences")
    return replace(state, silences=(*kept, new))


def _remove_silence(state: ClusterState, command: commands.RemoveSilence) -> ClusterState:
    kept = tuple(one for one in state.silences if (one.code, one.subject) != (command.code, command.subject))
    if kept == state.silences:
        raise no_such("silence", f"{command.code}:{command.subject}".removesuffix(":"))
    return replace(state, silences=kept)


def _set_limits(state: ClusterState, command: commands.SetLimits) -> ClusterState:
    key = command.scope.key
    if command.limits == NO_LIMITS:
        return replace(state, limits=without_entries(state.limits, key))
    if command.scope.kind == SCOPE_ACCOUNT:
        _account(state, command.scope.name)
    check_limit(len(state.limits.keys() | {key}), LIMITS_MAX, "Limits")
    return replace(state, limits=with_entry(state.limits, key, command.limits))


def reseal(state: ClusterState, command: commands.Reseal) -> ClusterState:
    """Replace the secrets that still have their old value."""
    for secret in command.secrets:
        if secret.name.startswith(SEALED_AS):
            state = remote_transitions.reseal_remote(state, secret)
            continue
        holder = state.by_access_key.get(secret.name)
        if holder is not None:
            keys = tuple(
                replace(key, sealed_secret=secret.sealed)
                if (key.access_key, key.sealed_secret) == (secret.name, secret.old)
                else key
                for key in _keys(state, holder)
            )
            state = _with_keys(state, holder, keys)
    return state


def _reseal_material(state: ClusterState, command: commands.ResealMaterial) -> ClusterState:
    key = existing_kms_key(state, command.key_id)
    if tuple(version.old for version in command.versions) != key.versions:
        raise Refused("ConcurrentModification", f"{key.arn} was rotated by another request; try again.")
    return _with_kms_key(state, replace(key, versions=tuple(version.sealed for version in command.versions)))


_TRANSITIONS: Final[Mapping[type, Callable[[ClusterState, Any], ClusterState]]] = {
    commands.CreateAccount: _create_account,
    commands.DeleteAccount: _delete_account,
    commands.PutRoot: _put_root,
    commands.AddKey: _add_key,
    commands.RemoveKey: _remove_key,
    commands.SetKeyActive: _set_key_active,
    commands.SetDisabled: _set_disabled,
    commands.Rename: _rename,
    commands.SetLimits: _set_limits,
    commands.Reseal: reseal,
    commands.ResealMaterial: _reseal_material,
    commands.CreateKmsKey: _create_kms_key,
    commands.RotateKmsKey: _rotate_kms_key,
    commands.SetKmsKeyState: _set_kms_key_state,
    **dict.fromkeys(ENTITY_TRANSITIONS, _apply_entity_command),
    **identity_transitions.IDENTITY_TRANSITIONS,
    **layout_transitions.LAYOUT_TRANSITIONS,
    **KEY_DELETION_TRANSITIONS,
    **MANAGER_TRANSITIONS,
    commands.PutSilence: _put_silence,
    commands.RemoveSilence: _remove_silence,
    **remote_transitions.REMOTE_TRANSITIONS,
    **RESTORE_TRANSITIONS,
}
