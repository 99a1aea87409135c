"""The control state on disk: its document, and a journal of the commands since the document was written.

Format of the journal: the line `zapfs-journal 1`, 8 bytes (little-endian) with the end of the acknowledged lines, 8
random bytes that identify the journal, then one line per command: CRC-32 of the rest in hex, the version of the state
after the command, and the command (state_file.py).

A line with a checksum instead of a command marks a new document of the state. `=` and the checksum: the document has
the state after the lines before it. `!` and the checksum: it has another state, for example after a restore.

A change is one line and one fdatasync. The document is rewritten when the journal has grown long.

Manual: docs/internals/cluster.md.
"""

import os
import struct
import zlib
from collections.abc import Iterable, Sequence
from itertools import takewhile
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.cluster import state_file
from app.adapters.cluster.state_file import FileSignature, file_signature
from app.core.cluster import ClusterState, apply
from app.core.cluster.key_deletion import destroyed_key_count
from app.core.errors import Corrupt, LaterRelease, Missing, StoreError, Unavailable
from app.core.limits import STATE_FILE_BYTES_PER_JOURNAL_BYTE, STATE_JOURNAL_BYTES_MIN
from app.runtime.durable_files import write_whole
from app.runtime.presence import exists
from app.runtime.telemetry.tolerated import warn_on_error

HEADER_BYTES: Final = 32
_MAGIC: Final = b"zapfs-journal 1\n"
_END_FIELD: Final = struct.Struct("<Q")  # aligned, so that readers see either the old or the new value
_ID_SLICE: Final = slice(24, HEADER_BYTES)
STATE_FILE: Final = "state"
_READ_ATTEMPTS_MAX: Final = 5  # of the first read, while the files are being replaced


class JournalEntry(NamedTuple):
    """A line. `version`: of the state after it. `command`: an encoded command, or the mark of a new document."""

    version: int
    command: bytes

    @property
    def marked_checksum(self) -> str:
        """The document's checksum in a mark, "" in a command."""
        return self.command[1:].decode("ascii", "replace") if self.command[:1] in (b"=", b"!") else ""

    @property
    def is_break(self) -> bool:
        """Whether this marks a document with another state than the lines before it lead to."""
        return self.command.startswith(b"!")


def document_mark(version: int, checksum: str, *, breaks: bool = False) -> JournalEntry:
    """The entry that marks a new document of the state."""
    return JournalEntry(version, (b"!" if breaks else b"=") + checksum.encode())


def encode_entries(entries: Iterable[JournalEntry]) -> bytes:
    """The lines of journal entries."""
    return b"".join(_encode_line(b"%d %b" % entry) for entry in entries)


def _encode_line(rest: bytes) -> bytes:
    return b"%08x %b\n" % (zlib.crc32(rest), rest)


def decode_entries(data: bytes) -> tuple[list[JournalEntry], int]:
    """The entries up to the first incomplete or damaged line, and the offset of that line."""
    entries, at = [], 0
    while (end := data.find(b"\n", at) + 1) > 0:
        rest = data[at + 9 : end - 1]
        version, _, command = rest.partition(b" ")
        if data[at:end] != _encode_line(rest) or not version.isdigit():
            break
        entries.append(JournalEntry(int(version), command))
        at = end
    return entries, at


def entries_after_document(entries: Sequence[JournalEntry], checksum: str) -> Sequence[JournalEntry] | None:
    """The entries after the last mark of the document with this checksum. None when the journal has no such mark.

    A document has two marks when the same state was written twice.
    """
    mark = max((index for index, entry in enumerate(entries) if entry.marked_checksum == checksum), default=None)
    return None if mark is None else entries[mark + 1 :]


class JournalLines(NamedTuple):
    """Lines read from a journal. `begin`: their offset in the file. `acknowledged`: how many bytes of `data` are.

    `journal_id` identifies the journal, because inodes are reused.
    """

    journal_id: bytes
    begin: int
    data: bytes
    acknowledged: int

    def acknowledged_entries(self) -> list[JournalEntry]:
        """The acknowledged entries. Raises Corrupt."""
        entries, end = decode_entries(self.data[: self.acknowledged])
        if end < self.acknowledged:
            raise Corrupt(f"invalid line at byte {self.begin + end}")
        return entries


