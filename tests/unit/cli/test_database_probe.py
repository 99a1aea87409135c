"""The HTTP probe of a database member."""

import socket
from contextlib import closing
from http.client import HTTPConnection

import pytest

from app.cli.serve.database_probe import serve_probes
from app.core.database_members import Phase, Report


@pytest.mark.parametrize("phase", Phase)
def test_member_is_always_live_and_ready_only_while_it_is_synced(phase):
    def status(path):
        with closing(HTTPConnection(*listener.getsockname(), timeout=30)) as connection:
            connection.request("GET", path)
            return connection.getresponse().status

    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()):
        serve_probes(listener, lambda: Report("a:1", ("a:1",), phase))
        assert (status("/health"), status("/ready")) == (200, 200 if phase is Phase.SYNCED else 503)
        listener.shutdown(socket.SHUT_RDWR)
