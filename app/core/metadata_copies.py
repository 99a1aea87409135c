"""Where the database of a `zapfs server` and its standbys are, and how many disk failures they survive."""

from dataclasses import dataclass
from typing import Final

CURRENT: Final = "current"
"""State of a standby that has every acknowledged change."""
COPYING: Final = "copying"
"""State of a standby that is being created. The server cannot fail over to it."""


@dataclass(frozen=True, slots=True)
class Standby:
    """A copy of the database, the control state and the secrets. `path`: its directory.

    `is_independent`: False if it shares a disk with the database or an earlier standby, as release 0.3.0 allowed.
    """

    path: str
    state: str
    is_independent: bool = True


@dataclass(frozen=True, slots=True)
class MetadataCopies:
    """The status of a server's database and standbys.

    - `path`: the directory that has the database.
    - `problem`: known damage of the database or of a state file, with the next step; "" if there is none.
    - `set_aside`: directories with databases that were replaced, and kept for the operator to delete.
    - `verified_ms`: when the scrub last finished a pass over the database; 0 before the first one.
    - `standby_failure`: why a standby was last dropped or not created; "" once one has been created.
    """

    path: str
    standbys: tuple[Standby, ...] = ()
    problem: str = ""
    set_aside: tuple[str, ...] = ()
    verified_ms: int = 0
    standby_failure: str = ""

    @property
    def losses_survived(self) -> int:
        """How many disks may fail at once without the loss of metadata."""
        return sum(standby.state == CURRENT and standby.is_independent for standby in self.standbys)
