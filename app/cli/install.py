"""`zapfs install`: the user, the directories and the units, for an installation in a virtual environment."""

import os
import pwd
import subprocess
import sys
from pathlib import Path
from typing import Final

from app.cli import system_files
from app.cli.output import print_error, print_lines
from app.cli.system_files import ACTIVE_RELEASE, run_program
from app.operations.node.data_dir import CannotStart
from app.runtime.durable_files import sync_file_system
from app.runtime.presence import exists, is_symlink

_COMMAND: Final = Path("/usr/local/bin/zapfs")
_SERVER_SETTINGS: Final = Path("/etc/zapfs/server.toml")
_ELSEWHERE: Final = (
    "Install ZapFS with the system's Python, and with `pipx install --global` or in a virtual environment below /opt"
)


def run() -> int:
    """Returns the exit code."""
    if system_files.is_packaged():
        print_lines(["the Debian package has already installed the user and the units"])
        return 0
    os.umask(0o022)
    prefix = Path(sys.prefix).resolve()
    try:
        _check_system()
        _check_installation(prefix)
        _create_user()
        _check_as_user(prefix)
        _activate(prefix)
    except (CannotStart, OSError) as error:
        print_error(str(error))
        return 1
    print_lines(
        [
            f"The units now run {prefix}. Running services keep their release until they restart.",
            "  to start a server:   systemctl enable --now zapfs-server",
            "  to create a cluster: zapfs node init --devices DIR",
        ]
    )
    return 0


def _check_system() -> None:
    if os.geteuid() != 0:
        raise CannotStart(f"installing the units requires root. Run `sudo {sys.argv[0]} install`")
    if not exists("/run/systemd/system"):
        raise CannotStart("systemd does not run on this machine. Start `zapfs server` with its own service manager")


def _check_installation(prefix: Path) -> None:
    if sys.prefix == sys.base_prefix or not exists(prefix / "bin/zapfs"):
        raise CannotStart(f"ZapFS is not installed in a virtual environment. {_ELSEWHERE}")
    for path in (prefix, Path(sys.executable).resolve(), system_files.shipped_directory()):
        if hidden := system_files.hidden_parent(path):
            raise CannotStart(f"the services have no access to {hidden}, which contains {path}. {_ELSEWHERE}")
    if exists(ACTIVE_RELEASE) and not is_symlink(ACTIVE_RELEASE) and ACTIVE_RELEASE.resolve() != prefix:
        raise CannotStart(f"{ACTIVE_RELEASE} is another installation. Stop its services, and move it elsewhere")


def _create_user() -> None:
    for kind, option in (("sysusers", ()), ("tmpfiles", ("--create",))):
        target = Path(f"/etc/{kind}.d/zapfs.conf")
        system_files.install_file(f"zapfs.{kind}.conf", target)
        run_program(f"systemd-{kind}", *option, str(target))


def _check_as_user(prefix: Path) -> None:
    """Files that root has installed with the umask 077 are closed to the services."""
    user = pwd.getpwnam("zapfs")
    command = [str(prefix / "bin/zapfs"), "version"]
    try:
        done = subprocess.run(  # noqa: S603 -- this program
            command,
            user=user.pw_uid,
            group=user.pw_gid,
            extra_groups=[],
            cwd="/",
            env={},
            capture_output=True,
            check=False,
        )
    except PermissionError as error:
        cause = error.strerror or ""
    else:
        if done.returncode == 0:
            return
        cause = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
    raise CannotStart(
        f"the user zapfs cannot run {command[0]}: {cause}. Run `chmod -R a+rX {prefix}`, check the modes of the "
        "directories above it, and repeat the command"
    )


def _activate(prefix: Path) -> None:
    shipped = system_files.shipped_directory()
    system_files.install_units(sorted(unit.name for unit in shipped.glob("*.service")))
    if not exists(_SERVER_SETTINGS):
        system_files.install_file("server.toml", _SERVER_SETTINGS)
    if ACTIVE_RELEASE.resolve() != prefix:
        ACTIVE_RELEASE.parent.mkdir(parents=True, exist_ok=True)
        new = ACTIVE_RELEASE.with_name(".venv.new")
        new.unlink(missing_ok=True)
        new.symlink_to(prefix)
        new.replace(ACTIVE_RELEASE)
    if not os.path.lexists(_COMMAND):
        _COMMAND.symlink_to(ACTIVE_RELEASE / "bin/zapfs")
    sync_file_system(ACTIVE_RELEASE.parent)
    run_program("systemctl", "daemon-reload")
