"""Today's server beside that of an earlier commit, measured in turn.

    python -m tests.bench.versions [--commit 4eb2e79] [--rounds 7] [--seconds 0.8] [--only "GET 4 KiB"] [--workers 2]
                                   [--disks /disks/a,/disks/b,/disks/c,/disks/d]

With `--disks` each server has a device on each of these file systems, and with them the standbys of its database.

CPU is that of all processes of a server for one request. Ratios are of today's version to the earlier one.
"""

import argparse
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from tests.bench.machine import load_average, processor
from tests.bench.turns import ALL_STEPS, STEPS, Found, Side, in_turn
from tests.chaos.upgrade.releases import FIRST, unpack
from tests.support.server import Server
from tests.support.wire.signer import Credentials

KEYS = Credentials("AKIABENCHBENCHBENCH0", "bench-secret-bench-secret-bench-secret-0")
HEAD = "| | requests/s | relative to baseline | CPU | relative to baseline | p99 | baseline p99 |"


def table(found: Iterator[tuple[str, list[Found]]]) -> Iterator[str]:
    """A line for each step, as it is measured."""
    yield HEAD
    yield "|---|---|---|---|---|---|---|"
    for name, (before, now) in found:
        ratio = now.rate / before.rate
        yield (
            f"| {name} | {now.rate:,.0f} | {ratio:.2f} | {now.cpu_us:,.0f} µs | {now.cpu_us / before.cpu_us:.2f} "
            f"| {now.p99_s * 1000:.0f} ms | {before.p99_s * 1000:.0f} ms |"
        )


def devices(disks: list[Path], name: str) -> list[str]:
    """The arguments of a server with a device on each disk."""
    return ["--devices", ",".join(str(disk / name) for disk in disks)] if disks else []


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--commit", default=FIRST)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=0.8)
    parser.add_argument("--workers", type=int, default=2)
    parser.add_argument("--only", action="append", choices=[*ALL_STEPS], help="can be repeated")
    parser.add_argument("--disks", default="", help="directories on different file systems, separated by commas")
    options = parser.parse_args()
    with ExitStack() as made:
        root, *disks = (
            Path(made.enter_context(tempfile.TemporaryDirectory(dir=parent)))
            for parent in ("/var/tmp", *filter(None, options.disks.split(",")))
        )
        (root / "program").mkdir()
        program = unpack(options.commit, root / "program")
        old = Server(
            root / "old", workers=options.workers, credentials=KEYS, zapfs=program, arguments=devices(disks, "old")
        )
        new = Server(root / "new", workers=options.workers, credentials=KEYS, arguments=devices(disks, "new"))
        with old, new:
            versions = [Side(server, options.seconds) for server in (old, new)]
            print(f"{processor()}, load {load_average()}, {options.workers} workers, baseline: {options.commit}")
            for line in table(in_turn(versions, options.only or [*STEPS], options.rounds)):
                print(line, flush=True)


if __name__ == "__main__":
    main()
