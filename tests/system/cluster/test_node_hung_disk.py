"""A disk of a node hangs in a worker, while the checks of the file host's agent are served from the caches."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from app.core.limits import MIB
from tests.support.cluster.node_machines import SECONDS_MAX, node_machines
from tests.support.storage.loop_disk import LoopDisk
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(SECONDS_MAX)]

BODY = bytes(range(256)) * 4096


def test_hung_disk_is_reported_as_down_until_it_responds(tmp_path):
    with closing(LoopDisk(tmp_path / "disk", 4096 * MIB)) as disk, node_machines(tmp_path) as create:
        machine = create("a", 11)
        machine.device = disk.path / "zapfs"
        machine.enrol("node", "init")
        machine.wait_ready()
        client = machine.s3(*machine.root_credentials().values())
        client.create_bucket(Bucket="bucket")
        client.put_object(Bucket="bucket", Key="before", Body=BODY)

        def is_reported():
            conditions = json.loads(machine.run("admin", "check", "--json").stdout)["conditions"]
            return any(one["code"] == "disk_down" for one in conditions)

        assert not is_reported()
        with ThreadPoolExecutor(1) as pool, disk.frozen():
            pool.submit(client.put_object, Bucket="bucket", Key="during", Body=BODY[1:])
            wait_until(is_reported, 120, describe=machine.log_tail, interval_s=2)
        wait_until(lambda: not is_reported(), 120, describe=machine.log_tail, interval_s=2)
        client.put_object(Bucket="bucket", Key="after", Body=BODY[2:])
        assert client.get_object(Bucket="bucket", Key="before")["Body"].read() == BODY
