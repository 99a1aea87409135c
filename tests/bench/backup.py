"""A server backup under load, restored to another number of disks and compared with aws-cli.

python -m tests.bench.backup [--objects 100000] [--bytes 5368709120] [--aws PROGRAM] [--directory DIR]

Runs with a tenth of the objects and bytes first, to compare peak memory. Every object's bytes follow from its key and
generation, so a restored object can be verified although it was overwritten during the backup.
"""

import argparse
import contextlib
import json
import os
import random
import shutil
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from blake3 import blake3

from tests.support.server import Server, clean_environment, temporary_directory
from tests.support.wire.signer import Credentials

AWS_OF_VENV = (sys.executable, "-m", "awscli")
BUCKET = "bench"
KEYS = Credentials("AKIABENCHBENCHBENCH0", "bench-secret-bench-secret-bench-secret-0")
CONNECTIONS = 16
INLINE_BYTES = 16 << 10
CHUNK_BYTES = 8 << 20
HOT_KEYS = 50
GENERATION_BYTES = 8


@dataclass
class Figures:
    """The measurements of one run. `first`, `second`: results of the backups. `…_mib`: peak anonymous memory."""

    objects: int
    object_bytes: int = 0
    first: dict[str, Any] = field(default_factory=dict)
    second: dict[str, Any] = field(default_factory=dict)
    changed_chunks: int = 0
    compared: int = 0
    seconds: dict[str, float] = field(default_factory=dict)
    memory_mib: dict[str, float] = field(default_factory=dict)
    put_ms: dict[str, dict[str, float]] = field(default_factory=dict)


def content(key: str, generation: int, size: int) -> bytes:
    return generation.to_bytes(GENERATION_BYTES) + blake3(f"{key} {generation}".encode()).digest(
        size - GENERATION_BYTES
    )


def plan_sizes(objects: int, total_bytes: int) -> dict[str, int]:
    """A third of the objects are inline. One in 5,000 has three chunks; the others share the remaining bytes."""
    chance = random.Random(objects)
    keys = [f"data/{number % 100}/{number}" for number in range(objects)]
    sizes = {key: chance.randrange(100, 4096) for key in keys[1::3]} | dict.fromkeys(keys[4999::5000], 20 << 20)
    mean = (total_bytes - sum(sizes.values())) // (objects - len(sizes)) + 1
    spread = max(0, mean - INLINE_BYTES - 1)
    rest = [key for key in keys if key not in sizes]
    for index, key in enumerate(rest):
        sizes[key] = 2 * mean - sizes[rest[index - 1]] if index % 2 else mean + chance.randint(-spread, spread)
    return sizes


def upload(server: Server, sizes: dict[str, int], generation: int) -> None:
    client, items = server.raw(), list(sizes.items())

    def lane(number: int) -> None:
        with client.connect(120) as connection:
            for key, size in items[number::CONNECTIONS]:
                assert client.on(connection, "PUT", f"/{BUCKET}/{key}", content(key, generation, size)).status == 200

    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(lane, range(CONNECTIONS)))


