"""A QEMU guest with Debian's kernel and OpenZFS. It is emulated, has no network, and cannot write to this machine."""

import hashlib
import json
import shlex
import shutil
import struct
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.support.fetched import fetched_once
from tests.support.server import ROOT

_BUILD = Path(__file__).with_name("build.sh")
_INIT = Path(__file__).with_name("init.sh")
_DISK_BYTES = 4 << 30
# Given a whole disk, zpool would partition it and wait for udev.
_PARTITION_TABLE = struct.pack("<450xB3xII48xH", 0x83, 2_048, _DISK_BYTES // 512 - 2_048, 0xAA55)
_STATUS = "exit status "
_QEMU = "qemu-system-x86_64 -accel tcg -cpu Nehalem -smp 1 -m 4096 -nodefaults -display none -no-reboot -serial stdio"


def built_system() -> Path:
    """The output of build.sh. A changed script gets a new directory. Needs root for the first call."""
    with fetched_once(f"openzfs-{hashlib.sha256(_BUILD.read_bytes()).hexdigest()[:12]}") as (place, is_complete):
        if not is_complete:
            _build(place)
    return place / "guest"


def _build(place: Path) -> None:
    with tempfile.TemporaryDirectory(dir=place) as directory:
        root = Path(directory, "root")
        subprocess.run(["debootstrap", "--variant=minbase", "--components=main,contrib", "bookworm", root], check=True)
        shutil.copy(_BUILD, root)
        isolated = ["unshare", "--mount", "--pid", "--fork", "--kill-child", f"--mount-proc={root}/proc"]
        subprocess.run([*isolated, "chroot", root, "sh", _BUILD.name], check=True)
        shutil.copytree(root / "guest", place / "guest", symlinks=True, dirs_exist_ok=True)


class Guest:
    """Has one partition, /dev/vda1. Sees /usr, Python, the checkout and `shared` under their own paths."""

    def __init__(self, directory: Path, shared: Sequence[Path] = ()) -> None:
        self._directory = directory
        self._system = built_system()
        wanted = {Path("/usr"), ROOT, Path(sys.prefix), Path(sys.base_prefix), *shared}
        self._shares = sorted(path for path in wanted if wanted.isdisjoint(path.parents))
        self._process: subprocess.Popen[str] | None = None
        with (directory / "disk").open("wb") as disk:
            disk.write(_PARTITION_TABLE)
            disk.truncate(_DISK_BYTES)
        self._write_initramfs()

    def _write_initramfs(self) -> None:
        files = shutil.copytree(self._system / "initramfs", self._directory / "files", symlinks=True)
        shutil.copy(_INIT, files / "init")
        (files / "shares").write_text("".join(f"share{number} {path}\n" for number, path in enumerate(self._shares)))
        subprocess.run(["sh", "-c", "find . | ./busybox cpio -o -H newc > ../initramfs"], cwd=files, check=True)

    def boot(self) -> None:
        command = [*_QEMU.split(), "-kernel", str(self._system / "vmlinuz")]
        command += ["-initrd", str(self._directory / "initramfs")]
        command += ["-append", "console=ttyS0 loglevel=3 panic=-1 mitigations=off"]
        command += ["-drive", f"file={self._directory / 'disk'},format=raw,if=virtio,cache=unsafe"]
        for number, path in enumerate(self._shares):
            options = f"path={path},mount_tag=share{number},security_model=none,readonly=on,multidevs=remap"
            command += ["-virtfs", f"local,{options}"]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, errors="replace")
        self._output()

    def cut_power(self) -> None:
        """Only what the guest has written to its disk remains."""
        if self._process is not None:
            self._process.kill()
            self._process.communicate()
            self._process = None

    def run(self, command: str) -> str:
        """The output of a line of shell. Fails the test if its exit status is not 0."""
        self._process.stdin.write(f"{command}\n")
        self._process.stdin.flush()
        return self._output()

    def call(self, scenario: str, *arguments: object, tree: Path = ROOT) -> Any:
        """The result of "MODULE:FUNCTION" in this package. `tree`: the directory of the package `app`."""
        python = ["env", f"PYTHONPATH={tree}", sys.executable, "-P", "-m", "tests.zfs"]
        return json.loads(
            self.run(shlex.join([*python, f"tests.zfs.{scenario}", json.dumps(arguments)])).splitlines()[-1]
        )

    def _output(self) -> str:
        lines = []
        for line in self._process.stdout:
            if line.startswith(_STATUS):
                assert line == f"{_STATUS}0\n", "".join([*lines, line])
                return "".join(lines).strip()
            lines.append(line)
        raise AssertionError(f"the guest has stopped:\n{''.join(lines)}")
