"""The page of backups. Restoring needs a stopped server, so it is left to the commands. Manual: docs/backup.md"""

from typing import Any

from app.api.admin.console.operations.forms import chosen_action, if_permitted, refusals_shown_on, text
from app.api.admin.console.visit import Visit


def is_visible(visit: Visit) -> bool:
    """Whether the user may see a part of the page."""
    return visit.may("ListBackups") or (not visit.parts.cluster and visit.may("GetServerBackupStatus"))


def show_backups(visit: Visit) -> Any:
    """A server has backups and checkpoints, a cluster has backups of its database, and both of the control state."""
    cluster = visit.parts.cluster
    return visit.page(
        "operations/backups.html",
        server=None if cluster else if_permitted(visit, "/v1/server-backups"),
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
