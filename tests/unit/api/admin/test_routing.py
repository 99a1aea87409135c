"""Forwarding between managers and gateways, with small applications on real sockets."""

import fcntl
import http.client
import json
import os
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from io import BytesIO
from urllib.parse import urlsplit

import pytest
from flask import Flask, Response, request
from werkzeug.serving import make_server

from app.adapters.kms.local import Sealer
from app.api.admin.endpoints import error_response
from app.api.admin.routing import relay
from app.api.admin.routing.frames import read_frames, write_frames
from app.api.admin.routing.peers import AdminPeers
from app.api.admin.routing.receiver import Receiver, StateVersions
from app.api.admin.routing.router import RouterDeps, add_router
from app.api.wsgi import TrustedProxies
from app.core import limits
from app.core.errors import Corrupt
from app.ports.nodes import GATEWAY, MANAGER, AdminNode, NodeAddress
from app.runtime.local_http import connect_locally
from app.runtime.process import raise_open_file_limit
from app.services.auth.viewers import HEADER, Viewer
from roles.control.sealing import relay_cipher, viewer_seal
from tests.support.certificates import certificate

KEY = bytes(32)
SEALER = Sealer(KEY, os.urandom)
KEY_USE = "/v1/iam/access-keys/last-used"


class Cluster:
    """Records the `calls` that reached a handler, as (node, method), and the `wire` bytes that nodes sent."""

    def __init__(self) -> None:
        self.nodes: list[AdminNode] = []
        self.calls: list[tuple[str, str]] = []
        self.wire = bytearray()
        self.awaited: list[tuple[str, int]] = []
        self.applications: dict[str, Flask] = {}
        self.release = threading.Event()
        self.closers: list = [self.release.set]

    def start(self, name: str, kind: str, key: bytes = KEY, *, is_older: bool = False, pem: str = "") -> None:
        flask = self.applications[name] = self._application(name, kind)
        sealer = Sealer(key, os.urandom)
        cipher = relay_cipher(sealer)
        versions = StateVersions(lambda: len(self.calls), lambda version: self.awaited.append((name, version)))
        sender = relay.Relay(cipher, viewer_seal(sealer), self._connect, versions.current)
        peers = AdminPeers(name, lambda: self.nodes, sender, _map_concurrently, time.monotonic)
        if not is_older:
            receiver = Receiver(name, cipher, versions, {})
            add_router(flask, RouterDeps(kind, peers, receiver, versions.catch_up, kind == GATEWAY))
        proxies = TrustedProxies((), viewer_seal(sealer) if kind == GATEWAY else None)

        def application(environ, start_response):
            proxies.resolve(environ)
            return flask(environ, start_response)

        server = make_server("127.0.0.1", 0, application, threaded=True, ssl_context=(pem, pem) if pem else None)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        self.closers += [server.shutdown, server.server_close]
        url = f"{'https' if pem else 'http'}://127.0.0.1:{server.port}"
        self.nodes.append(AdminNode(name, kind, NodeAddress(url), is_older=is_older))

    def add_failed(self, name: str, *, is_frozen: bool) -> None:
        """A frozen gateway accepts connections, and a dead one refuses them."""
        listener = socket.socket()
        listener.bind(("127.0.0.1", 0))
        if is_frozen:
            listener.listen()
        self.closers.append(listener.close)
        self.nodes.append(AdminNode(name, GATEWAY, NodeAddress(f"http://127.0.0.1:{listener.getsockname()[1]}")))

    def ask(self, name: str, method: str, path: str, **options):
        options.setdefault("environ_base", {"REMOTE_ADDR": "192.0.2.7"})
        return self.applications[name].test_client().open(path, method=method, buffered=True, **options)

    def _connect(self, node: AdminNode, seconds: float) -> http.client.HTTPConnection:
        """Its descriptor is above the limit of select(), as in a busy process."""
        url = urlsplit(node.address.url)
        if url.scheme == "https":
            return connect_locally((url.hostname, url.port), seconds, encrypted=True)
        wire = self.wire

        class Tapped(socket.socket):
            def sendall(self, data, *flags):
                wire.extend(data)
                return super().sendall(data, *flags)

        class Connection(http.client.HTTPConnection):
            def connect(self):
                super().connect()
                with self.sock as low:
                    self.sock = Tapped(fileno=fcntl.fcntl(low, fcntl.F_DUPFD_CLOEXEC, 1024))
                self.sock.settimeout(self.timeout)

        return Connection(url.netloc, timeout=seconds)

    def _application(self, name: str, kind: str) -> Flask:
        flask = Flask(name)
        flask.register_error_handler(404, lambda _: error_response(404, "NoSuchPath", "no such path"))

        def echo():
            self.calls.append((name, request.method))
            if request.args.get("hang") == name:
                self.release.wait()
            if "refuse" in request.args:
                return error_response(403, "AccessDenied", "refused")
            if "mirror" in request.args:
                return Response(BytesIO(request.get_data()))
            caller = [request.remote_addr, request.is_secure, request.headers.get("Authorization")]
            return {"node": name, "caller": caller, "target": request.environ["RAW_URI"]}

        def trace(request_id):
            return {"node": name} if request_id == name else error_response(404, "NoSuchEntity", "no trace")

        flask.add_url_rule(f"/v1/of-{kind}", view_func=echo, methods=["GET", "POST"])
        flask.add_url_rule("/health", "health", lambda: "up")
        flask.add_url_rule(KEY_USE, "use", lambda: {"last_used": {"shared": name, name: name}})
        if kind == GATEWAY:
            flask.add_url_rule("/v1/requests/<request_id>", view_func=trace)
        else:
            flask.add_url_rule("/console/page", view_func=echo)
        return flask


