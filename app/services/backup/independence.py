"""Refuses a backup bucket that belongs to the installation which is backed up."""

from collections.abc import Callable
from contextlib import suppress

from app.core.backup.destination import PROBE_PREFIX, BackupDestination
from app.core.errors import Conflict, Missing
from app.ports.metadata import MetadataStore


def require_other_installation(
    store: MetadataStore,
    destination: BackupDestination,
    write: Callable[[str, bytes], object],
    remove: Callable[[str], object],
    unique_id: bytes,
) -> None:
    """Addresses prove nothing behind a proxy, and a restored copy has the ids and keys of its original. So if a local
    bucket has the same name, write a file to the destination and look for it there. Raises Conflict, StoreError."""
    if destination.directory:
        return
    try:
        bucket = store.bucket_get(destination.bucket)
    except Missing:
        return
    name, is_own = PROBE_PREFIX + unique_id.hex(), False
    write(name, b"")
    with suppress(Missing):
        found = store.current(bucket.bucket_id, (destination.prefix + name).encode())
        is_own = not found.attributes.replication.replica
    remove(name)
    if is_own:
        raise Conflict(
            f"{destination} is a bucket of this installation, so its backups would be lost with it; use another "
            "server or disk"
        )
