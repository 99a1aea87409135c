"""Leases between two nodes that share a database."""

from contextlib import closing
from unittest.mock import Mock

import pytest

from app.adapters.metadata.store import SqliteStore
from app.core.errors import Unavailable
from app.services.leases import Lease
from migrations.run import migrate_sqlite


@pytest.fixture
def nodes(tmp_path):
    migrate_sqlite(tmp_path / "zapfs.db")
    with closing(SqliteStore(tmp_path / "zapfs.db")) as opened:
        store, clock = Mock(wraps=opened), Mock(return_value=1_000)
        yield store, clock, *(Lease(store, "work", holder, clock, 100) for holder in "ab")


def test_lease_has_one_holder_until_it_expires_or_is_released(nodes):
    _, clock, first, second = nodes
    assert (first.take(), second.take(), second.release(), first.is_held) == (True, False, False, True)
    clock.return_value += 100
    assert (first.is_held, second.hold(), first.hold()) == (False, True, False)
    assert (second.release(), first.hold(), second.hold()) == (True, True, False)


def test_hold_commits_only_after_half_of_the_duration(nodes):
    store, clock, lease, _ = nodes
    for clock.return_value, commits in ((1_000, 1), (1_049, 1), (1_050, 2)):
        assert lease.hold()
        assert store.lease_take.call_count == commits


def test_lease_is_not_held_after_a_release_with_an_unknown_outcome(nodes):
    store, _, lease, _ = nodes
    assert lease.take()
    store.lease_take.side_effect = Unavailable("connection lost")
    with pytest.raises(Unavailable):
        lease.release()
    assert not lease.is_held
