"""Three machines with all roles, each in a network namespace of its own."""

import json
from dataclasses import replace
from pathlib import Path

from app.adapters.galera.peers import Peers
from app.cli.serve.local_cluster import HOST, ClusterSize, LocalCluster
from app.cli.serve.role_plan import FILE_HOST, GATEWAY, MANAGER, Member
from tests.chaos.cluster.links import Links
from tests.chaos.cluster.switchboard import OUTER
from tests.chaos.cluster.under_test import ClusterUnderTest
from tests.chaos.database.cluster import DatabaseCluster
from tests.chaos.database.hosts import ADDRESSES, Host, create_network
from tests.chaos.mounted_disks import call
from tests.support.cluster.routed_links import RoutedLinks

SHAPE = ClusterSize(managers=3, gateways=3, hosts=3, devices=2, databases=3)


class Machines(DatabaseCluster):
    """Machine N, counted from 0, has `hosts[N]` and the Nth node of each role."""

    def _create(self, root: Path) -> tuple[ClusterUnderTest, list[Host]]:
        create_network()
        cluster = ClusterUnderTest(root, SHAPE, extra={}, database_hosts=ADDRESSES)
        plan = cluster.cluster.plan
        managers = [
            f"{address}:{manager.bind('grpc_bind')[1]}"
            for address, manager in zip(ADDRESSES, plan.of_kind(MANAGER), strict=True)
        ]
        plan.members = [_moved_to_machine(member, managers) for member in plan.members]
        cluster.cluster = LocalCluster(plan)
        cluster.links = Links({})
        hosts = self._hosts_of(cluster)
        for member in plan.members:
            process = cluster.processes[member.node_id]
            process.command = [*hosts[_machine_of(member)].inside, *process.command]
        for host in hosts:  # without segmentation offload, the faults apply to packets as they are on a wire
            call("ip", "link", "set", host.cable, "mtu", "9000")
            call(*host.inside, "ip", "link", "set", "eth0", "mtu", "9000", "gso_max_segs", "1")
        return cluster, hosts

    def limit_links(self, rate: str) -> RoutedLinks:
        """Replace the bridge by a switch with short queues, before the start. The faults need the bridge."""
        links = RoutedLinks()
        call("ip", "link", "delete", "switch")
        links.add_caller("10.78.0.1")
        for host in self.hosts:
            links.plug(host.cable, host.address, host.inside)
            links.limit(host.address, rate)
        return links

    def nodes(self, machine: int) -> list[str]:
        """The names of all processes of a machine."""
        roles = [self.cluster.names(kind)[machine] for kind in (MANAGER, FILE_HOST, GATEWAY)]
        return [*roles, self.hosts[machine].process.name]

    def member(self, kind: str, machine: int) -> Member:
        return self.cluster.member(self.cluster.names(kind)[machine])

    def database_config(self, machine: int) -> str:
        return str(self.cluster.cluster.plan.databases[machine].config)

    def peers_except(self, machine: int) -> Peers:
        return Peers([host.name for host in self.hosts if host is not self.hosts[machine]], self.identity)

    def move_writer(self, machine: int) -> None:
        host = self.hosts[machine]
        self.query(host, f"UPDATE writer_fence SET writer = '{host.name}'")


def _machine_of(member: Member) -> int:
    return int(member.node_id.rpartition("-")[2]) - 1


def _moved_to_machine(member: Member, managers: list[str]) -> Member:
    address = ADDRESSES[_machine_of(member)]
    settings = dict(member.settings)
    for name, value in member.settings.items():
        if name == "advertise" or name.endswith("_bind"):
            settings[name] = value.replace(OUTER, address).replace(HOST, address)
    if "managers" in settings:
        settings["managers"] = managers
    if "join_manager" in settings:
        settings["join_manager"] = managers[0]
    member.config.write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in settings.items()))
    return replace(member, settings=settings)
