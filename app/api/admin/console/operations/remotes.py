"""The pages of remotes. A secret key is never shown again, not even in a refused form."""

from typing import Any

from flask import request

from app.api.admin.console import edits, formats
from app.api.admin.console.operations.forms import checks_of, chosen_action, refusals_shown_on, step, text, texts_of
from app.api.admin.console.texts import say
from app.api.admin.console.visit import ApiError, Visit


def show_remotes(visit: Visit, tested: str = "") -> Any:
    """The list, and the form for a new one. `tested`: the result of a test."""
    return visit.page("operations/remotes.html", remotes=visit.admin("GET", "/v1/remotes")["remotes"], tested=tested)


@refusals_shown_on(show_remotes)
def change_remotes(visit: Visit) -> Any:
    """Add, test or remove a remote."""
    action = chosen_action("add", "test", "remove")
    if action == "test":
        found = visit.admin("POST", f"/v1/remotes{step(text('which'))}/test")
        buckets = (
            say("operations.remotes.may_not_list") if found["buckets"] is None else formats.number(found["buckets"])
        )
        return show_remotes(
            visit, say("operations.remotes.tested", name=text("which"), buckets=buckets, seconds=found["clock_ahead_s"])
        )
    if action == "remove":
        visit.admin("DELETE", f"/v1/remotes{step(text('which'))}")
        return visit.go("/console/remotes", "remote_removed")
    add_remote(visit)
    return visit.go("/console/remotes", "remote_added")


def add_remote(visit: Visit) -> str:
    """Add the remote of the submitted form, once a test has succeeded. Returns its name. Raises ApiError."""
    visit.admin("POST", "/v1/remotes", {"name": text("name"), **_connection()})
    return text("name")


def show_remote(visit: Visit, name: str) -> Any:
    """The form that changes the address or the keys."""
    remote = visit.admin("GET", f"/v1/remotes{step(name)}")
    edits.remember(remote)
    return visit.page("operations/remote.html", remote=remote)


@refusals_shown_on(show_remote)
def save_remote(visit: Visit, name: str) -> Any:
    """The limits stay as they are. The API does not return certificates, so they must be entered again or dropped."""
    remote = visit.admin("GET", f"/v1/remotes{step(name)}")
    edits.require_unchanged(remote)
    if remote["own_authorities"] and not text("authorities") and "drop_authorities" not in request.form:
        raise ApiError(400, "InvalidRequest", say("operations.remotes.authorities_again"))
    kept = {field: remote[field] for field in ("rates", "requests")}
    visit.admin("PUT", f"/v1/remotes{step(name)}", {**kept, **_connection()})
    return visit.go("/console/remotes", "remote_saved")


def _connection() -> dict[str, Any]:
    required = {field: text(field) for field in ("url", "access_key", "secret_key")}
    return {**required, **texts_of("region"), "authorities": edits.posted_text("authorities"), **checks_of("untried")}
