"""Whether a metadata database is the cluster's, and as new as the cluster has seen it.

A database has an id, and a position that grows with every change of buckets and objects. Nothing else advances it, so a
restored dump cannot catch up while it is refused. Accepting a database moves it to the next era of positions, which
makes every earlier copy an older one. Manual: docs/reference/database.md.

Each partition has a position of its own. That of partition 0 is the database's, and the others share its era.
"""

from collections.abc import Mapping
from itertools import zip_longest
from typing import Final, NamedTuple

from app.core.cluster.state import ClusterState
from app.core.errors import StoreError
from app.core.partitions import UNSHARDED, Shard

ACCEPT_COMMAND: Final = "zapfs admin cluster accept-database"
ISOLATION_NOTE: Final = "backup/isolated"
"""Its document is the name of the restored backup, the directory of the copied server, or ISOLATED_COPY."""
ISOLATED_COPY: Final = b"a restored control state"
"""Only this isolation ends by itself, when the control state is no longer a copy."""
AWAITING_ACCEPTANCE: Final = (
    "the metadata database was restored, and is accepted once the managers confirm that no gateway serves another one. "
    f"If one did, stop it and run `{ACCEPT_COMMAND}`; for a drill, use separate managers"
)
ERA_POSITIONS: Final = 10**13  # 30 years of 10,000 changes per second


class DatabaseMark(NamedTuple):
    """The id of a database, "" for none, and a position that it has reached. `partitions`: the positions of the
    other partitions, by number; 0 or absent for those without a change."""

    database_id: str = ""
    position: int = 0
    partitions: tuple[int, ...] = ()

    def position_of(self, partition: int) -> int:
        """The position of a partition other than 0."""
        recorded = self.partitions[partition] if partition < len(self.partitions) else 0
        return max(recorded, era_of(self.position))

    def at_least(self, other: "DatabaseMark") -> "DatabaseMark":
        """The higher of each position, if `other` is of the same database."""
        if other.database_id != self.database_id:
            return self
        partitions = tuple(map(max, zip_longest(self.partitions, other.partitions, fillvalue=0)))
        return DatabaseMark(self.database_id, max(self.position, other.position), partitions)


def listed_positions(positions: Mapping[int, int]) -> tuple[int, ...]:
    """Convert positions by partition to the form that DatabaseMark has."""
    return tuple(positions.get(number, 0) for number in range(max(positions, default=-1) + 1))


def recorded_mark(state: ClusterState) -> DatabaseMark:
    """The cluster's database, as the control state has it."""
    return DatabaseMark(state.database_id, state.database_position, state.partition_positions)


class FoundDatabase(NamedTuple):
    """What a database says of itself. `missed`: a position that a gateway found it to lack, 0 for none. It keeps the
    database refused even if gateways that know less have written to it since. `claim`: the incarnation that
    accepted it as a copy, "" for none. `is_restored`: it has not been accepted since its restore."""

    database_id: str
    position: int
    missed: int = 0
    claim: str = ""
    is_restored: bool = False


class PartitionIdentity(NamedTuple):
    """To which database a partition belongs. `claim`: as in FoundDatabase. `era`: the first position of its era."""

    database_id: str
    claim: str
    era: int


class PartitionRun(NamedTuple):
    """The partitions of a shard that have one identity: the lowest and highest number, and how many they are."""

    identity: PartitionIdentity
    first: int
    last: int
    partitions: int


class FoundShard(NamedTuple):
    """What a shard says of its partitions other than 0. `runs`: empty for the first shard. `changes`: by partition, in
    the present era. `has_missed`: a gateway has found it to lack some."""

    shard: Shard
    runs: tuple[PartitionRun, ...]
    changes: Mapping[int, int]
    has_missed: bool = False

    def era(self, first_position: int = 0) -> int:
        """Its era. The first shard has that of `first_position`, which partition 0 was found to have."""
        return min((run.identity.era for run in self.runs), default=era_of(first_position))

    def positions(self, first_position: int = 0) -> dict[int, int]:
        """The positions of the partitions that have changes."""
        era = self.era(first_position)
        return {number: era + changes for number, changes in self.changes.items() if changes}

    def lagging(self, expected: DatabaseMark, first_position: int = 0) -> list[int]:
        """The partitions that are below their expected position."""
        era = self.era(first_position)
        numbers = range(max(1, self.shard.first), self.shard.end)
        if era >= era_of(expected.position):
            numbers = range(numbers.start, min(numbers.stop, len(expected.partitions)))
        return [number for number in numbers if era + self.changes.get(number, 0) < expected.position_of(number)]