def read_lines(path: Path, journal_id: bytes = b"", offset: int = HEADER_BYTES) -> JournalLines | None:
    """The lines of a journal, from `offset` on if it is still the one with `journal_id`, otherwise all of them.

    None when there is no journal. Raises Corrupt, Unavailable.
    """
    try:
        with path.open("rb", buffering=0) as file:
            head = file.read(HEADER_BYTES)
            if len(head) < HEADER_BYTES or not head.startswith(_MAGIC):
                raise LaterRelease("unsupported format") if head.startswith(_MAGIC[:-2]) else Corrupt("invalid header")
            begin = offset if head[_ID_SLICE] == journal_id else HEADER_BYTES
            file.seek(begin)
            data = file.readall()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise Unavailable(f"{path}: {error.strerror}") from error
    return JournalLines(head[_ID_SLICE], begin, data, max(_END_FIELD.unpack_from(head, len(_MAGIC))[0] - begin, 0))


def encode_journal(lines: bytes) -> bytes:
    """A new journal with these lines, all of them acknowledged."""
    return _MAGIC + _END_FIELD.pack(HEADER_BYTES + len(lines)) + os.urandom(8) + lines


def bridging_journal(old_document: bytes, old_journal: bytes, document: bytes, journal: bytes) -> bytes | None:
    """A journal that gives the old state with the old document, and the new state with the new one. A copy of the two
    files has it while its document is replaced. None if `journal` serves, because it reaches back far enough."""
    old_checksum, checksum = state_file.document_checksum(old_document), state_file.document_checksum(document)
    entries, _ = decode_entries(journal[HEADER_BYTES:])
    if old_checksum == checksum or entries_after_document(entries, old_checksum) is not None:
        return None
    old_entries, _ = decode_entries(old_journal[HEADER_BYTES:])
    rest = entries_after_document(entries, checksum) or ()
    return encode_journal(encode_entries([*old_entries, document_mark(0, checksum, breaks=True), *rest]))


class StateJournal:
    """A journal open for writing, by one process.

    All methods raise OSError. The content of the file is unknown then, and the journal must be rewritten.
    """

    def __init__(self, path: Path, end: int) -> None:
        """Open a journal and cut it at `end`. Later lines were never acknowledged."""
        self._fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
        self.end = end
        os.ftruncate(self._fd, end)
        os.fdatasync(self._fd)
        self._acknowledge()

    def append(self, entries: Iterable[JournalEntry]) -> None:
        """Append entries. On return they are durable; only then followers see them."""
        view = memoryview(encode_entries(entries))
        at = self.end
        try:
            while view:
                written = os.pwrite(self._fd, view, at)
                view, at = view[written:], at + written
            os.fdatasync(self._fd)
        except OSError:
            with warn_on_error("a failed change of the control state may be applied at the next start", OSError):
                os.ftruncate(self._fd, self.end)
            raise
        self.end = at
        self._acknowledge()

    def is_at(self, path: Path) -> bool:
        """Whether the open file is still the one at its path."""
        return exists(path) and os.path.samestat(os.fstat(self._fd), path.stat())

    def _acknowledge(self) -> None:
        write_whole(self._fd, _END_FIELD.pack(self.end), len(_MAGIC))

    def close(self) -> None:
        """Close the file."""
        os.close(self._fd)


# Document and journal together.


def journal_path(path: Path) -> Path:
    """The path of a document's journal."""
    return path.with_name(path.name + ".journal")


class _Lineage(NamedTuple):
    """Identifies a state: the checksum of a document, and the CRC-32 of the commands applied to it.

    The version does not, because a restore reuses versions.
    """

    checksum: str
    commands_crc: int = 0

    def after(self, entries: Iterable[JournalEntry]) -> "_Lineage":
        """The lineage after more entries."""
        checksum, crc = self
        for entry in entries:
            marked = entry.marked_checksum
            checksum, crc = (marked, 0) if marked else (checksum, zlib.crc32(entry.command, crc))
        return _Lineage(checksum, crc)


class _ReadPosition(NamedTuple):
    """How far a reader has read.

    `journal_id` and `offset`: the next line; without an id the whole journal is read again. `is_at_end`: whether the
    journal had no further lines.
    """

    lineage: _Lineage
    journal_id: bytes = b""
    offset: int = HEADER_BYTES
    is_at_end: bool = True


