"""A whole server in one process without wires: every service over the real metadata store and chunks in memory."""

import itertools
import random
from functools import lru_cache
from os import urandom
from pathlib import Path

from app.adapters.kms.local import Sealer
from app.adapters.metadata.mysql import MysqlStore
from app.adapters.metadata.store import SqliteStore
from app.core import limits
from app.core.checksums import NOTHING_DECLARED, DeclaredChecksums
from app.core.cluster import Account, ClusterState, Command, Outcome
from app.core.cluster.state import DEFAULT_KMS_ALIAS, SSE_S3_KEY, KmsKey, build_state
from app.core.errors import Unavailable
from app.core.model import make_id
from app.core.s3.headers import NO_WRITE_OPTIONS
from app.core.trusted_date import ClockReading, TrustedDate
from app.ports.remotes import Remotes
from app.ports.storage import ReadTracker
from app.runtime.buffers import BufferPool
from app.runtime.tasks import ThreadPool
from app.services.auth.acls import AclResolver
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import Authorizer
from app.services.background.clock_guard import ClockGuard
from app.services.background.garbage_collection import GarbageCollector, GcSettings
from app.services.context import Caller, ClockAndIds, ObjectRef, RequestContext, UploadBody
from app.services.fsck import ConsistencyCheck
from app.services.kms import Keyring
from app.services.s3.active_uploads import ActiveUploads
from app.services.s3.buckets import Buckets, Listing
from app.services.s3.copy import ObjectAppender, ObjectCopier, ObjectRenamer
from app.services.s3.multipart import MultipartUploads
from app.services.s3.objects import DeleteRequest, DeleteResult, NewObjectBuilder, ObjectDeleter, Objects, ReadSelection
from app.services.storage.encryption import ObjectEncryption
from app.services.storage.reader import ObjectReader
from app.services.storage.writer import ObjectWriter
from app.services.tiering.check import TierCheck
from tests.support import shards
from tests.support.empty_database import ensure_database
from tests.support.partition_check import misplaced_rows
from tests.support.storage.memory_chunk_store import MemoryStore

MIB = limits.MIB
OWNER = Caller("111111111111", "a" * 64, "owner", "AK")
QUARANTINE_S = 7 * 86_400
OTHER = Caller("222222222222", "b" * 64, "other", "BK")


@lru_cache(8)
def noise(size: int, seed: int = 1) -> bytes:
    return random.Random(seed).randbytes(size)


class BytesBody:
    """A body held whole; `end` bytes of it arrive, then the client is gone."""

    def __init__(self, data: bytes, end: int | None = None) -> None:
        self.length = len(data)
        self._data = memoryview(data)[:end]

    def receive(self, view: memoryview) -> int:
        step = min(len(view), len(self._data))
        view[:step] = self._data[:step]
        self._data = self._data[step:]
        return step


class Accounts:
    """The control state of two accounts, which never changes."""

    def __init__(self) -> None:
        made = [Account(who.account_id, who.canonical_id, who.display_name, "", 0) for who in (OWNER, OTHER)]
        self.sealer = Sealer(bytes(32), urandom)
        self._accounts = made
        self.set_keys(self.key(SSE_S3_KEY), self.key("named"), self.key("default", DEFAULT_KMS_ALIAS))

    def set_keys(self, *keys: KmsKey) -> None:
        self._state = build_state(1, self._accounts, keys, {})

    def key(self, key_id: str, *aliases: str, versions: int = 1) -> KmsKey:
        sealed = [self.sealer.seal_material(key_id, n, bytes([n + 1]) * 32) for n in range(versions)]
        return KmsKey(key_id, f"arn:aws:kms:us-east-1:111111111111:key/{key_id}", 0, tuple(sealed), aliases)

    def state(self) -> ClusterState:
        return self._state

    def submit(self, command: Command) -> Outcome:
        raise Unavailable("nothing changes here")

    def close(self) -> None: ...


