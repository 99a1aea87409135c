"""Builds the services with which background tasks write local objects and send them to other S3 servers."""

from collections.abc import Callable, Iterable
from typing import NamedTuple

from app.adapters.kms.local import Sealer
from app.adapters.read_sockets import ReadSocket
from app.adapters.shared_counters import OldestReads
from app.backup.services.objects import LiveStores
from app.core import limits
from app.core.callbacks import do_nothing, empty_tuple
from app.core.health.conditions import Condition
from app.operations.clock import CLOCK_AND_IDS
from app.operations.node.data_dir import DataDir
from app.ports.cluster import Cluster
from app.ports.key_services import KeyServices
from app.ports.metadata import MetadataStore
from app.ports.remotes import Remotes, RemoteStore
from app.ports.storage import ChunkStore
from app.runtime.buffers import BufferPool
from app.runtime.telemetry import metrics
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.auth.acls import AclResolver
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import Authorizer
from app.services.census.suspects import FailedReads
from app.services.kms import NO_KEY_SERVICES
from app.services.limits import Quotas
from app.services.s3.objects import NewObjectBuilder, Objects
from app.services.storage.encryption import ObjectEncryption
from app.services.storage.outgoing import OutgoingObjects
from app.services.storage.reader import ObjectReader
from app.services.storage.storage_classes import ProfileSelector
from app.services.storage.writer import ObjectWriter
from roles.node.process import WorkerProcess


class BackgroundDeps(NamedTuple):
    """What the background work needs. `own_store`: this store as a remote; see OwnStore.get."""

    store: MetadataStore
    chunks: ChunkStore
    cluster: Cluster
    sealing: ObjectEncryption
    remotes: Remotes
    own_store: Callable[..., RemoteStore]
    profiles: ProfileSelector
    sealer: Sealer
    read_barrier: Callable[[], object] = do_nothing  # brings the control state up to date
    key_services: KeyServices = NO_KEY_SERVICES
    conditions: Callable[[], Iterable[Condition]] = empty_tuple  # of this node's health


class Transfers(NamedTuple):
    """The services that move objects to and from remotes.

    `objects`: writes and reads objects here, in the name of any caller. `outgoing`: sends versions to remotes.
    `reader`, `writer`: of their bytes alone. `builder`: of new versions.
    """

    objects: Objects
    outgoing: OutgoingObjects
    remotes: Remotes
    reader: ObjectReader
    writer: ObjectWriter
    builder: NewObjectBuilder


def live_stores(running: WorkerProcess, deps: BackgroundDeps) -> LiveStores:
    """Collect the stores that readers of backups use."""
    return LiveStores(deps.store, deps.chunks, deps.remotes, running.offload, CLOCK_AND_IDS)


def build_reader(
    running: WorkerProcess, store: MetadataStore, chunks: ChunkStore, remotes: Callable[[], Remotes]
) -> ObjectReader:
    """A reader that reports its failures to the census."""
    failed = FailedReads(store)
    running.run_job("failed reads", limits.HEARTBEAT_SECONDS, failed.flush)
    running.at_end(failed.flush)
    return ObjectReader(store, chunks, CLOCK_AND_IDS, remotes, failed.note)


def report_reads(running: WorkerProcess, reader: ObjectReader, task: str) -> None:
    """Make garbage collection keep what a reader still needs. For one reader of a process."""
    directory = DataDir(running.config.settings.data_dir).reads
    socket = ReadSocket(directory, reader.reads)
    oldest = OldestReads(directory)

    def publish() -> None:
        socket.listen()
        oldest.publish(reader.reads.oldest_ms())

    with warn_on_error("reads in progress not reported", OSError):  # deleting objects on a full disk needs a server
        socket.listen()
    running.at_end(socket.close)
    running.run_every(task, limits.READ_TRACKER_SECONDS, publish)


def build_transfers(running: WorkerProcess, deps: BackgroundDeps) -> Transfers:
    """Garbage collection keeps what these still read."""
    settings, store = running.config.settings, deps.store
    directory = AccountDirectory(deps.cluster)
    authorizer, ownership = Authorizer(store, directory), AclResolver(directory)
    quotas = Quotas(store, deps.cluster.state, metrics.count_limited)
    builder = NewObjectBuilder(authorizer, ownership, deps.sealing, settings.storage_classes, deps.profiles, quotas)
    pool = BufferPool(limits.TRANSFER_CHUNKS * limits.CHUNK_BYTES_MAX)
    blobs = ObjectWriter(store, deps.chunks, pool, running.offload, CLOCK_AND_IDS)
    reader = build_reader(running, store, deps.chunks, lambda: deps.remotes)
    report_reads(running, reader, "reads here")
    return Transfers(
        Objects(store, blobs, reader, authorizer, builder, settings.inline_bytes),
        OutgoingObjects(store, reader, deps.sealing),
        deps.remotes,
        reader,
        blobs,
        builder,
    )
