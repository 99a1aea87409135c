"""The hosts themselves behave like machines."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.rollout.hosts import USER, Run, call, remove_abandoned

pytestmark = pytest.mark.timeout(1800)  # the first run makes a Debian root


def test_hosts_are_machines_of_their_own(run: Run) -> None:
    first, second = run.boot(2, disks=1, disk_bytes=1 << 30)
    assert first.ssh("cat /proc/1/comm; hostname").split() == ["systemd", "h1"]
    assert first.ssh("cat /etc/machine-id") != second.ssh("cat /etc/machine-id")
    user = run.call("ssh", *run.ssh_options, f"{USER}@{second.address}", "sudo id --user")
    assert user.strip() == "0"
    assert first.ssh("ss --listening --tcp --no-header --numeric | awk '{print $4}'").split() == [
        "0.0.0.0:22",
        "[::]:22",
    ]

    [disk] = first.disks
    first.ssh(f"mkfs.ext4 -q {disk} && mkdir /disk && mount {disk} /disk && echo kept > /disk/file && sync /disk/file")
    first.ssh("echo kept > /root/file")
    first.stop()
    second.kill()
    assert "h1" not in first.ssh("hostname", check=False)
    for host in (first, second):
        host.start()
    run.wait([first, second])
    assert first.ssh(f"mount {disk} /disk && cat /disk/file /root/file").split() == ["kept", "kept"]


def test_next_run_removes_leftovers_of_killed_run() -> None:
    begin = (
        "import os; from tests.rollout.hosts import Run;"
        "Run(f'test-{os.getpid()}').boot(1, disks=1); os.kill(os.getpid(), 9)"
    )
    killed = subprocess.Popen([sys.executable, "-c", begin])
    assert killed.wait() == -9
    left = Run.existing(f"test-{killed.pid}")
    [host] = left.hosts
    assert host.ssh("hostname").strip() == "h1"
    assert len(host.disks) == 1
    remove_abandoned()
    assert not left.folder.exists()
    assert left.name not in call("ip", "netns")
    assert str(left.folder) not in Path("/proc/mounts").read_text() + call("losetup", "--all")
    assert not list(Path("/sys/fs/cgroup").glob(f"**/{left.name}"))
