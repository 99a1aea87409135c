"""Log, vote and snapshots on disk; entries and messages between members as bytes.

- `journal`: batches, each one write and one fdatasync. A batch is its magic number, its offset in the file, length and
  CRC-32 of its operations, the CRC-32 of these four fields, then the operations.
- `vote`: the term and this node's vote in it.
- `snapshot`: the state as of one entry, and the members at that entry.
- `incarnation`, `incarnations`: random ids of this directory and of the other members' directories.

Only the last batch can be cut short by a crash, because the one before it was durable when it began. So an invalid
batch is dropped if it is the last one and was written incompletely (short, or with a sector of zeros). Any other one
may have acknowledged entries, and raises RaftCorrupt.

Manual: docs/internals/cluster.md.
"""

import json
import os
import struct
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Any, Final, NoReturn, Protocol, overload

from app.adapters.raft.types import NotBootstrapped, RaftCorrupt, StartMode
from app.core import limits
from app.runtime.durable_files import make_directory, write_durably, write_whole


class RaftDisk(Protocol):
    """The files of one node, by name. Every write is durable on return. All methods raise OSError.

    After a failed `append` the end of the file is undefined.
    """

    def read(self, name: str) -> bytes | None:
        """The whole file, None when it does not exist."""

    def replace(self, name: str, data: bytes) -> None:
        """Write the whole file atomically: a crash leaves the old or the new one."""

    def append(self, name: str, data: bytes) -> None:
        """Append to an existing file."""

    def truncate(self, name: str, size: int) -> None:
        """Cut a file to `size` bytes."""

    def close(self) -> None: ...


class DirectoryDisk:
    """A directory. The caller holds its lock, so that only one process uses it.

    Files are opened relative to the directory's descriptor. If another directory is created at the same path, for
    another manager, it is not touched.
    """

    def __init__(self, path: Path) -> None:
        make_directory(path, 0o700, parents=True)
        self._directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        self._open: dict[str, int] = {}

    def read(self, name: str) -> bytes | None:
        """See RaftDisk."""
        try:
            with os.fdopen(self._open_fd(name, os.O_RDONLY), "rb") as file:
                return file.read()
        except FileNotFoundError:
            return None

    def replace(self, name: str, data: bytes) -> None:
        """See RaftDisk. Writes a new file, syncs it, renames it, and syncs the directory."""
        self._close_file(name)
        write_durably(Path(name), data, suffix=".new", dir_fd=self._directory)

    def append(self, name: str, data: bytes) -> None:
        """See RaftDisk. One write and one fdatasync."""
        fd = self._open.get(name)
        if fd is None:
            fd = self._open[name] = self._open_fd(name, os.O_WRONLY | os.O_APPEND)
        write_whole(fd, data)
        os.fdatasync(fd)

    def truncate(self, name: str, size: int) -> None:
        """See RaftDisk."""
        fd = self._open_fd(name, os.O_WRONLY)
        try:
            os.ftruncate(fd, size)
            os.fsync(fd)
        finally:
            os.close(fd)

    def close(self) -> None:
        """Close all files."""
        for name in list(self._open):
            self._close_file(name)
        if self._directory >= 0:
            os.close(self._directory)
            self._directory = -1

    def _open_fd(self, name: str, flags: int) -> int:
        return os.open(name, flags | os.O_CLOEXEC, 0o600, dir_fd=self._directory)

    def _close_file(self, name: str) -> None:
        fd = self._open.pop(name, None)
        if fd is not None:
            os.close(fd)


# Snapshots.


SNAPSHOT_NAME: Final = "snapshot"
REPLACE_MACHINE: Final = "Under `zapfs node`, replace the machine; see docs/reference/cluster.md. With separate roles,"
REMEDY: Final = (
    f"do not delete any files in this directory while the other managers still have their data. {REPLACE_MACHINE} "
    "remove this manager from the cluster, then join it again with an empty directory and a NEW node id"
)
_MAGIC: Final = b"ZAPFRS01"
_LENGTH: Final = struct.Struct("<I")


