"""Ids of partitions, the list of shards, and the rules by which a shard is refused."""

from collections import Counter

import pytest

from app.core.cluster.database import (
    ERA_POSITIONS,
    DatabaseMark,
    FoundShard,
    PartitionIdentity,
    PartitionRun,
    listed_positions,
    wrong_shard_reason,
)
from app.core.model import make_id
from app.core.partitions import (
    FIRST_SPREAD,
    PARTITIONS,
    Shard,
    created_ms_of,
    in_partition,
    is_digest_of,
    parse_shards,
    partition_digest,
    partition_of,
    spread_partition,
)

NOW_MS = 1_800_000_000_123
YEAR_2106_MS = 2**32 * 1000
ID = "ab" * 16
UPPER = Shard("80-", 128, 256)


@pytest.mark.parametrize("partition", [0, FIRST_SPREAD, 128, PARTITIONS - 1])
@pytest.mark.parametrize("now_ms", [0, NOW_MS, YEAR_2106_MS])
def test_an_id_has_its_partition_and_its_time_and_sorts_by_time(partition: int, now_ms: int) -> None:
    earlier = in_partition(make_id(now_ms, b"\xff" * 10), partition)
    later = in_partition(make_id(now_ms + 1, bytes(10)), partition)
    assert (len(earlier), partition_of(earlier), created_ms_of(earlier)) == (16, partition, now_ms)
    assert earlier < later


def test_equal_data_has_a_different_chunk_id_in_each_partition_and_the_old_one_in_partition_0() -> None:
    digest = bytes(range(32))
    used = [0, *range(FIRST_SPREAD, PARTITIONS)]
    chunk_ids = [partition_digest(digest, in_partition(make_id(NOW_MS, bytes(10)), number)) for number in used]
    assert (chunk_ids[0], len(set(chunk_ids))) == (digest, len(used))
    assert all(is_digest_of(chunk_id, digest) for chunk_id in chunk_ids)
    assert not is_digest_of(chunk_ids[1], b"\xff" + digest[1:])


@pytest.mark.parametrize("stride", [1, 2, 3, 4])
@pytest.mark.parametrize("first", [1, 1_000, 999_983])
def test_any_64_buckets_in_a_row_are_divided_evenly(first: int, stride: int) -> None:
    partitions = [spread_partition(first + stride * number) for number in range(64)]
    assert min(partitions) >= FIRST_SPREAD
    assert max(Counter(number // 128 for number in partitions).values()) <= 36
    assert max(Counter(number // 64 for number in partitions).values()) <= 19


def test_shards_are_ordered_and_a_single_one_may_have_any_name() -> None:
    assert parse_shards(["C0-", "-4000", "4000-C0"]) == (("-4000", 0, 64), ("4000-C0", 64, 192), ("C0-", 192, 256))
    assert [parse_shards([name])[0].is_whole for name in ("0", "-")] == [True, True]


@pytest.mark.parametrize(
    ("names", "cause"),
    [(["-80"], "leave a gap"), (["-", "80-"], "overlap"), (["-8080", "8080-"], "divides a partition")],
)
def test_shards_that_do_not_divide_the_partitions_are_rejected(names: list[str], cause: str) -> None:
    with pytest.raises(ValueError, match=cause):
        parse_shards(names)


def found(changes: dict[int, int], numbers: range = UPPER.partitions, database_id: str = ID, era: int = 0):
    run = PartitionRun(PartitionIdentity(database_id, "", era), numbers.start, numbers.stop - 1, len(numbers))
    return FoundShard(UPPER, (run,) if numbers else (), changes)


@pytest.mark.parametrize(
    ("shard", "cause"),
    [
        (found({200: 5}), ""),
        (found({}, era=ERA_POSITIONS), ""),
        (found({200: 4, 201: 100}), "partition 200 is at position 4, and the cluster has seen 5"),
        (found({200: 9})._replace(has_missed=True), "a gateway found that it lacks changes"),
        (found({}, range(0)), "is empty"),
        (found({200: 5}, range(192, 256)), "lacks some of its partitions"),
        (found({10: 7}, range(128)), "should have partitions 128 to 255, but has 0 to 127"),
        (found({200: 5}, database_id="cd" * 16), "belongs to database cdcd"),
    ],
)
def test_a_shard_is_refused_by_name_unless_it_has_all_that_was_seen(shard: FoundShard, cause: str) -> None:
    reason = wrong_shard_reason(shard, DatabaseMark(ID, 3, listed_positions({10: 7, 200: 5})))
    assert cause in reason
    assert reason.startswith("shard 80- ") == bool(cause)


def test_a_shard_from_before_an_acceptance_is_older_although_no_change_of_it_is_known() -> None:
    assert "older copy" in wrong_shard_reason(found({200: 5}), DatabaseMark(ID, ERA_POSITIONS))


def test_marks_of_one_database_combine_by_partition() -> None:
    mark = DatabaseMark(ID, 1, (0, 0, 9))
    assert mark.at_least(DatabaseMark(ID, 2, (0, 0, 3, 4))) == (ID, 2, (0, 0, 9, 4))
    assert mark.at_least(DatabaseMark("other", 2, (0, 0, 30))) == mark
