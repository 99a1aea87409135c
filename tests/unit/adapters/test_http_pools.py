"""Large request bodies, and HTTPS_PROXY."""

import os
import socket
import ssl
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor

import pytest

from app.adapters.http_pools import proxy_for
from app.adapters.node_http import KeptConnections
from app.core.errors import Unavailable, UntrustedCertificate
from app.core.limits import MIB
from app.ports.nodes import NodeAddress
from app.runtime.transfer_activity import on_activity
from tests.support.certificates import Authority, contexts

__all__ = ["contexts"]


@pytest.fixture(autouse=True)
def _without_proxies(monkeypatch):
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)


def respond_once(listener, response, body_bytes=0):
    """Returns the head of the request."""
    listener.settimeout(30)
    with listener.accept()[0] as connection, connection.makefile("rb") as stream:
        head = b"".join(iter(stream.readline, b"\r\n"))
        assert len(stream.read(body_bytes)) == body_bytes
        connection.sendall(response)
    return head


def test_each_piece_of_a_body_has_the_time_limit_for_silence(monkeypatch):
    sent, activity = [], []
    sendall = socket.socket.sendall

    def record(connection, data):
        sent.append((len(data), connection.gettimeout()))
        sendall(connection, data)

    monkeypatch.setattr(socket.socket, "sendall", record)
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        threads.submit(respond_once, listener, b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", 2 * MIB)
        address = NodeAddress(f"http://127.0.0.1:{listener.getsockname()[1]}")
        with on_activity(lambda: activity.append(True)):
            KeptConnections(connect_s=30, silent_s=90).send(address, "PUT", "/", {}, bytearray(2 * MIB)).close()
    assert [entry for entry in sent if entry[0] > 1000] == [(MIB // 4, 90)] * 8
    assert len(activity) >= 8


@pytest.mark.parametrize(
    ("url", "is_proxied"),
    [
        ("https://s3.example.com", True),
        ("https://192.0.2.1:9000", True),
        ("http://s3.example.com", False),
        ("https://s3.Internal.example:9000", False),
        ("https://10.1.2.3", False),
        ("https://localhost:9000", False),
        ("https://[::1]:9000", False),
    ],
)
def test_proxy_applies_to_https_outside_no_proxy(monkeypatch, url, is_proxied):
    monkeypatch.setenv("HTTPS_PROXY", "http://proxy:3128")
    monkeypatch.setenv("no_proxy", ".internal.example, 10.0.0.0/8")
    assert bool(proxy_for(url)) == is_proxied


def test_certificate_of_the_bucket_is_verified_through_the_proxy(monkeypatch, tmp_path):
    def tunnel():
        listener.settimeout(30)
        with listener.accept()[0] as connection:
            with connection.makefile("rb") as stream:
                list(iter(stream.readline, b"\r\n"))
            connection.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            with context.wrap_socket(connection, server_side=True) as inner, inner.makefile("rb") as stream:
                list(iter(stream.readline, b"\r\n"))
                body = stream.read(MIB)
                inner.sendall(b"HTTP/1.1 204 OK\r\n\r\n")
        return body

    def put(host):
        address = NodeAddress(f"https://{host}", authorities=authority.pem.decode())
        return KeptConnections(connect_s=30, uses_proxy=True).send(address, "PUT", "/", {}, bytes(MIB))

    authority = Authority(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.write(tmp_path, "bucket", "s3.invalid"))
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as threads:
        monkeypatch.setenv("HTTPS_PROXY", f"http://127.0.0.1:{listener.getsockname()[1]}")
        received = threads.submit(tunnel)
        assert (put("s3.invalid").status, received.result()) == (204, bytes(MIB))
        threads.submit(tunnel)
        with pytest.raises(UntrustedCertificate, match=r"is not trusted \(Hostname mismatch") as refused:
            put("other.invalid")
    assert "use one of its names" in refused.value.remedy


def test_proxy_gets_its_password_and_errors_do_not_show_it(monkeypatch):
    address = NodeAddress("https://s3.invalid")
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        request = threads.submit(respond_once, listener, b"HTTP/1.1 407 Denied\r\n\r\n")
        monkeypatch.setenv("HTTPS_PROXY", f"me:hunter%402@127.0.0.1:{listener.getsockname()[1]}")
        with pytest.raises(Unavailable, match="407") as refused:
            KeptConnections(uses_proxy=True).send(address, "GET", "/", {})
    assert request.result().startswith(b"CONNECT s3.invalid:443 ")
    assert b64encode(b"me:hunter@2") in request.result()
    monkeypatch.setenv("HTTPS_PROXY", "socks5://me:hunter2@127.0.0.1")
    with pytest.raises(Unavailable, match="HTTPS_PROXY must") as invalid:
        KeptConnections(uses_proxy=True).send(address, "GET", "/", {})
    assert "hunter" not in f"{refused.value}{invalid.value}"


@pytest.mark.usefixtures("contexts")
def test_an_authority_that_is_installed_after_a_refusal_is_used_without_a_restart(monkeypatch, tmp_path):
    authority, connections = Authority(tmp_path), KeptConnections(connect_s=30)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.write(tmp_path, "bucket", "127.0.0.1"))
    plain = socket.create_server(("127.0.0.1", 0))
    with context.wrap_socket(plain, server_side=True) as listener, ThreadPoolExecutor(1) as threads:
        address = NodeAddress(f"https://127.0.0.1:{listener.getsockname()[1]}")
        threads.submit(respond_once, listener, b"")
        monkeypatch.setenv("HTTPS_PROXY", address.url)
        with pytest.raises(UntrustedCertificate, match=r"of the proxy for https://s3\.invalid is not trusted"):
            KeptConnections(connect_s=30, uses_proxy=True).send(NodeAddress("https://s3.invalid"), "GET", "/", {})
        threads.submit(respond_once, listener, b"")
        with pytest.raises(UntrustedCertificate, match=r"is not trusted \(unable to get local issuer"):
            connections.send(address, "GET", "/", {})
        monkeypatch.setenv("SSL_CERT_FILE", str(authority.path))
        threads.submit(respond_once, listener, b"HTTP/1.1 204 OK\r\nConnection: close\r\n\r\n")
        assert connections.send(address, "GET", "/", {}).status == 204