class ShardChecks(NamedTuple):
    """The positions of the shards that passed a check, and why the others did not."""

    mark: DatabaseMark
    errors: Mapping[Shard, StoreError]


def era_of(position: int) -> int:
    """The first position of the era of `position`."""
    return position - position % ERA_POSITIONS


def next_era(position: int) -> int:
    """The first position of the era after that of `position`."""
    return (position // ERA_POSITIONS + 1) * ERA_POSITIONS


def wrong_database_reason(found: FoundDatabase, expected: DatabaseMark, shard: Shard = UNSHARDED) -> str:
    """Why this is not the cluster's current database; "" when it is, or when the cluster has none yet."""
    if not expected.database_id:
        return ""
    if not found.database_id:
        what = f"is empty, but this cluster has database {expected.database_id}"
    elif found.database_id != expected.database_id:
        what = f"is database {found.database_id}, but this cluster has database {expected.database_id}"
    elif found.position < expected.position:
        what = f"is an older copy: it is at position {found.position}, and the cluster has seen {expected.position}"
    elif found.missed and found.position < next_era(found.missed):
        what = f"is an older copy: a gateway found that it lacks changes up to position {found.missed}"
    else:
        return ""
    return (
        f"{shard_title(shard)} {what}. Restore the right database, or accept the loss of the missing changes by "
        f"running `{ACCEPT_COMMAND}`"
    )


def misplaced_shard_reason(found: FoundShard, database_id: str) -> str:
    """Why a shard cannot be this one of this database, even if the loss of its changes is accepted; otherwise ""."""
    shard = found.shard
    numbers = [*found.changes, *(number for run in found.runs for number in (run.first, run.last))]
    foreign = [run.identity.database_id for run in found.runs if run.identity.database_id != database_id]
    if foreign:
        what = f"belongs to database {foreign[0]}, but this cluster has database {database_id}"
    elif any(number not in shard.partitions for number in numbers):
        what = f"should have partitions {shard.first} to {shard.end - 1}, but has {min(numbers)} to {max(numbers)}"
    else:
        return ""
    return f"{shard_title(shard)} {what}. Give that shard its own database"


def wrong_shard_reason(found: FoundShard, expected: DatabaseMark, first_position: int | None = None) -> str:
    """As `wrong_database_reason`, for the partitions other than 0. `first_position`: as in FoundShard.era."""
    if not expected.database_id:
        return ""
    if reason := misplaced_shard_reason(found, expected.database_id):
        return reason
    first_position = expected.position if first_position is None else first_position
    identified = sum(run.partitions for run in found.runs)
    if found.shard.first and identified < len(found.shard.partitions):
        what = "lacks some of its partitions" if identified else "is empty, or was restored and not accepted yet"
    elif lagging := found.lagging(expected, first_position):
        position = found.era(first_position) + found.changes.get(lagging[0], 0)
        seen = expected.position_of(lagging[0])
        what = f"is an older copy: partition {lagging[0]} is at position {position}, and the cluster has seen {seen}"
    elif found.has_missed:
        what = "is an older copy: a gateway found that it lacks changes"
    else:
        return ""
    return (
        f"{shard_title(found.shard)} {what}. Restore it, or accept the loss of the missing changes by running "
        f"`{ACCEPT_COMMAND}`"
    )


def shard_title(shard: Shard) -> str:
    """How messages call a shard."""
    return "the metadata database" if shard.is_whole else f"shard {shard.name} of the metadata database"


def required_claim(state: ClusterState) -> str:
    """A copy has the database id of its original, so it uses only a database that it has accepted; otherwise "".

    A cluster that has only imported identities has a database of its own.
    """
    return state.restored if state.origin.is_copy and (state.origin.awaited or not state.imported) else ""


def foreign_incarnation_reason(found: FoundDatabase, state: ClusterState) -> str:
    """Why the database may belong to another incarnation of this cluster; "" when it does not."""
    if found.claim not in ("", state.restored):
        step = "Take" if state.roster.revision else "Correct metadata_url, or take"  # `zapfs node` sets it itself
        return (
            f"the metadata database belongs to another restored copy of this cluster. {step} the "
            f"database over with `{ACCEPT_COMMAND}`"
        )
    if required_claim(state) and not found.claim:
        return (
            "the control state was restored, and the original may still use this database. If the original is lost, "
            f"start its file hosts or run `zapfs backup promote`. For a copy of the database, run `{ACCEPT_COMMAND}`"
        )
    return ""
