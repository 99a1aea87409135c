"""Opening a device: its marker is checked, and its index is used as it is or rebuilt from the segments.

A device directory has these entries:

- `device.json`: the marker, with format, uuid, and the cluster and node the device belongs to.
- `segments/` and `index/`.
- `state`: the boot id under which the index was last written, or "clean" (index_check.py). The index is not synced
  while in use, so it is valid only within that boot or after a clean end.
- `lock`: locked shared by every open store, exclusively by a recovery.

Manual: docs/internals/storage.md.
"""

import fcntl
import json
import os
import shutil
import uuid
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from uuid import UUID

from app.adapters.storage import compaction, index_check, segments
from app.adapters.storage.index import Index
from app.adapters.storage.index_check import CLEAN, read_state, write_state
from app.adapters.storage.segments import FORMAT, Damage, DeviceFiles, SegmentContents, SegmentHead, read_end, read_head
from app.core.callbacks import do_nothing
from app.core.errors import Conflict, Corrupt, Full, StoreError, Unavailable
from app.core.limits import RESCAN_FINDINGS_MAX
from app.runtime.durable_files import sync_directory, write_shared

MARKER = "device.json"


@dataclass(slots=True)
class RecoveryReport:
    """The result of a recovery. `rebuilt`: the index was. `index_damage`: why, if it was damaged.

    `sealed`: segments whose writer had died. `torn`: incomplete records of their last batches, which were never
    acknowledged. `damage`: unreadable ranges, at most RESCAN_FINDINGS_MAX.
    """

    rebuilt: bool = False
    index_damage: str = ""
    sealed: int = 0
    torn: int = 0
    damage: list[Damage] = field(default_factory=list)

    def add(self, contents: SegmentContents) -> None:
        """Add the findings of one segment."""
        self.torn += len(contents.torn)
        self.damage += contents.damage[: RESCAN_FINDINGS_MAX - len(self.damage)]


@dataclass(frozen=True, slots=True)
class DeviceMarker:
    """The identity stored on a device.

    `device_id`: 32 hex digits. `cluster_id`: "" until the device is claimed. `node_id`: where it was last used.
    """

    device_id: str
    cluster_id: str
    node_id: str


def prepare_device(
    device: DeviceFiles, cluster_id: str, node_id: str, warn: Callable[[str], object] = do_nothing
) -> DeviceMarker:
    """Recover a device and claim it for the cluster, before the processes that use it start.

    `cluster_id`: "" while the cluster is not known; then the device is not claimed. Raises Conflict (nothing has
    changed then), Corrupt, Unavailable.
    """
    check_marker(device, cluster_id)
    recover(device, warn)
    return claim_device(device, cluster_id, node_id)


