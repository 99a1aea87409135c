"""`zapfs backup promote`. Functions raise RequestRefused."""

import argparse
import time
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import urlencode

from app.backup.rules.promotion import RECENT
from app.cli.admin.client import AdminClient, RequestRefused
from app.cli.output import format_harm, format_json, print_error, print_lines
from app.core.harm import parse_kinds

_PATH: Final = "/v1/server-backups"
_WAIT_SECONDS_MAX: Final = 180  # above the lifetime of a heartbeat at a destination without versions
_POLL_SECONDS: Final = 5
_DONE: Final = "backup promote: done. Create a backup, then update the recovery file"
_UNSCHEDULED: Final = (
    "warning: no backups are scheduled. Set server_backup_to and restart; the recovery file has the original's "
    "destination, credentials and retention settings. Under `zapfs node`, run the `zapfs node configure` command that "
    "the restore printed instead"
)


def run(client: AdminClient, given: argparse.Namespace) -> int:
    """Returns the exit code. Raises ValueError too."""
    options = {"allow": ",".join(parse_kinds(given.allow or ())), "force": "true" if given.force else ""}
    query = urlencode({name: value for name, value in options.items() if value})
    query = query and f"?{query}"
    try:
        preview = client.request("GET", f"{_PATH}/promotion{query}")
    except RequestRefused as error:
        if error.code != "NoSuchPath":
            raise
        return _promote_unchecked(client, given)
    if not (given.dry_run or given.force) and all(harm["allowed"] for harm in preview["harm"]):
        preview = _await_silence(client, query, preview)
    if not given.json:
        print_lines([f"original: {preview['original']}: {preview['evidence']}", *format_harm(preview["harm"])])
    if given.dry_run:
        print_lines([format_json(preview) if given.json else "dry run, nothing was changed"])
        if preview["refusal"]:
            print_error(f"the command would be refused: {preview['refusal']}")
        return int(bool(preview["refusal"]))
    client.request("POST", f"{_PATH}/promote{query}")
    print_lines([format_json(preview) if given.json else _DONE])
    if not preview["scheduled"]:
        print_error(_UNSCHEDULED)
    return 0


def _await_silence(client: AdminClient, query: str, preview: Mapping[str, Any]) -> Mapping[str, Any]:
    """Soon after a real loss, only time shows that the heartbeat has ended."""
    has_announced = False
    deadline = time.monotonic() + _WAIT_SECONDS_MAX
    while preview["original"] == RECENT and time.monotonic() + preview["retry_after_s"] <= deadline:
        if not has_announced:
            print_error(
                f"waiting up to {preview['retry_after_s']} s to see whether the original is still running, because "
                f"{preview['evidence']}. --force skips this check"
            )
            has_announced = True
        time.sleep(min(_POLL_SECONDS, preview["retry_after_s"]))
        preview = client.request("GET", f"{_PATH}/promotion{query}")
    return preview


def _promote_unchecked(client: AdminClient, given: argparse.Namespace) -> int:
    """A node of 0.4.0 promotes without any check."""
    client.request("GET", _PATH)  # a manager of 0.4.0 refuses this too
    if given.dry_run or not given.force:
        print_error(
            "nothing was changed: this node runs an older release, which cannot check whether the original is "
            "running. Upgrade it, or use --force without --dry-run"
        )
        return 1
    client.request("POST", f"{_PATH}/promote")
    print_lines(["{}" if given.json else _DONE])
    return 0
