"""Names the gateways that lack a change in the response to the call that made it, if the client asks for that."""

from collections.abc import Callable
from urllib.parse import quote

from flask import Flask, Response, g, request

from app.core.cluster import ClusterState
from app.core.cluster.versions import CONFIRM_HEADER, UNCONFIRMED_HEADER
from app.services.cluster.confirmations import GatewayConfirmations, has_other_rights


def report_unconfirmed(flask: Flask, state: Callable[[], ClusterState], gateways: GatewayConfirmations) -> None:
    """Add UNCONFIRMED_HEADER to the response of each successful call that changes rights and has CONFIRM_HEADER."""

    @flask.before_request
    def note_state() -> None:
        if request.method != "GET" and CONFIRM_HEADER in request.headers:
            g.state_before = state()

    @flask.after_request
    def add_header(response: Response) -> Response:
        after = state()
        if "state_before" in g and response.status_code < 300 and has_other_rights(g.state_before, after):
            names = gateways.unconfirmed(after.version)
            response.headers[UNCONFIRMED_HEADER] = ",".join(quote(name, safe="") for name in names)
        return response