def recover(device: DeviceFiles | Path, warn: Callable[[str], object] = do_nothing) -> RecoveryReport:
    """Recover a device, before any store is opened on it. Creates the directory when it is missing.

    Afterwards every blob whose put returned is in the index, no deleted one is, and every segment is sealed. The
    index is verified first; rebuilding it reads one head per record. Raises Unavailable when another process uses the
    device, Corrupt when the directory is not a ZapFS device. `warn` gets a line if the index was damaged.
    """
    device = device if isinstance(device, DeviceFiles) else DeviceFiles(device)
    try:
        _create_directories(device)
        device = device.with_open_directory()
    except OSError as error:
        raise segments.store_error(error, f"recovering {device.root}") from error
    try:
        lock = os.open(device.files / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            if not segments.try_lock_file(lock):
                raise Unavailable(f"another process uses {device.root}; stop it first")
            report = _recover(device)
            if report.index_damage:
                warn(f"the index of {device.root} could not be used and was rebuilt: {report.index_damage}")
            return report
        finally:
            os.close(lock)
    except OSError as error:
        raise segments.store_error(error, f"recovering {device.root}") from error
    finally:
        device.close_directory()


def abandon_locks(root: Path) -> None:
    """Free a device from processes that were killed but cannot end, because a call to another disk hangs. They run no
    further code, yet keep their locks. Raises OSError."""
    for name in ("lock", "upkeep"):
        (root / name).unlink(missing_ok=True)


def join_device(device: DeviceFiles) -> tuple[DeviceFiles, int]:
    """Open a recovered device: the device to use from now on, and its lock's descriptor, both for `leave_device`.

    Raises Unavailable when the device must be recovered first.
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
        if not _is_usable(device, state):
            why = "is damaged" if index_check.damage_of(state) else "was written before the last boot"
            raise Unavailable(f"{device.root} needs recovery: its index {why}")
        if _misplaced_lock(device):
            raise Unavailable(f"{device.root} needs recovery: it was last used with another data directory")
        if state != device.boot():
            write_state(device, device.boot())
    except (OSError, StoreError) as error:
        close_device(device, lock)
        if isinstance(error, OSError):
            raise segments.store_error(error, f"opening {device.root}") from error
        raise
    return device, lock


def leave_device(device: DeviceFiles, index: Index, lock: int) -> None:
    """Close the index and release the device. The last process makes the index durable and marks the device clean.

    Raises Full, Unavailable; the next start rebuilds the index then.
    """
    try:
        if segments.try_lock_file(lock) and read_state(device) == device.boot():
            _sync_index(device, index)
            index.close()
            # Without a checksum, the next start verifies the entries.
            write_state(device, CLEAN if index.is_suspect else index_check.clean_state(device))
        else:
            index.close()
    except OSError as error:
        raise segments.store_error(error, f"closing {device.root}, which the next start recovers") from error
    finally:
        close_device(device, lock)


def close_device(device: DeviceFiles, lock: int) -> None:
    """Release a device without marking it clean."""
    os.close(lock)
    device.close_directory()


def _never_opened_error(device: DeviceFiles) -> Unavailable:
    return Unavailable(f"{device.root} needs recovery: it has never been opened")


def _place_lock(device: DeviceFiles) -> None:
    """Keep the index's lock file outside the device. Every read of the index writes to it through memory, and on a
    device that hangs, that would halt the whole process. No process has the index open now."""
    outside, link = _lock_outside(device), device.index / "lock.mdb"
    if outside is None:
        return
    outside.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    if not link.is_symlink() or link.readlink() != outside:
        link.unlink(missing_ok=True)
        link.symlink_to(outside)


def _lock_outside(device: DeviceFiles) -> Path | None:
    marker = None if device.locks is None else read_marker(device)
    return None if device.locks is None or marker is None else device.locks / f"{marker.device_id}.lock"


def _misplaced_lock(device: DeviceFiles) -> bool:
    """Whether the index's lock file is in a former data directory, whose disk may hang."""
    link = device.index / "lock.mdb"
    return link.is_symlink() and _lock_outside(device) not in (None, link.readlink())


def _recover(device: DeviceFiles) -> RecoveryReport:
    report = RecoveryReport()
    _place_lock(device)
    index = _valid_index(device, report)
    if index is None:
        report.rebuilt = True
        index = _rebuild(device, report)
    try:
        for segment_id in device.segment_ids(segments.CREATING_SUFFIX):
            os.unlink(device.path(segment_id, segments.CREATING_SUFFIX))
        for segment_id in device.segment_ids(segments.MERGING_SUFFIX):
            compaction.finish_merge(device, index, segment_id)
        for segment_id in device.segment_ids():
            contents = compaction.seal_abandoned(device, index, segment_id)
            if contents is not None:
                report.add(contents)
                report.sealed += 1
        _sync_index(device, index)
    finally:
        index.close()
    write_state(device, device.boot())
    return report


def _sync_index(device: DeviceFiles, index: Index) -> None:
    """Make the index durable, or have it rebuilt: a second sync would succeed without writing the failed pages."""
    try:
        index.sync()
    except Unavailable:
        write_state(device, "rebuilding")
        raise


def _is_usable(device: DeviceFiles, state: str) -> bool:
    is_current = state == device.boot() or state.partition(" ")[0] == CLEAN
    return is_current and (device.index / "data.mdb").exists()


def _valid_index(device: DeviceFiles, report: RecoveryReport) -> Index | None:
    """The present index, or None when it must be rebuilt."""
    state = read_state(device)
    report.index_damage = index_check.damage_of(state)
    if not _is_usable(device, state):
        return None
    try:
        if state.startswith(f"{CLEAN} "):
            if state != index_check.clean_state(device):
                raise Corrupt("it or the segments changed while the device was closed")
            write_state(device, device.boot())
            return Index(device.index)
        write_state(device, device.boot())
        return _walked_index(device)
    except (Corrupt, Unavailable) as error:
        report.index_damage = str(error)
        return None


def _walked_index(device: DeviceFiles) -> Index:
    """The index, after all its entries were verified. Raises Corrupt, Unavailable, OSError."""
    summary = index_check.walk_index(device)
    index = Index(device.index)
    try:
        index_check.compare_with_segments(device, index, summary)
        with suppress(Full):
            index.start_digest(summary.digest)
    except BaseException:
        index.close()
        raise
    return index


def _rebuild(device: DeviceFiles, report: RecoveryReport) -> Index:
    """A new index from the sealed segments. The caller adds the others when it seals them."""
    write_state(device, "rebuilding")
    sync_directory(device.files)
    shutil.rmtree(device.index, ignore_errors=True)
    device.index.mkdir(mode=0o700)
    _place_lock(device)
    for segment_id in device.segment_ids(segments.MERGING_SUFFIX):  # the segments being merged are still complete
        os.unlink(device.path(segment_id, segments.MERGING_SUFFIX))
    heads = {segment_id: _head(device, segment_id) for segment_id in device.segment_ids()}
    for head in heads.values():
        if head is not None and head.replaces:
            compaction.drop_replaced(device, head)
    index = Index(device.index)
    try:
        index.start_digest(0)
        for segment_id in device.segment_ids():
            _add_sealed(device, index, heads[segment_id], segment_id, report)
        index.declare_complete()
    except BaseException:
        index.close()
        raise
    return index


def _add_sealed(
    device: DeviceFiles, index: Index, head: SegmentHead | None, segment_id: int, report: RecoveryReport
) -> None:
    if head is None:
        return
    fd = os.open(device.path(segment_id), os.O_RDWR | os.O_CLOEXEC)
    try:
        end = read_end(fd, head)
        if end is not None:
            contents = segments.sealed_contents(fd, head, end)
            compaction.add_to_index(device, index, fd, head, contents)
            report.add(contents)
    finally:
        os.close(fd)


def _head(device: DeviceFiles, segment_id: int) -> SegmentHead | None:
    fd = os.open(device.path(segment_id), os.O_RDONLY | os.O_CLOEXEC)
    try:
        head = read_head(fd)
    finally:
        os.close(fd)
    return head if head is not None and head.segment_id == segment_id else None


def _create_directories(device: DeviceFiles) -> None:
    """Create the directory and its marker where they are missing. Raises Corrupt when it is not a ZapFS device."""
    marker = device.root / MARKER
    for directory in (device.root, device.segments, device.index):
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    if not marker.exists():
        if any(device.segments.iterdir()):
            raise Corrupt(f"{device.root} has segments but no {MARKER}; restore the marker from a backup")
        identity = str(uuid.UUID(bytes=device.entropy(16), version=4))
        write_shared(marker, json.dumps({"format": FORMAT, "uuid": identity}).encode())
        sync_directory(device.root.parent)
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
    if not marker.cluster_id and any(device.segments.glob("*" + segments.SEGMENT_SUFFIX)):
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
