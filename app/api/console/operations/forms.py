"""What the forms of these pages share. A refused form is shown again with the reason and with what was entered."""

from collections.abc import Callable
from functools import wraps
from typing import Any
from urllib.parse import quote

from flask import g, request

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.texts import say

View = Callable[..., Any]


def refusals_shown_on(show: View) -> Callable[[View], View]:
    """Decorates the handler of a form. If it raises ApiError, `show` is called with the same arguments."""

    def decorate(change: View) -> View:
        @wraps(change)
        def handle(console: ConsoleContext, *values: str, **parameters: str) -> Any:
            try:
                return change(console, *values, **parameters)
            except ApiError as error:
                g.refused = error.message or error.code
            return show(console, *values, **parameters)

        return handle

    return decorate


def text(name: str) -> str:
    """A field without surrounding spaces."""
    return request.form.get(name, "").strip()


def texts_of(*names: str) -> dict[str, str]:
    """Those of the fields that were filled in."""
    return {name: text(name) for name in names if text(name)}


def checks_of(*names: str) -> dict[str, bool]:
    """Whether each check box is selected."""
    return {name: name in request.form for name in names}


def chosen_action(*known: str) -> str:
    """The button that was pressed. Raises ApiError."""
    if text("do") not in known:
        raise ApiError(400, "InvalidRequest", say("operations.unknown_action"))
    return text("do")


def step(name: str) -> str:
    """A name as one segment of a path. Raises ApiError: an empty segment would address the whole collection."""
    if not name:
        raise ApiError(400, "InvalidRequest", say("operations.no_name"))
    return "/" + quote(name, safe="")


def if_permitted(console: ConsoleContext, path: str) -> Any:
    """The response to a GET; None if the user may not ask."""
    try:
        return console.admin("GET", path)
    except ApiError as error:
        if error.status != 403:
            raise
        return None


def remote_choices(console: ConsoleContext) -> list[tuple[str, str]]:
    """(name, label) of each remote, if the user may list them."""
    response = if_permitted(console, "/v1/remotes") or {"remotes": []}
    return [(remote["name"], f"{remote['name']} ({remote['url']})") for remote in response["remotes"]]
