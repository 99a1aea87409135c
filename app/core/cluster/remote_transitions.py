"""Applies the commands that change remotes and tiers."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final

from app.core.cluster.commands import PutRemote, PutTier, RemoveRemote, RemoveTier, Resealed
from app.core.cluster.remotes import SEALED_AS
from app.core.cluster.state import ClusterState, Refused, check_limit, no_such, with_entry, without_entries
from app.core.limits import REMOTES_MAX


def _put_remote(state: ClusterState, command: PutRemote) -> ClusterState:
    remote = command.remote
    known = state.remotes.get(remote.name)
    if command.new and known is not None:
        raise Refused("EntityAlreadyExists", f"A remote named {remote.name} already exists.")
    if not command.new and known is None:
        raise no_such("remote", remote.name)
    check_limit(len(state.remotes.keys() | {remote.name}), REMOTES_MAX, "Remotes")
    return replace(state, remotes=with_entry(state.remotes, remote.name, remote))


def _remove_remote(state: ClusterState, command: RemoveRemote) -> ClusterState:
    if command.name not in state.remotes:
        raise no_such("remote", command.name)
    used = sorted(tier.storage_class for tier in state.tiers.values() if tier.remote == command.name)
    if used:
        raise Refused("DeleteConflict", f"The remote {command.name} stores the data of the storage class {used[0]}.")
    return replace(state, remotes=without_entries(state.remotes, command.name))


def _put_tier(state: ClusterState, command: PutTier) -> ClusterState:
    tier = command.tier
    if tier.remote not in state.remotes:
        raise no_such("remote", tier.remote)
    if tier.storage_class in state.tiers:
        raise Refused("EntityAlreadyExists", f"The storage class {tier.storage_class} already has a remote.")
    check_limit(len(state.tiers) + 1, REMOTES_MAX, "Tiers")
    return replace(state, tiers=with_entry(state.tiers, tier.storage_class, tier))


def _remove_tier(state: ClusterState, command: RemoveTier) -> ClusterState:
    if command.storage_class not in state.tiers:
        raise no_such("tier", command.storage_class)
    return replace(state, tiers=without_entries(state.tiers, command.storage_class))


def reseal_remote(state: ClusterState, secret: Resealed) -> ClusterState:
    """The state with a newly encrypted secret of a remote; unchanged when the secret was replaced meanwhile."""
    remote = state.remotes.get(secret.name.removeprefix(SEALED_AS))
    if remote is None or remote.sealed_secret != secret.old:
        return state
    return replace(state, remotes=with_entry(state.remotes, remote.name, replace(remote, sealed_secret=secret.sealed)))


REMOTE_TRANSITIONS: Final[Mapping[type, Callable[[ClusterState, Any], ClusterState]]] = {
    PutRemote: _put_remote,
    RemoveRemote: _remove_remote,
    PutTier: _put_tier,
    RemoveTier: _remove_tier,
}
