"""The page of tiers. Manual: docs/reference/tiers.md"""

from typing import Any

from app.api.console.context import ConsoleContext
from app.api.console.operations.forms import (
    checks_of,
    chosen_action,
    refusals_shown_on,
    remote_choices,
    step,
    text,
    texts_of,
)


def show_tiers(console: ConsoleContext) -> Any:
    """The list, and the form for a new one."""
    tiers = console.admin("GET", "/v1/tiers")["tiers"]
    return console.page("operations/tiers.html", tiers=tiers, remotes=remote_choices(console))


@refusals_shown_on(show_tiers)
def change_tiers(console: ConsoleContext) -> Any:
    """Add, empty or remove a tier."""
    action = chosen_action("add", "empty", "remove")
    if action == "add":
        required = {"storage_class": text("storage_class").upper(), "remote": text("remote"), "bucket": text("bucket")}
        console.admin("POST", "/v1/tiers", {**required, **texts_of("prefix", "remote_class"), **checks_of("archive")})
    elif action == "empty":
        console.admin("POST", f"/v1/tiers{step(text('which'))}/empty")
    else:
        console.admin("DELETE", f"/v1/tiers{step(text('which'))}")
    return console.go("/console/tiers", f"tier_{action}")
