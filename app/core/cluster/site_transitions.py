"""Changes of a site's role, the import of the primary's users and keys, and the commands that a read-only site refuses.

The rules of transitions.py apply.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final, get_args

from app.core.cluster import commands
from app.core.cluster.commands import Command, EndFollowedImport, SetSite
from app.core.cluster.restore_transitions import complete_restore
from app.core.cluster.site import FOLLOWER, READ_ONLY
from app.core.cluster.state import (
    DELETED,
    DISABLED,
    PENDING_DELETION,
    PENDING_DESTRUCTION,
    AccessKey,
    Account,
    ClusterState,
    Holder,
    KmsKey,
    Refused,
    build_state,
    with_entry,
)

_FOLLOWED_COMMANDS: Final = frozenset(
    get_args(commands.AccountCommand | commands.EntityCommand | commands.IdentityCommand | commands.KmsCommand)
) | {commands.SetLimits}
_KEY_RECOVERY: Final = (commands.SetKmsKeyState, commands.DestroyKmsKey)


def refuse_at_read_only_site(state: ClusterState, command: Command) -> None:
    """Raises Refused for a change of what follows the primary. A start of the server may still replace root's keys."""
    site = state.site
    if not site.is_read_only or type(command) not in _FOLLOWED_COMMANDS or isinstance(command, commands.PutRoot):
        return
    if not (site.role == FOLLOWER and isinstance(command, _KEY_RECOVERY)):
        raise Refused(READ_ONLY, site.refusal)


def with_root_keys_of_start(state: ClusterState, keys: tuple[AccessKey, ...]) -> ClusterState:
    """After PutRoot. At a follower, the new keys are its own, and the primary's are imported again."""
    if state.site.role != FOLLOWER:
        return state
    own_keys = tuple(key.access_key for key in keys)
    identities = state.site.identities and "outdated"
    return replace(state, site=replace(state.site, own_keys=own_keys, identities=identities))


def _set_site(state: ClusterState, command: SetSite) -> ClusterState:
    if state.site != command.old:
        raise Refused("ConcurrentModification", "The role of this site has changed meanwhile. Try again.")
    site = replace(command.new, revision=state.site.revision + 1) if command.new.role else command.new
    if state.site.role == FOLLOWER and site.stamp != state.site.stamp:
        state = replace(state, staged=None)  # an import that can no longer end
    root = state.operator
    if root is None or not command.root_keys:
        return replace(state, site=site)
    holders = dict.fromkeys((key.access_key for key in command.root_keys), Holder(root.name))
    return replace(
        state,
        site=site,
        accounts=with_entry(state.accounts, root.name, replace(root, keys=(*command.root_keys, *root.keys))),
        by_access_key={**state.by_access_key, **holders},
    )


def _end_import(state: ClusterState, command: EndFollowedImport) -> ClusterState:
    site = state.site
    if site.role != FOLLOWER or site.stamp != command.stamp:
        raise Refused("ConcurrentModification", "The role of this site has changed meanwhile.")
    contents = complete_restore(state, command.restore_id, command.pieces)
    if sum(account.root for account in contents.accounts.values()) != 1:
        raise Refused("InvalidInput", "The primary's accounts must include exactly one root account.")
    own = tuple(key for key in (state.operator.keys if state.operator else ()) if key.access_key in site.own_keys)
    accounts = [_with_own_keys(account, own) for account in contents.accounts.values()]
    whole = build_state(0, accounts, _followed_keys(state, contents, command.deletion_ms).values(), {})
    return replace(
        state,
        accounts=whole.accounts,
        by_access_key=whole.by_access_key,
        by_canonical_id=whole.by_canonical_id,
        by_account_id=whole.by_account_id,
        by_email=whole.by_email,
        kms_keys=whole.kms_keys,
        kms_aliases=whole.kms_aliases,
        limits=contents.limits,
        site=replace(site, identities=command.digest),
        staged=None,
    )


def _with_own_keys(account: Account, own: tuple[AccessKey, ...]) -> Account:
    """The primary can neither replace nor disable the root keys of this site."""
    names = {key.access_key for key in own}

    def others(keys: tuple[AccessKey, ...]) -> tuple[AccessKey, ...]:
        return tuple(key for key in keys if key.access_key not in names)

    users = {name: replace(user, keys=others(user.keys)) for name, user in account.users.items()}
    if not account.root:
        return replace(account, keys=others(account.keys), users=users)
    return replace(account, keys=(*own, *others(account.keys)), users=users, disabled=False)


def _followed_keys(state: ClusterState, contents: ClusterState, deletion_ms: int) -> dict[str, KmsKey]:
    """No import destroys material, except the first: it replaces the keys of a new installation, and the versions that
    a former primary has added after it was cut off."""
    is_first = not state.site.identities
    root = contents.operator
    is_related = root is not None and root.canonical_id in state.by_canonical_id
    ours = {} if is_first and not is_related else {name: key for name, key in state.kms_keys.items() if key.versions}
    keys = {key_id: _awaiting_destruction(key, deletion_ms) for key_id, key in ours.items()}
    for key_id, theirs in contents.kms_keys.items():
        known = ours.get(key_id)
        if known is not None and (theirs.state == DELETED or not theirs.versions):
            continue
        kept = () if known is None or is_first else known.versions
        followed = replace(theirs, versions=kept + theirs.versions[len(kept) :])
        if followed.state in (PENDING_DELETION, PENDING_DESTRUCTION):  # the primary may still cancel it
            followed = replace(followed, state=DISABLED, deletion_ms=0, only_if_unused=False)
        keys[key_id] = followed
    return keys


def _awaiting_destruction(key: KmsKey, deletion_ms: int) -> KmsKey:
    """A key that the primary no longer has."""
    if key.state == PENDING_DESTRUCTION:
        return replace(key, aliases=())
    return replace(key, state=PENDING_DESTRUCTION, deletion_ms=deletion_ms, only_if_unused=False, aliases=())


SITE_TRANSITIONS: Final[Mapping[type, Callable[[ClusterState, Any], ClusterState]]] = {
    SetSite: _set_site,
    EndFollowedImport: _end_import,
}