@dataclass(frozen=True, slots=True)
class RaftSnapshot:
    """A Raft snapshot: `state` after the entry at `index`, which has `term`, and the members (id -> address) at that
    entry."""

    index: int
    term: int
    members: Mapping[str, str]
    state: bytes


def encode_snapshot(snapshot: RaftSnapshot) -> bytes:
    """The bytes of a snapshot, in the file and in transfers."""
    fields = {"index": snapshot.index, "term": snapshot.term, "members": dict(snapshot.members)}
    head = json.dumps(fields, separators=(",", ":")).encode()
    rest = _LENGTH.pack(len(head)) + head + snapshot.state
    return _MAGIC + sha256(rest).digest() + rest


def decode_snapshot(data: bytes) -> RaftSnapshot:
    """The snapshot from its bytes. Raises RaftCorrupt."""
    rest = data[40:]
    if data[:8] != _MAGIC or len(rest) < 4 or sha256(rest).digest() != data[8:40]:
        raise RaftCorrupt(f"the Raft snapshot is damaged (checksum mismatch); {REMEDY}")
    (size,) = _LENGTH.unpack_from(rest)
    try:
        head = json.loads(rest[4 : 4 + size])
        members = parsed_members(json.dumps(head["members"]).encode())
        return RaftSnapshot(int(head["index"]), int(head["term"]), members, rest[4 + size :])
    except (ValueError, KeyError, TypeError, BadMessage) as error:
        raise RaftCorrupt(f"the Raft snapshot has an invalid header ({error}); {REMEDY}") from error


# Incarnations: each directory has a random id, so that a member that lost its disk cannot vote again under its name.


_OWN = "incarnation"
_SEEN = "incarnations"
_BYTES = 16
_LOST = "lost"  # no directory has this id


class Incarnations:
    """The incarnations this node knows. `own`: of its own directory, written there before any other file.

    Used by the Raft thread only. Raises OSError, RaftCorrupt.
    """

    def __init__(self, disk: RaftDisk, entropy: Callable[[int], bytes]) -> None:
        self._disk = disk
        own = disk.read(_OWN)
        if own is None:
            own = entropy(_BYTES).hex().encode()
            disk.replace(_OWN, own)
        self.own = own.decode("ascii", "replace")
        try:
            self._seen: dict[str, str] = json.loads(disk.read(_SEEN) or b"{}")
        except ValueError as error:
            raise RaftCorrupt(f"the file {_SEEN} of the Raft directory is damaged; {REMEDY}") from error

    def known_incarnation(self, node_id: str) -> str:
        """The incarnation of a member, "" when it is not known yet."""
        return self._seen.get(node_id, "")

    def is_consistent(self, node_id: str, incarnation: str) -> bool:
        """False when the member is known by another incarnation."""
        return self._seen.get(node_id, incarnation) == incarnation

    def remember(self, node_id: str, incarnation: str) -> None:
        """Store the incarnation of a member that is not known yet. Durable on return. Raises OSError."""
        if node_id in self._seen or len(self._seen) >= limits.RAFT_INCARNATIONS_MAX:
            return
        self._store({**self._seen, node_id: incarnation})

    def refuse(self, node_ids: Iterable[str]) -> None:
        """Never accept these members again, whatever their directories. Durable on return. Raises OSError."""
        self._store({**self._seen, **dict.fromkeys(node_ids, _LOST)})

    def _store(self, seen: dict[str, str]) -> None:
        self._disk.replace(_SEEN, json.dumps(seen).encode())
        self._seen = seen


# Messages between members, and entries of the log, as bytes.


Entry = tuple[bytes, int, int]
Message = dict[str, Any]

COMMAND_ENTRY: Final = b"\x00"  # the first byte of an entry, with pysyncobj's numbers
NO_OP_ENTRY: Final = b"\x01"
MEMBERS_ENTRY: Final = b"\x02"


