"""nodes.yml refuses an inventory that does not fit the cluster, and never founds a second one."""

import itertools
import re

import pytest
import yaml

from tests.support.guide.chapters import GUIDE
from tests.system.deploy.ansible_plugins import KNOWN, PLAYBOOKS, inventories, plugin, secrets

nodes = plugin("zapfs_nodes")
ADDRESSES = {"a": "10.0.0.1", "b": "10.0.0.2", "c": "10.0.0.3"}
MEMBER = ("member", "full", "enabled", "started", "running", "data")
CLUSTER = dict.fromkeys(ADDRESSES, MEMBER)


def listing(names="abc", **changes):
    common = {"state": "up", "voting": True, "release": "0.7.0", "devices": [{"state": "in"}]}
    rows = [common | {"name": name, "address": ADDRESSES.get(name)} | changes.get(name, {}) for name in names]
    return {"machines": rows}


def plan(facts, listed, *lost):
    nodes.find_leader(facts, lost)
    return nodes.plan(facts, listed, ADDRESSES, "0.7.0", lost)


def inventory(groups=None, **variables):
    """Three nodes by default. `variables`: those of the first host."""
    groups = groups or {"nodes": list(ADDRESSES)}
    hosts = dict.fromkeys(host for each in groups.values() for host in each)
    found = {host: {"ansible_host": f"10.0.0.{at}", "zapfs_packages": "/debs"} for at, host in enumerate(hosts, 1)}
    found[next(iter(hosts))] |= variables
    return inventories.NodeInventory(groups, found)


def test_fresh_hosts_found_a_cluster():
    found = plan(dict.fromkeys(ADDRESSES, ()), {})
    assert (found["founds"], found["leader"], found["joining"], found["is_incomplete"]) == (True, "a", ["b", "c"], True)


def test_any_sign_of_an_earlier_cluster_prevents_another():
    states = [(), MEMBER, ("member",), ("joining",), ("data",), ("full",)]
    for found, known_from, lost in itertools.product(itertools.product(states, repeat=3), ("", "file"), ([], ["a"])):
        facts = dict(zip(ADDRESSES, found, strict=True))
        if MEMBER in found:
            start = nodes.find_leader(facts, lost, known_from)
            assert (start["leader"], start["founds"]) == ("abc"[found.index(MEMBER)], False)
        elif known_from or lost or set(found) - {(), ("full",)}:  # an interrupted init leaves only the key
            with pytest.raises(nodes.MismatchError, match="there has been a cluster"):
                nodes.find_leader(facts, lost, known_from)
        else:
            assert nodes.find_leader(facts)["founds"]


def test_reinstalled_machines_are_replaced_only_on_request():
    facts = {"a": ("data",), "b": MEMBER, "c": ()}
    listed = listing(a={"state": "down"}, c={"state": "down", "address": "10.0.0.9"})
    for lost in ([], ["a"]):
        with pytest.raises(nodes.MismatchError, match="add -e lost=a,c"):
            plan(facts, listed, *lost)
    found = plan(facts, listed, "a", "c")
    assert (found["leader"], found["replacing"], found["joining"], found["founds"]) == ("b", ["a", "c"], [], False)
    assert plan(CLUSTER, listing(), "a")["replacing"] == []


def test_an_interrupted_join_is_continued():
    assert plan({"a": MEMBER, "b": ("joining",), "c": ()}, listing("ab"))["joining"] == ["b", "c"]
    assert nodes.find_leader(CLUSTER | {"c": ("member", "full")})["unfinished"] == ["c"]


def test_an_interrupted_upgrade_is_awaited_before_further_restarts():
    facts = CLUSTER | dict.fromkeys("bc", (*MEMBER, "outdated"))
    assert plan(facts, listing() | {"restarting": ["b"]})["restarts"] == [[], ["c"]]
    assert plan(CLUSTER, listing())["restarts"] == []


def test_disks_are_added_only_where_one_is_blank_or_not_in_service():
    listed = listing(b={"devices": [{"state": "waiting"}]}, c={"devices": [{"state": "down"}]})
    assert plan(CLUSTER | {"a": (*MEMBER, "blank")}, listed)["adding_disks"] == ["a", "b"]


