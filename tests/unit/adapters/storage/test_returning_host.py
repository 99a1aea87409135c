"""A process notices the return of a file host without any request."""

from contextlib import closing

import pytest
from gevent import socket

from app.adapters.storage import file_host_client
from app.adapters.storage.file_host_client import FileHostClient, NodeIdentity
from app.core import limits
from app.core.errors import Unavailable
from tests.support.storage.file_host import KEY, now_ms
from tests.support.waiting import until


@pytest.mark.parametrize(
    ("probes", "is_down"), [((False, False, False, True), False), ((True,), True)], ids=["returns", "only calls fail"]
)
def test_host_is_up_again_once_a_probe_that_had_failed_succeeds(monkeypatch, probes, is_down):
    results = list(probes)
    monkeypatch.setattr(file_host_client, "responds", lambda address: results.pop(0))
    monkeypatch.setattr(limits, "BLOB_HOST_RETRY_SECONDS", 0.001)
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{refusing.getsockname()[1]}"
        with closing(FileHostClient(address, NodeIdentity(KEY, "n1", now_ms, lambda: 0.0))) as peer:
            with pytest.raises(Unavailable, match="no connection"):
                peer.call("GET", "/x")
            assert peer.is_down
            until(lambda: not results)
            assert peer.is_down == is_down
