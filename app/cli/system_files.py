"""Installs the files of deploy/systemd on a system without the Debian package, which has them in /usr/lib."""

import shutil
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import app
from app.cli.output import print_error
from app.operations.node.data_dir import CannotStart
from app.runtime.durable_files import make_directory, write_durably
from app.runtime.presence import exists, is_symlink

UNITS: Final = Path("/etc/systemd/system")
ACTIVE_RELEASE: Final = Path("/opt/zapfs/.venv")
"""A link to the installation that the units run."""
_HIDDEN: Final = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")  # noqa: S108 -- by ProtectHome= and PrivateTmp=
_GENERATOR: Final = Path("/etc/systemd/system-generators/zapfs-apparmor")
_NEEDRESTART: Final = Path("/etc/needrestart/conf.d")
_APPARMOR: Final = Path("/etc/apparmor.d")


def shipped_directory() -> Path:
    """The units and their companions, in a checkout or an installation."""
    checkout = Path(app.__file__).parent.parent / "deploy" / "systemd"
    return checkout if exists(checkout) else Path(sys.prefix, "share", "zapfs", "systemd")


def is_packaged() -> bool:
    """Whether this program belongs to the Debian package."""
    return exists(Path(sys.prefix, "share", "zapfs", "debian-package"))


def hidden_parent(path: Path) -> str:
    """The directory above `path` that the units hide from their services; "" for none."""
    return next((parent for parent in _HIDDEN if path.resolve().is_relative_to(parent)), "")


def install_units(names: Iterable[str]) -> None:
    """Install units, and what they need from needrestart and AppArmor. Raises CannotStart, OSError."""
    for name in names:
        install_file(name, UNITS / name)
    if exists(_NEEDRESTART):
        install_file("zapfs.needrestart.conf", _NEEDRESTART / "zapfs.conf")
    if exists(_APPARMOR):
        install_file("zapfs-apparmor", _GENERATOR, mode=0o755)
        install_file("zapfs.apparmor", _APPARMOR / "abstractions/mysql.d/zapfs")
        _reload_profile(_APPARMOR / "mariadbd")


def install_file(name: str, target: Path, mode: int = 0o644) -> None:
    """A file with other contents may have been edited, so a copy of it is kept. Raises OSError."""
    content = (shipped_directory() / name).read_bytes()
    if is_symlink(target) and target.resolve() == Path("/dev/null"):  # an operator has masked it
        return
    if exists(target):
        present = target.read_bytes()
        if present == content:
            return
        copy = Path("/etc/zapfs/replaced", *target.parts[2:])
        make_directory(copy.parent, parents=True)
        write_durably(copy, present, mode=0o644)
        print_error(f"replacing {target}; its previous version is {copy}")
    make_directory(target.parent, parents=True)
    write_durably(target, content, mode=mode)


def run_program(*command: str) -> str:
    """Returns its output. Raises CannotStart, OSError."""
    done = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603 -- the system's programs
    if done.returncode != 0:
        raise CannotStart(f"`{' '.join(command)}` failed: {done.stderr.strip()}")
    return done.stdout


def _reload_profile(profile: Path) -> None:
    if not (exists(profile) and shutil.which("aa-enabled")):
        return
    if subprocess.run(["aa-enabled", "--quiet"], check=False).returncode == 0:  # noqa: S607
        run_program("apparmor_parser", "--replace", "--skip-read-cache", "--write-cache", str(profile))
