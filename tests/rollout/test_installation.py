"""A server exactly as the playbooks of 0.4.0 install it on four XFS disks: filled to 70 %, upgraded, scrubbed, churned
and compared with `df`. No setting is changed, so one test waits five minutes for the default `gc_grace_s`.

The tests build on each other in their order.
"""

import json
import os
import random
import time
import tomllib
from collections.abc import Callable, Iterator
from io import BytesIO
from typing import Any, Final

import pytest

from app.core.limits import KIB, MIB, SEGMENT_STEP_BYTES
from tests.chaos.churn import NO_RETRIES, SIZES, TOLERANCE, Content
from tests.chaos.upgrade.releases import COMMITS
from tests.rollout.cluster import deploy_release, wheelhouse_of
from tests.rollout.hosts import Host, Run
from tests.rollout.playbooks import Inventory
from tests.support.namespaces import in_network
from tests.support.server import ROOT, sdk_client
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(3600)

DISKS: Final = "/disks/a /disks/b /disks/c /disks/d"
DISK_BYTES: Final = 2048 * MIB  # room for several segments of the default size
RAW_BYTES_PER_BYTE: Final = 2  # four disks default to 2+2
FULL: Final = 0.7
SURPLUS_BYTES_MAX: Final = 4 * (64 * MIB + len(os.sched_getaffinity(0)) * SEGMENT_STEP_BYTES)
"""For each disk: a standby, an index and padding, and the open segment of each worker. There is one worker per core."""
OBJECT_SIZES: Final = (KIB, *SIZES)
"""From objects in the database to multipart uploads."""
BUCKET: Final = "filled"
WAIT_SECONDS_MAX: Final = 900
ZAPFS: Final = "ZAPFS_CONFIG=/etc/zapfs/server.toml CREDENTIALS_DIRECTORY=/etc/zapfs/credentials zapfs"


class Installation:
    """The server, and the objects that it must have."""

    def __init__(self, inventory: Inventory, host: Host) -> None:
        self.inventory = inventory
        self.host = host
        self.objects: dict[str, Content] = {}
        self.dice = random.Random(1)
        self._uploads = 0
        self._s3 = self._connect()
        self._s3.create_bucket(Bucket=BUCKET)
        # The file systems' own structures. Their size does not depend on what ZapFS reports.
        self._empty_bytes = self.df("used") - self._sum(f"du --summarize --block-size=1 {DISKS} | cut --fields=1")

    def _connect(self) -> Any:
        secrets = self.inventory.secrets
        return sdk_client(
            "s3",
            endpoint_url=f"http://{self.host.address}:8082",
            aws_access_key_id=secrets["zapfs_root_access_key"],
            aws_secret_access_key=secrets["zapfs_root_secret_key"],
            region_name="us-east-1",
            config=NO_RETRIES,
        )

    def _sum(self, command: str) -> int:
        return sum(map(int, self.host.ssh(command).split()))

    def df(self, column: str) -> int:
        """Bytes, summed over the disks."""
        return self._sum(f"sync --file-system {DISKS} && df --block-size=1 --output={column} {DISKS} | tail --lines=+2")

    def zapfs(self, words: str) -> str:
        """Output of a command that root runs on the server. It must exit with 0."""
        return self.host.ssh(f"{ZAPFS} {words}")

    def metric(self, name: str) -> float:
        """The value of one series, whose `name` includes the labels."""
        token = self.inventory.secrets["zapfs_metrics_token"]
        text = self.host.ssh(f"curl -sSf --header 'Authorization: Bearer {token}' http://127.0.0.1:8060/metrics")
        [value] = [line.split()[-1] for line in text.splitlines() if line.startswith(f"{name} ")]
        return float(value)

    def space(self) -> dict[str, Any]:
        report: dict[str, Any] = json.loads(self.zapfs("admin gc status --json"))["space"]
        return report

    def wait(self, condition: Callable[[], object]) -> None:
        wait_until(condition, WAIT_SECONDS_MAX, describe=self.describe, interval_s=5)

    def describe(self) -> str:
        return self.host.ssh(f"df -h {DISKS}; {ZAPFS} admin gc status; {ZAPFS} admin status", check=False)

    def put(self, key: str, size: int) -> None:
        self._uploads += 1
        content = Content(self._uploads * 67, size)
        self._s3.upload_fileobj(BytesIO(content.body), BUCKET, key)
        self.objects[key] = content

    def delete(self, keys: list[str]) -> None:
        for key in keys:
            self._s3.delete_object(Bucket=BUCKET, Key=key)
            del self.objects[key]

    def fill(self) -> None:
        """Until `df` shows FULL. The steps are small, because a release may use more space than its objects need."""
        full_bytes = self.df("size") * FULL
        while self.df("used") < full_bytes:
            goal = self.live_bytes() + 32 * MIB
            while self.live_bytes() < goal:
                self.put(f"object-{self._uploads}", self.dice.choice(OBJECT_SIZES))

    def live_bytes(self) -> int:
        return sum(content.size for content in self.objects.values())

    def surplus_bytes(self) -> int:
        """What `df` shows beyond the objects and their parity."""
        return self.df("used") - self._empty_bytes - self.live_bytes() * RAW_BYTES_PER_BYTE

    def check_contents(self) -> None:
        pages = self._s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET)
        assert {entry["Key"] for page in pages for entry in page.get("Contents", ())} == set(self.objects)
        for key, content in self.objects.items():
            is_whole = self._s3.get_object(Bucket=BUCKET, Key=key)["Body"].read() == content.body
            assert is_whole, key

    def check_accounting(self, step: str) -> dict[str, Any]:
        """The report, whose explained categories must match `df`. Collection continues, so `df` is read twice."""
        before = self.df("used")
        space = self.space()
        low, high = sorted(used - self._empty_bytes for used in (before, self.df("used")))
        explained = sum(space[f"{name}_bytes"] for name in ("live", "overhead", "pending", "metadata"))
        explained -= space["external_metadata_bytes"]
        print(f"{step}: {explained // MIB} MiB explained, df shows {low // MIB} to {high // MIB} MiB: {space}")
        assert low * (1 - TOLERANCE) <= explained <= high * (1 + TOLERANCE), self.describe()
        assert space["live_bytes"] == pytest.approx(self.live_bytes(), rel=TOLERANCE), self.describe()
        return space

    def wait_until_space_is_back(self) -> None:
        self.wait(lambda: self.surplus_bytes() <= SURPLUS_BYTES_MAX)


