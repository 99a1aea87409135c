"""Starts a database member in a container: `start_database.py VOLUME`.

The member keeps its files in VOLUME/member. MariaDB's official image keeps a single server's files in VOLUME itself.
With CONVERT_DATABASE=true, this script moves those files to the member, which then converts them. Without it, the
script refuses such a volume. Manual: docs/reference/containers.md.
"""

import fcntl
import os
import re
import subprocess
import sys
from pathlib import Path

MEMBER = "member"
SYSTEM_TABLESPACE = "ibdata1"
"""A file in a single server's volume. A member's volume has a directory of this name, so that a single server fails to
start there instead of creating an empty database."""
_NOT_MOVED = (MEMBER, SYSTEM_TABLESPACE, "lost+found")
_VERSION = re.compile(r"(\d+\.\d+)\.\d+-MariaDB")


class Refused(Exception):
    """The volume cannot be used. Nothing was changed."""


def prepare(volume: Path, *, may_convert: bool) -> None:
    """Make the volume a member's. An interrupted call is resumed by the next one. Raises Refused, OSError."""
    tablespace, staging = volume / SYSTEM_TABLESPACE, volume / MEMBER / "converting"
    if tablespace.is_file():
        _check_conversion(volume, may_convert=may_convert)
        staging.mkdir(parents=True, exist_ok=True)
        _sync(staging.parent, volume)
        tablespace.rename(staging / SYSTEM_TABLESPACE)
    elif not tablespace.exists() and not staging.exists() and (volume / "mysql").exists():
        raise Refused(f"{volume} contains a MariaDB data directory without {SYSTEM_TABLESPACE}; restore or empty it")
    tablespace.mkdir(exist_ok=True)
    if staging.exists():
        for entry in volume.iterdir():
            if entry.name not in _NOT_MOVED:
                entry.rename(staging / entry.name)
        _sync(staging, volume)
        staging.rename(staging.with_name("mysql"))
        _sync(staging.parent)


def _check_conversion(volume: Path, *, may_convert: bool) -> None:
    if not may_convert:
        raise Refused(
            f"{volume} contains the database of a single MariaDB server. Run that server again, or convert it as "
            "described in docs/reference/containers.md or docs/reference/kubernetes.md"
        )
    if (volume / MEMBER / "mysql").exists() or (volume / MEMBER / "converting" / SYSTEM_TABLESPACE).exists():
        raise Refused(f"{volume} contains the databases of both a single server and a member; remove one of them")
    with (volume / SYSTEM_TABLESPACE).open("r+b") as file:
        try:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            raise Refused(f"a MariaDB server is still using {volume}; stop it first") from error
    stored, installed = _stored_version(volume), _installed_version()
    if stored != installed:
        raise Refused(
            f"{volume} was written by MariaDB {stored}, but this image has {installed}. Build the image with "
            f"--build-arg BASE=docker.io/library/mariadb:{stored}"
        )


def _stored_version(volume: Path) -> str:
    for path in (volume / "mariadb_upgrade_info", volume / "mysql_upgrade_info"):
        if path.exists() and (found := _VERSION.search(path.read_text(errors="replace"))):
            return found[1]
    raise Refused(f"{volume} does not record its MariaDB version; run mariadb-upgrade on the single server first")


def _installed_version() -> str:
    output = subprocess.run(["/usr/sbin/mariadbd", "--version"], capture_output=True, text=True, check=True).stdout
    found = _VERSION.search(output)
    return found[1] if found else output.strip()


def _sync(*directories: Path) -> None:
    for directory in directories:
        fd = os.open(directory, os.O_RDONLY)
        try:
            os.fsync(fd)
        finally:
            os.close(fd)


def main(volume: Path) -> None:
    """Replace this process with the member's supervisor."""
    try:
        prepare(volume, may_convert=os.environ.get("CONVERT_DATABASE") == "true")
    except (Refused, OSError) as error:
        sys.exit(f"zapfs: {error}")
    os.execvp("zapfs", ["zapfs", "database", "serve", "--data-dir", str(volume / MEMBER)])  # noqa: S606, S607 -- the image's


if __name__ == "__main__":
    main(Path(sys.argv[1]))
