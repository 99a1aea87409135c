"""`python -m tests.chaos.resharding [--writes COUNT] [--seed N] [--buffer]`: the path of docs/reference/sharding.md
under load.

A cluster moves from MariaDB to one shard of Vitess. While clients write and background work runs, the shard is divided,
the cut-over is reversed and repeated, and a primary is killed. No acknowledged write may be lost, and no read stale.
The directory of a failed run is kept.
"""

import argparse
import shutil
import signal
import sys
import tempfile
from contextlib import closing
from pathlib import Path

from tests.chaos.resharding.installation import Installation
from tests.chaos.resharding.run import Run


def main() -> int:
    """Raises AssertionError if a check fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--writes", type=int, default=10_000, help="acknowledged conditional PUTs, at least")
    parser.add_argument("--seed", type=int, default=1, help="chooses the requests, and the shard that crashes")
    parser.add_argument("--clients", type=int, default=4, help="for each of the four ledger buckets")
    parser.add_argument("--buffer", action="store_true", help="vtgate holds queries during a cut-over")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are ended too
    root = Path(tempfile.mkdtemp(prefix="zapfs-resharding-"))
    print(f"in {root}", flush=True)
    with closing(Installation(root, options.buffer)) as installation:
        Run(installation, options.seed, options.writes, options.clients).run()
    shutil.rmtree(root)
    return 0


if __name__ == "__main__":
    sys.exit(main())
