"""The page of backups. Restoring a whole installation is left to the commands. Manual: docs/reference/backup.md"""

from collections.abc import Mapping
from typing import Any

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.jobs import job_address
from app.api.console.objects.jobs import submit
from app.api.console.operations.forms import chosen_action, if_permitted, refusals_shown_on, text
from app.core.errors import Unavailable


def is_visible(console: ConsoleContext) -> bool:
    """Whether the user may see a part of the page."""
    return console.may("ListBackups") or console.may("GetServerBackupStatus")


def with_attempts(status: Mapping[str, Any]) -> dict[str, Any]:
    """The status of server backups with `failure`, the error of the last attempt. The API's `last_ms` covers only the
    scheduled destination, so without one it is that of the last manual backup."""
    ended = [job for job in status["jobs"] if job["kind"] == "backup" and job["state"] != "running"]
    dates = (job.get("created_ms") or job["started_ms"] for job in ended if job["state"] == "done")  # 0.6.0 has none
    manual_ms = next(dates, status.get("protected_ms", 0))
    return {
        **status,
        "last_ms": status["last_ms"] if status["destination"] else manual_ms,
        "failure": ended[0]["error"] if ended else "",
    }


def backup_status(console: ConsoleContext) -> Any:
    """None without the permission, and an empty mapping if no gateway can report it."""
    try:
        return if_permitted(console, "/v1/server-backups")
    except (ApiError, Unavailable):
        if not console.parts.cluster:
            raise
        return {}


def show_backups(console: ConsoleContext) -> Any:
    """Besides backups, a server has checkpoints, and a cluster may have separate backups of its database."""
    cluster = console.parts.cluster
    server = backup_status(console)
    return console.page(
        "operations/backups.html",
        server=server and with_attempts(server),
        checkpoints=None if cluster else if_permitted(console, "/v1/checkpoints"),
        cluster=if_permitted(console, "/v1/cluster") if cluster else None,
        control=if_permitted(console, "/v1/backups"),
    )


@refusals_shown_on(show_backups)
def change_backups(console: ConsoleContext) -> Any:
    """Start a backup, drill, repair or checkpoint, or cancel a backup. The page then shows the progress."""
    action = chosen_action("backup", "checkpoint", "cancel", "drill", "repair")
    where = {"destination": text("destination")}
    if action == "repair":
        return console.go(job_address(submit(console, "/v1/server-backups/repair", where)))
    if action in ("backup", "drill"):
        console.admin("POST", "/v1/server-backups" + ("/drill" if action == "drill" else ""), where)
    else:
        console.admin("POST", "/v1/checkpoints" if action == "checkpoint" else "/v1/server-backups/cancel")
    return console.go("/console/backups")
