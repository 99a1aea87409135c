"""Requests to a file host with each value of node_tls, and during a rotation of the cluster secret."""

import http.client
import random
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import gevent
import gevent.socket
import pytest
from gevent.server import StreamServer

from app.adapters.storage.file_host_client import ClientTls, FileHostClient
from app.adapters.storage.remote_device import RemoteDevice
from app.config.settings import Settings, SettingsError, resolve_settings
from app.core import limits
from app.core.errors import Unavailable
from app.ports.storage import BlobName
from app.runtime.tasks import ThreadPool
from roles.storage.node_credentials import node_identity, tls_context
from tests.support.storage.file_host import InProcessFileHost, hosting

OLD, NEW = b"o" * 32, b"n" * 32
ROTATION = [(OLD, b""), (OLD, NEW), (NEW, OLD), (NEW, b"")]
NAME = BlobName(b"b" * 16, b"c" * 32, b"r" * 16)
MARK = b"recognizable object data"
DATA = MARK + random.Random(1).randbytes(3 * limits.MIB)


def node(mode: str, secrets: tuple[bytes, bytes] = (OLD, b"")) -> Settings:
    return Settings(node_id="n", node_tls=mode, cluster_secret=secrets[0], cluster_secret_secondary=secrets[1])


class Relay:
    """Forwards connections to a host, and records the bytes in both directions."""

    def __init__(self, port: int) -> None:
        self.seen = bytearray()
        self.port = port
        self._server = StreamServer(("127.0.0.1", 0), self._serve)
        self._server.start()
        self.address = f"127.0.0.1:{self._server.server_port}"

    def close(self) -> None:
        self._server.stop()

    def _serve(self, client, _) -> None:
        with gevent.socket.create_connection(("127.0.0.1", self.port)) as host:
            pumps = [gevent.spawn(self._pump, *ends) for ends in ((client, host), (host, client))]
            gevent.wait(pumps, count=1)
            gevent.killall(pumps)

    def _pump(self, source, target) -> None:
        with suppress(OSError):
            while data := source.recv(limits.MIB):
                self.seen += data
                target.sendall(data)


@contextmanager
def device_of(host: InProcessFileHost, client: FileHostClient) -> Iterator[RemoteDevice]:
    with closing(client), closing(ThreadPool(1)) as offload:
        yield RemoteDevice(next(iter(host.devices)), client, offload)


def round_trip(host: InProcessFileHost, client: FileHostClient) -> None:
    with device_of(host, client) as device:
        device.put(NAME, memoryview(DATA))
        assert device.read_fragment(NAME.blob_id) == DATA
        assert device.read(NAME.blob_id, 3, 10, len(DATA)) == DATA[3:13]
        assert device.delete_many([NAME.blob_id]) == [True]
    assert not host.bugs


@pytest.mark.parametrize(
    ("client", "server", "encrypted"),
    [
        ("off", "off", False),
        ("off", "prefer", False),
        ("prefer", "off", False),
        ("prefer", "prefer", True),
        ("prefer", "require", True),
        ("require", "prefer", True),
        ("require", "require", True),
    ],
)
def test_adjacent_modes_exchange_data_and_every_fallback_is_reported(tmp_path: Path, client, server, encrypted):
    fallbacks: list[str] = []
    with hosting(tmp_path, settings=node(server)) as host, closing(Relay(host.port)) as relay:
        round_trip(host, FileHostClient(relay.address, node_identity(node(client), fallbacks.append, lambda: "")))
    assert relay.seen.count(MARK) == (0 if encrypted else 3)
    assert fallbacks == ([relay.address] if (client, server) == ("prefer", "off") else [])


def test_client_that_prefers_tls_follows_a_host_that_changes_its_mode(tmp_path: Path):
    fallbacks: list[str] = []
    with closing(Relay(0)) as relay:
        client = FileHostClient(relay.address, node_identity(node("prefer"), fallbacks.append, lambda: ""))
        for number, mode in enumerate(("off", "prefer", "require", "off")):
            with hosting(tmp_path / str(number), settings=node(mode)) as host:
                relay.port, relay.seen = host.port, bytearray()
                round_trip(host, client)
                assert (MARK in relay.seen) == (mode == "off")
    assert len(fallbacks) == 2


