"""Gives all shards the identity of their database: when it is first used, and when an operator accepts it.

The first shard is always written last, so an interrupted procedure is repeated. Everything here raises StoreError.
Manual: docs/internals/sharding.md.
"""

from collections import Counter
from collections.abc import Callable
from itertools import chain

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


def require_distinct_names(partitions: Partitions) -> None:
    """Raises WrongDatabase if two shards have a bucket of one name, as when a name was used again while the shard that
    had it was an older copy. Gateways would serve either, and backups could not be restored."""

    def check(page: list[tuple[bytes, str]]) -> None:
        names = [name for _, name in page]
        asked = partitions.on_each(lambda shard: partitions.database(shard.first).read(bucket_names.in_use, names))
        counts = Counter(chain(*asked.all()))
        for name in (name for name, count in counts.items() if count > 1):
            shards = " and ".join(shard.name for shard, found in asked.results.items() if name in found)
            raise WrongDatabase(
                f"the shards {shards} each have a bucket named {name}. Copy the objects of the one that is served now "
                "to another existing bucket, and delete it"
            )

    _for_spread_buckets(partitions, check)


def restore_names(partitions: Partitions) -> None:
    """Enter the names of all buckets in the first shard, which may be older than the others."""
    _for_spread_buckets(partitions, lambda page: partitions.database(0).change(bucket_names.restore, page))


def _for_spread_buckets(partitions: Partitions, handle: Callable[[list[tuple[bytes, str]]], object]) -> None:
    def walk(shard: Shard) -> None:
        after = b""
        while page := partitions.database(shard.first).read(bucket_names.spread_buckets, after, SWEEP_ROWS):
            handle(page)
            after = page[-1][0]

    partitions.on_each(walk).all()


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
