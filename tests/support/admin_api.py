"""Calls the admin API of a real server."""

import http.client
import json
from hashlib import sha256
from typing import Any

from tests.support.server import Server
from tests.support.wire.signer import Signer


def ask(server: Server, method: str, path: str, content: bytes = b"", token: str = "") -> tuple[int, Any]:
    """Status and JSON content of one call, signed as root or with a bearer token."""
    host = f"{server.host}:{server.admin_port}"
    head = {"host": host}
    signed = Signer(server.credentials, service="zapfs").sign(method, path, head, sha256(content).hexdigest())
    connection = http.client.HTTPConnection(host, timeout=30)
    try:
        connection.request(method, path, content, {"authorization": f"Bearer {token}"} if token else signed)
        response = connection.getresponse()
        body = response.read()
        return response.status, json.loads(body) if body else None
    finally:
        connection.close()
