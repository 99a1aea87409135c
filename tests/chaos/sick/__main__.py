"""`python -m tests.chaos.sick [--seed N] [--seeds COUNT] [--load-minutes M] [--link-rate R]`: a sick machine.

Each seed injects one fault. Ten consecutive seeds cover five faults on a follower and on the database's writer. Up to
five seeds share a cluster; more would wait long for the growing backoff. The directory of a failed seed is kept.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

from deploy.needs import PATH
from tests.chaos.database.hosts import IN_NAMESPACES
from tests.chaos.sick.machines import Machines
from tests.chaos.sick.run import Run

_SEEDS_PER_CLUSTER = 5


def main() -> int:
    """Returns 1 if a seed failed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="the number of seeds")
    parser.add_argument("--untimed", action="store_true", help="report the pause and the rate, but do not limit them")
    parser.add_argument("--load-minutes", type=float, help="heavy load without faults; no machine may be excluded")
    parser.add_argument("--clients", type=int, default=24, help="of the heavy load")
    parser.add_argument("--link-rate", help="such as 100mbit; the load then fills the limited link of one machine")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.inside is not None:
        _run_seeds(options)
        return 0
    failed = []
    seed, end = options.seed, options.seed + options.seeds
    while seed < end:
        root = Path(tempfile.mkdtemp(prefix=f"zapfs-sick-{seed}-"))
        count = min(_SEEDS_PER_CLUSTER, end - seed)
        own = ["--seed", str(seed), "--seeds", str(count), "--inside", str(root)]
        command = [*IN_NAMESPACES, sys.executable, "-m", __package__, *sys.argv[1:], *own]
        code = subprocess.run(command, env=os.environ | {"PATH": PATH}, check=False).returncode
        seed += len(list(root.glob("passed-*")))
        if code:
            failed.append(seed)
            print(f"seed {seed} FAILED, see {root}", flush=True)
            seed += 1
        else:
            shutil.rmtree(root)
    print(f"{options.seeds - len(failed)} of {options.seeds} seeds clean" + (f", failed: {failed}" if failed else ""))
    return int(bool(failed))


def _run_seeds(options: argparse.Namespace) -> None:
    machines = Machines(options.inside)
    links = machines.limit_links(options.link_rate) if options.link_rate else None
    with machines.cluster:
        for seed in range(options.seed, options.seed + options.seeds):
            run = Run(machines, seed, not options.untimed, partial(print, flush=True))
            if links is not None:
                run.run_with_full_link(links, (options.load_minutes or 1.5) * 60)
            elif options.load_minutes:
                run.run_without_faults(options.load_minutes * 60, options.clients)
            else:
                run.run()
            (options.inside / f"passed-{seed}").touch()


if __name__ == "__main__":
    sys.exit(main())
