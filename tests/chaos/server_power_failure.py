"""Power failures under a loaded server: `python -m tests.chaos.server_power_failure [--seeds N]`. Needs root.

As the crash test, but the server's file systems lose everything that was not synced after each kill. With an odd seed,
the server has one disk. With an even one, it also has two devices with standbys, on file systems of their own.
"""

import sys
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path

from tests.chaos.accidents.sandbox import run_in_sandbox
from tests.chaos.crash import SETTINGS, Crash, main
from tests.support.committer import sharing_server
from tests.support.server import Server
from tests.support.storage.loop_disk import LoopDisk

_DISK_BYTES = 2 << 30  # sparse


@dataclass(slots=True)
class _OnLoopDisks(Crash):
    disks: list[LoopDisk] = field(default_factory=list)

    def _server(self) -> Server:
        data_dir, *devices = (disk.path for disk in self.disks)
        arguments = ["--devices", ",".join(map(str, devices))] if devices else []
        return sharing_server(data_dir, arguments=arguments, environment=SETTINGS)

    def _after_kill(self) -> None:
        for disk in self.disks:
            disk.fail_power()


def _survive(directory: Path, seed: int, rounds: int) -> str:
    names = ["data"] if seed % 2 else ["data", "a", "b"]
    with ExitStack() as stack:
        disks = [stack.enter_context(closing(LoopDisk(directory / name, _DISK_BYTES))) for name in names]
        return _OnLoopDisks(seed, directory, rounds, disks=disks).run()


class PowerFailure(Crash):
    """One seeded run, in a sandbox: a mount namespace of another program would keep public mounts shut down."""

    def run(self) -> str:
        """See Crash.run."""
        return str(run_in_sandbox(_survive, self.root, self.seed, self.rounds))


if __name__ == "__main__":
    sys.exit(main(kind=PowerFailure))
