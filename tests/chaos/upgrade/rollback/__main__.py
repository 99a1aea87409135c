"""Upgrades from the latest release under a ledger, rolls back, upgrades again and finalizes.

Usage, as root: python -m tests.chaos.upgrade.rollback server|nodes|sites
"""

import argparse
import sys
from pathlib import Path

from tests.chaos.nodes import play, run_in_namespace
from tests.chaos.upgrade import releases
from tests.chaos.upgrade.rollback import nodes, server, sites


def _scenario(layout: str, root: Path) -> None:
    old = releases.unpack(releases.LATEST, root / "release")
    if layout == "server":
        server.run(root, old)
    elif layout == "nodes":
        nodes.run(root, old, root / "release")
    else:
        for first in sites.FIRST_SITES:
            (root / first).mkdir()
            sites.run(root / first, old, first)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("layout", choices=("server", "nodes", "sites"))
    layout = parser.parse_args().layout
    if (code := run_in_namespace(__package__)) is not None:
        return code
    play(lambda root: _scenario(layout, root))
    return 0


if __name__ == "__main__":
    sys.exit(main())
