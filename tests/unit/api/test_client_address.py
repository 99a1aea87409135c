"""Whose address a request came from."""

import pytest

from app.api.wsgi import TrustedProxies

PROXIES = TrustedProxies(["10.0.0.0/8", "::1/128"])


def origin(peers, remote, **headers):
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    environ = {"REMOTE_ADDR": remote, "wsgi.url_scheme": "http", "zapfs.headers": named}
    peers.resolve(environ)
    return environ["REMOTE_ADDR"], environ["wsgi.url_scheme"] == "https"


def test_forwarding_headers_are_ignored_without_trusted_proxy():
    headers = {"x_forwarded_for": "203.0.113.9", "x_forwarded_proto": "https"}
    assert origin(TrustedProxies(), "192.0.2.1", **headers) == ("192.0.2.1", False)
    assert origin(PROXIES, "192.0.2.1", **headers) == ("192.0.2.1", False)


@pytest.mark.parametrize(
    ("passed", "client"),
    [
        ("203.0.113.9", "203.0.113.9"),
        ("6.6.6.6, 203.0.113.9", "203.0.113.9"),
        ("6.6.6.6, 203.0.113.9, 10.1.1.1", "203.0.113.9"),
        ("10.9.9.9, 10.1.1.1", "10.9.9.9"),
        ('203.0.113.9, "junk\n', "10.0.0.7"),
        ("", "10.0.0.7"),
        ("2001:db8::1", "2001:db8::1"),
        ("203.0.113.9:4711", "203.0.113.9"),
        ("[2001:db8::1]:4711", "2001:db8::1"),
    ],
)
def test_only_trusted_proxy_can_set_client_address(passed, client):
    assert origin(PROXIES, "10.0.0.7", x_forwarded_for=passed)[0] == client


def test_only_trusted_proxy_can_declare_connection_secure():
    assert origin(PROXIES, "::1", x_forwarded_proto="https") == ("::1", True)
    assert origin(PROXIES, "::ffff:10.0.0.1", x_forwarded_proto="http, https") == ("::ffff:10.0.0.1", True)
    assert origin(PROXIES, "10.0.0.1", x_forwarded_proto="https, http")[1] is False
    assert origin(PROXIES, "not an address", x_forwarded_proto="https")[1] is False