@pytest.fixture(scope="module")
def server(run: Run) -> Iterator[Installation]:
    """Of 0.4.0, and empty."""
    [host] = run.boot(1, disks=len(DISKS.split()), disk_bytes=DISK_BYTES)
    wheels = wheelhouse_of(ROOT, run.folder / "wheelhouse")
    inventory = Inventory(run, {"servers": [host]}, zapfs_wheelhouse=str(wheels))
    deploy_release(inventory, COMMITS["0.4.0"])
    with open(f"/run/netns/{run.name}", "rb") as network, in_network(network.fileno()):
        yield Installation(inventory, host)


def test_earlier_release_fills_xfs_disks_with_default_settings(server: Installation) -> None:
    assert server.zapfs("--version").split()[1] == "0.4.0"
    assert server.host.ssh(f"stat --file-system --format=%T {DISKS}").split() == ["xfs"] * 4
    assert set(tomllib.loads(server.host.ssh("cat /etc/zapfs/server.toml"))) == {"data_dir", "s3_bind", "devices"}
    server.fill()
    print(f"0.4.0: {server.live_bytes() // MIB} MiB of objects, and a surplus of {server.surplus_bytes() // MIB} MiB")


def test_upgrade_keeps_every_object_and_frees_wasted_space(server: Installation) -> None:
    server.inventory.play("upgrade.yml")
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    assert f"/releases/{version}-" in server.host.ssh("cat /proc/$(systemctl show -P MainPID zapfs-server)/cmdline")
    server.check_contents()
    server.wait_until_space_is_back()
    server.check_accounting("upgraded")


def test_scrub_finds_no_damage_and_wastes_no_space(server: Installation) -> None:
    asked = time.time()
    server.zapfs("admin cluster scrub --now --wait")
    server.wait(lambda: server.metric("zapfs_cluster_scrubbed_timestamp_seconds") >= asked)
    assert server.metric('zapfs_cluster_healing_errors{kind="scrub"}') == 0
    assert server.surplus_bytes() <= SURPLUS_BYTES_MAX
    server.check_accounting("scrubbed")


def test_deleted_space_is_reported_and_returns_without_a_command(server: Installation) -> None:
    before = server.live_bytes()
    server.delete(list(server.objects)[::2])
    deleted = (before - server.live_bytes()) * RAW_BYTES_PER_BYTE
    assert server.surplus_bytes() > SURPLUS_BYTES_MAX
    assert server.check_accounting("deleted")["pending_bytes"] == pytest.approx(deleted, rel=0.1)
    server.wait_until_space_is_back()
    server.check_accounting("collected")


def test_full_store_is_overwritten_without_a_failed_upload(server: Installation) -> None:
    server.fill()
    server.check_accounting("filled again")
    for key in server.dice.sample(list(server.objects), len(server.objects)):
        server.put(key, server.objects[key].size)
    server.check_accounting("overwritten")
    server.zapfs("admin gc run")
    server.wait_until_space_is_back()
    server.check_accounting("collected")
    server.check_contents()
    assert "unreadable objects: 0" in server.zapfs("fsck")
    server.wait(lambda: server.host.ssh(f"{ZAPFS} admin check", check=False).startswith("healthy"))
    assert server.host.ssh("systemctl show -P NRestarts zapfs-server").strip() == "0"
    assert "Traceback" not in server.host.ssh("journalctl --no-pager --unit zapfs-server")