_NUMBER_MAX: Final = 1 << 62
_FIELDS: Final[Mapping[str, Mapping[str, type]]] = {
    "hello": {"id": str, "address": str, "incarnation": str, "yours": str},
    "pre_vote": {"term": int, "last_log_index": int, "last_log_term": int, "round": int},
    "pre_vote_granted": {"term": int, "round": int},
    "request_vote": {"term": int, "last_log_index": int, "last_log_term": int},
    "response_vote": {"term": int},
    "append": {"term": int, "seq": int, "commit": int, "prev_index": int, "prev_term": int, "entries": list},
    "ack": {"term": int, "seq": int, "ok": bool, "index": int},
    "snapshot": {"term": int, "seq": int, "index": int, "offset": int, "total": int, "data": bytes},
    "snapshot_ack": {"term": int, "seq": int, "index": int, "offset": int},
    "newer_term": {"term": int},
    "timeout_now": {"term": int},
}


class BadMessage(ValueError):
    """An invalid message. Its connection is closed."""


def encode_message(message: Message, padding: int = 0) -> bytes:
    """The bytes of one message. `padding`: spaces after its JSON header, which every release ignores."""
    head, tail = dict(message), b""
    if "entries" in head:
        head["entries"] = [[len(command), index, term] for command, index, term in message["entries"]]
        tail = b"".join(command for command, _, _ in message["entries"])
    if "data" in head:
        tail = message["data"]
        head["data"] = len(tail)
    text = json.dumps(head, separators=(",", ":")).encode() + b" " * padding
    return _LENGTH.pack(len(text)) + text + tail


def decode_message(data: bytes) -> Message:
    """The message, with all its fields present and of the right types. Raises BadMessage."""
    try:
        (size,) = _LENGTH.unpack_from(data)
        head = json.loads(data[4 : 4 + size])
    except (struct.error, ValueError, RecursionError) as error:
        raise BadMessage(f"the header is invalid: {error}") from error
    tail = data[4 + size :]
    kind = head.get("type") if isinstance(head, dict) else None
    fields = _FIELDS.get(kind) if isinstance(kind, str) else None
    if fields is None or head.keys() != {"type", *fields}:
        raise BadMessage(f"a message of type {str(kind)[:32]!r} does not have these fields")
    for name, field_type in fields.items():
        head[name] = _field(head[name], field_type, tail)
    if tail and not {list, bytes} & set(fields.values()):
        raise BadMessage("unexpected bytes after the header")
    return head  # type: ignore[no-any-return]


def _field(value: Any, field_type: type, tail: bytes) -> Any:
    if field_type is list:
        return _entries(value, tail)
    if field_type is bytes:
        if value != len(tail) or not _is_number(value):
            raise BadMessage("the data length does not match the header")
        return tail
    if field_type is int:
        if not _is_number(value):
            raise BadMessage("a number is out of range")
    elif not isinstance(value, field_type):
        raise BadMessage("a field has the wrong type")
    return value


def _entries(value: Any, tail: bytes) -> list[Entry]:
    if not isinstance(value, list):
        raise BadMessage("the entries are not a list")
    entries: list[Entry] = []
    at = 0
    for item in value:
        if not (isinstance(item, list) and len(item) == 3 and all(map(_is_number, item))) or item[0] < 1:
            raise BadMessage("an entry is not a length, an index and a term")
        entries.append((tail[at : at + item[0]], item[1], item[2]))
        at += item[0]
    if at != len(tail):
        raise BadMessage("the entry lengths do not match the header")
    return entries


def _is_number(value: Any) -> bool:
    return type(value) is int and 0 <= value <= _NUMBER_MAX


def members_command(members: Mapping[str, str]) -> bytes:
    """The entry that sets the members (id -> address). It has the whole list, not a difference."""
    return MEMBERS_ENTRY + json.dumps(dict(sorted(members.items())), separators=(",", ":")).encode()


def members_of(command: bytes) -> dict[str, str] | None:
    """The members that an entry sets, None when it is of another kind. Raises BadMessage."""
    return parsed_members(command[1:]) if command[:1] == MEMBERS_ENTRY else None