def _position_after(lineage: _Lineage, lines: JournalLines) -> _ReadPosition:
    """The position after the acknowledged lines."""
    return _ReadPosition(
        lineage, lines.journal_id, lines.begin + lines.acknowledged, len(lines.data) <= lines.acknowledged
    )


def _replay(state: ClusterState, entries: Sequence[JournalEntry]) -> ClusterState:
    """The state after journal entries. Raises Corrupt."""
    for entry in entries:
        if not entry.marked_checksum and entry.version > state.version:
            state, _ = apply(state, state_file.decode_command(entry.command))
            if state.version != entry.version:
                raise Corrupt(f"version {entry.version} does not follow from {state.version - 1}")
    return state


def _journal_error(path: Path, error: Corrupt) -> Corrupt:
    """With a text that says what to do."""
    if isinstance(error, LaterRelease):
        return state_file.later_release(journal_path(path), error)
    return Corrupt(
        f"{journal_path(path)}, which stores the latest account changes, is damaged ({error}). To start without them, "
        "remove this file, then repeat the changes"
    )


def _read_state(path: Path, codec: state_file.StateCodec) -> tuple[ClusterState, _ReadPosition]:
    """The newest acknowledged state. Raises Unavailable, and Corrupt with a text that says how to recover."""
    for _ in range(_READ_ATTEMPTS_MAX):
        signature = file_signature(path)
        state, checksum = state_file.load_with_checksum(path, codec)
        try:
            lines = read_lines(journal_path(path))
            rest = None if lines is None else entries_after_document(lines.acknowledged_entries(), checksum)
            applied = _entries_before_break(rest or ())
            state, lineage = _replay(state, applied), _Lineage(checksum).after(applied)
        except Corrupt as error:
            raise _journal_error(path, error) from error
        if lines is not None and applied == rest:
            return state, _position_after(lineage, lines)
        # The journal's last lines belong to another document, so later lines must not be applied to this state.
        if file_signature(path) == signature:
            return state, _ReadPosition(lineage)
    raise Unavailable(f"{path} changes faster than it can be read; try again")


def _entries_before_break(entries: Sequence[JournalEntry]) -> list[JournalEntry]:
    """The entries that continue the document's state."""
    return list(takewhile(lambda entry: not entry.is_break, entries))


def read_recovered_state(directory: Path) -> ClusterState:
    """The state with which a writer would start; changes no file. Raises as JournaledStateReader.

    The end of the acknowledged lines is not synced, so after a power failure a follower may miss the last change.
    """
    path = directory / STATE_FILE
    if file_signature(path) is None:
        raise Missing(f"{path}, the control state, does not exist")
    state, position = _read_state(path, state_file.StateCodec())
    try:
        lines = None if position.is_at_end else read_lines(journal_path(path), position.journal_id, position.offset)
        if lines is None or lines.journal_id != position.journal_id:
            return state
        return _replay(state, _entries_before_break(decode_entries(lines.data)[0]))
    except Corrupt as error:
        raise _journal_error(path, error) from error


