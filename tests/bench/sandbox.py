"""Network, mount and process namespaces for one benchmark, and disks that exist only there. Requires root.

Everything that a benchmark starts or mounts in them ends with it.
"""

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from deploy.needs import PATH

ADDRESS = "10.99.0.1"
"""A second address of `lo`. Distributed MinIO rejects 127.0.0.1."""
DISK_BYTES = 16 << 30  # sparse
_ROOT_VARIABLE = "BENCH_SANDBOX"
_UNSHARE = ("unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")


def call(*command: str | Path) -> str:
    """The output of a command. Raises RuntimeError with its message."""
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"`{' '.join(map(str, command))}` failed: {done.stderr.strip()}")
    return done.stdout


def enter() -> Path:
    """Run this program again in new namespaces, and exit with its status. There, return an empty directory."""
    if _ROOT_VARIABLE in os.environ:
        call("ip", "link", "set", "lo", "up")
        call("ip", "address", "add", f"{ADDRESS}/32", "dev", "lo")
        return Path(os.environ[_ROOT_VARIABLE])
    if os.geteuid():
        sys.exit("This benchmark creates namespaces and loop devices. Run it as root.")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the directory is removed
    with tempfile.TemporaryDirectory(prefix="zapfs-bench-", dir="/var/tmp") as root:
        # A shell is the first process, which collects the orphans of killed servers.
        command = [*_UNSHARE, "bash", "-c", '"$@"; exit', "bash", sys.executable, *sys.orig_argv[1:]]
        sys.exit(subprocess.run(command, env=os.environ | {_ROOT_VARIABLE: root, "PATH": PATH}, check=False).returncode)


def format_image(image: Path, size: int = DISK_BYTES) -> None:
    """Create a sparse file with an ext4 file system that has no initialization left to do in the background."""
    with image.open("wb") as file:
        file.truncate(size)
    call("mkfs.ext4", "-q", "-b", "4096", "-E", "assume_storage_prezeroed=1", image)


@contextlib.contextmanager
def mounted(image: Path, mount: Path, *, direct: bool) -> Iterator[Path]:
    """The file system of an image on a loop device. `direct`: the image itself is not cached."""
    mount.mkdir()
    call("mount", "-o", "loop,noatime", image, mount)
    try:
        if direct:
            call("losetup", "--direct-io=on", call("findmnt", "--noheadings", "--output=SOURCE", mount).strip())
        yield mount
    finally:
        call("umount", "--lazy", mount)


@contextlib.contextmanager
def loop_disk(mount: Path) -> Iterator[Path]:
    """A new file system of its own, as a standby requires."""
    image = mount.with_suffix(".image")
    format_image(image)
    with mounted(image, mount, direct=True):
        yield mount