def parsed_members(text: bytes) -> dict[str, str]:
    """Members (id -> address) from a JSON object. Raises BadMessage."""
    try:
        members = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise BadMessage(f"the members are not JSON: {error}") from error
    if not isinstance(members, dict) or len(members) > limits.RAFT_MEMBERS_MAX + 1:
        raise BadMessage("the members are not a JSON object, or too many")
    if not all(isinstance(value, str) for value in members.values()):
        raise BadMessage("a member's address is not a string")
    return members


# The log and the vote.


LOG_NAME: Final = "journal"
VOTE_NAME: Final = "vote"
LOG_MAGIC: Final = b"ZAPFRJ01"
_HEAD: Final = struct.Struct("<4sQII")  # magic, offset in the file, length and CRC of the operations
_HEAD_BYTES: Final = _HEAD.size + 4  # and the CRC of that
_BATCH_MAGIC: Final = b"\xf5ZB\x01"
_OPERATION: Final = struct.Struct("<BIQQ")  # kind, length of the command, index, term
_SECTOR: Final = 512
_ADD, _CUT = 1, 2


class Journal:
    """The entries from `first` to `last`, in memory and on disk. Replaces pysyncobj's journal. Not thread-safe.

    Changes are durable after `sync`, which must come before any response that depends on them. `die` is called when the
    disk fails: the file's content is unknown then, and a second sync could succeed without the data
    (https://www.usenix.org/conference/atc20/presentation/rebello).
    """

    def __init__(self, disk: RaftDisk, die: Callable[[str], NoReturn]) -> None:
        self._disk = disk
        self._die = die
        self._entries: list[Entry] = []
        self._pending: list[bytes] = []
        self._end = 0
        self._term, self._voted = _read_vote(disk)
        data = disk.read(LOG_NAME)
        if data is not None:
            self._open(data)

    def exists(self) -> bool:
        """Whether the node has a log. Without one it has never voted or acknowledged anything."""
        return self._end > 0

    def create(self, entries: list[Entry]) -> None:
        """Replace the log by these entries, at least one."""
        self._entries = list(entries)
        self._rewrite()

    # --- called by pysyncobj, under its names

    def add(self, command: bytes, index: int, term: int) -> None:
        """Append an entry."""
        self._entries.append((command, index, term))
        self._pending.append(_OPERATION.pack(_ADD, len(command), index, term) + command)

    def __len__(self) -> int:
        return len(self._entries)

    @overload
    def __getitem__(self, at: int) -> Entry: ...
    @overload
    def __getitem__(self, at: slice) -> list[Entry]: ...
    def __getitem__(self, at: int | slice) -> Entry | list[Entry]:
        return self._entries[at]

    def setCurrentTerm(self, term: int, voted_for: str | None) -> None:  # noqa: N802 - the library's name
        """Store term and vote. Durable on return: a node that forgets its vote could vote twice in a term."""
        body = json.dumps({"term": term, "voted_for": voted_for}).encode()
        try:
            self._disk.replace(VOTE_NAME, b"%08x" % zlib.crc32(body) + body)
        except OSError as error:
            self._die(f"term and vote could not be written: {error}")
        self._term, self._voted = term, voted_for

    def getCurrentTerm(self) -> int:  # noqa: N802
        """The current term."""
        return self._term

    def getVotedForNodeId(self) -> str | None:  # noqa: N802
        """The node that got this node's vote in the current term."""
        return self._voted

    def setRaftCommitIndex(self, index: int) -> None:  # noqa: N802
        """Does nothing: after a start the commit index comes from the leader."""

    def getRaftCommitIndex(self) -> int:  # noqa: N802
        """The index of the first entry. It is always committed: it ends a snapshot, or every member began with it."""
        return self._entries[0][1]

    def onOneSecondTimer(self) -> None:  # noqa: N802
        """Does nothing."""

    def _destroy(self) -> None:
        self._disk.close()

    # --- called by raft.py

    @property
    def first(self) -> int:
        """The index of the oldest entry in the log."""
        return self._entries[0][1]

    @property
    def last(self) -> int:
        """The index of the newest entry."""
        return self._entries[-1][1]

    def entry(self, index: int) -> Entry | None:
        """The entry at `index`, None when the log does not have it."""
        at = index - self._entries[0][1]
        return self._entries[at] if 0 <= at < len(self._entries) else None

    def truncate_from(self, index: int) -> None:
        """Remove the entries from `index` on, because the leader has others there."""
        del self._entries[index - self.first :]
        self._pending.append(_OPERATION.pack(_CUT, 0, index, 0))

    def forget_before(self, index: int) -> None:
        """Remove the entries before `index`, which are in a durable snapshot. Writes a new file."""
        if index > self.first:
            self._entries = self._entries[index - self.first :]
            self._rewrite()

    def reset(self, index: int, term: int, head: bytes) -> None:
        """Begin the log at the last entry of a snapshot. Later entries stay only if the log has that same entry."""
        present = self.entry(index)
        if present is not None and present[2] == term:
            self.forget_before(index)
            self.sync()
        else:
            self.create([(head, index, term)])

    def sync(self) -> None:
        """Make all changes durable, with one write and one fdatasync."""
        if not self._pending:
            return
        batch = _encode_batch(b"".join(self._pending), self._end)
        self._pending.clear()
        try:
            self._disk.append(LOG_NAME, batch)
        except OSError as error:
            self._die(f"the Raft journal could not be written: {error}")
        self._end += len(batch)

    # --- files

    def _rewrite(self) -> None:
        self._pending.clear()
        operations = b"".join(_OPERATION.pack(_ADD, len(c), index, term) + c for c, index, term in self._entries)
        data = LOG_MAGIC + _encode_batch(operations, len(LOG_MAGIC))
        try:
            self._disk.replace(LOG_NAME, data)
        except OSError as error:
            self._die(f"the Raft journal could not be rewritten: {error}")
        self._end = len(data)

    def _open(self, data: bytes) -> None:
        if data[: len(LOG_MAGIC)] != LOG_MAGIC:
            raise RaftCorrupt(f"the Raft journal has an invalid header; {REMEDY}")
        at = len(LOG_MAGIC)
        while at < len(data):
            operations = _batch_operations(data, at)
            if operations is None:
                if at == len(LOG_MAGIC) or not _is_torn_write(data, at):
                    raise RaftCorrupt(f"the Raft journal is damaged at byte {at} of {len(data)}; {REMEDY}")
                self._disk.truncate(LOG_NAME, at)
                break
            self._replay(operations)
            at += _HEAD_BYTES + len(operations)
        self._end = at
        if not self._entries:
            raise RaftCorrupt(f"the Raft journal is empty; {REMEDY}")

    def _replay(self, operations: bytes) -> None:
        for kind, index, term, command in _operations(operations):
            following = self._entries[-1][1] + 1 if self._entries else index
            if kind == _ADD and index == following:
                self._entries.append((command, index, term))
            elif kind == _CUT and self._entries and self._entries[0][1] < index < following:
                del self._entries[index - self._entries[0][1] :]
            else:
                raise RaftCorrupt(f"the Raft journal is damaged: entry {index} is out of order; {REMEDY}")


