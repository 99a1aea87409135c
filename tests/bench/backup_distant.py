"""A backup to a distant bucket and its restore, compared with release 0.4.0 in one run, and a backup over a slow link.

python -m tests.bench.backup_distant [--mib 384] [--connection-mbit 32] [--slow-mib 20] [--directory DIR]

The bucket is a stand-in on this machine that delays each request by 50 ms and limits the rate of each connection. The
times are those of the whole commands. `zapfs fsck` verifies each restore. The slow link has 2 Mbit/s for all
connections together. Exits with 1 if a speedup is below 4.
"""

import argparse
import json
import os
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from app.core.callbacks import do_nothing
from roles.node.inherited_config import MANAGER
from tests.bench.backup import anonymous_mib
from tests.bench.backup_speed import agent_of
from tests.chaos.upgrade import releases
from tests.support.backup.distant_bucket import LOGIN, DistantBucket, distant_bucket
from tests.support.server import ROOT, ZAPFS, Server, clean_environment, temporary_directory

MIB = 1 << 20
BYTES_PER_MBIT = 125_000
DELAY_S = 0.05
SLOW_LINK_MBIT = 2
SPEEDUP_MIN = 4


class SlowLink:
    """All connections share it, in the order of their pieces."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._free_s = 0.0

    def carry(self, length: int) -> None:
        with self._lock:
            now_s = time.monotonic()
            self._free_s = done_s = max(now_s, self._free_s) + length / SLOW_LINK_MBIT / BYTES_PER_MBIT
        time.sleep(done_s - now_s)


def run(*command: object, watched: int = 0) -> dict[str, float]:
    """The duration of a command, and the peak memory of it or of the process `watched`."""
    words = list(map(str, command))
    began_s = time.monotonic()
    peak_mib = 0.0
    with subprocess.Popen(words, env=clean_environment(**LOGIN), cwd=ROOT, stdout=subprocess.DEVNULL) as process:
        while process.poll() is None:
            peak_mib = max(peak_mib, anonymous_mib(watched or process.pid))
            time.sleep(0.05)
    assert process.returncode == 0, words
    return {"seconds": round(time.monotonic() - began_s, 1), "memory_mib": round(peak_mib)}


@contextmanager
def filled_server(root: Path, program: Sequence[str], mib: int) -> Iterator[Server]:
    arguments = ["--checkpoint-interval-s", "0"]
    with Server(root / "data", workers=1, dev=True, zapfs=program, arguments=arguments, environment=LOGIN) as server:
        client = server.client()
        client.create_bucket(Bucket="bench")
        for number in range(mib):
            client.put_object(Bucket="bench", Key=f"{number:06}", Body=os.urandom(MIB))
        yield server


def back_up(server: Server, bucket: DistantBucket) -> dict[str, float]:
    flags = "--data-dir", server.data_dir, "--endpoint", server.console
    return run(*server.zapfs, "backup", "create", bucket.url, *flags, watched=agent_of(server.log_path, MANAGER))


def measure(root: Path, program: Sequence[str], mib: int, connection_mbit: int) -> dict[str, Any]:
    root.mkdir()
    recovery = root / "recovery.toml"
    with distant_bucket(root / "bucket") as bucket:
        bucket.before_request = partial(time.sleep, DELAY_S)
        bucket.pace = lambda length: time.sleep(length / connection_mbit / BYTES_PER_MBIT)
        with filled_server(root, program, mib) as server:
            backup = back_up(server, bucket)
            run(*program, "backup", "recovery-file", recovery, bucket.url, "--data-dir", server.data_dir)
        restore = run(*program, "backup", "restore", "--recovery-file", recovery, "--data-dir", root / "restored")
    run(*program, "fsck", "--data-dir", root / "restored")
    return {"backup": backup, "restore": restore}


def measure_slow_link(root: Path, mib: int) -> dict[str, float]:
    root.mkdir()
    with distant_bucket(root / "bucket") as bucket, filled_server(root, ZAPFS, mib) as server:
        bucket.before_request = partial(time.sleep, DELAY_S)
        bucket.pace = SlowLink().carry
        backup = back_up(server, bucket)
        bucket.pace = do_nothing
        run(*ZAPFS, "backup", "verify", bucket.url, "--data-dir", server.data_dir)
    return backup | {"seconds_of_the_link": round(mib * MIB / SLOW_LINK_MBIT / BYTES_PER_MBIT, 1)}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mib", type=int, default=384, help="of object data")
    parser.add_argument("--connection-mbit", type=int, default=32, help="the rate of each connection, per second")
    parser.add_argument("--slow-mib", type=int, default=20, help="of object data for the slow link")
    parser.add_argument("--directory", help="needs six times the object data of free space")
    options = parser.parse_args()
    with temporary_directory(options.directory) as root:
        (root / "program").mkdir()
        programs = {"current": ZAPFS, "0.4.0": releases.unpack(releases.COMMITS["0.4.0"], root / "program")}
        results = {}
        for name, program in programs.items():
            results[name] = measure(root / name, program, options.mib, options.connection_mbit)
            print(json.dumps({name: results[name]}), flush=True)
        speedups = {
            step: round(results["0.4.0"][step]["seconds"] / results["current"][step]["seconds"], 2)
            for step in ("backup", "restore")
        }
        print(json.dumps({"speedup": speedups}), flush=True)
        print(json.dumps({f"{SLOW_LINK_MBIT} Mbit/s": measure_slow_link(root / "slow", options.slow_mib)}))
    return int(min(speedups.values()) < SPEEDUP_MIN)


if __name__ == "__main__":
    raise SystemExit(main())
