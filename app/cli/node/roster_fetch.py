"""`python -m app.cli.node.roster_fetch DIR` saves the newest roster of the other managers, even without a leader."""

import sys
from pathlib import Path

from app.adapters.cluster.listed_managers import ask_for_rosters
from app.cli.node.arguments import role_file
from app.cli.output import print_error
from app.config.settings import resolve_settings
from app.core.cluster.machines import GRPC_PORT
from app.core.errors import StoreError
from app.operations.database.gateway_database import saved_state
from app.operations.node.node_directory import NodeDirectory
from roles.control.cluster_client import manager_access


def main(root: Path) -> int:
    """Returns the exit code."""
    file = role_file(root, "gateway", "file")
    if file is None:  # the machine has only just joined
        return 0
    directory = NodeDirectory(root)
    settings = resolve_settings({}, {}, file)
    try:
        saved = directory.read_roster()
        own_key = directory.read_record().public_key
        addresses = [voter.at(GRPC_PORT) for voter in saved.voters if voter.public_key != own_key]
        rosters = ask_for_rosters(manager_access(settings, addresses, saved_state(settings).cluster_id))
        newest = max((saved, *rosters), key=lambda roster: roster.revision)
        if newest is not saved:
            directory.write_roster(newest)
    except (StoreError, OSError, LookupError, TypeError, ValueError) as error:
        print_error(str(error))
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
