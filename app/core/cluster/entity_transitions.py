"""Changes to the entities of an account: users, groups, roles, managed policies and OIDC providers.

The rules of transitions.py apply.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final

from app.core import limits
from app.core.cluster import commands, identity_transitions
from app.core.cluster.commands import (
    Who,
)
from app.core.cluster.state import (
    BUILT_IN_POLICIES,
    ENTITY_FIELDS,
    ENTITY_KINDS,
    Account,
    Entity,
    Group,
    ManagedPolicy,
    OidcProvider,
    Refused,
    Role,
    User,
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


def _set_sign_in_rules(account: Account, command: commands.SetSignInRules) -> Account:
    return _with_entity(account, replace(find_entity(account, command.who), sign_in=command.rules))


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
    commands.SetSignInRules: _set_sign_in_rules,
    commands.SetMember: _set_member,
    commands.AddPolicyVersion: _add_version,
    commands.RemovePolicyVersion: _remove_version,
    commands.SetDefaultVersion: _set_default,
}
"""Command -> the function that applies it to an account. Raises Refused."""
