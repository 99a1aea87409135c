"""Checks regularly that this machine reaches the ports of all others that are up."""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Final

from app.core.cluster.machine_ports import needed_ports, s3_port_of
from app.core.cluster.machines import Machine
from app.core.limits import HEARTBEAT_SECONDS_MAX
from app.core.placement.machine_check import BlockedPorts
from app.services.cluster.machines.view import MachinesView

Probe = Callable[[Collection[tuple[str, int]]], set[tuple[str, int]]]
"""(IP address, port) pairs -> those that are blocked."""

CHECK_SECONDS: Final = 30.0
_RECHECK_SECONDS: Final = 3.0
_CONFIRM_SECONDS: Final = HEARTBEAT_SECONDS_MAX + 5.0  # a machine that has just stopped still counts as up


@dataclass(slots=True)
class _Peer:
    """The last probes of one machine."""

    due_s: float = float("-inf")
    failing: frozenset[int] = frozenset()  # the ports that have failed in every round from `since_s` on
    since_s: float = 0.0
    is_reached: bool = False
    is_confirmed: bool = False


class PortWatch:
    """A port counts as blocked once it has failed for longer than a stopped machine counts as up."""

    def __init__(self, probe: Probe, monotonic: Callable[[], float]) -> None:
        self._probe = probe
        self._monotonic = monotonic
        self._peers: dict[int, _Peer] = {}  # by the machine's number

    def reached(self) -> tuple[int, ...]:
        return tuple(sorted(number for number, peer in self._peers.items() if peer.is_reached))

    def blocked(self) -> tuple[BlockedPorts, ...]:
        confirmed = (item for item in sorted(self._peers.items()) if item[1].is_confirmed)
        return tuple(BlockedPorts(number, tuple(sorted(peer.failing))) for number, peer in confirmed)

    def step(self, view: MachinesView, own: Machine) -> None:
        """Probe the machines that are due. Raises OSError."""
        running = [machine for machine in view.running if machine.name != own.name]
        self._peers = {machine.number: self._peers.get(machine.number, _Peer()) for machine in running}
        began_s = self._monotonic()
        due = [machine for machine in running if self._peers[machine.number].due_s <= began_s]
        targets = {
            (machine.address, port)
            for machine in due
            for port in needed_ports(own, machine, s3_port_of(machine, view.health))
        }
        blocked = self._probe(targets) if targets else set()
        for machine in due:
            failed = frozenset(port for address, port in blocked if address == machine.address)
            _record(self._peers[machine.number], failed, began_s)


def _record(peer: _Peer, failed: frozenset[int], now_s: float) -> None:
    if peer.failing & failed:
        peer.failing &= failed
    else:
        peer.failing = failed
        peer.since_s = now_s
    peer.is_confirmed = bool(failed) and now_s - peer.since_s >= _CONFIRM_SECONDS
    peer.is_reached = not failed
    peer.due_s = now_s + (_RECHECK_SECONDS if failed else CHECK_SECONDS)
