"""Code shared by backup and checkpoint restores: the devices of a stopped server, and lists of objects."""

import json
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from app.adapters.cluster.state_journal import STATE_FILE, JournaledStateWriter
from app.backup.stores.chunk_map import NamedObject
from app.backup.stores.files import private_opener
from app.backup.stores.snapshot import object_name
from app.core.cluster import ClusterState
from app.core.cluster.key_deletion import with_unconfirmed_deletions
from app.core.limits import OBJECTS_SHOWN_MAX
from app.operations.options import StorageOptions
from app.operations.storage import server_disks, stores
from app.operations.storage.server_disks import ServerDisks, uses_disks
from app.ports.storage import ChunkStore
from app.runtime.durable_files import make_directory, sync_directory, sync_file
from app.runtime.tasks import ThreadPool


@dataclass(slots=True)
class ObjectList:
    """A list of objects for a report. `first`: at most OBJECTS_SHOWN_MAX lines. `file`: has all of them."""

    count: int = 0
    size: int = 0
    first: list[str] = field(default_factory=list)
    file: Path | None = None


def write_object_list(objects: Iterable[NamedObject], path: Path) -> ObjectList:
    """Write one JSON object per line, durably; no file if there are no objects. Raises OSError."""
    found = ObjectList()
    with open(path, "w", encoding="ascii", opener=private_opener) as file:
        for bucket, raw_key, version, size in objects:
            key = raw_key.decode(errors="backslashreplace")
            file.write(json.dumps({"bucket": bucket, "key": key, "version": version, "size": size}) + "\n")
            found.count, found.size, found.file = found.count + 1, found.size + size, path
            if len(found.first) < OBJECTS_SHOWN_MAX:
                name = object_name(bucket, raw_key)
                found.first.append(name if version == "null" else f"{name} ({version})")
    if found.count:
        sync_file(path)
    else:
        path.unlink()
    sync_directory(path.parent)
    return found


def write_control_state(directory: Path, state: ClusterState) -> None:
    """Write a restored control state into a directory that has none, durably. Raises StoreError, OSError."""
    make_directory(directory, 0o700, parents=True)
    with closing(JournaledStateWriter(directory / STATE_FILE)) as files:
        files.replace(with_unconfirmed_deletions(state))


@contextmanager
def open_chunks(settings: StorageOptions, state: ClusterState, offload: ThreadPool) -> Iterator[ChunkStore]:
    """The chunk store over the recovered devices of a stopped server. Raises StoreError."""
    if not uses_disks(settings):
        with closing(stores.open_chunks(settings, offload)) as own:
            yield own
        return
    with closing(ServerDisks(settings, lambda: state.placement)) as disks:
        disks.open_all(state.cluster_id)
        with closing(server_disks.open_chunks(settings, disks, lambda: state.placement, offload)) as chunks:
            yield chunks