def test_host_that_requires_tls_refuses_plaintext_except_health_probes(tmp_path: Path):
    with hosting(tmp_path, settings=node("require")) as host:
        with pytest.raises(Unavailable, match="403 this file host requires TLS"):
            round_trip(host, FileHostClient(host.address, node_identity(node("off"), print, lambda: "")))
        for path in ("/health", "/ready"):
            with closing(http.client.HTTPConnection(host.address)) as probe:
                probe.sock = gevent.socket.create_connection(("127.0.0.1", host.port))
                probe.request("GET", path)
                assert probe.getresponse().status == 200


def test_client_that_requires_tls_sends_nothing_to_a_host_without_it(tmp_path: Path, monkeypatch):
    monkeypatch.setattr(limits, "BLOB_STALL_SECONDS_MAX", 0.3)
    with hosting(tmp_path, settings=node("off")) as host:
        with pytest.raises(Unavailable, match=r"TLS handshake failed.*node_tls"):
            round_trip(host, FileHostClient(host.address, node_identity(node("require"), print, lambda: "")))
        assert not host.reports


@pytest.mark.parametrize("mode", ["prefer", "require"])
def test_certificate_of_another_cluster_is_no_reason_to_use_plaintext(tmp_path: Path, mode):
    with hosting(tmp_path, settings=node("prefer", (NEW, b""))) as host:
        with pytest.raises(Unavailable, match="different cluster secrets"):
            round_trip(host, FileHostClient(host.address, node_identity(node(mode), pytest.fail, lambda: "")))
        assert {record.what for record in host.reports} <= {"health"}


def test_host_refuses_a_client_certificate_of_another_cluster(tmp_path: Path):
    foreign = ClientTls(tls_context(node("require", (NEW, OLD)), server=False))
    with hosting(tmp_path, settings=node("require")) as host:
        with pytest.raises(Unavailable):
            round_trip(
                host, FileHostClient(host.address, replace(node_identity(node("off"), print, lambda: ""), tls=foreign))
            )
        assert not host.reports


def test_refusal_of_a_large_upload_arrives_over_tls(tmp_path: Path):
    with hosting(tmp_path, settings=node("require")) as host:
        host.unready = "it is starting"
        with closing(FileHostClient(host.address, node_identity(node("require"), print, lambda: ""))) as client:
            target = f"/blob/v1/{next(iter(host.devices))}/{NAME.blob_id.hex()}"
            with pytest.raises(Unavailable, match="503 it is starting"):
                client.call("PUT", target, bytes(limits.FRAGMENT_BYTES_MAX))


@pytest.mark.parametrize("mode", ["off", "require"])
def test_nodes_at_adjacent_steps_of_a_rotation_exchange_data(tmp_path: Path, mode):
    for number, (client, server) in enumerate([*pairwise(ROTATION), *pairwise(reversed(ROTATION))]):
        with hosting(tmp_path / str(number), settings=node(mode, server)) as host:
            round_trip(host, FileHostClient(host.address, node_identity(node(mode, client), print, lambda: "")))


@pytest.mark.parametrize("mode", ["off", "require"])
def test_old_secret_is_refused_after_a_rotation(tmp_path: Path, mode):
    with hosting(tmp_path, settings=node(mode, ROTATION[-1])) as host, pytest.raises(Unavailable, match="secrets"):
        round_trip(host, FileHostClient(host.address, node_identity(node(mode), print, lambda: "")))


@pytest.mark.parametrize(("text", "mode"), [("true", "require"), ("On", "require"), ("false", "off"), ("prefer",) * 2])
def test_node_tls_accepts_booleans(text, mode):
    assert resolve_settings({"node_tls": text}, {}).node_tls == mode


def test_unknown_node_tls_is_rejected_with_the_choices():
    with pytest.raises(SettingsError, match="off, prefer, require"):
        resolve_settings({"node_tls": "maybe"}, {})
