"""Only replicas that have every acknowledged write count towards the hosts that may fail."""

import pytest

from app.adapters.metadata.mysql_replicas import replicas_of


@pytest.mark.parametrize(
    ("status", "members", "expected"),
    [
        ({}, 0, 0),
        ({"wsrep_cluster_size": "3", "wsrep_cluster_status": "Primary"}, 0, 1),
        ({"wsrep_cluster_size": "3", "wsrep_cluster_status": "non-Primary"}, 0, 0),
        ({"rpl_semi_sync_master_status": "ON", "rpl_semi_sync_master_clients": "2"}, 0, 1),
        ({"rpl_semi_sync_source_status": "ON", "rpl_semi_sync_source_clients": "0"}, 0, 0),
        ({"rpl_semi_sync_source_status": "OFF", "rpl_semi_sync_source_clients": "1"}, 0, 0),
        ({}, 2, 0),
        ({}, 5, 2),
    ],
)
def test_replicas_are_counted_by_the_kind_of_replication(status, members, expected):
    assert replicas_of(status, members) == expected
