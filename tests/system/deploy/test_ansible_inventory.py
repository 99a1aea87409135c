"""Mistakes in an inventory are named in one line, before anything is changed."""

import itertools
import json
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509

from tests.system.deploy.ansible_plugins import KNOWN, PLAYBOOKS, inventories, secrets


def inventory(groups, **variables):
    """Groups of hosts `a`, `b`, ... with addresses in this order; `variables`: a host's, over those it has."""
    hosts = list(dict.fromkeys(host for each in groups.values() for host in each))
    found = {host: {"ansible_host": f"10.0.0.{number}"} for number, host in enumerate(hosts, start=1)}
    for host, more in variables.items():
        found[host] |= more
    return inventories.Inventory(groups, found)


def cluster(**groups):
    """One of a single host, with other groups."""
    return {"managers": ["a"], "file_hosts": ["a"], "gateways": ["a"], "database": ["a"], **groups}


def refusal(groups, **variables):
    with pytest.raises(inventories.InventoryError) as refused:
        inventory(groups, **variables).check(KNOWN)
    assert "\n" not in str(refused.value)
    return str(refused.value)


@pytest.mark.parametrize(
    "groups",
    [
        cluster(),
        cluster(managers=["a", "b", "c"], balancers=["d"]),
        cluster(database=["a", "b", "c"]),
        cluster(database=["b", "c", "d", "e", "f"]),
        {"servers": ["a", "b"]},
        cluster(servers=["z"], ungrouped=["y"]),
    ],
)
def test_good_inventories_pass(groups):
    inventory(groups).check(KNOWN)


@pytest.mark.parametrize(
    ("groups", "words"),
    [
        ({"all": ["a"]}, "no host has a role"),
        (cluster(managers=["a", "b"]), "there are 2 managers, and there must be 1, 3 or 5"),
        (cluster(managers=["a", "b", "c", "d"]), "there are 4 managers"),
        (cluster(gateways=[]), "the group gateways is empty"),
        (cluster(file_hosts=[]), "the group file_hosts is empty"),
        (cluster(database=[]), "the gateways need a database"),
        (cluster(database=["a", "b"]), "there are 2 database members, and there must be 1, 3 or 5"),
        (cluster(database=["a", "b", "c", "d"]), "there are 4 database members"),
        (cluster(servers=["a"]), "a: a host in the group servers is standalone"),
        (cluster(balancer=["b"]), "there is no group balancer; did you mean balancers?"),
        ({"Server": ["a"]}, "there is no group Server; did you mean servers?"),
    ],
)
def test_hosts_in_wrong_groups_are_refused(groups, words):
    assert words in refusal(groups)


@pytest.mark.parametrize(
    ("variables", "words"),
    [
        ({"zapfs_adress": "10.0.0.1"}, "a: there is no variable zapfs_adress; did you mean zapfs_address?"),
        ({"zapf_zone": "b"}, "did you mean zapfs_zone?"),
        ({"zapfs_address": "10.0.0"}, "a: zapfs_address must be an IPv4 address, not 10.0.0"),
        ({"ansible_host": "a.example"}, "a: zapfs_address is required"),
        ({"ansible_host": "fd00::1"}, "a: zapfs_address is required: set it to the IPv4 address"),
        ({"zapfs_disks": ["/dev/sdb"]}, 'a: zapfs_disks must have the form {"a": "/dev/sdb"}'),
        ({"zapfs_disks": {"a": "sdb"}}, "a: zapfs_disks must have names"),
        ({"zapfs_disks": {"a": "/dev/sdb", "b": "/dev/sdb"}}, "a: zapfs_disks lists /dev/sdb more than once"),
        ({"zapfs_disks": {"a/b": "/dev/sdb"}}, "a: zapfs_disks must have names"),
        ({"zapfs_devices": "/disks/a/zapfs"}, 'a: zapfs_devices must have the form ["/disks/a/zapfs"]'),
        ({"zapfs_devices": ["/srv/a"]}, "a: zapfs_devices must be under /disks"),
        ({"zapfs_metadata_url": "mysql://u:p@10.0.0.9/zapfs"}, "the group database also installs a database on a"),
        ({"zapfs_tls_key": "key.pem"}, "zapfs_tls_certificate and zapfs_tls_key must be set together"),
        ({"zapfs_firewall": "off "}, "a: zapfs_firewall must be true or false"),
        ({"zapfs_node_tls": "prefer"}, "a: zapfs_node_tls must be true or false"),
        ({"zapfs_file_settings": {"node_tls": True}}, "remove node_tls from zapfs_file_settings"),
        ({"zapfs_redundancy": "4:2"}, "a: zapfs_redundancy must be a number of copies such as 3, or DATA+PARITY"),
        ({"zapfs_virtual_address": "s3.example"}, "zapfs_virtual_address must be an IPv4 address"),
        ({"zapfs_virtual_address": "10.0.0.100"}, "needs at least 2 hosts in the group balancers, which has 0"),
        ({"zapfs_backup_to": "/mnt/backups"}, "zapfs_backup_to must be mounted under /var/lib/zapfs"),
        ({"zapfs_backup_to": "https://s3.example/b"}, "zapfs_backup_to requires zapfs_backup_access_key"),
        ({"zapfs_backup_interval_s": "6h"}, "must be a number of seconds"),
        ({"zapfs_database_backup_to": "/mnt/backups"}, "must be mounted under /var/lib/zapfs"),
        ({"zapfs_database_backup_to": "https://s3.example/b"}, "requires zapfs_backup_access_key"),
    ],
)
def test_wrong_variables_are_refused(variables, words):
    assert words in refusal(cluster(), a=variables)


