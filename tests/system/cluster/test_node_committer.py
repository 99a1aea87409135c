"""The committer of a node's gateway: concurrent writes use it, and survive its end and a restart of the database."""

import itertools
import os
import re
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from app.core.cluster.machines import GATEWAY_OPS_PORT
from tests.support.cluster.node_machines import SECONDS_MAX, node_machines
from tests.support.committer import METRICS_TOKEN, shared_writes
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(SECONDS_MAX)]

CLIENTS = 8


def pid_of(machine, pattern):
    for pid in machine.pids():
        with suppress(OSError):  # it has ended
            if re.search(pattern, Path(f"/proc/{pid}/cmdline").read_bytes()):
                return pid
    return None


def body_of(key):
    return key.encode() * 3000


@contextmanager
def writing(clients):
    """Yields the keys that were acknowledged."""
    acknowledged, numbers, ending = [], itertools.count(), threading.Event()

    def write(client):
        while not ending.is_set():
            key = f"key-{next(numbers)}"
            try:
                client.put_object(Bucket="shared", Key=key, Body=body_of(key))
                acknowledged.append(key)
            except ClientError as error:
                if error.response["ResponseMetadata"]["HTTPStatusCode"] != 503:
                    raise

    with ThreadPoolExecutor(len(clients)) as pool:
        writers = [pool.submit(write, client) for client in clients]
        try:
            yield acknowledged
        finally:
            ending.set()
        for writer in writers:
            writer.result()


def test_acknowledged_writes_survive_a_killed_and_a_hung_committer_and_a_killed_database(tmp_path):
    committer = rb"zapfs-metadata-committer|roles\.gateway_committer"
    with node_machines(tmp_path) as create:
        machine = create("a", 11)
        machine.config.write_text(f'workers = 2\ndatabase_memory = "64MiB"\nmetrics_token = "{METRICS_TOKEN}"\n')
        machine.enrol("node", "init")
        machine.wait_ready()
        clients = [machine.s3(*machine.root_credentials().values()) for _ in range(CLIENTS)]
        clients[0].create_bucket(Bucket="shared")

        def wait_until_shared():
            url = f"http://{machine.address}:{GATEWAY_OPS_PORT}"
            enough = shared_writes(url) + 3 * CLIENTS
            wait_until(lambda: shared_writes(url) > enough, SECONDS_MAX, describe=machine.log_tail, interval_s=0.5)

        with writing(clients) as acknowledged:
            wait_until_shared()
            for pattern, number in (
                (committer, signal.SIGKILL),
                (committer, signal.SIGSTOP),
                (rb"mariadbd\0", signal.SIGKILL),
            ):
                os.kill(pid_of(machine, pattern), number)
                wait_until_shared()
        assert all(
            clients[0].get_object(Bucket="shared", Key=key)["Body"].read() == body_of(key) for key in acknowledged
        )
        machine.process.terminate()
        assert machine.process.wait(SECONDS_MAX) == 0
        log = machine.log.read_text()
        assert "the committer process was killed by signal 9" in log
        assert "the committer process is not responding" in log
        assert "Traceback" not in log
