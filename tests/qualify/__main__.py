"""`make qualify [FULL=1] [ONLY='NAME ...'] [DRY_RUN=1]`: runs the suites without a valid result, or the named ones.

Writes build/qualify/COMMIT/results.md. Exits with 0 if all suites passed, and with 3 if they only missed goals.
"""

import argparse
import sys

from tests.qualify.qualification import Qualification
from tests.qualify.suites import all_suites, default_suites
from tests.support.server import ROOT


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*")
    parser.add_argument("--s3-tests", default="../s3-tests", metavar="PATH")
    parser.add_argument("--full", action="store_true", help="all seeds, sizes and versions")
    parser.add_argument("--dry-run", action="store_true", help="show which suites would run, and why")
    options = parser.parse_args()
    suites = (all_suites if options.full else default_suites)(options.s3_tests)
    if unknown := set(options.names) - {name for suite in suites for name in (suite.name, suite.family)}:
        parser.error(f"unknown suite {min(unknown)}; choose from {', '.join(suite.name for suite in suites)}")
    qualification = Qualification(ROOT, suites, options.names)
    if options.dry_run:
        print(qualification.preview())
        return 0
    return qualification.run()


if __name__ == "__main__":
    sys.exit(main())
