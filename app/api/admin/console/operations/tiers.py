"""The page of tiers. Manual: docs/tiers.md"""

from typing import Any

from app.api.admin.console.operations.forms import (
    checks_of,
    chosen_action,
    refusals_shown_on,
    remote_choices,
    step,
    text,
    texts_of,
)
from app.api.admin.console.visit import Visit


def show_tiers(visit: Visit) -> Any:
    """The list, and the form for a new one."""
    tiers = visit.admin("GET", "/v1/tiers")["tiers"]
    return visit.page("operations/tiers.html", tiers=tiers, remotes=remote_choices(visit))


@refusals_shown_on(show_tiers)
def change_tiers(visit: Visit) -> Any:
    """Add, empty or remove a tier."""
    action = chosen_action("add", "empty", "remove")
    if action == "add":
        required = {"storage_class": text("storage_class").upper(), "remote": text("remote"), "bucket": text("bucket")}
        visit.admin("POST", "/v1/tiers", {**required, **texts_of("prefix", "remote_class"), **checks_of("archive")})
    elif action == "empty":
        visit.admin("POST", f"/v1/tiers{step(text('which'))}/empty")
    else:
        visit.admin("DELETE", f"/v1/tiers{step(text('which'))}")
    return visit.go("/console/tiers", f"tier_{action}")
