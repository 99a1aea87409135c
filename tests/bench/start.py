"""Time from the command to the first successful request, compared with an earlier commit.

    python -m tests.bench.start [--commit 87e6b5d] [--rounds 15] [--workers 2]

The request is a signed CreateBucket. "Ready" is the first 200 from /ready on the admin port. Each round starts both
versions in turn, on a new data directory and again on the same one. The table has medians.
"""

import argparse
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from tests.bench.machine import load_average, processor
from tests.chaos.upgrade.releases import unpack
from tests.support.ports import free_port
from tests.support.server import ROOT, ZAPFS, Server
from tests.support.waiting import wait_until


def measure(server: Server, bucket: str) -> dict[str, float]:
    """Seconds until each event of one start."""

    def seconds_until(request: Callable[[], int]) -> float:
        def succeeds() -> bool:
            with suppress(OSError):
                return request() == 200
            return False

        wait_until(succeeds, describe=server.log_tail, interval_s=0.005)
        return time.perf_counter() - started

    server = replace(server, s3_port=free_port(), admin_port=free_port())
    started = time.perf_counter()
    server._launch()
    with server:
        first = seconds_until(lambda: server.raw().call("PUT", f"/{bucket}").status)
        ready = seconds_until(lambda: server.admin_get("/ready")[0])
        server.stop()
    return {"first request": first, "ready": ready}


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--commit", default="87e6b5d")
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--workers", type=int, default=2)
    options = parser.parse_args()
    found: dict[str, tuple[list[float], list[float]]] = defaultdict(lambda: ([], []))
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        root = Path(name)
        programs = unpack(options.commit, root / "program"), ("env", f"PYTHONPATH={ROOT}", *ZAPFS)
        for number in range(options.rounds + 1):
            for side, program in enumerate(programs):
                server = Server(root / f"data-{side}-{number}", workers=options.workers, dev=True, zapfs=program)
                for kind in ("new", "existing"):
                    for event, seconds in measure(server, kind).items():
                        if number:  # the first round compiles the source
                            found[f"{kind} directory, {event}"][side].append(seconds)
    print(f"{processor()}, load {load_average()}, {options.workers} workers, baseline: {options.commit}")
    print("| | seconds | baseline | relative to baseline |\n|---|---|---|---|")
    for name, sides in found.items():
        before, now = map(statistics.median, sides)
        print(f"| {name} | {now:.2f} | {before:.2f} | {now / before:.2f} |")


if __name__ == "__main__":
    main()
