"""The used space in the status, the metrics and the console of a real server and a real cluster."""

import re
import shutil

import pytest

from app.api.console.formats import size
from tests.support.admin_api import ask
from tests.support.backup.backup_cluster import cluster_at
from tests.support.console_user import Person
from tests.support.disk_server import remove_in_use, server_with
from tests.support.payloads import MIB, noise
from tests.support.waiting import wait_until


def store_and_delete(s3):
    """Leaves 6 MiB of live data with a copy, and 4 MiB of deleted data."""
    s3.create_bucket(Bucket="space")
    s3.put_object(Bucket="space", Key="kept", Body=noise(6 * MIB, 1))
    s3.copy_object(Bucket="space", Key="copy", CopySource="space/kept")
    s3.put_object(Bucket="space", Key="deleted", Body=noise(4 * MIB, 2))
    s3.delete_object(Bucket="space", Key="deleted")


def wait_for_space(read, **expected):
    def matching():
        space = read()
        return space if space and all(space[name] == value for name, value in expected.items()) else None

    return wait_until(matching, describe=read, interval_s=0.3)


def test_server_explains_disks_that_share_a_file_system(tmp_path):
    with server_with(tmp_path, "a", "b", "c", "d", ZAPFS_GC_GRACE_S="600") as server:

        def read():
            return ask(server, "GET", "/v1/gc")[1]["space"]

        store_and_delete(server.client())
        (tmp_path / "a" / "film.mkv").write_bytes(noise(20 * MIB))
        space = wait_for_space(read, live_bytes=6 * MIB, pending_bytes=8 * MIB, unexplained_bytes=0, estimated=False)
        assert [part["reason"] for part in space["pending"]] == ["grace_period"]
        assert space["overhead_bytes"] > 6 * MIB
        assert space["other_bytes"] >= 20 * MIB
        assert space["used_bytes"] < 1.5 * shutil.disk_usage(tmp_path).used
        assert re.search(r"grace period +8.0 MiB  since 20", server.admin("gc", "status"))
        assert "6.0 MiB live" in server.admin("status")
        assert 'zapfs_space_pending_bytes{reason="grace_period"} 8.388608e+06' in server.admin_get("/metrics")[1]
        page = Person(server).get("live/storage").text
        assert re.search(r'Live data</th><td class="num">6(\.0)?\sMiB', page)
        assert "Grace period" in page
        usable, raw = (ask(server, "GET", "/v1/cluster")[1]["devices"][f"bytes_{name}"] for name in ("usable", "total"))
        assert usable < raw
        assert f"of {size(usable)} that objects can use" in Person(server).get("overview").text

        remove_in_use(tmp_path / "d")
        space = wait_for_space(read, unreachable=[str(tmp_path / "d")], live_bytes=6 * MIB)
        assert re.search(r"unreachable device +unknown", server.admin("gc", "status"))
        assert "unknown on 1 unreachable" in server.admin("status")


@pytest.mark.cluster
def test_cluster_reports_its_space_at_gateways_and_managers(tmp_path):
    with cluster_at(tmp_path / "cluster", hosts=2) as cluster:
        store_and_delete(cluster.client())
        expected = {"live_bytes": 6 * MIB, "pending_bytes": 8 * MIB, "unexplained_bytes": 0}
        space = wait_for_space(lambda: cluster.json("admin", "gc", "status")["space"], **expected)
        assert space["used_bytes"] < 1.5 * shutil.disk_usage(tmp_path).used
        assert space["external_metadata_bytes"], "the size of the MariaDB database"
        wait_for_space(lambda: cluster.json("admin", "cluster", "status", node="manager-1")["space"], **expected)
