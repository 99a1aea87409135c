"""Applies commands to the control state: apply(state, command) -> (state, outcome).

- Every manager must compute the same state from the same commands, also one of a later release. Only the messages of
  refusals may differ. Whether a policy text is valid is therefore checked before a command is made, never here.
- A change copies only the mappings that it touches, and updates the indices instead of rebuilding them.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final

from app.core import limits
from app.core.cluster import commands, identity_transitions, layout_transitions, remote_transitions
from app.core.cluster.commands import (
    Command,
    PutManagerAddress,
    RaiseFormats,
    RemoveManagerAddress,
)
from app.core.cluster.entity_transitions import ENTITY_TRANSITIONS, change_entity, with_renamed_entity
from app.core.cluster.key_deletion import KEY_DELETION_TRANSITIONS, destroyed_key_count, existing_kms_key
from app.core.cluster.layout_transitions import with_upgraded_layout
from app.core.cluster.machine_transitions import MACHINE_TRANSITIONS
from app.core.cluster.remotes import SEALED_AS
from app.core.cluster.restore_transitions import RESTORE_TRANSITIONS
from app.core.cluster.site import SEALED_AS as SITE_SECRET
from app.core.cluster.site_transitions import SITE_TRANSITIONS, refuse_at_read_only_site, with_root_keys_of_start
from app.core.cluster.state import (
    ENABLED,
    NO_LIMITS,
    PENDING_DELETION,
    PENDING_DESTRUCTION,
    SCOPE_ACCOUNT,
    SSE_S3_KEY,
    AccessKey,
    Account,
    ClusterState,
    Holder,
    KmsKey,
    Outcome,
    Refused,
    Scope,
    access_key_holders,
    check_limit,
    no_such,
    with_entry,
    with_named,
    without_entries,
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
    return with_upgraded_layout(replace(state, formats=max(state.formats, command.formats)))


MANAGER_TRANSITIONS: Final[Mapping[type, Callable[[ClusterState, Any], ClusterState]]] = {
    PutManagerAddress: _put_manager,
    RaiseFormats: _raise_formats,
    RemoveManagerAddress: _remove_manager,
}


OUTCOMES_REMEMBERED: Final = 1_024  # newest command ids, so that a repeated command returns its first outcome


def apply(state: ClusterState, command: Command) -> tuple[ClusterState, Outcome]:
    """The state after a command, and the outcome. Never raises. A repeated command id changes nothing and returns its
    first outcome."""
    known = state.outcomes.get(command.command_id)
    if known is not None:
        return state, known
    try:
        refuse_at_read_only_site(state, command)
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
    changed = _with_account(replace(state, by_access_key=stripped), replace(old, keys=command.account.keys))
    return with_root_keys_of_start(changed, command.account.keys)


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
        if (secret.name, secret.old) == (SITE_SECRET, state.site.sealed_key):
            state = replace(state, site=replace(state.site, sealed_key=secret.sealed))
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
    **MACHINE_TRANSITIONS,
    commands.PutSilence: _put_silence,
    commands.RemoveSilence: _remove_silence,
    **remote_transitions.REMOTE_TRANSITIONS,
    **RESTORE_TRANSITIONS,
    **SITE_TRANSITIONS,
}
