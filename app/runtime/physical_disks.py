"""Finds the physical disks below a directory, through subvolumes, datasets, partitions, RAID and logical volumes."""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from app.core.placement.shared_disks import Backing, failure_domains
from app.runtime import mounts
from app.runtime.presence import exists

SYSFS: Final = Path("/sys")
_VIRTUAL_PATH: Final = re.compile(r"/virtual/block/|/virtio\d|/vbd-|/session\d|/rport-|/rbd/|nvme-fabrics|VMBUS")
_VIRTUAL_MODEL: Final = re.compile(r"qemu|vbox|vmware|virtual|amazon|google|nvme_card|logical|raid|perc", re.IGNORECASE)


def backing_of(path: Path) -> Backing:
    """The storage of a directory that may not exist yet. Raises OSError."""
    path = mounts.nearest_existing(path.resolve())
    mount = mounts.mount_of(path)
    pool, devices = _pool_and_devices(path, mount)
    disks = [disk for device in devices for disk in _disks_below(device)]
    if not disks:
        return Backing(frozenset({f"{mount.type if mount else 'file system'} {pool}"}), pool, is_certain=False)
    names = frozenset(re.sub(r"^(nvme\d+)n\d+$", r"\1", disk.name) for disk in disks)  # namespaces share a drive
    return Backing(names, pool, not any(map(_is_virtual, disks)))


def block_devices(path: Path) -> list[Path]:
    """The sysfs directories of the block devices that hold the file system of a path. Raises OSError."""
    path = mounts.nearest_existing(path.resolve())
    return _pool_and_devices(path, mounts.mount_of(path))[1]


def _pool_and_devices(path: Path, mount: mounts.Mount | None) -> tuple[str, list[Path]]:
    if mount is not None and mount.type == "zfs":  # the kernel does not list the disks of a pool
        return mount.source.partition("/")[0], []
    if mount is not None and mount.type == "btrfs":  # each subvolume has a number of its own
        return mount.source, _btrfs_devices(mount.source)
    number = mounts.file_system(path)
    pool = f"{os.major(number)}:{os.minor(number)}"
    return pool, list(SYSFS.glob(f"dev/block/{pool}"))


def mount_generation(path: Path) -> int:
    """A number that changes when the file system of a path is unmounted everywhere and mounted again, which discards
    its page cache. Unlike a mount id, it is the same in all containers. 0 where sysfs does not describe the file
    system; it does for ext4, XFS and btrfs. Raises OSError."""
    mount = mounts.mount_of(path.resolve())
    if mount is None:
        return 0
    if mount.type == "btrfs":
        entries = [device.parent for device in _btrfs_devices(mount.source)]
    else:
        number = mounts.file_system(path)
        device = SYSFS / f"dev/block/{os.major(number)}:{os.minor(number)}"
        entries = list(SYSFS.glob(f"fs/*/{device.resolve().name}"))
    return min((entry.stat().st_ino for entry in entries), default=0)


def _btrfs_devices(source: str) -> list[Path]:
    """A container lacks the links in /dev/mapper, so the names of the device mapper are compared too."""
    name = Path(os.path.realpath(source)).name
    for device in SYSFS.glob("fs/btrfs/*/devices/*"):
        if name in (device.name, _attribute(device / "dm/name")):
            return list(device.parent.iterdir())
    return []


def _disks_below(device: Path) -> Iterator[Path]:
    device = device.resolve()
    lower = [device.parent] if exists(device / "partition") else list(device.glob("slaves/*"))
    for each in lower:
        yield from _disks_below(each)
    if not lower:
        yield device


def _is_virtual(disk: Path) -> bool:
    model = _attribute(disk / "device/vendor") + _attribute(disk / "device/model")
    return bool(_VIRTUAL_PATH.search(str(disk)) or _VIRTUAL_MODEL.search(model))


def _attribute(path: Path) -> str:
    with suppress(OSError):  # each kind of device has only some attributes
        return path.read_text(errors="replace").strip()
    return ""


def sharing_warnings(backings: Mapping[Path, Backing], node: str = "") -> Iterator[str]:
    """A line for each group of directories that would be lost together. `node`: the name of a file host."""
    domains = failure_domains(backings)
    for name in sorted(set(domains.values())):
        if len(paths := sorted(str(path) for path in domains if domains[path] == name)) > 1:
            devices = f"{len(paths)} devices{node and ' of ' + node}"
            yield f"{devices} share the disk or pool {name}, and would be lost together: {', '.join(paths)}"


def added_sharing(present: Sequence[Path], new: Sequence[Path]) -> list[str]:
    """The `sharing_warnings` that the `new` directories add. Raises OSError."""
    backings = {path: backing_of(path) for path in (*present, *new)}
    known = set(sharing_warnings({path: backings[path] for path in present}))
    return [f"{line}. Use one directory on each disk" for line in sharing_warnings(backings) if line not in known]
