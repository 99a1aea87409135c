"""Builds the Debian packages: `make deb`. See docs/internals/packaging.md.

The package includes Debian 12's Python, which also runs on later Debian and Ubuntu releases. Nothing of the other
architecture is executed, so one machine builds both.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator, Mapping
from email.utils import formatdate
from itertools import chain
from pathlib import Path
from typing import Any, Final

from deploy.debian_archive import DEBIAN_12, DebianArchive

ROOT: Final = Path(__file__).resolve().parents[1]
PROCESSORS: Final = {"amd64": "x86_64", "arm64": "aarch64"}
"""The names of the kernel, by Debian's."""
_PYTHON: Final = "python3.11"
_RUNTIME: Final = (f"{_PYTHON}-minimal", f"lib{_PYTHON}-minimal", f"lib{_PYTHON}-stdlib", f"lib{_PYTHON}-dev")
_GLIBC_MINOR: Final = 36
SITE: Final = "lib/python3/dist-packages"
_EXTRAS: Final = "amqp,c-parser,kafka,nats,redis"
_WITHOUT_WHEELS: Final = ("gunicorn_h1c", "nkeys", "pysyncobj")
_UNUSED: Final = ("sitecustomize.py", "EXTERNALLY-MANAGED", "config-*", "test", "curses", "dbm")
_UNUSED_MODULES: Final = (
    "_crypt.*",
    "_curses*",
    "_dbm.*",
    "nis.*",
    "readline.*",
    "_*test*",
    "xx*",
    "_xx*",
    "ossaudio*",
)
_UNUSED_IN_WHEELS: Final = ("bin", "share", "apsw/sqlite_extra_binaries", "gevent/tests", "greenlet/tests")
_LIBRARIES: Final = {
    **dict.fromkeys(("ld-linux-x86-64", "ld-linux-aarch64"), f"libc6 (>= 2.{_GLIBC_MINOR})"),
    **dict.fromkeys(("libc", "libdl", "libm", "libpthread", "librt", "libutil"), f"libc6 (>= 2.{_GLIBC_MINOR})"),
    **dict.fromkeys(("libcrypto", "libssl"), "libssl3 (>= 3.0.0)"),
    "libbz2": "libbz2-1.0",
    "libexpat": "libexpat1 (>= 2.5.0)",
    "libffi": "libffi8",
    "libgcc_s": "libgcc-s1",
    "liblzma": "liblzma5",
    "libsqlite3": "libsqlite3-0 (>= 3.40.1)",
    "libstdc++": "libstdc++6 (>= 12)",
    "libuuid": "libuuid1",
    "libz": "zlib1g",
}
"""Packages by library. dpkg-shlibdeps would give the names and versions of the build machine."""
_LAUNCHER: Final = """\
#!/usr/lib/zapfs/bin/python3
import sys

from zapfs import main

sys.exit(main())
"""
# The parser's setup.py chooses its flags for the processor of the build machine.
_CROSS_COMPILER: Final = """\
#!/bin/sh
for word; do shift; [ "$word" = -msse4.2 ] || set -- "$@" "$word"; done
exec {compiler} "$@"
"""


def run(*command: str | Path, cwd: Path = ROOT, variables: Mapping[str, str] | None = None) -> str:
    """The output of a command. Exits if it fails."""
    environment = os.environ | dict(variables or {})
    done = subprocess.run(command, cwd=cwd, env=environment, stdout=subprocess.PIPE, text=True, check=False)  # noqa: S603 -- ours
    if done.returncode:
        sys.exit(f"{done.stdout}make: `{' '.join(map(str, command))}` failed")
    return done.stdout


def project_version() -> str:
    return str(_project()["version"])


def _project() -> dict[str, Any]:
    return dict(tomllib.loads((ROOT / "pyproject.toml").read_text())["project"])


