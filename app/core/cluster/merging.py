"""Combines two control states without losing the keys that stored data depends on."""

from collections.abc import Iterable, Mapping
from dataclasses import replace

from app.core.cluster.state import DELETED, SSE_S3_KEY, Account, ClusterState, KmsKey, Refused, build_state


def is_same_key(one: KmsKey, other: KmsKey) -> bool:
    """Whether both descend from one creation. Sealed material cannot be compared, because resealing changes it."""
    return (one.arn, one.created_ms) == (other.arn, other.created_ms)


def merged_keys(keys: Mapping[str, KmsKey], others: Iterable[KmsKey]) -> dict[str, KmsKey]:
    """`keys` with the keys and versions that only `others` have. A destroyed key stays destroyed."""
    merged = dict(keys)
    aliases = {alias for key in keys.values() for alias in key.aliases}
    for other in others:
        known = merged.get(other.key_id)
        if known is None:
            merged[other.key_id] = replace(other, aliases=tuple(one for one in other.aliases if one not in aliases))
        elif known.state != DELETED and is_same_key(known, other):
            merged[other.key_id] = replace(known, versions=known.versions + other.versions[len(known.versions) :])
    return merged


def with_imported(state: ClusterState, contents: ClusterState) -> ClusterState:
    """A new cluster with the identities, keys, limits and remotes of `contents`. Raises Refused.

    The only key that is replaced is the SSE-S3 key that the installation created, if it was never rotated.
    """
    for key in state.kms_keys.values():
        is_initial = key.key_id == SSE_S3_KEY and len(key.versions) == 1
        if key.versions and not is_initial and not is_same_key(key, contents.kms_keys.get(key.key_id, key)):
            raise Refused("NotEmpty", f"This cluster and the backup have different KMS keys named {key.key_id}.")
    accounts = [_with_root_keys(one, state) if one.root else one for one in contents.accounts.values()]
    whole = build_state(0, accounts, merged_keys(contents.kms_keys, state.kms_keys.values()).values(), {})
    for access_key, holder in build_state(0, contents.accounts.values(), (), {}).by_access_key.items():
        if access_key in state.by_access_key and (holder.user or not contents.accounts[holder.account].root):
            text = f"The root access key {access_key} belongs to {holder.user or holder.account} in the backup."
            raise Refused("InvalidInput", f"{text} Start the managers with another root_access_key.")
    return replace(
        state,
        accounts=whole.accounts,
        by_access_key=whole.by_access_key,
        by_canonical_id=whole.by_canonical_id,
        by_account_id=whole.by_account_id,
        by_email=whole.by_email,
        kms_keys=whole.kms_keys,
        kms_aliases=whole.kms_aliases,
        limits={**state.limits, **contents.limits},
        remotes={**state.remotes, **contents.remotes},
        tiers={**state.tiers, **contents.tiers},
    )


def _with_root_keys(root: Account, state: ClusterState) -> Account:
    """The keys of the managers' settings stay in force, so a restart has no reason to replace those of the backup."""
    own = [key for account in state.accounts.values() if account.root for key in account.keys]
    return replace(root, keys=tuple({key.access_key: key for key in (*root.keys, *own)}.values()))
