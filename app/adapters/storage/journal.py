"""The journal of a device: the checkpoint that its index must have, and the deletions since that checkpoint.

A power failure reverts the index to its last checkpoint. Without the journal, a record that was deleted later would
count as present again. An entry only names a record whose header must be examined, so an outdated one is harmless.

The file has a fixed size and is overwritten in place, so that deletions work on a full file system. Functions block and
raise OSError. Format: docs/internals/device-index.md.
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
from app.runtime.durable_files import write_whole

DELETIONS_MAX: Final = 256  # a recovery makes about four reads for each
TOKEN_BYTES: Final = 16
LOCK_FILE: Final = "journal.lock"

_MAGIC: Final = b"ZAPFSJNL"
_HEADER: Final = struct.Struct(f">8s{TOKEN_BYTES}sH??")
_ENTRY: Final = struct.Struct(">16sQQI")
_ENTRIES_AT: Final = 512

JOURNAL_BYTES: Final = _ENTRIES_AT + DELETIONS_MAX * _ENTRY.size

Deletion = tuple[BlobId, RecordLocation]


class DeviceJournal:
    """The locked journal. Changed attributes are stored by `write`.

    `token`: identifies the last checkpoint; zeros if the file is missing or damaged. `is_unfinished`: a deletion may
    have been interrupted. `has_overflowed`: some deletions since the checkpoint are not listed.
    """

    def __init__(self, fd: int, device: DeviceFiles) -> None:
        self._fd = fd
        self._device = device
        data = os.pread(fd, _ENTRIES_AT + DELETIONS_MAX * _ENTRY.size, 0)
        header, checksum = data[: _HEADER.size], data[_HEADER.size : _HEADER.size + 8]
        self.is_valid = len(data) == _ENTRIES_AT + DELETIONS_MAX * _ENTRY.size and checksum == _checksum(header)
        fields = _HEADER.unpack(header if self.is_valid else bytes(_HEADER.size))
        _, self.token, count, self.is_unfinished, self.has_overflowed = fields
        self._entries = data[_ENTRIES_AT : _ENTRIES_AT + count * _ENTRY.size]

    def __len__(self) -> int:
        return len(self._entries) // _ENTRY.size

    def deletions(self) -> list[Deletion]:
        return [(blob_id, RecordLocation(*place)) for blob_id, *place in _ENTRY.iter_unpack(self._entries)]

    def add(self, deletions: Sequence[Deletion]) -> None:
        """Append up to DELETIONS_MAX entries. If there is no room for them, the earlier ones are dropped."""
        if len(self) + len(deletions) > DELETIONS_MAX:
            self._entries, self.has_overflowed = b"", True
        self._entries += b"".join(_ENTRY.pack(key, at.segment_id, at.offset, at.length) for key, at in deletions)

    def clear(self) -> None:
        """Drop the entries after a checkpoint, unless some of them have not reached the index."""
        self.has_overflowed = False
        if not self.is_unfinished:
            self._entries = b""

    def write(self, *, sync: bool = True) -> None:
        header = _HEADER.pack(_MAGIC, self.token, len(self), self.is_unfinished, self.has_overflowed)
        entries = self._entries.ljust(DELETIONS_MAX * _ENTRY.size, b"\0")
        write_whole(self._fd, (header + _checksum(header)).ljust(_ENTRIES_AT, b"\0") + entries, 0)
        if sync:
            self._device.sync(self._fd)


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


def _checksum(header: bytes) -> bytes:
    return xxhash.xxh3_64_digest(header)
