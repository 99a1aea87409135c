"""Placed blob ids: what an id encodes about group, profile, fragment and time."""

import os

import pytest

from app.core.model import make_id
from app.core.placement import cluster_map


@pytest.mark.parametrize("groups", [1, 2, 1024, 65536])
def test_every_fragment_id_is_in_its_group_range(groups: int) -> None:
    for _ in range(200):
        blob = cluster_map.blob_id_for(7, make_id(1_700_000_000_123, os.urandom(10)))
        group = cluster_map.group_of(blob, groups)
        first, end = cluster_map.group_range(group, groups)
        for index in (0, 5, 31):
            fragment = cluster_map.fragment_id(blob, index)
            assert first <= fragment
            assert end is None or fragment < end
            assert cluster_map.blob_id_of(fragment) == blob
            assert cluster_map.fragment_index(fragment) == index
            assert cluster_map.profile_number_of(fragment) == 7
            assert cluster_map.blob_id_time_ms(fragment) == 1_700_000_000_123


def test_ids_and_names_of_a_single_machine_stay_as_they_are() -> None:
    fresh = make_id(5, os.urandom(10))
    assert cluster_map.blob_id_for(0, fresh) == fresh
    assert cluster_map.chunk_id_for(0, b"n" * 32) == b"n" * 32


def test_chunks_of_two_profiles_never_share_a_name() -> None:
    assert cluster_map.chunk_id_for(1, b"n" * 32) != cluster_map.chunk_id_for(2, b"n" * 32)
    assert len(cluster_map.chunk_id_for(1, b"n" * 32)) == 32
