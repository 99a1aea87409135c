"""The journal of a device: the checkpoint that its index must have, and the deletions since that checkpoint.

A power failure reverts the index to its last checkpoint. Without the journal, a record that was deleted later would
count as present again. An entry only names a record that must be examined, so an outdated one is harmless.

The file is overwritten in place, so that deletions work on a full file system. While a full disk prevents checkpoints,
it grows into space that is allocated beyond its end. Functions block and raise OSError. Format:
docs/internals/device-index.md.
"""

import os
import struct
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Final

import xxhash

from app.adapters.storage import system_calls
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.segment_format import RecordLocation
from app.core.model import BlobId
from app.runtime import disk_space
from app.runtime.durable_files import write_whole

DELETIONS_MAX: Final = 256  # between two checkpoints; a recovery makes about two reads for each
TOKEN_BYTES: Final = 16
LOCK_FILE: Final = "journal.lock"

_MAGIC: Final = b"ZAPFSJNL"
_HEADER: Final = struct.Struct(f">8s{TOKEN_BYTES}sH??")
_ENTRY: Final = struct.Struct(">16sQQI")
_EXTENDED_AT: Final = 64  # the number of all entries, if it exceeds DELETIONS_MAX, and a checksum
_ENTRIES_AT: Final = 512
_EXTENDED_ENTRIES_MAX: Final = 65_535  # beyond this, a rebuild is faster than a recovery

_FIXED_BYTES: Final = _ENTRIES_AT + DELETIONS_MAX * _ENTRY.size
JOURNAL_RESERVED_BYTES: Final = 4_096 * _ENTRY.size

Deletion = tuple[BlobId, RecordLocation]


class DeviceJournal:
    """The locked journal. Changed attributes are stored by `write`.

    `token`: identifies the last checkpoint; zeros if the file is missing or damaged. `is_unfinished`: a deletion may
    have been interrupted. `has_overflowed`: some deletions since the checkpoint are not listed.
    """

    def __init__(self, fd: int, device: DeviceFiles) -> None:
        self._fd = fd
        self._device = device
        data = os.pread(fd, _FIXED_BYTES, 0)
        header = data[: _HEADER.size]
        self.is_valid = len(data) == _FIXED_BYTES and data[_HEADER.size : _HEADER.size + 8] == _checksum(header)
        fields = _HEADER.unpack(header if self.is_valid else bytes(_HEADER.size))
        _, self.token, count, self.is_unfinished, self.has_overflowed = fields
        self._entries = data[_ENTRIES_AT : _ENTRIES_AT + count * _ENTRY.size]
        extended = int.from_bytes(data[_EXTENDED_AT : _EXTENDED_AT + 2])
        if self.has_overflowed and data[_EXTENDED_AT:].startswith(_encode_extension(header, extended)):
            entries = os.pread(fd, extended * _ENTRY.size, _ENTRIES_AT)
            if len(entries) == extended * _ENTRY.size:
                self._entries = entries
                self.has_overflowed = False

    def __len__(self) -> int:
        return len(self._entries) // _ENTRY.size

    def deletions(self) -> list[Deletion]:
        return [(blob_id, RecordLocation(*place)) for blob_id, *place in _ENTRY.iter_unpack(self._entries)]

    def add(self, deletions: Sequence[Deletion]) -> None:
        """Append up to DELETIONS_MAX entries. If the file cannot grow, the earlier ones are dropped."""
        entries = b"".join(_ENTRY.pack(key, at.segment_id, at.offset, at.length) for key, at in deletions)
        if len(self) + len(deletions) > DELETIONS_MAX and not self._extend(entries):
            self._entries = b""
            self.has_overflowed = True
            self._write_header()  # before the dropped entries are overwritten
            self._device.sync(self._fd)
        self._entries += entries

    def withdraw(self, count: int) -> None:
        """Drop the entries that were added last, because their records were left unchanged."""
        self._entries = self._entries[: (len(self) - count) * _ENTRY.size]

    def _extend(self, entries: bytes) -> bool:
        """Store entries durably after the others, before the header counts them. False if there is no room."""
        if self.has_overflowed or len(self) + len(entries) // _ENTRY.size > _EXTENDED_ENTRIES_MAX:
            return False
        try:
            write_whole(self._fd, entries, _ENTRIES_AT + len(self._entries))
            self._device.sync(self._fd)
        except OSError as error:
            if not system_calls.is_full(error):
                raise
            return False
        return True

    def clear(self) -> None:
        """Drop the entries after a checkpoint, unless some of them have not reached the index."""
        self.has_overflowed = False
        if not self.is_unfinished:
            self._entries = b""

    def write(self, *, sync: bool = True) -> None:
        if system_calls.allocated_bytes(self._fd) < JOURNAL_RESERVED_BYTES:
            disk_space.reserve(self._fd, 0, JOURNAL_RESERVED_BYTES)
        entries = self._entries[: _FIXED_BYTES - _ENTRIES_AT]
        write_whole(self._fd, (self._encode_header() + entries).ljust(_FIXED_BYTES, b"\0"), 0)
        if sync:
            self._device.sync(self._fd)

    def _write_header(self) -> None:
        write_whole(self._fd, self._encode_header(), 0)

    def _encode_header(self) -> bytes:
        """The first sector. To release 0.4.0, an extended journal is one that has overflowed."""
        is_extended = len(self) > DELETIONS_MAX
        count = min(len(self), DELETIONS_MAX)
        header = _HEADER.pack(_MAGIC, self.token, count, self.is_unfinished, self.has_overflowed or is_extended)
        extension = _encode_extension(header, len(self)) if is_extended and not self.has_overflowed else b""
        return ((header + _checksum(header)).ljust(_EXTENDED_AT, b"\0") + extension).ljust(_ENTRIES_AT, b"\0")


@contextmanager
def locked_journal(device: DeviceFiles) -> Iterator[DeviceJournal]:
    """Wait until no other deletion or checkpoint runs on the device.

    The lock is on another file, which `recovery.abandon_locks` can remove.
    """
    with ExitStack() as files:
        for name in (LOCK_FILE, "journal"):
            fd = os.open(device.files / name, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            files.callback(os.close, fd)
            if name == LOCK_FILE:
                system_calls.wait_for_byte(fd, 0)
        yield DeviceJournal(fd, device)


def _encode_extension(header: bytes, count: int) -> bytes:
    return count.to_bytes(2) + _checksum(header + count.to_bytes(2))


def _checksum(header: bytes) -> bytes:
    return xxhash.xxh3_64_digest(header)
