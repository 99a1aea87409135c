"""Hosts that systemd-nspawn boots over one Debian root, on a bridge in a network namespace without a way out.

Everything of a run is below one folder and has the run's name, so a run that was killed is removed by the next one.
"""

import contextlib
import os
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from tests.rollout import debian

RUNS: Final = Path(tempfile.gettempdir(), "zapfs-rollout")
CGROUPS: Final = [
    place
    for place in (Path("/sys/fs/cgroup"), Path("/sys/fs/cgroup/systemd"), Path("/sys/fs/cgroup/unified"))
    if (place / "cgroup.procs").exists()
]
"""Of systemd's hierarchy: one of version 2, or those of both versions."""
USER: Final = "debian"
"""Logs in by the run's key and may use sudo, as on a provider's image. So may root."""
BOOT_SECONDS_MAX: Final = 120
STOP_SECONDS_MAX: Final = 40
FSTAB_UNIT: Final = (
    "[Unit]\nDefaultDependencies=no\nBefore=local-fs.target\n[Service]\nType=oneshot\nExecStart=-/bin/mount --all\n"
)
"""In a container, systemd ignores the block devices in /etc/fstab, which a real host mounts when it boots."""


def call(*command: str | Path, check: bool = True) -> str:
    """Output of a command on this machine. RuntimeError has its errors."""
    done = subprocess.run([str(each) for each in command], capture_output=True, text=True, check=False)
    if check and done.returncode != 0:
        raise RuntimeError(f"`{shlex.join(str(each) for each in command)}` failed: {done.stdout}{done.stderr}")
    return done.stdout


