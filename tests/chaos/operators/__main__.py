"""Seeded sequences of documented commands and faults on a server (odd seeds) or a cluster (even seeds).

A seed chooses the steps; the timing is the machine's, so a failed seed may need several tries to fail again."""

import argparse
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.chaos.operators.invariants import COMPLETED, INVARIANTS
from tests.chaos.operators.plans import plan_of
from tests.chaos.operators.scenario import run_plan
from tests.chaos.upgrade import releases
from tests.support.server import ROOT


def main() -> int:
    """Run the seeds; 1 if one failed."""
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.operators", description=__doc__)
    parser.add_argument("seeds", nargs="*", type=int, default=range(1, 141), help="default: 1 to 140")
    parser.add_argument("--jobs", type=int, default=4, help="seeds that run at the same time")
    parser.add_argument("--release", metavar="COMMIT", help="default: this tree")
    options = parser.parse_args()
    directory, release = Path(tempfile.mkdtemp(prefix="zapfs-operators-")), ROOT
    if options.release:
        release = directory / "release"
        releases.unpack(options.release, release)
    print(f"stories and logs: {directory}", flush=True)
    with ThreadPoolExecutor(options.jobs) as pool:
        outcomes = list(pool.map(lambda seed: _run(seed, directory / str(seed), release), options.seeds))
    for invariant in INVARIANTS:
        print(f"{sum(invariant in each for each in outcomes):4} violations: {invariant}")
    print(f"{sum(not each for each in outcomes)} of {len(outcomes)} seeds passed")
    return int(any(outcomes))


def _run(seed: int, directory: Path, release: Path) -> dict[str, str]:
    plan = plan_of(seed)
    try:
        violations = run_plan(plan, directory, release)
    except AssertionError as error:
        violations = {COMPLETED: str(error)}
    lines = [f"seed {seed} {'FAILED' if violations else 'ok'}: {plan.layout}; {', '.join(plan.steps)}"]
    print(
        "\n    ".join([*lines, *(f"{invariant}: {evidence}" for invariant, evidence in violations.items())]), flush=True
    )
    return violations


if __name__ == "__main__":
    sys.exit(main())
