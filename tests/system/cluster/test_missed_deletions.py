"""A file host that is down delays only its own deletions, and its leftovers are not taken for lost objects."""

import os
import time
from pathlib import Path

import pytest

from app.core import limits
from tests.chaos.cluster.stepped import sitecustomize
from tests.support.backup.backup_cluster import cluster_at
from tests.support.server import ROOT
from tests.support.waiting import wait_until
from tests.support.wire.connection import RawClient
from tests.support.wire.signer import Credentials

KEPT = 3
DELETED = 20


@pytest.fixture
def let_hours_pass(tmp_path, monkeypatch):
    """For this process and the nodes. Sweeps take a younger blob for the rest of a failed write."""
    monkeypatch.setenv("CHAOS_ELAPSED", str(tmp_path / "clock"))
    monkeypatch.setenv("PYTHONPATH", f"{Path(sitecustomize.__file__).parent}:{ROOT}")
    offset = sitecustomize.cell(tmp_path / "clock")
    monkeypatch.setattr(time, "time", lambda: (time.time_ns() + offset[0]) / 1e9)

    def advance():
        offset[0] = 2 * limits.HEAL_ABANDONED_WRITE_SECONDS * 10**9

    return advance


@pytest.mark.cluster
def test_host_that_missed_deletions_catches_up_without_a_false_loss(tmp_path, let_hours_pass):
    with cluster_at(tmp_path / "cluster", hosts=3, database=False, gc_grace_s=1, gc_interval_s=1) as cluster:
        manager = cluster.admin()
        keys = Credentials(cluster.plan.access_key, cluster.plan.secret_key)
        client = RawClient(*cluster.members["gateway-1"].bind("s3_bind"), keys)

        def put(number):
            headers = {"x-amz-storage-class": "CODED"}
            return client.call("PUT", f"/bucket/{number}", os.urandom(70_000), headers=headers).status

        def fragments():
            return [device["fragments"] for device in manager.request("GET", "/v1/cluster/devices")["devices"]]

        def counts():
            profile = manager.request("GET", "/v1/cluster")["profiles"][-1]
            assert not profile["lost"]
            return profile["full"], profile["unswept"]

        cluster.run("admin", "cluster", "profile", "CODED", "2+1", node="manager-1")
        assert client.call("PUT", "/bucket").status == 200
        wait_until(lambda: put(0) == 200, 60)  # when the gateway knows the class
        assert {put(number) for number in range(1, KEPT + DELETED)} == {200}
        wait_until(lambda: fragments() == [KEPT + DELETED] * 3, 60, describe=fragments)
        cluster.stop_node("file-3")
        let_hours_pass()
        for number in range(DELETED):
            assert client.call("DELETE", f"/bucket/{number}").status == 204
        wait_until(lambda: fragments().count(KEPT) == 2, 60, describe=fragments)

        cluster.run("admin", "gc", "pause", "--reason", "so that sweeps see the leftovers")
        cluster.start_node("file-3")
        wait_until(lambda: counts()[0] == KEPT and counts()[1] <= DELETED, 90, describe=counts)
        assert counts()[1] > 0
        cluster.run("admin", "gc", "resume")
        wait_until(lambda: counts() == (KEPT, 0) and fragments() == [KEPT] * 3, 90, describe=counts)
