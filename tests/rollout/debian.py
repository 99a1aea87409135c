"""The root file systems that hosts begin with. Each is made once, and kept outside the clone."""

import hashlib
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final, NamedTuple

from deploy.deb import PROCESSORS

SUITES: Final = {12: "bookworm", 13: "trixie"}
_BASE: Final = "systemd,systemd-sysv,dbus,libpam-systemd,openssh-server,sudo,iproute2,ca-certificates,procps,curl"

_EMULATING: Final = """\
formats=/proc/sys/fs/binfmt_misc
mount -t binfmt_misc binfmt_misc $formats
sed "s/^:[^:]*/:zapfs-$$/" "/usr/lib/binfmt.d/qemu-$0.conf" >$formats/register
trap 'echo -1 >$formats/zapfs-$$' EXIT
"$@"
"""


class System(NamedTuple):
    """An installation of Debian."""

    release: int
    packages: str  # separated by commas
    services: tuple[str, ...] = ()  # installed, and not running on a new host
    foreign: str = ""  # the architecture, if it is not this machine's; needs qemu-user-static


FRESH_12: Final = System(12, f"{_BASE},nftables,needrestart", ("nftables",))
"""Without Python, a compiler or MariaDB. `Host.download` fetches the packages that a test installs."""
FRESH_13: Final = FRESH_12._replace(release=13)
PREPARED: Final = System(
    12,
    f"{_BASE},acl,python3,python3-apt,kmod,rsync,e2fsprogs,"
    "python3-venv,mariadb-server,python3-pymysql,haproxy,nginx-light,nftables,xfsprogs,"
    "galera-4,mariadb-backup,socat,openssl,keepalived",
    ("mariadb.service", "mariadb.socket", "haproxy", "keepalived", "nginx", "nftables"),
)
"""With the packages that the playbooks install, because hosts under test have no route to a registry."""
MINIMAL_12: Final = System(12, "apt")
"""The packages of the image debian:12."""


def cache_directory() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "zapfs")


def root(system: System = PREPARED) -> Path:
    """It is made in the user's cache, in up to eight minutes. ROLLOUT_ROOT names a root to use for PREPARED."""
    ready = os.environ.get("ROLLOUT_ROOT")
    if ready and system == PREPARED:
        return Path(ready).resolve(strict=True)
    # A changed package list gets a new root.
    digest = hashlib.sha256((system.packages + system.foreign).encode()).hexdigest()
    made = cache_directory() / f"debian-{system.release}-{digest[:12]}"
    if not made.exists():
        _make(system, made)
    return made


def _make(system: System, made: Path) -> None:
    """An interrupted try is restarted; the root has its name only when it is complete."""
    sys.stderr.write(f"making {made} with debootstrap, this once: up to eight minutes\n")
    part = made.with_suffix(f".{os.getpid()}")
    made.parent.mkdir(parents=True, exist_ok=True)
    command = ["debootstrap", "--variant=minbase", f"--include={system.packages}", SUITES[system.release], str(part)]
    if system.foreign:
        command.insert(1, f"--arch={system.foreign}")
        command = ["unshare", "--mount", "sh", "-ec", _EMULATING, PROCESSORS[system.foreign], *command]
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise RuntimeError(f"debootstrap failed: {(done.stdout + done.stderr)[-2000:]}")
        # Each host generates its own.
        (part / "var/lib/dbus/machine-id").unlink(missing_ok=True)
        (part / "etc/machine-id").write_text("")
        for key in (part / "etc/ssh").glob("ssh_host_*"):
            key.unlink()
        part.rename(made)
    finally:
        shutil.rmtree(part, ignore_errors=True)
