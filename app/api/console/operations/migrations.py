"""The guided bucket migration: connect, dry run, copy, verify, finish. Manual: docs/reference/migrating.md"""

from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.operations.forms import (
    chosen_action,
    refusals_shown_on,
    remote_choices,
    step,
)
from app.api.console.operations.remotes import add_remote
from app.core.s3.migration import VOLUME_REMOTE


def show_migrations(console: ConsoleContext) -> Any:
    """All migrations."""
    return console.page("operations/migrations.html", migrations=console.admin("GET", "/v1/migrations")["migrations"])


def show_source(console: ConsoleContext) -> Any:
    """Step 1: choose a remote, or add one."""
    return console.page("operations/migration_source.html", remotes=remote_choices(console))


@refusals_shown_on(show_source)
def connect_source(console: ConsoleContext) -> Any:
    """Add a remote, and continue with it."""
    return console.go(f"/console/migrations/new/buckets?remote={quote(add_remote(console), safe='')}")


def show_migration(console: ConsoleContext, name: str) -> Any:
    """Steps 3 to 5: the progress, the last verification, and what can be done next."""
    migration = console.admin("GET", f"/v1/migrations{step(name)}")
    try:
        report = console.admin("GET", f"/v1/migrations{step(name)}/report")
    except ApiError as error:
        if error.status not in (403, 404):
            raise
        report = None
    return console.page(
        "operations/migration.html",
        migration=migration,
        report=report,
        at=_stage(migration, report),
        # Cancelling a takeover drops objects, and needs the --force of the command line.
        can_cancel=migration["remote"] != VOLUME_REMOTE and migration["state"] != "cancelling",
    )


def _stage(migration: Mapping[str, Any], report: Mapping[str, Any] | None) -> int:
    """The number of the current step; 6 after the last, and 0 for a cancelled migration."""
    by_state = {"finished": 6, "finishing": 5, "cancelling": 0, "cancelled": 0}
    if migration["state"] in by_state:
        return by_state[migration["state"]]
    if any(not bucket["passes"] or bucket["failed"] or bucket["problem"] for bucket in migration["buckets"]):
        return 3
    return 5 if report and report["complete"] else 4


@refusals_shown_on(show_migration)
def change_migration(console: ConsoleContext, name: str) -> Any:
    """Do what the button says."""
    action = chosen_action("pause", "resume", "verify", "finish", "force", "cancel")
    if action in ("finish", "force"):
        console.admin("POST", f"/v1/migrations{step(name)}/finish", {"force": action == "force"})
    else:
        console.admin("POST", f"/v1/migrations{step(name)}/{action}")
    return console.go(f"/console/migrations/status{step(name)}")
