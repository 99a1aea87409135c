"""The root file system that all hosts begin with: Debian 12, made once and kept outside the clone."""

import hashlib
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

PACKAGES: Final = (
    # A host as a provider hands it over: it boots, and ansible reaches it.
    "systemd,systemd-sysv,dbus,libpam-systemd,openssh-server,sudo,acl,python3,python3-apt,iproute2,ca-certificates,"
    "procps,kmod,curl,rsync,e2fsprogs,"
    # What playbooks install, because hosts under test have no way to a registry.
    "python3-venv,mariadb-server,python3-pymysql,haproxy,nginx-light,nftables,xfsprogs,"
    "galera-4,mariadb-backup,socat,openssl,keepalived"
)
SERVICES: Final = ("mariadb.service", "mariadb.socket", "haproxy", "keepalived", "nginx", "nftables")
"""Installed, and not running on a fresh host."""


def root() -> Path:
    """ROLLOUT_ROOT names a root that is ready; without it one is made in the user's cache, in about eight minutes."""
    ready = os.environ.get("ROLLOUT_ROOT")
    if ready:
        return Path(ready).resolve(strict=True)
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "zapfs")
    # A changed package list gets a new root.
    made = cache / f"debian-12-{hashlib.sha256(PACKAGES.encode()).hexdigest()[:12]}"
    if not made.exists():
        _make(made)
    return made


def _make(made: Path) -> None:
    """An interrupted try is restarted; the root has its name only when it is complete."""
    sys.stderr.write(f"making {made} with debootstrap, this once: about eight minutes\n")
    part = made.with_suffix(f".{os.getpid()}")
    made.parent.mkdir(parents=True, exist_ok=True)
    command = ["debootstrap", "--variant=minbase", f"--include={PACKAGES}", "bookworm", str(part)]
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
