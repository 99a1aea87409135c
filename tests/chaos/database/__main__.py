"""`python -m tests.chaos.database [--seed N] [--seeds COUNT] [--rounds COUNT]`: faults of the replicated database.

The writer is killed, frozen, partitioned, wiped or loses power, or all members lose power and one stays off, under
conditional writes, deduplicated uploads and garbage collection. No acknowledged write may be lost, no read stale, and
no chunk missing. The directory of a failed run is kept.
"""

import argparse
import shutil
import statistics
import sys
from functools import partial
from pathlib import Path

from tests.chaos.database.cluster import DatabaseCluster
from tests.chaos.database.hosts import run_inside
from tests.chaos.database.power_cuts import POWER_CUTS
from tests.chaos.database.run import FAULTS, Round, Run


def main() -> int:
    """Returns 1 if a check failed, or if writes paused for longer than --pause-max."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="the number of seeds, which share one cluster")
    parser.add_argument("--rounds", type=int, default=10, help="faults per seed")
    parser.add_argument("--only", action="extend", nargs="+", default=[], choices=FAULTS, help="these faults in turn")
    parser.add_argument("--pause-max", type=float, default=15.0, help="seconds, after the failure of one host")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.inside is None:
        run_inside("tests.chaos.database")
    print(f"in {options.inside}", flush=True)
    database, rounds = DatabaseCluster(options.inside), []
    with database.cluster:
        for seed in range(options.seed, options.seed + options.seeds):
            run = Run(database, seed, partial(print, flush=True))
            run.run(options.rounds, options.only)
            rounds += run.rounds
    shutil.rmtree(options.inside, ignore_errors=True)  # except for the mount points
    return _summarize(rounds, options.pause_max)


def _summarize(rounds: list[Round], pause_max: float) -> int:
    for fault in FAULTS:
        if pauses := [one.pause for one in rounds if one.fault == fault]:
            print(f"{fault}: {len(pauses)}, pause median {statistics.median(pauses):.1f} s, max {max(pauses):.1f} s")
    slow = [one for one in rounds if one.fault not in POWER_CUTS and one.pause > pause_max]
    print(f"{sum(one.is_failover for one in rounds)} failovers, nothing lost; {len(slow)} pauses above {pause_max:g} s")
    return int(bool(slow))


if __name__ == "__main__":
    sys.exit(main())
