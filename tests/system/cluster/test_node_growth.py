"""A full cluster gets new disks while it runs, restarts in turn under load, and releases a disk that it has removed."""

import json
import os
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count, takewhile

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from app.core.limits import KIB, MIB
from tests.support.cluster.node_machines import SECONDS_MAX, node_machines, start_cluster
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(2 * SECONDS_MAX)]


def mount(stack, path, size):
    path.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "disk", path], check=True)
    stack.callback(subprocess.run, ["umount", "--quiet", "--lazy", path], check=False)
    return path / "zapfs"


def upload(client, key, size):
    """The status of the response; 0 without one."""
    try:
        client.put_object(Bucket="bucket", Key=key, Body=os.urandom(size))
    except ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"]
    except BotoCoreError:
        return 0
    return 200


def verdict(machine):
    """Empty from a machine that is stopping or starting, whose manager is not part of the cluster."""
    before = machine.directory.status_file.read_text()
    found = json.loads(machine.run("admin", "check", "--json").stdout or "{}")
    return {} if before or machine.directory.status_file.read_text() else found


def restart_under_load(machines, clients):
    """Returns the command's result, the number of uploads, and the critical conditions that appeared."""
    ended, critical = threading.Event(), set()

    def write():
        stored = 0
        for number in takewhile(lambda _: not ended.wait(0.1), count()):
            stored += upload(clients[number % 3], f"load-{number}", 32 * KIB) == 200
        return stored

    def watch():
        for number in takewhile(lambda _: not ended.wait(0.5), count()):
            conditions = verdict(machines[number % 3]).get("conditions", ())
            critical.update((one["code"], one["message"]) for one in conditions if one["severity"] == "critical")

    with ThreadPoolExecutor(2) as pool:
        writer, watcher = pool.submit(write), pool.submit(watch)
        try:
            done = machines[0].run("admin", "node", "restart", "--all", "--wait")
        finally:
            ended.set()
        watcher.result()
        return done, writer.result(), critical


def test_full_cluster_gets_disks_and_restarts_without_a_critical_verdict(tmp_path):
    with ExitStack() as stack, node_machines(tmp_path) as create:
        machines = a, b, c = [create(name, number) for number, name in enumerate("abc", 11)]
        for machine in machines:
            machine.device = mount(stack, machine.root / "small", "320m")  # 256 MiB are reserved
        start_cluster(machines)
        clients = [machine.s3(*a.root_credentials().values()) for machine in machines]
        clients[0].create_bucket(Bucket="bucket")
        assert any(upload(clients[0], f"fill-{number}", 4 * MIB) == 507 for number in range(40))

        added = {machine: mount(stack, machine.root / "large", "4g") for machine in machines}
        first = a.run("node", "add-disk", str(added[a]))
        assert first.returncode == 0, first.stderr
        assert "no usable space" in first.stderr
        assert "The limit is the size of host file-" in first.stderr
        b.output("node", "add-disk", str(added[b]))
        assert "is now device 6" in c.output("node", "add-disk", str(added[c]))
        wait_until(lambda: upload(clients[0], "more", 4 * MIB) == 200, 60, describe=a.log_tail, interval_s=1)
        a.wait_highly_available("a", "b", "c", disks=2)

        done, stored, critical = restart_under_load(machines, clients)
        assert (done.returncode, critical) == (0, set()), done.stderr
        assert stored > 50
        assert "to catch up" in done.stderr
        assert "has not caught up" not in done.stderr
        a.wait_highly_available("a", "b", "c", disks=2)

        a.output("admin", "cluster", "drain-devices", "1", "--wait")
        a.output("admin", "cluster", "remove-devices", "1")
        umount = ["umount", "--quiet", a.device.parent]
        wait_until(lambda: subprocess.run(umount, check=False, capture_output=True).returncode == 0, 60, interval_s=1)
