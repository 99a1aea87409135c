"""The page of backups. Restoring needs a stopped server, so it is left to the commands. Manual: docs/backup.md"""

from collections.abc import Mapping
from typing import Any

from app.api.admin.console.operations.forms import chosen_action, if_permitted, refusals_shown_on, text
from app.api.admin.console.visit import Visit


def is_visible(visit: Visit) -> bool:
    """Whether the user may see a part of the page."""
    return visit.may("ListBackups") or (not visit.parts.cluster and visit.may("GetServerBackupStatus"))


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


def show_backups(visit: Visit) -> Any:
    """A server has backups and checkpoints, a cluster has backups of its database, and both of the control state."""
    cluster = visit.parts.cluster
    server = None if cluster else if_permitted(visit, "/v1/server-backups")
    return visit.page(
        "operations/backups.html",
        server=server and with_attempts(server),
        checkpoints=None if cluster else if_permitted(visit, "/v1/checkpoints"),
        cluster=if_permitted(visit, "/v1/cluster") if cluster else None,
        control=if_permitted(visit, "/v1/backups"),
    )


@refusals_shown_on(show_backups)
def change_backups(visit: Visit) -> Any:
    """Start a backup or a checkpoint, or cancel a backup. The page then shows the progress and the result."""
    action = chosen_action("backup", "checkpoint", "cancel")
    if action == "backup":
        visit.admin("POST", "/v1/server-backups", {"destination": text("destination")})
    else:
        visit.admin("POST", "/v1/checkpoints" if action == "checkpoint" else "/v1/server-backups/cancel")
    return visit.go("/console/backups")
