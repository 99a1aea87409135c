"""Seeded accidents with the files of ZapFS. A seed chooses the layout, file, accident and moment; the timing is the
machine's, so a failed seed may need several tries to fail again."""

import argparse
import shutil
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.chaos.accidents.damage import ACCIDENTS
from tests.chaos.accidents.kinds import KINDS
from tests.chaos.accidents.layouts import CLUSTER, FOUR_DISKS, ONE_DISK
from tests.chaos.accidents.scenario import INVARIANTS, MOMENTS, Outcome, Plan, plan_of
from tests.chaos.accidents.suite import BROKEN, Suite
from tests.chaos.upgrade import releases
from tests.support.server import ROOT


def main() -> int:
    """Run the seeds; 1 if one failed."""
    options = _parse()
    fixed = {name: value for name in Plan._fields[1:] if (value := getattr(options, name))}
    plans = [plan_of(seed)._replace(**fixed) for seed in range(options.first, options.first + options.seeds)]
    directory = Path(tempfile.mkdtemp(prefix="zapfs-accidents-"))
    release = Path(options.release).resolve()
    if not release.is_dir():
        release = directory / "release"
        releases.unpack(options.release, release)
    suite = Suite(directory, release)
    print(f"logs of failed seeds: {directory}", flush=True)
    pool = ThreadPoolExecutor(options.jobs)
    try:
        outcomes = dict(zip(plans, pool.map(lambda plan: _report(plan, suite.run(plan)), plans), strict=True))
    finally:
        pool.shutdown(cancel_futures=True)
        suite.close()
        shutil.rmtree(directory / "release", ignore_errors=True)
    if _summarize(outcomes):
        return 1
    shutil.rmtree(directory)
    return 0


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.accidents", description=__doc__)
    parser.add_argument("--first", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=10, help="number of seeds")
    parser.add_argument("--jobs", type=int, default=1, help="seeds that run at the same time")
    parser.add_argument("--release", default=str(ROOT), metavar="DIR_OR_COMMIT", help="default: this tree")
    choices = {"layout": (ONE_DISK, FOUR_DISKS, CLUSTER), "moment": MOMENTS, "kind": KINDS, "accident": ACCIDENTS}
    for name, values in choices.items():
        parser.add_argument(f"--{name}", choices=values, help="instead of the seed's choice")
    options = parser.parse_args()
    if min(options.seeds, options.jobs) < 1:
        parser.error("--seeds and --jobs must be 1 or more")
    return options


def _report(plan: Plan, outcome: Outcome) -> Outcome:
    verdict = "FAILED" if outcome.violations else "ok"
    lines = [f"seed {plan.seed} {verdict}: {plan.layout}, {plan.moment}; {'; '.join(outcome.story)}"]
    lines += [f"    allowed: {window}" for window in outcome.windows]
    lines += [f"    {invariant}: {evidence}" for invariant, evidence in outcome.violations.items()]
    print("\n".join(lines), flush=True)
    return outcome


def _summarize(outcomes: dict[Plan, Outcome]) -> bool:
    """Returns whether a seed failed."""
    failed = [plan.seed for plan, outcome in outcomes.items() if outcome.violations]
    for invariant in (*INVARIANTS, BROKEN):
        print(f"{sum(invariant in each.violations for each in outcomes.values()):4} {invariant}")
    for window, count in Counter(window for each in outcomes.values() for window in each.windows).items():
        print(f"{count:4} allowed: {window}")
    print(f"collection: {dict(sum((Counter(each.collected) for each in outcomes.values()), Counter()))}")
    print(f"kinds not hit: {', '.join(sorted(set(KINDS) - {each.kind for each in outcomes.values()})) or 'none'}")
    print(f"CPU: {sum(each.cpu_seconds for each in outcomes.values()) / len(outcomes):.1f} s per seed")
    print(f"{len(outcomes) - len(failed)} of {len(outcomes)} seeds passed" + (f"; failed: {failed}" if failed else ""))
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