class PackageBuild:
    """The package of one architecture, in the directory `work`. `payload` becomes /usr/lib/zapfs."""

    def __init__(self, work: Path, architecture: str) -> None:
        self.architecture = architecture
        self.source = work / "zapfs"
        self.payload = self.source / "payload"
        self.python = self.payload / "bin/python3"
        self.python_version = ""  # of Debian's package
        self._work = work
        self._unpacked = work / "python"
        self._triplet = f"{PROCESSORS[architecture]}-linux-gnu"

    def add_python(self) -> None:
        """The interpreter finds its library relative to itself."""
        archive = DebianArchive(self._work / "apt", DEBIAN_12, self.architecture)
        self.python_version = archive.unpack(_RUNTIME, self._unpacked)[_RUNTIME[0]]
        ignored = shutil.ignore_patterns(*_UNUSED, *_UNUSED_MODULES)
        library = Path("lib", _PYTHON)
        shutil.copytree(self._unpacked / "usr" / library, self.payload / library, symlinks=True, ignore=ignored)
        for directory in ("bin", "share"):
            (self.payload / directory).mkdir()
        shutil.copy(self._unpacked / "usr/bin" / _PYTHON, self.python)
        terms = self._unpacked / "usr/share/doc" / _RUNTIME[0] / "copyright"
        shutil.copy(terms, self.payload / "share/python.copyright")
        (self.payload / "bin/python").symlink_to("python3")
        (self.payload / "pyvenv.cfg").write_text("include-system-site-packages = false\n")  # nor those of the user

    def add_zapfs(self, native_python: Path) -> None:
        """With its libraries, and compiled. `native_python`: the same version, for this machine."""
        pip = (sys.executable, "-m", "pip", "--python", native_python, "--quiet", "--disable-pip-version-check")
        wheels = self._work / "wheels"
        project = _project()
        pins = chain(project["dependencies"], *project["optional-dependencies"].values())
        sources = [pin for pin in pins if pin.partition("==")[0] in _WITHOUT_WHEELS]
        options = ("--no-cache-dir", "--no-deps", "--wheel-dir", wheels)
        run(*pip, "wheel", *options, ROOT, *sources, variables=self._compiler_variables())
        [own] = wheels.glob("zapfs-*")
        systems = ["linux", "manylinux2014", *(f"manylinux_2_{minor}" for minor in range(17, _GLIBC_MINOR + 1))]
        platforms = [f"--platform={system}_{PROCESSORS[self.architecture]}" for system in reversed(systems)]
        site = self.payload / SITE
        choice = ("--only-binary=:all:", *platforms, "--find-links", wheels, "--constraint=requirements.txt")
        run(*pip, "install", "--root-user-action=ignore", "--no-compile", "-t", site, *choice, f"{own}[{_EXTRAS}]")
        (site / "share/zapfs").rename(self.payload / "share/zapfs")
        (self.payload / "share/zapfs/debian-package").write_text("The package provides the user and the units.\n")
        for unused in _UNUSED_IN_WHEELS:
            shutil.rmtree(site / unused)
        for record in site.glob("zapfs-*.dist-info/direct_url.json"):  # a path of the build machine
            record.unlink()
        with_symbols = [*site.glob("zstandard/*.so"), *site.glob("_awscrt*.so"), *site.glob("gunicorn_h1c/*.so")]
        run(f"{self._triplet}-strip", "--strip-debug", *with_symbols)
        launcher = self.payload / "bin/zapfs"
        launcher.write_text(_LAUNCHER)
        launcher.chmod(0o755)
        # dpkg changes the times of the sources, by which Python would otherwise reject the compiled files.
        names = ("-s", self.payload, "-p", "/usr/lib/zapfs")
        compileall = (native_python, "-B", "-m", "compileall", "-f", "-q", "-j0", "--invalidation-mode=checked-hash")
        run(*compileall, *names, self.payload / "lib")

    def _compiler_variables(self) -> dict[str, str]:
        compiler = f"{self._triplet}-gcc"
        if self.architecture != "amd64":
            wrapper = self._work / "cc"
            wrapper.write_text(_CROSS_COMPILER.format(compiler=compiler))
            wrapper.chmod(0o755)
            compiler = str(wrapper)
        headers = self._unpacked / "usr/include"
        return {
            "CC": compiler,
            "LDSHARED": f"{compiler} -shared -Wl,-z,relro",
            "CFLAGS": f"-O2 -DNDEBUG -fstack-protector-strong -I{headers / _PYTHON} -I{headers}",
            "SETUPTOOLS_EXT_SUFFIX": f".cpython-311-{self._triplet}.so",
            "_PYTHON_HOST_PLATFORM": f"linux-{PROCESSORS[self.architecture]}",
        }

    def add_documents(self, native_python: Path) -> None:
        """The manual page and the completions, as the command prints them."""
        documents = self.source / "documents"
        documents.mkdir()
        commands = {
            "zapfs.1": ["man"],
            "zapfs": ["completion", "bash"],
            "_zapfs": ["completion", "zsh"],
            "zapfs.fish": ["completion", "fish"],
        }
        for name, words in commands.items():
            (documents / name).write_text(run(native_python, "-B", "-m", "zapfs", *words, cwd=documents))

    def pack(self, out: Path, *, with_node: bool) -> list[Path]:
        """Returns the packages, which are in `out`."""
        debian = self.source / "debian"
        shutil.copytree(ROOT / "deploy/debian", debian)
        maintainer = re.findall(r"^Maintainer: (.*)", (debian / "control").read_text(), re.MULTILINE)[0]
        version = project_version()
        (debian / "changelog").write_text(
            f"zapfs ({version}) stable; urgency=medium\n\n  * Release {version}. See CHANGELOG.md.\n\n"
            f" -- {maintainer}  {formatdate(localtime=True)}\n"
        )
        libraries = ", ".join(sorted(set(required_packages(self.payload))))
        (debian / "substvars").write_text(
            f"zapfs:Libraries={libraries}\nzapfs:Python={_PYTHON} (= {self.python_version})\n"
        )
        build = f"--build={'binary' if with_node else 'any'}"
        options = (build, f"--host-arch={self.architecture}", "--no-sign", "--no-pre-clean", "--no-check-builddeps")
        variables = {"CC": f"{self._triplet}-gcc", "DEB_BUILD_OPTIONS": "nocheck"}  # or a cross build warns of both
        run("dpkg-buildpackage", *options, cwd=self.source, variables=variables)
        return [Path(shutil.move(package, out / package.name)) for package in sorted(self._work.glob("*.deb"))]

    def libraries(self) -> list[str]:
        """NAME==VERSION of each included Python library."""
        return ["==".join(path.stem.split("-")) for path in (self.payload / SITE).glob("*.dist-info")]


