"""The pages of remotes. A secret key is never shown again, not even in a refused form."""

from typing import Any

from flask import request

from app.api.console import edits, formats
from app.api.console.context import ApiError, ConsoleContext
from app.api.console.operations.forms import checks_of, chosen_action, refusals_shown_on, step, text, texts_of
from app.api.console.texts import say


def show_remotes(console: ConsoleContext, tested: str = "") -> Any:
    """The list, and the form for a new one. `tested`: the result of a test."""
    return console.page(
        "operations/remotes.html", remotes=console.admin("GET", "/v1/remotes")["remotes"], tested=tested
    )


@refusals_shown_on(show_remotes)
def change_remotes(console: ConsoleContext) -> Any:
    """Add, test or remove a remote."""
    action = chosen_action("add", "test", "remove")
    if action == "test":
        found = console.admin("POST", f"/v1/remotes{step(text('which'))}/test")
        buckets = (
            say("operations.remotes.may_not_list") if found["buckets"] is None else formats.number(found["buckets"])
        )
        return show_remotes(
            console,
            say("operations.remotes.tested", name=text("which"), buckets=buckets, seconds=found["clock_ahead_s"]),
        )
    if action == "remove":
        console.admin("DELETE", f"/v1/remotes{step(text('which'))}")
        return console.go("/console/remotes", "remote_removed")
    add_remote(console)
    return console.go("/console/remotes", "remote_added")


def add_remote(console: ConsoleContext) -> str:
    """Add the remote of the submitted form, once a test has succeeded. Returns its name. Raises ApiError."""
    console.admin("POST", "/v1/remotes", {"name": text("name"), **_connection()})
    return text("name")


def show_remote(console: ConsoleContext, name: str) -> Any:
    """The form that changes the address or the keys."""
    remote = console.admin("GET", f"/v1/remotes{step(name)}")
    edits.remember(remote)
    return console.page("operations/remote.html", remote=remote)


@refusals_shown_on(show_remote)
def save_remote(console: ConsoleContext, name: str) -> Any:
    """The limits stay as they are. The API does not return certificates, so they must be entered again or dropped."""
    remote = console.admin("GET", f"/v1/remotes{step(name)}")
    edits.require_unchanged(remote)
    if remote["own_authorities"] and not text("authorities") and "drop_authorities" not in request.form:
        raise ApiError(400, "InvalidRequest", say("operations.remotes.authorities_again"))
    kept = {field: remote[field] for field in ("rates", "requests")}
    console.admin("PUT", f"/v1/remotes{step(name)}", {**kept, **_connection()})
    return console.go("/console/remotes", "remote_saved")


def _connection() -> dict[str, Any]:
    required = {field: text(field) for field in ("url", "access_key", "secret_key")}
    return {**required, **texts_of("region"), "authorities": edits.posted_text("authorities"), **checks_of("untried")}
