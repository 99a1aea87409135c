"""The checks before `zapfs node init` and `zapfs node join` change anything. Each problem names its fix."""

import ctypes
import os
import shutil
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from app.adapters.galera import programs
from app.adapters.storage.recovery import MARKER as DEVICE_MARKER
from app.cli.node import port_check
from app.cli.output import format_size, print_error
from app.config.settings import Settings
from app.core.errors import Unavailable
from app.core.health.database_space import member_space
from app.core.memory_budgets import galera_cache, redo_log
from app.operations.node.data_dir import CannotStart, DataDir, inspect_data_dir, read_owner
from app.runtime import mounts
from app.runtime.new_directories import is_litter, why_misplaced, why_unsupported
from app.runtime.presence import exists, is_dir

_TIME_ERROR: Final = 5  # adjtimex(2)
_TIMEX_BYTES: Final = 256


def machine_problems(settings: Settings, address: str, *, is_full: bool, may_have_data: bool) -> list[str]:
    """Why this machine cannot run its roles. `may_have_data`: its devices may be those of a predecessor."""
    return [
        *(mariadb_problems(settings) if is_full else ()),
        *(system_disk_problems(settings) if is_full else ()),
        *port_check.binding_problems(settings, address, is_full=is_full),
        *directory_problems([settings.data_dir, *map(Path, settings.devices)]),
        *(() if may_have_data else _used_devices(settings.devices)),
    ]


def refuse(problems: Iterable[str]) -> None:
    """Print the problems, and raise CannotStart if there are any."""
    found = list(problems)
    for problem in found:
        print_error(problem)
    if found:
        raise CannotStart("nothing was changed; fix the above, and repeat the command")


def clock_warning() -> str:
    """Empty unless the kernel reports that nothing synchronizes its clock."""
    state = ctypes.CDLL(None).adjtimex(ctypes.create_string_buffer(_TIMEX_BYTES))  # with no mode, it only reads
    advice = "Run `timedatectl set-ntp true`, because nodes reject each other once their clocks differ by five minutes"
    return f"the clock of this machine is not synchronized. {advice}" if state == _TIME_ERROR else ""


def server_problems(server: Path, devices: Sequence[str]) -> Iterator[str]:
    """Why the server of this data directory cannot become the first node."""
    directory = DataDir(server)
    if read_owner(server) != "":
        yield f"{server} is not the data directory of a `zapfs server`"
        return
    try:
        with inspect_data_dir(server) as is_stopped:
            if not is_stopped:
                yield "the server is running. Run `systemctl disable --now zapfs-server`"
    except CannotStart as error:
        yield str(error)
    if exists(directory.database_moved) or not exists(directory.database):
        yield (
            f"{server} has no current SQLite database; convert this server with the role commands "
            "(docs/reference/disks.md)"
        )
    if exists(directory.device / DEVICE_MARKER):
        yield (
            "the server keeps object data in its data directory. Start it with `devices`, wait until `zapfs admin "
            "status` shows that the data has moved and garbage collection has emptied chunks/device-0/segments, and "
            "restart it once (docs/reference/disks.md)"
        )
    elif missing := _unlisted_devices(server, devices):
        yield (
            f"--devices must list all devices of the server, but lacks {missing} of them. Copy the list from the "
            "server's setting `devices`, and check that all disks are mounted"
        )


def _unlisted_devices(server: Path, devices: Sequence[str]) -> int:
    """Their number. Raises StoreError, OSError."""
    from app.adapters.cluster.state_journal import read_recovered_state  # only a takeover needs these
    from app.adapters.storage.device_files import DeviceFiles
    from app.adapters.storage.recovery import read_marker

    present = {marker.device_id for path in devices if (marker := read_marker(DeviceFiles(Path(path))))}
    placement = read_recovered_state(DataDir(server).cluster).placement
    needed = placement.mapped_devices()
    return sum(number in needed and device.device_id not in present for number, device in placement.devices.items())


def mariadb_problems(settings: Settings) -> Iterator[str]:
    """Why a member could not start, as far as that shows without a start. Raises OSError."""
    try:
        programs.require_galera()
        programs.require_version()
        if settings.database_options:
            programs.check_options(settings.database_options)
    except Unavailable as error:
        yield str(error)


def system_disk_problems(settings: Settings) -> Iterator[str]:
    """A member allocates two large files at its first start, and would then be excluded for its full disk."""
    try:
        disk = shutil.disk_usage(mounts.nearest_existing(settings.data_dir))
    except OSError:
        return  # directory_problems reports it
    memory = settings.database_memory
    needed = galera_cache(memory, 0) + redo_log(memory, 0) + member_space(disk.free, disk.total).ample
    if disk.free < needed:
        yield (
            f"the disk of {settings.data_dir} has {format_size(disk.free)} free, and an empty database needs "
            f"{format_size(needed)}. Free space on it or enlarge it, or reduce database_memory "
            "(docs/reference/database.md)"
        )


def directory_problems(paths: Sequence[Path]) -> Iterator[str]:
    """Why these directories are unsuitable for data."""
    for path in paths:
        try:
            problem = why_misplaced(path) or why_unsupported(mounts.nearest_existing(path))
        except OSError as error:
            problem = (
                f"{path} cannot be created or written: {error.strerror}. Run this command as root, or choose another"
            )
        if problem:
            yield problem


def _used_devices(devices: Sequence[str]) -> Iterator[str]:
    for path in map(Path, devices):
        if os.path.exists(path / DEVICE_MARKER):
            yield (
                f"{path} is already a ZapFS device. If a server used it, run `zapfs node init --from-server DIR`. If a "
                "machine of a cluster did, join with a token from `zapfs node token --replace MACHINE`. Otherwise use "
                "an empty directory"
            )
        elif os.access(path, os.R_OK) and is_dir(path) and not all(map(is_litter, os.listdir(path))):
            yield f"{path} is not empty. Use a new directory on that disk, such as {path / 'zapfs'}"
