"""The gateway of a node sends cached objects through pipes, which clients that stall cannot use up or leak."""

import os
import random
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from app.core.limits import MIB, PINNED_RANGES_MAX
from tests.support.certificates import Authority
from tests.support.cluster.node_machines import SECONDS_MAX, node_machines
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.real_disk, pytest.mark.timeout(SECONDS_MAX)]

BODY = random.Random(1).randbytes(40 * MIB + 1)
RANGES = [(0, len(BODY)), (4097, 3 * MIB), (7 * MIB + 1, 17 * MIB), (len(BODY) - MIB, len(BODY))]


def pipes_by_worker(machine):
    """Of the S3 workers."""
    found = {}
    for pid in machine.pids():
        with suppress(OSError):  # it has ended
            if b"worker [zapfs-metadata]" in Path(f"/proc/{pid}/cmdline").read_bytes():
                found[pid] = sum(target_of(link).startswith("pipe:") for link in Path(f"/proc/{pid}/fd").iterdir())
    return found


def target_of(link):
    try:
        return os.readlink(link)
    except FileNotFoundError:
        return ""


def start_with_object(machine):
    """Returns a client."""
    machine.enrol("node", "init")
    machine.wait_ready()
    client = machine.s3(*machine.root_credentials().values())
    client.create_bucket(Bucket="bucket")
    client.put_object(Bucket="bucket", Key="key", Body=BODY)
    return client


def check_ranges(client):
    for start, end in RANGES * 3:  # the second read fills the page cache
        response = client.get_object(Bucket="bucket", Key="key", Range=f"bytes={start}-{end - 1}")
        assert response["Body"].read() == BODY[start:end]


def test_cached_object_is_sent_over_tls_which_cannot_use_pipes(tmp_path):
    authority = Authority(tmp_path)
    with node_machines(tmp_path) as create:
        machine = create("a", 11)
        certificate, key = authority.write(tmp_path, "s3", machine.address)
        with machine.config.open("a") as config:
            config.write(f'tls_certificates = ["{certificate}"]\ntls_keys = ["{key}"]\n')
        machine.authority = str(authority.path)
        check_ranges(start_with_object(machine))


def test_stalled_downloads_hold_few_pipes_and_release_them(tmp_path):
    with node_machines(tmp_path) as create:
        machine = create("a", 11)
        client = start_with_object(machine)
        at_rest = pipes_by_worker(machine)

        def get():
            return client.get_object(Bucket="bucket", Key="key")["Body"]

        def further_pipes():
            return [count - at_rest[pid] for pid, count in pipes_by_worker(machine).items()]

        check_ranges(client)
        with ExitStack() as stalling:
            stalled = [stalling.enter_context(closing(get())) for _ in range(4 * PINNED_RANGES_MAX)]
            # Until all have stalled, more are open: gevent closes a pipe only in the next turn of its loop.
            wait_until(lambda: 0 < max(further_pipes()) <= 2 * PINNED_RANGES_MAX, 10, describe=further_pipes)
            assert get().read() == BODY
            assert all(download.read() == BODY for download in stalled[::3])
        wait_until(lambda: not any(further_pipes()), 60, describe=machine.log_tail)
