"""MariaDB 11.8 and Galera from Debian 13's packages, on Debian 12. Nothing is installed. Needs root."""

import subprocess
from pathlib import Path

from tests.support.fetched import fetched_once

_SOURCE = "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian trixie main\n"
_PACKAGES = ("mariadb-server", "mariadb-backup", "galera-4")
_OVERLAY = 'mount -t overlay overlay -o "ro,lowerdir=$0/usr:/usr" /usr && exec "$@"'


def with_mariadb_11_8() -> tuple[str, ...]:
    """A command prefix. The command and its children see Debian 13's programs and libraries in /usr."""
    with fetched_once("mariadb-debian-13") as (place, is_complete):
        if not is_complete:
            _unpack(place)
    return "unshare", "--mount", "sh", "-c", _OVERLAY, str(place / "root")


def _unpack(place: Path) -> None:
    """apt gets its own lists, and an empty status so that it downloads every dependency: about 70 MB."""
    for folder in ("lists/partial", "archives/partial"):
        (place / folder).mkdir(parents=True, exist_ok=True)
    (place / "sources.list").write_text(_SOURCE)
    (place / "status").touch()
    options = {
        "Dir::Etc::SourceList": place / "sources.list",
        "Dir::Etc::SourceParts": "-",
        "Dir::State::Lists": place / "lists",
        "Dir::State::status": place / "status",
        "Dir::Cache": place,
        "Debug::NoLocking": "true",
    }
    apt = ["apt-get", "--quiet", *(f"--option={name}={value}" for name, value in options.items())]
    subprocess.run([*apt, "update"], check=True)
    subprocess.run([*apt, "install", "--download-only", "--no-install-recommends", "--yes", *_PACKAGES], check=True)
    for package in (place / "archives").glob("*.deb"):
        subprocess.run(["dpkg-deb", "--extract", package, place / "root"], check=True)
        package.unlink()
