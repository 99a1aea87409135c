"""Disks that hang, refuse writes or lose their mount: `python -m tests.chaos.mounted_disks [--seeds N] [--first SEED]`.

As tests/chaos/disks.py, but each disk is a file system of its own, mounted from a file. It needs root.

- A frozen file system: every write to it waits, and so does whoever waits for the write.
- A file system with errors: the kernel makes it read-only, as after errors of a real disk.
- A mount that is taken away while files in it are open.
"""

import contextlib
import random
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from tests.chaos.crash import BUCKET, ROUND_SECONDS, Violation, main
from tests.chaos.disks import DISKS, DiskLoss
from tests.chaos.ledger import lines_of
from tests.support.server import Server

DISK_BYTES = 4 << 30  # sparse
RESPONSE_SECONDS_MAX = 120.0


def call(*command: str | Path) -> None:
    subprocess.run(command, check=True, capture_output=True)


class MountedDiskLoss(DiskLoss):
    """One seeded run. The disks are unmounted at its end."""

    def run(self) -> str:
        with self._mounted():
            return super().run()

    @contextlib.contextmanager
    def _mounted(self) -> Iterator[None]:
        mounts = [self.root / f"mount-{number}" for number in range(DISKS)]
        try:
            for mount in mounts:
                mount.mkdir()
                self._mount(mount)
            yield
        finally:
            for mount in mounts:
                subprocess.run(["fsfreeze", "--unfreeze", mount], capture_output=True)
                subprocess.run(["umount", "--lazy", mount], capture_output=True)

    def _mount(self, mount: Path) -> None:
        """A new, empty file system."""
        image = mount.with_suffix(f".{time.monotonic_ns()}")
        with image.open("wb") as file:
            file.truncate(DISK_BYTES)
        call("mkfs.ext4", "-q", "-E", "lazy_itable_init=1", image)
        call("mount", "-o", "loop,errors=remount-ro", image, mount)
        (mount / "zapfs").mkdir()

    def _disks(self) -> list[Path]:
        return [self.root / f"mount-{number}" / "zapfs" for number in range(DISKS)]

    def _lose(self, server: Server, dice: random.Random, disk: Path, number: int) -> str:
        mount = disk.parent
        way = dice.choice((self._freeze, self._break, self._take_away))
        with self._writers(server, number) as paths:
            time.sleep(dice.uniform(*ROUND_SECONDS))
            way(mount)
            time.sleep(dice.uniform(*ROUND_SECONDS))
        for path in paths:
            self.model.replay(lines_of(path))
        self._wait_for_responses(server)
        self._check(server)
        if way == self._freeze:
            call("fsfreeze", "--unfreeze", mount)
        else:
            subprocess.run(["umount", "--lazy", mount], capture_output=True)
            self._mount(mount)
            self._replace(server, disk)
        self._wait_until_full(server)
        return way.__name__[1:]

    def _wait_for_responses(self, server: Server) -> None:
        """When the database's disk hangs, the server begins again on another one."""
        deadline = time.monotonic() + RESPONSE_SECONDS_MAX
        while True:
            try:
                if server.raw().call("GET", f"/{BUCKET}?max-keys=1").status == 200:
                    return
            except OSError:
                pass
            if time.monotonic() > deadline:
                raise Violation(f"seed {self.seed}: no answer\n{server.log_tail(20)}")
            time.sleep(1)

    @staticmethod
    def _freeze(mount: Path) -> None:
        call("fsfreeze", "--freeze", mount)

    @staticmethod
    def _break(mount: Path) -> None:
        device = subprocess.run(
            ["findmnt", "--noheadings", "--output=SOURCE", mount], check=True, capture_output=True, text=True
        ).stdout.strip()
        Path("/sys/fs/ext4", Path(device).name, "trigger_fs_error").write_text("broken by a test")

    @staticmethod
    def _take_away(mount: Path) -> None:
        call("umount", "--lazy", mount)


if __name__ == "__main__":
    sys.exit(main(kind=MountedDiskLoss, rounds=DISKS))
