"""The ports that machines need on each other, and the commands that open them. Manual: docs/internals/nodes.md."""

from collections.abc import Iterable, Mapping
from typing import Final
from urllib.parse import urlsplit

from app.core.cluster import machines
from app.core.cluster.machines import Machine
from app.core.limits import MEMBER_PORTS
from app.core.placement.cluster_map import NodeHealth

DATABASE_PORTS: Final = tuple(range(machines.DATABASE_PORT, machines.DATABASE_PORT + MEMBER_PORTS))
SERVING_PORTS: Final = frozenset({machines.GRPC_PORT, machines.RAFT_PORT, machines.BLOB_PORT, *DATABASE_PORTS})
"""S3 requests or a failover depend on these. The others serve the console, the admin API and probes."""
DEFAULT_PORTS: Final = SERVING_PORTS | {
    machines.ADMIN_PORT,
    machines.S3_PORT,
    machines.GATEWAY_OPS_PORT,
    machines.FILE_OPS_PORT,
}


def needed_ports(source: Machine, target: Machine, s3_port: int) -> tuple[int, ...]:
    """The ports of `target` to which `source` connects, now or once a vote has moved. `s3_port`: of `target`, or 0."""
    ports = {machines.BLOB_PORT}
    if source.is_full:
        ports.add(machines.FILE_OPS_PORT)
    if target.is_full:
        ports.add(machines.GRPC_PORT)
    if source.is_full and target.is_full:
        ports |= {machines.RAFT_PORT, machines.ADMIN_PORT, machines.GATEWAY_OPS_PORT, s3_port, *DATABASE_PORTS}
    return tuple(sorted(ports - {0}))


def s3_port_of(machine: Machine, health: Mapping[str, NodeHealth]) -> int:
    """The port on which its gateway last served S3 at the machine's address; 0 for none."""
    node = health.get(machine.gateway)
    url = urlsplit(node.report.s3_url if node and node.report else "")
    return (url.port or 0) if url.hostname == machine.address else 0


def describe_ports(ports: Iterable[int]) -> str:
    """Such as "the ports 8050-8051, 8060"."""
    ranges = _ranges(ports, "-")
    is_one = len(ranges) == 1 and ranges[0].isdecimal()
    return f"the port{'' if is_one else 's'} {', '.join(ranges)}"


def firewall_advice(machine: str, sources: Iterable[str], ports: Iterable[int]) -> str:
    """The commands that open ports of a machine to the IP addresses `sources`."""
    addresses = sorted(set(sources))
    numbers = sorted(set(ports))
    loop = f"for a in {' '.join(addresses)}; do"
    ufw = f"{loop} ufw allow proto tcp from $a to any port {','.join(_ranges(numbers, ':'))}; done"
    family = "ipv6" if ":" in addresses[0] else "ipv4"
    rule = f'"rule family={family} source address=$a port port=$p protocol=tcp accept"'
    firewalld = (
        f"{loop} for p in {' '.join(_ranges(numbers, '-'))}; do firewall-cmd --permanent --add-rich-rule={rule}; "
        "done; done; firewall-cmd --reload"
    )
    return (
        f"open these TCP ports in the firewall of {machine}. With ufw, run `{ufw}`. With firewalld, run `{firewalld}`. "
        "If they are open, check the outgoing rules of the connecting machine, and firewalls in the network"
    )


def _ranges(ports: Iterable[int], separator: str) -> list[str]:
    numbers = set(ports)
    firsts = sorted(port for port in numbers if port - 1 not in numbers)
    lasts = sorted(port for port in numbers if port + 1 not in numbers)
    return [
        str(first) if first == last else f"{first}{separator}{last}" for first, last in zip(firsts, lasts, strict=True)
    ]
