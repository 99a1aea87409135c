"""The blob routes against strangers, damage and false claims, on raw sockets: one clear line, nothing stored, no
bug."""

import re
import socket
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import gevent
import pytest
from gevent import socket as green
from gevent.event import Event
from gevent.server import StreamServer

from app.adapters.storage.file_host_client import FileHostClient, NodeIdentity
from app.adapters.storage.remote_device import RemoteDevice
from app.core import blob_batches, blob_protocol, limits
from app.core.blob_protocol import PATH_PREFIX, transfer_checksum
from app.core.errors import Corrupt, Full, Unavailable
from app.core.limits import FRAGMENT_BYTES_MAX, INTERNAL_SKEW_MS, MIB
from app.runtime.tasks import ThreadPool
from tests.integration import smuggling_corpus as corpus
from tests.support.storage.chunk_stores import flip, name_of, payload_of
from tests.support.storage.file_host import KEY, InProcessFileHost, guarded_at, hosting, now_ms
from tests.support.waiting import until

NAME = name_of(1)
BODY = payload_of(1, 5000)


@pytest.fixture
def env(tmp_path: Path) -> Iterator[InProcessFileHost]:
    with hosting(tmp_path / "device") as env:
        yield env
        assert env.bugs == []


def device_id(env: InProcessFileHost) -> str:
    return next(iter(env.devices))


def put_target(env: InProcessFileHost) -> str:
    return f"{PATH_PREFIX}/{device_id(env)}/{NAME.blob_id.hex()}?chunk={NAME.chunk_id.hex()}&ref={NAME.ref_id.hex()}"


def request(target: str, body: bytes = b"", method: str = "PUT", key: bytes = KEY, **changed: str) -> bytes:
    """A signed request; `changed` replaces headers (underscores for dashes) behind the signature's back, "" omits."""
    said = transfer_checksum(body) if body else ""
    time_ms = now_ms() + int(changed.pop("clock_off_ms", "0"))
    headers = {
        "host": "h",
        "content-length": str(len(body)),
        "zapfs-protocol": "1",
        "zapfs-checksum": said,
        "zapfs-proof": blob_protocol.sign_request(key, "n1", time_ms, (method, target, said)),
    } | {name.replace("_", "-"): value for name, value in changed.items()}
    lines = [f"{method} {target} HTTP/1.1"] + [f"{name}: {value}" for name, value in headers.items() if value]
    return "\r\n".join([*lines, "", ""]).encode() + body


def heard(env: InProcessFileHost, data: bytes, *, finish: bool = False) -> bytes:
    """Everything the host says to these bytes until it ends the connection or falls silent."""
    with green.create_connection(("127.0.0.1", env.port), timeout=30) as client:
        client.sendall(data)
        if finish:
            client.shutdown(socket.SHUT_WR)
        said = b""
        with gevent.Timeout(10, False):
            while fresh := client.recv(65536):
                said += fresh
                if not finish and b"\r\n\r\n" in said and b"onnection: close" not in said:
                    break
    return said


def stored(env: InProcessFileHost) -> bool:
    return bool(env.devices[device_id(env)].has_many([NAME.blob_id])[0])


OF_THE_ECHO = {"a broken answer", "more than promised"}
"""Of the corpus: what an application does wrong that is not served here; two honest requests otherwise."""

REFUSED = {
    "without a proof": ({"zapfs_proof": ""}, b" 401 ", b"no proof of membership"),
    "with another secret": ({"key": b"x" * 32}, b" 401 ", b"different cluster secrets"),
    "with a garbled proof": ({"zapfs_proof": "n1 1 zz"}, b" 401 ", b"no proof of membership"),
    "from a clock far off": ({"clock_off_ms": str(-INTERNAL_SKEW_MS - 100_000)}, b" 401 ", b"differ by 40"),
    "of another protocol": ({"zapfs_protocol": "2"}, b" 400 ", b"internal protocol 2, but this node uses 1"),
    "of no protocol": ({"zapfs_protocol": ""}, b" 400 ", b"internal protocol none"),
    "whose checksum was exchanged": ({"zapfs_checksum": "0" * 32}, b" 401 ", b"request was altered"),
}


