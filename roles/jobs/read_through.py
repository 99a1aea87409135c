"""Builds the read-through with which S3 workers serve buckets during a bucket migration, and copy their versions."""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple, cast

from app.core import limits
from app.core.s3.headers import STANDARD
from app.operations.clock import CLOCK_AND_IDS
from app.ports.metadata import MetadataStore
from app.ports.remotes import Remotes
from app.ports.storage import ChunkStore
from app.runtime.buffers import BufferPool
from app.services.auth.acls import AclResolver
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import Authorizer
from app.services.bucket_migration.copier import VersionCopier, Writers
from app.services.bucket_migration.read_through import ReadThrough, ReadThroughStore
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


def build_copier(running: WorkerProcess, deps: CopierDeps) -> VersionCopier:
    """Copies versions in the name of the server: no policy, quota or lock of a client stops it."""
    settings, store = running.config.settings, deps.store
    guard, classes = Authorizer(store, deps.directory), frozenset((*settings.storage_classes, STANDARD))
    builder = NewObjectBuilder(guard, AclResolver(deps.directory), deps.sealing, classes, deps.profiles)
    pool = BufferPool(limits.TRANSFER_CHUNKS * limits.CHUNK_BYTES_MAX)
    blobs = ObjectWriter(store, deps.chunks, pool, running.offload, CLOCK_AND_IDS)
    reader = ObjectReader(store, deps.chunks, CLOCK_AND_IDS)
    objects = Objects(store, blobs, reader, guard, builder, settings.inline_bytes)
    copying = ObjectCopier(objects, blobs, reader, guard, builder)
    uploads = MultipartUploads(store, blobs, guard, builder, copying, CLOCK_AND_IDS)
    writers = Writers(objects, uploads, builder, lambda name: name in classes or deps.profiles.knows(name))
    return VersionCopier(store, writers, CLOCK_AND_IDS)


def reading_through(
    running: WorkerProcess, deps: CopierDeps, remotes: Callable[[], Remotes], catch_up: Callable[[], object]
) -> MetadataStore:
    """The store of an S3 worker, which also has what moving buckets still have elsewhere."""
    through = ReadThrough(deps.store, partial(build_copier, running, deps), remotes, catch_up)
    return cast("MetadataStore", ReadThroughStore(deps.store, through))
