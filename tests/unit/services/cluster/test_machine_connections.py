"""Blocked ports, versions of MariaDB and replaced software on the machines of `zapfs node`."""

import pytest

from app.cli.admin.node_commands import format_machines
from app.core.cluster.machine_ports import DATABASE_PORTS, DEFAULT_PORTS, firewall_advice, needed_ports
from app.core.cluster.machines import RESIGNING, VOTING, Machine
from app.core.placement.machine_check import BlockedPorts
from app.operations.node.data_dir import CannotStart
from app.proto.control import report_message, report_value
from app.services.cluster.machines.port_watch import CHECK_SECONDS, PortWatch
from tests.support.cluster.simulated_machines import SimulatedCluster


@pytest.fixture
def three():
    return SimulatedCluster().grow()


def voters(cluster):
    return "".join(sorted(machine.name for machine in cluster.roster.machines if machine.vote == VOTING))


def hosts_in_service(cluster):
    return {device.node_id for device in cluster.placement.devices.values() if device.state == "in"}


def conditions(cluster):
    return {condition.code: condition for condition in cluster.status.conditions()}


def test_every_running_machine_probes_a_joining_one(three):
    three.stop("b")
    three.firewalls["10.0.0.3", "10.0.0.9"] = {8081, 8307}
    three.join("d", address="10.0.0.9")
    assert [(peer.name, peer.blocked) for peer in three.peers] == [("a", ()), ("c", (8081, 8307))]
    assert {peer.ports for peer in three.peers} == {tuple(sorted(DEFAULT_PORTS))}


def test_a_storage_only_machine_needs_no_port_of_the_database():
    full = Machine("a", "10.0.0.1", "", "")
    storage = Machine("s", "10.0.0.2", "", "", is_full=False)
    assert needed_ports(storage, full, 8082) == (8050, 8081)
    assert needed_ports(full, storage, 0) == (8081, 8086)


@pytest.mark.parametrize(("source", "target"), ["ab", "ba", "bc", "cb"])
def test_votes_and_devices_wait_until_all_machines_reach_each_other(source, target):
    cluster = SimulatedCluster()
    for name in "bc":
        cluster.join(name)
    cluster.block(source, target, 8307)
    cluster.run()
    assert (voters(cluster), hosts_in_service(cluster)) == ("a", {"file-a"})
    assert f"{source} has not reached all ports of {target}" in cluster.roster.waiting_for
    cluster.firewalls.clear()
    cluster.run()
    assert cluster.status.listing()["highly_available"]


def test_a_machine_of_the_previous_release_prevents_neither_a_vote_nor_a_join():
    cluster = SimulatedCluster()
    for name in "bc":
        cluster.join(name)
    cluster.machines["b"].makes_checks = False
    cluster.run()
    assert voters(cluster) == "abc"
    cluster.firewalls["10.0.0.2", "10.0.0.9"] = {8081}
    cluster.join("d", address="10.0.0.9")
    assert [(peer.name, peer.blocked) for peer in cluster.peers] == [("a", ()), ("b", ()), ("c", ())]


def test_a_join_waits_for_a_machine_that_does_not_report_its_probes(three):
    three.admission._probe_from = lambda requests: ["timed out"] * len(requests)
    with pytest.raises(CannotStart, match="a was asked on port 8086 to connect to this machine: timed out"):
        three.join("d")
    assert three.roster.named("d") is None


def test_a_vote_does_not_move_to_a_machine_behind_a_firewall(three):
    three.grow("d")
    three.block("b", "d", 8051)
    three.coordinator.remove("c")
    three.run()
    assert voters(three) == "abc"
    three.firewalls.clear()
    three.run(30)
    assert voters(three) == "abd"


def test_a_resigning_machine_votes_again_if_a_firewall_hides_its_successor(three):
    three.grow("d").coordinator.remove("c")
    while three.roster.named("c").vote != RESIGNING:
        three.run(1)
    three.block("b", "d", 8051)
    three.run()
    assert voters(three) == "abc"


def test_a_later_firewall_is_named_with_its_commands(three):
    three.block("a", "c", 8050, 8051)
    three.block("b", "c", 8306)
    three.run(1)
    condition = conditions(three)["ports_blocked"]
    assert (condition.subject, condition.message) == ("c", "a, b cannot connect to the ports 8050-8051, 8306 of c")
    assert "for a in 10.0.0.1 10.0.0.2; do ufw allow proto tcp from $a to any port 8050:8051,8306;" in condition.remedy
    listing = three.status.listing()
    assert listing["summary"] == "not highly available: new connections to c are blocked"
    assert f"{condition.message}: {condition.remedy}" in format_machines(listing)
    report = three.nodes["file-a"].report
    assert report_value(report_message(report)) == report
    three.stop("c")
    assert "ports_blocked" not in conditions(three)