@pytest.mark.parametrize("name", ["1-machine", "3-machines", "6-machines"])
def test_the_examples_are_good_inventories(name):
    program = Path(sys.executable).with_name("ansible-inventory")
    command = [program, "--list", "-i", PLAYBOOKS / "inventories" / f"{name}.yml"]
    found = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
    hosts = found.pop("_meta")["hostvars"]

    def members(group):
        return found[group].get("hosts", []) + [
            host for each in found[group].get("children", []) for host in members(each)
        ]

    example = inventories.Inventory({group: members(group) for group in found if group in inventories.GROUPS}, hosts)
    example.check(KNOWN)
    assert len(example.hosts(*inventories.GROUPS)) == int(name[0])


def test_two_names_of_one_host_are_refused():
    assert "a and b are both 10.0.0.1" in refusal(cluster(managers=["a", "b", "c"]), b={"ansible_host": "10.0.0.1"})
    assert "h_1 and h-1 are both h-1" in refusal({"servers": ["h_1", "h-1"]})


def test_a_database_of_ones_own_needs_no_host():
    inventory(cluster(database=[]), a={"zapfs_metadata_url": "mysql://u:p@10.0.0.9/zapfs"}).check(KNOWN)


def test_the_address_is_the_first_that_is_one():
    hosts = inventory({"servers": ["a", "10.0.0.7"]}, a={"ansible_host": "a.example", "zapfs_address": "10.1.0.1"})
    assert hosts.address("a") == "10.1.0.1"
    assert inventories.Inventory({"servers": ["10.0.0.7"]}, {"10.0.0.7": {}}).address("10.0.0.7") == "10.0.0.7"


class TestVirtualAddress:
    GROUPS = cluster(balancers=["a", "b"])

    @pytest.mark.parametrize("given", ["10.0.0.100", " 10.0.0.100/24"])
    def test_the_certificate_covers_it(self, given):
        hosts = inventory(self.GROUPS, a={"zapfs_virtual_address": given}, b={"zapfs_virtual_address": given})
        hosts.check(KNOWN)
        assert hosts.parts("a")["virtual_address"] == "10.0.0.100"
        assert "10.0.0.100" in hosts.parts("a")["tls_names"]

    def test_the_address_of_a_host_is_refused(self):
        taken = {"zapfs_virtual_address": "10.0.0.2"}
        assert "zapfs_virtual_address 10.0.0.2 belongs to b" in refusal(self.GROUPS, a=taken, b=taken)

    def test_it_must_be_set_for_all_hosts(self):
        assert "must be the same on all hosts" in refusal(self.GROUPS, b={"zapfs_virtual_address": "10.0.0.100"})


class TestSecrets:
    STEPS = ("accept", "use", "retire")

    def test_only_a_new_cluster_gets_node_tls(self):
        assert secrets.completed({})["zapfs_node_tls"] == "true"
        older = secrets.completed({"zapfs_cluster_secret": "kept"})
        assert "zapfs_node_tls" not in older
        assert older["zapfs_cluster_secret"] == "kept"

    @pytest.mark.parametrize("interrupted_after", [0, 1, 2])
    def test_nodes_one_step_apart_accept_each_other_throughout_a_rotation(self, interrupted_after):
        states = [{"zapfs_cluster_secret": "old"}]
        for step in (*self.STEPS[:interrupted_after], *self.STEPS):
            states.append(secrets.rotated(states[-1], step))
        for before, after in itertools.pairwise(states):
            assert before["zapfs_cluster_secret"] in after.values()
            assert after["zapfs_cluster_secret"] in before.values()
        assert list(states[-1]) == ["zapfs_cluster_secret"]
        assert len({secret for state in states for secret in state.values()}) == 2
        assert states[-1]["zapfs_cluster_secret"] != "old"


class TestCertificates:
    NOW = datetime(2026, 1, 1, tzinfo=UTC)

    def test_one_is_kept_while_it_serves(self):
        made = secrets.certificates({}, ["s3.example", "10.0.0.1"], self.NOW)
        assert secrets.certificates(made, ["10.0.0.1", "s3.example"], self.NOW + timedelta(days=400)) == {}

    @pytest.mark.parametrize(("names", "days"), [(["s3.example", "10.0.0.2"], 0), (["s3.example"], 420)])
    def test_new_names_and_age_renew_it_under_the_same_authority(self, names, days):
        made = secrets.certificates({}, ["s3.example"], self.NOW)
        renewed = secrets.certificates(made, names, self.NOW + timedelta(days=days))
        assert set(renewed) == {"zapfs_made_certificate", "zapfs_made_key"}
        authority = x509.load_pem_x509_certificate(made["zapfs_authority_certificate"].encode())
        x509.load_pem_x509_certificate(renewed["zapfs_made_certificate"].encode()).verify_directly_issued_by(authority)


def test_each_installation_has_one_backup_destination_of_its_own():
    url = {"zapfs_backup_to": "https://s3.example/b", "zapfs_backup_access_key": "id", "zapfs_backup_secret_key": "key"}
    inventory(cluster(gateways=["a", "b"]), a=url, b=url).check(KNOWN)
    assert "must be the same on all gateways" in refusal(cluster(gateways=["a", "b"]), a=url)
    assert "a and b have the same zapfs_backup_to" in refusal(cluster(servers=["b"]), a=url, b=url)
    assert "under /disks" in refusal({"servers": ["a"]}, a={"zapfs_backup_to": "/var/lib/zapfs/backups"})
