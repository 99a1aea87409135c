"""Combines two control states without losing the keys, profiles and layout that stored data depends on."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace

from app.core.cluster.origin import awaited_devices
from app.core.cluster.state import DELETED, SSE_S3_KEY, Account, ClusterState, KmsKey, Refused, build_state
from app.core.placement.cluster_map import WAITING, Placement
from app.core.placement.group_assignment import with_missing_maps


def is_same_key(one: KmsKey, other: KmsKey) -> bool:
    """Whether both descend from one creation. Sealed material cannot be compared, because resealing changes it."""
    return (one.arn, one.created_ms) == (other.arn, other.created_ms)


def merged_keys(keys: Mapping[str, KmsKey], others: Iterable[KmsKey]) -> dict[str, KmsKey]:
    """Add the keys and versions that only `others` have. A destroyed key stays destroyed."""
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
        origin=replace(state.origin, is_copy=True),
    )


def _with_root_keys(root: Account, state: ClusterState) -> Account:
    """The keys of the managers' settings stay in force, so a restart has no reason to replace those of the backup."""
    own = [key for account in state.accounts.values() if account.root for key in account.keys]
    return replace(root, keys=tuple({key.access_key: key for key in (*root.keys, *own)}.values()))


def with_survivor(state: ClusterState, survivor: ClusterState) -> ClusterState:
    """A restored state with the keys and profiles of a surviving one.

    If that one is newer, its remotes and tiers are added too. Its layout is adopted unless the restored layout has been
    changed in the meantime.
    """
    keys = merged_keys(state.kms_keys, survivor.kms_keys.values())
    state = replace(state, kms_keys=keys, kms_aliases=build_state(0, (), keys.values(), {}).kms_aliases)
    origin, own, theirs = state.origin, state.placement, survivor.placement
    if survivor.version > origin.version:
        origin = replace(origin, version=survivor.version)
        remotes = {**survivor.remotes, **state.remotes}
        tiers = {name: tier for name, tier in survivor.tiers.items() if tier.remote in remotes}
        state = replace(state, remotes=remotes, tiers={**tiers, **state.tiers})
        is_unchanged = own.current.epoch == origin.epoch and own.profiles.items() <= theirs.profiles.items()
        if is_unchanged and theirs.current.epoch >= origin.epoch:
            own = _adopted(own, theirs)
            origin = replace(origin, epoch=own.current.epoch, awaited=origin.awaited and awaited_devices(own))
    if theirs.profiles.keys() - own.profiles.keys():
        profiles = dict(sorted({**theirs.profiles, **own.profiles}.items()))
        own = with_missing_maps(replace(own, profiles=profiles, classes={**theirs.classes, **own.classes}))
    return replace(state, placement=own, origin=origin)


def _adopted(own: Placement, newer: Placement) -> Placement:
    """Devices that have registered since the restore get new numbers, because `newer` may use theirs."""
    nodes, devices, number = dict(newer.nodes), dict(newer.devices), max(own.numbered, newer.numbered)
    known = {one.device_id for one in devices.values()}
    for _, device in sorted(own.devices.items()):
        if device.state == WAITING and device.device_id not in known:
            number += 1
            devices[number] = replace(device, number=number)
            nodes.setdefault(device.node_id, own.nodes[device.node_id])
    reserved = max(own.reserved, newer.reserved)
    return replace(newer, nodes=nodes, devices=devices, numbered=number, reserved=reserved, retired=())


def conflicts(state: ClusterState, survivor: ClusterState, sealing_key_of: Callable[[bytes], str]) -> Iterator[str]:
    """The keys and profiles of `survivor` that cannot be merged, because `state` has others under their names."""
    for key_id, key in survivor.kms_keys.items():
        own = state.kms_keys.get(key_id, key)
        pairs = zip(own.versions, key.versions, strict=False)
        differs = any(one != other and sealing_key_of(one) == sealing_key_of(other) for one, other in pairs)
        if key.versions and (differs or not is_same_key(own, key)):
            yield f"KMS key {key_id}"
    for number, profile in survivor.placement.profiles.items():
        if state.placement.profiles.get(number, profile) != profile:
            yield f"profile {number}"
