"""A first backup, an incremental one and a full restore, compared with `rclone sync` of the same bucket in one run.

python -m tests.bench.backup_speed [--cluster] [--objects 100000] [--directory DIR]

Both tools use a local directory, and rclone has its default settings. The run is repeated with a tenth of the objects
to compare peak memory. The cluster has one gateway, MariaDB and one file host. `zapfs fsck` verifies the restore.
"""

import argparse
import json
import os
import random
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from roles.node.inherited_config import GATEWAY_AGENT, MANAGER
from tests.bench.backup import BUCKET, CHUNK_BYTES, KEYS, anonymous_mib, content, plan_sizes
from tests.support.backup.backup_cluster import cluster_at
from tests.support.server import ROOT, ZAPFS, Server, clean_environment, temporary_directory
from tests.support.shell import Shell
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

OBJECT_BYTES = (5 << 30) // 100_000


@contextmanager
def installation(root: Path, *, is_cluster: bool, is_target: bool = False) -> Iterator[Any]:
    """A server or cluster. `flags` address it in commands, and `agent` is the process that makes backups."""
    if is_cluster:
        with cluster_at(root) as cluster:
            yield SimpleNamespace(
                flags=["--config", cluster.members["gateway-1"].config],
                endpoint=cluster.url("gateway-1", "s3_bind"),
                credentials=Credentials(cluster.plan.access_key, cluster.plan.secret_key),
                s3_port=0,
                agent=agent_of(cluster.plan.logs / "gateway-1.log", GATEWAY_AGENT),
            )
    elif is_target:
        yield SimpleNamespace(flags=["--data-dir", root])
    else:
        with Server(root, workers=2, credentials=KEYS, arguments=["--checkpoint-interval-s", "0"]) as server:
            agent = agent_of(server.log_path, MANAGER)
            yield SimpleNamespace(
                flags=["--data-dir", root], endpoint=server.endpoint, credentials=KEYS, s3_port=0, agent=agent
            )
    shutil.rmtree(root)


def agent_of(log: Path, role: str) -> int:
    def find() -> int:
        lines = (json.loads(line) for line in log.read_text().splitlines() if '"worker started"' in line)
        return next((int(line["pid"]) for line in lines if line["role"] == role), 0)

    return wait_until(find)


def write_files(root: Path, sizes: dict[str, int], generation: int) -> None:
    for key, size in sizes.items():
        (root / key).parent.mkdir(parents=True, exist_ok=True)
        (root / key).write_bytes(content(key, generation, size))


def one_percent(sizes: dict[str, int]) -> dict[str, int]:
    """Random objects that are at least 1 % by number and by size. One of the few large ones would far exceed that."""
    keys = [key for key, size in sizes.items() if size <= CHUNK_BYTES]
    random.Random(1).shuffle(keys)
    changed, total = dict[str, int](), sum(sizes.values())
    while 100 * len(changed) < len(sizes) or 100 * sum(changed.values()) < total:
        key = keys.pop()
        changed[key] = sizes[key]
    return changed


class Timings:
    def __init__(self) -> None:
        self.environment = clean_environment()
        self.seconds: dict[str, float] = {}
        self.memory_mib: dict[str, int] = {}

    def run(self, name: str, *command: object, watched: int = 0) -> str:
        """The time includes writing the page cache, so that both tools end with durable files."""
        os.sync()
        begun, peak, words = time.monotonic(), 0.0, list(map(str, command))
        with subprocess.Popen(words, env=self.environment, cwd=ROOT, stdout=subprocess.PIPE, text=True) as process:
            while process.poll() is None:
                peak = max(peak, anonymous_mib(watched or process.pid))
                time.sleep(0.02)
            output = process.communicate()[0]
        assert process.returncode == 0, output
        os.sync()
        self.seconds[name], self.memory_mib[name] = round(time.monotonic() - begun, 1), round(peak)
        return output


def measure(root: Path, objects: int, *, is_cluster: bool) -> dict[str, Any]:
    sizes, timed = plan_sizes(objects, objects * OBJECT_BYTES), Timings()
    files, bucket, recovery = root / "files", f"z:{BUCKET}", root / "recovery.toml"
    write_files(files, sizes, 0)
    with installation(root / "original", is_cluster=is_cluster) as site:
        timed.environment = Shell(site, root).environment
        create = [*ZAPFS, "backup", "create", "--json", root / "backup", *site.flags]
        timed.run("rclone to the bucket", "rclone", "sync", files, bucket)
        shutil.rmtree(files)
        first = json.loads(timed.run("backup", *create, watched=site.agent))["result"]
        timed.run("rclone from the bucket", "rclone", "sync", bucket, files)
        shutil.rmtree(files)
        write_files(files, one_percent(sizes), 1)
        timed.run("change", "rclone", "copy", "--no-check-dest", files, bucket)
        second = json.loads(timed.run("second backup", *create, watched=site.agent))["result"]
        timed.run("recovery file", *ZAPFS, "backup", "recovery-file", recovery, root / "backup", *site.flags)
    with installation(root / "restored", is_cluster=is_cluster, is_target=True) as site:
        timed.run("restore", *ZAPFS, "backup", "restore", "--recovery-file", recovery, *site.flags)
        assert f"{objects} objects of {sum(sizes.values())} bytes" in timed.run("fsck", *ZAPFS, "fsck", *site.flags)
    seconds = timed.seconds
    return {
        "objects": objects,
        "seconds": seconds,
        "memory_mib": {name: timed.memory_mib[name] for name in ("backup", "second backup", "restore")},
        "backup / rclone": round(seconds["backup"] / seconds["rclone from the bucket"], 2),
        "restore / rclone": round(seconds["restore"] / seconds["rclone to the bucket"], 2),
        "second backup, percent": round(100 * second["written_bytes"] / first["written_bytes"], 2),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cluster", action="store_true")
    parser.add_argument("--objects", type=int, default=100_000)
    parser.add_argument("--directory", help="needs 16 GiB of free space for 100,000 objects")
    options = parser.parse_args()
    for objects in (options.objects // 10, options.objects):
        with temporary_directory(options.directory) as root:
            print(json.dumps(measure(root, objects, is_cluster=options.cluster)), flush=True)


if __name__ == "__main__":
    main()
