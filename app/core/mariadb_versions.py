"""Compares versions of MariaDB, such as 10.11.19. A version is "" if it is unknown."""

import re
from typing import Final

_VERSION: Final = re.compile(r"(?:5\.5\.5-)?(\d+\.\d+\.\d+)")  # MariaDB 10 gives its clients that prefix


def plain_version(text: str) -> str:
    """The numbers at the start of a server's version, such as 10.11.19-MariaDB-0+deb12u1."""
    found = _VERSION.match(text)
    return found[1] if found else ""


def series(version: str) -> tuple[int, ...]:
    """The major and minor number; () for an unknown version, which is older than all others."""
    return tuple(map(int, plain_version(version).split(".")[:2])) if plain_version(version) else ()


def can_copy(donor: str, joiner: str) -> bool:
    """Whether a member can receive a state transfer from another. Only a known version rules that out.

    MariaDB 11.1 renamed the files of a transfer, even of an incremental one, and no older server opens newer data.
    """
    return not joiner or series(donor) <= series(joiner)


def upgrade_advice(own: str, donors: list[str], machine: str) -> str:
    """The cause and the next step if none of the versions `donors` is suitable."""
    oldest = min(donors, key=series)
    needed = ".".join(map(str, series(oldest)))
    return (
        f"MariaDB {own} cannot copy the database from the running members, which have {oldest} or newer. Upgrade "
        f"MariaDB on {machine} to {needed} or newer"
    )
