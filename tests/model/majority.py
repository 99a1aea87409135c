"""`python -m tests.model.majority [--small]`: checks majority.pml with spin. Needs spin, gcc and 3 GB of memory.

The complete rule must have no error, and the rule without any one safeguard must have one. FORKS and EARLY_LABEL are
not listed: they matter only for `continue-without`, which is not modelled.
"""

import argparse
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

MODEL = Path(__file__).with_suffix(".pml")


class Bounds(NamedTuple):
    """The definitions of one run."""

    without: str = "NOTHING"
    generations: int = 2
    writes: int = 1
    wipes: int = 0
    upgrade: int = 0


SMALL = (
    *(Bounds(name) for name in ("CONFIRMATION", "PROMISE", "FLOOR", "SET_ASIDE", "HONEST_DISK")),
    *(Bounds(name, generations=3) for name in ("PLEDGE", "SEAL")),
    *(Bounds(name, wipes=1) for name in ("NO_VOTE", "ASK_ALL")),
    Bounds("OLD_GATEWAYS", upgrade=1),
    Bounds("SAME_BRANCH", writes=2),
    Bounds("GENERATION", generations=3, writes=2),
    Bounds(writes=2, wipes=1),
    Bounds(writes=2, upgrade=1),
)
LARGE = (Bounds(generations=3, writes=2), Bounds(generations=3, wipes=1))


def check(bounds: Bounds, directory: Path) -> tuple[bool, str]:
    """Whether the outcome is the expected one, and a line that describes it."""
    shutil.copy(MODEL, directory)
    definitions = [f"-D{name.upper()}={value}" for name, value in bounds._asdict().items()]
    flags = ["-O1", "-w", "-DSAFETY", "-DNOREDUCE", "-DNOFAIR", "-DHC4", "-DMEMLIM=7000"]
    for command in ["spin", *definitions, "-a", MODEL.name], ["gcc", *flags, "-o", "pan", "pan.c"]:
        subprocess.run(command, cwd=directory, check=True, stdout=subprocess.DEVNULL)
    output = subprocess.run(["./pan", "-m200000", "-w27", "-n"], cwd=directory, capture_output=True, text=True).stdout
    found = re.findall(r"violated .{1,50}|errors: \d+|[\d.e+]+ states, stored|too small|MEMLIM", output)
    is_complete = "errors: 0" in found and "too small" not in found and "MEMLIM" not in found
    is_expected = is_complete if bounds.without == "NOTHING" else "assertion violated" in output
    return is_expected, f"{'ok' if is_expected else 'FAILED'} {bounds}: {'; '.join(found)}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--small", action="store_true", help="omit the two runs that take minutes")
    failures = 0
    with tempfile.TemporaryDirectory(prefix="zapfs-model-") as directory:
        for bounds in SMALL if parser.parse_args().small else SMALL + LARGE:
            is_expected, line = check(bounds, Path(directory))
            failures += not is_expected
            print(line, flush=True)
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
