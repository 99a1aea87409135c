"""Writes objects of a backup to files, without a server. Manual: docs/reference/backup.md"""

import os
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from typing import BinaryIO, Final, NamedTuple, cast

from app.backup.rules.manifests import KEY_BYTES
from app.backup.rules.ports import StoredBackup
from app.backup.rules.progress import Progress
from app.backup.services.objects import data_key_of
from app.backup.stores.blocks import BlockStore
from app.backup.stores.output_directory import NotWritten, OutputDirectory, names_of
from app.core.checksums import DIGEST_BYTES, digest, hasher
from app.core.encryption import DataKey
from app.core.errors import Corrupt, Missing, S3Error
from app.core.limits import MIB
from app.core.model import Checksum, ChunkEntry, Version
from app.core.partitions import is_digest_of
from app.core.s3.encryption import SSE_C
from app.operations.clock import CLOCK_AND_IDS
from app.ports.storage import ChunkStore
from app.services.storage.body_hashing import CHUNK_ID_ALGORITHM
from app.services.storage.content_check import WRONG_CHECKSUM, ContentCheck, may_have_wrong_checksum
from app.services.storage.encryption import ObjectEncryption
from app.services.storage.reader import ObjectReader, StoredContent

WRITTEN: Final = "written"
UNCHANGED: Final = "unchanged"
FAILED: Final = "failed"


@dataclass(eq=False, slots=True)
class _Output:
    """One object on its way to a file."""

    version: Version
    path: bytes  # relative to the directory
    data_key: DataKey | None = None
    is_unchanged: bool = False
    problem: str = ""
    warning: str = ""

    def note_wrong_checksum(self) -> None:
        self.warning = WRONG_CHECKSUM

    @property
    def is_folder(self) -> bool:
        return self.path.endswith(b"/") and not self.version.size

    @property
    def names(self) -> list[bytes]:
        return names_of(self.path[:-1] if self.is_folder else self.path)


class _Piece(NamedTuple):
    """A chunk, or inline bytes. The first piece of each output has no `content`."""

    output: _Output
    content: StoredContent | None = None
    stored: ChunkEntry | bytes = b""

    def block_key(self) -> bytes:
        return self.stored.chunk_id[:KEY_BYTES] if isinstance(self.stored, ChunkEntry) else b""


