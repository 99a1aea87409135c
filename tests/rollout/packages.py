"""The Debian packages of this tree, and the wheels of the last release. Each is built once."""

import hashlib
import re
import shlex
import shutil
import sys
import tempfile
from functools import cache
from pathlib import Path

from tests.chaos.upgrade import releases
from tests.rollout import debian
from tests.rollout.hosts import Host, call
from tests.support.server import ROOT

BUILD_COMMAND = "make deb"
_SOURCES = (
    "app",
    "roles",
    "migrations",
    "deploy",
    "*.py",
    "pyproject.toml",
    "requirements.txt",
    ":!tests",
    ":!ansible",
)


@cache
def built(architecture: str = "") -> Path:
    """A directory with the result of BUILD_COMMAND."""
    names = call("git", "-C", ROOT, "ls-files", "--cached", "--others", "--exclude-standard", "--", *_SOURCES).split()
    digest = hashlib.sha256(b"".join(name.encode() + (ROOT / name).read_bytes() for name in sorted(names)))
    folder = ROOT / "build/tested-packages" / digest.hexdigest()[:12]
    for other in set(folder.parent.glob("*")) - {folder}:
        shutil.rmtree(other)
    made = folder / (architecture or "native")
    if not made.exists():
        call(*shlex.split(BUILD_COMMAND), "-C", ROOT, f"ARCH={architecture}")
        shutil.copytree(ROOT / "build/deb", made.with_suffix(".part"), dirs_exist_ok=True).rename(made)
    return made


def main_package(architecture: str = "") -> Path:
    [package] = built(architecture).glob("zapfs_*.deb")
    return package


def with_version(version: str) -> Path:
    """The same files as a package of another version, alone in a directory."""
    name = re.sub(r"_[^_]+_", f"_{version}_", main_package().name)
    package = built().with_name(version) / name
    if not package.exists():
        package.parent.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory() as work:
            tree = Path(work, "tree")
            call("dpkg-deb", "--raw-extract", main_package(), tree)
            call("sed", "--in-place", f"s/^Version: .*/Version: {version}/", tree / "DEBIAN/control")
            call("dpkg-deb", "-Znone", "--build", tree, package.with_suffix(".part"))
        package.with_suffix(".part").rename(package)
    return package


def copy(host: Host, *paths: Path) -> None:
    """Into root's home directory."""
    call("cp", "--recursive", "--dereference", *paths, host.root / "root")


def released_wheelhouse() -> Path:
    """As `make wheelhouse` of the last release without a package builds it."""
    made = debian.cache_directory() / f"release-{releases.LAST_WITHOUT_PACKAGE}" / "wheelhouse"
    if not made.exists():
        with tempfile.TemporaryDirectory() as work:
            tree = Path(work, "tree")
            releases.unpack(releases.LAST_WITHOUT_PACKAGE, tree)
            options = ("--quiet", f"--constraint={tree}/requirements.txt", f"--wheel-dir={made}.part")
            call(sys.executable, "-m", "pip", "wheel", *options, f"{tree}[amqp,c-parser,kafka,nats,redis]")
        made.with_suffix(".part").rename(made)
    return made
