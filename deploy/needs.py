"""Checks the system packages that a make target needs: `python deploy/needs.py run test-system`.
`python deploy/needs.py rank` rates this Python for ZapFS, and `cache` prints the cache directory.

The Makefile runs this before any Python package is installed. For root on Debian, missing packages are listed and
installed; anyone else gets the command to run. No service is started: from a package that has one, only the program is
extracted, into the cache directory of the tests.
"""

from __future__ import annotations

import os
import platform
import shlex
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Callable, Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Final


def cache_directory() -> Path:
    """Where the tests keep downloaded programs. It can be deleted at any time."""
    caches = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")  # Path's raises without a home
    return Path(os.environ.get("ZAPFS_TESTS_CACHE") or Path(caches, "zapfs-tests"))


_EXTRACTED: Final = cache_directory() / "bin"
PATH: Final = f"{os.environ.get('PATH', '')}:/usr/sbin:/usr/local/sbin:{_EXTRACTED}"
"""Where programs are looked for."""
_VERSION: Final = f"{sys.version_info.major}.{sys.version_info.minor}"
_PYTHON: Final = f"python{_VERSION}"
PYTHONS: Final = ("3.11", "3.12", "3.13", "3.14")
"""Versions of Python that ZapFS runs on."""


def _program(name: str) -> Callable[[], bool]:
    return lambda: shutil.which(name, path=PATH) is not None


def _library(path: str) -> Callable[[], bool]:
    return lambda: any(Path("/usr/lib").glob(f"*-linux-gnu*/{path}"))


RUN: Final[Mapping[str, Callable[[], bool]]] = {
    f"{_PYTHON}-venv": lambda: find_spec("ensurepip") is not None,
}
"""Debian's package -> whether what it brings is here."""

# For the optional HTTP parser in C, which has no wheels.
COMPILER: Final[Mapping[str, Callable[[], bool]]] = {
    "gcc": _program("gcc"),
    "libc6-dev": lambda: Path("/usr/include/stdio.h").exists(),
    f"{_PYTHON}-dev": lambda: Path(sysconfig.get_paths()["include"], "Python.h").exists(),
}

SYSTEM_TESTS: Final[Mapping[str, Callable[[], bool]]] = {
    "curl": _program("curl"),
    "git": _program("git"),  # checks out earlier releases
    "mariadb-server-core": _program("mariadbd"),
    "mariadb-client-core": _program("mariadb"),
    # The replicated database.
    "mariadb-server": _program("wsrep_sst_mariabackup"),
    "galera-4": lambda: Path("/usr/lib/galera/libgalera_smm.so").exists(),
    "mariadb-backup": _program("mariadb-backup"),
    "socat": _program("socat"),
    "procps": _program("ps"),  # a dependency of mariadb-server, whose scripts are only extracted
    "openssl": _program("openssl"),
    "iproute2": _program("ss"),
    "iptables": _program("iptables"),  # links that lose packets
    "e2fsprogs": _program("mkfs.ext4"),  # disks that fail or hang
    "btrfs-progs": _program("mkfs.btrfs"),
    "xfsprogs": _program("mkfs.xfs"),
    "rsync": _program("rsync"),  # the documented file copy of a server
    # Applications that keep their data in S3.
    "barman-cli-cloud": _program("barman-cloud-wal-archive"),
    "pgbackrest": _program("pgbackrest"),
    "restic": _program("restic"),
    "s3fs": _program("s3fs"),
    "docker-registry": _program("docker-registry"),
    # The web console's visitor.
    "chromium-headless-shell": _program("chromium-headless-shell"),
    # Proxies in front of ZapFS.
    "nginx": _program("nginx"),
    "haproxy": _program("haproxy"),
    "caddy": _program("caddy"),
    # Message brokers. This one of Redis' packages starts no service, and has the server's program under another name.
    "redis-tools": _program("redis-check-rdb"),
    "nats-server": _program("nats-server"),
    "slapd": _program("slapd"),  # sign-in with LDAP
    "qemu-user": _program("qemu-x86_64"),  # a processor without SSE4.2
    # The documented renewal of certificates, and an authority for it.
    "certbot": _program("certbot"),
    "pebble": _program("pebble"),
    # Tests the alert rules.
    "prometheus": _program("promtool"),
}

DEB: Final[Mapping[str, Callable[[], bool]]] = {
    **{package: COMPILER[package] for package in ("gcc", "libc6-dev")},
    "debhelper": _program("dh"),
    "debian-archive-keyring": lambda: Path("/usr/share/keyrings/debian-archive-keyring.gpg").exists(),
}
_OTHER: Final = ("x86-64", "amd64") if platform.machine() == "aarch64" else ("aarch64", "arm64")
DEB_CROSS: Final[Mapping[str, Callable[[], bool]]] = {
    f"gcc-{_OTHER[0]}-linux-gnu": _program(f"{_OTHER[0].replace('-', '_')}-linux-gnu-gcc"),
    f"libc6-dev-{_OTHER[1]}-cross": lambda: any(Path("/usr").glob("*-linux-gnu/include/stdio.h")),
}

