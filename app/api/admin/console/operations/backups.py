"""The page of backups. Restoring needs a stopped server, so it is left to the commands. Manual: docs/backup.md"""

from collections.abc import Mapping
from typing import Any

from app.api.admin.console.context import ConsoleContext
from app.api.admin.console.operations.forms import chosen_action, if_permitted, refusals_shown_on, text


def is_visible(console: ConsoleContext) -> bool:
    """Whether the user may see a part of the page."""
    return console.may("ListBackups") or (not console.parts.cluster and console.may("GetServerBackupStatus"))


def with_attempts(status: Mapping[str, Any]) -> dict[str, Any]:
    """The status of server backups with `failure`, the error of the last attempt. The API's `last_ms` covers only the
    scheduled destination, so without one it is that of the last manual backup since the server started."""
    ended = [job for job in status["jobs"] if job["kind"] == "backup" and job["state"] != "running"]
    manual_ms = next((job["started_ms"] for job in ended if job["state"] == "done"), 0)
    return {
        **status,
        "last_ms": status["last_ms"] if status["destination"] else manual_ms,
        "failure": ended[0]["error"] if ended else "",
    }


def show_backups(console: ConsoleContext) -> Any:
    """A server has backups and checkpoints, a cluster has backups of its database, and both of the control state."""
    cluster = console.parts.cluster
    server = None if cluster else if_permitted(console, "/v1/server-backups")
    return console.page(
        "operations/backups.html",
        server=server and with_attempts(server),
        checkpoints=None if cluster else if_permitted(console, "/v1/checkpoints"),
        cluster=if_permitted(console, "/v1/cluster") if cluster else None,
        control=if_permitted(console, "/v1/backups"),
    )


@refusals_shown_on(show_backups)
def change_backups(console: ConsoleContext) -> Any:
    """Start a backup or a checkpoint, or cancel a backup. The page then shows the progress and the result."""
    action = chosen_action("backup", "checkpoint", "cancel")
    if action == "backup":
        console.admin("POST", "/v1/server-backups", {"destination": text("destination")})
    else:
        console.admin("POST", "/v1/checkpoints" if action == "checkpoint" else "/v1/server-backups/cancel")
    return console.go("/console/backups")
