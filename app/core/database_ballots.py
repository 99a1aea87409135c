"""What a database member stores so that a majority can restart without the others.

Every restart begins a new generation. Its founder acknowledges writes alone until another member is synced, because a
full copy can take hours. After that, every acknowledged write is on two disks.

Manual: docs/internals/replicated-database.md.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

FORCED_GENERATIONS: Final = 1000
"""An operator's branch skips these, and so outranks any that the abandoned members begin by themselves."""
_FORKS_MAX: Final = 16  # a member that has missed more restarts copies the database


class Rank(NamedTuple):
    """How advanced a member's data is."""

    generation: int
    position: int


class Fork(NamedTuple):
    """The beginning of a branch, which has the writes up to `position`."""

    generation: int
    position: int
    branch: str


@dataclass(frozen=True, slots=True)
class Ballot:
    """Durable, and outside MariaDB's directory, which a full copy replaces.

    - `forks`: the history of the branch that the member last began to run, oldest first. `founder`: of that branch.
    - `promised`: the member never runs an earlier generation again. `candidate`: who may found that one.
    - `pledges`: the members that may have acknowledged writes alone, with the generation.
    - `settled`: the member's disk has all such writes up to this generation.
    - `members`: the sorted names among which all other acknowledged writes are on two disks; empty if that is unknown.
    - `floor`: its rank before its last join, which a full copy destroys; None if its data was lost.
    """

    database_id: str
    forks: tuple[Fork, ...] = ()
    founder: str = ""
    promised: int = -1
    candidate: str = ""
    pledges: Mapping[str, int] = field(default_factory=dict)
    settled: int = -1
    members: tuple[str, ...] = ()
    floor: Rank | None = None

    @classmethod
    def first(cls, database_id: str, generation: int, branch: str) -> "Ballot":
        """For data that has had none, or has lost it."""
        return cls(database_id, (Fork(generation, -1, branch),), promised=generation, settled=generation)

    @classmethod
    def parse(cls, found: Mapping[str, Any]) -> "Ballot":
        """From JSON values, of which unknown ones are ignored. Raises ValueError, LookupError and TypeError."""
        return cls(
            str(found["database_id"]),
            tuple(Fork(int(generation), int(position), str(name)) for generation, position, name in found["forks"]),
            str(found["founder"]),
            int(found["promised"]),
            str(found["candidate"]),
            {str(name): int(generation) for name, generation in dict(found["pledges"]).items()},
            int(found["settled"]),
            tuple(map(str, found["members"])),
            Rank(*map(int, found["floor"])) if found["floor"] else None,
        )

    def reached(self, position: int) -> tuple[Fork, ...]:
        """A joiner belongs to a branch only once it has all the writes that the branch began with."""
        return tuple(fork for fork in self.forks if fork.position <= position)

    def describes(self, branch: str, position: int) -> bool:
        """False for data that was last synced in `branch`, and has gone past the fork at which the ballot left it."""
        return any(fork.branch == branch or fork.position == position for fork in self.reached(position)[-1:])

    def is_prefix(self, position: int, other: "Ballot") -> bool:
        """Whether the branch of `other` has all of this member's writes."""
        reached, branches = self.reached(position), [fork.branch for fork in other.forks]
        if not reached or reached[-1].branch not in branches:
            return False
        return all(position <= later.position for later in other.forks[branches.index(reached[-1].branch) + 1 :])

    def promising(self, generation: int, candidate: str) -> "Ballot":
        return replace(self, promised=generation, candidate=candidate, pledges={**self.pledges, candidate: generation})

    def settling(self, generation: int) -> "Ballot":
        pledges = {name: pledged for name, pledged in self.pledges.items() if pledged > generation}
        return replace(self, settled=generation, pledges=pledges)

    def founding(self, fork: Fork) -> "Ballot":
        """The ballot of the candidate that has won."""
        forks = (*self.reached(fork.position), fork)[-_FORKS_MAX:]
        return replace(self, forks=forks, founder=self.candidate, candidate="").settling(fork.generation)

    def joining(self, donor: "Ballot", floor: Rank | None) -> "Ballot":
        """Without a `floor` the member has no vote until it is synced, so it can rely on the donor's list."""
        generation = donor.forks[-1].generation
        pledges = {**self.pledges, donor.founder: generation} if donor.founder else self.pledges
        settled, members = (self.settled, self.members) if floor else (-1, donor.members)
        joined = Ballot(donor.database_id, donor.forks, donor.founder, generation, "", pledges, -1, members, floor)
        return joined.settling(settled)
