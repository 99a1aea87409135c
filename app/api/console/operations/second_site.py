"""The page of the second site. It changes nothing: a promotion is a command. Manual: docs/reference/second-site.md"""

from typing import Any

from app.api.console.context import ConsoleContext


def show_status(console: ConsoleContext) -> Any:
    """The role of this site, and the progress of the follower."""
    return console.page("operations/second_site.html", site=console.admin("GET", "/v1/site"))
