"""The part of the consistency check that compares the ETags and checksums of objects and parts with their data.

It adds no read of its own. A digest needs its bytes in order, so a content of several chunks is read first, and the
pass in disk order then skips its chunks. The checksum of a single chunk is compared during that pass. Only a chunk that
different contents share, or whose checksum differs, is read again.

Encrypted contents are left out, because the check has no keys. The digests of a multipart object follow from those of
its parts.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from hashlib import blake2b
from typing import NamedTuple

from app.core.checksums import Hasher, hasher
from app.core.content_checks import StoredDigest, comparable_digests
from app.core.errors import Corrupt, Missing
from app.core.model import ChunkEntry, Part, ReferencedBlob, RefId, Version
from app.core.snapshot_model import DataHolder
from app.ports.metadata import MetadataStore
from app.runtime.tasks import ThreadJob, ThreadPool
from app.services.background.bulk_check import BulkCheck, Pieces
from app.services.lookups import live_chunk
from app.services.storage.reader import ObjectReader, StoredContent


class WrongDigests(NamedTuple):
    """Those of one content. `part`: its number, 0 for an object without parts."""

    holder: DataHolder
    part: int
    digests: list[StoredDigest]


class _Content(NamedTuple):
    """The content of a version or part. `stored`: its chunks, or its inline bytes."""

    holder: DataHolder
    owner: Version | Part
    digests: list[StoredDigest]
    stored: list[ChunkEntry | bytes]

    @property
    def only_chunk(self) -> ChunkEntry | None:
        return self.stored[0] if len(self.stored) == 1 and isinstance(self.stored[0], ChunkEntry) else None

    def claim_id(self) -> bytes:
        """The same for all contents with these chunks and digests, such as copies. It has the length of a blob id."""
        chunk_ids = [each.chunk_id for each in self.stored if isinstance(each, ChunkEntry)]
        return blake2b(b"".join([*chunk_ids, *(each.value for each in self.digests)]), digest_size=16).digest()


class DigestCheck:
    """One check. `holders` walks over all versions. `report` gets each content that has a wrong digest.
    `read_again` returns the bytes of a chunk that was checked already; None if it is unreadable."""

    def __init__(
        self,
        store: MetadataStore,
        reader: ObjectReader,
        holders: Callable[[], Iterable[DataHolder]],
        report: Callable[[WrongDigests], object],
        read_again: Callable[[ReferencedBlob], Pieces | None],
    ) -> None:
        self._read_again = read_again
        self._store = store
        self._reader = reader
        self._holders = holders
        self._report = report
        self._reported: set[RefId] = set()

    def before_chunks(self, bulk: BulkCheck) -> None:
        """Check what must be read in order, and tell `bulk` the checksums to expect of the other chunks."""
        with closing(ThreadPool(1)) as thread:
            for content in self._contents():
                chunk = content.only_chunk
                if chunk is None or bulk.has_checked(chunk.blob_id):
                    self._compare(content, bulk, thread)
                    continue
                for each in content.digests:
                    bulk.expected.add(chunk.chunk_id, each.algorithm, each.value)

    def after_chunks(self, bulk: BulkCheck) -> None:
        """Find the contents of the chunks that did not have an expected checksum."""
        if not bulk.expected.differing:
            return
        with closing(ThreadPool(1)) as thread:
            for content in self._contents():
                if content.only_chunk is not None and content.only_chunk.chunk_id in bulk.expected.differing:
                    self._compare(content, bulk, thread)

    def _contents(self) -> Iterator[_Content]:
        for holder in self._holders():
            version = holder.version
            if version.size and version.attributes.is_here and version.attributes.encryption is None:
                with suppress(Missing, Corrupt):  # it was deleted meanwhile, or the check of versions reports it
                    yield from self._contents_of(holder)

    def _contents_of(self, holder: DataHolder) -> Iterator[_Content]:
        version = holder.version
        owners: Iterable[Version | Part] = self._reader.all_parts(version) if version.part_count else [version]
        for owner in owners:
            if owner.size and (digests := comparable_digests(owner)):
                whole = StoredContent(owner.ref_id, 0, owner.size, 0, owner.size, owner.checksum, owner.etag)
                yield _Content(holder, owner, digests, self._reader.stored_entries(version, whole))

    def _compare(self, content: _Content, bulk: BulkCheck, thread: ThreadPool) -> None:
        is_inline = isinstance(content.stored[0], bytes)
        if content.owner.ref_id in self._reported or (not is_inline and bulk.is_confirmed(content.claim_id())):
            return
        hashers = [hasher(each.algorithm) for each in content.digests]
        if not self._hash(content, hashers, bulk, thread):
            return  # the unreadable chunk is reported instead
        wrong = [each for each, found in zip(content.digests, hashers, strict=True) if found.digest() != each.value]
        if wrong:
            self._reported.add(content.owner.ref_id)
            number = content.owner.number if isinstance(content.owner, Part) else 0
            self._report(WrongDigests(content.holder, number, wrong))
        elif not is_inline:
            bulk.confirm(content.claim_id())

    def _hash(self, content: _Content, hashers: Sequence[Hasher], bulk: BulkCheck, thread: ThreadPool) -> bool:
        """Hash each chunk while the next one is read. False if one is unreadable."""
        hashing: ThreadJob[None] | None = None
        for stored in content.stored:
            if isinstance(stored, bytes):
                _update(hashers, [memoryview(stored)])
                continue
            pieces = self._read(stored, bulk)
            if hashing is not None:
                hashing.wait()
            if pieces is None:
                return False
            hashing = thread.submit(_update, hashers, pieces)
        if hashing is not None:
            hashing.wait()
        return True

    def _read(self, entry: ChunkEntry, bulk: BulkCheck) -> Pieces | None:
        row = live_chunk(self._store, entry.chunk_id)
        if row is None:
            return None
        return self._read_again(row) if bulk.has_checked(row.blob_id) else bulk.check_now(row)


def _update(hashers: Sequence[Hasher], pieces: Pieces) -> None:
    for piece in pieces:
        for each in hashers:
            each.update(piece)
