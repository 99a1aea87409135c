"""Applies the commands that change external users, and those of MinIO's admin API, which do several things at once.

The rules of transitions.py apply.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final, TypeVar

from app.core import limits
from app.core.cluster import commands
from app.core.cluster.state import (
    BUILT_IN_POLICIES,
    AccessKey,
    Account,
    ClusterState,
    Group,
    Holder,
    Refused,
    User,
    check_limit,
    find_managed_policy,
    find_user,
    is_name_taken,
    no_such,
    parent_user,
    with_entry,
    with_named,
    without_entries,
    without_named,
)

V = TypeVar("V")


def refuse_service_account(account: Account, name: str) -> None:
    """Raises Refused if the user with this name is a service account: the change would have no effect on it."""
    user = account.users.get(name)
    if user is not None and user.service.parent:
        text = f"{name} is a service account: change its parent, or use `mc admin user svcacct edit`."
        raise Refused("InvalidInput", text)


def refuse_lasting_key(account: Account, name: str) -> None:
    """Raises Refused if the user with this name cannot have a further key that never expires."""
    refuse_service_account(account, name)
    if name in account.users and account.users[name].external.provider:
        text = f"{name} is an external user, and creates expiring keys in the console or with `zapfs admin own-key`."
        raise Refused("InvalidInput", text)


def check_new_user(account: Account, user: User) -> None:
    """Raises Refused if the person has a user, or the account has no room. External users and their keys do not count
    towards IAM's quota."""
    if user.external.provider and (known := find_user(account, user.external.person.key)):
        raise Refused("EntityAlreadyExists", f"This person is already the user {known.name}.")
    if _is_external(account, user):
        check_limit(len(account.users) + 1, limits.EXTERNAL_USERS_MAX, "ExternalUsersPerAccount")
    elif len(account.users) >= limits.USERS_MAX:
        local = sum(not _is_external(account, each) for each in account.users.values())
        check_limit(local + 1, limits.USERS_MAX, "UsersPerAccount")


def _is_external(account: Account, user: User) -> bool:
    return bool((parent_user(account, user) or user).external.provider)


def without_user(state: ClusterState, account: Account, user: User) -> ClusterState:
    """The state without a user, its service accounts, and their keys."""
    owned = (each for each in account.users.values() if each.service.parent and each.service.parent == user.unique_id)
    users, holders = account.users, state.by_access_key
    for removed in (user, *owned):
        users = without_named(users, removed.name)
        if removed.keys:
            holders = without_entries(holders, *(key.access_key for key in removed.keys))
    return replace(_with_account(state, replace(account, users=users)), by_access_key=holders)


def _find(entries: Mapping[str, V], kind: str, name: str) -> V:
    if name not in entries:
        raise no_such(kind, name)
    return entries[name]


def _with_account(state: ClusterState, account: Account) -> ClusterState:
    return replace(state, accounts=with_entry(state.accounts, account.name, account))


def _with_holder(state: ClusterState, account: Account, holder: User | Group) -> ClusterState:
    if isinstance(holder, User):
        return _with_account(state, replace(account, users=with_named(account.users, holder.name, holder)))
    return _with_account(state, replace(account, groups=with_named(account.groups, holder.name, holder)))


def _create_user(state: ClusterState, command: commands.CreateUserWithKey) -> ClusterState:
    account, user = _find(state.accounts, "account", command.account), command.user
    if is_name_taken(account.users, user.name):
        raise Refused("EntityAlreadyExists", f"User with name {user.name} already exists.")
    if any(key.access_key in state.by_access_key for key in user.keys):
        raise Refused("EntityAlreadyExists", "Another account or user has this access key.")
    check_new_user(account, user)
    if user.service.parent not in ("", account.account_id):
        parent = parent_user(account, user)
        if parent is None:
            raise Refused("NoSuchEntity", "The parent of the service account was deleted.")
        refuse_service_account(account, parent.name)
    holders = {**state.by_access_key, **{key.access_key: Holder(account.name, user.name) for key in user.keys}}
    return replace(_with_holder(state, account, user), by_access_key=holders)


def _with_key(user: User, key: AccessKey) -> User:
    old = _find({each.access_key: each for each in user.keys}, "Access Key", key.access_key)
    # Sessions identify their key by the time of its creation.
    new = replace(key, created_ms=max(key.created_ms, old.created_ms + 1))
    return replace(user, keys=tuple(new if each is old else each for each in user.keys))


