"""Creates and moves the files of a device index, also onto other disks. No process may have the index open.

`index` in the device directory is then a symbolic link, so that commands find it without the setting. Functions block
and raise OSError.
"""

import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import xxhash

from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.index_layers import FILES, LOCK_FILES, SPARE_BYTES
from app.adapters.storage.index_rebuild import Progress
from app.adapters.storage.index_walk import RECENT_FILE
from app.adapters.storage.system_calls import is_full
from app.core.limits import INDEX_READERS_MAX, MIB, PLACE_SECONDS_MAX
from app.runtime import disk_space
from app.runtime.durable_files import make_directory, sync_directory, sync_file_system
from app.runtime.new_directories import why_unsuitable
from app.runtime.presence import exists, is_dir, is_symlink
from app.runtime.side_thread import call_within

_LOCK_BYTES: Final = 64 * (INDEX_READERS_MAX + 4)
_SPARE_FILE: Final = "recent.spare"


def place_index(device: DeviceFiles, device_id: str, warn: Callable[[str], object], progress: Progress) -> None:
    """Move the index to `device.indexes`. If that fails, it stays where it is, or is rebuilt on the device.

    The name of an index elsewhere depends on the device's path, so that a copy of a device never uses the original's.
    """
    name, link = _own_name(device, device_id), device.index
    if is_symlink(link) and (problem := _problem(link.readlink())):
        warn(f"the index of {device.root} in {link.readlink()} is unavailable and is rebuilt: {problem}")
        link.unlink()
    current = link.readlink() if is_symlink(link) else None
    if device.indexes is not None:
        try:
            is_copied = _copy_unless_same(device, current, device.indexes / name, progress)
        except OSError as error:
            warn(f"the index of {device.root} is not placed in index_dir: {error}")
            is_copied = False
        if is_copied:
            _remove_index(link, name)
            link.symlink_to(device.indexes / name)
    if is_symlink(link) and not is_own_link(device, device_id):
        link.unlink()
    if device.indexes is None:
        _return_from_overflow(device, name, progress)
    link.mkdir(mode=0o700, exist_ok=True)
    sync_directory(device.files)


def release_spare(device: DeviceFiles) -> None:
    """Free the spare file for a recovery on a full disk."""
    (device.index / _SPARE_FILE).unlink(missing_ok=True)
    sync_file_system(device.files)  # XFS and btrfs free the blocks later


def move_to_overflow(device: DeviceFiles, device_id: str, progress: Progress) -> bool:
    """Free space on a full disk by moving the index to `device.overflow`. False if it has no room there."""
    if device.overflow is None or is_symlink(device.index) or not _has_room(device, device.overflow.parent):
        return False
    make_directory(device.overflow, 0o700)
    target = device.overflow / _own_name(device, device_id)
    _copy_index(device, target, progress)
    _remove_index(device.index, target.name)
    sync_file_system(device.files)
    device.index.symlink_to(target)
    sync_directory(device.files)
    return True


def _return_from_overflow(device: DeviceFiles, name: str, progress: Progress) -> None:
    link, copy = device.index, device.files / "index.tmp"
    if is_symlink(link) and link.readlink().parent == device.overflow and _has_room(device, device.files):
        _copy_index(device, copy, progress)
        _remove_index(link, name)
        copy.rename(link)


def _has_room(device: DeviceFiles, directory: Path) -> bool:
    size = sum(path.stat().st_size for name in FILES if exists(path := device.index / name))
    return disk_space.free_bytes(directory) > 2 * size + max(device.reserve_bytes, 2 * SPARE_BYTES)


def is_own_link(device: DeviceFiles, device_id: str) -> bool:
    """Whether the link `index` was created for the device at its present path."""
    return device.index.readlink().name == _own_name(device, device_id)


def _own_name(device: DeviceFiles, device_id: str) -> str:
    return f"{device_id}-{xxhash.xxh3_64_hexdigest(os.fsencode(device.root.resolve()))}"


def _copy_unless_same(device: DeviceFiles, current: Path | None, wanted: Path, progress: Progress) -> bool:
    """False if both paths lead to one directory."""
    with suppress(FileNotFoundError):
        if current is not None and call_within(PLACE_SECONDS_MAX, current.samefile, wanted):
            return False
    call_within(PLACE_SECONDS_MAX, os.utime, wanted.parent)
    if problem := why_unsuitable(wanted.parent):
        raise OSError(problem)
    _copy_index(device, wanted, progress)
    return True


