"""Gives all shards the identity of their database: when it is first used, and when an operator accepts it.

The first shard is always written last, so an interrupted procedure is repeated. Everything here raises StoreError.
Manual: docs/internals/sharding.md.
"""

from collections.abc import Callable

from app.adapters.metadata import bucket_names, partition_state
from app.adapters.metadata.database import Partitions, SqlSession
from app.core.cluster.database import FoundShard, PartitionIdentity, misplaced_shard_reason
from app.core.errors import WrongDatabase
from app.core.limits import SWEEP_ROWS
from app.core.partitions import Shard


def prepare(partitions: Partitions, identity: PartitionIdentity) -> None:
    """Identify the partitions of a database that is new, migrated or restored. Once that is done, a shard without
    identities has lost its rows, and only an operator may accept it."""
    first = partitions.database(0)
    recorded = first.read(partition_state.recorded_identity)
    if recorded == identity or (recorded is not None and not partitions.shard_of(0).is_whole):
        return  # a single shard is corrected, because 0.4.0 accepts a database without regard to partitions
    find_own_shards(partitions, identity.database_id)
    restore_names(partitions)
    partitions.on_each(lambda shard: _on_other(partitions, shard, _identify_if_blank, identity)).all()
    first.change(partition_state.identify, identity)


def _identify_if_blank(db: SqlSession, identity: PartitionIdentity) -> None:
    if not partition_state.find_in(db).runs:
        partition_state.identify(db, identity)


def find_own_shards(partitions: Partitions, database_id: str) -> list[FoundShard]:
    """What all shards say. Raises WrongDatabase if one has partitions of another shard or database: those are not this
    cluster's to take over."""
    found = partitions.on_each(lambda shard: partitions.database(shard.first).read(partition_state.find_in)).all()
    for shard in found:
        if reason := misplaced_shard_reason(shard, database_id):
            raise WrongDatabase(reason)
    return found


def restore_names(partitions: Partitions) -> None:
    """Enter the names of all buckets in the first shard, which may be older than the others."""

    def restore(shard: Shard) -> None:
        after = b""
        while page := partitions.database(shard.first).read(bucket_names.spread_buckets, after, SWEEP_ROWS):
            partitions.database(0).change(bucket_names.restore, page)
            after = page[-1][0]

    partitions.on_each(restore).all()


def begin_era(partitions: Partitions, identity: PartitionIdentity) -> None:
    """Move all shards but the first to a new era."""
    partitions.on_each(lambda shard: _on_other(partitions, shard, partition_state.begin_era, identity)).all()


def release_claim(partitions: Partitions) -> None:
    """End the claim of all partitions."""
    partitions.on_each(lambda shard: partitions.database(shard.first).change(partition_state.release_claim)).all()


def _on_other(
    partitions: Partitions,
    shard: Shard,
    operation: Callable[[SqlSession, PartitionIdentity], None],
    identity: PartitionIdentity,
) -> None:
    if shard.first:
        partitions.database(shard.first).change(operation, identity)