class InProcessServer:
    """Every service over two stores, and a clock set by hand. `url`: of a MySQL database to use instead of SQLite."""

    def __init__(
        self,
        root: Path,
        chunks: MemoryStore | None = None,
        pool: BufferPool | None = None,
        remotes: Remotes | None = None,
        url: str = "",
        *,
        accounts: Accounts | None = None,
        first_id: int = 1,
    ) -> None:
        self.url = url or (shards.url_for(root) if shards.IS_FOR_ALL else "")
        ensure_database(root / "zapfs.db")
        self.now_ms = 1_800_000_000_000
        numbers = itertools.count(first_id)
        self.clock: ClockGuard | None = None  # without it, every date is trusted
        self.sources = ClockAndIds(
            lambda: self.now_ms,
            lambda: make_id(self.now_ms, next(numbers).to_bytes(10, "big")),
            lambda: self.clock.date() if self.clock else TrustedDate.exact(self.now_ms),
        )
        self.store = MysqlStore(self.url, 8) if self.url else SqliteStore(root / "zapfs.db")
        self.chunks = chunks or MemoryStore()
        self.offload = ThreadPool(4)
        self.accounts = accounts or Accounts()
        self.sealing = ObjectEncryption(Keyring(self.accounts.state, self.accounts.sealer.open_material), urandom)
        directory = AccountDirectory(self.accounts)
        ownership = AclResolver(directory)
        self.guard = Authorizer(self.store, directory, self.store)
        self.drafts = NewObjectBuilder(self.guard, ownership, self.sealing, ("STANDARD", "STANDARD_IA"))
        self.buckets = Buckets(self.store, self.guard, ownership, self.sources)
        self.pool = pool or BufferPool(64 * MIB)
        self.blobs = ObjectWriter(self.store, self.chunks, self.pool, self.offload, self.sources)
        self.blobs.pause = lambda _: None  # no collector runs meanwhile
        self.reading = ObjectReader(self.store, self.chunks, self.sources, remotes and (lambda: remotes))
        self.objects = Objects(self.store, self.blobs, self.reading, self.guard, self.drafts, limits.INLINE_BYTES_MAX)
        self.appends = ObjectAppender(self.store, self.blobs, self.objects, self.guard, self.drafts)
        self.renaming = ObjectRenamer(self.objects, self.blobs, self.reading, self.guard, self.sealing)
        self.deleting = ObjectDeleter(self.store, self.guard, self.sources)
        self.copying = ObjectCopier(self.objects, self.blobs, self.reading, self.guard, self.drafts)
        self.active_uploads = ActiveUploads(self.store, self.sources, 900)
        self.multipart = MultipartUploads(self.blobs, self.guard, self.drafts, self.copying, self.active_uploads)
        self.listing = Listing(self.store, self.guard)
        self.clock_error_ms = 0  # the part of `now_ms` that did not really pass
        self.boot_id = "first"
        self.warnings: list[str] = []
        self.gc = self.new_collector(self.sources)

    def new_clock_guard(self, holder: str = "test") -> ClockGuard:
        return ClockGuard(
            self.store, holder, lambda: ClockReading(self.now_ms, self.boot_id, self.now_ms - self.clock_error_ms)
        )

    def new_collector(self, sources: ClockAndIds, reads: ReadTracker | None = None) -> GarbageCollector:
        """As after a restart."""
        settings = GcSettings(
            "test",
            300_000,
            QUARANTINE_S * 1000,
            self.clock or self.new_clock_guard(),
            lambda event, *_: self.warnings.append(event),
        )
        return GarbageCollector(self.store, self.chunks, reads or self.reading.reads, sources, settings)

    def call(self, caller: Caller = OWNER) -> RequestContext:
        return self.sources.call(caller, "REQUEST")

    def put(self, key: bytes, data: bytes, integrity: DeclaredChecksums = NOTHING_DECLARED) -> str:
        incoming = UploadBody(BytesBody(data), integrity)
        return self.objects.put(self.call(), ObjectRef("bucket", key), NO_WRITE_OPTIONS, incoming).version.etag

    def delete(self, key: bytes, bucket: str = "bucket") -> DeleteResult:
        return self.deleting.delete(self.call(), DeleteRequest(ObjectRef(bucket, key)))

    def get(self, key: bytes, span: tuple[int, int] | None = None) -> bytes:
        read = self.objects.get(self.call(), ObjectRef("bucket", key), ReadSelection(span=lambda size: span))
        assert read.pieces is not None
        try:
            return b"".join(bytes(piece) for piece in read.pieces)
        finally:
            read.pieces.close()

    def later(self, seconds: int) -> None:
        self.now_ms += seconds * 1000

    def blob_count(self) -> int:
        return len(list(self.chunks.names()))

    def check(self, tiers: TierCheck | None = None) -> None:
        report = ConsistencyCheck(self.store, self.chunks, self.sources, lambda line: None, tiers).run()
        assert report.findings == [], report.findings

    def close(self) -> None:
        self.store.close()
        self.offload.close()
        if self.url:
            assert not misplaced_rows(self.url)
