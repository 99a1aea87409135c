"""Observes the committer of a running server, and makes workers use it."""

import re
import urllib.request
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.support.server import ZAPFS, Server
from tests.support.waiting import wait_until

WORKERS = 8
METRICS_TOKEN = "token-of-the-committer-tests-0123456789"
ALWAYS_SHARING = (*ZAPFS[:-1], "tests.support.always_sharing")


def sharing_server(data_dir: Path, workers: int = WORKERS, **settings: Any) -> Server:
    """A server whose workers send every write that they can to its committer."""
    return Server(data_dir, workers=workers, dev=True, zapfs=ALWAYS_SHARING, **settings)


def shared_writes(admin_url: str, outcome: str = "committed") -> int:
    """The requests to the committer with this outcome since the server's start; 0 if it has none. A server that is not
    in development mode must have METRICS_TOKEN."""
    request = urllib.request.Request(f"{admin_url}/metrics", headers={"Authorization": f"Bearer {METRICS_TOKEN}"})
    with urllib.request.urlopen(request, timeout=60) as response:
        text = response.read().decode()
    found = re.search(rf'^zapfs_committer_requests_total{{outcome="{outcome}"}} (.*)', text, re.MULTILINE)
    return int(float(found[1])) if found else 0


def wait_for_committer(data_dir: Path) -> None:
    """A server is ready without it."""
    wait_until((data_dir / "run/committer").exists)


def committer_pid(server: Server) -> int | None:
    """None while the server has no committer."""
    for pid in server.pids():
        with suppress(OSError):  # it has ended
            if re.search(rb"zapfs-committer|roles\.committer", Path(f"/proc/{pid}/cmdline").read_bytes()):
                return pid
    return None


def always_sharing(store: Any) -> Any:
    """Make a SqliteStore in this process send every write that it can, even if that saves no time."""
    store._database.payoff.is_positive = lambda: True
    return store
