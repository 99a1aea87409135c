"""Partitions: the units in which metadata is sharded. All rows of a bucket, with those of its chunks, are in one.

The id of a bucket, content, upload, snapshot or tier object begins with its partition. Partition 0 has the plain ids of
`model.make_id`, whose first byte stays below FIRST_SPREAD until the year 2109. So all data of earlier releases is in
partition 0, and the partitions between are never used. Manual: docs/internals/sharding.md.
"""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

PARTITIONS: Final = 256
FIRST_SPREAD: Final = 4
HASH_BYTES: Final = 30
"""The bytes of a chunk id that are always those of its hash. The next depends on the partition, the last on the
redundancy profile."""

_SHARD_NAME: Final = re.compile(r"([0-9a-f]{2})?(?:00)*-([0-9a-f]{2})?(?:00)*")
_GOLDEN_RATIO: Final = 0x9E3779B9  # its fraction, in 32 bits


class Shard(NamedTuple):
    """A database with the partitions from `first` up to `end`, exclusively. `name`: as in Vitess, such as 40-80."""

    name: str
    first: int
    end: int

    @property
    def partitions(self) -> range:
        """The numbers of its partitions."""
        return range(self.first, self.end)

    @property
    def is_whole(self) -> bool:
        """Whether it is the only shard."""
        return self.end - self.first == PARTITIONS


UNSHARDED: Final = Shard("", 0, PARTITIONS)
"""SQLite, or a MySQL database without Vitess."""


def parse_shards(names: Iterable[str]) -> tuple[Shard, ...]:
    """The shards in order. Raises ValueError unless each partition is in exactly one of them."""
    shards = sorted(map(_parse_shard, names), key=lambda shard: shard.first)
    if [0, *(shard.end for shard in shards)] != [*(shard.first for shard in shards), PARTITIONS]:
        raise ValueError(f"the shards {', '.join(shard.name for shard in shards)} overlap or leave a gap")
    return tuple(shards)


def shard_of_range(first: int, end: int) -> Shard:
    """The shard with the partitions from `first` up to `end`, under the name that Vitess gives it by default."""
    name = "-".join(f"{bound:02x}" if bound % PARTITIONS else "" for bound in (first, end))
    return Shard("0" if name == "-" else name, first, end)


def _parse_shard(name: str) -> Shard:
    if "-" not in name:  # Vitess names the only shard of a keyspace 0, unless it is told otherwise
        return Shard(name, 0, PARTITIONS)
    found = _SHARD_NAME.fullmatch(name.lower())
    if found is None:
        raise ValueError(f"shard {name} divides a partition: its boundaries must have two hexadecimal digits")
    return Shard(name, int(found[1] or "0", 16), int(found[2] or "100", 16))


def partition_of(some_id: bytes) -> int:
    """The partition of a bucket, content, upload, snapshot or tier object."""
    return some_id[0] if some_id and some_id[0] >= FIRST_SPREAD else 0


def in_partition(new_id: bytes, partition: int) -> bytes:
    """An id of a partition, from one of `model.make_id`: 8 bits of the partition, 44 of time and 76 random ones."""
    if not partition:
        return new_id
    time_ms, random = divmod(int.from_bytes(new_id), 1 << 80)
    return (partition << 120 | time_ms % (1 << 44) << 76 | random % (1 << 76)).to_bytes(len(new_id))


def beside(new_id: bytes, owner_id: bytes) -> bytes:
    """As `in_partition`, in the partition of another id."""
    return in_partition(new_id, partition_of(owner_id))


def created_ms_of(some_id: bytes) -> int:
    """When an id of any partition was made."""
    return int.from_bytes(some_id[1:7]) >> 4 if partition_of(some_id) else int.from_bytes(some_id[:6])


def partition_digest(digest: bytes, ref_id: bytes) -> bytes:
    """The hash from which a content's chunk ids are made. Equal data has a different one in each partition, so that
    partitions on one server share no chunk and can be separated later."""
    partition = partition_of(ref_id)
    if not partition:
        return digest
    return digest[:HASH_BYTES] + bytes([digest[HASH_BYTES] ^ partition]) + digest[HASH_BYTES + 1 :]


def is_digest_of(chunk_id: bytes, digest: bytes) -> bool:
    """Whether data with this BLAKE3 digest is that of a chunk, in any partition and under any profile."""
    return chunk_id[:HASH_BYTES] == digest[:HASH_BYTES]


def spread_partition(sequence: int) -> int:
    """The partition of the n-th bucket that is spread. Any run of buckets, and every k-th one, is divided evenly among
    any ranges of partitions. A hash of the name would give some shards many more by chance."""
    return FIRST_SPREAD + ((sequence * _GOLDEN_RATIO % 2**32) * (PARTITIONS - FIRST_SPREAD) >> 32)


def shard_column(partition: int) -> int:
    """The value of the column `shard`, by which Vitess divides rows when it reshards."""
    return partition << 56
