"""Opens the chunk store in a process of `zapfs server`, and monitors its disks."""

import time
from typing import NamedTuple

from app.adapters.storage.only_device import OnlyDevice
from app.core import limits
from app.core.placement.cluster_map import STANDARD
from app.operations.storage import stores
from app.operations.storage.server_disks import ServerDisks, open_chunks, uses_disks
from app.ports.cluster import Cluster
from app.ports.storage import ChunkStore
from roles.node.process import WorkerProcess


class ServerStorage(NamedTuple):
    """Where a server keeps chunks. `disks`: None if only in its data directory, which is then the device `only`."""

    chunks: ChunkStore
    disks: ServerDisks | None = None
    only: OnlyDevice | None = None


def open_storage(running: WorkerProcess, cluster: Cluster) -> ServerStorage:
    """The chunk store of a worker process of `zapfs server`. Raises StoreError."""
    settings = running.config.settings
    if not uses_disks(settings):
        own = OnlyDevice(stores.server_device(settings), running.offload)
        running.at_end(own.close)
        running.lacks_disks = lambda: bool(own.problem)
        running.run_every("index", limits.DEVICE_CHECK_SECONDS, lambda: own.poll(time.monotonic))
        return ServerStorage(stores.with_compression(settings, own, running.offload), only=own)
    disks = ServerDisks(settings, lambda: cluster.state().placement)
    disks.open_all(cluster.state().cluster_id)
    running.at_end(disks.close)

    def lacks_disks() -> bool:
        standard = cluster.state().placement.profile_for(STANDARD)
        return standard is not None and disks.count_up() < standard.needed

    running.lacks_disks = lacks_disks
    running.run_every("disks", limits.DEVICE_CHECK_SECONDS, disks.poll)
    chunks = open_chunks(settings, disks, lambda: cluster.state().placement, running.offload)
    running.at_end(chunks.close)
    return ServerStorage(chunks, disks)
