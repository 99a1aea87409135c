"""What must succeed before the gateway of a machine starts: a server's takeover, the schema migration, and the
pause of garbage collection after `continue-alone`.

The node runs `python -m app.cli.node.preparation DIR` until it succeeds. Each step finds out whether it is done.
"""

import argparse
import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path

from app.backup.procedures.sql_loading import SqlTarget
from app.cli import maintenance
from app.cli.admin.client import RequestRefused, connect
from app.cli.admin.state_restore import RESTORE
from app.cli.backup.database import move_from_sqlite
from app.cli.output import print_error
from app.config.settings import Settings, resolve_settings
from app.core.cluster.machines import ALONE_REASON
from app.core.errors import StoreError
from app.core.garbage_collection import Pause
from app.operations.clock import now_ms
from app.operations.database.gateway_database import saved_state
from app.operations.node.credentials import SHOWN_FILE
from app.operations.node.data_dir import CannotStart, DataDir, inspect_data_dir
from app.operations.node.node_directory import NodeDirectory
from app.operations.storage import stores
from app.runtime.presence import exists
from app.services.background.pauses import add_pause


def main(root: Path) -> int:
    """Returns the exit code."""
    gateway = resolve_settings({}, {}, root / "gateway.toml")
    try:
        record = NodeDirectory(root).read_record()
        if record.server:
            server = replace(gateway, data_dir=Path(record.server), devices=record.devices)
            _restore_control_state(resolve_settings({}, {}, root / "manager.toml"), server.data_dir)
            # The manager generated these root credentials, and the server's accounts have replaced them.
            (DataDir(root / "manager").secrets / SHOWN_FILE).unlink(missing_ok=True)
            is_moved = exists(DataDir(server.data_dir).database_moved) and not SqlTarget(server).is_loading()
            if not is_moved and move_from_sqlite(server):
                return 1
    except (CannotStart, RequestRefused, StoreError, OSError, ValueError) as error:
        print_error(f"the server cannot be taken over yet: {error}")
        return 1
    return maintenance.migrate(gateway) or (_pause_collection(gateway) if record.needs_pause else 0)


def _pause_collection(gateway: Settings) -> int:
    """The database may lack the newest objects, whose data would look like garbage."""
    try:
        with closing(stores.open_metadata(gateway)) as store:
            add_pause(store, Pause(ALONE_REASON, now_ms(), lifecycle=True))
    except StoreError as error:
        print_error(f"garbage collection cannot be paused yet: {error}")
        return 1
    return 0


def _restore_control_state(manager: Settings, server: Path) -> None:
    if saved_state(manager).restored:
        return
    with inspect_data_dir(server) as is_stopped:
        if not is_stopped:
            raise CannotStart(f"{server} is in use; stop the server")
        client = connect(argparse.Namespace(profile=None, endpoint=None, ca_file=None), manager)
        client.request_bytes(RESTORE.method, RESTORE.path, RESTORE.reads(server))
    if not saved_state(manager).restored:
        raise CannotStart("the manager has not confirmed the server's control state")


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
