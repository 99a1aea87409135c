"""What ZapFS needs of the operating system, before anything of its own is installed: `python deploy/needs.py run test`.
`python deploy/needs.py rank` says how good this Python is for it.

Runs in a bare Python, for the Makefile. What is missing is installed by root on Debian, named in one line elsewhere.
None of these packages starts a service; of one that would, only the program is taken.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Callable, Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Final

_PATH: Final = f"{os.environ.get('PATH', '')}:/usr/sbin:/usr/local/sbin"
_VERSION: Final = f"{sys.version_info.major}.{sys.version_info.minor}"
_PYTHON: Final = f"python{_VERSION}"
PYTHONS: Final = ("3.11", "3.12", "3.13")
"""Versions of Python that ZapFS runs on."""


def _program(name: str) -> Callable[[], bool]:
    return lambda: shutil.which(name, path=_PATH) is not None


RUN: Final[Mapping[str, Callable[[], bool]]] = {
    f"{_PYTHON}-venv": lambda: find_spec("ensurepip") is not None,
    # gunicorn's HTTP parser is C, and comes as source only.
    "gcc": _program("gcc"),
    "libc6-dev": lambda: Path("/usr/include/stdio.h").exists(),
    f"{_PYTHON}-dev": lambda: Path(sysconfig.get_paths()["include"], "Python.h").exists(),
}
"""Debian's package -> whether what it brings is here."""

TEST: Final[Mapping[str, Callable[[], bool]]] = {
    "curl": _program("curl"),
    "mariadb-server-core": _program("mariadbd"),
    "mariadb-client-core": _program("mariadb"),
    "e2fsprogs": _program("mkfs.ext4"),  # disks that fail or hang
    # Applications that keep their data in S3.
    "barman-cli-cloud": _program("barman-cloud-wal-archive"),
    "pgbackrest": _program("pgbackrest"),
    "restic": _program("restic"),
    "s3fs": _program("s3fs"),
    "docker-registry": _program("docker-registry"),
    # The web console's visitor.
    "chromium": _program("chromium"),
    # Proxies in front of ZapFS.
    "nginx": _program("nginx"),
    "haproxy": _program("haproxy"),
    "caddy": _program("caddy"),
    # Message brokers. This one of Redis' packages starts no service, and has the server's program under another name.
    "redis-tools": _program("redis-check-rdb"),
    "nats-server": _program("nats-server"),
    # Tests the alert rules.
    "prometheus": _program("promtool"),
}

ROLLOUT: Final[Mapping[str, Callable[[], bool]]] = {
    "systemd-container": _program("systemd-nspawn"),
    "debootstrap": _program("debootstrap"),
    "openssh-client": _program("ssh"),
    "iproute2": _program("ip"),
    # Runs the image.
    "podman": _program("podman"),
    "podman-compose": _program("podman-compose"),
    "runc": _program("runc"),
    "netavark": lambda: Path("/usr/lib/podman/netavark").exists(),
    "aardvark-dns": lambda: Path("/usr/lib/podman/aardvark-dns").exists(),
    "iptables": _program("iptables"),
}

BROKERS: Final[Mapping[str, Callable[[], bool]]] = {
    "default-jre-headless": _program("java"),
}

SERVICES: Final[Mapping[str, tuple[str, ...]]] = {
    "docker-registry": (),
    "nginx": (),
    "haproxy": ("liblua5.3-0", "libopentracing-c-wrapper0"),
    "caddy": (),
    "prometheus": (),
    "nats-server": (),
}
"""Packages that would start a service: their program alone goes to /usr/local/bin. The values are the packages of the
libraries that it needs and that a small Debian does not have."""

_PROGRAMS: Final = {"prometheus": "promtool"}
"""The program of such a package, where it has another name."""


def commands(missing: list[str]) -> list[list[str]]:
    """What root runs on Debian to get these packages."""
    packages = [found for package in missing for found in SERVICES.get(package, (package,))]
    install = ["apt-get", "install", "--yes", "--no-install-recommends", *packages]
    taken = [
        f"room=$(mktemp -d) && cd $room && apt-get download {package} && dpkg-deb --extract {package}_*.deb . "
        f"&& install usr/*bin/{_PROGRAMS.get(package, package)} /usr/local/bin && rm -r $room"
        for package in missing
        if package in SERVICES
    ]
    return [["apt-get", "update"], *([install] if packages else []), *(["sh", "-c", each] for each in taken)]


def rank() -> str:
    """A line that sorts behind those of worse Pythons, "" for one that ZapFS does not run on.

    One that can be used at once, or made so by root, is better than one that asks for packages; then one built with
    profile-guided optimisation, which serves 12 to 15 % more; then the newest.
    """
    if _VERSION not in PYTHONS:
        return ""
    usable = _can_install() or not _missing(RUN)
    # Distributions optimise their own, although Debian's build settings do not say so.
    optimized = sys.base_prefix == "/usr" or "--enable-optimizations" in str(sysconfig.get_config_var("CONFIG_ARGS"))
    return f"{usable:d} {optimized:d} {_VERSION} {sys.executable}"


def _missing(wanted: Mapping[str, Callable[[], bool]]) -> list[str]:
    return [package for package, is_here in wanted.items() if not is_here()]


def _can_install() -> bool:
    return os.geteuid() == 0 and shutil.which("apt-get") is not None


def main(what: list[str]) -> int:
    """`what`: run, test, rollout, brokers. 0 when everything is there, or is by now."""
    if _VERSION not in PYTHONS:
        say(f"{sys.executable} is Python {_VERSION}; ZapFS runs on {', '.join(PYTHONS)}")
        return 1
    packages = {"run": RUN, "test": TEST, "rollout": ROLLOUT, "brokers": BROKERS}
    missing = _missing({name: is_here for each in what for name, is_here in packages[each].items()})
    if not missing:
        return 0
    if not _can_install():
        say(f"first, as on Debian 12: {' && '.join(f'sudo {shlex.join(each)}' for each in commands(missing))}")
        return 1
    say(f"installing from Debian, this once: {' '.join(missing)}")
    environment = os.environ | {"DEBIAN_FRONTEND": "noninteractive"}
    for command in commands(missing):
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)  # noqa: S603 -- ours
        if done.returncode != 0:
            say(f"`{' '.join(command)}` failed: {done.stderr.strip()}")
            return 1
    return 0


def say(line: str) -> None:
    """In the form of make's own lines."""
    sys.stdout.write(f"make: {line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    if sys.argv[1:] == ["rank"]:
        sys.stdout.write(f"{rank()}\n")
    else:
        sys.exit(main(sys.argv[1:]))
