"""The descriptor of a TLS connection, which two socket objects share."""

import os
import select
import socket
import struct
from contextlib import closing

import pytest
from gevent import monkey, ssl

from app.runtime.http1.connection import ClientGone, WireLimits
from app.runtime.http1.tls import TlsConnection

native_socket = monkey.get_original("socket", "socket")


def reset_after_first_bytes():
    """The server's end of a connection whose client began a handshake and left, as a health check that times out."""
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as client:
        accepted = native_socket(fileno=listener.accept()[0].detach())
        client.sendall(b"\x16\x03\x01")
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    hangups = select.poll()
    hangups.register(accepted, select.POLLHUP)
    assert hangups.poll(30_000)
    accepted.setblocking(False)
    return accepted


def test_a_reset_before_the_handshake_closes_its_descriptor_only_once(tmp_path):
    with (tmp_path / "file").open("w") as file, closing(reset_after_first_bytes()) as accepted:
        number = accepted.fileno()
        connection = TlsConnection(accepted, WireLimits(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
        with pytest.raises(ClientGone):
            connection.shake_hands()
        with pytest.raises(OSError, match="Bad file descriptor"):
            os.fstat(number)
        os.dup2(file.fileno(), number)  # as another thread gets that number
        connection.close()
        assert os.path.sameopenfile(file.fileno(), number)
        os.close(number)
