"""A substitute for GitHub's runner: a container of a minimal Debian 12 on overlayfs, with a disk of its own."""

import os
import shutil
import subprocess
import tarfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from io import BytesIO
from pathlib import Path
from typing import IO

from tests.rollout import debian
from tests.rollout.engine import Engine, Place
from tests.support.server import ROOT
from tests.workflow.jobs import Job, Script

WORKSPACE = "/__w/zapfs/zapfs"
AUTHORITIES = Path("/usr/local/share/ca-certificates")
_DISK_BYTES = 40 * 10**9  # sparse, and larger than a runner's, so that an excess can be measured
_RUNNER_UID = 1001  # owns the directories that GitHub mounts into the container
_SHELL = ("bash", "--noprofile", "--norc", "-eo", "pipefail", "-c")
_AS_IN_THE_IMAGE = {
    "/etc/apt/sources.list": (
        "deb http://deb.debian.org/debian bookworm main\n"
        "deb http://deb.debian.org/debian bookworm-updates main\n"
        "deb http://deb.debian.org/debian-security bookworm-security main\n"
    ),
    "/etc/apt/apt.conf.d/docker-clean": 'DPkg::Post-Invoke { "rm -f /var/cache/apt/archives/*.deb"; };\n',
    "/usr/sbin/policy-rc.d": "#!/bin/sh\nexit 101\n",
}


def import_debian(engine: Engine, name: str, foreign: str = "", files: Mapping[str, str] | None = None) -> None:
    """An image like debian:12, with further `files`. Behind a proxy, it trusts what this machine trusts."""
    archive = engine.folder / "debian.tar"
    root = debian.root(debian.MINIMAL_12._replace(foreign=foreign))
    trusted = {str(path): path.read_text() for path in AUTHORITIES.glob("*.crt")}
    own = {**_AS_IN_THE_IMAGE, **trusted, **(files or {})}
    omitted = [f"--exclude=.{path}" for path in ("/var/cache/apt/*", "/var/lib/apt/lists/*", *own)]
    engine.call("tar", "--create", f"--file={archive}", f"--directory={root}", *omitted, ".")
    with tarfile.open(archive, "a") as added:
        for path, text in own.items():
            member = tarfile.TarInfo(f".{path}")
            member.size = len(text.encode())
            member.mode = 0o755 if text.startswith("#!") else 0o644
            added.addfile(member, BytesIO(text.encode()))
    path = "--change=ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
    engine.podman("import", path, *([f"--arch={foreign}"] if foreign else []), archive, name)
    archive.unlink()


class Machine:
    """The image, the container's files and volumes, and the checkout are all on `disk`."""

    def __init__(self, disk: Path, log: IO[str]) -> None:
        self._disk = disk
        self._log = log
        self._empty_bytes = shutil.disk_usage(disk).used
        self.peak_bytes = 0
        self.engine = Engine(Place(disk))
        self.workspace = disk / "workspace"

    def start(self, job: Job, files: Mapping[str, str]) -> None:
        """With the job's options. Unlike GitHub's, the container uses this machine's network."""
        import_debian(self.engine, "localhost/debian", files=files)
        home = self._disk / "home"
        for folder in (self.workspace, home):
            folder.mkdir()
            os.chown(folder, _RUNNER_UID, _RUNNER_UID)
        variables = {"CI": "true", "GITHUB_ACTIONS": "true", "HOME": "/github/home", **job.variables}
        self.engine.podman(
            *("run", "--detach", "--name=job", "--network=host", "--pids-limit=-1", "--pull=never", *job.options),
            *(f"--volume={self.workspace}:{WORKSPACE}", f"--volume={home}:/github/home", f"--workdir={WORKSPACE}"),
            *(*_as_options(variables), "localhost/debian", "tail", "-f", "/dev/null"),
        )

    def check_out(self, commit: str, depth: int) -> None:
        """In place of actions/checkout. Depth 0 is the whole history."""
        copy = self._disk / "checkout"  # git refuses a directory of another user
        self.engine.call("git", "init", "--quiet", copy)
        self.engine.call("git", "-C", copy, "fetch", f"--depth={depth}" if depth else "--tags", ROOT, commit)
        self.engine.call("git", "-C", copy, "checkout", "--quiet", commit)
        for entry in copy.iterdir():
            entry.rename(self.workspace / entry.name)

    def run(self, script: Script) -> int:
        """Returns the exit code. The disk's use is sampled five times a second."""
        command = ["podman", "exec", *_as_options(script.variables), "job", *_SHELL, script.text]
        streams = {"stdin": subprocess.DEVNULL, "stdout": self._log, "stderr": self._log}
        step = subprocess.Popen(command, env=self.engine.environment, **streams)
        while True:
            self.peak_bytes = max(self.peak_bytes, shutil.disk_usage(self._disk).used - self._empty_bytes)
            try:
                return step.wait(0.2)
            except subprocess.TimeoutExpired:
                continue


def _as_options(variables: Mapping[str, str]) -> list[str]:
    return [f"--env={name}={value}" for name, value in variables.items()]


@contextmanager
def new_machine(folder: Path, log: IO[str]) -> Iterator[Machine]:
    image, disk = folder / "disk.img", folder / "disk"
    disk.mkdir()
    with image.open("wb") as file:
        file.truncate(_DISK_BYTES)
    with ExitStack() as made:
        subprocess.run(["mkfs.ext4", "-q", image], check=True)
        subprocess.run(["mount", "-o", "loop,discard", image, disk], check=True)
        made.callback(subprocess.run, ["umount", "--recursive", "--lazy", disk], check=True)
        machine = Machine(disk, log)
        made.callback(machine.engine.remove)
        yield machine