ROLLOUT: Final[Mapping[str, Callable[[], bool]]] = {
    **DEB,
    **DEB_CROSS,
    "lintian": _program("lintian"),
    "docker-registry": _program("docker-registry"),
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

KUBERNETES: Final[Mapping[str, Callable[[], bool]]] = {
    **{package: ROLLOUT[package] for package in ("debootstrap", "iproute2", "podman", "runc", "iptables")},
    "procps": _program("pgrep"),
}

WORKFLOW: Final[Mapping[str, Callable[[], bool]]] = {
    **{package: ROLLOUT[package] for package in ("debootstrap", "docker-registry", "podman", "runc")},
    **{package: SYSTEM_TESTS[package] for package in ("e2fsprogs", "git")},
    "catatonit": _program("catatonit"),  # for `podman run --init`
    "qemu-user-static": _program("qemu-aarch64-static"),
}

BROKERS: Final[Mapping[str, Callable[[], bool]]] = {
    "default-jre-headless": _program("java"),
}

PROVIDERS: Final[Mapping[str, Callable[[], bool]]] = {
    **BROKERS,
    "maven": _program("mvn"),
    # An Active Directory domain controller.
    "samba": lambda: (cache_directory() / "samba/usr/sbin/samba").exists(),
    "samba-common-bin": _program("samba-tool"),
    "samba-ad-provision": lambda: Path("/usr/share/samba/setup/provision.ldif").exists(),
    "samba-dsdb-modules": _library("samba/ldb/samba_dsdb.so"),
    "samba-vfs-modules": _library("samba/vfs/acl_xattr.so"),
}

ZFS: Final[Mapping[str, Callable[[], bool]]] = {
    "debootstrap": _program("debootstrap"),
    "git": _program("git"),
    "qemu-system-x86": _program("qemu-system-x86_64"),
}

SERVICES: Final[Mapping[str, tuple[str, ...]]] = {
    "docker-registry": (),
    "mariadb-server": (),
    "nginx": (),
    "haproxy": ("liblua5.3-0", "libopentracing-c-wrapper0"),
    "caddy": (),
    "certbot": ("python3-certbot",),
    "prometheus": (),
    "nats-server": (),
    "samba": ("python3-dnspython", "tdb-tools"),
    "slapd": ("libldap-2.5-0", "libltdl7", "libsasl2-2", "libwrap0"),
}
"""Packages that would start a service, of which only the program is extracted. The values are the packages of the
libraries that it needs and that a minimal Debian does not have."""

_PROGRAMS: Final = {"prometheus": "promtool", "mariadb-server": "wsrep_sst_*"}
"""The program of such a package, where it has another name."""


def installation(missing: list[str]) -> list[list[str]]:
    """The commands that root runs on Debian. Extracting a program needs the package lists too."""
    packages = [found for package in missing for found in SERVICES.get(package, (package,))]
    install = ["apt-get", "install", "--yes", "--no-install-recommends", *packages]
    return [["apt-get", "update"], *([install] if packages else [])]


def extraction(missing: list[str]) -> list[list[str]]:
    """The commands that extract the programs of SERVICES into the cache directory. Any user can run them."""
    scripts = [
        f'work=$(mktemp -d) && cd "$work" && apt-get download {package} && dpkg-deb --extract {package}_*.deb . '
        f'&& {_copy_command(package)} && rm -r "$work"'
        for package in missing
        if package in SERVICES
    ]
    return [["sh", "-c", script] for script in scripts]


def _copy_command(package: str) -> str:
    programs, tree = shlex.quote(str(_EXTRACTED)), shlex.quote(str(cache_directory() / package))
    if package == "samba":  # its modules are mounted where it looks for them
        return f"mkdir -p {tree} && cp -a usr {tree}"
    if package == "slapd":  # it also needs its modules and schemas
        return f"mkdir -p {programs} {tree} && cp -a etc usr {tree} && ln -sf {tree}/usr/sbin/slapd {programs}"
    return f"install -D -t {programs} usr/*bin/{_PROGRAMS.get(package, package)}"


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
    """Check or install the system packages for a make target.

    `what`: run, compiler, deb, deb-cross, test-system, rollout, kubernetes, workflow, brokers, providers, zfs.
    Returns 0 once everything is installed.
    """
    if _VERSION not in PYTHONS:
        say(f"{sys.executable} is Python {_VERSION}; ZapFS runs on {', '.join(PYTHONS)}")
        return 1
    packages = {
        "run": RUN,
        "compiler": COMPILER,
        "deb": DEB,
        "deb-cross": DEB_CROSS,
        "test-system": SYSTEM_TESTS,
        "rollout": ROLLOUT,
        "kubernetes": KUBERNETES,
        "workflow": WORKFLOW,
        "brokers": BROKERS,
        "providers": PROVIDERS,
        "zfs": ZFS,
    }
    missing = _missing({name: is_here for each in what for name, is_here in packages[each].items()})
    if not missing:
        return 0
    if not _can_install():
        lines = [*(["sudo", *each] for each in installation(missing)), *extraction(missing)]
        say(f"system packages are missing. On Debian 12, run: {' && '.join(map(shlex.join, lines))}")
        return 1
    if installed := [package for package in missing if package not in SERVICES]:
        say(f"installing Debian packages: {' '.join(installed)}")
    if extracted := [package for package in missing if package in SERVICES]:
        say(f"extracting programs from Debian packages into {_EXTRACTED}: {' '.join(extracted)}")
    environment = os.environ | {"DEBIAN_FRONTEND": "noninteractive"}
    for command in (*installation(missing), *extraction(missing)):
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
    elif sys.argv[1:] == ["cache"]:
        sys.stdout.write(f"{cache_directory()}\n")
    else:
        sys.exit(main(sys.argv[1:]))
