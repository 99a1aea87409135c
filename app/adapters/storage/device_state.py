"""The file `state` of a device, which says how far its index can be trusted. It has a word and a detail:

- `open`: in use. Once no process has the device open, only the last checkpoint is valid. (0.4.0 added a boot id.)
- `closed STAMP`: the last process closed the device, or recovered it. The stamp shows whether its files have changed.
- `interrupted REASON`: the disk has lost unsynced writes. Every process must close the device.
- `unverified`: the whole index must be verified before it is used.
- `indexing`: a rebuild has begun, and can be resumed.
- `invalid REASON`, or anything unknown: the index must be rebuilt.

Release 0.3.0 and earlier wrote `clean`, `damaged`, `rebuilding` or a boot id. They rebuild the index after any other
word. The file is overwritten in place, within one sector, so that this works on a full file system. Functions block and
raise OSError.
"""

import os
import re
from typing import Final, NamedTuple

import xxhash

from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index_layers import FILES
from app.adapters.storage.index_walk import SAVED_FILE
from app.runtime.durable_files import sync_directory, write_whole
from app.runtime.presence import exists

OPEN: Final = "open"
CLOSED: Final = "closed"
INTERRUPTED: Final = "interrupted"
UNVERIFIED: Final = "unverified"
INDEXING: Final = "indexing"
INVALID: Final = "invalid"
RELEASED_CLEAN: Final = "clean"

_RELEASED: Final = re.compile(r"clean|damaged|rebuilding|[0-9a-f]{8}-[0-9a-f-]{27}")
_STATE_BYTES: Final = 256


class DeviceState(NamedTuple):
    """The content of the file; empty without one."""

    word: str
    detail: str

    @property
    def damage(self) -> str:
        """The reason given to `mark_damaged`; "" for other states."""
        return self.detail if self.word == INVALID else ""

    @property
    def is_released(self) -> bool:
        """Whether release 0.3.0 or earlier used the device last."""
        return bool(_RELEASED.fullmatch(self.word))


def read_state(device: DeviceFiles) -> DeviceState:
    try:
        word, _, detail = (device.files / "state").read_text(errors="replace").strip().partition(" ")
    except FileNotFoundError:
        word = detail = ""
    return DeviceState(word, detail)


def write_state(device: DeviceFiles, word: str, detail: str = "") -> None:
    """Replace the state durably."""
    fd = os.open(device.files / "state", os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        write_whole(fd, f"{word} {detail}".encode()[:_STATE_BYTES].ljust(_STATE_BYTES), 0)
        os.ftruncate(fd, _STATE_BYTES)
        os.fsync(fd)
    finally:
        os.close(fd)


def mark_damaged(device: DeviceFiles, reason: str) -> None:
    """Make every process close the device, and the first that opens it again rebuild the index."""
    write_state(device, INVALID, reason)


def mark_closed(device: DeviceFiles) -> None:
    """Record that the index is complete. Both of its files must be synced, and no process may change them."""
    sync_directory(device.index)
    write_state(device, CLOSED, stamp(device))


def is_small(device: DeviceFiles) -> bool:
    """Whether the whole index can be verified without delaying a start."""
    return (device.index / SAVED_FILE).stat().st_size <= device.small_index_bytes


def stamp(device: DeviceFiles) -> str:
    """A checksum of the closed device: of the contents of a small index and the sizes of its segments, otherwise of
    modification times."""
    paths = [path for name in FILES if exists(path := device.index / name)]
    if not is_small(device):
        return xxhash.xxh3_128_hexdigest(repr([path.stat().st_mtime_ns for path in (*paths, device.segments)]).encode())
    running = xxhash.xxh3_128(b"".join(path.read_bytes() for path in paths))
    for segment_id in device.segment_ids():
        running.update(segment_id.to_bytes(8) + os.stat(device.path(segment_id)).st_size.to_bytes(8))
    return running.hexdigest()