@pytest.mark.parametrize(
    ("facts", "listed", "lost", "words"),
    [
        ({"c": ("other",)}, listing("ab"), [], "c runs a ZapFS server"),
        ({"c": ("enabled",)}, listing("ab"), [], "a node with its own --data-dir"),
        ({"c": ("member", "full", "started")}, listing(), [], "zapfs-node is stopped on c"),
        ({}, listing("ab"), [], "c belongs to another cluster, or was removed"),
        ({}, listing("abcd"), [], "the machine d, which the firewall would lock out"),
        ({}, listing(c={"address": "10.0.0.9"}), [], "zapfs node move 10.0.0.3"),
        ({}, listing(), ["x"], "the cluster has no machine x"),
        ({"c": ()}, listing(), ["c"], "c is still running"),
        ({"b": (), "c": ()}, listing("ab", a={"release": "0.6.0"}, b={"state": "down"}), ["b"], "release 0.6.0"),
    ],
)
def test_an_inventory_that_does_not_fit_the_cluster_is_refused(facts, listed, lost, words):
    with pytest.raises(nodes.MismatchError, match=words):
        plan(CLUSTER | facts, listed, *lost)


@pytest.mark.parametrize(
    ("groups", "variables", "words"),
    [
        ({"nodes": ["a", "b"]}, {}, "at least 3 hosts"),
        ({"node": ["a", "b", "c"]}, {}, "did you mean nodes"),
        ({"nodes": ["a", "b", "c"], "managers": ["a"]}, {}, "run site.yml"),
        ({"nodes": ["a.example", "b", "c"]}, {}, "a.example cannot name a machine"),
        (None, {"zapfs_backup_to": "/var/lib/zapfs/b"}, "nodes.yml does not use zapfs_backup_to"),
        (None, {"zapfs_shared_settings": {"region": "eu-1"}}, "must be the same on all hosts"),
        (None, {"zapfs_shared_settings": {"tls_listeners": ["s3"]}}, "remove tls_listeners"),
        (None, {"zapfs_balancer_port": 8443}, "ZapFS uses port 8443"),
        (None, {"zapfs_packages": ""}, "set zapfs_packages"),
    ],
)
def test_a_wrong_inventory_is_refused(groups, variables, words):
    with pytest.raises(inventories.InventoryError, match=words):
        inventory(groups, **variables).check(KNOWN)


def test_the_certificate_covers_nodes_and_balancers():
    hosts = inventory({"nodes": list(ADDRESSES), "balancers": ["d"]})
    hosts.check(KNOWN)
    assert {"a", "10.0.0.3", "d", "10.0.0.4"} <= set(hosts.parts("d")["tls_names"])


def test_a_group_named_nodes_has_no_meaning_beside_separate_roles():
    variables = {"a": {"ansible_host": "10.0.0.1"}, "z": {}}
    hosts = inventories.Inventory({"servers": ["a"], "nodes": ["a", "z"]}, variables)
    hosts.check(KNOWN)
    assert not hosts.parts("a")["has_nodes"]
    with pytest.raises(inventories.InventoryError, match=r"Run nodes\.yml"):
        inventories.Inventory({"nodes": ["a"]}, variables).check(KNOWN)


def test_the_secrets_file_loses_no_secret():
    first = secrets.with_found({}, ["old"], ["id", "secret"])
    assert secrets.with_found(first, ["old"], []) == first
    assert secrets.with_found(first, ["new", "old"], ["other", "root"]) == {
        "zapfs_root_access_key": "id",
        "zapfs_root_secret_key": "secret",
        "zapfs_iam_master_key": "new\nold",
    }
    with pytest.raises(ValueError, match="another cluster"):
        secrets.with_found(first, ["foreign"], [])


def test_the_guide_shows_the_example_inventory():
    [shown] = re.findall(r"^```yaml\n(.*?)^```", (GUIDE / "cluster.md").read_text(), re.MULTILINE | re.DOTALL)
    assert yaml.safe_load(shown) == yaml.safe_load((PLAYBOOKS / "inventories/nodes.yml").read_text())
