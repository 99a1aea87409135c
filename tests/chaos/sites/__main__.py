"""Runs seeds in batches: `python -m tests.chaos.sites --first 1 --seeds 500 [--source CHECKOUT]`.

Each seed combines versioning, encryption, object lock, lifecycle rules, replication, a tier and a migration at random,
uses every writing operation, and breaks the connections to its remotes. At rest, replicas have converged, deleted data
has stayed deleted, no protection is weaker, and the status is clean only if all of that holds. A seed fixes the
operations and faults, but not their timing relative to background work.
"""

import argparse
import sys
import tempfile
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.chaos.sites.run import Run
from tests.chaos.sites.servers import started
from tests.support.server import ROOT

BATCH = 25


def run_batch(root: Path, seeds: Sequence[int], source: Path = ROOT) -> tuple[list[str], Counter[str]]:
    """Run seeds concurrently on new servers. Returns a report for each one that failed, and the operations done."""
    with started(root, source) as sites, ThreadPoolExecutor(len(seeds)) as pool:
        runs = [Run(sites, seed) for seed in seeds]
        found = list(pool.map(Run.violations, runs))
    reports = [
        "\n  ".join((f"seed {seed}: {run.plan}", *sorted(set(violations)), "steps: " + "; ".join(run.log)))
        for seed, run, violations in zip(seeds, runs, found, strict=True)
        if violations
    ]
    return reports, sum((run.done for run in runs), Counter[str]())


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=1)
    parser.add_argument("--seeds", type=int, default=BATCH)
    parser.add_argument("--source", type=Path, default=ROOT, help="the checkout whose servers are tested")
    parser.add_argument("--keep", type=Path, help="a directory in which data and logs are kept")
    given = parser.parse_args()
    failed, done, end = 0, Counter[str](), given.first + given.seeds
    for first in range(given.first, end, BATCH):
        seeds = range(first, min(first + BATCH, end))
        with tempfile.TemporaryDirectory() as scratch:
            reports, counts = run_batch((given.keep or Path(scratch)) / str(first), seeds, given.source.resolve())
        failed, done = failed + len(reports), done + counts
        print(*reports, f"seeds {first} to {seeds[-1]}: {len(reports)} failed", sep="\n", flush=True)
    print(f"{given.seeds - failed} of {given.seeds} seeds passed; operations: {dict(sorted(done.items()))}")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
