"""A server with several disks, and objects to fill it with."""

import json
import os
import shutil
import uuid
from pathlib import Path

from tests.support.server import Server
from tests.support.waiting import wait_until

SIZES = {"inline": 100, "small": 70_000, "large": 9_000_000}


def server_with(tmp_path: Path, *names: str, **environment: str) -> Server:
    disks = ",".join(str(tmp_path / name) for name in names)
    quick = {"ZAPFS_GC_GRACE_S": "1", "ZAPFS_GC_INTERVAL_S": "1", "ZAPFS_HEAL_BYTES_PER_S": str(1 << 30)}
    return Server(
        tmp_path / "data", dev=True, workers=1, arguments=["--devices", disks], environment=quick | environment
    )


def fill(server: Server, bucket: str) -> dict[str, bytes]:
    """New objects of each size, by key."""
    s3 = server.client()
    s3.create_bucket(Bucket=bucket)
    bodies = {key: os.urandom(size) for key, size in SIZES.items()}
    for key, body in bodies.items():
        s3.put_object(Bucket=bucket, Key=key, Body=body)
    return bodies


def read(server: Server, bucket: str, keys: dict[str, bytes]) -> dict[str, bytes]:
    s3 = server.client()
    return {key: s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys}


def remove_in_use(directory: Path) -> None:
    """Remove a directory to which a running server writes. Removing it in place fails if a file appears meanwhile."""
    gone = directory.with_name(f"{directory.name}.{uuid.uuid4().hex}")
    directory.rename(gone)
    shutil.rmtree(gone, ignore_errors=True)


def wait_for_sweep_after_failure(server: Server) -> None:
    """Wait until the chunks that a failed disk has left incomplete are counted, which `disk replace` may require."""

    def is_counted() -> bool:
        profiles = json.loads(server.admin("cluster", "status", "--json"))["profiles"]
        return any(one["reduced"] + one["critical"] for one in profiles) and not any(one["unswept"] for one in profiles)

    wait_until(is_counted, describe=lambda: server.admin("cluster", "status"), interval_s=0.5)
