"""`make qualify [FULL=1] [ONLY='NAME ...']`: runs the suites without a result for this commit, or the named ones.

Writes build/qualify/COMMIT/results.md. Exits with 0 if all suites passed, and with 3 if they only missed goals.
"""

import argparse
import subprocess
import sys

from tests.qualify import results
from tests.qualify.suites import Suite, all_suites, default_suites
from tests.support.server import ROOT


def clean_commit() -> str:
    """Exits if the files differ from the commit."""
    if subprocess.check_output(["git", "status", "--porcelain"], cwd=ROOT):
        sys.exit("make: the checkout has uncommitted changes, so results would not describe a commit. Commit them")
    return subprocess.check_output(["git", "rev-parse", "--short=8", "HEAD"], cwd=ROOT, text=True).strip()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*")
    parser.add_argument("--s3-tests", default="../s3-tests", metavar="PATH")
    parser.add_argument("--full", action="store_true", help="all seeds, sizes and versions")
    options = parser.parse_args()
    suites = (all_suites if options.full else default_suites)(options.s3_tests)
    folder = ROOT / "build/qualify" / clean_commit()
    if unknown := set(options.names) - {name for suite in suites for name in (suite.name, suite.family)}:
        parser.error(f"unknown suite {min(unknown)}; choose from {', '.join(suite.name for suite in suites)}")
    folder.mkdir(parents=True, exist_ok=True)

    def is_wanted(suite: Suite) -> bool:
        is_named = suite.name in options.names or suite.family in options.names
        return is_named if options.names else not results.attempts(folder, suite)

    def announce(suite: Suite) -> None:
        if clean_commit() != folder.name:
            sys.exit("make: the commit has changed. Run `make qualify` again")
        print(f"make: running {suite.name}; its output is in {folder / suite.name}.log", flush=True)

    try:
        results.run(folder, [suite for suite in suites if is_wanted(suite) and not suite.obstacle()], announce)
    finally:
        (folder / "results.md").write_text(table := results.table(folder, suites))
        print(table)
    return results.exit_code(folder, suites)


if __name__ == "__main__":
    sys.exit(main())
