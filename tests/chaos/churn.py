"""Keeps a store 80 % full and replaces its contents: `python -m tests.chaos.churn LAYOUT FILE_SYSTEM`. Needs root.

The store has default settings. A slow download of a deleted object runs throughout, and a backup in every round. The
cluster loses a disk before its first round and rebuilds it halfway, and is 80 % full without that disk. No upload may
fail, and the explained categories of the space report must match `df`.
"""

import argparse
import json
import random
import shutil
import tempfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from botocore.config import Config

from app.cli.serve.local_cluster import ClusterSize, PlanOptions, device_directories, write_plan
from app.config.settings import GATEWAY
from app.core.limits import DISK_RESERVE_BYTES, KIB, MIB
from app.runtime.durable_files import sync_file_system
from tests.support.backup.backup_cluster import BackupCluster, poll_pause
from tests.support.payloads import noise
from tests.support.ports import own_ports
from tests.support.server import Server
from tests.support.storage.loop_disk import LoopDisk
from tests.support.waiting import wait_until

FULL = 0.8  # of the space that is available to object data
TOLERANCE = 0.03
SIZES = (20 * KIB, 100 * KIB, 256 * KIB, MIB, 3 * MIB, 6 * MIB, 12 * MIB)
DISK_MIB = {"disk": 3072, "disks": 1280, "cluster": 1536}
NO_RETRIES = Config(retries={"total_max_attempts": 1}, read_timeout=300)
NOISE = noise(48 * MIB)
WAIT_SECONDS_MAX = 600


class Store(NamedTuple):
    """A running server or cluster. `run`: runs a `zapfs` command and returns its output."""

    client: Callable[[], Any]
    run: Callable[..., str]
    disks: list[LoopDisk]  # those that work
    raw_bytes_per_byte: int
    rebuild: Callable[[], None] | None = None  # of a cluster, whose last disk fails


class Content(NamedTuple):
    """A range of NOISE. No two uploads begin at the same offset, so nothing is deduplicated."""

    offset: int
    size: int

    @property
    def body(self) -> bytes:
        return NOISE[self.offset : self.offset + self.size]


def used_bytes(disks: list[LoopDisk]) -> int:
    for disk in disks:
        sync_file_system(disk.path)
    return sum(shutil.disk_usage(disk.path).used for disk in disks)


@contextmanager
def server_on(root: Path, disks: list[LoopDisk]) -> Iterator[Store]:
    """One disk also has the data directory. Four use 2+2."""
    devices = ["--devices", ",".join(str(disk.path / "zapfs") for disk in disks)] if len(disks) > 1 else []
    data_dir = root / "data" if devices else disks[0].path / "zapfs"
    with Server(data_dir, dev=True, arguments=devices) as server:

        def run(*words: str) -> str:
            if words[0] == "admin":
                return server.admin(*words[1:])
            done = server.launch_raw([*words, *([] if words[1] == "verify" else ["--dev"])], WAIT_SECONDS_MAX)
            assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
            return done.stdout

        yield Store(lambda: server.client(config=NO_RETRIES), run, disks, 2 if devices else 1)


@contextmanager
def cluster_on(root: Path, disks: list[LoopDisk]) -> Iterator[Store]:
    """A file host for each disk, two copies, and MariaDB."""
    (root / "cluster" / "devices").mkdir(parents=True)
    options = PlanOptions(database=True, extra={GATEWAY: {}}, usual_ports=False, ports=own_ports())
    plan = write_plan(root / "cluster", ClusterSize(1, 1, len(disks), 1), options)
    cluster = BackupCluster(plan)
    hosts = [name for name, member in cluster.members.items() if "devices" in member.settings]
    for host, disk in zip(hosts, disks, strict=True):
        [link] = device_directories(plan, host)
        shutil.rmtree(link, ignore_errors=True)
        (disk.path / "zapfs").mkdir()
        link.symlink_to(disk.path / "zapfs")

    def manage(*words: str) -> Any:
        return cluster.json("admin", "cluster", *words, node="manager-1")

    def rebuild() -> None:
        [failed] = [device["number"] for device in manage("devices")["devices"] if device["node_id"] == hosts[-1]]
        manage("remove-devices", str(failed))
        wait_until(
            lambda: manage("status")["healed"], WAIT_SECONDS_MAX, describe=lambda: manage("status"), interval_s=2
        )

    try:
        cluster.start(poll_pause)
        manage("profile", "STANDARD", "2")
        client = lambda: cluster.client(config=NO_RETRIES)  # noqa: E731
        yield Store(client, lambda *words: cluster.run(*words).stdout, disks[:-1], 2, rebuild)
    finally:
        cluster.stop()


