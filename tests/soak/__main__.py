"""`python -m tests.soak disks|hosts [--minutes 60]`: mixed load on four disks or on a cluster. Requires root.

Snapshots, lifecycle rules, checkpoints and backups run about once a minute. Afterwards every object must match the
ledger, `fsck` must be clean, and deleting everything must return the space.
"""

import argparse
import json
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from typing import Any

from tests.bench import sandbox
from tests.bench.layouts import servers
from tests.bench.layouts.servers import Deployment
from tests.soak import resources
from tests.soak.load import BUCKETS, SNAPSHOTTED, VERSIONED, SoakClient
from tests.support.server import ZAPFS, clean_environment, sdk_client
from tests.support.waiting import wait_until

CLIENTS, SAMPLES = 4, 60
SETTINGS = {
    "gc_grace_s": 10,
    "lifecycle_interval_s": 10,
    "lifecycle_day_s": 20,
    "server_backup_interval_s": 60,
    "server_backup_keep_days": 0,
    "server_backup_keep_weeks": 0,
    "server_backup_min_age_s": 0,
}
RULES = {
    SNAPSHOTTED: {"Filter": {"Prefix": "expiring/"}, "Expiration": {"Days": 1}},
    VERSIONED: {"Filter": {}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}},
}
RETURN_SECONDS_MAX = 900


def zapfs(server: Deployment, *words: str) -> str:
    """The output of a command that must succeed."""
    keys = {"ZAPFS_ROOT_ACCESS_KEY": server.keys.access_key, "ZAPFS_ROOT_SECRET_KEY": server.keys.secret_key}
    options = server.node_options if words[0] == "fsck" else ("--endpoint", server.admin_url)
    done = subprocess.run([*ZAPFS, *words, *options], env=clean_environment(**keys), capture_output=True, text=True)
    assert done.returncode == 0, f"zapfs {' '.join(words)}:\n{done.stdout}{done.stderr}"
    return done.stdout


def prepare(server: Deployment, s3: Any) -> None:
    for bucket, rule in RULES.items():
        s3.create_bucket(Bucket=bucket)
        rules = {"Rules": [rule | {"Status": "Enabled"}]}
        s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=rules)
    s3.put_bucket_versioning(Bucket=VERSIONED, VersioningConfiguration={"Status": "Enabled"})
    zapfs(server, "admin", "snapshot", "schedule", "set", SNAPSHOTTED, "--every", "1m", "--keep", "2m")


def apply_load(server: Deployment, seconds: float) -> list[dict[str, float]]:
    """Returns the samples, after comparing every key with the ledger."""
    latencies, samples, stop, counted = [], [], threading.Event(), 0
    clients = [SoakClient(server, number, latencies) for number in range(CLIENTS)]
    with ThreadPoolExecutor(CLIENTS) as pool:
        running = [pool.submit(client.run, stop) for client in clients]
        try:
            while len(samples) < SAMPLES and not stop.wait(seconds / SAMPLES):
                recent = latencies[counted:]
                counted += len(recent)
                samples.append(resources.sample(server, recent))
                for disk in server.site.disks:  # otherwise its image keeps every block that was ever written
                    sandbox.call("fstrim", disk)
                print({name: round(value, 1) for name, value in samples[-1].items()}, flush=True)
        finally:
            stop.set()
    for job, client in zip(running, clients, strict=True):
        job.result()
        for target in client.ledger:
            client.verify(target)
    print(f"{counted:,} requests; all keys match the ledger")
    return samples


def delete_everything(server: Deployment, s3: Any) -> None:
    stored = partial(resources.segment_bytes, server)
    before = stored()
    zapfs(server, "admin", "snapshot", "schedule", "delete", SNAPSHOTTED, "--every", "1m")  # the snapshots expire
    for bucket in BUCKETS:
        for page in list(s3.get_paginator("list_object_versions").paginate(Bucket=bucket)):
            for each in (*page.get("Versions", ()), *page.get("DeleteMarkers", ())):
                s3.delete_object(Bucket=bucket, Key=each["Key"], VersionId=each["VersionId"])
    wait_until(lambda: stored() < before * 0.05, RETURN_SECONDS_MAX, describe=stored, interval_s=5)
    print(f"deleting everything reduced the segments from {before >> 20} to {stored() >> 20} MiB")


def soak(server: Deployment, seconds: float) -> bool:
    """Whether all resources level off. Raises AssertionError for any other failure."""
    keys = {"aws_access_key_id": server.keys.access_key, "aws_secret_access_key": server.keys.secret_key}
    s3 = sdk_client("s3", endpoint_url=f"http://127.0.0.1:{server.ports[0]}", region_name="us-east-1", **keys)
    prepare(server, s3)
    halfway_ms = (time.time() + seconds / 2) * 1000
    trends = list(resources.trends(apply_load(server, seconds)))
    for name, medians, is_level in trends:
        print(f"{name}: {', '.join(f'{each:,.0f}' for each in medians)}: {'levels off' if is_level else 'GROWS'}")
    assert "auto-1m" in zapfs(server, "admin", "snapshot", "list", SNAPSHOTTED)
    assert json.loads(zapfs(server, "backup", "status", "--json"))["protected_ms"] > halfway_ms, "backups have stopped"
    print(zapfs(server, "fsck"))
    delete_everything(server, s3)
    return all(is_level for _, _, is_level in trends)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("layout", choices=("disks", "hosts"))
    parser.add_argument("--minutes", type=float, default=60)
    options = parser.parse_args()
    root, layout = sandbox.enter(), servers.LAYOUTS[options.layout]
    settings = SETTINGS | {"server_backup_to": str(root / "backups")}
    if not layout.is_cluster:
        settings["checkpoint_interval_s"] = 60
    (root / "backups").mkdir()
    with ExitStack() as stack:
        disks = [stack.enter_context(sandbox.loop_disk(root / f"disk-{number}")) for number in range(layout.width)]
        server = stack.enter_context(servers.zapfs(servers.Site(layout, root, disks, settings=settings)))
        return 0 if soak(server, options.minutes * 60) else 1


if __name__ == "__main__":
    sys.exit(main())
