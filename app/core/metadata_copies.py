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
class Remains:
    """A dropped standby that needs an operator.

    - `path`: its directory, which has other files too. `folders`: what belongs to the copy.
    - `problem`: why it is kept, as the rest of a sentence about it. "" for an earlier state of the database, which is
      kept because no replacement fits.
    - `is_in_the_way`: a replacement would fit without it.
    """

    path: str
    folders: tuple[str, ...]
    problem: str = ""
    is_in_the_way: bool = False


@dataclass(frozen=True, slots=True)
class StandbySpace:
    """What the standbys need from an operator. `nearly_full`: those that are filling their disks and cannot move."""

    nearly_full: tuple[str, ...] = ()
    remains: tuple[Remains, ...] = ()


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
    standby_space: StandbySpace = StandbySpace()

    @property
    def losses_survived(self) -> int:
        """How many disks may fail at once without the loss of metadata."""
        return sum(standby.state == CURRENT and standby.is_independent for standby in self.standbys)
