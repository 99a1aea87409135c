"""Each client advises adding a CA only where that can make the server's certificate valid."""

import socketserver
import ssl
import threading
from contextlib import suppress

import pytest

from app.adapters.certificate_trust import default_context
from app.adapters.identity_providers import IssuerHttpClient
from app.adapters.node_http import KeptConnections
from app.cli.admin.client import Absent, AdminClient, AdminCredentials
from app.cli.login.flows import offered_sign_ins
from app.cli.login.profiles import LoginFailed, SavedLogin
from app.core.cluster.site import SiteAddress
from app.core.errors import Unavailable
from app.sites.link import SiteLink
from tests.support.certificates import Authority

# By the option with which each of them adds a CA.
CLIENTS = {
    "--site-ca-file": lambda url, ca: SiteLink(KeptConnections(), SiteAddress(url, ca.read_text()), "token").hello(),
    "--ca-file FILE": lambda url, ca: AdminClient(url, AdminCredentials(), "", default_context(ca)).request("GET", "/"),
    "--ca-file": lambda url, ca: offered_sign_ins(SavedLogin(endpoint=url, ca_file=str(ca))),
    "identity_ca_file": lambda url, ca: IssuerHttpClient(own_machine=True, ca_file=ca).get(url),
}


def refusal(option, certificate, ca_file):
    """The error of a client at a server with this certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*certificate)

    def shake_hands(connection, *_):
        with suppress(OSError):
            context.wrap_socket(connection, server_side=True).close()

    with socketserver.TCPServer(("127.0.0.1", 0), shake_hands) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            with pytest.raises((Unavailable, Absent, LoginFailed), match="is not trusted") as refused:
                CLIENTS[option](f"https://127.0.0.1:{server.server_address[1]}", ca_file)
        finally:
            server.shutdown()
    return str(refused.value)


@pytest.mark.parametrize("option", CLIENTS)
@pytest.mark.parametrize(
    ("name", "days", "step"),
    [("127.0.0.1", (-9, -1), "renew it"), ("127.0.0.1", (1, 9), "clock"), ("s3.invalid", (-1, 9), "one of its names")],
)
def test_wrong_dates_or_names_are_not_blamed_on_the_ca(tmp_path, option, name, days, step):
    authority = Authority(tmp_path)
    text = refusal(option, authority.write(tmp_path, "server", name, days=days), authority.path)
    assert step in text
    assert option not in text


@pytest.mark.parametrize("option", CLIENTS)
def test_an_unknown_ca_leads_to_the_option_that_adds_it(tmp_path, option):
    certificate = Authority(tmp_path).write(tmp_path, "server", "127.0.0.1")
    other = Authority(tmp_path)
    assert option in refusal(option, certificate, other.path)