class JournaledStateReader:
    """Follows the acknowledged state in `state`. Not thread-safe."""

    def __init__(self, path: Path) -> None:
        """Raises Missing without a state, Unavailable, and Corrupt with a text that says how to recover."""
        self._path, self._journal = path, journal_path(path)
        self._codec = state_file.StateCodec()
        self._read_signatures = self._signatures()
        if self._read_signatures[0] is None:
            raise Missing(f"{path}, the control state, does not exist")
        self.state, self._position = _read_state(path, self._codec)

    def is_stale(self) -> bool:
        """Whether the files may have changed. Costs two stats."""
        return not self._position.is_at_end or self._signatures() != self._read_signatures

    def refresh(self) -> None:
        """Read the newest state. Raises Corrupt, Unavailable, and keeps the old state then."""
        signatures = self._signatures()  # before the read, so that a change meanwhile is found by the next call
        if signatures[0] is None:
            return
        state, self._position = self._follow_journal(signatures[0]) or _read_state(self._path, self._codec)
        if state is not self.state and (state.version != self.state.version or state != self.state):
            self.state = state
        self._read_signatures = signatures

    def _follow_journal(self, document: FileSignature) -> tuple[ClusterState, _ReadPosition] | None:
        """The newest state from new journal entries alone. None when the document must be read too."""
        position = self._position
        try:
            lines = read_lines(self._journal, position.journal_id, position.offset)
            if lines is None:
                return None
            entries: Sequence[JournalEntry] | None = lines.acknowledged_entries()
            if entries is not None and lines.journal_id != position.journal_id:
                entries = self._entries_after_own_state(entries)
            if entries is None or any(entry.is_break for entry in entries):
                return None
            state, lineage = _replay(self.state, entries), position.lineage.after(entries)
        except Corrupt as error:
            raise _journal_error(self._path, error) from error
        if document != self._read_signatures[0] and state_file.file_checksum(self._path) != lineage.checksum:
            return None  # the document was replaced by hand
        return state, _position_after(lineage, lines)

    def _entries_after_own_state(self, entries: Sequence[JournalEntry]) -> Sequence[JournalEntry] | None:
        """The entries of a whole journal that continue `state`. None when the journal does not lead to `state`."""
        lineage = self._position.lineage
        rest = entries_after_document(entries, lineage.checksum)
        if rest is None:
            return None
        applied = list(takewhile(lambda entry: not entry.marked_checksum and entry.version <= self.state.version, rest))
        return rest[len(applied) :] if _Lineage(lineage.checksum).after(applied) == lineage else None

    def _signatures(self) -> tuple[FileSignature | None, FileSignature | None]:
        return file_signature(self._path), file_signature(self._journal)