class Extraction:
    """One run. The chunks of the following objects are fetched while one is written."""

    def __init__(
        self,
        backup: StoredBackup,
        blocks: BlockStore,
        sealing: ObjectEncryption,
        directory: OutputDirectory,
        progress: Progress,
    ) -> None:
        self._is_metadata_only = backup.manifest.metadata_only
        self._reader = ObjectReader(backup.store, cast("ChunkStore", None), CLOCK_AND_IDS)  # it only lists chunks
        self._blocks = blocks
        self._sealing = sealing
        self._directory = directory
        self._progress = progress

    def run(
        self,
        objects: Iterable[tuple[Version, bytes]],
        on_failure: Callable[[Version, str], object],
        on_warning: Callable[[Version, str], object],
    ) -> Counter[str]:
        """Write each version to its path, and count the outcomes. The failure of one does not stop the others. Raises
        StoreError and sqlite3.Error if the destination, the listing or the directory fails."""
        counts = Counter[str]()
        pieces = (piece for version, path in objects for piece in self._pieces(_Output(version, path)))
        fetched = self._blocks.read_each(pieces, _Piece.block_key)
        for output, own in groupby(fetched, lambda entry: entry[0].output):
            try:
                counts[self._write(output, own)] += 1
            except NotWritten as error:
                output.problem = str(error)
                counts[FAILED] += 1
                on_failure(output.version, output.problem)
            if output.warning and not output.problem:
                on_warning(output.version, output.warning)
            self._progress.advance(0)
        return counts

    # --- planning, which runs ahead

    def _pieces(self, output: _Output) -> Iterator[_Piece]:
        try:
            with _failing_one_object():
                self._prepare(output)
                yield _Piece(output)
                if not (output.is_unchanged or output.is_folder):
                    yield from self._stored_pieces(output)
        except NotWritten as error:
            output.problem = str(error)
            yield _Piece(output)

    def _prepare(self, output: _Output) -> None:
        version = output.version
        attributes = version.attributes
        if output.is_folder:
            return
        if attributes.encryption is not None and attributes.encryption.scheme == SSE_C:
            raise NotWritten("it is encrypted with a customer-provided key (SSE-C); restore it into a server")
        if not attributes.is_here:
            raise NotWritten(f"its data is only in the tier {attributes.storage_class}; restore it into a server")
        output.data_key = data_key_of(self._sealing, version)
        output.is_unchanged = self._directory.has_same(output.names, partial(self._matches, output))

    def _stored_pieces(self, output: _Output) -> Iterator[_Piece]:
        for content in self._reader.stored_contents(output.version):
            for stored in self._reader.stored_entries(output.version, content) if content.size else ():
                if output.problem:
                    return
                yield _Piece(output, content, stored)

    def _matches(self, output: _Output, file: BinaryIO) -> bool:
        """Whether a file is known to have the object's data, by the checksums of its parts."""
        if os.fstat(file.fileno()).st_size != output.version.size:
            return False
        return all(
            _has_checksum(file, content) or self._has_chunks(file, output.version, content)
            for content in self._reader.stored_contents(output.version)
        )

    def _has_chunks(self, file: BinaryIO, version: Version, content: StoredContent) -> bool:
        """Whether a file has the chunks of a content whose checksum may be wrong."""
        if version.attributes.encryption is not None or not may_have_wrong_checksum(version, content):
            return False
        file.seek(content.start)
        return all(
            isinstance(entry, ChunkEntry)
            and is_digest_of(entry.chunk_id, digest(CHUNK_ID_ALGORITHM, file.read(entry.length)))
            for entry in self._reader.stored_entries(version, content)
        )

    # --- writing

    def _write(self, output: _Output, fetched: Iterator[tuple[_Piece, bytes | None]]) -> str:
        _require_no_problem(output)
        if output.is_unchanged:
            return UNCHANGED
        if output.is_folder:
            self._directory.make_directory(output.names)
            return WRITTEN
        version = output.version
        with self._directory.new_file(output.names, version.modified_ms) as write:
            for content, own in groupby(fetched, lambda entry: entry[0].content):
                if content is None:
                    continue
                check = ContentCheck(version, content, output.data_key, write, output.note_wrong_checksum)
                length = 0
                for piece, block in own:  # errors of the iteration concern the whole run
                    data = self._data_of(piece, block)
                    with _failing_one_object():
                        check.update(data)
                    length += len(data)
                    self._progress.advance(len(data))
                _require_no_problem(output)
                if length != content.stored_size:
                    raise NotWritten(f"it is damaged: {length} bytes are stored instead of {content.stored_size}")
            _require_no_problem(output)
        return WRITTEN

    def _data_of(self, piece: _Piece, block: bytes | None) -> bytes:
        if isinstance(piece.stored, bytes):
            return piece.stored
        if block is not None:
            return block
        if self._is_metadata_only:
            raise NotWritten("the backup has only metadata, so the data is only on the devices of the original")
        raise NotWritten("its data is missing or damaged in the backup; try another backup with --name")


def _require_no_problem(output: _Output) -> None:
    if output.problem:
        raise NotWritten(output.problem)


@contextmanager
def _failing_one_object() -> Iterator[None]:
    try:
        yield
    except (Corrupt, Missing) as error:
        raise NotWritten(f"it is damaged: {error}") from error
    except S3Error as error:
        raise NotWritten(f"it cannot be decrypted: {error.message}") from error


def _has_checksum(file: BinaryIO, content: StoredContent) -> bool:
    checksum = content.checksum
    if not content.size:
        return True
    if checksum is None or checksum.kind != "FULL_OBJECT" or checksum.algorithm not in DIGEST_BYTES:
        raise NotWritten("a file has this name already, and the object has no checksum to compare it with")
    hashing = hasher(checksum.algorithm)
    for start in range(0, content.size, MIB):
        hashing.update(memoryview(file.read(min(MIB, content.size - start))))
    return Checksum.of(checksum.algorithm, hashing.digest()) == checksum
