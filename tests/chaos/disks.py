"""Disks taken away by force under load: `python -m tests.chaos.disks [--seeds N] [--first SEED]`.

In each round one disk of a server that has four is lost in one of several ways, the server is perhaps killed, and the
disk is put back or replaced by an empty one. Every key must be in a state its ledger allows while the disk is
unreachable. Redundancy must be full again after it, and at the end `zapfs fsck` must find nothing unreadable.
"""

import random
import shutil
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from app.cli.admin.client import AdminClient, AdminCredentials
from tests.chaos.crash import BUCKET, ROUND_SECONDS, STACKED, Crash, Violation, main
from tests.chaos.ledger import lines_of
from tests.support.disk_server import remove_in_use
from tests.support.server import Server

DISKS = 4
KILL_RATIO = 0.5
HEALED_SECONDS_MAX = 240.0


@dataclass(slots=True)
class DiskLoss(Crash):
    """One seeded run."""

    def run(self) -> str:
        """All rounds and the final check; a line of what was done. Raises Violation."""
        dice = random.Random(f"disks/{self.seed}")
        disks = self._disks()
        server = Server(
            self.root / "data",
            dev=True,
            arguments=["--devices", ",".join(map(str, disks))],
            environment={"ZAPFS_GC_GRACE_S": "1", "ZAPFS_GC_INTERVAL_S": "1", "ZAPFS_HEAL_BYTES_PER_S": str(1 << 30)},
        )
        lines = []
        try:
            server.start()
            locked = {"x-amz-bucket-object-lock-enabled": "true"}
            for bucket, headers in ((BUCKET, {}), (STACKED, locked)):
                response = server.raw().call("PUT", f"/{bucket}", b"", headers)
                assert response.status == 200, response.body
            dice.shuffle(disks)
            for number in range(self.rounds):
                lines.append(self._lose(server, dice, disks[number % DISKS], number))
            server.stop()
            self._fsck(server)
        finally:
            server.close()
        return f"seed {self.seed}: {', '.join(lines)}; {self.model.acknowledged} acknowledged changes, all as allowed"

    def _disks(self) -> list[Path]:
        """The directories of the disks."""
        return [self.root / f"disk-{number}" for number in range(DISKS)]

    def _lose(self, server: Server, dice: random.Random, disk: Path, number: int) -> str:
        """Writers at work while a disk is lost; reads without it; and full redundancy with it or a new one."""
        way = dice.choice((self._unmount, self._truncate, self._empty))
        away = disk.with_suffix(".away")
        with self._writers(server, number) as paths:
            time.sleep(dice.uniform(*ROUND_SECONDS))
            way(disk, away)
            time.sleep(dice.uniform(*ROUND_SECONDS))
            killed = dice.random() < KILL_RATIO
            if killed:
                server.kill()
                self.kills += 1
        for path in paths:
            self.model.replay(lines_of(path))
        if killed:
            server.start()
        self._check(server)
        returns = away.exists() and dice.random() < 0.5
        if disk.exists():
            remove_in_use(disk)
        if returns:
            away.rename(disk)
        else:
            disk.mkdir()
            self._replace(server, disk)
        self._wait_until_full(server)
        shutil.rmtree(away, ignore_errors=True)
        return f"{way.__name__[1:]}{', killed' if killed else ''}, {'returned' if returns else 'replaced'}"

    # --- ways to lose a disk

    @staticmethod
    def _unmount(disk: Path, away: Path) -> None:
        """The directory is gone at once, as after a forced unmount."""
        disk.rename(away)

    @staticmethod
    def _empty(disk: Path, away: Path) -> None:
        """An empty mount point is in its place."""
        disk.rename(away)
        disk.mkdir()

    @staticmethod
    def _truncate(disk: Path, away: Path) -> None:
        """Its segment files are cut in the middle, and it continues."""
        for segment in (disk / "segments").glob("*.seg"):
            with segment.open("r+b") as file:
                file.truncate(segment.stat().st_size // 2 // 4096 * 4096)

    # --- and to repair it

    def _replace(self, server: Server, disk: Path) -> None:
        """An operator's command, once the server has noticed that the disk is gone."""
        deadline = time.monotonic() + 30
        while True:
            try:
                server.admin("disk", "replace", str(disk))
            except AssertionError as refused:
                if time.monotonic() > deadline:
                    raise Violation(f"seed {self.seed}: {refused}") from None
                time.sleep(0.5)
            else:
                return

    def _wait_until_full(self, server: Server) -> None:
        root = AdminCredentials(server.credentials.access_key, server.credentials.secret_key)
        client = AdminClient(f"http://127.0.0.1:{server.admin_port}", root, "us-east-1")
        deadline = time.monotonic() + HEALED_SECONDS_MAX
        while True:
            status = client.request("GET", "/v1/cluster")
            if status["healed"]:
                return
            if time.monotonic() > deadline:
                raise Violation(f"seed {self.seed}: not healed: {status['not_healed_because']}\n{server.log_tail(20)}")
            time.sleep(0.5)


if __name__ == "__main__":
    sys.exit(main(kind=DiskLoss, rounds=DISKS))