def _map_concurrently(function, nodes):
    with ThreadPoolExecutor() as threads:
        return list(threads.map(function, nodes))


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    raise_open_file_limit()
    cluster = Cluster()
    cluster.start("m1", MANAGER)
    yield cluster
    for close in cluster.closers:
        close()


@pytest.mark.parametrize("is_older", [False, True])
@pytest.mark.parametrize("forged", [{}, {"X-Forwarded-For": "198.51.100.1", "X-Forwarded-Proto": "https"}])
def test_target_sees_the_original_caller(cluster, is_older, forged):
    cluster.start("g1", GATEWAY, is_older=is_older)
    response = cluster.ask("m1", "POST", "/v1/of-gateway?a=%2F", headers={"Authorization": "mine", **forged}, data="x")
    assert response.json == {"node": "g1", "caller": ["192.0.2.7", False, "mine"], "target": "/v1/of-gateway?a=%2F"}


def test_tls_of_the_caller_reaches_the_target_and_nothing_is_readable_in_transit(cluster):
    cluster.start("g1", GATEWAY)
    secrets = {"headers": {"Authorization": "Bearer hush"}, "data": "hush"}
    response = cluster.ask("g1", "POST", "/v1/of-manager", base_url="https://g1", **secrets)
    assert response.json["caller"] == ["192.0.2.7", True, "Bearer hush"]
    assert cluster.wire
    assert b"hush" not in cluster.wire


def test_request_over_tls_is_not_sent_in_plaintext_to_an_older_gateway(cluster):
    cluster.start("g1", GATEWAY, is_older=True)
    response = cluster.ask("m1", "GET", "/v1/of-gateway", base_url="https://m1")
    assert (response.status_code, cluster.calls) == (503, [])
    assert "g1 (it runs an older release without TLS" in response.json["message"]


def test_request_of_an_older_console_is_served_by_the_gateway_alone(cluster):
    cluster.start("g1", GATEWAY)
    headers = {HEADER: viewer_seal(SEALER).write(Viewer("192.0.2.9", secure=False))}
    assert cluster.ask("g1", "GET", KEY_USE, headers=headers).json == {"last_used": {"shared": "g1", "g1": "g1"}}


def test_unknown_path_and_method_end_after_one_hop(cluster):
    cluster.start("g1", GATEWAY)
    for name in ("m1", "g1"):
        cluster.wire.clear()
        assert cluster.ask(name, "GET", "/v1/nothing").json["error"] == "NoSuchPath"
        assert cluster.wire.count(b"POST " + relay.PATH.encode()) == 1
        assert cluster.ask(name, "DELETE", "/v1/of-gateway").status_code == 405


def test_gateway_serves_console_pages_of_a_manager(cluster):
    cluster.start("g1", GATEWAY)
    assert cluster.ask("g1", "GET", "/console/page").json["node"] == "m1"


@pytest.mark.parametrize("is_older", [False, True])
def test_large_bodies_arrive_whole_in_both_directions(cluster, is_older):
    cluster.start("g1", GATEWAY, is_older=is_older)
    body = os.urandom(5 * limits.RELAY_FRAME_BYTES + 1)
    assert sha256(cluster.ask("m1", "POST", "/v1/of-gateway?mirror", data=body).data).digest() == sha256(body).digest()


def test_body_is_sent_whole_over_a_new_tls_connection(cluster, tmp_path, monkeypatch):
    certificate(tmp_path / "g1.pem")
    cluster.start("g1", GATEWAY, pem=str(tmp_path / "g1.pem"))
    monkeypatch.setattr(limits, "RELAY_SILENT_SECONDS_MAX", 20)
    body = os.urandom(20 * limits.RELAY_FRAME_BYTES)
    assert sha256(cluster.ask("m1", "POST", "/v1/of-gateway?mirror", data=body).data).digest() == sha256(body).digest()


def test_change_is_sent_once_and_its_outcome_is_unknown_after_a_timeout(cluster, monkeypatch):
    cluster.start("g1", GATEWAY)
    cluster.start("g2", GATEWAY)
    monkeypatch.setattr(limits, "RELAY_SILENT_SECONDS_MAX", 0.3)
    response = cluster.ask("m1", "POST", "/v1/of-gateway?hang=g1")
    assert (response.status_code, response.json["error"]) == (504, "OutcomeUnknown")
    assert ("g2", "POST") not in cluster.calls


