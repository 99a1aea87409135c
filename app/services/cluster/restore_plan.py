"""Decides the contents of a restored control state from a backup and the states of surviving nodes."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from app.core.cluster import ClusterState
from app.core.cluster.merging import conflicts, with_survivor
from app.core.cluster.origin import Origin
from app.core.errors import CommandRefused
from app.core.harm import OUTDATED, UNREADABLE, UNRESTRICTED, Harm
from app.core.limits import PROFILES_MAX
from app.core.placement.cluster_map import Placement
from app.ports.cluster import Survivors
from app.services.cluster.restore_harm import identity_harm

_RESERVED_PROFILES: Final = 16  # numbers that each restore skips, because an unknown newer state may have used them
_BY_DIRECTORY: Final = "run `zapfs admin restore DATA_DIR` on"
_NOT_COMPARED: Final = Harm(
    UNRESTRICTED,
    "keys and permissions that were revoked after the backup (no newer state is known)",
    0,
    complete=False,
    allowed=True,
)


def newest_survivors(offers: Sequence[Survivors], backup: ClusterState | None) -> Survivors:
    """Combine the offers of the cluster to be restored. Without any, the state is empty. Raises CommandRefused."""
    offers = [one for one in offers if backup is None or one.state.cluster_id == backup.cluster_id]
    if backup is None and not offers:
        text = "No node has offered its state. Start the surviving nodes with this manager's address in `managers`"
        raise CommandRefused("InvalidInput", f"{text}, or {_BY_DIRECTORY} one of them.")
    if len({one.state.cluster_id for one in offers}) > 1:
        text = "Nodes of several clusters have offered their states"
        raise CommandRefused("InvalidInput", f"{text}: {_BY_DIRECTORY} a node of the right one.")
    state = max((one.state for one in offers), key=lambda one: one.version, default=ClusterState())
    versions = {name: version for one in offers for name, version in one.versions.items()}
    newest = max(versions, key=versions.__getitem__, default="")
    if newest and versions[newest] > max(state.version, backup.version if backup else 0):
        text = f"{newest} has a newer state, which has not arrived or is too large to be offered"
        raise CommandRefused("InvalidInput", f"{text}. Try again, or {_BY_DIRECTORY} that node.")
    return Survivors(state, versions)


def plan_restore(
    backup: ClusterState | None, survivors: Survivors, now_ms: int, sealing_key_of: Callable[[bytes], str]
) -> tuple[ClusterState, list[Harm]]:
    """The state to restore, and the harm of doing so."""
    newest = survivors.state
    base = backup or newest
    version = max(base.version, newest.version)
    origin = Origin(False, (), base.version, base.placement.current.epoch, version, now_ms)
    formats = max(base.formats, newest.formats)
    contents = with_survivor(replace(base, origin=origin, version=version, formats=formats), newest)
    harm = [
        Harm(UNREADABLE, "keys and profiles that the backup defines differently", examples=(name,))
        for name in conflicts(base, newest, sealing_key_of)
    ]
    if newest.version > base.version:
        contents = replace(
            contents,
            database_id=newest.database_id,
            database_position=newest.database_position,
            partition_positions=newest.partition_positions,
        )
        harm += identity_harm(newest, contents)
    elif newest.version < base.version:
        harm.append(_NOT_COMPARED)
    if backup is None:
        text = "file hosts that have not offered their state, which may be newer"
        absent = sorted(contents.placement.nodes.keys() - survivors.versions.keys())
        harm += [Harm(OUTDATED, text, examples=(name,), allowed=True) for name in absent]
    return replace(contents, placement=_with_reserved_numbers(contents.placement)), harm


def _with_reserved_numbers(placement: Placement) -> Placement:
    """The last numbers are never reserved, so that profiles can still be defined after many restores."""
    if not placement.profiles:
        return placement
    highest = max(placement.reserved, *placement.profiles)
    return replace(placement, reserved=min(highest + _RESERVED_PROFILES, PROFILES_MAX - 2 * _RESERVED_PROFILES))
