"""Downloads packages of any Debian release and architecture, without root and without installing them."""

import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

DEBIAN_12: Final = ("debian bookworm", "debian-security bookworm-security")
DEBIAN_13: Final = ("debian trixie",)
UNSTABLE: Final = ("debian sid",)
_SOURCE: Final = "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/{} main\n"


class DebianArchive:
    """apt with its own lists in `place`. It verifies Debian's signatures. Methods raise CalledProcessError."""

    def __init__(self, place: Path, sources: Sequence[str], architecture: str = "") -> None:
        self._archives = place / "archives"
        for folder in ("lists/partial", "archives/partial"):
            (place / folder).mkdir(parents=True, exist_ok=True)
        (place / "sources.list").write_text("".join(map(_SOURCE.format, sources)))
        (place / "status").touch()  # nothing counts as installed
        options: dict[str, object] = {
            "Dir::Etc::SourceList": place / "sources.list",
            "Dir::Etc::SourceParts": "-",
            "Dir::State::Lists": place / "lists",
            "Dir::State::status": place / "status",
            "Dir::Cache": place,
            "Debug::NoLocking": "true",
            "APT::Sandbox::User": "root",  # `place` may be closed to the user _apt
        }
        if architecture:
            options |= {"APT::Architecture": architecture, "APT::Architectures": architecture}
        self._options = [f"--option={name}={value}" for name, value in options.items()]
        self._apt = ["apt-get", "-qq", *self._options]
        self._run(*self._apt, "update", "--error-on=any")

    def version(self, package: str) -> str:
        """The one that apt would install."""
        record = self._run("apt-cache", *self._options, "show", "--no-all-versions", package)
        return record.partition("\nVersion: ")[2].split()[0]

    def unpack(self, packages: Sequence[str], root: Path, *, with_dependencies: bool = False) -> dict[str, str]:
        """Extract packages into `root`, and return their versions by name."""
        verb = (
            ("install", "--download-only", "--no-install-recommends", "--yes") if with_dependencies else ("download",)
        )
        self._run(*self._apt, *verb, *packages)
        versions = {}
        for file in sorted(self._archives.glob("*.deb")):
            name, version = self._run("dpkg-deb", "--show", file).split()
            versions[name] = version
            self._run("dpkg-deb", "--extract", file, root)
            file.unlink()
        return versions

    def _run(self, *command: str | Path) -> str:
        return subprocess.check_output(command, cwd=self._archives, text=True)  # noqa: S603 -- Debian's programs
