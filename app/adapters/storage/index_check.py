"""Verifies a whole index, and compares it with the segments. Functions block."""

import json
import os
import posix  # not patched by gevent, whose versions of these calls do not work in native threads
import select
import signal
import sys
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from gevent import monkey

from app.adapters.storage import index_maps, index_walk, segments
from app.adapters.storage.contents import ContentsFile
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index import Index
from app.adapters.storage.index_layers import FILES
from app.adapters.storage.index_rebuild import Progress
from app.adapters.storage.segment_format import PAGE, SegmentHead
from app.adapters.storage.segments import Damage
from app.core.errors import Corrupt, Full
from app.core.limits import MIB
from app.ports.storage import DiskError

_Poll: Any = monkey.get_original("select", "poll")
_POLL_MS: Final = 200
_CHECKED: Final = "crashes-checked"  # in the index directory: the size of the crash log at the last verification
_CHILD_DIRECTORY: Final = 3  # the descriptor of the device's directory in the child process


@dataclass(frozen=True, slots=True)
class IndexSummary:
    """The result of reading a whole index.

    `digest`: of all entries. `last`: the highest offset of an entry, by segment id.
    """

    digest: int
    last: dict[int, int]


def unchecked_crash(device: DeviceFiles) -> int:
    """The size of the crash log if a process has crashed since the index was last verified, otherwise 0."""
    size = 0
    with suppress(FileNotFoundError):
        size = 0 if device.crash_log is None else device.crash_log.stat().st_size
        if size and (device.index / _CHECKED).read_bytes() == b"%d" % size:
            return 0
    return size


def note_checked(device: DeviceFiles, crash: int) -> None:
    """Record that the index did not cause the crashes up to this result of `unchecked_crash`."""
    if crash:
        with suppress(OSError):  # the index is then verified again
            (device.index / _CHECKED).write_bytes(b"%d" % crash)


def walk_index(device: DeviceFiles, progress: Progress) -> IndexSummary:
    """Read the whole index in a child process. The device's directory must be open; others may use it meanwhile.

    Raises Corrupt when the index is damaged, DiskError or OSError when the check could not run.
    """
    crash = unchecked_crash(device)
    # Damage crashes every walk. A single one may have been killed, or have lost its disk.
    found = _walk_in_child(device, progress) or _walk_in_child(device, progress)
    if found is None:
        raise Corrupt("reading it crashes the process")
    if "inconclusive" in found:
        raise DiskError(f"the check of the index of {device.root} did not finish: {found['inconclusive']}")
    if "damage" in found:
        raise Corrupt(found["damage"])
    note_checked(device, crash)
    return IndexSummary(found["digest"], dict(found["last"]))


def _walk_in_child(device: DeviceFiles, progress: Progress) -> dict[str, Any] | None:
    """The findings; None if the process ended without them."""
    map_bytes = max(index_maps.map_bytes(device.index / name) for name in FILES)
    arguments = [sys.executable, "-P", index_walk.__file__, f"/proc/self/fd/{_CHILD_DIRECTORY}/index", str(map_bytes)]
    reading, writing = os.pipe()
    with open(reading, "rb"):
        try:
            actions = [(os.POSIX_SPAWN_DUP2, writing, 1), (os.POSIX_SPAWN_DUP2, device.directory, _CHILD_DIRECTORY)]
            pid = posix.posix_spawn(sys.executable, arguments, os.environ, file_actions=actions)
        finally:
            os.close(writing)
        output = _read_output(pid, reading, progress)
    if not output.startswith(index_walk.STARTED):
        raise DiskError(f"the check of the index of {device.root} could not be started")
    try:
        return dict(json.loads(output.removeprefix(index_walk.STARTED)))
    except ValueError:
        return None


def _read_output(pid: int, pipe: int, progress: Progress) -> bytes:
    """Wait for the child process. It is killed if `progress` raises an exception."""
    output, poll = b"", _Poll()
    poll.register(pipe, select.POLLIN)
    try:
        while True:
            while not poll.poll(_POLL_MS):
                progress("verifying the index")
            if not (data := os.read(pipe, MIB)):
                return output
            output += data
    except BaseException:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
        raise
    finally:
        with suppress(ChildProcessError):  # the event loop may have collected it
            posix.waitpid(pid, 0)


def compare_with_segments(device: DeviceFiles, index: Index, summary: IndexSummary, progress: Progress) -> None:
    """Raises Corrupt when an intact index is older than the segments or belongs to others: it refers to a segment that
    does not exist, or a sealed segment has live records behind its last entry. Raises OSError, Unavailable.

    Each finding is confirmed against the present index, because others may have written since `summary`.
    """
    present = device.segment_ids()
    for segment_id in summary.last.keys() - set(present):
        if not device.has_segment(segment_id) and index.count(segment_id).blobs:
            raise Corrupt(f"it refers to segment {segment_id:016x}, which does not exist")
    for number, segment_id in enumerate(present):
        progress(f"verifying the index: {number} of {len(present)} segments compared")
        with suppress(FileNotFoundError), device.open_for_update(segment_id) as fd:
            head = segments.find_head(device, fd, segment_id)
            if head is not None and _has_unindexed_records(index, fd, head, summary.last.get(segment_id, PAGE)):
                raise Corrupt(distrust_contents(device, segment_id))
    unknown = (key for key in present if not device.is_pending(key) and not index.count(key).is_sealed)
    if (first := next(unknown, None)) is not None:
        with suppress(Full):  # the next check finds these segments again
            index.set_survey_position(first)


def distrust_contents(device: DeviceFiles, segment_id: int) -> str:
    """Make the next rebuild read the headers of a segment that has unindexed records. Returns the reason for it."""
    with device.open_for_update(segment_id) as fd:
        if (head := segments.read_head(fd)) is not None and (end := segments.read_end(fd, head)) is not None:
            ContentsFile(device, fd, head, end).discard()
    return f"it lacks records of segment {segment_id:016x}"


def _has_unindexed_records(index: Index, fd: int, head: SegmentHead, start: int) -> bool:
    if (end := segments.read_end(fd, head)) is None:
        return False
    for found in segments.walk_records(fd, head, end, start):
        if isinstance(found, Damage) or found[1].dead or index.get(found[1].name.blob_id) is not None:
            continue
        if segments.read_record_head(fd, head, found[0]) == found[1] and os.fstat(fd).st_nlink:  # not deleted since
            return True
    return False