def test_read_goes_to_the_next_node_after_a_timeout(cluster, monkeypatch):
    cluster.start("g1", GATEWAY)
    cluster.start("g2", GATEWAY)
    monkeypatch.setattr(limits, "RELAY_SILENT_SECONDS_MAX", 1.5)
    assert cluster.ask("m1", "GET", "/v1/of-gateway?hang=g1").json["node"] == "g2"


def test_change_skips_nodes_that_cannot_have_received_it_and_then_avoids_them(cluster, monkeypatch):
    cluster.add_failed("dead", is_frozen=False)
    cluster.add_failed("frozen", is_frozen=True)
    cluster.start("foreign", GATEWAY, key=b"k" * 32)
    cluster.nodes.append(cluster.nodes[0]._replace(node_id="moved", kind=GATEWAY))
    monkeypatch.setattr(limits, "RELAY_CONTACT_SECONDS_MAX", 1.5)
    message = cluster.ask("m1", "POST", "/v1/of-gateway").json["message"]
    assert (
        "dead (connection refused), foreign (it has another master key), frozen (timed out), moved (another node"
    ) in message
    assert "127.0.0.1" not in message
    cluster.start("g1", GATEWAY)
    cluster.wire.clear()
    assert cluster.ask("m1", "POST", "/v1/of-gateway", data="x").json["node"] == "g1"
    assert (cluster.calls, cluster.wire.count(b"GET " + relay.PATH.encode())) == ([("g1", "POST")], 1)


def test_both_nodes_wait_for_the_control_state_of_the_other(cluster):
    cluster.start("g1", GATEWAY)
    cluster.ask("g1", "POST", "/v1/of-manager")
    assert cluster.awaited == [("m1", 0), ("g1", 1)]


def test_forwarded_request_is_accepted_only_once(cluster):
    cluster.start("g1", GATEWAY)
    cluster.ask("m1", "POST", "/v1/of-gateway")
    port = urlsplit(cluster.nodes[1].address.url).port
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(cluster.wire[cluster.wire.index(b"POST ") :])
        assert b" 403 " in connection.recv(100)
    assert cluster.calls == [("g1", "POST")]


@pytest.mark.parametrize("method", ["GET", "POST"])
@pytest.mark.parametrize("token", ["", "zz", "00" * 60])
def test_relay_refuses_a_sender_without_the_master_key(cluster, method, token):
    assert cluster.ask("m1", method, relay.PATH, headers={relay.HEADER: token}).status_code == 403


@pytest.mark.parametrize("order", [(0, 1, 2), (0, 2, 1, 3), (0, 1, 3), (0, 1, 1, 2, 3)])
def test_incomplete_or_reordered_frames_are_rejected(order):
    cipher = relay_cipher(SEALER)
    frames = list(write_frames(cipher, b"id", {}, [b"a", b"b"]))
    assert list(read_frames(cipher, b"id", BytesIO(b"".join(frames)))[1]) == [b"a", b"b"]
    with pytest.raises(Corrupt):
        list(read_frames(cipher, b"id", BytesIO(b"".join(frames[number] for number in order)))[1])


def test_key_use_covers_all_nodes_and_is_refused_while_one_is_silent(cluster):
    cluster.start("g1", GATEWAY)
    cluster.start("old", GATEWAY, is_older=True)
    whole = cluster.ask("g1", "GET", KEY_USE).json
    assert whole == cluster.ask("m1", "GET", KEY_USE).json
    assert whole["last_used_on"] == {"g1": "g1", "m1": "m1", "old": "old", "shared": "old"}
    cluster.add_failed("dead", is_frozen=False)
    refused = cluster.ask("m1", "GET", KEY_USE)
    assert (refused.status_code, "dead (connection refused)" in refused.json["message"]) == (503, True)
    unreachable = [{"node": "dead", "reason": "connection refused"}]
    assert cluster.ask("m1", "GET", f"{KEY_USE}?partial=true").json == whole | {"unreachable": unreachable}


@pytest.mark.parametrize(("node", "status", "nodes"), [("g1", 200, ["g1"]), ("local", 200, ["m1"]), ("x", 404, None)])
def test_option_selects_one_node(cluster, node, status, nodes):
    cluster.start("g1", GATEWAY)
    cluster.add_failed("dead", is_frozen=False)
    response = cluster.ask("m1", "GET", f"{KEY_USE}?node={node}")
    assert (response.status_code, json.loads(response.data).get("nodes")) == (status, nodes)


def test_request_is_reported_absent_only_if_every_gateway_responded(cluster):
    assert "no gateway is up" in cluster.ask("m1", "GET", "/v1/requests/g2").json["message"]
    cluster.start("g1", GATEWAY)
    cluster.start("g2", GATEWAY)
    assert cluster.ask("g1", "GET", "/v1/requests/other").status_code == 404
    cluster.add_failed("dead", is_frozen=False)
    for name in ("m1", "g1"):
        assert cluster.ask(name, "GET", "/v1/requests/g2").json == {"node": "g2"}
        assert cluster.ask(name, "GET", "/v1/requests/other").status_code == 503
