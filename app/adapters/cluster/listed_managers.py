"""Asks several managers at once for their cluster or their roster. Manual: docs/reference/cluster.md."""

import json
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from typing import NamedTuple

import grpc

from app.adapters import node_tls
from app.adapters.cluster.client import Channels, ManagerAccess
from app.core.cluster.machines import Roster
from app.core.limits import CONTROL_TRY_SECONDS_MAX
from app.core.typed_json import from_json_reader, to_json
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
    clusters = {address: reply.header.cluster_id for address, reply in _ask(access, wants_roster=False).items()}
    return ManagedClusters({address: cluster_id for address, cluster_id in clusters.items() if cluster_id})


def ask_for_rosters(access: ManagerAccess) -> list[Roster]:
    """As `ask_managers`. Each roster has been committed, but a manager without a leader may know only an old one.
    Those of release 0.5.0 send none. Raises LookupError, TypeError and ValueError for one of a later release."""
    replies = _ask(access, wants_roster=True).values()
    return [from_json_reader(Roster)(json.loads(reply.roster)) for reply in replies if reply.roster]


def encode_roster(roster: Roster) -> bytes:
    return json.dumps(to_json(replace(roster, tokens=()))).encode()


def _ask(access: ManagerAccess, *, wants_roster: bool) -> dict[str, pb.StatusReply]:
    addresses = distinct(access.addresses)
    if not addresses:
        return {}
    identity = node_tls.create_identity(access.secret, access.node_id, access.secondary_secret)
    header = control.header_message(access.cluster_id if wants_roster else "", access.node_id)
    request = pb.StatusRequest(header=header, wants_roster=wants_roster)

    def reply_of(address: str) -> pb.StatusReply | None:
        try:
            reply: pb.StatusReply = channels.call(address, control.STATUS, request, CONTROL_TRY_SECONDS_MAX)
        except grpc.RpcError:
            return None
        return reply

    with closing(Channels(identity)) as channels, ThreadPoolExecutor(len(addresses), "managers") as threads:
        found = dict(zip(addresses, threads.map(reply_of, addresses), strict=True))
    return {address: reply for address, reply in found.items() if reply is not None}


def distinct(addresses: Iterable[str]) -> list[str]:
    """The addresses in order, without empty and repeated ones."""
    return list(dict.fromkeys(filter(None, addresses)))
