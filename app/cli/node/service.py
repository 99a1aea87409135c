"""Installs and starts the systemd service of a node."""

import os
import pwd
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from app.cli import system_files
from app.cli.system_files import ACTIVE_RELEASE, UNITS, run_program
from app.operations.node.data_dir import CannotStart
from app.runtime.durable_files import sync_file_system, write_durably
from app.runtime.presence import exists, is_file

UNIT: Final = "zapfs-node.service"
_DROP_IN: Final = UNITS / f"{UNIT}.d" / "paths.conf"
_DISKS: Final = Path("/disks")  # writable by the unit itself
_USER: Final = "zapfs"
_FOREGROUND: Final = "add --foreground to run the node in this process"


def service_problems(paths: Sequence[Path]) -> Iterator[str]:
    """Why the service cannot be installed. `paths`: those that it will use."""
    if not exists("/run/systemd/system"):
        yield f"systemd does not run on this machine; {_FOREGROUND}"
    elif os.geteuid() != 0:
        yield f"installing the service requires root. Use sudo, or {_FOREGROUND}"
    else:
        for path in (_program(), *paths):
            if hidden := system_files.hidden_parent(path):
                yield f"the service has no access to {hidden}. Move {path} elsewhere, or {_FOREGROUND}"


def start_service(root: Path, config: Path | None, devices: Sequence[Path], writable: Sequence[Path]) -> None:
    """It may be repeated. `writable`: further directories of the service's user. Raises CannotStart, OSError."""
    run_program("systemd-sysusers", str(system_files.shipped_directory() / "zapfs.sysusers.conf"))
    user = pwd.getpwnam(_USER)
    mask = os.umask(0o022)
    try:
        for device in devices:
            if not exists(device):
                device.mkdir(parents=True)
                device.chmod(0o700)
                sync_file_system(device)
        for path in (root, *(path for path in root.iterdir() if is_file(path)), *devices):
            os.chown(path, user.pw_uid, user.pw_gid, follow_symlinks=path in (root, *devices))
        command = [
            str(_program()),
            "node",
            "run",
            "--data-dir",
            str(root),
            *(("--config", str(config)) if config else ()),
        ]
        paths = " ".join(_quoted(f"-{path}") for path in (root, *devices, *writable))
        drop_in = f"[Service]\nExecStart=\nExecStart={' '.join(map(_quoted, command))}\nReadWritePaths={paths}\n"
        _DROP_IN.parent.mkdir(exist_ok=True)
        write_durably(_DROP_IN, drop_in.encode(), mode=0o644)
        if not system_files.is_packaged():
            system_files.install_units([UNIT])
    finally:
        os.umask(mask)
    run_program("systemctl", "daemon-reload")
    run_program("systemctl", "enable", "--quiet", UNIT)
    for path in (root, UNITS):  # the owners and the link that starts the service at boot
        sync_file_system(path)
    _start()


def is_installed(root: Path) -> bool:
    """Whether the service runs the node of this directory."""
    return os.access(_DROP_IN, os.R_OK) and _quoted(str(root)) in _DROP_IN.read_text()


def check_new_directories(root: Path, paths: Sequence[Path]) -> None:
    """Raise CannotStart unless `grant_access` can make the service of `root`, if it has one, use these paths."""
    for path in paths if is_installed(root) else ():
        if hidden := system_files.hidden_parent(path):
            raise CannotStart(f"the service has no access to {hidden}. Mount the disk below {_DISKS}")
        if os.geteuid() != 0 and not _is_granted(path):
            raise CannotStart(f"the service may not write to {path}. Run this command as root, or use {_DISKS}")


def grant_access(root: Path, paths: Sequence[Path]) -> None:
    """Let the service of `root` write to these existing directories, now and after its restart. It may be repeated.
    Raises CannotStart, OSError."""
    if os.geteuid() != 0 or not is_installed(root):
        return
    if new := [path for path in paths if not _is_granted(path)]:
        line = "ReadWritePaths=" + " ".join(_quoted(f"-{path}") for path in new) + "\n"
        write_durably(_DROP_IN, (_DROP_IN.read_text() + line).encode(), mode=0o644)
    run_program("systemctl", "daemon-reload")
    for path in paths:
        if not _is_writable_now(path):  # ProtectSystem= has made the disks read-only that were mounted at the start
            run_program("systemctl", "bind", "--mkdir", UNIT, str(path))


def _is_granted(path: Path) -> bool:
    return path.resolve().is_relative_to(_DISKS) or _quoted(f"-{path}") in _DROP_IN.read_text()


def _is_writable_now(path: Path) -> bool:
    """Whether the running service sees this directory on a writable mount."""
    pid = run_program("systemctl", "show", "--property=MainPID", "--value", UNIT).strip()
    seen = Path("/proc", pid, "root", path.resolve().relative_to("/"))
    return exists(seen) and seen.samefile(path) and not os.statvfs(seen).f_flag & os.ST_RDONLY


def start_installed(root: Path) -> bool:
    """Start the service of this directory; False if there is none. Raises CannotStart."""
    if not is_installed(root):
        return False
    _start()
    return True


def _start() -> None:
    try:
        run_program("systemctl", "start", UNIT)
    except CannotStart as error:
        raise CannotStart(f"{error}. See `journalctl -u {UNIT}`") from error


def has_failed() -> bool:
    """Whether the service has stopped, and systemd will not start it again."""
    shown = subprocess.run(["systemctl", "is-active", UNIT], capture_output=True, text=True, check=False)  # noqa: S603, S607
    return shown.stdout.strip() in ("failed", "inactive")


def _program() -> Path:
    """Through the link, if it names this release, so that a restart can change the release."""
    prefix = ACTIVE_RELEASE if ACTIVE_RELEASE.resolve() == Path(sys.prefix).resolve() else Path(sys.prefix)
    return prefix / "bin" / "zapfs"


def _quoted(word: str) -> str:
    """For a unit file: systemd.syntax(7)."""
    return '"' + word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%") + '"'
