"""Changes the machines of `zapfs node` under a ledger, and kills one side after each step.

Usage, as root: python -m tests.chaos.nodes [--scenario NAME] [--victim joiner|cluster|none] [--defaults]
"""

import argparse
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

from deploy.needs import PATH
from tests.chaos import node_joins, node_moves, node_repairs, node_settings, node_system_disk, node_upgrade
from tests.chaos.node_cluster import say
from tests.support.cluster.node_machines import DEFAULTS_VARIABLE

_IN_NAMESPACE = "_CHAOS_IN_NAMESPACE"
SCENARIOS = {
    "joins": node_joins.joins,
    "settings": node_settings.shared_settings,
    "rotation": node_settings.rotation,
    "single-rotations": node_settings.single_rotations,
    "addresses": node_moves.new_addresses,
    "survivor": node_moves.last_survivor,
    "system-disk": node_system_disk.full_system_disk,
    "long-outage": node_repairs.long_outage,
    "data-disk": node_repairs.replaced_disk,
    "upgrade": node_upgrade.upgrade,
}


def play(scenario: Callable[[Path], None]) -> None:
    root = Path(tempfile.mkdtemp(prefix="zapfs-nodes-"))
    say(f"the logs are in {root}")
    scenario(root)
    subprocess.run(["rm", "-r", root], check=True)  # kept after a failure


def run_in_namespace(module: str, **variables: str) -> int | None:
    """Run this command again with its own network and mounts, and return its exit code. None if it has them."""
    if _IN_NAMESPACE in os.environ:
        return None
    isolated = "unshare", "--net", "--mount", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"
    environment = os.environ | {_IN_NAMESPACE: "1", "PATH": PATH, **variables}
    return subprocess.run(
        [*isolated, sys.executable, "-m", module, *sys.argv[1:]], env=environment, check=False
    ).returncode


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--victim", action="append", choices=("joiner", "cluster", "none"))
    parser.add_argument("--scenario", action="append", choices=SCENARIOS)
    parser.add_argument("--defaults", action="store_true", help="use the default timers and sizes")
    given = parser.parse_args()
    if (code := run_in_namespace(__spec__.name, **{DEFAULTS_VARIABLE: "1" if given.defaults else ""})) is not None:
        return code
    for name in given.scenario or SCENARIOS:
        say(f"scenario: {name}")
        if name == "joins":
            for victim in given.victim or ("joiner", "cluster"):
                play(partial(node_joins.joins, victim=victim))
        else:
            play(SCENARIOS[name])
    return 0


if __name__ == "__main__":
    sys.exit(main())