def _encode_batch(operations: bytes, offset: int) -> bytes:
    head = _HEAD.pack(_BATCH_MAGIC, offset, len(operations), zlib.crc32(operations))
    return head + zlib.crc32(head).to_bytes(4, "little") + operations


def _batch_head(data: bytes, at: int) -> tuple[int, int] | None:
    """Length and CRC of the operations of the batch at an offset, None when its head is invalid."""
    head = data[at : at + _HEAD.size]
    if data[at + _HEAD.size : at + _HEAD_BYTES] != zlib.crc32(head).to_bytes(4, "little") or len(head) < _HEAD.size:
        return None
    magic, offset, length, crc = _HEAD.unpack(head)
    return (length, crc) if magic == _BATCH_MAGIC and offset == at and length else None


def _batch_operations(data: bytes, at: int) -> bytes | None:
    """The operations of the batch at an offset, None when it is invalid."""
    head = _batch_head(data, at)
    if head is None:
        return None
    operations = data[at + _HEAD_BYTES : at + _HEAD_BYTES + head[0]]
    return operations if len(operations) == head[0] and zlib.crc32(operations) == head[1] else None


def _is_torn_write(data: bytes, at: int) -> bool:
    """Whether the invalid bytes from an offset on can be a batch that a crash cut short.

    True when no valid batch follows, and the file ends before the batch does or has a sector of zeros.
    """
    following = data.find(_BATCH_MAGIC, at + 1)
    while following >= 0:
        if _batch_operations(data, following) is not None:
            return False
        following = data.find(_BATCH_MAGIC, following + 1)
    head = _batch_head(data, at)
    if len(data) - at < _HEAD_BYTES or (head is not None and at + _HEAD_BYTES + head[0] > len(data)):
        return True
    return any(not any(sector) for sector in _sectors(data, at))