class Churn:
    """One run. `empty_bytes`: what `df` shows for the working disks without ZapFS."""

    def __init__(self, store: Store, backups: Path, empty_bytes: int, seed: int) -> None:
        self.store = store
        self.backups = str(backups)
        self.empty_bytes = empty_bytes
        self.dice = random.Random(seed)
        self.s3 = store.client()
        self.objects: dict[str, Content] = {}
        self.uploads = 0
        self.worst_error = 0.0
        available = sum(shutil.disk_usage(disk.path).free - DISK_RESERVE_BYTES for disk in store.disks)
        self.capacity = available // store.raw_bytes_per_byte
        self.room = self.capacity * (1 - FULL)
        self.film = Content(0, 32 * MIB)

    def fill(self) -> None:
        for bucket in ("churn", "films"):
            self.s3.create_bucket(Bucket=bucket)
        self.s3.put_object(Bucket="films", Key="film", Body=self.film.body)
        while (missing := int(self.capacity * FULL) - self.film.size - self.live_bytes()) >= SIZES[0]:
            self.put(f"object-{len(self.objects)}", min(missing, self.dice.choice(SIZES)))

    def live_bytes(self) -> int:
        return sum(content.size for content in self.objects.values())

    def put(self, key: str, size: int) -> None:
        self.uploads += 1
        content = self.objects[key] = Content(self.uploads * 67, size)
        try:
            self.s3.put_object(Bucket="churn", Key=key, Body=content.body)
        except Exception as error:
            error.add_note(f"upload {self.uploads}\n{self.store.run('admin', 'gc', 'status')}")
            raise

    @contextmanager
    def slow_download(self) -> Iterator[None]:
        """Reads 40 KiB a second, so it lasts for the whole run, although the object is deleted at once."""
        stream = self.store.client().get_object(Bucket="films", Key="film")["Body"]
        self.s3.delete_object(Bucket="films", Key="film")
        is_over = threading.Event()

        def read() -> bytes:
            pieces = []
            while not is_over.wait(0.5):
                pieces.append(stream.read(20 * KIB))
            return b"".join(pieces) + stream.read()

        with ThreadPoolExecutor(1) as pool:
            download = pool.submit(read)
            try:
                yield
            finally:
                is_over.set()
            assert download.result() == self.film.body

    def replace_all(self) -> None:
        """A backup holds what existed at its start, so the writer replaces a third of the free space beside it."""
        keys = self.dice.sample(sorted(self.objects), len(self.objects))
        with ThreadPoolExecutor(1) as pool:
            backup = pool.submit(self.store.run, "backup", "create", self.backups)
            written = 0
            for key in keys:
                size = self.objects[key].size
                written += size
                if written > self.room / 3:
                    backup.result()
                self.put(key, size)
            backup.result()

    def check_accounting(self) -> str:
        """Garbage collection continues meanwhile, so `df` is read before and after. Neither unexplained space nor
        other files count: the database and the indexes must explain what the file systems have allocated."""
        before = used_bytes(self.store.disks)
        space = json.loads(self.store.run("admin", "gc", "status", "--json"))["space"]
        low, high = sorted(used - self.empty_bytes for used in (before, used_bytes(self.store.disks)))
        explained = sum(space[f"{name}_bytes"] for name in ("live", "overhead", "pending", "metadata"))
        explained -= space["external_metadata_bytes"]
        error = max(0, low - explained, explained - high) / high
        self.worst_error = max(self.worst_error, error)
        line = f"{explained // MIB} MiB explained, df shows {low // MIB} to {high // MIB} MiB"
        assert error <= TOLERANCE, f"{line}: {space}"
        live = self.live_bytes()
        assert live * (1 - TOLERANCE) <= space["live_bytes"] <= (live + self.film.size) * (1 + TOLERANCE), space
        return f"{line}; waiting: { {part['reason']: part['bytes'] // MIB for part in space['pending']} }"

    def check_contents(self) -> None:
        for key, content in self.objects.items():
            assert self.s3.get_object(Bucket="churn", Key=key)["Body"].read() == content.body, key


def run(root: Path, options: argparse.Namespace) -> None:
    """Raises AssertionError, or the error of a failed request."""
    layout, kind = options.layout, options.file_system
    with ExitStack() as stack:
        size = (options.disk_mib or DISK_MIB[layout]) * MIB
        count = 1 if layout == "disk" else 4
        disks = [LoopDisk(root / f"disk-{number}", size, kind) for number in range(count)]
        stack.callback(lambda: [disk.close() for disk in disks])
        empty_bytes = used_bytes(disks[:-1] if layout == "cluster" else disks)
        store = stack.enter_context((cluster_on if layout == "cluster" else server_on)(root, disks))
        churn = Churn(store, root / "backups", empty_bytes, options.seed)
        churn.fill()
        if store.rebuild:
            disks.pop().close()
        with churn.slow_download():
            for number in range(options.rounds):
                churn.replace_all()
                print(f"round {number + 1}: {churn.check_accounting()}", flush=True)
                if store.rebuild and number == (options.rounds - 1) // 2:
                    store.rebuild()
        churn.check_contents()
        store.run("backup", "verify", churn.backups)
        print(f"{layout} on {kind}: {churn.uploads} uploads; the accounting was within {churn.worst_error:.1%} of df")


def parser() -> argparse.ArgumentParser:
    made = argparse.ArgumentParser(description=__doc__)
    made.add_argument("layout", choices=DISK_MIB)
    made.add_argument("file_system", choices=("ext4", "xfs", "btrfs"))
    made.add_argument("--rounds", type=int, default=5, help="how often the contents are replaced")
    made.add_argument("--disk-mib", type=int, help="the size of each disk")
    made.add_argument("--seed", type=int, default=1)
    return made


if __name__ == "__main__":
    arguments = parser().parse_args()
    with tempfile.TemporaryDirectory(prefix="churn-") as directory:
        run(Path(directory), arguments)