def required_packages(payload: Path) -> Iterator[str]:
    """The packages of the shared libraries that `payload` needs. Exits if Debian 12 could not run it."""
    programs = [payload / "bin/python3", *(path for path in payload.rglob("*.so*") if path.is_file())]
    included = {path.name for path in programs}
    for program in programs:
        dynamic = run("readelf", "--wide", "--dynamic", "--version-info", program)
        newest = max(map(int, re.findall(r"Name: GLIBC_2\.(\d+)", dynamic)), default=0)
        if newest > _GLIBC_MINOR:
            sys.exit(f"make: {program.name} needs glibc 2.{newest}, which Debian 12 lacks. Build on Debian 12")
        for library in set(re.findall(r"Shared library: \[(.*)\]", dynamic)) - included:
            package = _LIBRARIES.get(library.partition(".so")[0])
            if package is None:
                sys.exit(f"make: {program.name} needs {library}. Add its package to _LIBRARIES in deploy/deb.py")
            yield package


def native_architecture() -> str:
    return run("dpkg", "--print-architecture").strip()


def build_packages(out: Path, architectures: list[str]) -> Iterator[tuple[PackageBuild, list[Path]]]:
    """Each build with its packages in `out`. The first also has zapfs-node."""
    os.umask(0o022)
    out.mkdir(parents=True, exist_ok=True)
    own = native_architecture()
    with tempfile.TemporaryDirectory(prefix="zapfs-deb-") as work:
        builds = {name: PackageBuild(Path(work, name), name) for name in (own, *architectures)}
        for build in builds.values():
            build.add_python()
            build.add_zapfs(builds[own].python)
        for name in architectures:
            builds[name].add_documents(builds[own].python)
            yield builds[name], builds[name].pack(out, with_node=name == architectures[0])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--architecture", action="append", choices=sorted(PROCESSORS), help="default: this machine's")
    parser.add_argument("--out", type=Path, default=ROOT / "build/deb", help="its packages are replaced")
    options = parser.parse_args()
    for old in options.out.glob("zapfs*.deb"):
        old.unlink()
    for _, packages in build_packages(options.out.absolute(), options.architecture or [native_architecture()]):
        sys.stdout.writelines(f"{package}\n" for package in packages)


if __name__ == "__main__":
    main()
