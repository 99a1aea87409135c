"""Recovers, opens and closes a device.

- `device.json` is the marker, with format, uuid, and the cluster and node the device belongs to.
- `lock` is locked shared by every open store, and exclusively by a recovery, which writes its progress into it.
  Stores also lock one byte of it, but only once they know that the index is current.

Manual: docs/internals/device-index.md.
"""

import fcntl
import json
import os
import uuid
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from uuid import UUID

from app.adapters.storage import device_files, device_state, index_location, journal, system_calls
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.device_state import CLOSED, OPEN, read_state, write_state
from app.adapters.storage.index import Index
from app.adapters.storage.index_rebuild import Progress
from app.adapters.storage.index_recovery import IndexRecovery, RecoveryReport
from app.adapters.storage.index_walk import SAVED_FILE, has_recent
from app.adapters.storage.segment_format import FORMAT
from app.core.callbacks import do_nothing
from app.core.errors import Conflict, Corrupt, Full, StoreError, Unavailable
from app.runtime.durable_files import make_directory, sync_entry, write_shared
from app.runtime.presence import exists, is_symlink, matching

MARKER = device_files.MARKER

_IN_USE_BYTE = 0
_PROGRESS_BYTES = 128
_STALLED_S = 300.0  # longer than a hard disk takes for all headers of a segment
_PROGRESS_S = 1.0  # between two updates of the progress


class RecoveryInterrupted(Exception):
    """Raised by a `progress` callback. The next recovery resumes the work."""


class DeviceInUse(Unavailable):
    """Another process has the device open, or is recovering it."""


@dataclass(frozen=True, slots=True)
class DeviceMarker:
    """The identity stored on a device.

    `device_id`: 32 hex digits. `cluster_id`: "" until the device is claimed. `node_id`: where it was last used.
    """

    device_id: str
    cluster_id: str
    node_id: str


def prepare_device(
    device: DeviceFiles,
    cluster_id: str,
    node_id: str,
    warn: Callable[[str], object] = do_nothing,
    progress: Progress = do_nothing,
) -> DeviceMarker:
    """Recover a device and claim it for the cluster, before the processes that use it start.

    `cluster_id`: "" while the cluster is not known; then the device is not claimed. Raises Conflict (nothing has
    changed then), Corrupt, Unavailable.
    """
    check_marker(device, cluster_id)
    with suppress(RecoveryInterrupted):  # the first process that opens the device resumes it
        recover(device, warn, progress)
    return claim_device(device, cluster_id, node_id)


