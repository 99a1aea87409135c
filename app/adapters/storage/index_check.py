"""Decides whether the index of a device can be trusted, and records the result in the device's `state` file.

`state` has one of these:

- `clean CHECKSUM`: the last process closed the device. The checksum covers the index file and the names and sizes of
  the segments. Release 0.2.0 and earlier wrote `clean` alone, as does this one for a very large index.
- The id of the boot in which the index was last written.
- Anything else, such as `damaged REASON`: the index must be rebuilt.

The file is overwritten in place, within one sector, so that this works on a full file system. Functions block.
"""

import json
import os
import posix  # not patched by gevent, whose versions of these calls do not work in native threads
import sys
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import xxhash

from app.adapters.storage import index_walk, segments
from app.adapters.storage.index import Index
from app.adapters.storage.segments import PAGE, Damage, DeviceFiles
from app.core.errors import Corrupt, Unavailable
from app.core.limits import INDEX_CHECKSUM_BYTES_MAX, MIB
from app.runtime.durable_files import write_whole

CLEAN: Final = "clean"
_DAMAGED: Final = "damaged"
_STATE_BYTES: Final = 256
_CHILD_DIRECTORY: Final = 3  # the descriptor of the device's directory in the child process


def read_state(device: DeviceFiles) -> str:
    """The content of `state`; "" without the file. Raises OSError."""
    try:
        return (device.files / "state").read_text(errors="replace").strip()
    except FileNotFoundError:
        return ""


def write_state(device: DeviceFiles, state: str) -> None:
    """Replace the content of `state`, durably. Raises OSError."""
    fd = os.open(device.files / "state", os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        write_whole(fd, state.encode()[:_STATE_BYTES].ljust(_STATE_BYTES), 0)
        os.ftruncate(fd, _STATE_BYTES)
        os.fsync(fd)
    finally:
        os.close(fd)


def mark_damaged(device: DeviceFiles, reason: str) -> None:
    """Make every process close the device, and the first that opens it again rebuild the index. Raises OSError."""
    write_state(device, f"{_DAMAGED} {reason}")


def damage_of(state: str) -> str:
    """The reason given to `mark_damaged`; "" for other states."""
    return state.removeprefix(_DAMAGED).strip() if state.startswith(_DAMAGED) else ""


def clean_state(device: DeviceFiles) -> str:
    """The state of the device as it is now, while no process uses it. Raises OSError."""
    running = xxhash.xxh3_128()
    with (device.index / "data.mdb").open("rb") as file:
        if os.fstat(file.fileno()).st_size > INDEX_CHECKSUM_BYTES_MAX:
            return CLEAN
        while block := file.read(MIB):
            running.update(block)
    for segment_id in device.segment_ids():
        running.update(segment_id.to_bytes(8) + os.stat(device.path(segment_id)).st_size.to_bytes(8))
    return f"{CLEAN} {running.hexdigest()}"


@dataclass(frozen=True, slots=True)
class IndexSummary:
    """The result of reading a whole index.

    `digest`: of all entries. `last`: the highest offset of an entry, by segment id.
    """

    digest: int
    last: dict[int, int]


def walk_index(device: DeviceFiles) -> IndexSummary:
    """Read the whole index in a child process. The device's directory must be open; others may use it meanwhile.

    Raises Corrupt when the index is damaged, Unavailable or OSError when the check could not run.
    """
    arguments = [sys.executable, "-P", index_walk.__file__, f"/proc/self/fd/{_CHILD_DIRECTORY}/index"]
    reading, writing = os.pipe()
    with open(reading, "rb") as pipe:
        try:
            actions = [(os.POSIX_SPAWN_DUP2, writing, 1), (os.POSIX_SPAWN_DUP2, device.directory, _CHILD_DIRECTORY)]
            pid = posix.posix_spawn(sys.executable, arguments, os.environ, file_actions=actions)
        finally:
            os.close(writing)
        output = pipe.read()
    with suppress(ChildProcessError):  # the event loop may have collected it
        posix.waitpid(pid, 0)
    if not output.startswith(index_walk.STARTED):
        raise Unavailable(f"the check of the index of {device.root} could not be started")
    try:
        found = json.loads(output.removeprefix(index_walk.STARTED))
    except ValueError:
        raise Corrupt("reading it crashes the process") from None
    if "damage" in found:
        raise Corrupt(found["damage"])
    return IndexSummary(found["digest"], dict(found["last"]))


def compare_with_segments(device: DeviceFiles, index: Index, summary: IndexSummary) -> None:
    """Raises Corrupt when an intact index is older than the segments or belongs to others: it refers to a segment that
    does not exist, or a sealed segment has live records behind its last entry. Raises OSError, Unavailable.

    Each finding is confirmed against the present index, because others may have written since `summary`.
    """
    present = device.segment_ids()
    for segment_id in summary.last.keys() - set(present):
        names = (device.path(segment_id, segments.MERGING_SUFFIX), device.path(segment_id))
        if not any(map(os.path.exists, names)) and index.count(segment_id).blobs:
            raise Corrupt(f"it refers to segment {segment_id:016x}, which does not exist")
    for segment_id in present:
        with suppress(FileNotFoundError), open(device.path(segment_id), "rb") as file:
            if _has_unindexed_records(index, file.fileno(), segment_id, summary.last.get(segment_id, PAGE)):
                raise Corrupt(f"it lacks records of segment {segment_id:016x}")


def _has_unindexed_records(index: Index, fd: int, segment_id: int, start: int) -> bool:
    head = segments.read_head(fd)
    end = None if head is None or head.segment_id != segment_id else segments.read_end(fd, head)
    if head is None or end is None:
        return False
    for found in segments.walk_records(fd, head, end, start):
        if isinstance(found, Damage) or found[1].dead or index.get(found[1].name.blob_id) is not None:
            continue
        if segments.read_record_head(fd, head, found[0]) == found[1] and os.fstat(fd).st_nlink:  # not deleted since
            return True
    return False
