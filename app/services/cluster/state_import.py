"""Imports the control state of a backup into a newly installed cluster, which keeps its own identity and layout."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from app.core.cluster import ClusterState
from app.core.cluster.key_deletion import with_unconfirmed_deletions
from app.core.cluster.restore_transitions import why_has_identities
from app.core.cluster.state import INCARNATIONS
from app.core.errors import CommandRefused
from app.core.placement.cluster_map import EMPTY_PLACEMENT
from app.services.cluster.backups import require_formats_of, submit_restore
from app.services.context import CommandSubmitter


def import_refusal(state: ClusterState, restore_id: str) -> str:
    """Why `import_state` would refuse this cluster; "" if it would not."""
    if state.imported == restore_id:
        return ""
    if not state.cluster_id or not state.accounts:
        return "the cluster is not bootstrapped yet"
    if not state.all_nodes_read(INCARNATIONS):
        return "a node of the cluster runs a release before 0.4.0: finish the upgrade first"
    reason = why_has_identities(state)
    return reason and f"the cluster is in use ({reason}): restore into a newly installed cluster"


def import_state(
    commands: CommandSubmitter, contents: ClusterState, size_of: Callable[[Any], int], restore_id: str
) -> None:
    """Put the accounts, KMS keys, limits, remotes, tiers and silences of `contents` in force; durable on return.

    Root gets the backup's ids, and the access keys of both states. The caller has sealed `contents` with this cluster's
    master key, and has verified that the database has no buckets. Repeating a `restore_id` that has succeeded changes
    nothing. Raises CommandRefused (NotEmpty, InvalidInput, UpgradeInProgress), Unavailable.
    """
    state = commands.cluster.state()
    if reason := import_refusal(state, restore_id):
        raise CommandRefused("NotEmpty", f"The backup cannot be restored, because {reason}.")
    require_formats_of(contents, state)
    if state.imported != restore_id:
        contents = replace(with_unconfirmed_deletions(contents), placement=EMPTY_PLACEMENT)
        submit_restore(commands, contents, size_of, restore_id, is_import=True)
