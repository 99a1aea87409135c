"""`zapfs health` reports to a container's engine whether the server of a data directory is ready."""

import ssl
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from app.cli import main
from app.cli.health import write_health_url
from tests.support.certificates import Authority

ANSWERS = {"/health": (200, b"alive\n"), "/ready": (503, b"no manager has responded yet\n")}


class _Server(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        status, text = ANSWERS[self.path]
        self.send_response(status)
        self.end_headers()
        self.wfile.write(text)

    def log_message(self, *_: object) -> None:
        """Nothing."""


@pytest.fixture
def serve() -> Iterator[Callable[[ssl.SSLContext | None], int]]:
    """Starts a server, with TLS if there is a context; returns its port."""
    started: list[tuple[HTTPServer, threading.Thread]] = []

    def start(context: ssl.SSLContext | None) -> int:
        server = HTTPServer(("127.0.0.1", 0), _Server)
        if context is not None:
            server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        started.append((server, thread))
        return server.server_port

    yield start
    for server, thread in started:
        server.shutdown()
        thread.join()
        server.server_close()


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_health_asks_the_running_server_in_its_own_way(tmp_path, monkeypatch, capsys, serve, scheme):
    (tmp_path / "run").mkdir()
    monkeypatch.setenv("ZAPFS_DATA_DIR", str(tmp_path))
    context = None
    if scheme == "https":
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(*Authority(tmp_path).write(tmp_path, "server", "s3.example.com"))
    write_health_url(tmp_path, scheme, ("127.0.0.1", serve(context)))
    assert main(["health", "--live"]) == 0
    assert capsys.readouterr() == ("alive\n", "")
    assert main(["health"]) == 1
    assert capsys.readouterr() == ("", "zapfs: no manager has responded yet\n")


def test_health_names_a_directory_without_a_server(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["health", "--data-dir", str(tmp_path)]) == 1
    assert capsys.readouterr().err == f"zapfs: {tmp_path} has no running server: No such file or directory\n"
    (tmp_path / "run").mkdir()
    write_health_url(tmp_path, "http", ("127.0.0.1", 1))  # a closed port
    assert main(["health", "--data-dir", str(tmp_path)]) == 1
    assert "http://127.0.0.1:1 is unreachable" in capsys.readouterr().err


def test_commands_read_secrets_that_a_container_gets_as_files(tmp_path, monkeypatch, capsys):
    (tmp_path / "metadata_url").write_text("https://not-a-database")
    monkeypatch.setenv("CREDENTIALS_DIRECTORY", str(tmp_path))
    assert main(["migrate", "--data-dir", str(tmp_path)]) == 2
    assert "credential metadata_url: must be mysql://" in capsys.readouterr().err