@pytest.mark.parametrize("case", REFUSED)
def test_a_request_that_proves_nothing_is_refused_in_one_line_and_stores_nothing(
    env: InProcessFileHost, case: str
) -> None:
    changed, status, line = REFUSED[case]
    said = heard(env, request(put_target(env), BODY, **changed))  # type: ignore[arg-type]
    assert status in said.split(b"\r\n")[0]
    head, _, text = said.partition(b"\r\n\r\n")
    assert line in text
    assert text.count(b"\n") == 1
    assert b"Connection: close" in head
    assert not stored(env)


def test_the_body_of_a_stranger_is_not_read(env: InProcessFileHost) -> None:
    head = request(put_target(env), BODY, key=b"x" * 32)[: -len(BODY)]
    assert b" 401 " in heard(env, head)  # the response comes although no byte of the body was sent
    assert env.reports[-1].bytes_in == 0


def test_a_target_signed_for_another_fragment_is_refused(env: InProcessFileHost) -> None:
    other = put_target(env).replace(NAME.blob_id.hex(), name_of(2).blob_id.hex())
    said = heard(env, request(other, BODY).replace(other.encode(), put_target(env).encode(), 1))
    assert b" 401 " in said
    assert not stored(env)


def test_a_body_damaged_on_its_way_is_refused(env: InProcessFileHost) -> None:
    whole = request(put_target(env), BODY)
    said = heard(env, whole[:-1] + bytes([whole[-1] ^ 1]))
    assert b" 400 " in said
    assert b"damaged in transit" in said
    assert not stored(env)


def test_a_body_that_ends_early_is_refused(env: InProcessFileHost) -> None:
    said = heard(env, request(put_target(env), BODY)[:-1], finish=True)
    assert b" 400 " in said
    assert not stored(env)
    assert env.buffers.lent_bytes == 0


@pytest.mark.parametrize(("length", "status"), [(FRAGMENT_BYTES_MAX + 1, b" 413 "), (0, b" 400 ")])
def test_a_body_of_a_length_no_fragment_has_is_refused_unread(
    env: InProcessFileHost, length: int, status: bytes
) -> None:
    said = heard(env, request(put_target(env), b"", content_length=str(length)))
    assert status in said
    assert not stored(env)


def test_a_body_of_untold_length_is_refused(env: InProcessFileHost) -> None:
    chunked = request(put_target(env), content_length="", transfer_encoding="chunked") + b"1\r\nx\r\n0\r\n\r\n"
    assert b" 411 " in heard(env, chunked)


def test_an_unknown_device_is_unavailable_and_not_missing(env: InProcessFileHost) -> None:
    target = f"{PATH_PREFIX}/{'e' * 32}/{NAME.blob_id.hex()}"
    said = heard(env, request(target, method="GET"))
    assert b" 503 " in said
    assert b"zapfs-error: Unavailable" in said
    with pytest.raises(Unavailable, match="has no device"):
        env.peer().call("GET", target)


@pytest.mark.parametrize(
    ("method", "rest", "status"),
    [
        ("GET", "/", b" 404 "),
        ("GET", f"{PATH_PREFIX}/../../etc/passwd", b" 404 "),
        ("GET", f"{PATH_PREFIX}/DEV/%2e%2e", b" 404 "),
        ("GET", f"{PATH_PREFIX}/DEV/{'0' * 31}", b" 404 "),
        ("GET", f"{PATH_PREFIX}/DEV/names?first=zz", b" 400 "),
        ("GET", f"{PATH_PREFIX}/DEV/names?limit=99999999999999999999", b" 400 "),
        ("PUT", f"{PATH_PREFIX}/DEV/{'0' * 32}?chunk=00&ref=00", b" 400 "),
        ("POST", f"{PATH_PREFIX}/DEV/stats", b" 405 "),
        ("BREW", f"{PATH_PREFIX}/DEV/stats", b" 405 "),
        ("POST", f"{PATH_PREFIX}/suspects?why=mood", b" 400 "),
    ],
)
def test_malformed_request_of_member_gets_one_line_error(
    env: InProcessFileHost, method: str, rest: str, status: bytes
) -> None:
    said = heard(env, request(rest.replace("DEV", device_id(env)), method=method))
    assert status in said.split(b"\r\n")[0]


