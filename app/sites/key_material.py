"""The KMS material that a site loses with its first import from another site, with which it shares a history."""

from itertools import takewhile

from app.adapters.kms.local import Sealer
from app.core.cluster import ClusterState, KmsKey
from app.core.cluster.state import PENDING_DESTRUCTION
from app.core.key_services import held_material


def diverged_keys(ours: ClusterState, theirs: ClusterState, sealer: Sealer) -> dict[str, int]:
    """By the id of each key that loses material: how many of its first materials remain. Raises Corrupt."""
    found = {}
    for key_id, key in sorted(ours.kms_keys.items()):
        other = theirs.kms_keys.get(key_id)
        if other is None and key.versions and key.state != PENDING_DESTRUCTION:
            found[key_id] = 0
        elif other is not None and other.versions:
            pairs = zip(_materials(key, sealer), _materials(other, sealer), strict=False)
            shared = len(list(takewhile(lambda pair: pair[0] == pair[1], pairs)))
            if shared < len(key.versions):
                found[key_id] = shared
    return found


def _materials(key: KmsKey, sealer: Sealer) -> list[bytes]:
    return [
        sealed if held_material(sealed) else sealer.open_material(key.key_id, number, sealed)
        for number, sealed in enumerate(key.versions)
    ]
