"""Observes a deployed cluster: clients that load it, and the commands that an operator runs on its hosts."""

import itertools
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.chaos.upgrade import releases
from tests.rollout.hosts import Host, Run, call
from tests.rollout.playbooks import PLAYBOOKS, Inventory
from tests.support.server import ROOT

VIRTUAL_ADDRESS = "10.77.0.100"
_DATABASE = "ZAPFS_CONFIG=/etc/zapfs/database.toml CREDENTIALS_DIRECTORY=/etc/zapfs/credentials zapfs database"


@dataclass
class Load:
    """The result of `clients`, which is available after they have stopped."""

    counts: dict[str, int] = field(default_factory=dict)
    acknowledged: list[float] = field(default_factory=list)
    """The time of each acknowledged write, in seconds since the epoch."""
    errors: str = ""

    @property
    def is_complete(self) -> bool:
        """With --keep: whether every acknowledged object was read at the end."""
        return self.counts["read at the end"] == self.counts["written"]

    def write_pause(self, begin: float, end: float) -> float:
        """The longest time between `begin` and `end` in which no write was acknowledged, in seconds."""
        times = [begin, *(each for each in self.acknowledged if begin < each < end), end]
        return max(later - earlier for earlier, later in itertools.pairwise(times))


@contextmanager
def clients(inventory: Inventory, endpoint: str, *, outage: bool = False) -> Iterator[Load]:
    """Writes and reads during the block. No request may fail, unless the block causes an `outage`.

    In both cases, every acknowledged object must be readable at the end.
    """
    secrets = inventory.secrets
    credentials = {
        "AWS_ACCESS_KEY_ID": secrets["zapfs_root_access_key"],
        "AWS_SECRET_ACCESS_KEY": secrets["zapfs_root_secret_key"],
        "AWS_DEFAULT_REGION": "us-east-1",
    }
    with running_load(inventory.run, credentials, endpoint, *["--keep"] * outage) as load:
        yield load
    assert load.is_complete if outage else "failed" not in load.counts, load.errors


@contextmanager
def running_load(run: Run, credentials: Mapping[str, str], endpoint: str, *options: str) -> Iterator[Load]:
    """Runs tests.rollout.load during the block. No object may be wrong or missing."""
    command = [*run.inside, sys.executable, "-m", "tests.rollout.load", endpoint, *options]
    load, pipe = Load(), subprocess.PIPE
    with tempfile.NamedTemporaryFile("w+", dir=run.folder, prefix="load-", delete=False) as log:
        with subprocess.Popen(
            command, cwd=ROOT, env=os.environ | credentials, stdin=pipe, stdout=pipe, stderr=log, text=True
        ) as process:
            assert process.stdout
            assert process.stdout.readline(), Path(log.name).read_text()
            begin = time.time()
            try:
                yield load
            finally:
                end = time.time()
                output, _ = process.communicate("")
        load.errors = Path(log.name).read_text()
    vars(load).update(json.loads(output))
    print(f"{end - begin:.0f} s, longest write pause {load.write_pause(begin, end):.1f} s: {load.counts}")
    assert load.counts["read at the end"] > 0
    assert "wrong" not in load.counts
    assert "NoSuchKey" not in load.errors


def wheelhouse() -> Path:
    """The wheels of this tree, for the Python of the hosts."""
    if not list(ROOT.glob("build/wheelhouse/zapfs-*.whl")):
        call("make", "-C", ROOT, "wheelhouse")
    return ROOT / "build/wheelhouse"


def wheelhouse_of(tree: Path, wheels: Path) -> Path:
    """Makes `wheels` a wheelhouse of the release in `tree`. The wheel of ZapFS is always built again."""
    shutil.copytree(wheelhouse(), wheels, ignore=shutil.ignore_patterns("zapfs-*"))
    pip = (sys.executable, "-m", "pip", "wheel", "--quiet", "--find-links", wheels, "--wheel-dir", wheels)
    pins = tree / "requirements.txt"
    has_same_pins = pins.read_text() == (ROOT / "requirements.txt").read_text()
    call(*pip, "--no-deps" if has_same_pins else f"--constraint={pins}", f"{tree}[amqp,c-parser,kafka,nats,redis]")
    return wheels


def deploy_release(inventory: Inventory, commit: str) -> None:
    """Installs an earlier release with its own playbooks. Later plays use those of this tree."""
    tree = inventory.run.folder / f"release-{commit}"
    releases.unpack(commit, tree)
    wheels = wheelhouse_of(tree, inventory.run.folder / f"wheelhouse-{commit}")
    inventory.playbooks = tree / "ansible"
    inventory.play("site.yml", "-e", f"zapfs_wheelhouse={wheels}")
    inventory.playbooks = PLAYBOOKS


def everywhere(*hosts: Host) -> dict[str, list[Host]]:
    """The groups of inventories/3-machines.yml."""
    return {group: list(hosts) for group in ("managers", "file_hosts", "gateways", "database", "balancers")}


def wait_until_synced(host: Host) -> None:
    """Returns when the member on `host` reports that all members are synced."""
    host.ssh(f"{_DATABASE} members --wait 600")


def is_any_member_synced(host: Host) -> bool:
    rows = [line.split() for line in host.ssh(f"{_DATABASE} members", check=False).splitlines()]
    assert ["MEMBER", "STATE"] in [row[:2] for row in rows], rows
    return any(row[1:2] == ["synced"] for row in rows)


def ask(host: Host, command: str) -> Mapping[str, Any]:
    """The response to `zapfs admin cluster`, as root on a manager gets it."""
    settings = "ZAPFS_CONFIG=/etc/zapfs/manager.toml ZAPFS_IAM_MASTER_KEY_FILE=/etc/zapfs/credentials/iam_master_key"
    response: Mapping[str, Any] = json.loads(host.ssh(f"{settings} zapfs admin cluster {command} --json"))
    return response
