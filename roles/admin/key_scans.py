"""Lets a manager, which has no metadata database, ask a gateway for the harm of deleting a KMS key.

The request and the response are sealed with the master key. The manager authorizes its caller and filters the examples,
as a server does.
"""

import json
from collections.abc import Sequence
from contextlib import closing, suppress
from time import monotonic
from typing import Final

import gevent
from flask import Flask, Response, request

from app.adapters.kms.local import Sealer
from app.adapters.node_http import KeptConnections
from app.core.errors import Corrupt, Unavailable
from app.core.harm import Harm
from app.core.limits import HEARTBEAT_SECONDS
from app.operations.clock import now_ms
from app.ports.nodes import ConsoleNodes, NodeAddress
from app.services.key_harm import SCAN_MS, KeyHarm, unknown_key_harm

_PATH: Final = "/internal/key-scan"
_HEADER: Final = "x-zapfs-key-scan"
_PURPOSE: Final = "key scan"
_VALID_MS: Final = 900_000  # of a request; the clock skew that signatures tolerate
_GATEWAYS_ASKED: Final = 2
_DISCOVERY_SECONDS: Final = 4 * HEARTBEAT_SECONDS


def serve(flask: Flask, sealer: Sealer, harm_of: KeyHarm) -> None:
    """Add the route of a gateway."""
    box = sealer.box(_PURPOSE)

    def key_scan() -> Response:
        try:
            token = bytes.fromhex(request.headers.get(_HEADER, ""))
            sent_ms, arn = json.loads(box.open(token))
        except (Corrupt, ValueError):
            return Response(status=403)
        if abs(now_ms() - sent_ms) > _VALID_MS:
            return Response(status=403)
        found = json.dumps([each.to_json() for each in harm_of(arn)]).encode()
        return Response(box.seal(found, token), content_type="application/octet-stream")

    flask.add_url_rule(_PATH, view_func=key_scan)


def through_gateways(nodes: ConsoleNodes, sealer: Sealer) -> KeyHarm:
    """The KeyHarm of a manager. The harm is unknown if no gateway responds; those of 0.3.0 lack the route."""
    box, http = sealer.box(_PURPOSE), KeptConnections(connect_s=1, silent_s=2 * SCAN_MS / 1000)

    def harm_of(arn: str) -> tuple[Harm, ...]:
        from urllib3.exceptions import HTTPError  # here, because of its memory

        token = box.seal(json.dumps([now_ms(), arn]).encode())
        with suppress(Unavailable):  # the harm is then reported as unknown
            for address in _gateways(nodes)[:_GATEWAYS_ASKED]:
                with (
                    suppress(Unavailable, Corrupt, HTTPError),  # the next gateway is asked
                    closing(http.send(address, "GET", _PATH, {_HEADER: token.hex()})) as response,
                ):
                    return tuple(map(Harm.from_json, json.loads(box.open(response.read(), token))))
        return unknown_key_harm(arn)

    return harm_of


def _gateways(nodes: ConsoleNodes) -> Sequence[NodeAddress]:
    """After a start or an election, a manager knows a serving gateway only two heartbeats later. Raises Unavailable."""
    deadline_s = monotonic() + _DISCOVERY_SECONDS
    while monotonic() < deadline_s:
        with suppress(Unavailable):  # the last attempt raises it
            return nodes.admin()
        gevent.sleep(HEARTBEAT_SECONDS / 4)
    return nodes.admin()
