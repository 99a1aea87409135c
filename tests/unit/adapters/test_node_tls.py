"""Only holders of the cluster secret are accepted, at both ends of a socket."""

import socket
import ssl
import threading
from itertools import pairwise

import pytest

from app.adapters import node_tls
from app.core.blob_protocol import derive_cluster_key

SECRET, OTHER = bytes(32), bytes(31) + b"\x01"
ROTATION = [(SECRET, b""), (SECRET, OTHER), (OTHER, SECRET), (OTHER, b"")]


def talked(server_secret: bytes, client_secret: bytes | None, secondaries: tuple[bytes, bytes] = (b"", b"")) -> bytes:
    """What the server says to a client; raises what the client meets."""
    ours, theirs = socket.socketpair()

    def serve() -> None:
        context = node_tls.socket_context(
            node_tls.create_identity(server_secret, "manager-1", secondaries[0]), server=True
        )
        try:
            with context.wrap_socket(ours, server_side=True) as wrapped:
                wrapped.sendall(b"welcome" if wrapped.recv(2) == b"hi" else b"")
        except OSError:
            ours.close()

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        if client_secret is None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        else:
            context = node_tls.socket_context(
                node_tls.create_identity(client_secret, "manager-2", secondaries[1]), server=False
            )
        with context.wrap_socket(theirs) as wrapped:
            wrapped.sendall(b"hi")
            return wrapped.recv(100)
    finally:
        theirs.close()
        thread.join(10)


def test_two_processes_of_one_secret_talk_though_they_share_no_certificate():
    assert talked(SECRET, SECRET) == b"welcome"


def test_a_peer_of_another_secret_is_refused_by_the_client():
    with pytest.raises(ssl.SSLCertVerificationError):
        talked(SECRET, OTHER)


@pytest.mark.parametrize(
    ("server", "client"),
    [*pairwise(ROTATION), *pairwise(reversed(ROTATION))],
)
def test_nodes_at_adjacent_steps_of_a_rotation_accept_each_other(server, client):
    assert talked(server[0], client[0], (server[1], client[1])) == b"welcome"


def test_secondary_secret_is_not_used_for_the_own_certificate():
    with pytest.raises(ssl.SSLCertVerificationError):
        talked(SECRET, OTHER, (OTHER, b""))


def test_a_client_without_a_certificate_learns_nothing():
    with pytest.raises(OSError, match=r"(?i)certificate|reset|closed|EOF|broken"):
        assert talked(SECRET, None) == b"welcome"


def test_the_certificate_bears_the_name_of_its_node_and_another_key_each_time():
    one, two = node_tls.create_identity(SECRET, "file-7"), node_tls.create_identity(SECRET, "file-7")
    assert one.key != two.key
    assert b"file-7" in node_tls.x509.load_pem_x509_certificate(one.certificate).subject.public_bytes()


def test_no_clock_makes_a_certificate_invalid():
    found = node_tls.x509.load_pem_x509_certificate(node_tls.create_identity(SECRET, "n").certificate)
    assert (found.not_valid_before_utc.year, found.not_valid_after_utc.year) == (2000, 9999)


def test_a_key_for_one_purpose_is_not_that_for_another():
    assert len({derive_cluster_key(SECRET, "a"), derive_cluster_key(SECRET, "b"), derive_cluster_key(OTHER, "a")}) == 3
    assert derive_cluster_key(SECRET, "a") == derive_cluster_key(SECRET, "a")
    assert len(derive_cluster_key(SECRET, "a")) == 32