class JournaledStateWriter:
    """Writes document and journal, in the only process that does. Not thread-safe."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._codec = state_file.StateCodec()
        self._state: ClusterState | None = None  # the newest durable one
        self._checksum = ""  # of the present document
        self._journal: StateJournal | None = None
        self._has_new_entries = False  # whether the journal has changes that the document has not
        self._compact_at = 0  # the length of the journal at which the document is rewritten
        self._erased_keys = 0  # destroyed KMS keys of which no file is known to have material

    def read(self) -> ClusterState:
        """Read the state, to continue it. Raises Unavailable, and Corrupt with a text that says how to recover."""
        state, self._checksum = state_file.load_with_checksum(self._path, self._codec)
        try:
            lines = read_lines(journal_path(self._path))
            entries, end = ([], 0) if lines is None else decode_entries(lines.data)
            if lines is not None and end < lines.acknowledged:
                raise Corrupt(f"invalid line at byte {HEADER_BYTES + end}")
            # Complete lines may have been acknowledged just before a crash, incomplete ones were not.
            rest = entries_after_document(entries, self._checksum)
            if rest is not None:
                state = _replay(state, _entries_before_break(rest))
        except Corrupt as error:
            raise _journal_error(self._path, error) from error
        if rest is not None and not any(entry.marked_checksum for entry in rest):
            with state_file.translating_write_errors(journal_path(self._path)):
                self._journal = StateJournal(journal_path(self._path), HEADER_BYTES + end)
                self._has_new_entries = bool(rest)
            self._set_compaction_point(HEADER_BYTES + end - len(encode_entries(rest)), self._path.stat().st_size)
        self._state = state
        return state

    def append(self, state: ClusterState, entries: Sequence[JournalEntry]) -> None:
        """Write the entries that lead from the newest state to `state`. Durable on return.

        Raises Full, Unavailable; the old state remains valid then.
        """
        assert self._state is not None
        if state.is_finalized and not self._state.is_finalized:  # older releases check only the level of the document
            self.replace(state)
            self._compact()  # so that the previous document and the journal give the whole state again
            return
        if self._journal is None:
            self._write(self._state, breaks=False)
        journal = self._journal
        assert journal is not None
        try:
            with state_file.translating_write_errors(self._path):
                journal.append(entries)
        except StoreError:
            self._close_journal()
            raise
        self._state, self._has_new_entries = state, True
        if journal.end >= self._compact_at:
            self._compact()
        self._erase_destroyed_keys()

    def replace(self, state: ClusterState) -> None:
        """Write a state that does not follow from the newest one. Durable on return. Raises Full, Unavailable."""
        self._write(state, breaks=True)
        self._erase_destroyed_keys()

    def repair(self) -> bool:
        """Write the newest state again if the files no longer have it; whether it did. Raises Full, Unavailable."""
        if self._state is None or self._is_intact():
            return False
        self._checksum = ""  # nothing of the damaged journal is kept
        self._write(self._state, breaks=False)
        return True

    def signatures(self) -> tuple[FileSignature | None, FileSignature | None]:
        """Of document and journal. Raises Unavailable."""
        return file_signature(self._path), file_signature(journal_path(self._path))

    def _is_intact(self) -> bool:
        """Whether the files still have the newest state, by their checksums. Raises Unavailable."""
        try:
            document = self._path.read_bytes()
            state_file.verify_checksum(document)
            lines = read_lines(journal_path(self._path)) if self._journal is not None else None
            entries = [] if lines is None else lines.acknowledged_entries()
        except (FileNotFoundError, Corrupt):
            return False
        except OSError as error:
            raise Unavailable(f"{self._path}: {error.strerror}") from error
        if state_file.document_checksum(document) != self._checksum:
            return False
        if self._journal is None:
            return True
        is_whole = lines is not None and HEADER_BYTES + lines.acknowledged == self._journal.end
        return is_whole and bool(entries) and self._journal.is_at(journal_path(self._path))

    def close(self) -> None:
        """Write the newest state as a document if possible, since earlier releases read only that, and close."""
        if self._journal is not None:
            self._erase_destroyed_keys()
        if self._journal is not None and self._has_new_entries:
            self._compact()
        self._close_journal()

    def _erase_destroyed_keys(self) -> None:
        """Write two documents, since the journal and the previous document reach back by one. After a failure or a
        crash, the next change or `close` does it."""
        assert self._state is not None
        destroyed = destroyed_key_count(self._state)
        if destroyed != self._erased_keys:
            with warn_on_error(
                "destroyed KMS keys not erased from the control state", StoreError, path=str(self._path)
            ):
                self._write(self._state, breaks=False)
                self._write(self._state, breaks=False)
                self._erased_keys = destroyed

    def _compact(self) -> None:
        assert self._state is not None
        try:
            self._write(self._state, breaks=False)
        except StoreError:
            # Nothing is lost: the journal has every change. The next attempt comes when it has grown as much again.
            if self._journal is not None:
                self._set_compaction_point(self._journal.end, 0)

    def _write(self, state: ClusterState, *, breaks: bool) -> None:
        """Write a new document. `breaks`: its state does not follow from the last one.

        A new journal is written first. It also has the entries since the old document, so that readers of the old
        document can follow, and the old document can still be used for a recovery.
        """
        document = self._codec.encode(state)
        checksum = state_file.document_checksum(document)
        lines = encode_entries([*self._entries_since_document(), document_mark(state.version, checksum, breaks=breaks)])
        journal = journal_path(self._path)
        with state_file.translating_write_errors(self._path):
            try:
                state_file.replace_file(journal, encode_journal(lines))
            except OSError:
                # If only the sync of the directory failed, the open journal is deleted and must get no more entries.
                if self._journal is not None and not self._journal.is_at(journal):
                    self._close_journal()
                raise
            self._close_journal()
            self._journal = StateJournal(journal, HEADER_BYTES + len(lines))
            try:
                state_file.replace_file(self._path, document, keep=True)
            except OSError:
                if breaks:
                    self._close_journal()  # otherwise the old document and the new journal are complete together
                raise
        self._state, self._checksum, self._has_new_entries = state, checksum, False
        self._set_compaction_point(HEADER_BYTES + len(lines), len(document))

    def _entries_since_document(self) -> Sequence[JournalEntry]:
        """The mark of the present document, and the commands after it."""
        if not self._checksum:
            return ()
        try:
            lines = read_lines(journal_path(self._path))
            entries = [] if lines is None else lines.acknowledged_entries()
        except StoreError:
            return ()
        rest = entries_after_document(entries, self._checksum)
        if rest is None:
            return [document_mark(0, self._checksum)]
        commands = [entry for entry in _entries_before_break(rest) if not entry.marked_checksum]
        return [entries[len(entries) - len(rest) - 1], *commands]

    def _set_compaction_point(self, begin: int, document_bytes: int) -> None:
        self._compact_at = begin + max(STATE_JOURNAL_BYTES_MIN, document_bytes // STATE_FILE_BYTES_PER_JOURNAL_BYTE)

    def _close_journal(self) -> None:
        if self._journal is not None:
            self._journal.close()
            self._journal = None