def _replace_key(state: ClusterState, command: commands.ReplaceKey) -> ClusterState:
    account = _find(state.accounts, "account", command.holder.account)
    return _with_holder(state, account, _with_key(_find(account.users, "user", command.holder.user), command.key))


def _update_service_account(state: ClusterState, command: commands.UpdateServiceAccount) -> ClusterState:
    account = _find(state.accounts, "account", command.who.account)
    user = _find(account.users, "user", command.who.name)
    if user.service != command.old:
        raise Refused("ConcurrentModification", f"{user.name} was changed by another request; try again.")
    for key in command.keys:
        user = _with_key(user, key)
    terms = replace(command.terms, parent=user.service.parent)
    return _with_holder(state, account, replace(user, service=terms, disabled=command.disabled))


def _remove_user(state: ClusterState, command: commands.RemoveUser) -> ClusterState:
    account = _find(state.accounts, "account", command.who.account)
    return without_user(state, account, _find(account.users, "user", command.who.name))


def _change_attached(state: ClusterState, command: commands.ChangeAttached) -> ClusterState:
    account, who = _find(state.accounts, "account", command.who.account), command.who
    holders: Mapping[str, User | Group] = account.users if who.kind == "user" else account.groups
    holder = _find(holders, who.kind, who.name)
    if who.kind == "user":
        refuse_service_account(account, who.name)
    for arn in command.attach:
        if arn not in BUILT_IN_POLICIES and find_managed_policy(account, arn) is None:
            raise Refused("NoSuchEntity", f"Policy {arn} does not exist.")
    attached = tuple(arn for arn in dict.fromkeys((*holder.attached, *command.attach)) if arn not in command.detach)
    check_limit(len(attached), limits.MINIO_ATTACHED_POLICIES_MAX, f"PoliciesPer{who.kind.capitalize()}")
    return _with_holder(state, account, replace(holder, attached=attached))


def _set_group_disabled(state: ClusterState, command: commands.SetGroupDisabled) -> ClusterState:
    account = _find(state.accounts, "account", command.who.account)
    group = _find(account.groups, "group", command.who.name)
    return _with_holder(state, account, replace(group, disabled=command.disabled))


def _put_policy(state: ClusterState, command: commands.PutTranslatedPolicy) -> ClusterState:
    account, policy = _find(state.accounts, "account", command.account), command.policy
    old = account.policies.get(policy.name)
    if old is not None:
        version_id = f"v{old.last + 1}"
        versions = (*old.versions, *(replace(each, version_id=version_id) for each in policy.versions[:1]))
        policy = replace(old, versions=versions[-limits.POLICY_VERSIONS_MAX :], default=version_id, last=old.last + 1)
    elif is_name_taken(account.policies, policy.name):
        raise Refused("EntityAlreadyExists", f"The name {policy.name} differs only in case from another policy's.")
    else:
        check_limit(len(account.policies) + 1, limits.POLICIES_MAX, "PoliciesPerAccount")
    return _with_account(state, replace(account, policies=with_named(account.policies, policy.name, policy)))


def _put_external_user(state: ClusterState, command: commands.PutExternalUser) -> ClusterState:
    account, identity = _find(state.accounts, "account", command.account), command.user.external
    if known := find_user(account, identity.person.key):
        is_outdated = identity.stated_ms < known.external.stated_ms
        return state if is_outdated else _with_holder(state, account, replace(known, external=identity))
    for name in command.names:
        if not is_name_taken(account.users, name):
            check_new_user(account, command.user)
            return _with_holder(state, account, replace(command.user, name=name))
    return state


def _change_external_members(state: ClusterState, command: commands.ChangeExternalMembers) -> ClusterState:
    account = _find(state.accounts, "account", command.who.account)
    group = _find(account.groups, "group", command.who.name)
    rules = tuple(sorted({*group.external, *command.add} - set(command.remove)))
    check_limit(len(rules), limits.EXTERNAL_MEMBERS_MAX, "ExternalMembersPerGroup")
    return _with_holder(state, account, replace(group, external=rules))


IDENTITY_TRANSITIONS: Final[Mapping[type, Callable[[ClusterState, Any], ClusterState]]] = {
    commands.CreateUserWithKey: _create_user,
    commands.PutExternalUser: _put_external_user,
    commands.ChangeExternalMembers: _change_external_members,
    commands.ReplaceKey: _replace_key,
    commands.UpdateServiceAccount: _update_service_account,
    commands.RemoveUser: _remove_user,
    commands.ChangeAttached: _change_attached,
    commands.SetGroupDisabled: _set_group_disabled,
    commands.PutTranslatedPolicy: _put_policy,
}
