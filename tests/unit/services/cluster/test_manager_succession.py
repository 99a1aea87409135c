"""Which members a manager has replaced, and when it has caught up."""

from dataclasses import replace

import pytest

from app.core.errors import Unavailable
from app.ports.cluster import ManagerNode, QuorumStatus
from app.services.cluster.manager_succession import ManagerCatchUp, predecessors

NEW = ManagerNode("new", "a:8050", "a:8051")
OLD = replace(NEW, node_id="old")
OTHER = ManagerNode("other", "a:9050", "a:9051")
STATUS = QuorumStatus("new", "other", 7, 1, 0, (NEW, OTHER), "c")


@pytest.mark.parametrize(
    ("members", "names"),
    [
        ((NEW, OLD, OTHER), ["old"]),
        ((NEW, replace(OLD, raft_address=""), OTHER), ["old"]),
        ((NEW, replace(OTHER, grpc_address=NEW.grpc_address)), []),
        ((replace(NEW, raft_address=""), OLD), []),
        ((OLD, OTHER), []),
    ],
)
def test_only_a_voting_manager_has_predecessors(members, names):
    assert predecessors("new", members) == names


@pytest.mark.parametrize(
    ("change", "obstacle"),
    [
        ({"leader": ""}, "does not vote"),
        ({"nodes": (OLD, OTHER)}, "does not vote"),
        ({"version": 6}, "complete control state"),
        ({"nodes": (NEW, OLD, OTHER)}, "predecessor old"),
    ],
)
def test_manager_has_caught_up_when_it_votes_alone_at_its_address_and_has_the_state(change, obstacle):
    statuses = [STATUS, replace(STATUS, **change)]
    catch_up = ManagerCatchUp(statuses.pop, lambda: 7)
    assert obstacle in catch_up.obstacle()
    assert catch_up.obstacle() is None


def test_manager_without_a_majority_has_not_caught_up():
    def acknowledged_version():
        raise Unavailable("10.0.0.1:8050: no quorum")

    assert ManagerCatchUp(lambda: STATUS, acknowledged_version).obstacle() == "no majority of the managers responds"
