"""Which gateways a command names, and how long it waits for them."""

from app.core import limits
from app.core.errors import Unavailable
from app.core.placement.cluster_map import NodeHealth, NodeReport
from app.services.cluster.confirmations import GatewayConfirmations


def node(name: str, version: int, *, up: bool = True, role: str = "metadata") -> dict[str, NodeHealth]:
    return {name: NodeHealth(name, up, 0, NodeReport(name, role, 0, control_version=version))}


class Leader:
    """Responds with one set of heartbeats after another, and repeats the last. None: it is unreachable."""

    def __init__(self, *responses: dict[str, NodeHealth] | None) -> None:
        self.now_s = 0.0
        self.responses = list(responses)
        self.gateways = GatewayConfirmations(self.fetch, lambda: self.now_s, self.advance)

    def fetch(self) -> dict[str, NodeHealth]:
        response = self.responses.pop(0) if len(self.responses) > 1 else self.responses[0]
        if response is None:
            raise Unavailable("no leader")
        return response

    def advance(self, seconds: float) -> None:
        self.now_s += seconds


def test_command_returns_as_soon_as_every_gateway_has_the_change():
    leader = Leader(node("a", 7) | node("b", 6), node("a", 8) | node("b", 7) | node("host", 0, role="file"))
    assert leader.gateways.unconfirmed(7) == []
    assert 0 < leader.now_s < 0.1


def test_gateway_that_stays_behind_is_named_after_the_limit():
    leader = Leader(node("a", 7) | node("b", 6))
    assert leader.gateways.unconfirmed(7) == ["b"]
    assert limits.CONFIRMATION_SECONDS_MAX <= leader.now_s < limits.CONFIRMATION_SECONDS_MAX + 1


def test_gateways_that_are_down_or_report_no_version_are_named_without_waiting():
    leader = Leader(node("a", 7) | node("down", 6, up=False) | node("older", 0))
    assert (leader.gateways.unconfirmed(7), leader.now_s) == (["down", "older"], 0)


def test_gateway_that_a_new_leader_has_never_heard_is_named_for_a_day():
    leader = Leader(node("a", 7))
    leader.gateways.observe(node("a", 6) | node("b", 6))
    assert leader.gateways.unconfirmed(7) == ["b"]
    leader.advance(limits.GATEWAY_GONE_SECONDS)
    assert leader.gateways.unconfirmed(7) == []


def test_no_gateway_counts_as_confirmed_without_a_leader():
    leader = Leader(None)
    leader.gateways.observe(node("a", 6))
    assert leader.gateways.unconfirmed(7) == ["a"]
