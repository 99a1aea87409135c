"""How a command starts the node of this machine, waits for it, and reaches the admin API."""

import argparse
import os
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from app.cli.admin.client import AdminClient, RequestRefused, ServerUnavailable, connect
from app.cli.admin.node_commands import MACHINES_PATH
from app.cli.node import service
from app.cli.node.arguments import role_file
from app.cli.output import print_error
from app.config.settings import resolve_settings
from app.operations.node.data_dir import LOCK, CannotStart
from app.operations.node.node_directory import NodeDirectory

_POLL_SECONDS: Final = 2.0
_UNCHANGED_SECONDS_MAX: Final = 20 * 60  # a database may need 15 minutes to stop
_ATTEMPTS: Final = 5  # the roster can change between the manager's read and its command


def admin_client(root: Path) -> AdminClient:
    """As `zapfs admin` would connect on this machine. Raises CannotStart, ServerUnavailable, OSError."""
    local = resolve_settings({}, {}, role_file(root, "manager", "gateway"))
    return connect(argparse.Namespace(profile=None, endpoint=None, ca_file=None), local)


def change_roster(root: Path, action: str, content: dict[str, Any]) -> None:
    """Send a request below MACHINES_PATH. Raises RequestRefused, and as `admin_client`."""
    client = admin_client(root)
    for remaining in reversed(range(_ATTEMPTS)):
        try:
            client.request("POST", f"{MACHINES_PATH}/{action}", content)
        except RequestRefused as error:
            if isinstance(error, ServerUnavailable) or error.code == "Unavailable":
                raise RequestRefused(f"{error}. Run `zapfs admin check`, which shows the next step") from error
            if not (remaining and error.code == "ConcurrentModification"):
                raise
        else:
            return


def wait(why_unfinished: Callable[[], str]) -> None:
    """Print each new reason, until there is none. The admin API may be unavailable meanwhile. Raises CannotStart."""
    shown = ""
    shown_s = time.monotonic()
    while True:
        try:
            reason = why_unfinished()
        except ServerUnavailable:
            reason = "the cluster does not respond yet"
        if not reason:
            return
        if reason != shown:
            shown = reason
            shown_s = time.monotonic()
            print_error(f"waiting: {reason}")
        if time.monotonic() - shown_s > _UNCHANGED_SECONDS_MAX:
            raise CannotStart(f"not finished yet: {reason}. The change continues; repeat the command to wait for it")
        time.sleep(_POLL_SECONDS)


def start(directory: NodeDirectory) -> None:
    """Start the service, unless the node is running. Raises CannotStart if there is no service."""
    if _is_running(directory):
        return
    directory.status_file.unlink(missing_ok=True)
    if not service.start_installed(directory.root):
        raise CannotStart("the change is saved, and the next start of the node applies it. Run `zapfs node run`")


def _is_running(directory: NodeDirectory) -> bool:
    """Trying the lock could take it from a node that is restarting."""
    with suppress(FileNotFoundError, ProcessLookupError):
        pid = (directory.root / LOCK).read_text().strip()
        if pid.isdigit() and int(pid) != os.getpid():
            return b" node " in Path("/proc", pid, "cmdline").read_bytes().replace(b"\0", b" ")
    return False


def why_unready(directory: NodeDirectory) -> str:
    """Empty once all roles have been ready. Raises CannotStart if the node has stopped."""
    try:
        status = directory.status_file.read_text()
    except FileNotFoundError:
        status = "starting"
    if status and service.is_installed(directory.root) and service.has_failed():
        raise CannotStart(f"{service.UNIT} has stopped; `journalctl -u {service.UNIT}` shows why")
    return status
