"""`python -m tests.faults [SUBJECT[/NAME]...]`: inserts each deliberate fault, and requires that its test fails.

The test must belong to the gate, and pass without the fault. The checkout is not changed. System tests need root.
"""

import argparse
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.faults.table import Fault, all_faults
from tests.faults.trial import Trial
from tests.support.server import ROOT


def main() -> int:
    faults = all_faults()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="SUBJECT[/NAME]", help="all by default")
    names = set(parser.parse_args().names)
    if unknown := names.difference(*((fault.subject, fault.title) for fault in faults)):
        parser.error(f"tests/faults has no {', '.join(sorted(unknown))}")
    chosen = [fault for fault in faults if not names or names & {fault.subject, fault.title}]
    with tempfile.TemporaryDirectory(prefix="zapfs-faults-") as root:
        return check(Trial.of_checkout(ROOT, Path(root)), chosen)


def check(trial: Trial, faults: Sequence[Fault]) -> int:
    """Prints a line for each fault, and returns the exit code."""
    suites = trial.suites_of(sorted({fault.test for fault in faults}))
    for suite in sorted(set(suites.values())):
        if (done := trial.run(suite, *(test for test in suites if suites[test] == suite))).returncode:
            print(f"{done.stdout}\nThese tests fail without any fault, so their failures would prove nothing.")
            return 1
    caught = 0
    for fault in faults:
        if fault.test not in suites:
            print(f"MISSED {fault.title}: the gate does not run {fault.test}", flush=True)
        elif failure := trial.failure_with(fault, suites[fault.test]):
            caught += 1
            print(f"caught {fault.title}: {failure[:100]}", flush=True)
        else:
            print(f"MISSED {fault.title}: {fault.test} does not notice it", flush=True)
    print(f"{caught} of {len(faults)} faults were caught by tests of the gate")
    return int(caught < len(faults))


if __name__ == "__main__":
    sys.exit(main())
