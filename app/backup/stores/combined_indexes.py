"""Optional files with copies of the indexes of many packs, so that a restore needs no request for each pack.

A file is a table of contents, followed by the indexes exactly as the packs store them. Its name has the hash and the
length of the table. The name of a pack has the hash of its index, so a copy is verified in the same way as the
original. Methods raise StoreError and sqlite3.Error.
"""

import re
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from blake3 import blake3

from app.backup.rules.progress import Progress
from app.backup.stores.catalog import NumberSet
from app.backup.stores.files import BackupFiles
from app.backup.stores.transfers import ConcurrentRequests
from app.core.errors import Corrupt, Missing
from app.core.limits import MIB

PACKS_MIN: Final = 256  # fewer indexes are read from their packs
_FOLDER: Final = "indexes"
_PATH: Final = re.compile(rf"{_FOLDER}/([0-9a-f]{{32}})-([1-9]\d{{0,5}})\.index")
_ENTRY: Final = struct.Struct(">16sII")  # hash of the index, its length, its stored length
_PACKS_MAX: Final = 4_096  # in one file
_FILE_BYTES: Final = 4 * MIB  # a file is closed at this size


class _Member(NamedTuple):
    pack: str
    start: int  # of its stored index in the combined file
    length: int


class _File(NamedTuple):
    path: str
    size: int
    members: Sequence[_Member]  # none if the table is damaged


def pack_path(digest: str, index_length: int) -> str:
    """The path of the pack whose index has this hash and length."""
    return f"packs/{digest[:2]}/{digest}-{index_length}.pack"


class CombinedIndexes:
    """Those of one destination."""

    def __init__(self, files: BackupFiles, transfers: ConcurrentRequests, progress: Progress) -> None:
        self._files = files
        self._transfers = transfers
        self._progress = progress

    def read(self, is_needed: Callable[[str], object]) -> Iterator[tuple[str, bytes]]:
        """Paths of packs with their stored indexes, unverified, from the files that have a needed one."""
        useful = (file for file in self._list() if any(is_needed(member.pack) for member in file.members))
        for file, content in self._transfers.read(self._read_content, useful, lambda file: file.size):
            for member in file.members:
                yield member.pack, content[member.start : member.start + member.length]

    def survey(self, number_of: Callable[[str], int]) -> tuple[NumberSet, list[str]]:
        """The packs that have a copy, and the paths of the obsolete files: those that are damaged, or less than half
        used. `number_of`: returns 0 for a pack that does not exist."""
        covered = NumberSet()
        obsolete = []
        for file in self._list():
            numbers = [number for member in file.members if (number := number_of(member.pack))]
            if 2 * len(numbers) < max(1, len(file.members)):
                obsolete.append(file.path)
                continue
            for number in numbers:
                covered.add(number)
        return covered, obsolete

    def write(self, indexes: Iterable[tuple[str, bytes]]) -> None:
        """Store these indexes, each with the path of its pack, in new files."""
        batch: list[tuple[str, bytes]] = []
        batch_bytes = 0
        for path, stored in indexes:
            batch.append((path, stored))
            batch_bytes += len(stored)
            if len(batch) == _PACKS_MAX or batch_bytes >= _FILE_BYTES:
                self._write_file(batch)
                batch = []
                batch_bytes = 0
        if batch:
            self._write_file(batch)
        self._transfers.flush()

    def _write_file(self, indexes: Sequence[tuple[str, bytes]]) -> None:
        table = b"".join(_table_entry(path, stored) for path, stored in indexes)
        path = f"{_FOLDER}/{blake3(table).hexdigest(16)}-{len(table)}.index"
        content = b"".join([table, *(stored for _, stored in indexes)])
        self._transfers.write(partial(self._files.write, path, content))

    def _list(self) -> Iterator[_File]:
        found = (entry for entry in self._files.scan(_FOLDER) if _PATH.fullmatch(entry[0]))
        for _, file in self._transfers.read(self._read_table, found):
            self._progress.advance(0)
            yield file

    def _read_table(self, entry: tuple[str, int]) -> _File:
        path, size = entry
        match = _PATH.fullmatch(path)
        assert match is not None
        table = read_if_intact(self._files, path, 0, int(match[2]))
        if blake3(table).hexdigest(16) != match[1] or len(table) % _ENTRY.size:
            return _File(path, size, ())
        members = []
        start = len(table)
        for digest, index_length, length in _ENTRY.iter_unpack(table):
            members.append(_Member(pack_path(digest.hex(), index_length), start, length))
            start += length
        return _File(path, size, members if start == size <= 2 * _FILE_BYTES else ())

    def _read_content(self, file: _File) -> bytes:
        return read_if_intact(self._files, file.path, 0, file.size)


def read_if_intact(files: BackupFiles, path: str, start: int, length: int) -> bytes:
    """A range of a file, or b"" if it is missing or damaged. The caller's verification then fails."""
    try:
        return files.read(path, start, length)
    except (Missing, Corrupt):
        return b""


def _table_entry(pack: str, stored: bytes) -> bytes:
    digest, index_length = pack.rpartition("/")[2].removesuffix(".pack").split("-")
    return _ENTRY.pack(bytes.fromhex(digest), int(index_length), len(stored))