def _problem(directory: Path) -> str:
    try:
        call_within(PLACE_SECONDS_MAX, os.utime, directory)
    except OSError as error:
        return error.strerror or str(error)
    return ""


def _copy_index(device: DeviceFiles, target: Path, progress: Progress) -> None:
    """Recovery decides afterwards whether the copy is current. Without a source, an earlier copy is kept for it."""
    target.mkdir(mode=0o700, exist_ok=True)
    sources = [device.index / name for name in FILES if exists(device.index / name)]
    if sources:
        empty_directory(target)
    try:
        for source in sources:
            with source.open("rb") as old, (target / source.name).open("wb") as new:
                while block := old.read(16 * MIB):
                    new.write(block)
                    progress(f"moving the index: {new.tell() // MIB} MiB copied")
                new.flush()
                shutil.copystat(source, target / source.name)
                os.fsync(new.fileno())
    except BaseException:
        shutil.rmtree(target, ignore_errors=True)  # the first error is raised
        raise
    sync_directory(target)
    sync_directory(target.parent)


def _remove_index(link: Path, own_name: str) -> None:
    if is_symlink(link):
        if link.readlink().name == own_name:
            shutil.rmtree(link.readlink())
        link.unlink()
    elif exists(link):
        shutil.rmtree(link)


def empty_directory(directory: Path) -> None:
    """Delete the contents of an index directory durably."""
    for path in directory.iterdir():
        if not is_symlink(path) and is_dir(path):
            shutil.rmtree(path)
        else:
            path.unlink()
    sync_directory(directory)


def discard_recent(device: DeviceFiles) -> None:
    """Replace the recent changes with the spare file, so that a recovery needs no free space."""
    (device.index / RECENT_FILE).unlink(missing_ok=True)
    with suppress(FileNotFoundError):
        if not (device.index / _SPARE_FILE).stat().st_size:
            (device.index / _SPARE_FILE).rename(device.index / RECENT_FILE)
    sync_directory(device.index)


def reserve_spare(device: DeviceFiles) -> None:
    """Create an empty file with allocated blocks for the next `discard_recent`, if there is space."""
    path = device.index / _SPARE_FILE
    if exists(path) and not path.stat().st_size and path.stat().st_blocks * 512 >= SPARE_BYTES:
        return
    try:
        with path.open("wb") as file:
            disk_space.reserve(file.fileno(), 0, SPARE_BYTES)
            os.fsync(file.fileno())
    except OSError as error:
        if not is_full(error):
            raise


def place_locks(device: DeviceFiles, device_id: str) -> None:
    """Keep the lock files outside the device. Every read of the index writes to them through memory, and on a device
    that hangs, that would halt the whole process."""
    for link, outside in _lock_links(device, device_id).items():
        outside.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        if not is_symlink(link) or link.readlink() != outside:
            link.unlink(missing_ok=True)
            link.symlink_to(outside)
    for path in ((device.index / name).resolve() for name in LOCK_FILES):
        with suppress(FileNotFoundError):  # a link into another data directory
            path.touch(0o600)
            disk_space.disable_copy_on_write(path)
            with path.open("ab") as file:  # LMDB maps a sparse file, which raises SIGBUS on a full disk
                disk_space.reserve(file.fileno(), 0, _LOCK_BYTES)


def has_misplaced_locks(device: DeviceFiles, device_id: str) -> bool:
    """Whether a lock file is in a former data directory, whose disk may hang, or belongs to another mount."""
    return any(is_symlink(link) and link.readlink() != path for link, path in _lock_links(device, device_id).items())


def _lock_links(device: DeviceFiles, device_id: str) -> dict[Path, Path]:
    """The target of each link. The device links to fixed names, and those to the lock files of its present mount.

    A lock file has the number of the last transaction, and LMDB resets it only when no process has it open. Another
    process may still have the files of an earlier mount open, so these must not share it. SAVED_FILE is the same file
    as long as its directory is. RECENT_FILE is also replaced by the recovery of a new mount of the device.
    """
    if device.locks is None:
        return {}
    index = device.index.stat()
    saved = (index.st_dev, index.st_ino)
    owners = {f"{device_id}.lock": saved, f"{device_id}-recent.lock": (*saved, *device.identity())}
    links = {}
    for link, (name, owner) in zip(LOCK_FILES, owners.items(), strict=True):
        links[device.index / link] = device.locks / name
        links[device.locks / name] = device.locks / "-".join((name, *map(str, owner)))
    return links