def test_a_range_outside_the_fragment_is_refused(env: InProcessFileHost) -> None:
    env.devices[device_id(env)].put(NAME, memoryview(BODY))
    target = f"{PATH_PREFIX}/{device_id(env)}/{NAME.blob_id.hex()}?offset=4000&length=2000&size=5000"
    assert b" 400 " in heard(env, request(target, method="GET"))


def test_torn_lists_are_refused(env: InProcessFileHost) -> None:
    assert b"must be a multiple of 16 bytes" in heard(
        env, request(f"{PATH_PREFIX}/{device_id(env)}/held", b"x" * 17, method="POST")
    )


def test_of_the_smuggling_corpus_nothing_is_ever_carried_out(env: InProcessFileHost) -> None:
    """One by one: no request of it is served as if a member had asked, and what is refused ends the connection."""
    for name, _, data in corpus.REFUSED:
        if name in OF_THE_ECHO:
            continue
        said = heard(env, data, finish=True)
        assert len(re.findall(rb"HTTP/1\.1 \d{3} ", said)) <= 1, name
    for name, statuses, data in corpus.SAFE:
        if name in OF_THE_ECHO:
            continue
        said = heard(env, data, finish=True)
        assert len(re.findall(rb"HTTP/1\.1 \d{3} ", said)) <= len(statuses) + 1, name
    assert [record for record in env.reports if record.status < 400] == []
    assert [record for record in env.reports if "smuggled" in record.target] == []


def test_device_damage_is_reported_as_corruption(tmp_path: Path) -> None:
    offload = ThreadPool(2)
    with hosting(tmp_path / "device") as env:
        device = RemoteDevice(device_id(env), env.peer(), offload)
        device.put(NAME, memoryview(payload_of(1, MIB)))
        segment = next((tmp_path / "device" / "segments").iterdir())
        flip(segment, 4096 * 2 + 300_000)
        with pytest.raises(Corrupt):
            device.verify(NAME.blob_id)
        with pytest.raises(Corrupt):
            device.read_fragment(NAME.blob_id)
        assert env.bugs == []
    offload.close()


def test_a_device_whose_directory_goes_away_is_down_and_the_other_serves(tmp_path: Path) -> None:
    with hosting(tmp_path / "a", tmp_path / "b") as env:
        gone, well = env.devices.values()
        (tmp_path / "a").rename(tmp_path / "elsewhere")
        gone.check_health()
        assert gone.health().status == "down"
        with pytest.raises(Unavailable):
            gone.put(NAME, memoryview(BODY))
        well.put(NAME, memoryview(BODY))
        assert bytes(well.read_fragment(NAME.blob_id)) == BODY
        (tmp_path / "elsewhere").rename(tmp_path / "a")  # a device that is not in its place is not closed


def test_full_device_reports_full_and_other_accepts_writes(tmp_path: Path) -> None:
    offload = ThreadPool(2)
    full = guarded_at(tmp_path / "full", reserve_bytes=1 << 60)
    well = guarded_at(tmp_path / "well")
    env = InProcessFileHost({full.device_id: full, well.device_id: well}, offload)
    with pytest.raises(Full):
        RemoteDevice(full.device_id, env.peer(), offload).put(NAME, memoryview(BODY))
    RemoteDevice(well.device_id, env.peer(), offload).put(NAME, memoryview(BODY))
    assert full.health().status == "up"
    env.close()
    full.close()
    well.close()
    offload.close()


def test_calls_to_dead_host_fail_fast_after_first_failure(env: InProcessFileHost) -> None:
    env.close()
    with closing(env.peer()) as peer:
        with pytest.raises(Unavailable, match="no connection"):
            peer.call("GET", "/x")
        assert peer.is_down
        with pytest.raises(Unavailable, match="is down"):
            peer.call("GET", "/x")


