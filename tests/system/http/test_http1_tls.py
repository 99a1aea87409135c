"""The lean worker over TLS: everything that holds without it, and the handshake."""

import contextlib
import ssl
import time

import pytest

from tests.integration.wire import IMPATIENT, PATIENT, Gunicorn, hear, request
from tests.support.certificates import Authority
from tests.system.http.http1_cases import BodiesCases, KeepAliveCases, ResponseCases, SlowClientsCases, put


class _Client(ssl.SSLSocket):
    """Reports an end without close_notify as a reset, since both say that something is missing."""

    def recv(self, buflen: int = 1024, flags: int = 0) -> bytes:
        try:
            return super().recv(buflen, flags)
        except ssl.SSLEOFError as error:
            raise ConnectionResetError from error

    def send(self, data: object, flags: int = 0) -> int:
        try:
            return super().send(data, flags)
        except ssl.SSLEOFError as error:
            raise ConnectionResetError from error


class TlsGunicorn(Gunicorn):
    def __init__(self, directory, worker_class, *arguments, **more):
        self.authority = Authority(directory)
        self.files = self.authority.write(directory, "server", "localhost")
        files = "--certfile", str(self.files[0]), "--keyfile", str(self.files[1])
        super().__init__(directory, worker_class, *files, *arguments, **more)

    def connect(self, timeout_s=10.0, *, receive_buffer=0):
        context = self.authority.context()
        context.sslsocket_class = _Client
        client = super().connect(timeout_s, receive_buffer=receive_buffer)
        return context.wrap_socket(client, server_hostname="localhost", suppress_ragged_eofs=False)

    def connect_plain(self):
        return super().connect()


@pytest.fixture(scope="module")
def gunicorn(tmp_path_factory):
    served = TlsGunicorn(tmp_path_factory.mktemp("tls"), IMPATIENT)
    yield served
    served.close()


class TestKeepAlive(KeepAliveCases):
    pass


class TestBodies(BodiesCases):
    test_client_that_half_closes_during_body_gets_error = None  # Python's TLS sockets cannot end one half


class TestSlowClients(SlowClientsCases):
    pass


class TestResponses(ResponseCases):
    def test_client_address_comes_from_socket_and_ignores_headers(self, gunicorn):
        spoofed = request("/address", headers=b"X-Forwarded-For: 10.1.1.1\r\nX-Forwarded-Proto: http\r\n")
        assert gunicorn.ask(spoofed, answers=1).answers[0].body == b"127.0.0.1 https"


class TestHandshakes:
    @pytest.mark.parametrize("method", ["GET", "DELETE"])
    def test_plain_http_gets_error_that_suggests_https(self, gunicorn, method):
        with gunicorn.connect_plain() as client:
            client.sendall(request(method=method))
            heard = hear(client)
        assert heard.statuses == [400]
        assert b"https://" in heard.answers[0].body

    def test_silent_clients_do_not_block_others(self, gunicorn):
        with contextlib.ExitStack() as stack:
            silent = [stack.enter_context(gunicorn.connect_plain()) for _ in range(40)]
            begun = stack.enter_context(gunicorn.connect_plain())
            begun.sendall(b"\x16\x03\x01")
            # A worker that waited for each of these handshakes in turn would exceed the client's timeout.
            assert gunicorn.ask(request("/ignore"), answers=1).statuses == [200]
            assert hear(silent[0]).closed

    def test_invalid_handshake_closes_connection(self, gunicorn):
        with gunicorn.connect_plain() as client:
            client.sendall(b"\x16\x03\x01\x00\x05hello")
            assert hear(client).closed
        assert gunicorn.ask(request("/ignore"), answers=1).statuses == [200]

    @pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
    def test_versions_and_protocol(self, gunicorn, version):
        context = gunicorn.authority.context()
        context.minimum_version = context.maximum_version = version
        with context.wrap_socket(gunicorn.connect_plain(), server_hostname="localhost") as client:
            client.sendall(request("/ignore"))
            assert hear(client, answers=1).statuses == [200]

    def test_two_requests_in_one_tls_record_both_get_responses(self, gunicorn):
        body = b"x" * 100
        both = put("/echo", 100, body=body) + request("/ignore")
        with gunicorn.connect() as client:
            client.sendall(both)
            assert hear(client, answers=2).statuses == [200, 200]

    def test_a_stop_does_not_wait_for_clients_that_say_nothing(self, tmp_path):
        gunicorn = TlsGunicorn(tmp_path, PATIENT, "--graceful-timeout", "30")
        try:
            with gunicorn.connect_plain(), gunicorn.connect() as idle:
                idle.sendall(request("/ignore"))
                hear(idle, answers=1)
                begin = time.monotonic()
                gunicorn.terminate()
                assert gunicorn.process.wait(20) == 0
                assert time.monotonic() - begin < 8
        finally:
            gunicorn.close()


def test_a_reset_is_seen_as_one(gunicorn):
    """The tests above depend on it: an end without close_notify is not a normal one."""
    with gunicorn.connect() as client:
        client.sendall(request("/fail-late"))
        heard = hear(client)
    assert heard.reset
