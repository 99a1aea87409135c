"""Decides whether a SQLite database is the one that a server last wrote to.

A database has an id, and a position that every commit increases. Each start of the server begins a run with a random
name, so two copies that were changed separately differ even where their positions are equal. Witnesses outside the
database record all three after commits are durable: the right database is never behind a witness.

Manual: docs/internals/standbys.md.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

RUNS_MAX: Final = 64  # remembered starts; the witness of a disk that was absent for longer is ignored
_ACCEPT_STEP: Final = 1 << 32  # more commits than the witness of an absent disk can be ahead


class Witness(NamedTuple):
    """Evidence that the database `database_id` reached `position` in `run`."""

    database_id: str
    run: str
    position: int


@dataclass(frozen=True, slots=True)
class Lineage:
    """The identity and history of a server's database.

    `runs`: name and first position, oldest first; empty for a database of release 0.2.0 or earlier. `floor`:
    witnesses below this position do not count. `schema`: SQLite's schema version at the last start.
    """

    database_id: str = ""
    position: int = 0
    runs: tuple[tuple[str, int], ...] = ()
    floor: int = 0
    schema: int = 0

    @property
    def witness(self) -> Witness:
        """The evidence for this state."""
        return Witness(self.database_id, self.runs[-1][0] if self.runs else "", self.position)

    def includes(self, witness: Witness) -> bool:
        """Whether the witnessed commit is in the history of this database."""
        ends = [*(first - 1 for _, first in self.runs[1:]), self.position]
        return witness.database_id == self.database_id and any(
            name == witness.run and witness.position <= end for (name, _), end in zip(self.runs, ends, strict=False)
        )

    def begin_run(self, name: str, new_id: str) -> "Lineage":
        """The lineage after a start. `new_id` is used if the database has no id yet."""
        runs = (*self.runs, (name, self.position + 1))
        floor = max(self.floor, runs[-RUNS_MAX][1]) if len(runs) > RUNS_MAX else self.floor
        return Lineage(self.database_id or new_id, self.position + 1, runs[-RUNS_MAX:], floor, self.schema)

    def accepted(self, name: str, new_id: str, witnesses: Sequence[Witness]) -> "Lineage":
        """The lineage after an operator accepted this database in spite of `witnesses`."""
        position = max([self.position, *(each.position for each in witnesses)]) + _ACCEPT_STEP
        database_id = expected_id(witnesses) or self.database_id
        return replace(self, database_id=database_id, position=position, floor=position).begin_run(name, new_id)


def expected_id(witnesses: Iterable[Witness]) -> str:
    """The database that more than half of the witnesses name; "" if there is none."""
    counts = Counter(each.database_id for each in witnesses)
    return next((name for name, count in counts.items() if 2 * count > counts.total()), "")


def shortfall(lineage: Lineage, witnesses: Sequence[Witness]) -> str:
    """Why a database is not the witnessed one, as the rest of a sentence about it; "" if it is."""
    if not witnesses:
        return ""
    expected = expected_id(witnesses)
    if not expected:
        return "cannot be confirmed, because the `position` files of this server name different databases"
    if not lineage.runs:
        return "is empty, belongs to another server, or was last used by an earlier release"
    if lineage.database_id != expected:
        return f"belongs to another server (its id is {lineage.database_id}, expected {expected})"
    ahead = [
        each.position
        for each in witnesses
        if each.database_id == expected and each.position >= lineage.floor and not lineage.includes(each)
    ]
    if not ahead:
        return ""
    if max(ahead) > lineage.position:
        return f"is older than the data (it is at position {lineage.position}, the server had reached {max(ahead)})"
    return "was changed separately from this server and lacks some of its commits"
