"""Other S3 servers: what the client sends and what it makes of responses, against a real server; and the commands."""

import http.server
import io
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import pytest

from app.adapters.remotes import RemoteClient, RemoteClients, RemoteClocks
from app.core.cluster.remotes import DAY_MINUTES, RateWindow, Remote
from app.core.cluster.state import ClusterState
from app.core.errors import Missing, Unavailable
from app.ports.remotes import RemoteRefusal
from tests.support.server import DEVELOPMENT, Server

KEY = "Ümläute & <Klammern>/1 +%.txt"


def client_of(url: str, pauses: list[float] | None = None, **more: Any) -> RemoteClient:
    remote = Remote("site-b", url, "us-east-1", DEVELOPMENT.access_key, DEVELOPMENT.secret_key.encode(), 1)
    remote = replace(remote, **more)
    state = ClusterState(remotes={"site-b": remote})
    waited = [] if pauses is None else pauses
    clocks = RemoteClocks(
        lambda: 600, time.monotonic, lambda seconds: (waited.append(seconds), time.sleep(0.001)), time.time
    )
    return RemoteClients(lambda: state, lambda _, sealed: sealed.decode(), clocks).get("site-b")


@pytest.fixture
def remote(server: Server) -> RemoteClient:
    return client_of(server.endpoint)


class OnceReadable:
    """A body that can be read once, in small pieces."""

    def __init__(self, data: bytes) -> None:
        self._data = io.BytesIO(data)

    def read(self, size: int = -1) -> bytes:
        return self._data.read(min(size, 100_000) if size > 0 else size)


def test_bodies_go_both_ways_as_streams_with_signed_headers(remote: RemoteClient, bucket: str) -> None:
    data = os.urandom(3_000_000)
    headers = {"x-amz-meta-origin": "here", "x-amz-tagging": "a=b"}
    remote.call("put_object", headers, Bucket=bucket, Key=KEY, Body=OnceReadable(data), ContentLength=len(data))
    response = remote.call("get_object", Bucket=bucket, Key=KEY)
    pieces = iter(lambda: response["Body"].read(65_536), b"")
    assert b"".join(pieces) == data
    response["Body"].close()
    assert (response["Metadata"], response["TagCount"]) == ({"origin": "here"}, 1)
    (listed,) = remote.call("list_object_versions", Bucket=bucket)["Versions"]
    assert listed["Key"] == KEY


def test_rejection_has_its_error_code(remote: RemoteClient, bucket: str, server: Server) -> None:
    with pytest.raises(RemoteRefusal) as refused:
        remote.call("head_object", Bucket=bucket, Key="absent")
    assert refused.value.is_missing
    with pytest.raises(RemoteRefusal, match="NoSuchKey"):
        remote.call("get_object", Bucket=bucket, Key="absent")
    with pytest.raises(RemoteRefusal, match="SignatureDoesNotMatch"):
        client_of(server.endpoint, sealed_secret=b"wrong").call("list_buckets")
    with pytest.raises(RemoteRefusal, match="InvalidArgument"):
        remote.call("get_object", Bucket=bucket, Key="")


class Stranger(http.server.BaseHTTPRequestHandler):
    """Responds to each request with the next of `answers`."""

    protocol_version = "HTTP/1.1"
    answers: list[tuple[int, bytes]]

    def do_GET(self) -> None:
        status, body = self.answers.pop(0)
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any) -> None: ...


@pytest.fixture
def stranger() -> Iterator[Callable[..., str]]:
    """Starts a server with these responses."""
    servers = []

    def start(*answers: tuple[int, bytes]) -> str:
        kind = type("Asked", (Stranger,), {"answers": [*answers]})
        servers.append(http.server.ThreadingHTTPServer(("127.0.0.1", 0), kind))
        threading.Thread(target=servers[-1].serve_forever, daemon=True).start()
        return f"http://127.0.0.1:{servers[-1].server_port}"

    yield start
    for one in servers:
        one.shutdown()
        one.server_close()


GOOD = b"<ListAllMyBucketsResult><Buckets><Bucket><Name>x</Name></Bucket></Buckets></ListAllMyBucketsResult>"


def test_busy_remote_is_retried_and_invalid_one_is_unavailable(stranger: Callable[..., str]) -> None:
    pauses: list[float] = []
    busy = client_of(stranger((503, b""), (500, b"<html>"), (200, GOOD)), pauses)
    assert busy.call("list_buckets")["Buckets"] == [{"Name": "x"}]
    assert pauses == [0.25, 0.5]
    with pytest.raises(Unavailable, match="503"):
        client_of(stranger(*[(503, b"")] * 4)).call("list_buckets")
    with pytest.raises(Unavailable, match="returned 500"):
        client_of(stranger(*[(200, b"<html><body>It works!")] * 4)).call("list_buckets")
    with socket.create_server(("127.0.0.1", 0)) as closed:
        port = closed.getsockname()[1]
    with pytest.raises(Unavailable, match="is unreachable"):
        client_of(f"http://127.0.0.1:{port}").call("list_buckets")


def test_transfers_keep_to_the_rate_of_the_time(server: Server, bucket: str) -> None:
    pauses: list[float] = []
    rates = RateWindow(700, 800, 1), RateWindow(0, DAY_MINUTES, 50_000_000)
    client_of(server.endpoint, pauses, rates=rates).call("put_object", Bucket=bucket, Key="k", Body=bytes(4_000_000))
    assert sum(pauses) >= 0.05
    client_of(server.endpoint, pauses := []).call("put_object", Bucket=bucket, Key="k", Body=bytes(4_000_000))
    assert pauses == []


def test_an_operator_adds_tries_changes_and_removes_one(server: Server) -> None:
    def admin(*words: str, secret: str = "") -> "subprocess.CompletedProcess[str]":
        command = [
            sys.executable,
            "-m",
            "app.cli",
            "admin",
            *words,
            "--endpoint",
            f"http://127.0.0.1:{server.admin_port}",
        ]
        environment = {"PATH": os.environ["PATH"], "ZAPFS_ACCESS_KEY": DEVELOPMENT.access_key}
        environment["ZAPFS_SECRET_KEY"] = DEVELOPMENT.secret_key
        return subprocess.run(
            command, input=secret, capture_output=True, text=True, timeout=60, check=False, env=environment
        )

    adding = "remote", "add", "site-b", server.endpoint, "--access-key", DEVELOPMENT.access_key
    wrong = admin(*adding, secret="wrong\n")
    assert (wrong.returncode, "SignatureDoesNotMatch" in wrong.stderr) == (1, True)
    added = admin(*adding, "--rate", "08:00-18:00=5MiB", "--rate", "50MiB", secret=DEVELOPMENT.secret_key + "\n")
    assert added.returncode == 0, added.stderr
    assert DEVELOPMENT.secret_key not in added.stdout
    assert "08:00-18:00" in admin("remote", "show", "site-b").stdout
    assert "buckets" in admin("remote", "test", "site-b").stdout
    changed = admin(
        "remote", "set", "site-b", server.endpoint, "--access-key", DEVELOPMENT.access_key, "--requests", "3"
    )
    assert (changed.returncode, "3" in changed.stdout) == (0, True)
    assert admin("remote", "remove", "site-b").returncode == 0
    assert "site-b" not in admin("remote", "list").stdout


def test_a_remote_that_was_removed_is_missing() -> None:
    clients = RemoteClients(ClusterState, lambda *_: "", RemoteClocks(lambda: 0, time.monotonic, time.sleep, time.time))
    with pytest.raises(Missing, match="site-b"):
        clients.get("site-b")