def test_a_request_that_a_kept_connection_died_under_is_sent_again(env: InProcessFileHost) -> None:
    offload = ThreadPool(1)
    device = RemoteDevice(device_id(env), env.peer(), offload)
    device.put(NAME, memoryview(BODY))
    env.listener.cut()  # every connection, as a host that is restarted does
    assert bytes(device.read_fragment(NAME.blob_id)) == BODY
    offload.close()


class Damaging:
    """A way to the host on which the last byte of every response that is long enough changes."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._server = StreamServer(("127.0.0.1", 0), self._serve)
        self._server.start()
        self.address = f"127.0.0.1:{self._server.server_port}"

    def _serve(self, client: green.socket, _: object) -> None:
        with green.create_connection(("127.0.0.1", self._port)) as host:
            back = gevent.spawn(self._back, host, client)
            while data := client.recv(1 << 20):
                host.sendall(data)
            back.kill()

    def _back(self, host: green.socket, client: green.socket) -> None:
        while data := host.recv(1 << 20):
            client.sendall(data[:-1] + bytes([data[-1] ^ 1]) if len(data) > 3000 else data)

    def close(self) -> None:
        self._server.stop()


def test_bytes_damaged_between_host_and_reader_are_never_handed_out(env: InProcessFileHost) -> None:
    offload = ThreadPool(1)
    way = Damaging(env.port)
    device = RemoteDevice(
        device_id(env), FileHostClient(way.address, NodeIdentity(KEY, "n1", now_ms, time.monotonic)), offload
    )
    device.put(NAME, memoryview(BODY))
    with pytest.raises(Corrupt, match="damaged on its device or in transit"):
        device.read_fragment(NAME.blob_id)
    with pytest.raises(Corrupt), device.open(NAME.blob_id, len(BODY)) as reader:
        reader.read(10, 20)
    way.close()
    offload.close()


def write_request(env: InProcessFileHost, operation: str) -> bytes:
    if operation == "put":
        return request(put_target(env), BODY)
    writes = blob_batches.pack_writes([((NAME.blob_id, NAME.chunk_id, NAME.ref_id), memoryview(BODY))])
    return request(f"{PATH_PREFIX}/{device_id(env)}/put", b"".join(writes), "POST")


@pytest.mark.parametrize("operation", ["put", "put_many"])
def test_a_write_that_fails_returns_its_buffer(env: InProcessFileHost, monkeypatch, operation: str) -> None:
    monkeypatch.setattr(env.devices[device_id(env)]._opened, operation, Mock(side_effect=Full("no space")))
    assert b"no space" in heard(env, write_request(env, operation))
    assert env.buffers.lent_bytes == 0


@pytest.mark.parametrize("operation", ["put", "put_many"])
@pytest.mark.parametrize("is_killed", [False, True], ids=["timed out", "killed"])
def test_a_write_that_hangs_keeps_its_buffer(
    env: InProcessFileHost, monkeypatch, is_killed: bool, operation: str
) -> None:
    device, begun, wakes = env.devices[device_id(env)], Event(), Event()
    put = getattr(device._opened, operation)
    monkeypatch.setattr(device._opened, operation, lambda *given: begun.set() or (wakes.wait() and put(*given)))
    monkeypatch.setattr(limits, "DEVICE_CALL_SECONDS_MAX", 0.2)
    with green.create_connection(("127.0.0.1", env.port)) as client:
        client.sendall(write_request(env, operation))
        begun.wait()
        if is_killed:
            env.listener.cut()
        until(lambda: env.reports or not env.listener._pool)
    with env.buffers.take(len(BODY)) as other:
        other.view[:] = bytes(len(other.view))
    monkeypatch.setattr(limits, "DEVICE_CALL_SECONDS_MAX", 10.0)
    wakes.set()
    until(lambda: not device._calls.under_way() and not env.buffers.lent_bytes)
    assert device._opened.read_fragment(NAME.blob_id) == BODY
