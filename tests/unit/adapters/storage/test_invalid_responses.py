"""A file host whose responses are nonsense: Unavailable, never a bug of the node that asked."""

import time
from collections.abc import Iterator

import pytest
from gevent.server import StreamServer

from app.adapters.storage.file_host_client import FileHostClient, NodeIdentity
from app.adapters.storage.remote_device import RemoteDevice
from app.core.blob_protocol import transfer_checksum
from app.core.errors import Unavailable
from app.runtime.tasks import ThreadPool


@pytest.fixture
def offload() -> Iterator[ThreadPool]:
    offload = ThreadPool(1)
    yield offload
    offload.close()


def answered(body: bytes, *headers: str, length: str = "") -> bytes:
    lines = [
        "HTTP/1.1 200 OK",
        f"content-length: {length or len(body)}",
        f"zapfs-checksum: {transfer_checksum(body)}",
        *headers,
    ]
    return "\r\n".join([*lines, "", ""]).encode() + body


def said(device: RemoteDevice, what: str) -> object:
    if what == "stats":
        return device.stats()
    return device.list_fragments(b"", None, b"", 10) if what == "names" else device.verify(b"f" * 16)


@pytest.mark.parametrize(
    ("what", "response"),
    [
        ("stats", answered(b"", length="9" * 5_000)),
        ("stats", answered(b"", length="9" * 19)),
        ("stats", answered(b"[" * 100_000)),
        ("stats", answered(b'{"blobs": 1, "nothing": 2}')),
        ("stats", answered(b"9" * 5_000)),
        ("stats", answered(b"[]")),
        ("names", answered(b"n" * 65)),
        ("verify", answered(b"", "zapfs-size: " + "9" * 5_000)),
        ("verify", answered(b"", "zapfs-size: -1")),
    ],
)
def test_invalid_response_makes_host_unavailable(offload: ThreadPool, what: str, response: bytes) -> None:
    server = StreamServer(("127.0.0.1", 0), lambda sock, _: (sock.recv(65_536), sock.sendall(response), sock.close()))
    server.start()
    peer = FileHostClient(f"127.0.0.1:{server.server_port}", NodeIdentity(b"k" * 32, "n", lambda: 1, time.monotonic))
    with pytest.raises(Unavailable):
        said(RemoteDevice("d" * 32, peer, offload), what)
    server.stop()


@pytest.mark.parametrize(("response", "is_down"), [(answered(b"part", length="100"), False), (b"", True)])
def test_response_that_one_disk_cuts_short_leaves_the_host_in_use(offload: ThreadPool, response, is_down) -> None:
    server = StreamServer(("127.0.0.1", 0), lambda sock, _: (sock.recv(65_536), sock.sendall(response), sock.close()))
    server.start()
    peer = FileHostClient(f"127.0.0.1:{server.server_port}", NodeIdentity(b"k" * 32, "n", lambda: 1, lambda: 1.0))
    with pytest.raises(Unavailable, match="connection closed"):
        RemoteDevice("d" * 32, peer, offload).stats()
    assert peer.is_down == is_down
    peer.close()
    server.stop()
