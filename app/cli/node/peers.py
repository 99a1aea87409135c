"""Finds out whether another machine of the cluster is running, without the managers."""

import socket
from contextlib import suppress
from typing import Final

from app.adapters import node_tls
from app.cli.node.plan import MachinePlan
from app.core.cluster.machines import BLOB_PORT, RAFT_PORT, RESIGNING, VOTING, Machine

_SECONDS_MAX: Final = 3.5  # the kernel repeats the first packet after 1 and 3 seconds


def responds(plan: MachinePlan, address: str) -> bool:
    """Whether a manager or file host with this cluster's secret does. Another host may have taken the address."""
    secret, secondary = plan.cluster_secrets()
    context = node_tls.socket_context(node_tls.create_identity(secret, "probe", secondary), server=False)
    for port in (RAFT_PORT, BLOB_PORT):
        with suppress(OSError), socket.create_connection((address, port), _SECONDS_MAX) as plain:  # try the next
            context.wrap_socket(plain).close()
            return True
    return False


def other_voters(plan: MachinePlan) -> list[Machine]:
    """The other machines that have had a manager and a database member."""
    return [one for one in plan.roster.machines if one.vote in (VOTING, RESIGNING) and one.name != plan.machine.name]


def responding_voters(plan: MachinePlan) -> list[Machine]:
    return [voter for voter in other_voters(plan) if responds(plan, voter.address)]