def _sectors(data: bytes, at: int) -> Iterator[bytes]:
    """The data from an offset on, by sectors, which a disk writes atomically."""
    while at < len(data):
        end = (at // _SECTOR + 1) * _SECTOR
        yield data[at:end]
        at = end


def _operations(data: bytes) -> Iterator[tuple[int, int, int, bytes]]:
    at = 0
    while at < len(data):
        kind, length, index, term = _OPERATION.unpack_from(data, at)
        at += _OPERATION.size
        yield kind, index, term, data[at : at + length]
        at += length


def _read_vote(disk: RaftDisk) -> tuple[int, str | None]:
    data = disk.read(VOTE_NAME)
    if data is None:
        return 0, None
    if data[:8] != b"%08x" % zlib.crc32(data[8:]):
        raise RaftCorrupt(f"the Raft vote file is damaged (checksum mismatch); {REMEDY}")
    body = json.loads(data[8:])
    return body["term"], body["voted_for"]


def open_log(
    disk: RaftDisk, die: Callable[[str], NoReturn], start: StartMode, members: Mapping[str, str]
) -> tuple[Journal, RaftSnapshot | None]:
    """Open or create a node's log, and read its snapshot. `members`: of a new cluster (BOOTSTRAP).

    Raises RaftCorrupt, and NotBootstrapped when the directory is empty and `start` is RESUME.
    """
    journal = Journal(disk, die)
    data = disk.read(SNAPSHOT_NAME)
    snapshot = None if data is None else decode_snapshot(data)
    if not journal.exists():
        if snapshot is not None or journal.getCurrentTerm() > 0:
            raise RaftCorrupt(f"the Raft journal is missing, but there is a vote or a snapshot; {REMEDY}")
        _begin(journal, start, members)
    elif disk.read(VOTE_NAME) is None:
        raise RaftCorrupt(f"the Raft vote file is missing; {REMEDY}")
    if snapshot is not None:
        _reconcile(journal, snapshot)
    elif journal.first != 1:
        raise RaftCorrupt(f"the Raft snapshot is missing, and the journal begins at entry {journal.first}; {REMEDY}")
    return journal, snapshot


def _begin(journal: Journal, start: StartMode, members: Mapping[str, str]) -> None:
    if start is StartMode.RESUME:
        raise NotBootstrapped(
            f"this manager's directory is empty. {REPLACE_MACHINE} create a cluster with --bootstrap, or join one with "
            "--join. A manager whose disk was lost must join under a NEW node id, because the old id may have voted"
        )
    journal.setCurrentTerm(0, None)
    journal.create([(members_command(members) if start is StartMode.BOOTSTRAP else NO_OP_ENTRY, 1, 0)])


def _reconcile(journal: Journal, snapshot: RaftSnapshot) -> None:
    """Finish the installation of a leader's snapshot that a crash interrupted.

    The journal is replaced after the snapshot. If it does not have the snapshot's last entry, it is still the old one.
    """
    if journal.first > snapshot.index:
        raise RaftCorrupt(
            f"the Raft journal begins at {journal.first}, after the snapshot at {snapshot.index}; {REMEDY}"
        )
    last_entry = journal.entry(snapshot.index)
    if last_entry is None or last_entry[2] != snapshot.term:
        journal.reset(snapshot.index, snapshot.term, members_command(snapshot.members))
