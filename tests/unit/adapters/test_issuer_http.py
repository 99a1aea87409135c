"""Requests to OIDC issuers: the Host header, hosts with several addresses, and proxies."""

import os
import socket
import socketserver
import ssl
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from app.adapters.identity_providers import IssuerHttpClient
from app.core.errors import Unavailable
from tests.support.certificates import Authority

PROXY_VARIABLES = ("HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy")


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

    for name in PROXY_VARIABLES:
        monkeypatch.delenv(name, raising=False)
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


@pytest.fixture
def tunnels(tmp_path, monkeypatch):
    """The requests to a proxy on loopback. It plays every host itself, with the certificate of id.example."""
    authority = Authority(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.write(tmp_path, "server", "id.example"))
    seen = []

    class Proxy(BaseHTTPRequestHandler):
        def do_CONNECT(self):
            seen.append((self.path, self.headers["Proxy-Authorization"]))
            self.send_response(403 if self.path.startswith("forbidden") else 200)
            self.end_headers()
            with suppress(OSError), context.wrap_socket(self.connection, server_side=True) as tunnel:
                EchoHost(tunnel, self.client_address, self.server)

        def log_message(self, *_): ...

    with socketserver.TCPServer(("127.0.0.1", 0), Proxy) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        for name in PROXY_VARIABLES:
            monkeypatch.delenv(name, raising=False)
        monkeypatch.setenv("SSL_CERT_FILE", str(authority.path))
        monkeypatch.setenv("HTTPS_PROXY", f"http://ann:p%40ss@127.0.0.1:{server.server_address[1]}")
        yield seen
        server.shutdown()


def test_proxy_is_used_and_the_issuers_certificate_is_verified(tunnels):
    assert IssuerHttpClient().get("https://id.example/realm") == b"id.example"
    assert tunnels == [("id.example:443", "Basic YW5uOnBAc3M=")]
    with pytest.raises(Unavailable, match="not trusted"):
        IssuerHttpClient().get("https://other.example/realm")
    with pytest.raises(Unavailable, match="HTTPS_PROXY returned status 403"):
        IssuerHttpClient().get("https://forbidden.example/realm")


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_proxy_is_not_asked_for_a_loopback_address(tunnels, host):
    port = os.environ["HTTPS_PROXY"].rpartition(":")[2]
    with pytest.raises(Unavailable, match="not allowed"):
        IssuerHttpClient().get(f"https://{host}:{port}/realm")
    assert tunnels == []


def test_host_in_no_proxy_is_contacted_directly(attempts, monkeypatch):
    monkeypatch.setenv("HTTPS_PROXY", "http://proxy.example:3128")
    monkeypatch.setenv("NO_PROXY", "other, .example")
    assert IssuerHttpClient(own_machine=True).get("https://id.example/realm") == b"id.example"
    assert attempts == [("127.0.0.2", 443), ("127.0.0.1", 443)]
