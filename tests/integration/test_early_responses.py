"""A response that is sent before the body was read reaches a client that reads only after it has sent everything."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from app.core.limits import MIB
from tests.integration.wire import IMPATIENT, PATIENT, Gunicorn, hear, request
from tests.support.certificates import Authority
from tests.support.server import Server
from tests.support.waiting import wait_until

PIECE = bytes(MIB)
PIECES = 40  # more than the buffers of both sockets hold
CHUNK = b"%x\r\n%s\r\n" % (MIB, PIECE)
CHUNKED = b"Transfer-Encoding: chunked\r\n"


@pytest.fixture(scope="module")
def impatient(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gunicorn]:
    with closing(Gunicorn(tmp_path_factory.mktemp("impatient"), IMPATIENT)) as running:
        yield running


@pytest.mark.parametrize(
    ("status", "tail"), [(412, "/key"), (404, "-missing/key"), (404, "/key?uploadId=0&partNumber=1")]
)
def test_signed_upload_gets_its_error(server: Server, s3, bucket: str, status: int, tail: str) -> None:
    s3.put_object(Bucket=bucket, Key="key")
    raw, target = server.raw(), f"/{bucket}{tail}"
    with raw.connect() as connection:
        headers = {"if-none-match": "*", "content-length": str(PIECES * MIB)}
        connection.send_head("PUT", target, raw.head("PUT", target, headers))
        connection.sock.sendall(PIECE * PIECES)
        assert connection.answer().status == status


def test_anonymous_upload_is_disconnected(server: Server, bucket: str) -> None:
    with server.raw().connect() as connection:
        connection.send_head("PUT", f"/{bucket}/key", {"host": "localhost", "content-length": str(PIECES * MIB)})
        with pytest.raises(ConnectionError):
            connection.sock.sendall(PIECE * PIECES)


def test_chunked_body_is_discarded_over_tls_and_a_stop_does_not_wait(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    certificate, key = authority.write(tmp_path, "server", "localhost")
    options = ("--certfile", str(certificate), "--keyfile", str(key), "--graceful-timeout", "300")
    with (
        closing(Gunicorn(tmp_path / "run", PATIENT, *options)) as running,
        authority.context().wrap_socket(running.connect(60), server_hostname="localhost") as client,
    ):
        client.sendall(request("/refuse", "PUT", CHUNKED) + CHUNK * PIECES)
        assert hear(client, answers=1).statuses == [412]
        running.terminate()  # the client stays connected, and would count as stalled only after 30 s
        assert running.process.wait(25) == 0


@pytest.mark.parametrize("framing", [CHUNKED, b"Content-Length: %d\r\n" % (200 * MIB)])
def test_body_beyond_the_bound_is_cut_off(impatient: Gunicorn, framing: bytes) -> None:
    with impatient.connect() as client:
        client.sendall(request("/refuse", "PUT", framing))
        with pytest.raises(ConnectionError):
            any(client.sendall(CHUNK) for _ in range(150))


def test_slow_body_is_cut_off(impatient: Gunicorn) -> None:
    def is_cut_off() -> bool:
        try:
            client.sendall(bytes(1024))
        except ConnectionError:
            return True
        return False

    with impatient.connect() as client:
        client.sendall(request("/refuse", "PUT", b"Content-Length: %d\r\n" % (PIECES * MIB)))
        wait_until(is_cut_off)


def test_client_that_waits_for_continue_is_not_asked_for_its_body(impatient: Gunicorn) -> None:
    heard = impatient.ask(request("/refuse", "PUT", b"Expect: 100-continue\r\nContent-Length: %d\r\n" % (PIECES * MIB)))
    assert heard.statuses == [412]
    assert not heard.reset