def test_a_blocked_console_port_does_not_end_high_availability(three):
    three.block("a", "c", 8085)
    three.run(1)
    assert "the port 8085 of c" in conditions(three)["ports_blocked"].message
    assert three.status.listing()["highly_available"]


def test_the_advice_for_firewalld_has_the_family_of_the_addresses():
    assert "family=ipv6 source address=$a port port=$p" in firewall_advice("a", ["2001:db8::1"], [8050])


class Network:
    def __init__(self, cluster):
        self.cluster = cluster
        self.now_s = 0.0
        self.blocked = set()
        self.probed = set()
        self.watch = PortWatch(self._probe, lambda: self.now_s)

    def _probe(self, targets):
        self.probed |= targets
        return self.blocked & targets

    def run(self, seconds):
        self.probed = set()
        for _ in range(int(seconds)):
            self.watch.step(self.cluster.view(), self.cluster.roster.named("a"))
            self.now_s += 1


def test_a_port_is_reported_only_after_it_has_failed_for_longer_than_a_heartbeat_lasts(three):
    b, c = (three.roster.named(name) for name in "bc")
    network = Network(three)
    network.blocked = {(b.address, 8050), (b.address, 8081)}
    network.run(12)
    assert (network.watch.reached(), network.watch.blocked()) == ((c.number,), ())
    network.blocked = {(b.address, 8050), (b.address, 8060)}
    network.run(8)
    assert network.watch.blocked() == (BlockedPorts(b.number, (8050,)),)
    assert {address for address, _ in network.probed} == {b.address}
    network.blocked = set()
    network.run(4)
    assert (network.watch.reached(), network.watch.blocked()) == ((b.number, c.number), ())


def test_a_machine_that_is_down_is_not_probed_and_is_checked_again_when_it_returns(three):
    network = Network(three)
    network.run(1)
    three.stop("b")
    network.run(CHECK_SECONDS + 1)
    assert network.watch.reached() == (three.roster.named("c").number,)
    assert "10.0.0.2" not in {address for address, _ in network.probed}
    three.machines["b"].is_up = True
    three.heartbeats()
    network.run(1)
    assert len(network.watch.reached()) == 2


def test_a_firewall_that_hides_a_member_from_the_gateways_is_reported_with_its_transfer_ports(three, monkeypatch):
    network = Network(three)
    network.run(1)
    monkeypatch.setattr(type(three.view()), "is_synced", lambda _, machine: machine.name != "b")
    network.blocked = {("10.0.0.2", port) for port in DATABASE_PORTS}
    network.run(2 * CHECK_SECONDS)
    assert [blocked.ports for blocked in network.watch.blocked()] == [DATABASE_PORTS]


def test_a_loopback_address_cannot_join_a_cluster_on_a_network(three):
    with pytest.raises(CannotStart, match=r"the other machines cannot reach 127\.0\.0\.1"):
        three.join("d", address="127.0.0.1")


def upgrade_mariadb(cluster, names):
    for name in names:
        cluster.machines[name].mariadb = "11.8.9"
    cluster.run(1)


def test_a_join_needs_one_member_whose_mariadb_is_not_newer(three):
    upgrade_mariadb(three, "ab")
    three.join("d", mariadb="10.11.4")
    upgrade_mariadb(three, "c")
    with pytest.raises(CannotStart, match=r"10\.11\.4 cannot copy .* Upgrade MariaDB on e to 11\.8 or newer"):
        three.join("e", mariadb="10.11.4")
    three.join("e", mariadb="11.8.2")


def test_votes_go_to_machines_that_can_copy_the_database():
    cluster = SimulatedCluster()
    for name in "bc":
        cluster.join(name)
    upgrade_mariadb(cluster, "ab")
    cluster.run()
    assert voters(cluster) == "a"
    assert "Upgrade MariaDB on c to 11.8" in cluster.roster.waiting_for
    cluster.join("d")
    upgrade_mariadb(cluster, "d")
    cluster.run()
    assert voters(cluster) == "abd"


def test_the_last_member_with_an_older_mariadb_is_named_and_not_restarted(three):
    upgrade_mariadb(three, "a")
    assert "mariadb_outdated" not in conditions(three)
    upgrade_mariadb(three, "b")
    assert conditions(three)["mariadb_outdated"].subject == "c"
    three.coordinator.restart(["c"], allow_downtime=False)
    three.run()
    assert three.machines["c"].restarts == 0
    assert "c would not rejoin the database" in three.roster.waiting_for
    upgrade_mariadb(three, "c")
    three.run()
    assert three.machines["c"].restarts == 1


def test_a_pending_restart_is_listed_with_its_command(three):
    three.machines["b"].pending_restart = "ZapFS, libssl.so.3"
    three.run(1)
    assert format_machines(three.status.listing())[-2:] == [
        "b: restart pending; replaced: ZapFS, libssl.so.3",
        "to restart them one at a time, run `zapfs admin node restart b --wait`",
    ]
    assert conditions(three)["restart_pending"].message.endswith(" on b")
