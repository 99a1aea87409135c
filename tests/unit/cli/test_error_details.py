"""The client tells apart the errors of release 0.6.0, which have no field `detail`."""

import io
import json
from urllib.error import HTTPError

import pytest

from app.cli.admin.client import AdminClient
from app.cli.admin.spec import RequestRefused
from app.core.error_details import FILE_HOST, NO_GATEWAY, SERVER_ONLY


@pytest.mark.parametrize(
    ("code", "message", "detail"),
    [
        ("NoSuchPath", "This is a file host, which serves only /health, /ready and /metrics.", FILE_HOST),
        ("NoSuchPath", "Only a single server has checkpoints. In a cluster, use `zapfs backup`.", SERVER_ONLY),
        ("Unavailable", "This request needs a gateway, but none responds.", NO_GATEWAY),
        ("Unavailable", "The database does not respond.", ""),
    ],
)
def test_error_without_a_detail_keeps_its_explanation(code, message, detail):
    body = io.BytesIO(json.dumps({"error": code, "message": message}).encode())
    with pytest.raises(RequestRefused) as refused:
        AdminClient.__new__(AdminClient)._raise_refused(HTTPError("", 404, "", {}, body), "GET /v1/cluster")
    assert (refused.value.detail, str(refused.value)) == (detail, f"{code}: {message}")