def recover(
    device: DeviceFiles | Path, warn: Callable[[str], object] = do_nothing, progress: Progress = do_nothing
) -> RecoveryReport:
    """Recover a device, before any store is opened on it. Creates the directory when it is missing.

    Afterwards every blob whose put returned is in the index, no deleted one is, and every segment is sealed. Raises
    DeviceInUse, or Corrupt when the directory is not a ZapFS device. `warn` gets a line for each kind of damage.
    """
    device = device if isinstance(device, DeviceFiles) else DeviceFiles(device)
    try:
        _create_directories(device)
        device = replace(device.with_open_directory(), is_exclusive=True)
    except OSError as error:
        raise system_calls.store_error(error, f"recovering {device.root}") from error
    try:
        lock = os.open(device.files / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            if not system_calls.try_lock_file(lock):
                raise DeviceInUse(f"another process uses {device.root}; stop it first")
            report = _recover_locked(device, lock, warn, progress)
            if report.index_damage:
                warn(f"the index of {device.root} could not be used and was rebuilt: {report.index_damage}")
            for segment_id in sorted({found.segment_id for found in report.damage if found.is_unreadable}):
                warn(
                    f"{device.root}/segments/{segment_id:016x}{device_files.SEGMENT_SUFFIX} has an unreadable sector; "
                    "check the disk with `smartctl -a`, and run `zapfs fsck` to find the affected objects"
                )
            return report
        finally:
            os.close(lock)
    except OSError as error:
        raise system_calls.store_error(error, f"recovering {device.root}") from error
    finally:
        device.close_directory()


def _recover_locked(
    device: DeviceFiles, lock: int, warn: Callable[[str], object], progress: Progress
) -> RecoveryReport:
    due_s = device.clock() + _PROGRESS_S

    def publish(text: str) -> None:
        nonlocal due_s
        if device.clock() >= due_s:
            due_s = device.clock() + _PROGRESS_S
            with suppress(OSError):  # only the status depends on it
                os.pwrite(lock, f"{due_s:.0f} {text}".encode().ljust(_PROGRESS_BYTES), 0)
        progress(text)

    try:
        index_location.place_index(device, _device_id(device), warn, publish)
        return _recover_index(device, warn, publish)
    finally:
        os.ftruncate(lock, 0)


def _recover_index(device: DeviceFiles, warn: Callable[[str], object], progress: Progress) -> RecoveryReport:
    """An upgrade creates files, and copy-on-write needs space for any write. So space is freed on a full disk."""

    def attempt() -> RecoveryReport:
        try:
            return IndexRecovery(device, _device_id(device), progress).run()
        except OSError as error:
            raise system_calls.store_error(error, f"recovering {device.root}") from error

    with suppress(Full):  # the attempts below have more space
        return attempt()
    index_location.release_spare(device)
    try:
        return attempt()
    except Full:
        if not index_location.move_to_overflow(device, _device_id(device), progress):
            raise
    warn(f"the disk of {device.root} is full: its index is kept in {device.overflow} until a start finds free space")
    return attempt()


def recovery_progress(device: DeviceFiles) -> str:
    """The progress of a long recovery in any process; "" if none has advanced recently."""
    try:
        at_s, text = (device.files / "lock").read_text().strip().split(" ", 1)
        return text if abs(device.clock() - float(at_s)) < _STALLED_S else ""
    except (OSError, ValueError):  # only the status depends on it
        return ""


def _device_id(device: DeviceFiles) -> str:
    marker = read_marker(device)
    return "" if marker is None else marker.device_id


def abandon_locks(root: Path) -> None:
    """Free a device from processes that were killed but cannot end, because a call to another disk hangs. They run no
    further code, yet keep their locks; a recovery ignores those on segments. Raises OSError."""
    for name in ("lock", "upkeep", journal.LOCK_FILE):
        (root / name).unlink(missing_ok=True)


def join_device(device: DeviceFiles) -> tuple[DeviceFiles, int]:
    """Open a recovered device: the device to use from now on, and its lock's descriptor, both for `leave_device`.

    Unsynced changes of the index are valid only while some process has had the device open without interruption,
    which keeps its file system mounted. Raises Unavailable when the device must be recovered first.
    """
    try:
        device = device.with_open_directory()
    except OSError as error:
        raise _never_opened_error(device) from error
    try:
        lock = os.open(device.files / "lock", os.O_RDWR | os.O_CLOEXEC)
    except OSError as error:
        device.close_directory()
        raise _never_opened_error(device) from error
    try:
        fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        state = read_state(device)
        is_current = state.word == CLOSED or (state.word == OPEN and system_calls.is_byte_locked(lock, _IN_USE_BYTE))
        if not is_current or not exists(device.index / SAVED_FILE) or not has_recent(str(device.index)):
            why = "is damaged" if state.damage else "is not up to date"
            raise Unavailable(f"{device.root} needs recovery: its index {why}")
        if device.locks is not None and index_location.has_misplaced_locks(device, _device_id(device)):
            raise Unavailable(f"{device.root} needs recovery: it was last used with another data directory")
        if is_symlink(device.index) and not index_location.is_own_link(device, _device_id(device)):
            raise Unavailable(f"{device.root} needs recovery: it was last used at another path")
        system_calls.try_lock_byte_shared(lock, _IN_USE_BYTE)
        if state.word == CLOSED:
            write_state(device, OPEN)
    except (OSError, StoreError) as error:
        close_device(device, lock)
        if isinstance(error, BlockingIOError):
            raise DeviceInUse(f"{device.root} will be opened after another process has recovered it") from error
        if isinstance(error, OSError):
            raise system_calls.store_error(error, f"opening {device.root}") from error
        raise
    return device, lock


def leave_device(device: DeviceFiles, index: Index, lock: int) -> None:
    """Close the index and release the device. The last process makes the index durable and marks the device clean.

    Raises Unavailable; the next start then recovers from the last checkpoint.
    """
    try:
        with closing(index):
            if not system_calls.try_lock_file(lock) or read_state(device).word != OPEN:
                return
            with suppress(Full):  # the sync makes the unsaved changes durable too
                index.checkpoint()
            index.sync()
        if index.is_suspect and device_state.is_small(device):
            return  # the next start verifies it
        device_state.mark_closed(device)
    except OSError as error:
        raise system_calls.store_error(error, f"closing {device.root}, which the next start recovers") from error
    finally:
        close_device(device, lock)


def close_device(device: DeviceFiles, lock: int) -> None:
    """Release a device without marking it clean."""
    os.close(lock)
    device.close_directory()


def _never_opened_error(device: DeviceFiles) -> Unavailable:
    return Unavailable(f"{device.root} needs recovery: it has never been opened")


def _create_directories(device: DeviceFiles) -> None:
    """Create the directory and its marker where they are missing. Raises Corrupt when it is not a ZapFS device."""
    marker = device.root / MARKER
    for directory in (device.root, device.segments):
        make_directory(directory, 0o700, parents=True)
    if not exists(marker):
        if any(device.segments.iterdir()):
            raise Corrupt(f"{device.root} has segments but no {MARKER}; restore the marker from a backup")
        identity = str(uuid.UUID(bytes=device.entropy(16), version=4))
        write_shared(marker, json.dumps({"format": FORMAT, "uuid": identity}).encode())
        sync_entry(device.root)
    try:
        version = json.loads(marker.read_bytes())["format"]
    except (ValueError, KeyError, TypeError) as error:
        raise Corrupt(f"{marker} is damaged") from error
    if version != FORMAT:
        raise Corrupt(
            f"{device.root} was written by a later release of ZapFS (format {version}; this release reads format "
            f"{FORMAT}). Start that release"
        )


# The marker: created at first use, then bound to one cluster permanently.


def read_marker(device: DeviceFiles) -> DeviceMarker | None:
    """The device's marker, None when it has none. Raises Corrupt, OSError."""
    try:
        fields = json.loads((device.root / MARKER).read_bytes())
        return DeviceMarker(UUID(fields["uuid"]).hex, str(fields.get("cluster_id", "")), str(fields.get("node_id", "")))
    except FileNotFoundError:
        return None
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise Corrupt(f"{device.root / MARKER} is damaged") from error


def check_marker(device: DeviceFiles, cluster_id: str) -> DeviceMarker | None:
    """The marker of a device this cluster may use, None when the directory is not a device yet. Changes nothing.

    Raises Conflict when the device belongs to another cluster, or has chunks of a single machine (`zapfs server`).
    """
    marker = read_marker(device)
    if marker is None:
        return None
    if marker.cluster_id and cluster_id and marker.cluster_id != cluster_id:
        raise Conflict(f"{device.root} belongs to cluster {marker.cluster_id}, but this node belongs to {cluster_id}")
    if not marker.cluster_id and matching(device.segments, "*" + device_files.SEGMENT_SUFFIX):
        raise Conflict(f"{device.root} contains chunks of a single server (`zapfs server`); use an empty directory")
    return marker


def claim_device(device: DeviceFiles, cluster_id: str, node_id: str) -> DeviceMarker:
    """Write cluster and node into the device's marker, durably. Raises Conflict, Corrupt, OSError.

    Several processes may do this at once: all of them write the same.
    """
    marker = check_marker(device, cluster_id)
    if marker is None:
        raise Corrupt(f"{device.root} has no {MARKER}")
    claimed = DeviceMarker(marker.device_id, cluster_id or marker.cluster_id, node_id)
    if cluster_id and claimed != marker:
        path = device.root / MARKER
        fields: dict[str, Any] = json.loads(path.read_bytes())
        write_shared(path, json.dumps(fields | {"cluster_id": cluster_id, "node_id": node_id}).encode())
    return claimed
