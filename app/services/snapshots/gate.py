"""Refuses snapshots while a node may run a release that does not know them: it would release data that they hold.

The format level covers the nodes that the managers hear, and keeps older ones from joining later. The schema version
keeps an older gateway from starting. That leaves a gateway that is still running but cut off from the managers. Every
release writes a note `reads/NODE` to the database, so such a gateway is one that has this note and no `formats/NODE`.
"""

from typing import Final

from app.core.cluster.state import SNAPSHOTS, ClusterState
from app.core.errors import CommandRefused
from app.core.garbage_collection import FORMATS_NOTE_PREFIX, READS_NOTE_PREFIX
from app.ports.metadata import MetadataStore
from app.services.lookups import notes_below

_NAMES_SHOWN: Final = 10


def require_upgraded(store: MetadataStore, state: ClusterState) -> None:
    """Raises CommandRefused unless every node is known to support snapshots, and StoreError."""
    if not state.all_nodes_read(SNAPSHOTS):
        raise CommandRefused(
            "UpgradeInProgress",
            "A node is unreachable or runs an older release that does not support snapshots. Upgrade all nodes first; "
            "see zapfs admin cluster status.",
        )
    if older := older_gateways(store):
        raise CommandRefused(
            "UpgradeInProgress",
            f"These gateways last ran a release that does not support snapshots: {', '.join(older[:_NAMES_SHOWN])}. "
            "Upgrade them. For one that is permanently stopped, run zapfs admin snapshot forget-gateway NODE_ID.",
        )


def older_gateways(store: MetadataStore) -> list[str]:
    """The gateways that have used the database within the last day, and are not known to support snapshots."""
    gateways = notes_below(store, READS_NOTE_PREFIX)  # read first, because a gateway writes it second
    levels = notes_below(store, FORMATS_NOTE_PREFIX) if gateways else {}
    return [name for name in gateways if not levels.get(name, b"").isdigit() or int(levels[name]) < SNAPSHOTS]


def forget_gateway(store: MetadataStore, node_id: str) -> None:
    """Accept the operator's word that an older gateway is stopped. Raises CommandRefused for any other name."""
    if node_id not in older_gateways(store):
        raise CommandRefused("NoSuchEntity", f"No gateway of an older release is named {node_id}.")
    store.note_put(READS_NOTE_PREFIX + node_id, None)
