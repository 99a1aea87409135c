"""A rebuild or a move of real processes is paused at several points, and what may fail is then taken away.

Fragments are moved while repair is paused, and then the other way round, because the order matters.
"""

import itertools
import json
import random
from contextlib import contextmanager

import pytest

from app.cli.admin.client import AdminClient, AdminCredentials
from app.cli.serve.local_cluster import ClusterSize
from app.cli.serve.role_plan import FILE_HOST, GATEWAY
from app.core import limits
from tests.chaos.cluster.run import make_bucket
from tests.chaos.cluster.under_test import ClusterUnderTest
from tests.support.disk_server import server_with
from tests.support.waiting import eventually, wait_until

pytestmark = pytest.mark.system

OBJECTS, LENGTH = 200, 40_000
SLOW = 192 * 1024  # bytes per second
IDLE_SECONDS = limits.HEAL_EPOCH_SETTLE_SECONDS + limits.HEAL_RETRY_SECONDS + 5  # then a phase has nothing to do
SETS_MAX = 3  # of disks or hosts that fail at one point


class Installation:
    """What can fail is in `units`: the disks of a server, or the file hosts of a cluster."""

    def ask(self, method, path, content=None):
        return self.admin.request(method, f"/v1/cluster{path}", content)

    def fill(self):
        self.bodies = {f"/bucket/{number}": random.Random(number).randbytes(LENGTH) for number in range(OBJECTS)}
        for target, body in self.bodies.items():
            assert self.s3.call("PUT", target, body).status == 200
        self.wait_until_healed()
        for kind in ("repair", "rebalance"):
            self.ask("POST", f"/{kind}", {"paused": True, "rate": SLOW})

    def wait_until_healed(self):
        wait_until(lambda: self.ask("GET", "")["healed"], 400, describe=lambda: self.ask("GET", ""), interval_s=0.5)

    def unreadable(self):
        return [target for target, body in self.bodies.items() if self.s3.call("GET", target).body != body]

    def done(self, kind):
        return next(one["done"] for one in self.ask("GET", "")["work"] if one["kind"] == kind)

    def advance(self, kind):
        """Returns whether fragments were handled."""
        before = self.done(kind)
        self.ask("POST", f"/{kind}", {"paused": False})
        eventually(lambda: self.done(kind) >= before + OBJECTS // 8, IDLE_SECONDS, 0.5)
        self.ask("POST", f"/{kind}", {"paused": True})
        return self.done(kind) > before

    def check_paused_change(self, failures, phases):
        sets = list(itertools.combinations(self.units, failures))
        random.Random(1).shuffle(sets)
        sets, points = itertools.cycle(sets), 0
        for kind in phases:
            points += self.advance(kind)
            assert self.ask("GET", "")["transition"], "the change has ended too early"
            for failing in set(itertools.islice(sets, SETS_MAX)):
                with self.without(failing):
                    assert self.unreadable() == [], f"after {kind}, without {failing}"
        assert points >= 2
        for kind in ("repair", "rebalance"):
            self.ask("POST", f"/{kind}", {"paused": False, "rate": 0})
        self.wait_until_healed()
        assert self.unreadable() == []


class Disks(Installation):
    def __init__(self, server, root, names):
        self.root, self.units = root, list(names)
        self.connect(server)
        assert self.s3.call("PUT", "/bucket").status == 200
        self.fill()

    def connect(self, server):
        keys = AdminCredentials(server.credentials.access_key, server.credentials.secret_key)
        self.s3, self.admin = server.raw(), AdminClient(server.console.rstrip("/"), keys, "us-east-1")

    def set_present(self, names, *, is_present):
        for name in names:
            here, away = self.root / name, self.root / f"{name}.away"
            away.rename(here) if is_present else here.rename(away)

        def has_noticed():
            rows = self.admin.request("GET", "/v1/disks", None)["disks"]
            return all((row["status"] == "up") == is_present for row in rows if row["path"][-1] in names)

        wait_until(has_noticed, interval_s=0.25)

    @contextmanager
    def without(self, names):
        self.set_present(names, is_present=False)
        yield
        self.set_present(names, is_present=True)
        wait_until(lambda: not self.unreadable())  # the workers have opened them too


class Hosts(Installation):
    def __init__(self, cluster, profile):
        self.cluster, self.units, self.s3 = cluster, cluster.names(FILE_HOST), cluster.raw()
        self.admin = cluster.cluster.admin()
        if profile:
            self.ask("PUT", "/profiles/STANDARD", profile)
        cluster.wait_healed()
        make_bucket(cluster, "bucket")
        self.fill()

    def restart(self, name):
        self.cluster.restart(name)
        self.cluster.wait_ready(name)

    def add_disks(self):
        for name in self.units:
            member = self.cluster.member(name)
            member.settings["devices"].append(f"{member.settings['devices'][0]}-added")
            member.write()
            self.restart(name)
        wait_until(lambda: self.ask("GET", "")["devices"]["waiting"] == len(self.units))
        self.ask("POST", "/add", {"waiting": True})

    @contextmanager
    def without(self, names):
        (name,) = names
        self.cluster.kill(name)
        yield
        self.restart(name)
        wait_until(lambda: not self.unreadable() and self.ask("GET", "")["nodes"][name] == "up")


REBUILD = ("rebalance", "repair", "rebalance", "repair")
MOVE = ("rebalance", "rebalance", "rebalance")


@pytest.mark.parametrize("names", ["abcd", "abcdef"])
def test_server_survives_a_second_disk_during_a_rebuild(tmp_path, names):
    with server_with(tmp_path, *names, ZAPFS_NODE_OUT_AFTER_S="3") as server:
        disks = Disks(server, tmp_path, names)
        disks.set_present("b", is_present=False)
        wait_until(lambda: "is not rebuilt, because objects would survive no more" in server.log_tail(500))
        assert disks.ask("GET", "")["transition"] is None
        assert [one["code"] for one in disks.ask("GET", "")["health"]["conditions"]].count("layout_degraded") == 0
        server.stop()
        server.environment["ZAPFS_NODE_OUT_AFTER_S"] = "0"
        disks.connect(server.start())
        server.admin("disk", "remove", str(tmp_path / "b"), "--lost")
        disks.units.remove("b")
        disks.check_paused_change(1, REBUILD)
        assert json.loads(server.admin("status", "--json"))["devices_may_fail"] == 1


@pytest.mark.parametrize("names", ["abcd", "abcdef"])
def test_server_survives_two_disks_while_one_is_added_and_another_is_removed(tmp_path, names):
    with server_with(tmp_path, *names) as server:
        disks = Disks(server, tmp_path, names)
        server.admin("disk", "add", str(tmp_path / "x"))
        disks.advance("rebalance")
        server.admin("disk", "remove", str(tmp_path / "a"))
        disks.units.append("x")
        disks.check_paused_change(2, MOVE)


@contextmanager
def cluster_of(root, hosts, devices):
    with ClusterUnderTest(root, ClusterSize(1, 1, hosts, devices), {GATEWAY: {"log_level": "warning"}}) as cluster:
        yield cluster


@pytest.mark.cluster
@pytest.mark.parametrize(("hosts", "profile"), [(3, None), (4, {"data": 2, "parity": 2})], ids=["3", "4"])
def test_cluster_survives_a_second_machine_during_a_rebuild(tmp_path, hosts, profile):
    with cluster_of(tmp_path / "cluster", hosts, 1) as cluster:
        machines = Hosts(cluster, profile)
        cluster.kill("file-2")
        machines.ask("POST", "/remove", {"nodes": ["file-2"], "lost": True})
        machines.units.remove("file-2")
        machines.check_paused_change(1, REBUILD)


@pytest.mark.cluster
@pytest.mark.parametrize("hosts", [3, 4])
def test_cluster_survives_a_machine_while_disks_are_added(tmp_path, hosts):
    with cluster_of(tmp_path / "cluster", hosts, 2) as cluster:
        machines = Hosts(cluster, {"data": 2, "parity": 1})
        machines.add_disks()
        machines.check_paused_change(1, MOVE)
