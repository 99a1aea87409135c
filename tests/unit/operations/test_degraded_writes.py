"""A disk is not given up while it may be needed for chunks that were written during an outage of other disks."""

from contextlib import closing
from unittest.mock import DEFAULT, Mock

import pytest

from app.adapters.metadata.store import SqliteStore
from app.core.errors import Full
from app.core.placement.cluster_map import (
    NodeHealth,
    NodeReport,
    RedundancyCounts,
    erasure_coded_profile,
    replicated_profile,
)
from app.operations.storage.degraded_writes import NOTE, DegradedWrites
from app.services.cluster.last_copies import risk_of_loss
from tests.support.empty_database import ensure_database
from tests.support.metadata_values import bucket, chunked, entry
from tests.support.storage.memory_cluster import placement_of

PLACEMENT = placement_of(erasure_coded_profile(1, "STANDARD", 2, 2), 4)
ALL = frozenset(PLACEMENT.devices)


@pytest.fixture
def store(tmp_path):
    ensure_database(tmp_path / "zapfs.db")
    with closing(SqliteStore(tmp_path / "zapfs.db")) as opened:
        opened.bucket_create(bucket())
        yield opened


def needed_disks(store, placement=PLACEMENT, report=None):
    """As a new process sees it, which has only the database."""
    record = DegradedWrites(store, float)
    record.save()
    health = {"n1": NodeHealth("n1", True, 0, report, degraded_writes=record.holders)}
    return {n for n, device in PLACEMENT.devices.items() if risk_of_loss(placement, health, [device], ALL - {n})}


@pytest.mark.parametrize(("up", "needed"), [({1, 2, 3}, set()), ({1, 2}, {1, 2}), ({1}, set())])
def test_disks_that_accepted_writes_below_the_quorum_are_needed_until_the_repair(store, up, needed):
    clock = Mock(return_value=0)
    record = DegradedWrites(store, clock)
    steps = (0, up, False, needed), (1, ALL, True, needed), (999, ALL, False, needed), (999, ALL, True, set())
    for clock.return_value, working, is_healed, expected in steps:
        record.observe(PLACEMENT, working.__contains__, Mock(return_value=is_healed))
        record.save()
        assert needed_disks(store) == expected


@pytest.mark.parametrize("document", [None, b"[[1,"])
def test_without_a_record_disks_are_needed_until_a_sweep_or_a_repair_proves_otherwise(store, document):
    store.commit(chunked(b"key", entry("chunk")))
    store.note_put(NOTE, document)
    mirror = placement_of(replicated_profile(1, "STANDARD", 2), 4)
    swept = NodeReport("n1", "file", 0, 1, ledger={"1": RedundancyCounts(reduced=1)})
    assert needed_disks(store) == needed_disks(store, mirror, swept) == ALL
    assert needed_disks(store, PLACEMENT, swept) == set()
    record = DegradedWrites(store, iter([0, 999]).__next__)
    record.save()
    record.observe(mirror, ALL.__contains__, lambda: True)
    record.save()
    assert needed_disks(store, mirror) == set()


def test_the_record_is_written_again_after_a_failure_and_not_while_it_is_unchanged(store):
    failing = Mock(wraps=store)
    failing.note_put.side_effect = [Full("no space"), DEFAULT]
    record = DegradedWrites(failing, float)
    record.observe(PLACEMENT, {1, 2}.__contains__, bool)
    with pytest.raises(Full):
        record.save()
    record.save()
    failing.reset_mock()
    record.save()
    assert (needed_disks(store), failing.mock_calls) == ({1, 2}, [])
