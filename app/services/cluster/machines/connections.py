"""Decides from the machines' checks whether they can work together: their ports and their versions of MariaDB."""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from app.core.cluster.joins import JoinPeer
from app.core.cluster.machine_ports import describe_ports, firewall_advice, needed_ports, s3_port_of
from app.core.cluster.machines import FILE_OPS_PORT, GATEWAY_OPS_PORT, Machine
from app.core.errors import Unavailable
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.mariadb_versions import can_copy, upgrade_advice
from app.services.cluster.machines.view import MachinesView


class Blockage(NamedTuple):
    """Ports of `target` that `sources` cannot reach."""

    target: Machine
    sources: list[Machine]
    ports: set[int]

    def condition(self) -> Condition:
        names = ", ".join(source.name for source in self.sources)
        return codes.PORTS_BLOCKED(
            f"{names} cannot connect to {describe_ports(self.ports)} of {self.target.name}",
            subject=self.target.name,
            remedy=firewall_advice(self.target.name, (source.address for source in self.sources), self.ports),
        )


class ProbeRequest(NamedTuple):
    """Asks the role that listens at `node` to probe ports on which a joining machine listens."""

    node: tuple[str, int]
    address: str
    ports: tuple[int, ...]


ProbeFrom = Callable[[Sequence[ProbeRequest]], Sequence[tuple[int, ...] | str]]
"""Sends the requests concurrently. Returns for each the blocked ports, or why it got no result."""


def blockages(view: MachinesView) -> list[Blockage]:
    """Between the machines that are up, ordered by target."""
    running = {machine.number: machine for machine in view.running}
    found: dict[str, Blockage] = {}
    for source in running.values():
        check = view.check_of(source)
        for blocked in check.blocked if check else ():
            if target := running.get(blocked.machine):
                blockage = found.setdefault(target.name, Blockage(target, [], set()))
                blockage.sources.append(source)
                blockage.ports.update(blocked.ports)
    return [found[name] for name in sorted(found)]


def why_unconnected(view: MachinesView, machine: Machine) -> str:
    """Empty once the machine and all others that are up and stay have reached each other's ports. Machines of release
    0.5.0 make no checks, so only the connections to them count."""
    for other in view.running:
        if other.name != machine.name and not other.is_leaving:
            for source, target in ((machine, other), (other, machine)):
                check = view.check_of(source)
                if check is not None and target.number not in check.reached:
                    return f"{source.name} has not reached all ports of {target.name}"
    return ""


def why_too_old(view: MachinesView, machine: Machine) -> str:
    """Empty unless a database member of the machine could not join the others with the installed MariaDB."""
    check = view.check_of(machine)
    return why_unable_to_copy(view, check.mariadb if check else "", machine.name)


def why_unable_to_copy(view: MachinesView, version: str, name: str) -> str:
    """Empty unless the synced members of all other machines have a newer MariaDB than `version`."""
    checks = (view.check_of(voter) for voter in view.voting if view.is_synced(voter) and voter.name != name)
    donors = [check.mariadb if check else "" for check in checks]
    if not donors or any(can_copy(donor, version) for donor in donors):
        return ""
    return upgrade_advice(version, donors, name)


def check_joiner(view: MachinesView, joiner: Machine, s3_port: int, probe_from: ProbeFrom) -> Iterator[JoinPeer]:
    """Let every machine that is up connect to a joining one. Raises Unavailable if one does not report.

    A machine of release 0.5.0 cannot. It must not prevent a replacement, for which its own restart may be waiting.
    """
    peers = [machine for machine in view.running if machine.name != joiner.name]
    requests = {
        peer.name: ProbeRequest(
            (peer.address, FILE_OPS_PORT if view.is_node_up(peer.file_host) else GATEWAY_OPS_PORT),
            joiner.address,
            needed_ports(peer, joiner, s3_port),
        )
        for peer in peers
        if view.check_of(peer) is not None
    }
    results = dict(zip(requests, probe_from(list(requests.values())), strict=True))
    for peer in peers:
        blocked = results.get(peer.name, ())
        if isinstance(blocked, str):
            port = requests[peer.name].node[1]
            raise Unavailable(f"{peer.name} was asked on port {port} to connect to this machine: {blocked}")
        yield JoinPeer(peer.name, peer.address, needed_ports(joiner, peer, s3_port_of(peer, view.health)), blocked)
