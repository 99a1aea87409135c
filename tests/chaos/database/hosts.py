"""A host for each database member: a network namespace on a bridge, and a file system that can lose power.

The calling process must be in network and mount namespaces of its own, so that nothing here outlives it.
"""

import fcntl
import os
import signal
import struct
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NoReturn

import pymysql

from app.cli.serve.role_processes import ClusterProcess
from deploy import needs
from tests.chaos.mounted_disks import call
from tests.support.cluster.galera import signal_session
from tests.support.waiting import wait_until

ADDRESSES = ("10.78.0.11", "10.78.0.12", "10.78.0.13")
_UNSHARE = ("unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")
IN_NAMESPACES = (*_UNSHARE, "bash", "-c", '"$@"; exit', "bash")
"""The prefix of a command. A shell is the first process, which collects the orphans of killed members."""
DISK_BYTES = 2 << 30  # sparse
_STOP_SECONDS_MAX = 300.0
_SHUTDOWN, _WITHOUT_FLUSH = 0x8004587D, 2  # EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH


def run_inside(module: str) -> NoReturn:
    """Replace this process by `module` in new namespaces. `--inside` and a new directory are added to its arguments."""
    root = tempfile.mkdtemp(prefix="zapfs-database-")
    os.environ["PATH"] = needs.PATH
    os.execvp(IN_NAMESPACES[0], [*IN_NAMESPACES, sys.executable, "-m", module, *sys.argv[1:], "--inside", root])


def create_network() -> None:
    call("ip", "link", "set", "lo", "up")
    call("ip", "link", "add", "switch", "address", "02:00:00:00:00:01", "type", "bridge")
    call("ip", "address", "add", "10.78.0.1/24", "dev", "switch")
    call("ip", "link", "set", "switch", "up")


def _mount_new(image: Path, mount: Path, size: int) -> None:
    image.unlink(missing_ok=True)
    with image.open("wb") as file:
        file.truncate(size)
    call("mkfs.ext4", "-q", "-E", "lazy_itable_init=1,lazy_journal_init=1", image)
    _mount(image, mount)


def _mount(image: Path, mount: Path) -> None:
    call("mount", "-o", "loop,noinit_itable", image, mount)


def _unmount(mount: Path) -> None:
    wait_until(lambda: subprocess.run(["umount", mount], capture_output=True).returncode == 0)


def _shut_down(mount: Path) -> None:
    fd = os.open(mount, os.O_RDONLY)
    try:
        fcntl.ioctl(fd, _SHUTDOWN, struct.pack("I", _WITHOUT_FLUSH))
    finally:
        os.close(fd)


class Disk:
    """An ext4 file system in a file. That file is on a file system of its own, which can be frozen."""

    def __init__(self, mount: Path, size: int) -> None:
        self._size, self._is_hanging, self._is_medium_off = size, False, False
        self.mount, self._medium = mount, mount.with_suffix(".medium")
        self._image = self._medium / "image"
        for directory in (mount, self._medium):
            directory.mkdir()
        _mount_new(mount.with_suffix(".image"), self._medium, 2 * size)
        _mount_new(self._image, mount, size)

    def cut_power(self) -> None:
        """From now on nothing reaches the disk, and what was not flushed is lost."""
        if self._is_hanging:  # the blocked writes must fail, and not arrive late
            _shut_down(self._medium)
            self._is_medium_off = True
            self.resume()
        _shut_down(self.mount)

    def hang(self) -> None:
        """As with a real disk, the page cache still accepts writes, but every sync blocks until `resume`."""
        call("fsfreeze", "--freeze", self._medium)
        self._is_hanging = True

    def resume(self) -> None:
        if self._is_hanging:
            call("fsfreeze", "--unfreeze", self._medium)
            self._is_hanging = False

    def remount(self, *, wiped: bool = False) -> None:
        _unmount(self.mount)
        if self._is_medium_off:
            _unmount(self._medium)
            _mount(self.mount.with_suffix(".image"), self._medium)
            self._is_medium_off = False
        if wiped:
            _mount_new(self._image, self.mount, self._size)
        else:
            _mount(self._image, self.mount)


class Host:
    """The simulated host of a database member.

    `process`: the member's supervisor, not started yet. `name`: HOST:PORT.
    """

    def __init__(self, name: str, process: ClusterProcess, data_dir: Path, disk_bytes: int) -> None:
        self.name, self.process = name, process
        self.address = name.partition(":")[0]
        self.disk = Disk(data_dir, disk_bytes)
        self.cable = f"cable{ADDRESSES.index(self.address)}"
        holder = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec sleep infinity"], stdout=subprocess.PIPE)
        assert holder.stdout is not None
        holder.stdout.readline()
        self.inside = ["nsenter", f"--net=/proc/{holder.pid}/ns/net"]
        call("ip", "link", "add", self.cable, "type", "veth", "peer", "name", "eth0", "netns", str(holder.pid))
        call("ip", "link", "set", self.cable, "master", "switch", "up")
        for words in ("link set lo up", f"address add {self.address}/24 dev eth0", "link set eth0 up"):
            call(*self.inside, "ip", *words.split())
        process.command = [*self.inside, *process.command]

    def signal(self, which: signal.Signals) -> None:
        assert self.process.pid is not None
        signal_session(self.process.pid, which)

    def kill(self) -> None:
        self.signal(signal.SIGKILL)
        self.process.wait(30)
        self.signal(signal.SIGKILL)  # what was forked meanwhile

    def unplug(self) -> None:
        """Packets vanish, and neither end is notified."""
        call("ip", "link", "set", self.cable, "nomaster")

    def plug_in(self) -> None:
        call("ip", "link", "set", self.cable, "master", "switch")

    def isolate(self, how: str) -> None:
        """Start or end a network partition.

        `how`: add or delete. The other members become unreachable, but gateways still reach this one.
        """
        for other in set(ADDRESSES) - {self.address}:
            call(*self.inside, "ip", "route", how, "blackhole", other)

    def cut_power(self) -> None:
        self.unplug()
        self.disk.cut_power()
        self.kill()

    def shut_down(self) -> None:
        self.process.signal(signal.SIGTERM)
        wait_until(lambda: not self.process.alive(), _STOP_SECONDS_MAX, describe=self.process.last_line)
        assert self.process.ended() == 0, self.process.last_line()
        self.unplug()

    def limit_link(self, rate: str) -> None:
        """For what this host receives, in the notation of tc; "" for no limit."""
        queue = f"tbf rate {rate} burst 256kb latency 20ms" if rate else "pfifo limit 1000"
        call("tc", "qdisc", "replace", "dev", self.cable, "root", *queue.split())

    def boot(self, *, wiped: bool = False) -> None:
        self.disk.remount(wiped=wiped)
        self.plug_in()
        self.process.start()

    def connect(self) -> "pymysql.Connection":
        """As the member's administrator."""
        options = str(self.disk.mount / "client.cnf")
        return pymysql.connect(read_default_file=options, database="zapfs", autocommit=True, ssl_disabled=True)
