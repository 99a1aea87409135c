"""SQL of the identities and positions of partitions, on MySQL. Those of partition 0 are in verified.py.

Every partition has a row that names its database, so a shard without these rows is known to be empty or swapped.
A partition's position is the era plus its changes. The caller begins and commits the transaction.
The rules are in app/core/cluster/database.py. Manual: docs/internals/sharding.md.
"""

from collections.abc import Callable, Iterable
from itertools import chain
from typing import Any, Final

from app.adapters.metadata.database import SqlSession
from app.core.cluster.database import FoundShard, PartitionIdentity, PartitionRun
from app.core.partitions import Shard, shard_column

_MISSED_SLOT: Final = -1  # has no changes: a gateway found that the partition lacks some
_IDENTITIES: Final = (
    "SELECT database_id, claim, min(era), min(number), max(number), count(*) FROM partition_identity "
    "GROUP BY database_id, claim"
)
_CHANGES: Final = "SELECT number, sum(changes), min(slot) FROM partition_position GROUP BY number"
_ADVANCE: Final = (
    "INSERT INTO partition_position (number, slot, changes) VALUES (?, ?, ?) "
    "ON CONFLICT (number, slot) DO UPDATE SET changes = changes + excluded.changes"
)


def find(execute: Callable[[str], Iterable[Any]], shard: Shard) -> FoundShard:
    """What a shard says of its partitions. `execute` runs a statement."""
    return _found(shard, *_query(execute, shard))


def find_in(db: SqlSession) -> FoundShard:
    """As `find`, in one round trip, which also sends the waiting statements of the session."""
    results = _query(db.execute, db.shard)
    db.require_shard()
    return _found(db.shard, *results)


def _query(execute: Callable[[str], Iterable[Any]], shard: Shard) -> tuple[Iterable[Any], Iterable[Any]]:
    """The identities of the first shard are not read, because partition 0 identifies it.

    The era is read before the changes: if a shard is accepted in between, its positions then seem lower, not higher.
    """
    return execute(_IDENTITIES) if shard.first else (), execute(_CHANGES)


def _found(shard: Shard, identities: Iterable[Any], positions: Iterable[Any]) -> FoundShard:
    rows = list(positions)
    return FoundShard(
        shard,
        tuple(PartitionRun(_identity_of(*row[:3]), *map(int, row[3:])) for row in identities),
        {number: int(changes) for number, changes, _ in rows},
        has_missed=any(slot == _MISSED_SLOT for _, _, slot in rows),
    )


def recorded_identity(db: SqlSession) -> PartitionIdentity | None:
    """The identity that all partitions were given; None before that. Its row is written last, in partition 0."""
    row = db.execute("SELECT database_id, claim, era FROM partition_identity WHERE number = 0").fetchone()
    return None if row is None else _identity_of(*row)


def _identity_of(database_id: bytes, claim: bytes, era: int) -> PartitionIdentity:
    return PartitionIdentity(database_id.decode(errors="replace"), claim.decode(errors="replace"), int(era))


def advance(db: SqlSession, partition: int, slot: int, changes: int) -> None:
    """Count changes of a partition of the session's shard."""
    db.partition = partition
    db.execute(_ADVANCE, (partition, slot, changes))


def record_missed(db: SqlSession, partition: int) -> None:
    """Keep the shard refused although gateways that know less may write to this partition until it has caught up."""
    advance(db, partition, _MISSED_SLOT, 0)


def identify(db: SqlSession, identity: PartitionIdentity) -> None:
    """Give all partitions of the session's shard this identity."""
    db.require_shard()  # first, because it trusts these rows; the transaction then stays on that shard
    values = identity.database_id.encode(), identity.claim.encode(), identity.era
    rows = [(number, *values, shard_column(number)) for number in db.shard.partitions]
    marks = ", ".join(["(?, ?, ?, ?, ?)"] * len(rows))
    # The quotes keep the session's partition out of the column.
    statement = f"REPLACE INTO partition_identity (number, database_id, claim, era, `shard`) VALUES {marks}"
    db.execute(statement, list(chain.from_iterable(rows)))


def begin_era(db: SqlSession, identity: PartitionIdentity) -> None:
    """Give the partitions of the session's shard a later era, from which their changes are counted again."""
    identify(db, identity)
    db.execute("DELETE FROM partition_position")


def release_claim(db: SqlSession) -> None:
    """See ClusterDatabase.release_claim."""
    db.execute("UPDATE partition_identity SET claim = ?", (b"",))
    db.require_shard()
