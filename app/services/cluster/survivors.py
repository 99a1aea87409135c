"""Recovers the control state from the nodes that have survived their managers. See docs/internals/cluster.md.

Before a restore, nodes offer their states to the new managers. Afterwards, each node contributes the keys, profiles
and layout that only its replaced state has.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final

from app.core.cluster import ClusterState, KmsKey
from app.core.cluster.commands import MergeSurvivor
from app.core.cluster.key_deletion import with_unconfirmed_deletions
from app.core.cluster.merging import conflicts, with_survivor
from app.core.cluster.state import INCARNATIONS
from app.core.foreign_text import shell_word
from app.core.health import codes
from app.core.health.conditions import Condition
from app.services.cluster.backups import begin_restore_command, restored_maps
from app.services.cluster.restore_harm import revived_keys

_KEYS_PER_COMMAND: Final = 8  # each has up to KMS_VERSIONS_MAX materials
_NAMES_SHOWN: Final = 3

SealingKeyOf = Callable[[bytes], str]
"""The id of the master key under which a value is sealed; "" if there is none."""


def contribution(state: ClusterState, replaced: ClusterState, key_of: SealingKeyOf) -> MergeSurvivor | None:
    """The next command that merges a replaced state; None if it has nothing to add. The caller sets the id."""
    if not _is_predecessor(state, replaced):
        return None
    known = _master_keys(state, key_of)
    keys = [key for key in _newer_keys(state, replaced) if set(map(key_of, key.versions)) <= known][:_KEYS_PER_COMMAND]
    remotes = {name: one for name, one in replaced.remotes.items() if key_of(one.sealed_secret) in known}
    usable = replace(replaced, kms_keys={key.key_id: key for key in keys}, remotes=remotes)
    if with_survivor(state, usable) == state:
        return None
    return MergeSurvivor(
        "",
        state.restored,
        replaced.version,
        begin_restore_command(replaced, "").layout,
        tuple(restored_maps(replaced.placement)),
        tuple(keys),
        tuple(remotes.values()),
        tuple(replaced.tiers.values()),
    )


def replaced_state_conditions(
    state: ClusterState, replaced: ClusterState, path: str, key_of: SealingKeyOf
) -> Iterator[Condition]:
    """Report the changes that a restore has undone without consent."""
    if _is_predecessor(state, replaced):
        keys = [f"KMS key {key.key_id}" for key in _newer_keys(state, replaced)]
        if lost := [*conflicts(state, replaced, key_of), *keys]:
            yield codes.STATE_ROLLED_BACK(
                f"the restored control state lacks {_listed(lost)} of {path}; objects may be unreadable",
                remedy=f"run `zapfs admin restore {shell_word(path)}` against new managers, or delete that file to "
                "accept the loss",
            )
        revived = revived_keys(replaced, state) if replaced.version > state.origin.compared_version else {}
        if names := [name for name, key in revived.items() if key.created_ms < state.origin.restored_ms]:
            yield codes.STATE_ROLLED_BACK(f"access keys that are revoked in {path} work again: {_listed(names)}")


def _listed(names: list[str]) -> str:
    more = len(names) - _NAMES_SHOWN
    return ", ".join(names[:_NAMES_SHOWN]) + (f" and {more} more" if more > 0 else "")


def _is_predecessor(state: ClusterState, replaced: ClusterState) -> bool:
    """The state of a drill is never merged, nor is one from before an import."""
    roots = [[one.canonical_id for one in each.accounts.values() if one.root] for each in (state, replaced)]
    return (
        state.all_nodes_read(INCARNATIONS)
        and bool(state.origin.restored_ms)
        and (state.cluster_id, roots[0]) == (replaced.cluster_id, roots[1])
        and state.restored != replaced.restored
        and not replaced.origin.is_copy
    )


def _newer_keys(state: ClusterState, replaced: ClusterState) -> list[KmsKey]:
    merged = with_survivor(state, replaced).kms_keys
    keys = with_unconfirmed_deletions(replaced).kms_keys
    return [key for key_id, key in keys.items() if merged[key_id] != state.kms_keys.get(key_id)]


def _master_keys(state: ClusterState, key_of: SealingKeyOf) -> set[str]:
    """Those that the cluster is known to have. A secret under another one would make its backups unrestorable."""
    return {"", *(key_of(sealed) for key in state.kms_keys.values() for sealed in key.versions)}
