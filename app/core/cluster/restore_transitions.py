"""Restores of the control state: the contents of a backup are collected in `staged`, then replace the state.

The rules of transitions.py apply.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import reduce
from typing import Any, Final

from app.core.cluster import commands
from app.core.cluster.commands import (
    BeginRestore,
    EndRestore,
    RestoredLayout,
    RestoredMap,
    RestorePiece,
    RestoreRemotes,
)
from app.core.cluster.merging import with_imported, with_survivor
from app.core.cluster.site import FOLLOWER
from app.core.cluster.state import (
    DEFAULT_KMS_ALIAS,
    ENTITY_FIELDS,
    SSE_S3_KEY,
    Account,
    ClusterState,
    Refused,
    Staged,
    build_state,
)
from app.core.placement.cluster_map import Layout, Placement

RESTORED_VERSION_STEP: Final = 1 << 32
"""A restored state gets the next multiple as its version: higher than any that followers saw before a restore."""


def why_in_use(state: ClusterState) -> str:
    """The reason why this control state is in use; "" when it has nothing but the root account."""
    return why_has_identities(state) or ("a backup was restored into it" if state.restored or state.imported else "")


def why_has_identities(state: ClusterState) -> str:
    """Names the identities that exist besides the root account; "" without any."""
    if state.site.role:
        return "it has a second site"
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
    if not (command.is_import and state.site.role == FOLLOWER):  # only EndFollowedImport can end that one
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
        zoning=layout.zoning,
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


def complete_restore(state: ClusterState, restore_id: str, pieces: int) -> ClusterState:
    """The contents of a restore, without indices. Raises Refused unless all of its pieces were received."""
    staged = _staged_restore(state, restore_id)
    if staged.pieces != pieces:
        raise Refused("RestoreIncomplete", f"{staged.pieces} of {pieces} pieces were received.")
    return staged.contents


def _end_restore(state: ClusterState, command: EndRestore) -> ClusterState:
    contents = complete_restore(state, command.restore_id, command.pieces)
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
        roster=state.roster,
        machine_reports=state.machine_reports,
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
