"""The consistency check: reads all data, and reports what is missing, corrupt, orphaned or inconsistent. It changes
no data; chunks with damaged or missing fragments are queued for repair.

Every chunk must be readable, its id must be the hash of its bytes, and each of its fragments must be intact.
Every version, also one that only snapshots hold, must have its size; inline bytes must match their checksum or ETag.
Stored digests are compared with the verified bytes.
Encrypted objects are checked without their keys: length and hash of the encrypted bytes.
See docs/internals/storage.md.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from app.core import limits
from app.core.backup_holds import HELD_MS
from app.core.cluster import ClusterState
from app.core.content_checks import verify_inline
from app.core.encryption import stored_size
from app.core.errors import Corrupt, Missing, StoreError, Unavailable
from app.core.model import BlobId, BucketId, ChunkId, ContentPage, Part, ReferencedBlob, Version
from app.core.partitions import created_ms_of
from app.core.s3.versions import version_ref_of, version_text
from app.core.snapshot_model import DataHolder, HolderCursor
from app.ports.metadata import MetadataStore
from app.ports.storage import ChunkStore
from app.services.background.bulk_check import BlobSet, BulkCheck, CheckJournal, ChunkVerdict, Pieces
from app.services.background.digest_check import DigestCheck, WrongDigests
from app.services.background.fragment_check import FragmentCheck
from app.services.census.chunk_probe import read_chunk
from app.services.census.object_probe import missing_key
from app.services.census.suspects import Suspect, VersionAddress, tier_object_id
from app.services.context import ClockAndIds
from app.services.lookups import all_buckets
from app.services.storage.reader import ObjectReader
from app.services.tiering.check import TierCheck

_USAGE_TRIES = 3  # for a bucket that is written to meanwhile


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem. `kind`: missing, corrupt, unreachable, orphaned or inconsistent. `what`: the object, chunk, blob or
    bucket. `why`: the details."""

    kind: str
    what: str
    why: str


@dataclass(slots=True)
class CheckReport:
    """The result. `unreadable`: objects that cannot be read completely. `orphaned`: blobs that nothing refers to,
    which only take space until garbage collection deletes them. `bad_fragments`: copies or fragments of readable chunks
    that are damaged, missing or unreachable. `suspects`: for the census, which then reports `suspected` of the
    unreadable objects itself. `wrong_checksums`, `wrong_etags`: readable objects or parts that have one."""

    objects: int = 0
    object_bytes: int = 0
    chunks: int = 0
    chunk_bytes: int = 0
    unreadable: int = 0
    orphaned: int = 0
    findings: list[Finding] = field(default_factory=list)
    findings_dropped: int = 0
    bad_fragments: int = 0
    suspects: list[Suspect] = field(default_factory=list)
    suspected: int = 0
    wrong_checksums: int = 0
    wrong_etags: int = 0


def stored_bytes(size: int, encrypted: bool) -> int:
    """The stored length of a content with `size` bytes of plaintext; encryption adds a tag to each frame."""
    return stored_size(size) if encrypted else size


