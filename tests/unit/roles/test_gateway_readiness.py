"""Why a gateway is of no use yet, by what it knows of its cluster."""

from app.adapters.kms.local import Sealer
from app.core.cluster import AccessKey, Account, ClusterState, PutRoot, apply
from app.core.cluster.commands import FoundCluster
from app.core.health.verdict import judge
from roles import metadata_agent


def sealer(key: bytes) -> Sealer:
    return Sealer(key * 32, lambda count: bytes(count))


def test_gateway_with_wrong_master_key_reports_not_ready() -> None:
    sealed = AccessKey("AKROOT", sealer(b"a").seal("AKROOT", "secret"))
    root = Account("0" * 12, "f" * 64, "root", "", 1, (sealed,), root=True)
    state = ClusterState()
    for command in (FoundCluster("f", "ab" * 16, 16), PutRoot("r", root)):
        state, outcome = apply(state, command)
        assert not outcome.error
    assert (
        "iam_master_key differs from the managers' key"
        in judge(metadata_agent._membership_conditions(state, sealer(b"b"))).unready
    )
    assert "no device has been added" in judge(metadata_agent._membership_conditions(state, sealer(b"a"))).unready
