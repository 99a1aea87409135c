"""`python -m tests.chaos.upgrade [--sqlite | --single]`: a cluster of the first release brought to today's under load.

Prints each step, failed requests with and without retries, and the longest call of a client.
"""

import argparse
import shutil
import sys
import tempfile
from functools import partial
from pathlib import Path

from app.cli.serve.local_cluster import ClusterSize
from tests.chaos.upgrade import releases, single
from tests.chaos.upgrade.rolling import Plan, upgrade


def main() -> int:
    """1 when something was lost, wrong, or failed in spite of retries."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--release", default=releases.FIRST, help="the commit to begin with")
    parser.add_argument("--sqlite", action="store_true", help="one gateway on SQLite instead of two on MariaDB")
    parser.add_argument("--managers", type=int, default=3)
    parser.add_argument("--hosts", type=int, default=3)
    parser.add_argument("--clients", type=int, default=4)
    parser.add_argument("--single", action="store_true", help="a single machine instead of a cluster")
    parser.add_argument("--keys", type=int, default=0, help="that are in the single machine's database before")
    options = parser.parse_args()
    root = Path(tempfile.mkdtemp(prefix="zapfs-upgrade-"))
    zapfs = releases.unpack(options.release, root / "release")
    size = ClusterSize(options.managers, 1 if options.sqlite else 2, options.hosts, 1)
    say = partial(print, flush=True)
    if options.single:
        outcome = single.upgrade(root / "single", options.keys, zapfs, say)
    else:
        outcome = upgrade(root / "cluster", Plan(size, not options.sqlite, clients=options.clients), zapfs, say)
    print(f"default retries: {outcome.patient.describe()}\nwithout retries: {outcome.once.describe()}")
    if faults := outcome.faults():
        print(*faults, f"FAILED, see {root}", sep="\n")
        return 1
    shutil.rmtree(root)
    return 0


if __name__ == "__main__":
    sys.exit(main())
