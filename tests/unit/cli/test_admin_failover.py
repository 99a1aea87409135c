"""`zapfs admin` with several endpoints."""

import socket
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from app.cli.command import main


@pytest.fixture
def nodes(monkeypatch) -> Iterator[tuple[dict[str, str], list[str]]]:
    """Endpoints by behavior, and the nodes that received a command."""
    monkeypatch.setenv("ZAPFS_TOKEN", "any")
    received: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        def respond(self):
            name = self.server.behavior
            self.rfile.read(int(self.headers.get("content-length", 0)))
            if self.path != "/ready":
                received.append(name)
                if name == "crashing":
                    return
            self.send_response(503 if (name, self.path) == ("unready", "/ready") else 200)
            self.end_headers()
            self.wfile.write(b"{}")

        do_GET = do_POST = respond  # noqa: N815

        def log_message(self, *_):
            pass

    servers = {name: HTTPServer(("127.0.0.1", 0), Handler) for name in ("good", "unready", "crashing")}
    for name, server in servers.items():
        server.behavior = name
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    with socket.socket() as dead:
        dead.bind(("127.0.0.1", 0))
        ports = {name: server.server_port for name, server in servers.items()} | {"dead": dead.getsockname()[1]}
        yield {name: f"127.0.0.1:{port}" for name, port in ports.items()}, received
    for server in servers.values():
        server.shutdown()
        server.server_close()


@pytest.mark.parametrize(
    ("order", "words", "expected"),
    [
        ("dead unready good", "user create ann", (0, ["good"])),
        ("dead unready", "user create ann", (0, ["unready"])),
        ("crashing good", "user list", (0, ["crashing", "good"])),
        ("crashing good", "user create ann", (3, ["crashing"])),
        ("crashing dead", "user list", (3, ["crashing"])),
        ("dead dead", "user list", (3, [])),
    ],
)
def test_profile_fails_over_but_never_repeats_a_change(nodes, tmp_path, monkeypatch, order, words, expected):
    endpoints, received = nodes
    profiles = tmp_path / "profiles.toml"
    profiles.write_text(f"[all]\nendpoint = {[endpoints[name] for name in order.split()]}\n")
    profiles.chmod(0o600)
    monkeypatch.setenv("ZAPFS_PROFILES", str(profiles))
    assert (main(["admin", *words.split(), "--profile", "all"]), received) == expected


@pytest.mark.parametrize("endpoints", ["{good},", "{good},user:secret@{good}"])
def test_invalid_entry_in_a_list_is_rejected_before_any_request(nodes, endpoints):
    assert (main(["admin", "user", "list", "--endpoint", endpoints.format(**nodes[0])]), nodes[1]) == (2, [])
