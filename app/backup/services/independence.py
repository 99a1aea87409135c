"""Refuses a backup bucket that belongs to the installation which is backed up."""

from collections.abc import Callable
from typing import Final

from app.core.backup_destination import PROBE_PREFIX, BackupDestination
from app.core.errors import Conflict, Missing
from app.core.model import BucketId, RefId
from app.ports.metadata import MetadataStore

_PROBE: Final = PROBE_PREFIX + "location"  # one name, because a key that cannot delete leaves the file


def require_other_installation(
    store: MetadataStore,
    destination: BackupDestination,
    write: Callable[[str, bytes], object],
    remove: Callable[[str], object],
) -> None:
    """Addresses prove nothing behind a proxy, and a restored copy has the ids and keys of its original. So if a local
    bucket has the same name, write a file to the destination and look for it there. Raises Conflict, StoreError."""
    if destination.directory:
        return
    try:
        bucket = store.bucket_get(destination.bucket)
    except Missing:
        return
    key = (destination.prefix + _PROBE).encode()
    before = _local_write(store, bucket.bucket_id, key)
    write(_PROBE, b"")
    after = _local_write(store, bucket.bucket_id, key)
    remove(_PROBE)
    if after not in (None, before):
        raise Conflict(
            f"{destination} is a bucket of this installation, so its backups would be lost with it; use another "
            "server or disk"
        )


def _local_write(store: MetadataStore, bucket_id: BucketId, key: bytes) -> RefId | None:
    try:
        found = store.current(bucket_id, key)
    except Missing:
        return None
    return None if found.attributes.replication.replica else found.ref_id