@dataclass
class Host:
    """One host. Its disk survives `stop` and `kill`; `start` boots it again."""

    run: "Run"
    number: int
    disks: list[str] = field(default_factory=list)
    """Block devices without anything on them, as this host sees them."""

    @property
    def name(self) -> str:
        return f"h{self.number}"

    @property
    def address(self) -> str:
        return f"10.77.0.{10 + self.number}"

    @property
    def folder(self) -> Path:
        return self.run.folder / self.name

    @property
    def root(self) -> Path:
        """The root file system, mounted also while the host is down."""
        return self.folder / "root"

    def make(self, disks: int, disk_bytes: int, system: debian.System) -> None:
        """What a fresh host has: a name, an address, ssh keys, a user."""
        for part in ("upper", "work", "root"):
            (self.folder / part).mkdir(parents=True)
        layers = f"lowerdir={debian.root(system)},upperdir={self.folder / 'upper'},workdir={self.folder / 'work'}"
        call("mount", "-t", "overlay", "overlay", "-o", layers, self.root)
        self._write("etc/hostname", f"{self.name}\n")
        self._write("etc/hosts", f"127.0.0.1 localhost\n127.0.1.1 {self.name}\n")
        network = f"[Match]\nName=host0\n[Network]\nAddress={self.address}/24\nLinkLocalAddressing=no\n"
        self._write("etc/systemd/network/10-host0.network", network)
        call("systemctl", f"--root={self.root}", "enable", "systemd-networkd")
        call("systemctl", f"--root={self.root}", "disable", *system.services)
        key = self.root / "etc/ssh/ssh_host_ed25519_key"
        call("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
        with self.run.known_hosts.open("a") as known:
            known.write(f"{self.address} {key.with_suffix('.pub').read_text()}")
        call("useradd", f"--root={self.root}", "--create-home", "--shell=/bin/bash", USER)
        self._write(f"etc/sudoers.d/{USER}", f"{USER} ALL=(ALL) NOPASSWD: ALL\n", 0o440)
        for home, owner in (("root", 0), (f"home/{USER}", (self.root / "home" / USER).stat().st_uid)):
            keys = self._write(f"{home}/.ssh/authorized_keys", self.run.key.with_suffix(".pub").read_text(), 0o600)
            for path in (keys.parent, keys):
                os.chown(path, owner, owner)
        self._write("etc/systemd/system/fstab.service", FSTAB_UNIT)
        self._write("etc/systemd/system/local-fs.target.d/fstab.conf", "[Unit]\nWants=fstab.service\n")
        for number in range(disks):
            image = self.folder / f"disk-{number}"
            with image.open("wb") as file:
                file.truncate(disk_bytes)
            self.disks.append(call("losetup", "--find", "--show", image).strip())

    def _write(self, name: str, text: str, mode: int = 0o644) -> Path:
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(mode)
        return path

    def start(self) -> None:
        """Boots; `Run.wait` returns when ssh responds."""
        moves = []
        for place in CGROUPS:
            group = place / self.run.name / self.name
            group.mkdir(parents=True, exist_ok=True)
            moves.append(f"echo $$ > {group}/cgroup.procs; ")
        nspawn = [
            *("systemd-nspawn", "--quiet", "--boot", "--keep-unit", "--register=no", f"--machine={self.name}"),
            *(f"--directory={self.root}", "--network-bridge=br0", "--link-journal=no", "--resolv-conf=off"),
            *("--timezone=off", "--console=read-only", *(f"--bind={disk}" for disk in self.disks)),
        ]
        # A session of its own, without a parent here: Ctrl-C is for the tests, which then stop their hosts.
        console = shlex.quote(str(self.folder / "console"))
        boot = f"{''.join(moves)}exec {shlex.join([*self.run.inside, *nspawn])}"
        command = f"setsid sh -c {shlex.quote(boot)} </dev/null >>{console} 2>&1 & echo $!"
        (self.folder / "pid").write_text(call("env", "SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1", "sh", "-c", command))

    def stop(self) -> None:
        """An orderly end, as by `poweroff`."""
        pid = self._pid()
        if pid is not None:
            os.kill(pid, signal.SIGTERM)
        if not self._ends_within(STOP_SECONDS_MAX):
            self.kill()

    def kill(self) -> None:
        """A power cut for the processes and the network. Data that was written but not flushed survives."""
        # Otherwise the peers would see the kernel close the connections of the killed processes.
        self.run.call("ip", "link", "delete", f"vb-{self.name}", check=False)
        for pid in self._processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        if not self._ends_within(STOP_SECONDS_MAX):
            raise RuntimeError(f"host {self.name} does not end")

    def _pid(self) -> int | None:
        """Of this host's systemd-nspawn; not of a process that got its number later."""
        try:
            pid = int((self.folder / "pid").read_text())
            line = Path(f"/proc/{pid}/cmdline").read_bytes().decode()
        except (FileNotFoundError, ProcessLookupError, ValueError):
            return None
        return pid if str(self.root) in line else None

    def _processes(self) -> list[int]:
        """All of the host's, with its systemd-nspawn."""
        groups = [place / self.run.name / self.name for place in CGROUPS]
        return [int(pid) for group in groups for file in group.rglob("cgroup.procs") for pid in _lines(file)]

    def _ends_within(self, seconds: float) -> bool:
        end = time.monotonic() + seconds
        while self._pid() is not None or self._processes():
            if time.monotonic() > end:
                return False
            time.sleep(0.1)
        return True

    def remove(self) -> None:
        """Its disks, mounts and cgroups too; of a host that a killed run left as well."""
        self.kill()
        call("umount", "--recursive", "--lazy", self.root, check=False)
        for image in self.folder.glob("disk-*"):
            for line in call("losetup", "--associated", image).splitlines():
                call("losetup", "--detach", line.partition(":")[0])
        for place in CGROUPS:
            group = place / self.run.name / self.name
            for folder in sorted([group, *group.rglob("*/")], reverse=True):
                if folder.is_dir():
                    folder.rmdir()
        shutil.rmtree(self.folder)

    def download(self, *words: str) -> None:
        """Fetch what `apt-get WORDS` needs into the host's cache, from outside, because the host has no route to
        Debian's archive. The packages are also kept for other hosts."""
        cached = debian.cache_directory() / "packages"
        (cached / "partial").mkdir(parents=True, exist_ok=True)
        archives = self.root / "var/cache/apt/archives"
        options = {"Dir": self.root, "Dir::Cache::Archives": cached, "APT::Sandbox::User": "root"}
        configuration = self.folder / "apt.conf"  # read before the directory of this machine's settings
        configuration.write_text("".join(f'{name} "{value}";\n' for name, value in options.items()))
        apt = ("flock", cached, "env", f"APT_CONFIG={configuration}", "apt-get", "--quiet", "--yes")
        call(*apt, "update", "--error-on=any")
        listed = call(*apt, "--print-uris", f"--option=Dir::Cache::Archives={archives}", *words)
        call(*apt, "--download-only", *words)
        for name in re.findall(r"^'http\S+' (\S+)", listed, re.MULTILINE):
            shutil.copy(cached / name, archives)

    def ssh(self, command: str, *, check: bool = True) -> str:
        """Output of a shell command that root runs on the host."""
        return self.run.call("ssh", *self.run.ssh_options, f"root@{self.address}", command, check=check)


class Run:
    """The hosts of one run, their network and the key that opens them."""

    def __init__(self, name: str) -> None:
        """Removes what an earlier run of this name left."""
        self.name = f"rollout-{name}"
        self.folder = RUNS / name
        self.remove()
        self._make()

    @classmethod
    def existing(cls, name: str) -> "Run":
        """A run that another process began, with its hosts."""
        run = cls.__new__(cls)
        run.name, run.folder = f"rollout-{name}", RUNS / name
        return run

    @property
    def hosts(self) -> list[Host]:
        """Ordered by number."""
        found = []
        for folder in sorted(self.folder.glob("h*[0-9]"), key=lambda path: int(path.name[1:])):
            loops = [
                call("losetup", "--associated", image).partition(":")[0] for image in sorted(folder.glob("disk-*"))
            ]
            found.append(Host(self, int(folder.name[1:]), loops))
        return found

    @property
    def key(self) -> Path:
        return self.folder / "key"

    @property
    def known_hosts(self) -> Path:
        return self.folder / "known_hosts"

    @property
    def ssh_options(self) -> tuple[str, ...]:
        known = f"UserKnownHostsFile={self.known_hosts}"
        return ("-i", str(self.key), "-o", known, "-o", "IdentitiesOnly=yes", "-o", "ConnectTimeout=10", "-F", "none")

    @property
    def inside(self) -> tuple[str, ...]:
        """Begins a command that runs in the network of the hosts, where this machine is 10.77.0.1."""
        return ("nsenter", f"--net=/run/netns/{self.name}")

    def _make(self) -> None:
        self.folder.mkdir(parents=True, mode=0o700)
        call("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", self.name, "-f", self.key)
        self.known_hosts.touch()
        call("ip", "netns", "add", self.name)
        for command in (
            "ip link set lo up",
            "ip link add br0 type bridge",
            "ip addr add 10.77.0.1/24 dev br0",
            "ip link set br0 up",
        ):
            self.call(*command.split())

    def boot(
        self, count: int, *, disks: int = 0, disk_bytes: int = 4 << 30, system: debian.System = debian.PREPARED
    ) -> list[Host]:
        """Fresh hosts, in addition to those there are. Returns when ssh responds on each."""
        first = max((host.number for host in self.hosts), default=0) + 1
        booted = [Host(self, number) for number in range(first, first + count)]
        for host in booted:
            host.make(disks, disk_bytes, system)
            host.start()
        self.wait(booted)
        return booted

    def kill(self, hosts: Sequence[Host]) -> None:
        """A power cut of several hosts at the same moment."""
        self.call("ip", "link", "set", "br0", "down")
        for host in hosts:
            host.kill()
        self.call("ip", "link", "set", "br0", "up")

    def wait(self, hosts: Sequence[Host]) -> None:
        """Returns when systemd has finished booting on each of them."""
        end = time.monotonic() + BOOT_SECONDS_MAX
        for host in hosts:
            while "running" not in (state := host.ssh("systemctl is-system-running --wait", check=False)):
                if "degraded" in state:
                    raise RuntimeError(f"{host.name} booted with failures: {host.ssh('systemctl --failed')}")
                if time.monotonic() > end:
                    raise RuntimeError(f"{host.name} does not answer; its console: {host.folder / 'console'}")
                time.sleep(0.3)

    def call(self, *command: str | Path, check: bool = True) -> str:
        """Output of a command of this machine that runs in the hosts' network."""
        return call(*self.inside, *command, check=check)

    def remove(self) -> None:
        """Leaves nothing of the run."""
        for host in self.hosts:
            host.remove()
        for place in CGROUPS:
            if (place / self.name).exists():
                (place / self.name).rmdir()
        if Path("/run/netns", self.name).exists():
            call("ip", "netns", "delete", self.name)
        # podman mounts its storage again while it cleans up behind a container.
        end = time.monotonic() + STOP_SECONDS_MAX
        while self.folder.exists():
            for mount in reversed(_mounts_below(self.folder)):
                call("umount", "--lazy", mount, check=False)
            shutil.rmtree(self.folder, ignore_errors=time.monotonic() < end)


def remove_abandoned() -> None:
    """Removes runs that are named after a process, when that process has ended."""
    for folder in RUNS.glob("test-*"):
        if not Path("/proc", folder.name.removeprefix("test-")).exists():
            Run.existing(folder.name).remove()


def _mounts_below(folder: Path) -> list[Path]:
    """In the order in which they were mounted."""
    mounts = [Path(line.split()[1]) for line in Path("/proc/mounts").read_text().splitlines()]
    return [mount for mount in mounts if mount.is_relative_to(folder)]


def _lines(file: Path) -> list[str]:
    try:
        return file.read_text().split()
    except OSError:  # the group went away
        return []