class ConsistencyCheck:
    """One check of everything. `progress` is called with a line after each stage. `tiers`: None leaves out what other
    S3 servers have. `state`: returns the current control state; None leaves out the keys."""

    def __init__(
        self,
        store: MetadataStore,
        chunks: ChunkStore,
        sources: ClockAndIds,
        progress: Callable[[str], None],
        tiers: TierCheck | None = None,
        state: Callable[[], ClusterState] | None = None,
    ) -> None:
        self._store = store
        self._chunks = chunks
        self._sources = sources
        self._began_ms = sources.now_ms()
        self._progress = progress
        self._tiers = tiers or TierCheck(store, {}, None)
        self._state = state
        self._report = CheckReport()
        self._bucket_names: dict[BucketId, str] = {}
        self._bad: dict[ChunkId, str] = {}
        self._fragments = FragmentCheck(chunks)
        self._degraded: list[ReferencedBlob] = []  # checked again at the end: writes complete in the background
        self._blobs = BlobSet()  # checked, whatever the result

    def run(self, journal: CheckJournal | None = None) -> CheckReport:
        """Verify every live chunk once, then every version against them, then look for orphans.

        The chunks are read in disk order, except those of large contents. The database then names those that this has
        not found."""
        bulk = BulkCheck(self._store, self._chunks, self._blobs, self._check_chunk, journal)
        reader = ObjectReader(self._store, self._chunks, self._sources)
        digests = DigestCheck(self._store, reader, self._holders, self._report_digests, self._read_again)
        digests.before_chunks(bulk)
        bulk.run()
        after: ChunkId = b""
        while page := self._store.chunks_walk(after, limits.SWEEP_ROWS):
            for row in page:
                self._report.chunks += 1
                self._report.chunk_bytes += row.length
                if row.blob_id not in self._blobs:
                    bulk.check_alone(row)
            after = page[-1].chunk_id
        digests.after_chunks(bulk)
        self._progress(f"{self._report.chunks} chunks read")
        self._check_versions()
        self._check_snapshots()
        self._progress(f"{self._report.objects} objects checked")
        self._report.unreadable += self._tiers.run(self._add_finding)
        self._suspect_tiered_versions()
        for row in self._degraded:
            self._report_fragments(row)
        self._fragments.report_devices(self._add_finding)
        self._check_usage()
        self._find_orphans()
        return self._report

    def _add_finding(self, kind: str, what: str, why: str) -> None:
        if len(self._report.findings) < limits.FINDINGS_MAX:
            self._report.findings.append(Finding(kind, what, why))
        else:
            self._report.findings_dropped += 1

    def _suspect(self, suspect: Suspect) -> bool:
        if is_kept := len(self._report.suspects) < limits.HEAL_DAMAGED_KEPT_MAX:
            self._report.suspects.append(suspect)
        return is_kept

    def _check_chunk(self, row: ReferencedBlob) -> ChunkVerdict:
        """Check a chunk by itself."""
        pieces: list[memoryview] = []
        try:
            read_chunk(self._chunks, row, pieces.append)
            problem = ""
        except Missing:
            problem = "missing"
        except Corrupt as error:
            problem = f"corrupt: {error}"
        except Unavailable as error:
            problem = f"unreachable: {error}"
        if problem:
            self._bad[row.chunk_id] = problem
            self._suspect(Suspect(row.chunk_id))
            kind, _, why = problem.partition(": ")
            self._add_finding(
                kind, f"chunk {row.chunk_id.hex()} (blob {row.blob_id.hex()})", why or "its blob does not exist"
            )
            return ChunkVerdict(None, is_intact=False)
        if not self._fragments.problems(row):
            return ChunkVerdict(pieces, is_intact=True)
        if len(self._degraded) < limits.FINDINGS_MAX:
            self._degraded.append(row)
        else:
            self._report_fragments(row)
        return ChunkVerdict(pieces, is_intact=False)

    def _read_again(self, row: ReferencedBlob) -> Pieces | None:
        if row.chunk_id in self._bad:
            return None
        pieces: list[memoryview] = []
        try:
            read_chunk(self._chunks, row, pieces.append)
        except StoreError as error:
            self._progress(f"the digests of an object were not checked: chunk {row.chunk_id.hex()}: {error}")
            return None
        return pieces

    def _report_digests(self, wrong: WrongDigests) -> None:
        self._report.wrong_checksums += any(not each.is_etag for each in wrong.digests)
        self._report.wrong_etags += any(each.is_etag for each in wrong.digests)
        names = " and the ".join("ETag" if each.is_etag else f"{each.algorithm} checksum" for each in wrong.digests)
        data = f"the data of part {wrong.part}" if wrong.part else "its data"
        self._add_finding(
            "inconsistent", self._name_of(wrong.holder), f"{data} is intact, but differs from the {names}"
        )

    def _report_fragments(self, row: ReferencedBlob) -> None:
        problems = self._fragments.problems(row)
        if not problems or not self._is_referenced_now(row.chunk_id, row.blob_id):
            return
        self._report.bad_fragments += len(problems)
        self._fragments.request_repair(row, problems)
        for kind, why in problems:
            if kind:
                self._add_finding(kind, f"chunk {row.chunk_id.hex()} (blob {row.blob_id.hex()})", why)

    def _check_versions(self) -> None:
        for holder in self._holders():
            self._check_version(holder)

    def _suspect_tiered_versions(self) -> None:
        """The record of a remote object does not identify its version, so a loss costs a second scan."""
        for holder in self._holders() if self._tiers.lost else ():
            if tier_object_id(holder.version) in self._tiers.lost:
                self._suspect(Suspect(version=VersionAddress.of(holder.version)))

    def _holders(self) -> Iterator[DataHolder]:
        """Without those that were written during the check, which would never end while clients write faster than it
        reads. A date in the future is no such evidence."""
        after: HolderCursor | None = None
        while page := self._store.holders_walk(after, limits.SWEEP_ROWS):
            during = range(self._began_ms + 1, self._sources.now_ms() + 1)
            yield from (one for one in page if created_ms_of(one.version.ref_id) not in during)
            after = page[-1].cursor

    def _check_snapshots(self) -> None:
        """The data of their objects was checked with the versions that own it."""
        after = None
        while True:
            ownerless, after = self._store.snapshot_check_step(after, limits.SWEEP_ROWS)
            for version in ownerless:
                self._report.unreadable += 1
                name = self._name_of(DataHolder(version, is_live=False))
                self._add_finding("missing", name, "the version that owns its data does not exist")
            if after is None:
                return

    def _check_usage(self) -> None:
        """Compare the recorded usage of each bucket with the sum of its versions."""
        for bucket in all_buckets(self._store):
            fits = self._usage_fits(bucket.bucket_id)
            if fits is None:
                self._progress(f"the usage of bucket {bucket.name} was not checked, because it kept changing")
            elif not fits:
                self._add_finding(
                    "inconsistent", f"bucket {bucket.name}", "its recorded usage differs from the sum of its versions"
                )

    def _usage_fits(self, bucket_id: BucketId) -> bool | None:
        """None if that is unknown, because writes changed the usage during every count."""
        fits = None
        for _ in range(_USAGE_TRIES):
            before = self._store.bucket_usage(bucket_id)
            counted = self._store.bucket_recount(bucket_id)
            after = self._store.bucket_usage(bucket_id)
            if counted in (before, after):
                return True
            if before == after:
                fits = False
        return fits

    def _check_version(self, holder: DataHolder) -> None:
        version = holder.version
        if version.delete_marker:
            return
        self._report.objects += 1
        self._report.object_bytes += version.size
        try:
            problem = self._version_problem(version)
        except Missing as error:
            problem = f"missing: its content does not exist ({error})"
        if problem and not self._is_gone(version):
            self._report.unreadable += 1
            if version.attributes.tier is None:
                self._report.suspected += self._suspect(Suspect(version=VersionAddress.of(version)))
            kind, _, why = problem.partition(": ")
            self._add_finding(kind, self._name_of(holder), why)

    def _name_of(self, holder: DataHolder) -> str:
        """As a client would name it. The key is quoted, since it may contain any character."""
        version, place = holder.version, "bucket" if holder.is_live else "a snapshot of bucket"
        if version.bucket_id not in self._bucket_names:
            self._bucket_names = {version.bucket_id: version.bucket_id.hex(), **self._bucket_names}
            self._bucket_names |= {bucket.bucket_id: bucket.name for bucket in all_buckets(self._store)}
        key = version.key.decode("utf-8", "backslashreplace")
        return f"object {key!r} in {place} {self._bucket_names[version.bucket_id]}, version {version_text(version)}"

    def _is_gone(self, version: Version) -> bool:
        """Whether a version was released or appended to since its row was read, as on a running server."""
        try:
            now = self._store.holder(version.bucket_id, version.key, version_ref_of(version), version.ref_id).version
        except Missing:
            return True
        return (now.ref_id, now.size) != (version.ref_id, version.size)

    def _version_problem(self, version: Version) -> str:
        problem, encryption = self._tiers.problem(version), version.attributes.encryption
        if encryption and self._state and (cause := missing_key(self._state(), encryption)):
            return f"missing: {cause}"
        if problem or not version.attributes.is_here:
            return problem
        encrypted = encryption is not None
        if version.part_count:
            size, problem = self._parts_problem(version, encrypted)
            expected = version.size
        else:
            size, problem = self._content_problem(version, encrypted)
            expected = stored_bytes(version.size, encrypted)
        return problem or ("" if size == expected else f"corrupt: its content has {size} bytes instead of {expected}")

    def _parts_problem(self, version: Version, encrypted: bool) -> tuple[int, str]:
        """The sum of the parts' sizes, and the first problem. Parts beyond the version's `part_count` were appended
        since its row was read."""
        size = count = number = 0
        while page := self._store.parts_scan(version.ref_id, number, limits.LIST_KEYS_MAX):
            for part in page[: version.part_count - count]:
                stored, problem = self._content_problem(part, encrypted)
                if problem or stored != stored_bytes(part.size, encrypted) or part.start != size:
                    return size, problem or f"corrupt: part {part.number} has the wrong size or offset"
                size += part.size
            count += len(page)
            number = page[-1].number
        return size, ""

    def _content_problem(self, owner: Version | Part, encrypted: bool) -> tuple[int, str]:
        """The stored length of the content of a version or part, and the first problem."""
        size = index = 0
        while True:
            page: ContentPage = self._store.content_page(owner.ref_id, index)
            if page.inline is not None:
                digests = (None, "") if encrypted else (owner.checksum, owner.etag)
                try:
                    verify_inline(page.inline, len(page.inline), *digests)
                except Corrupt as error:
                    return len(page.inline), f"corrupt: {error}"
                return len(page.inline), ""
            if page.start != size:
                return size, f"corrupt: page {index} of its chunk list starts at byte {page.start} instead of {size}"
            for entry in page.chunks:
                size += entry.length
                if entry.chunk_id in self._bad:
                    return size, f"{self._bad[entry.chunk_id].partition(': ')[0]}: chunk {entry.chunk_id.hex()}"
                if entry.blob_id not in self._blobs and not self._is_live(entry.chunk_id):
                    return size, f"missing: no live row for chunk {entry.chunk_id.hex()}"
            if not page.more:
                return size, ""
            index += 1

    def _is_live(self, chunk_id: ChunkId) -> bool:
        """Whether the chunk has a live row. The blob in a content's list may be outdated: that of the row counts."""
        return chunk_id in self._store.chunks_live([chunk_id])

    def _is_referenced_now(self, chunk_id: ChunkId, blob_id: BlobId) -> bool:
        """Whether a blob belongs to a chunk that was written after the check had passed its id."""
        return self._store.chunks_live([chunk_id]).get(chunk_id) == blob_id

    def _find_orphans(self) -> None:
        newest_ms = self._sources.now_ms() - limits.ORPHAN_SECONDS_MIN * 1000
        for name in self._chunks.names():
            if name.blob_id in self._blobs or created_ms_of(name.ref_id) > newest_ms:
                continue
            is_held = self._store.blobs_queued([name.blob_id]).get(name.blob_id, 0) >= HELD_MS
            if not is_held and not self._is_referenced_now(name.chunk_id, name.blob_id):
                self._report.orphaned += 1
                self._add_finding(
                    "orphaned", f"blob {name.blob_id.hex()}", "no chunk refers to it; garbage collection quarantines it"
                )
