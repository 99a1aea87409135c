"""Installs and starts the systemd service of a node."""

import os
import pwd
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import app
from app.operations.node.data_dir import CannotStart
from app.runtime.durable_files import sync_file_system, write_durably

UNIT: Final = "zapfs-node.service"
_USER: Final = "zapfs"
_UNITS: Final = Path("/etc/systemd/system")
_INSTALLED: Final = Path("/opt/zapfs/.venv")  # a link to the current release
_HIDDEN: Final = ("/home", "/root", "/tmp", "/var/tmp")  # noqa: S108 -- by the unit's ProtectHome= and PrivateTmp=
_FOREGROUND: Final = "add --foreground to run the node in this process"


def service_problems(paths: Sequence[Path]) -> Iterator[str]:
    """Why the service cannot be installed. `paths`: those that it will use."""
    if not Path("/run/systemd/system").exists():
        yield f"systemd does not run on this machine; {_FOREGROUND}"
    elif os.geteuid() != 0:
        yield f"installing the service requires root. Use sudo, or {_FOREGROUND}"
    else:
        for path in (_program(), *paths):
            if hidden := next((parent for parent in _HIDDEN if path.resolve().is_relative_to(parent)), None):
                yield f"the service has no access to {hidden}. Move {path} elsewhere, or {_FOREGROUND}"


def start_service(root: Path, config: Path | None, devices: Sequence[Path], writable: Sequence[Path]) -> None:
    """It may be repeated. `writable`: further directories of the service's user. Raises CannotStart, OSError."""
    shipped = _shipped_units()
    _run("systemd-sysusers", str(shipped / "zapfs.sysusers.conf"))
    user = pwd.getpwnam(_USER)
    mask = os.umask(0o022)
    try:
        for device in devices:
            if not device.exists():
                device.mkdir(parents=True)
                device.chmod(0o700)
                sync_file_system(device)
        for path in (root, *(path for path in root.iterdir() if path.is_file()), *devices):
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
        (_UNITS / f"{UNIT}.d").mkdir(exist_ok=True)
        write_durably(_UNITS / f"{UNIT}.d" / "paths.conf", drop_in.encode(), mode=0o644)
        write_durably(_UNITS / UNIT, (shipped / UNIT).read_bytes(), mode=0o644)
    finally:
        os.umask(mask)
    _run("systemctl", "daemon-reload")
    _run("systemctl", "enable", "--quiet", UNIT)
    for path in (root, _UNITS):  # the owners and the link that starts the service at boot
        sync_file_system(path)
    _run("systemctl", "start", UNIT)


def has_failed() -> bool:
    """Whether the service has stopped, and systemd will not start it again."""
    shown = subprocess.run(["systemctl", "is-active", UNIT], capture_output=True, text=True, check=False)  # noqa: S603, S607
    return shown.stdout.strip() in ("failed", "inactive")


def _program() -> Path:
    """Through the link, if it names this release, so that a restart can change the release."""
    prefix = _INSTALLED if _INSTALLED.resolve() == Path(sys.prefix).resolve() else Path(sys.prefix)
    return prefix / "bin" / "zapfs"


def _shipped_units() -> Path:
    checkout = Path(app.__file__).parent.parent / "deploy" / "systemd"
    return checkout if checkout.exists() else Path(sys.prefix, "share", "zapfs", "systemd")


def _quoted(word: str) -> str:
    """For a unit file: systemd.syntax(7)."""
    return '"' + word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%") + '"'


def _run(*command: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603 -- systemd's programs
    if done.returncode != 0:
        raise CannotStart(f"`{' '.join(command)}` failed: {done.stderr.strip()}. See `journalctl -u {UNIT}`")
