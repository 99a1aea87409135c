"""Where the database of a `zapfs server` and its standbys are, and how many disk failures they survive."""

from dataclasses import dataclass
from typing import Final

CURRENT: Final = "current"
"""State of a standby that has every acknowledged change."""
COPYING: Final = "copying"
"""State of a standby that is being created. The server cannot fail over to it."""


@dataclass(frozen=True, slots=True)
class Standby:
    """A copy of the database, the control state and the secrets. `path`: its directory."""

    path: str
    state: str


@dataclass(frozen=True, slots=True)
class MetadataCopies:
    """The status of a server's database and standbys.

    - `path`: the directory that has the database.
    - `problem`: known damage of the database or of a state file, with the next step; "" if there is none.
    - `set_aside`: directories with databases that were replaced, and kept for the operator to delete.
    - `verified_ms`: when the scrub last finished a pass over the database; 0 before the first one.
    """

    path: str
    standbys: tuple[Standby, ...] = ()
    problem: str = ""
    set_aside: tuple[str, ...] = ()
    verified_ms: int = 0

    @property
    def losses_survived(self) -> int:
        """How many disks may fail at once without the loss of metadata. Each copy is on a file system of its own."""
        return sum(standby.state == CURRENT for standby in self.standbys)