class Load:
    """Overwrites and reads the hot keys in turn. `acknowledged`: the last generation of each."""

    def __init__(self, server: Server) -> None:
        self.acknowledged = {f"hot/{number}": 0 for number in range(HOT_KEYS)}
        self._client = server.raw()
        self._stop = threading.Event()
        upload(server, dict.fromkeys(self.acknowledged, 40_000), 0)

    @contextlib.contextmanager
    def running(self, figures: Figures, name: str) -> Iterator[None]:
        self._stop.clear()
        with ThreadPoolExecutor(2) as pool:
            lanes = [pool.submit(self._lane, list(self.acknowledged)[number::2]) for number in range(2)]
            try:
                yield
            finally:
                self._stop.set()
            times = sorted(each for lane in lanes for each in lane.result())
        p50, p99 = statistics.median(times), times[len(times) * 99 // 100]
        figures.put_ms[name] = {
            "count": len(times),
            "p50": round(p50, 1),
            "p99": round(p99, 1),
            "max": round(times[-1]),
        }

    def _lane(self, keys: Sequence[str]) -> list[float]:
        times = []
        with self._client.connect(120) as connection:
            while not times or not self._stop.is_set():
                for key in keys:
                    data, begun = content(key, self.acknowledged[key] + 1, 40_000), time.monotonic()
                    assert self._client.on(connection, "PUT", f"/{BUCKET}/{key}", data).status == 200
                    times.append((time.monotonic() - begun) * 1000)
                    self.acknowledged[key] += 1
                    assert self._client.on(connection, "GET", f"/{BUCKET}/{key}").body == data
        return times


def anonymous_mib(pid: int) -> float:
    """Mapped files, such as the index of a device, are the kernel's cache and do not count."""
    with contextlib.suppress(OSError, IndexError):
        return int(Path(f"/proc/{pid}/status").read_text().split("RssAnon:")[1].split()[0]) / 1024
    return 0.0


def run(server: Server, words: Sequence[object], figures: Figures, name: str, watched: int = 0) -> str:
    """Run a command; note its time, and the peak memory of process `watched` or else its own."""
    environment = clean_environment(ZAPFS_DATA_DIR=str(server.data_dir), **server.environment)
    begun, peak = time.monotonic(), 0.0
    command = [*server.zapfs, *map(str, words)]
    with subprocess.Popen(command, env=environment, cwd=server.cwd, stdout=subprocess.PIPE, text=True) as process:
        while process.poll() is None:
            peak = max(peak, anonymous_mib(watched or process.pid))
            time.sleep(0.02)
        output = process.communicate()[0]
    assert process.returncode == 0, output
    figures.seconds[name], figures.memory_mib[name] = round(time.monotonic() - begun, 1), round(peak)
    return output


def manager_of(server: Server) -> int:
    lines = (json.loads(line) for line in server.log_path.read_text().splitlines() if '"worker started"' in line)
    return next(int(line["pid"]) for line in lines if line["role"] == "manager")


def compare(restored: Server, aws: Sequence[str], sizes: dict[str, int], hot: dict[str, range], into: Path) -> int:
    """Download everything with aws-cli; returns the number of objects."""
    keys = restored.credentials
    environment = clean_environment(
        AWS_ACCESS_KEY_ID=keys.access_key, AWS_SECRET_ACCESS_KEY=keys.secret_key, AWS_DEFAULT_REGION="us-east-1"
    )
    words = ["--endpoint-url", restored.endpoint, "s3", "sync", "--only-show-errors", f"s3://{BUCKET}", str(into)]
    subprocess.run([*aws, *words], env=environment, check=True)
    found = {str(Path(folder, name).relative_to(into)) for folder, _, names in os.walk(into) for name in names}
    assert found == sizes.keys() | hot.keys()
    for key in found:
        data = (into / key).read_bytes()
        generation = int.from_bytes(data[:GENERATION_BYTES])
        assert generation in hot.get(key, (0,)), key
        assert data == content(key, generation, sizes.get(key, 40_000)), key
    shutil.rmtree(into)
    return len(found)


def measure(root: Path, objects: int, total_bytes: int, aws: Sequence[str]) -> Figures:
    """Back up a server with one disk, and restore it to four. Raises AssertionError for any difference."""
    sizes, destination = plan_sizes(objects, total_bytes), root / "backup"
    figures = Figures(objects, sum(sizes.values()))
    arguments = ["--gc-grace-s", "0", "--gc-interval-s", "1", "--checkpoint-interval-s", "0"]  # one job runs at a time
    with Server(root / "original", workers=1, credentials=KEYS, arguments=arguments) as server:
        assert server.raw().call("PUT", f"/{BUCKET}").status == 200
        upload(server, sizes, 0)
        load, manager = Load(server), manager_of(server)
        figures.memory_mib["manager before"] = round(anonymous_mib(manager))
        with load.running(figures, "without a backup"):
            time.sleep(objects / 10_000)
        before, create = dict(load.acknowledged), ["backup", "create", "--json", destination]
        with load.running(figures, "during the backup"):
            figures.first = json.loads(run(server, create, figures, "backup", manager))["result"]
        hot = {key: range(before[key], generation + 1) for key, generation in load.acknowledged.items()}
        with load.running(figures, "during a checkpoint"):
            run(server, ["checkpoint", "create"], figures, "checkpoint", manager)
        changed = dict(list(sizes.items())[::100]) | dict.fromkeys(hot, 40_000)
        upload(server, changed, 1 << 40)
        figures.changed_chunks = sum(-(-size // CHUNK_BYTES) for size in changed.values() if size > INLINE_BYTES)
        server.admin("gc", "run")
        figures.second = json.loads(run(server, create, figures, "second backup", manager))["result"]
    run(server, ["backup", "verify", destination], figures, "verify")
    devices = ",".join(str(root / f"disk{number}") for number in range(4))
    restored = Server(root / "restored", workers=1, credentials=KEYS, environment={"ZAPFS_DEVICES": devices})
    key = ["--master-key-file", server.data_dir / "secrets" / "master.key"]
    run(restored, ["backup", "restore", destination, "--name", figures.first["name"], *key], figures, "restore")
    with restored:
        figures.compared = compare(restored, aws, sizes, hot, root / "download")
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--objects", type=int, default=100_000)
    parser.add_argument("--bytes", type=int, default=5 << 30)
    parser.add_argument("--aws", help="the aws program (default: the one of this environment)")
    parser.add_argument("--directory", help="needs five times --bytes of free space")
    options = parser.parse_args()
    for divisor in (10, 1):
        with temporary_directory(options.directory) as root:
            aws = [options.aws] if options.aws else AWS_OF_VENV
            figures = measure(root, options.objects // divisor, options.bytes // divisor, aws)
        print(json.dumps(asdict(figures), indent=1), flush=True)
        assert figures.second["copied_chunks"] == figures.changed_chunks


if __name__ == "__main__":
    main()
