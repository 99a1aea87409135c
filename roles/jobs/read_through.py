"""Builds the read-through with which S3 workers serve buckets during a bucket migration, and copy their versions."""

from collections.abc import Callable
from functools import cache, partial
from time import monotonic
from typing import NamedTuple, cast

from app.config.volume import MINIO_INDEX
from app.core import limits
from app.core.cluster.remotes import Remote
from app.core.s3.headers import STANDARD
from app.core.s3.migration import VOLUME_REMOTE
from app.operations.clock import CLOCK_AND_IDS
from app.ports.metadata import MetadataStore
from app.ports.remotes import Remotes, RemoteStore
from app.ports.storage import ChunkStore
from app.runtime.buffers import BufferPool
from app.services.auth.acls import AclResolver
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import Authorizer
from app.services.bucket_migration.copier import VersionCopier, Writers
from app.services.bucket_migration.read_through import ReadThrough, ReadThroughStore
from app.services.bucket_migration.room import ON_DEMAND_SHARE, CopyRoom
from app.services.bucket_migration.source_servers import RecognizedRemotes
from app.services.placement.usable_space import usable_space
from app.services.s3.copy import ObjectCopier
from app.services.s3.multipart import MultipartUploads
from app.services.s3.objects import NewObjectBuilder, Objects
from app.services.storage.encryption import ObjectEncryption
from app.services.storage.reader import ObjectReader
from app.services.storage.storage_classes import ProfileSelector
from app.services.storage.writer import ObjectWriter
from roles.node.process import WorkerProcess


class CopierDeps(NamedTuple):
    """Where copies go."""

    store: MetadataStore
    chunks: ChunkStore
    directory: AccountDirectory
    sealing: ObjectEncryption
    profiles: ProfileSelector


class MigrationSources:
    """app.ports.remotes.Remotes, with the MinIO volume of a takeover as a further one."""

    def __init__(self, remotes: Callable[[], Remotes], volume: Callable[[], RemoteStore]) -> None:
        self._remotes = cache(lambda: RecognizedRemotes(remotes()))
        self._volume = cache(volume)

    def get(self, name: str) -> RemoteStore:
        """See Remotes."""
        return self._volume() if name == VOLUME_REMOTE else self._remotes().get(name)

    def of(self, remote: Remote) -> RemoteStore:
        """See Remotes."""
        return self._remotes().of(remote)


def migration_sources(running: WorkerProcess, remotes: Callable[[], Remotes]) -> MigrationSources:
    """Loads nothing before the first use."""

    def volume() -> RemoteStore:
        from app.adapters.minio_volume import drive, source  # most servers do not need them

        directory = running.config.settings.data_dir  # "." in a child process, which has no `parent`
        root = running.config.settings.minio_takeover_from or directory / ".."
        return source.VolumeSource(drive.MinioDrive(root), directory / MINIO_INDEX, running.offload.call)

    return MigrationSources(remotes, volume)


def build_copier(running: WorkerProcess, deps: CopierDeps, room: CopyRoom) -> VersionCopier:
    """Copies versions in the name of the server: no policy, quota or lock of a client stops it."""
    settings, store = running.config.settings, deps.store
    guard, classes = Authorizer(store, deps.directory), frozenset((*settings.storage_classes, STANDARD))
    builder = NewObjectBuilder(guard, AclResolver(deps.directory), deps.sealing, classes, deps.profiles)
    pool = BufferPool(limits.TRANSFER_CHUNKS * limits.CHUNK_BYTES_MAX)
    blobs = ObjectWriter(store, deps.chunks, pool, running.offload, CLOCK_AND_IDS)
    reader = ObjectReader(store, deps.chunks, CLOCK_AND_IDS)
    objects = Objects(store, blobs, reader, guard, builder, settings.inline_bytes)
    copying = ObjectCopier(objects, blobs, reader, guard, builder)
    uploads = MultipartUploads(blobs, guard, builder, copying)
    writers = Writers(objects, uploads, builder, lambda name: name in classes or deps.profiles.knows(name))
    return VersionCopier(store, writers, CLOCK_AND_IDS, room)


def reading_through(
    running: WorkerProcess, deps: CopierDeps, remotes: Callable[[], Remotes], catch_up: Callable[[], object]
) -> MetadataStore:
    """The store of an S3 worker, which also has what moving buckets still have elsewhere."""
    sources = migration_sources(running, remotes)
    room = CopyRoom(partial(usable_space, deps.chunks), ON_DEMAND_SHARE, monotonic)
    through = ReadThrough(deps.store, partial(build_copier, running, deps, room), lambda: sources, catch_up)
    return cast("MetadataStore", ReadThroughStore(deps.store, through))
