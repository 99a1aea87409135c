"""Asks several managers at once which cluster each belongs to. Manual: docs/cluster.md."""

from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import NamedTuple

import grpc

from app.adapters import node_tls
from app.adapters.cluster.client import Channels, ManagerAccess
from app.core.limits import CONTROL_TRY_SECONDS_MAX
from app.proto import control
from app.proto import control_pb2 as pb


class ManagedClusters(NamedTuple):
    """The responses of managers. Those that are unreachable or have no cluster yet are left out."""

    by_address: Mapping[str, str]  # the cluster id of each manager

    @property
    def disagree(self) -> bool:
        return len(set(self.by_address.values())) > 1

    def count(self, cluster_id: str) -> int:
        """The number of managers of this cluster."""
        return list(self.by_address.values()).count(cluster_id)

    def __str__(self) -> str:
        return ", ".join(f"{address} manages cluster {cluster_id}" for address, cluster_id in self.by_address.items())


def ask_managers(access: ManagerAccess) -> ManagedClusters:
    """Ask every address once, within CONTROL_TRY_SECONDS_MAX."""
    addresses = distinct(access.addresses)
    if not addresses:
        return ManagedClusters({})
    identity = node_tls.create_identity(access.secret, access.node_id, access.secondary_secret)
    request = pb.StatusRequest(header=control.header_message("", access.node_id))

    def cluster_of(address: str) -> str:
        try:
            return str(channels.call(address, control.STATUS, request, CONTROL_TRY_SECONDS_MAX).header.cluster_id)
        except grpc.RpcError:
            return ""

    with closing(Channels(identity)) as channels, ThreadPoolExecutor(len(addresses), "managers") as threads:
        found = dict(zip(addresses, threads.map(cluster_of, addresses), strict=True))
    return ManagedClusters({address: cluster_id for address, cluster_id in found.items() if cluster_id})


def distinct(addresses: Iterable[str]) -> list[str]:
    """The addresses in order, without empty and repeated ones."""
    return list(dict.fromkeys(filter(None, addresses)))
