"""Serves the console below a path of a proxy, such as /storage/console/.

Pages, templates and redirects are written for /console. The path is removed from requests and added to responses here.
Scripts take it from their own URL (`ROOT` in static/api.js).
"""

import re
from collections.abc import Callable, Iterable
from typing import Any, Final

from flask import Flask, Response, request
from jinja2 import Template

# Users' text cannot match, because its quotation marks are escaped.
_LINK: Final = re.compile(r'(\s(?:href|src|action|formaction)=")(?=/console[/"])')


def serve_below(flask: Flask, base: str) -> None:
    """Serve the console below the path `base`, such as "/storage". The proxy may forward that path or remove it."""
    application = flask.wsgi_app

    def without_base(environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        path = environ.get("PATH_INFO", "")
        if path == f"{base}/" or f"{path}/".startswith(f"{base}/console/"):
            environ["PATH_INFO"] = path.removeprefix(base)
        return application(environ, start_response)

    def add_to_redirect(response: Response) -> Response:
        if request.blueprint == "console" and response.headers.get("Location", "").startswith("/console/"):
            response.headers["Location"] = base + response.headers["Location"]
        return response

    class TemplateBelowBase(Template):
        def render(self, *values: Any, **named: Any) -> str:
            return _LINK.sub(lambda link: link[1] + base, super().render(*values, **named))

    flask.wsgi_app = without_base  # type: ignore[method-assign]
    flask.after_request(add_to_redirect)
    flask.jinja_env.template_class = TemplateBelowBase
