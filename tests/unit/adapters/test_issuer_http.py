"""Requests to OIDC issuers: the Host header, and hosts with several addresses."""

import socket
import ssl
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from app.adapters.identity_providers import IssuerHttpClient
from tests.support.certificates import Authority


class EchoHost(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(self.headers["Host"].encode())

    def log_message(self, *_): ...


@pytest.fixture
def attempts(tmp_path, monkeypatch):
    """id.example has two addresses. The second leads to a TLS server on loopback, whatever the port."""
    authority, tried = Authority(tmp_path), []
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.write(tmp_path, "server", "id.example"))
    server = HTTPServer(("127.0.0.1", 0), EchoHost)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()

    def connect(address, timeout):
        tried.append(address)
        if address[0] == "127.0.0.2":
            raise ConnectionRefusedError
        connection = socket.socket()
        connection.connect(server.server_address)
        return connection

    monkeypatch.setenv("SSL_CERT_FILE", str(authority.path))
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: [(0, 0, 0, "", (f"127.0.0.{n}", 0)) for n in (2, 1)])
    monkeypatch.setattr(socket, "create_connection", connect)
    yield tried
    server.shutdown()
    server.server_close()


@pytest.mark.parametrize(("host", "port"), [("id.example", 443), ("id.example:443", 443), ("id.example:8443", 8443)])
def test_the_host_header_is_as_in_the_url_and_each_address_is_tried(attempts, host, port):
    assert IssuerHttpClient(own_machine=True).get(f"https://{host}/realm") == host.encode()
    assert attempts == [("127.0.0.2", port), ("127.0.0.1", port)]
